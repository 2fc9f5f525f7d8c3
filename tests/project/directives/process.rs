//! Directives about the process, its log, and who has started it.

use crate::harness::following::TWO;
use crate::harness::{Client, Program, Server, Value, free_port, kvcore_path, names, wait_until};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

const BOTH: [Program; 2] = [Program::Redis, Program::Kvcore { cores: 2 }];

/// Regression: any `rename-command` line ended the start. Files and a primary's stream have the original names, whatever clients
/// use.
#[test]
fn renamed_commands_are_called_by_their_new_names_only() {
    for cores in [1, 2] {
        let renamed = ["--rename-command", "SET", "PUT", "--rename-command", "FLUSHALL", "", "--rename-command", "BLPOP", "TAKE"];
        let options = [&renamed[..], &["--appendonly", "yes"]].concat();
        let mut server = Server::kvcore(cores, &options);
        let mut client = server.client();
        assert_eq!(client.run("PUT key value"), Value::ok());
        for gone in ["SET key other", "FLUSHALL", "BLPOP list 1"] {
            let reply = client.run(gone).text();
            assert!(reply.starts_with("ERR unknown command"), "{gone}: {reply}");
        }
        let mut waiting = server.client();
        for round in 0..4 {
            waiting.send(&["TAKE", "list", &format!("other:{round}"), "0"]);
            wait_until("the client waits", || client.info("clients", "blocked_clients") == "1");
            client.run("MULTI");
            client.run("RPUSH list element");
            client.run(&format!("PUT beside:{round} {round}"));
            client.run("EXEC");
            assert_eq!(waiting.reply().items()[1].text(), "element");
        }
        let replica = Server::kvcore(cores, &[&renamed[..], &["--replicaof", "127.0.0.1", &server.port.to_string()]].concat());
        let mut reader = replica.client();
        let follows = |reader: &mut Client| reader.info("replication", "master_link_status") == "up";
        wait_until("the replica follows", || follows(&mut reader));
        client.run("PUT key again");
        wait_until("the replica has the command", || reader.run("GET key").text() == "again");
        server.kill();
        let again = Server::kvcore(cores, &[&options[..], &["--dir", &server.dir.path().to_string_lossy()]].concat());
        assert_eq!(again.client().run("GET key").text(), "again");
    }
}

/// The value of a line of `/proc/<process>/<file>`.
fn of_process(process: &str, file: &str, name: &str) -> String {
    field(&fs::read_to_string(format!("/proc/{process}/{file}")).expect("the process runs"), name)
}

fn field(text: &str, name: &str) -> String {
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    line.unwrap_or_else(|| panic!("no {name} in\n{text}")).trim().to_owned()
}

/// The CPUs of each thread, by its name. A thread may end while they are read.
fn threads(process: u32) -> Vec<(String, String)> {
    let tasks = fs::read_dir(format!("/proc/{process}/task")).expect("the process runs");
    let statuses = tasks.flatten().filter_map(|task| fs::read_to_string(task.path().join("status")).ok());
    statuses.map(|status| (field(&status, "Name"), field(&status, "Cpus_allowed_list"))).collect()
}

#[test]
fn threads_run_where_they_are_told() {
    let usable = of_process("self", "status", "Cpus_allowed_list");
    let last = usable.rsplit([',', '-']).next().expect("a CPU").to_owned();
    let server = Server::kvcore(3, &["--coordinator-cpu", &last]);
    let threads = threads(server.process_id());
    let cores = threads.iter().filter(|(name, _)| name.strip_prefix("kvcore-").is_some_and(|rest| rest.parse::<u8>().is_ok()));
    assert_eq!(cores.count(), 3, "{threads:?}");
    for name in ["kvcore-coord", "kvcore-peers"] {
        assert!(threads.contains(&(name.to_owned(), last.clone())), "{name} on {last}: {threads:?}");
    }
    let server = Server::kvcore(1, &["--coordinator-cpu", "1000"]);
    assert!(server.log().contains("coordinator-cpu 1000 is none of the CPUs"), "{}", server.log());
}

