//! `metrics-port` and `metrics-bind`: the probes, who may see more than those, and bad requests.

use crate::harness::certificates::Certificates;
use crate::harness::following::TWO;
use crate::harness::http::{Answer, basic, get, request, send};
use crate::harness::{Client, Program, Server, Value, free_port, kvcore_path, ok, wait_until};
use crate::metrics::Running;
use std::io::Write;
use std::net::TcpStream;
use std::process::{Command, Stdio};

/// A node, and its `metrics-port`.
pub(crate) fn node(extra: &[&str]) -> (Server, u16) {
    let port = free_port();
    (Server::following(TWO, &[&["--metrics-port", &port.to_string()], extra].concat()), port)
}

/// Whether the node is alive, ready, ready as a primary, and ready as a replica.
pub(crate) fn probes(port: u16) -> [bool; 4] {
    ["/healthz", "/readyz", "/readyz?role=primary", "/readyz?role=replica"].map(|path| match get(port, path, &[]) {
        Answer { status: 200, .. } => true,
        Answer { status: 503, .. } => false,
        other => panic!("{path}: {other:?}"),
    })
}

#[test]
fn probes_follow_the_role_and_the_link() {
    let ((mut primary, of_primary), (replica, of_replica)) = (node(&[]), node(&[]));
    assert_eq!(probes(of_primary), [true, true, true, false]);
    replica.follow(primary.port);
    replica.linked();
    assert_eq!(probes(of_replica), [true, true, false, true]);
    primary.kill();
    wait_until("the replica is not ready", || probes(of_replica) == [true, false, false, false]);
    assert_eq!(get(of_replica, "/readyz", &[]).body, "The link to the primary is down.\n");
    replica.stand_alone();
    assert_eq!(probes(of_replica), [true, true, true, false]);
    assert_eq!(["/readyz?role=leader", "/readyz?rol=primary"].map(|path| get(of_replica, path, &[]).status), [400; 2]);
}

#[test]
fn a_loading_node_is_alive_and_not_ready() {
    let (dir, port) = (tempfile::tempdir().expect("a directory"), free_port());
    let options = ["--dir", dir.path().to_str().expect("text"), "--metrics-port", &port.to_string()];
    let mut writer = Server::following(TWO, &options);
    ok(&mut writer.client(), "DEBUG POPULATE 20000");
    ok(&mut writer.client(), "SAVE");
    writer.kill();
    let _loading = Server::kvcore_that_loads(2, &[&options[..], &["--key-load-delay", "10000"]].concat());
    assert_eq!(probes(port), [true, false, false, false]);
    assert_eq!(get(port, "/readyz", &[]).body, "The node is loading its data.\n");
}

#[test]
fn probes_need_no_client_and_count_as_none() {
    let (server, port) = node(&["--maxclients", "2", "--requirepass", "secret"]);
    let mut client = server.client();
    ok(&mut client, "AUTH secret");
    let before = client.info("stats", "total_connections_received");
    ok(&mut client, "CONFIG SET maxclients 1");
    ok(&mut client, "CLIENT PAUSE 100000 WRITE");
    assert_eq!(probes(port), [true, true, true, false]);
    assert_eq!(client.info("stats", "total_connections_received"), before);
    assert_eq!(get(port, "/metrics", &[&basic(":secret")]).status, 200, "beyond maxclients");
}

#[test]
fn a_sentinel_has_probes() {
    let (dir, port) = (tempfile::tempdir().expect("a directory"), free_port());
    let file = dir.path().join("sentinel.conf");
    std::fs::write(&file, format!("metrics-port {port}\n")).expect("a file");
    let _sentinel = Server::start(Program::Kvcore { cores: 1 }, &[file.to_str().expect("text"), "--sentinel"]);
    assert_eq!(probes(port), [true, true, false, false]);
}

#[test]
fn the_users_of_the_node_log_in() {
    let (server, port) = node(&["--requirepass", "a:b ü"]);
    let mut client = server.client();
    assert_eq!(client.command(&["AUTH", "a:b ü"]), Value::ok());
    ok(&mut client, "ACL SETUSER watcher on >eyes +info");
    for path in ["/metrics", "/"] {
        let refused = get(port, path, &[]);
        assert!(refused.status == 401 && refused.head.contains("www-authenticate: Basic"), "{refused:?}");
        for header in
            [basic("watcher:a:b ü"), basic("eyes"), "Authorization: Basic %%".into(), "Authorization: Bearer eyes".into()]
        {
            assert_eq!(get(port, path, &[&header]).status, 401, "{header}");
        }
        for credentials in [":a:b ü", "default:a:b ü", "watcher:eyes"] {
            assert_eq!(get(port, path, &[&basic(credentials)]).status, 200, "{credentials}");
        }
    }
    let log = client.run("ACL LOG").to_string();
    assert!(log.contains("auth") && log.contains("addr=127.0.0.1:"), "{log}");
    ok(&mut client, "ACL SETUSER watcher off");
    assert_eq!(get(port, "/metrics", &[&basic("watcher:eyes")]).status, 401);
}

/// A web site may point its name at 127.0.0.1, and a node without a password takes any credentials.
#[test]
fn a_node_without_a_password_is_only_for_this_host_s_names() {
    let (server, port) = node(&[]);
    let (paths, foreign) = (["/", "/page/update", "/metrics"], ["Host: site.example:80", &basic(":secret")]);
    let statuses = |headers: &[&str]| paths.map(|path| get(port, path, headers).status);
    for host in ["localhost", "LOCALHOST:1", "127.0.0.1:80", "[::1]", "[::1]:80"] {
        assert_eq!(statuses(&[&format!("Host: {host}")]), [200; 3], "{host}");
    }
    assert_eq!([statuses(&foreign[..1]), statuses(&foreign)], [[403; 3]; 2]);
    assert_eq!(get(port, "/readyz", &foreign[..1]).status, 200);
    ok(&mut server.client(), "CONFIG SET requirepass secret");
    assert_eq!(statuses(&foreign), [200; 3]);
}

