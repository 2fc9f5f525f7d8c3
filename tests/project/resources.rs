//! A node gets all threads, rings and descriptors at its start or says what is missing, and a silent name server stalls nothing.

use crate::harness::certificates::Certificates;
use crate::harness::following::TWO;
use crate::harness::{Client, PATIENCE, Program, Random, Server, Value, free_port, http, kvcore_path, ok, wait_until};
use std::fs::{self, File};
use std::net::TcpStream;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// Where tests run as root, a node runs as this user plus its port: one without privileges, and without other threads.
const USERS: u32 = 100_000;

/// A node under limits, killed when this is dropped.
struct Limited {
    child: Child,
    port: u16,
}

impl Drop for Limited {
    fn drop(&mut self) {
        let _ = (self.child.kill(), self.child.wait());
    }
}

/// A folder with a copy of the program, which any user may run.
fn folder() -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a temporary directory");
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o777)).expect("open to all");
    fs::copy(kvcore_path(), dir.path().join("kvcore")).expect("a copy of the program");
    dir
}

/// Starts a node with a limit in the form of `prlimit`. An error is the log of a node that has ended instead.
fn start(dir: &Path, limit: &str) -> Result<Limited, String> {
    start_through(dir, &["prlimit", limit], &[])
}

/// Starts a node through a program that takes a command to run.
fn start_through(dir: &Path, launcher: &[&str], options: &[&str]) -> Result<Limited, String> {
    let (port, log) = (free_port(), File::create(dir.join("out.log")).expect("a log file"));
    let mut command = Command::new(launcher[0]);
    command.args(&launcher[1..]).args([
        "./kvcore",
        "--cores",
        "2",
        "--bind",
        "127.0.0.1",
        "--save",
        "",
        "--port",
        &port.to_string(),
    ]);
    command.args(options).current_dir(dir).stdin(Stdio::null()).stdout(log.try_clone().expect("a second handle")).stderr(log);
    if fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0) {
        command.uid(USERS + u32::from(port)).gid(USERS);
    }
    let mut node = Limited { child: command.spawn().expect("the launcher is installed"), port };
    let log = || fs::read_to_string(dir.join("out.log")).expect("the log");
    let mut status = None;
    wait_until("it serves or ends", || {
        status = node.child.try_wait().expect("the state of a child");
        status.is_some() || log().contains("Ready to accept connections")
    });
    match status {
        None => Ok(node),
        Some(status) => Err(format!("{status}\n{}", log())),
    }
}

/// Makes a list whose payload is too long for a core to decode, and returns the payload.
fn huge_payload(client: &mut Client) -> Vec<u8> {
    let mut random = Random::new(1);
    let element = |_| (0..12).flat_map(|_| random.next().to_le_bytes()).collect();
    let words: Vec<Vec<u8>> = [b"RPUSH".to_vec(), b"list".to_vec()].into_iter().chain((0..20_000).map(element)).collect();
    client.command(&words);
    client.run("DUMP list").bytes().to_vec()
}

/// Uses each of the node's threads, and ends the node.
fn check_whole(mut node: Limited) {
    let mut client = Client::connect(node.port).expect("a connection");
    let payload = huge_payload(&mut client);
    assert_eq!(client.command(&[&b"RESTORE"[..], b"copy", b"0", &payload]), Value::ok());
    assert_eq!(client.run("WAIT 0 0"), Value::Integer(0));
    ok(&mut client, &format!("REPLICAOF localhost {}", free_port()));
    assert_eq!(client.info("replication", "role"), "slave");
    ok(&mut client, "REPLICAOF NO ONE");
    ok(&mut client, "SAVE");
    assert!(Command::new("kill").arg(node.child.id().to_string()).status().is_ok_and(|status| status.success()));
    wait_until("SIGTERM ends it", || node.child.try_wait().expect("the state of a child").is_some());
}