#[test]
fn threads_keep_to_their_lists_of_cpus() {
    let usable = of_process("self", "status", "Cpus_allowed_list");
    let first = usable.split([',', '-']).next().expect("a CPU");
    let last = usable.rsplit([',', '-']).next().expect("a CPU");
    let server = Server::kvcore(2, &["--server_cpulist", &format!("{last},1000-1010:2"), "--bio_cpulist", first]);
    let threads = threads(server.process_id());
    for (name, cpu) in [("kvcore-0", last), ("kvcore-1", last), ("kvcore-coord", first), ("kvcore-peers", first)] {
        assert!(threads.contains(&(name.to_owned(), cpu.to_owned())), "{name} on {cpu}: {threads:?}");
    }
    server.logs("2 cores were asked for but this process may use 1 CPUs");
    let server = Server::kvcore(1, &["--server-cpulist", "1000", "--bio-cpulist", "all"]);
    server.logs("server-cpulist is ignored: it has none of the CPUs");
    server.logs("bio-cpulist is ignored: it is no list");
}

/// The node is process 1 of its namespace, as a user without a name, in a directory that it cannot write.
#[test]
fn a_node_in_a_container_is_pinned_only_on_request() {
    let (dir, usable) = (tempfile::tempdir().expect("a directory"), of_process("self", "status", "Cpus_allowed_list"));
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).expect("open to all");
    fs::copy(kvcore_path(), dir.path().join("kvcore")).expect("a copy of the program");
    for (pinning, is_pinned) in [("auto", false), ("no", false), ("yes", usable.contains([',', '-']))] {
        let mut command = Command::new("unshare");
        command.args("--pid --net --mount-proc --kill-child --setuid 123456 --setgid 123456 ./kvcore --cores 1".split(' '));
        command.args(["--save", "", "--pin-cores", pinning]).current_dir(dir.path()).stdout(std::process::Stdio::piped());
        let mut launcher = command.spawn().expect("unshare is installed");
        let mut log =
            std::io::BufRead::lines(std::io::BufReader::new(launcher.stdout.take().expect("its output"))).map_while(Result::ok);
        assert!(log.any(|line| line.starts_with("1:M ") && line.contains("Ready to accept")));
        let node = fs::read_to_string(format!("/proc/{0}/task/{0}/children", launcher.id())).expect("its child");
        let threads = threads(node.trim().parse().expect("one child"));
        assert!(Command::new("kill").arg(node.trim()).status().is_ok_and(|status| status.success()));
        assert!(log.any(|line| line.contains("bye bye")) && launcher.wait().is_ok_and(|status| status.success()));
        assert_eq!(!threads.contains(&("kvcore-0".to_owned(), usable.clone())), is_pinned, "{pinning}: {threads:?}");
    }
}

/// Every mount is read-only for the node, except its `dir`.
#[test]
fn a_node_with_a_read_only_root_saves_appends_and_synchronizes() {
    let (dir, port) = (tempfile::tempdir().expect("a directory"), free_port());
    let script = r#"mount --bind "$PWD" "$PWD"; cd "$PWD"
        for mount in $(findmnt -rno TARGET -O rw | grep -vxF "$PWD"); do mount -o remount,bind,ro "$mount" || true; done
        if touch ../probe || touch /probe; then exit 1; fi; exec "$@""#;
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-ec", script, "sh"]).arg(kvcore_path()).args(["--cores", "2", "--appendonly", "yes"]);
    command.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--logfile", "node.log", "--repl-diskless-sync", "no"]);
    let mut node = command.current_dir(dir.path()).stderr(Stdio::null()).spawn().expect("unshare is installed");
    let log = || fs::read_to_string(dir.path().join("node.log")).unwrap_or_default();
    wait_until("it serves", || {
        assert_eq!(node.try_wait().expect("the state of a child"), None, "{}", log());
        log().contains("Ready to accept")
    });
    let (mut client, replica) = (Client::connect(port).expect("a connection"), Server::following(TWO, &[]));
    let replies = ["MSET a 1 b 2", "SAVE", "BGREWRITEAOF"].map(|line| client.run(line));
    replica.follow(port);
    replica.linked();
    wait_until("the rewrite has ended", || {
        client.info("persistence", "aof_rewrites") == "1" && log().contains("finished successfully")
    });
    assert!(Command::new("kill").arg(node.id().to_string()).status().is_ok_and(|status| status.success()));
    assert!(node.wait().is_ok_and(|status| status.success()) && !replies.iter().any(Value::is_error), "{replies:?}");
    assert_eq!(replica.client().run("GET b").text(), "2");
    assert!(!log().contains("Read-only"), "{}", log());
}

