//! Sentinels beside the data, in the nodes' processes (`sentinel-port`): three processes are a whole high-availability set, and each has
//! one configuration file for both.

use crate::harness::following::{ONE, TWO, caught_up};
use crate::harness::sentinels::{NAME, follows, hurry, knows, monitoring, primary_port};
use crate::harness::{self, Client, Program, Server, Value, free_port, kvcore_path, ok, wait_until};
use std::fs;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;

/// A node with a Sentinel in its process.
struct Both {
    node: Server,
    sentinel_port: u16,
    file: PathBuf,
    _files: tempfile::TempDir,
}

impl Both {
    /// `text`: further lines of its configuration file.
    fn start(program: Program, text: &str) -> Both {
        let files = tempfile::tempdir().expect("a directory");
        let (file, sentinel_port) = (files.path().join("node.conf"), free_port());
        fs::write(&file, format!("# mine\nsentinel-port {sentinel_port}\n{text}")).expect("written");
        let node = Server::start(program, &[&file.to_string_lossy(), "--repl-diskless-sync-delay", "0"]);
        Both { node, sentinel_port, file, _files: files }
    }

    /// A client of the Sentinel.
    fn sentinel(&self) -> Client {
        Client::connect(self.sentinel_port).unwrap_or_else(|error| panic!("the Sentinel: {error}\n{}", self.node.log()))
    }

    fn text(&self) -> String {
        fs::read_to_string(&self.file).expect("the configuration file")
    }
}

/// Three processes that know each other; the first has the primary.
fn whole_set(programs: [Program; 3]) -> Vec<Both> {
    let mut all = vec![Both::start(programs[0], "")];
    let port = all[0].node.port;
    let monitor = format!("SENTINEL MONITOR {NAME} 127.0.0.1 {port} 2");
    assert_eq!(all[0].sentinel().run(&monitor), Value::ok());
    let set = format!("SENTINEL SET {NAME} down-after-milliseconds 2000 failover-timeout 4000");
    assert_eq!(all[0].sentinel().run(&set), Value::ok());
    for program in &programs[1..] {
        all.push(Both::start(*program, &format!("replicaof 127.0.0.1 {port}\n{}", monitoring(port, 2))));
    }
    all.iter().for_each(|both| hurry(&mut both.sentinel()));
    for both in &all {
        let mut client = both.sentinel();
        wait_until(&format!("all are found; the log:\n{}", both.node.log()), || knows(&mut client, 2, "2"));
    }
    all
}

/// SIGKILL takes the primary and its Sentinel along: the other two elect one of their nodes.
#[test]
fn the_process_of_the_primary_dies() {
    let mut all = whole_set([ONE, TWO, ONE]);
    let old = all[0].node.port;
    all[0].node.client().run("SET before 1");
    caught_up(&all[0].node, &[&all[1].node, &all[2].node]);
    all[0].node.kill();
    let mut sentinels = [all[1].sentinel(), all[2].sentinel()];
    wait_until("both Sentinels that are left know the same new primary", || {
        let [one, other] = sentinels.each_mut().map(primary_port);
        one == other && one != old
    });
    let port = primary_port(&mut sentinels[0]);
    let (new, other) = if all[1].node.port == port { (1, 2) } else { (2, 1) };
    let mut client = all[new].node.client();
    assert_eq!((client.run("GET before").text(), client.run("SET after 1")), ("1".to_owned(), Value::ok()));
    wait_until("the other replica follows", || follows(&all[other].node, port));
    wait_until("the files say who follows whom", || {
        !all[new].text().contains("\nreplicaof") && all[other].text().contains(&format!("\nreplicaof 127.0.0.1 {port}\n"))
    });
    // It returns as a primary, as its file has it.
    all[0].node.start_again();
    wait_until("the old primary follows the new one", || follows(&all[0].node, port));
    assert_eq!(all[0].node.client().run("GET after").text(), "1");
    let mut returned = all[0].sentinel();
    wait_until("its Sentinel knows the new primary", || primary_port(&mut returned) == port);
    for both in &mut all {
        let (text, own) = (both.text(), format!("\nsentinel monitor {NAME} 127.0.0.1 {port} 2\n"));
        assert!(text.starts_with(&format!("# mine\nsentinel-port {}\n", both.sentinel_port)) && text.contains(&own), "{text}");
        both.node.check_healthy();
    }
}