/// Raises a limit step by step. Below some value the start fails with the remedy; from there on everything works.
fn sweep(limits: impl Iterator<Item = String>, remedy: &str, backend: &str) {
    let dir = folder();
    for (step, limit) in limits.enumerate() {
        match start_through(dir.path(), &["prlimit", &limit], &["--io-backend", backend]) {
            Ok(node) if step > 0 => return check_whole(node),
            Ok(_) => panic!("it starts with {limit}"),
            Err(log) => assert!(log.starts_with("exit status: 1") && log.contains(remedy), "{limit}: {log}"),
        }
    }
    panic!("it never starts");
}

fn locked_memory_limits() -> impl Iterator<Item = String> {
    [0, 64, 256, 512, 1024, 2048, 4096, 8192].into_iter().map(|kb| format!("--memlock={}", kb << 10))
}

#[test]
fn too_little_locked_memory_ends_the_start_with_io_uring() {
    sweep(locked_memory_limits(), "ulimit -l", "io_uring");
}

#[test]
fn too_little_locked_memory_leads_to_epoll() {
    for limit in locked_memory_limits() {
        let dir = folder();
        check_whole(start(dir.path(), &limit).expect("it starts"));
        let log = fs::read_to_string(dir.path().join("out.log")).expect("the log");
        let lines: Vec<&str> = log.lines().filter(|line| line.contains("Using epoll")).collect();
        assert!(lines.len() <= 1 && lines.iter().all(|line| line.contains("ulimit -l")), "{limit}: {log}");
        assert!(limit != "--memlock=0" || lines.len() == 1, "{log}");
    }
}

#[test]
fn too_few_threads_end_the_start() {
    for backend in ["auto", "epoll"] {
        sweep((1..40).chain([4000]).map(|threads| format!("--nproc={threads}")), "ulimit -u", backend);
    }
}

#[test]
fn too_few_descriptors_end_the_start() {
    for backend in ["auto", "epoll"] {
        sweep((8..100).map(|descriptors| format!("--nofile={descriptors}")), "ulimit -n", backend);
    }
}

/// Starts a node under a seccomp profile. `flags` go to `tests/tools/confine`.
fn start_confined(dir: &Path, flags: &[&str], profile: &str, options: &[&str]) -> Result<Limited, String> {
    fs::write(dir.join("profile.json"), profile).expect("a profile");
    fs::write(dir.join("confine"), include_str!("../tools/confine")).expect("a copy of the launcher");
    start_through(dir, &[&["/usr/bin/python3", "confine"], flags, &["profile.json"]].concat(), options)
}

fn api_of(node: &Limited) -> String {
    Client::connect(node.port).expect("a connection").info("server", "multiplexing_api")
}

#[test]
fn a_filter_that_forbids_io_uring_leads_to_epoll() {
    let cause = "seccomp profile";
    for errno in [libc::EPERM, libc::ENOSYS] {
        let profile = include_str!("../tools/no-io-uring.json").replace("\"errnoRet\": 1", &format!("\"errnoRet\": {errno}"));
        let dir = folder();
        let refused = start_confined(dir.path(), &[], &profile, &["--io-backend", "io_uring"]).err().expect("it does not start");
        assert!(refused.starts_with("exit status: 1") && refused.contains(cause), "{refused}");
        let node = start_confined(dir.path(), &[], &profile, &[]).expect("it starts");
        assert_eq!(api_of(&node), "epoll");
        check_whole(node);
        let log = fs::read_to_string(dir.path().join("out.log")).expect("the log");
        let lines: Vec<&str> = log.lines().filter(|line| line.contains("io_uring")).collect();
        assert!(matches!(lines[..], [line] if line.contains("Using epoll") && line.contains(cause)), "{log}");
    }
}