#[test]
fn features_of_the_kernel_are_switched_off() {
    let server = Server::kvcore(1, &["--io-uring-features", "no-multishot-accept"]);
    assert!(server.log().contains("The kernel has no multishot_accept"), "{}", server.log());
}

#[test]
fn a_node_serves_without_any_optional_feature_of_the_kernel() {
    let server = Server::kvcore(2, &["--io-uring-features", "all"]);
    for feature in ["submit_all", "msg_ring", "buffer_ring", "multishot_accept", "min_wait"] {
        assert!(server.log().contains(&format!("The kernel has no {feature}")), "{feature}: {}", server.log());
    }
    let mut client = server.client();
    assert_eq!(client.run("MSET a 1 b 2 c 3 d 4"), Value::ok());
    assert_eq!(server.client().run("MGET a b c d").to_string(), r#"["1", "2", "3", "4"]"#);
    assert_eq!(client.run("CONFIG GET io-uring-features").items()[1].text(), "no-all");
}

#[test]
fn huge_pages_can_be_turned_off() {
    let server = Server::kvcore(1, &["--disable-thp", "yes"]);
    assert_eq!(of_process(&server.process_id().to_string(), "status", "THP_enabled"), "0");
    assert!(threads(server.process_id()).iter().all(|(name, _)| name != "huge-pages"));
}

#[test]
fn the_kernel_knows_whom_to_kill_first() {
    for program in BOTH {
        let server = Server::start(program, &["--oom-score-adj", "absolute", "--oom-score-adj-values", "10", "20", "30"]);
        let mut client = server.client();
        let score = || {
            let text = fs::read_to_string(format!("/proc/{}/oom_score_adj", server.process_id()));
            text.expect("the process runs").trim().to_owned()
        };
        wait_until("the score of a primary", || score() == "10");
        client.run("REPLICAOF 127.0.0.1 1");
        wait_until("the score of a replica", || score() == "20");
        assert_eq!(client.run("CONFIG SET oom-score-adj-values \"11 21 31\""), Value::ok());
        assert_eq!(score(), "21");
        client.run("REPLICAOF NO ONE");
        wait_until("the score of a primary again", || score() == "11");
        assert_eq!(client.run("CONFIG SET oom-score-adj no"), Value::ok());
        assert_eq!(score(), fs::read_to_string("/proc/self/oom_score_adj").expect("this process").trim(), "{program:?}");
    }
}

/// The files and directories below a directory, with their permissions.
fn modes(directory: &Path) -> Vec<(String, u32)> {
    let mut found = Vec::new();
    for name in names(directory) {
        let path = directory.join(&name);
        found.push((name, path.metadata().expect("it is there").permissions().mode() & 0o777));
        found.extend(if path.is_dir() { modes(&path) } else { Vec::new() });
    }
    found
}

/// The harness does not know a daemon's process. It is found by its files, whose paths all count from `dir`.
#[test]
fn a_daemon_has_its_files_where_dir_says() {
    let [redis, kvcore] = ["redis-server".into(), kvcore_path()].map(|program| {
        let dir = tempfile::tempdir().expect("a directory");
        let data = dir.path().join("data");
        fs::create_dir(&data).expect("a directory");
        let socket = ["unixsocket own.sock", "unixsocketperm 700"];
        fs::write(data.join("more.conf"), socket.join("\n")).expect("written");
        let cores = if program == Path::new("redis-server") { "" } else { "cores 1" };
        let files = ["dir data", "include more.conf", "pidfile own.pid", "logfile own.log", "appendonly yes"];
        let lines = [&["port 0", "daemonize yes", "save \"\"", cores], &files[..]].concat();
        fs::write(dir.path().join("node.conf"), lines.join("\n")).expect("written");
        let mut start = Command::new("sh");
        start.args(["-c", "umask 0; exec \"$0\" node.conf"]).arg(&program).current_dir(dir.path());
        let started = start.status().expect("it starts");
        assert!(started.success(), "{program:?}");
        let ask = |words: &[&str]| {
            let asked = Command::new("redis-cli").arg("-s").arg(data.join("own.sock")).args(words).stdin(Stdio::null()).output();
            String::from_utf8_lossy(&asked.expect("redis-cli").stdout).trim().to_owned()
        };
        // redis-cli connects to the daemon's Unix socket, which protected mode allows.
        wait_until("the daemon answers", || ask(&["PING"]) == "PONG");
        let mode = fs::metadata(data.join("own.sock")).expect("the socket").permissions().mode();
        assert_eq!(mode & 0o777, 0o700);
        let modes = modes(&data);
        let pid = fs::read_to_string(data.join("own.pid")).expect("the pid file");
        assert!(ask(&["INFO", "server"]).contains(&format!("process_id:{}", pid.trim())));
        // Tools that rotate logs rename the file without telling the process.
        fs::rename(data.join("own.log"), data.join("old.log")).expect("renamed");
        ask(&["SHUTDOWN", "NOSAVE"]);
        wait_until("the process ends", || !Path::new(&format!("/proc/{}", pid.trim())).exists());
        let (old, new) = (fs::read_to_string(data.join("old.log")), fs::read_to_string(data.join("own.log")));
        assert!(old.expect("the old log").contains("ready to accept connections at own.sock"));
        assert!(new.expect("a new log").contains("ready to exit, bye bye"));
        let left = names(&data);
        assert_eq!(left, ["appendonlydir", "more.conf", "old.log", "own.log"], "{program:?} leaves neither pid file nor socket");
        modes
    });
    assert_eq!(kvcore, redis);
}

#[test]
fn a_service_manager_hears_what_redis_tells_it() {
    let heard = |program: Program| {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("notify");
        let manager = UnixDatagram::bind(&path).expect("a socket");
        manager.set_read_timeout(Some(crate::harness::PATIENCE)).expect("a socket option");
        let address = path.to_string_lossy().into_owned();
        let options = ["--supervised", "auto", "--daemonize", "yes", "--save", "60 1"];
        let mut server = Server::with_environment(program, &options, &[("NOTIFY_SOCKET", &address)]);
        let mut states = Vec::new();
        let mut hear = |last: &str| {
            while states.last().is_none_or(|state| state != last) {
                let mut state = [0; 256];
                let len = manager.recv(&mut state).unwrap_or_else(|error| panic!("{program:?} after {states:?}: {error}"));
                states.push(String::from_utf8_lossy(&state[..len]).into_owned());
            }
        };
        hear("READY=1\n");
        server.signal("TERM");
        hear("STATUS=Saving the final RDB snapshot\n");
        assert_eq!(server.wait_for_exit(), Some(0), "it is no daemon beside a service manager");
        states
    };
    let [redis, kvcore] = BOTH.map(heard);
    assert_eq!(kvcore, redis);
    assert!(kvcore.contains(&"STOPPING=1\n".to_owned()), "{kvcore:?}");
}

/// systemd kills a service whose READY=1 does not come. And a manager with a full socket was taken for none.
#[test]
fn a_busy_service_manager_hears_everything_later_and_holds_up_no_client() {
    use std::os::linux::net::SocketAddrExt;
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("notify").to_string_lossy().into_owned();
    let (file, name) = (SocketAddr::from_pathname(&path), SocketAddr::from_abstract_name(&path));
    for (mode, text, address) in [("auto", path.clone(), file), ("systemd", format!("@{path}"), name)] {
        let address = address.expect("an address");
        let manager = UnixDatagram::bind_addr(&address).expect("a socket");
        manager.set_read_timeout(Some(crate::harness::PATIENCE)).expect("a socket option");
        let fill =
            || UnixDatagram::unbound().and_then(|other| other.set_nonblocking(true).and(other.send_to_addr(b"", &address)));
        while fill().is_ok() {}
        let options = ["--supervised", mode, "--daemonize", "yes"];
        let server = Server::with_environment(Program::Kvcore { cores: 1 }, &options, &[("NOTIFY_SOCKET", &text)]);
        assert_eq!(server.client().run("PING").text(), "PONG");
        let heard = std::iter::repeat_with(|| {
            let mut state = [0; 256];
            let len = manager.recv(&mut state).expect("a state");
            String::from_utf8_lossy(&state[..len]).into_owned()
        });
        let states: String = heard.filter(|state| !state.is_empty()).take(3).collect();
        assert_eq!(states, "STATUS=Redis is loading...\nSTATUS=Ready to accept connections\nREADY=1\n");
    }
}

/// Redis's own test suite waits for the process's number, then for the server.
#[test]
fn the_log_begins_with_what_scripts_wait_for() {
    for program in BOTH {
        let server = Server::start(program, &["--always-show-logo", "yes"]);
        let (log, pid) = (server.log(), server.process_id());
        let lines = [
            "oO0OoO0OoO0Oo Redis is starting oO0OoO0OoO0Oo",
            &format!("pid={pid}, just started"),
            "Configuration loaded",
            " Running in standalone mode",
            &format!(" Port: {}", server.port),
            &format!(" PID: {pid}"),
            "Server initialized",
            "Ready to accept connections",
        ];
        let mut rest = log.as_str();
        for line in lines {
            (_, rest) = rest.split_once(line).unwrap_or_else(|| panic!("{program:?} has no {line:?} in its place:\n{log}"));
        }
        let plain = Server::start(program, &[]);
        assert!(plain.log().contains(&format!("Running mode=standalone, port={}.", plain.port)), "{program:?}");
    }
}

/// Both servers see a `/dev` whose `log` is the test's: they run in a mount namespace of their own, for which the test must be root.
#[test]
fn the_system_s_log_has_the_lines_too() {
    const DEVICES: &str = "set -e; mkdir dev; mount -t tmpfs tmpfs dev; for name in null zero random urandom; do \
                           touch dev/$name; mount --bind /dev/$name dev/$name; done; ln -s $PWD/log dev/log; \
                           mount --move dev /dev; exec \"$@\"";
    for program in ["redis-server".into(), kvcore_path()] {
        let dir = tempfile::tempdir().expect("a directory");
        let system = UnixDatagram::bind(dir.path().join("log")).expect("a socket");
        system.set_read_timeout(Some(Duration::from_secs(20))).expect("a socket option");
        let mut server = Command::new("unshare")
            .args(["-m", "sh", "-c", DEVICES, "sh"])
            .arg(&program)
            .args(["--port", "0", "--unixsocket", "s", "--save", "", "--syslog-enabled", "yes", "--syslog-ident", "cache"])
            .args(["--syslog-facility", "local3"])
            .current_dir(dir.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .expect("unshare");
        let mut line = [0; 1024];
        let wanted = loop {
            let heard = system.recv(&mut line).map(|len| String::from_utf8_lossy(&line[..len]).into_owned());
            match heard {
                Ok(line) if line.contains("ready to accept connections") => break Ok(line),
                Ok(_) => {}
                Err(error) => break Err(error),
            }
        };
        let _ended = (server.kill(), server.wait());
        let line = wanted.unwrap_or_else(|error| panic!("{program:?} says nothing: {error}"));
        // Facility 19, severity 5.
        assert!(line.starts_with("<157>") && line.contains(&format!(" cache[{}]: The server is", server.id())), "{line}");
    }
}

/// Nobody may read what a tool prints, or the disk may be full.
#[test]
fn output_that_cannot_be_written_is_no_panic() {
    let tools: [&[&str]; 5] =
        [&["--version"], &["--help"], &["--check-system"], &["--check-rdb", "none"], &["--check-aof", "none"]];
    for tool in tools {
        let full = fs::File::options().write(true).open("/dev/full").expect("the device");
        let ended = Command::new(kvcore_path()).args(tool).stdout(full).output().expect("it runs");
        let said = String::from_utf8_lossy(&ended.stderr);
        assert!(ended.status.code() == Some(1) && !said.contains("panicked"), "{tool:?}: {:?}, {said}", ended.status);
    }
}

/// A fatal signal leaves the line in the log that monitoring looks for, unless `crash-log-enabled` is off. The process still ends
/// by the signal.
#[test]
fn a_signal_that_ends_the_process_is_in_the_log() {
    for program in BOTH {
        for (name, number) in [("SEGV", 11), ("BUS", 7), ("FPE", 8), ("ILL", 4), ("ABRT", 6)] {
            for (logfile, enabled) in [("", true), ("node.log", true), ("node.log", false)] {
                let options = ["--logfile", logfile, "--crash-log-enabled", if enabled { "yes" } else { "no" }];
                let mut server = Server::start(program, &options);
                server.signal(name);
                let ended_by = server.wait_for_end().signal();
                if program == Program::Redis && ended_by == Some(11) && number != 11 {
                    // Its report of the crash crashes now and then.
                    continue;
                }
                assert_eq!(ended_by, Some(number), "{program:?} {name}");
                let log = if logfile.is_empty() {
                    server.log()
                } else {
                    fs::read_to_string(server.dir.path().join(logfile)).expect("the log")
                };
                let line = format!("Redis 7.0.15 crashed by signal: {number}, si_code: 0");
                assert_eq!(log.matches(&line).count(), usize::from(enabled), "{program:?} {name}: {log}");
            }
        }
    }
}