/// A client cannot tell it from a Sentinel with a process of its own.
#[test]
fn it_answers_as_one_with_its_own_process() {
    let files = tempfile::tempdir().expect("a directory");
    let file = files.path().join("sentinel.conf");
    fs::write(&file, "").expect("written");
    let alone = Server::start(ONE, &[&file.to_string_lossy(), "--sentinel"]);
    let both = Both::start(TWO, "rename-command PING \"\"\nmaxmemory 1\n");
    let mut clients = [alone.client(), both.sentinel()];
    let monitor = format!("SENTINEL MONITOR {NAME} 127.0.0.1 {} 1", free_port());
    for line in [
        "PING",
        "ROLE",
        "GET a",
        "CONFIG GET port",
        "SENTINEL MASTERS",
        "SENTINEL GET-MASTER-ADDR-BY-NAME nosuch",
        &monitor,
        "ROLE",
        &format!("SENTINEL GET-MASTER-ADDR-BY-NAME {NAME}"),
        &format!("SENTINEL CKQUORUM {NAME}"),
        "SENTINEL CONFIG GET *",
        "SENTINEL FLUSHCONFIG",
        "COMMAND COUNT",
    ] {
        let [expected, found] = clients.each_mut().map(|client| client.run(line));
        assert_eq!(found, expected, "{line}");
    }
    let [expected, found] = clients.each_mut().map(|client| {
        let text = client.run("INFO").text();
        text.lines().map(|line| line.split(':').next().unwrap_or_default().to_owned()).collect::<Vec<_>>()
    });
    assert_eq!(found, expected, "the fields of INFO");
    let [_, sentinel] = &mut clients;
    assert_eq!(sentinel.info("server", "redis_mode"), "sentinel");
    assert_eq!(sentinel.info("server", "process_id"), both.node.process_id().to_string());
    assert_eq!(both.node.client().run("CONFIG GET sentinel-port").items()[1].text(), both.sentinel_port.to_string());
}

/// The node and its Sentinel write the file at the same time. Whoever reads it finds it whole, and neither loses a line.
#[test]
fn both_write_one_file() {
    const TIMES: usize = 50;
    let mut both = Both::start(TWO, &format!("port 1\n{}", monitoring(free_port(), 2)));
    let (mut node, mut sentinel) = (both.node.client(), both.sentinel());
    wait_until("the Sentinel has written its run id", || both.text().contains("\nsentinel myid "));
    thread::scope(|scope| {
        let by_node = scope.spawn(move || {
            for second in 1..=TIMES {
                assert_eq!(node.run(&format!("CONFIG SET timeout {second}")), Value::ok());
                assert_eq!(node.run("CONFIG REWRITE"), Value::ok());
            }
        });
        let by_sentinel = scope.spawn(move || {
            for quorum in 1..=TIMES {
                assert_eq!(sentinel.run(&format!("SENTINEL SET {NAME} quorum {quorum}")), Value::ok());
            }
        });
        while !(by_node.is_finished() && by_sentinel.is_finished()) {
            let text = both.text();
            let is_whole =
                text.starts_with("# mine\nsentinel-port ") && text.contains("\nport ") && text.contains("\nsentinel monitor ");
            assert!(is_whole && text.contains("\nsentinel myid ") && text.ends_with('\n'), "{text}");
        }
    });
    let text = both.text();
    let has = |line: &str| text.lines().filter(|found| *found == line).count() == 1;
    assert!(has(&format!("port {}", both.node.port)) && has(&format!("timeout {TIMES}")), "{text}");
    assert!(has(&format!("sentinel-port {}", both.sentinel_port)), "{text}");
    let monitor = text.lines().find(|line| line.starts_with("sentinel monitor")).unwrap_or_default();
    assert!(monitor.ends_with(&format!(" {TIMES}")), "{text}");
    both.node.kill();
    both.node.start_again();
    assert_eq!(both.node.client().run("CONFIG GET timeout").items()[1].text(), TIMES.to_string());
    let quorum = both.sentinel().run(&format!("SENTINEL MASTER {NAME}")).field("quorum").map(|value| value.text());
    assert_eq!(quorum, Some(TIMES.to_string()));
}

/// A password that was changed on the node, or a user that was deleted there, still opened the Sentinel.
#[test]
fn it_follows_the_users_of_its_node() {
    let files = tempfile::tempdir().expect("a directory");
    let acl = files.path().join("users.acl");
    fs::write(&acl, "user default on >first ~* &* +@all\nuser alice on >a +@admin\nuser bob on >b +@admin\n").expect("written");
    let both = Both::start(TWO, &format!("aclfile {}\n", acl.display()));
    let admits = |login: &str| both.sentinel().run(&format!("AUTH {login}")) == Value::ok();
    let [mut node, mut alice, mut bob] = [both.node.client(), both.sentinel(), both.sentinel()];
    ok(&mut node, "AUTH first");
    ok(&mut alice, "AUTH alice a");
    ok(&mut bob, "AUTH bob b");

    ok(&mut node, "CONFIG SET requirepass second");
    assert!(!admits("first") && admits("second"));
    ok(&mut node, "ACL SETUSER carol on >c +get +ping");
    assert!(admits("carol c"));
    assert_eq!(node.run("ACL DELUSER alice"), Value::Integer(1));
    assert!(!admits("alice a"));
    alice.read_until_closed(harness::PATIENCE).expect("a deleted user's connection is closed");
    assert_eq!(bob.run("SENTINEL MASTERS").items(), []);
    ok(&mut node, "ACL LOAD");
    assert!(admits("first") && admits("alice a") && !admits("carol c"));
    ok(&mut node, "ACL SETUSER bob -@admin");
    let mut bob = both.sentinel();
    ok(&mut bob, "AUTH bob b");
    assert!(bob.run("SENTINEL MASTERS").text().starts_with("NOPERM"));
}