/// A call that the profile lacks kills the node here.
#[test]
fn the_shipped_seccomp_profile_allows_all_that_a_node_calls() {
    // Without the barrier, which glommio would use to interrupt all cores each time its thread sleeps.
    let profile = &include_str!("../../tuning/store/seccomp/kvcore.json").replace("\"membarrier\", ", "");
    assert!(!profile.contains("membarrier") && profile.contains("\"defaultAction\": \"SCMP_ACT_ERRNO\""));
    let made = Certificates::new();
    // The node runs as another user.
    for (file, mode) in [("", 0o755), ("node.key", 0o644)] {
        fs::set_permissions(made.path(file), fs::Permissions::from_mode(mode)).expect("the files are the test's own");
    }
    for backend in ["io_uring", "epoll"] {
        let (dir, bus) = (folder(), free_port().to_string());
        let files = ["--appendonly", "yes", "--unixsocket", "node.sock", "--unixsocketperm", "700", "--pidfile", "node.pid"];
        let (tls_port, directives) = (free_port(), made.directives());
        let text = tls_port.to_string();
        let tls: Vec<&str> = directives.iter().map(String::as_str).chain(["--tls-port", &text]).collect();
        let options = [&files[..], &tls, &["--io-backend", backend, "--repl-diskless-sync", "no"]].concat();
        let node = start_confined(dir.path(), &["--kill"], profile, &options).expect("it starts");
        assert_eq!(api_of(&node), backend);
        assert_eq!(made.cli(tls_port, "node", "PING"), "PONG");
        let (mut client, peer) = (Client::connect(node.port).expect("a connection"), Server::following(TWO, &[]));
        for line in ["SET a 1", "EVAL \"return 1\" 0", "INFO everything", "MEMORY DOCTOR", "BGREWRITEAOF", "WAITAOF 1 0 0"] {
            assert!(!client.run(line).is_error(), "{line}");
        }
        peer.follow(node.port);
        peer.linked();
        peer.stand_alone();
        ok(&mut client, &format!("REPLICAOF localhost {}", peer.port));
        wait_until("it follows", || client.info("replication", "master_link_status") == "up");
        ok(&mut client, "REPLICAOF NO ONE");
        check_whole(node);
        assert!(fs::read_to_string(dir.path().join("out.log")).expect("the log").contains("bye bye"));

        let metrics = free_port();
        let options =
            ["--io-backend", backend, "--cluster-enabled", "yes", "--cluster-port", &bus, "--metrics-port", &metrics.to_string()];
        let dir = folder();
        let node = start_confined(dir.path(), &["--kill"], profile, &options).expect("it starts");
        ok(&mut Client::connect(node.port).expect("a connection"), "CLUSTER SAVECONFIG");
        assert_eq!(["/readyz", "/metrics", "/"].map(|path| http::get(metrics, path, &[]).status), [200; 3]);
    }
}

#[test]
fn a_soft_limit_is_raised() {
    let dir = folder();
    check_whole(start(dir.path(), "--memlock=65536:").expect("it starts"));
}

#[test]
fn a_burst_of_connections_takes_nothing_that_the_node_needs() {
    let dir = folder();
    let node = start(dir.path(), "--nofile=128").expect("it starts");
    let mut client = Client::connect(node.port).expect("a connection");
    ok(&mut client, "SET a 1");
    let burst: Vec<_> = (0..400).map(|_| TcpStream::connect(("127.0.0.1", node.port)).expect("a connection")).collect();
    ok(&mut client, &format!("REPLICAOF 127.0.0.1 {}", free_port()));
    ok(&mut client, "REPLICAOF NO ONE");
    drop(burst);
    // Closed connections may still wait to be accepted, and would then take all places for a moment.
    wait_until("the burst is over", || {
        let counted = ["total_connections_received", "rejected_connections"].map(|field| client.info("stats", field));
        counted.iter().flat_map(|count| count.parse::<u32>()).sum::<u32>() > 400
            && client.info("clients", "connected_clients") == "1"
    });
    check_whole(node);
}

