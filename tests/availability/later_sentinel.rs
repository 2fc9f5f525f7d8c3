//! Sentinel with Redis 7.4, Redis 8.8 and Valkey 9.1: their commands, their files, their Sentinels over kvcore nodes, and a mixed
//! quorum over their nodes.

use crate::harness::following::{ONE, TWO, caught_up};
use crate::harness::sentinels::{NAME, Watched, follows, hand_over, master, monitoring, primary_port};
use crate::harness::{Later, Program, Server, Value, free_port, ok, wait_until};
use std::fs;
use std::path::Path;

const VALKEY: Program = Program::Later(Later::Valkey91);

fn start(program: Program, file: &Path, text: &str) -> Server {
    fs::write(file, text).expect("written");
    let version: &[&str] = if program == ONE { &["--redis-version", "7.4.0"] } else { &[] };
    Server::start(program, &[&[&*file.to_string_lossy(), "--sentinel"], version].concat())
}

#[test]
fn replies_are_those_of_valkey() {
    let (files, port) = (tempfile::tempdir().expect("a directory"), free_port());
    let text = format!("sentinel monitor m 127.0.0.1 {port} 2\nsentinel primary-reboot-down-after-period m 7000\n");
    let servers = [(VALKEY, "a"), (ONE, "b")].map(|(program, name)| start(program, &files.path().join(name), &text));
    let [mut valkey, mut kvcore] = servers.each_ref().map(Server::client);
    for line in [
        "CONFIG GET *",
        "CONFIG GET announce-ip announce-* nosuch",
        "CONFIG SET a",
        "CONFIG SET announce-ip a announce-port",
        "CONFIG SET announce-ip a Announce-IP b",
        "CONFIG SET announce-ip a nosuch b",
        "CONFIG SET loglevel debug announce-port 70000",
        "CONFIG SET announce-port 1 loglevel x",
        "CONFIG GET *",
        "CONFIG SET loglevel WARNING announce-port 7 resolve-hostnames yes",
        "CONFIG GET *",
        "GET-PRIMARY-ADDR-BY-NAME m",
        "PRIMARY nosuch",
        &format!("IS-PRIMARY-DOWN-BY-ADDR 127.0.0.1 {port} 3 {}", "a".repeat(40)),
        "SET m primary-reboot-down-after-period 9000",
        "SET m primary-reboot-down-after-period -1",
        "FAILOVER m COORDINATED",
        "FAILOVER m nosuch",
        "FAILOVER m COORDINATED more",
    ] {
        let line = format!("SENTINEL {line}");
        assert_eq!(kvcore.run(&line), valkey.run(&line), "{line}");
    }
    assert_eq!(kvcore.run("SENTINEL PRIMARIES").items()[0].field("name"), Some(Value::bulk("m")));
    assert_eq!(kvcore.run("SENTINEL PRIMARY m").field("quorum"), Some(Value::bulk("2")));
    let file = fs::read_to_string(files.path().join("b")).expect("its file");
    assert!(file.contains("loglevel warning\n") && file.contains("sentinel master-reboot-down-after-period m 9000\n"), "{file}");
    assert_eq!(file.matches("reboot-down-after-period").count(), 1, "{file}");
    let saves = || servers[1].log().matches("configuration saved").count();
    let before = saves();
    ok(&mut kvcore, "SENTINEL FLUSHCONFIG");
    assert_eq!(saves(), before, "notices are no longer logged");
}

#[test]
fn shipped_files_start_a_sentinel() {
    let files = tempfile::tempdir().expect("a directory");
    for later in [Later::Redis74, Later::Redis88] {
        let text = fs::read_to_string(later.prefix().join("etc/redis-sentinel.conf")).expect("the sample");
        // The sample names a node and a pid file that are not this test's.
        let port = free_port();
        let text = text.replace("127.0.0.1 6379", &format!("127.0.0.1 {port}"));
        let text = text.replace("/var/run/", &format!("{}/", files.path().display()));
        for text in [format!("\u{feff}{}", text.replace('\n', "\r\n")), text] {
            let mut sentinel = start(ONE, &files.path().join("sentinel.conf"), &text);
            assert_eq!(primary_port(&mut sentinel.client()), port);
            sentinel.kill();
            sentinel.start_again();
            assert_eq!(primary_port(&mut sentinel.client()), port);
        }
    }
}