#[test]
fn it_follows_the_addresses_of_its_node() {
    let both = Both::start(ONE, "");
    let listens = || std::net::TcpStream::connect(("127.0.0.2", both.sentinel_port)).is_ok();
    for (bind, is_open) in [("127.0.0.1 127.0.0.2", true), ("127.0.0.1", false)] {
        let mut node = both.node.client();
        node.send(&["CONFIG", "SET", "bind", bind]);
        assert_eq!(node.try_message().expect("a reply"), Value::ok());
        wait_until("the Sentinel has these addresses", || listens() == is_open && Client::connect(both.sentinel_port).is_ok());
    }
}

#[test]
fn either_can_be_ended() {
    let mut both = Both::start(ONE, "");
    let mut client = both.sentinel();
    client.send(&["SHUTDOWN"]);
    client.read_until_closed(harness::PATIENCE).expect("its connections are closed");
    both.node.logs("The Sentinel in this process has ended.");
    wait_until("nobody listens on its port", || Client::connect(both.sentinel_port).is_err());
    both.node.check_healthy();
    assert_eq!(both.node.client().run("SET a 1"), Value::ok());
    both.node.client().send(&["SHUTDOWN"]);
    assert_eq!(both.node.wait_for_exit(), Some(0));

    let mut both = Both::start(TWO, "");
    let mut client = both.sentinel();
    both.node.signal("TERM");
    client.read_until_closed(harness::PATIENCE).expect("it ends with the node");
    assert_eq!(both.node.wait_for_exit(), Some(0));
    let log = both.node.log();
    assert!(log.lines().last().is_some_and(|line| line.ends_with("Redis is now ready to exit, bye bye...")), "{log}");
}

/// systemd would end a service that says it is stopping.
#[test]
fn a_service_manager_hears_of_the_node_only() {
    let files = tempfile::tempdir().expect("a directory");
    let (file, address, port) = (files.path().join("node.conf"), files.path().join("notify"), free_port().to_string());
    fs::write(&file, "").expect("written");
    let manager = UnixDatagram::bind(&address).expect("a socket");
    manager.set_nonblocking(true).expect("a socket option");
    let options = [&*file.to_string_lossy(), "--supervised", "systemd", "--sentinel-port", &port];
    let node = Server::with_environment(ONE, &options, &[("NOTIFY_SOCKET", &address.to_string_lossy())]);
    let hear = || {
        let mut state = [0; 256];
        manager.recv(&mut state).ok().map(|len| String::from_utf8_lossy(&state[..len]).into_owned())
    };
    wait_until("the node is ready", || hear().as_deref() == Some("READY=1\n"));
    Client::connect(port.parse().expect("a port")).expect("the Sentinel").send(&["SHUTDOWN"]);
    node.logs("The Sentinel in this process has ended.");
    assert_eq!(hear(), None);
}

/// What a kvcore prints that is to refuse its start.
fn refusal(directory: &Path, arguments: &[&str]) -> String {
    let mut command = Command::new(kvcore_path());
    command.arg0("kvcore").args(arguments).current_dir(directory).stdin(Stdio::null());
    let output = command.output().expect("it starts");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(1), "{arguments:?}: {text}");
    text
}

#[test]
fn mistakes_are_explained() {
    let other = Server::start(ONE, &[]);
    let (taken, free) = (other.port.to_string(), free_port().to_string());
    let directory = tempfile::tempdir().expect("a directory");
    fs::write(directory.path().join("empty.conf"), "").expect("written");
    fs::write(directory.path().join("bad.conf"), "sentinel monitor m 127.0.0.1 1 0\n").expect("written");
    fs::write(directory.path().join("including.conf"), "include bad.conf\n").expect("written");
    for (arguments, reason) in [
        (&["--port", &free, "--sentinel-port", "1"][..], "Sentinel needs config file on disk to save state. Exiting..."),
        (
            &["empty.conf", "--port", "7", "--sentinel-port", "7"],
            "port and sentinel-port are both 7: the Sentinel needs its own.",
        ),
        (&["including.conf", "--port", &free, "--sentinel-port", "1"], "In the included file 'bad.conf'."),
        (&["bad.conf", "--port", &free, "--sentinel-port", "1"], "Quorum must be 1 or greater."),
        (
            &["empty.conf", "--port", &free, "--sentinel-port", &taken],
            &format!("Failed listening on port {taken} (TCP), aborting."),
        ),
    ] {
        let text = refusal(directory.path(), arguments);
        assert!(text.trim_end().ends_with(reason), "{arguments:?}: {text}");
    }
    let file = directory.path().join("idle.conf");
    fs::write(&file, monitoring(1, 2)).expect("written");
    let idle = Server::start(ONE, &[&file.to_string_lossy()]);
    idle.logs("Add 'sentinel-port 26379' to run one beside the data, or start one of its own with 'kvcore --sentinel FILE'.");
}