/// Builds a library whose `getaddrinfo` hangs for names that end in `.invalid` while the file `silent` exists beside it. It fails
/// for them as after a timeout while `failing` does, and as for an unknown name while `unknown` does. Otherwise they are the loopback address.
fn mock_resolver(dir: &Path) -> String {
    let source = r#"
        #define _GNU_SOURCE
        #include <dlfcn.h>
        #include <netdb.h>
        #include <string.h>
        #include <unistd.h>
        int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **result) {
            int (*real)(const char *, const char *, const void *, void *) = dlsym(RTLD_NEXT, "getaddrinfo");
            if (!name || !strstr(name, ".invalid")) return real(name, service, hints, result);
            while (access(DIR "/silent", F_OK) == 0) usleep(10000);
            if (access(DIR "/failing", F_OK) == 0) return EAI_AGAIN;
            if (access(DIR "/unknown", F_OK) == 0) return EAI_NONAME;
            return real("127.0.0.1", service, hints, result);
        }"#;
    fs::write(dir.join("mock.c"), source).expect("a file");
    let define = format!("-DDIR=\"{}\"", dir.display());
    let built =
        Command::new("cc").args(["-shared", "-fPIC", "mock.c", "-o", "mock.so", "-ldl", &define]).current_dir(dir).status();
    assert!(built.is_ok_and(|status| status.success()), "cc builds the mock");
    dir.join("mock.so").display().to_string()
}

#[test]
fn a_silent_name_server_delays_only_the_connection_that_needs_it() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mock = mock_resolver(dir.path());
    let server = Server::with_environment(Program::Kvcore { cores: 2 }, &[], &[("LD_PRELOAD", &mock)]);
    let (target, mut client) = (Server::kvcore(1, &[]), server.client());
    let payload = huge_payload(&mut client);
    fs::write(dir.path().join("silent"), "").expect("a file");
    for _ in 0..10 {
        assert!(client.run(&format!("MIGRATE node.invalid {} list 0 20", target.port)).text().starts_with("IOERR"));
    }
    assert_eq!(client.command(&[&b"RESTORE"[..], b"copy", b"0", &payload]), Value::ok());
    assert!(client.info("keyspace", "db0").starts_with("keys=2,"));
    ok(&mut client, &format!("MIGRATE localhost {} copy 0 {}", target.port, PATIENCE.as_millis()));
    assert!(client.run("CONFIG SET bind other.invalid").is_error());
    ok(&mut client, &format!("REPLICAOF node.invalid {}", target.port));
    fs::remove_file(dir.path().join("silent")).expect("it exists");
    server.linked();
}

#[test]
fn a_known_address_serves_while_no_name_server_answers() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mock = mock_resolver(dir.path());
    let primary = Server::following(Program::Kvcore { cores: 1 }, &[]);
    let replica = Server::with_environment(Program::Kvcore { cores: 2 }, &[], &[("LD_PRELOAD", &mock)]);
    ok(&mut replica.client(), &format!("REPLICAOF node.invalid {}", primary.port));
    replica.linked();
    let cut_link = |trouble: &str| {
        fs::write(dir.path().join(trouble), "").expect("a file");
        assert_eq!(primary.client().run("CLIENT KILL TYPE replica"), Value::Integer(1));
    };
    for (round, trouble) in ["failing", "silent"].into_iter().enumerate() {
        cut_link(trouble);
        wait_until("the replica is back", || primary.info_number("sync_partial_ok") > round as i64);
    }
    fs::write(dir.path().join("unknown"), "").expect("a file");
    for trouble in ["failing", "silent"] {
        fs::remove_file(dir.path().join(trouble)).expect("it exists");
    }
    cut_link("unknown");
    replica.logs("Name or service not known");
}

#[test]
fn a_sentinel_answers_while_its_name_server_is_silent() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (mock, mut primary, file) = (mock_resolver(dir.path()), Server::kvcore(1, &[]), dir.path().join("sentinel.conf"));
    let lines = format!("sentinel resolve-hostnames yes\nsentinel monitor m node.invalid {} 2\n", primary.port);
    fs::write(&file, lines + "sentinel down-after-milliseconds m 500\n").expect("a file");
    let arguments = [file.to_str().expect("text"), "--sentinel"];
    let sentinel = Server::with_environment(Program::Kvcore { cores: 1 }, &arguments, &[("LD_PRELOAD", &mock)]);
    let flags = || sentinel.client().run("SENTINEL MASTER m").field("flags").expect("a field").text();
    wait_until("it is connected", || flags() == "master");
    fs::write(dir.path().join("silent"), "").expect("a file");
    primary.kill();
    wait_until("it sees the failure", || flags().contains("s_down"));
    assert_eq!(sentinel.client().info("sentinel", "sentinel_tilt"), "0");
}