#[test]
fn a_file_goes_to_kvcore_and_back() {
    for later in Later::ALL {
        let (files, ports) = (tempfile::tempdir().expect("a directory"), [(); 3].map(|()| free_port()));
        let (file, other) = (files.path().join("sentinel.conf"), "a".repeat(40));
        let mut text = monitoring(ports[0], 2)
            + &format!("sentinel known-replica {NAME} 127.0.0.1 {}\n", ports[1])
            + &format!("sentinel known-sentinel {NAME} 127.0.0.1 {} {other}\n", ports[2]);
        let (mut seen, mut ended) = (Vec::new(), Vec::new());
        for program in [Program::Later(later), ONE, Program::Later(later)] {
            let mut sentinel = start(program, &file, &text);
            let mut client = sentinel.client();
            if seen.is_empty() {
                ok(&mut client, "SENTINEL CONFIG SET loglevel verbose announce-ip 127.0.0.1 sentinel-user u sentinel-pass p");
                let options =
                    "master-reboot-down-after-period 9000 auth-user u auth-pass p parallel-syncs 3 rename-command CONFIG C";
                ok(&mut client, &format!("SENTINEL SET {NAME} {options}"));
            }
            ok(&mut client, "SENTINEL FLUSHCONFIG");
            let fields = master(&mut client);
            let fields = ["port", "num-slaves", "num-other-sentinels", "parallel-syncs"].map(|name| fields.field(name));
            seen.push((client.run("SENTINEL MYID"), client.run("SENTINEL CONFIG GET *"), fields));
            text = fs::read_to_string(&file).expect("its file");
            assert!(text.contains(&format!("-reboot-down-after-period {NAME} 9000")), "{program:?}: {text}");
            // The file names the Sentinel's directory, which has to stay.
            sentinel.kill();
            ended.push(sentinel);
        }
        assert!(seen.iter().all(|state| *state == seen[0]), "{later:?}: {seen:?}");
    }
}

/// Kills the primary, and checks that the replica takes its place and that it follows when it returns.
fn primary_dies(nodes: [Program; 2], sentinels: [Program; 3], quorum: usize) {
    let mut watched = Watched::start(&nodes, &sentinels, quorum);
    ok(&mut watched.nodes[0].client(), "SET before 1");
    caught_up(&watched.nodes[0], &[&watched.nodes[1]]);
    watched.nodes[0].kill();
    assert_eq!(watched.new_primary(0), 1);
    assert_eq!(watched.nodes[1].client().run("GET before"), Value::bulk("1"));
    watched.nodes[0].start_again();
    wait_until("the old primary follows", || follows(&watched.nodes[0], watched.nodes[1].port));
}

fn with_each(test: impl Fn(Program) + Sync) {
    let test = &test;
    std::thread::scope(|scope| Later::ALL.into_iter().for_each(|later| _ = scope.spawn(move || test(Program::Later(later)))));
}

#[test]
fn their_sentinels_fail_over_kvcore() {
    with_each(|later| primary_dies([TWO, ONE], [later; 3], 2));
}

/// With quorum 3, both kinds must agree and vote.
#[test]
fn a_mixed_quorum_fails_over_their_nodes() {
    with_each(|later| primary_dies([later; 2], [ONE, later, ONE], 3));
}

#[test]
fn kvcore_coordinates_a_failover_of_their_nodes() {
    with_each(|later| _ = hand_over(&Watched::start(&[later; 2], &[ONE, later], 2), 0, 0));
}

#[test]
fn valkey_coordinates_a_failover_of_kvcore() {
    hand_over(&Watched::start(&[TWO, ONE], &[VALKEY, ONE], 2), 0, 0);
}