#[test]
fn logins_are_checked_also_if_their_commands_are_renamed() {
    for renamed in [&["HELLO"][..], &["HELLO", "PING"], &["HELLO", "AUTH"]] {
        let options: Vec<&str> = renamed.iter().flat_map(|name| ["--rename-command", name, ""]).collect();
        let port = free_port();
        // The harness would wait for PING.
        let mut command = Command::new(kvcore_path());
        let (dir, own) = (tempfile::tempdir().expect("a directory"), free_port());
        command.args(["--cores", "1", "--bind", "127.0.0.1", "--port", &own.to_string(), "--metrics-port", &port.to_string()]);
        let _node = Running(command.args(options).current_dir(&dir).stdout(Stdio::null()).spawn().expect("it starts"));
        wait_until("the node is ready", || {
            send(port, request("GET", "/readyz", &[]).as_bytes()).is_some_and(|it| it.status == 200)
        });
        let statuses = |headers: &[&str]| ["/", "/metrics"].map(|path| get(port, path, headers).status);
        assert!(get(port, "/metrics", &[]).body.contains("redis_up 1") && get(port, "/", &[]).body.contains("All is well"));
        assert_eq!(statuses(&["Host: site.example"]), [403; 2], "{renamed:?}");
        ok(&mut Client::connect(own).expect("a client"), "CONFIG SET requirepass secret");
        assert_eq!([statuses(&[]), statuses(&[&basic(":wrong")])], [[401; 2]; 2], "{renamed:?}");
        assert_eq!(statuses(&[&basic(":secret")]), [if renamed.contains(&"AUTH") { 401 } else { 200 }; 2], "{renamed:?}");
    }
}

#[test]
fn the_port_is_on_loopback_unless_metrics_bind_says_otherwise() {
    let listens = |address: &str, port| TcpStream::connect((address, port)).is_ok();
    let ((_default, of_default), (_other, of_other)) = (node(&[]), node(&["--metrics-bind", "127.0.0.2"]));
    assert!(listens("127.0.0.1", of_default) && !listens("127.0.0.2", of_default));
    assert!(listens("127.0.0.2", of_other) && !listens("127.0.0.1", of_other));
    let dir = tempfile::tempdir().expect("a directory");
    let (code, log) = Server::kvcore_to_its_end(dir.path(), 1, &["--metrics-port", &of_default.to_string()]);
    assert!(code == Some(1) && log.contains(&format!("Failed listening on port {of_default} (metrics)")), "{log}");
}

#[test]
fn with_tls_all_but_the_probes_need_a_certificate() {
    let (certificates, port) = (Certificates::new(), free_port());
    certificates.self_signed("stranger");
    let (server, _) = certificates.server(TWO, &["--metrics-port", &port.to_string()]);
    let status = |path: &str, name: &str| {
        let mut command = Command::new("openssl");
        command.args([
            "s_client",
            "-quiet",
            "-verify_return_error",
            "-CAfile",
            "ca.crt",
            "-connect",
            &format!("127.0.0.1:{port}"),
        ]);
        command.args(["-cert", &format!("{name}.crt"), "-key", &format!("{name}.key")].iter().filter(|_| !name.is_empty()));
        command.current_dir(certificates.dir.path()).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut openssl = command.spawn().expect("openssl is installed");
        openssl.stdin.take().expect("its input").write_all(request("GET", path, &[]).as_bytes()).expect("it reads");
        Answer::read(&openssl.wait_with_output().expect("it ends").stdout).map(|answer| answer.status)
    };
    assert_eq!([status("/readyz", ""), status("/metrics", ""), status("/", "")], [Some(200), Some(403), Some(403)]);
    assert_eq!([status("/metrics", "node"), status("/metrics", "stranger")], [Some(200), None]);
    assert!(send(port, request("GET", "/healthz", &[]).as_bytes()).is_none());
    ok(&mut server.client(), "CONFIG SET tls-auth-clients no");
    assert_eq!(status("/metrics", ""), Some(200));
}

#[test]
fn bad_and_idle_connections_keep_no_probe_out() {
    let (server, port) = node(&[]);
    let status = |bytes: &[u8]| send(port, bytes).map(|answer| answer.status);
    assert_eq!(status(request("POST", "/metrics", &[]).as_bytes()), Some(405));
    assert_eq!(status(request("GET", "/../etc/passwd", &[]).as_bytes()), Some(404));
    assert_eq!(status(b"*1\r\n$4\r\nPING\r\n"), Some(400));
    assert_ne!(status(request("GET", "/healthz", &[&format!("Long: {}", "x".repeat(1 << 20))]).as_bytes()), Some(200));
    let descriptors = || std::fs::read_dir(format!("/proc/{}/fd", server.process_id())).expect("its descriptors").count();
    let before = descriptors();
    let idle: Vec<_> = (0..300).map(|_| TcpStream::connect(("127.0.0.1", port)).expect("a connection")).collect();
    assert_eq!(probes(port), [true, true, true, false]);
    assert!(descriptors() <= before + 64);
    drop(idle);
    (0..20).for_each(|_| assert_eq!(get(port, "/metrics", &[]).status, 200));
    wait_until("all are closed", || descriptors() <= before);
}
