//! A node never overwrites files that it has not loaded: it keeps them aside, or does not start.

use crate::harness::following::{ONE, TWO, caught_up};
use crate::harness::{Program, Server, Value, encode, names, ok, wait_until};
use std::fs;
use std::path::Path;

const APPENDS: [&str; 2] = ["--appendonly", "yes"];
const MANIFEST: &str = "appendonlydir/appendonly.aof.manifest";
const KEPT_LOG: &str = "appendonlydir.ignored-1";
const KEPT_SNAPSHOT: &str = "dump.rdb.ignored-1";

/// A node that has ended, and whose only files are append-only ones.
fn ended_with_log() -> Server {
    let mut server = Server::following(TWO, &APPENDS);
    ok(&mut server.client(), "MSET a only b copy");
    server.kill();
    server
}

fn start_in(directory: &Path, extra: &[&str]) -> Server {
    let options = ["--dir", directory.to_str().unwrap(), "--enable-protected-configs", "yes"];
    Server::following(TWO, &[&options, extra].concat())
}

fn await_base(server: &Server) {
    let is_done = |field| server.info(field) == "0";
    wait_until("the base is written", || ["aof_rewrite_scheduled", "aof_rewrite_in_progress"].into_iter().all(is_done));
    assert_eq!(server.info("aof_last_bgrewrite_status"), "ok", "{}", server.log());
}

fn run_all(server: &Server, lines: &[&str]) {
    for line in lines {
        let reply = server.client().run(line);
        assert!(!reply.is_error(), "{line}: {reply}");
        await_base(server);
    }
}

fn kept(directory: &Path) -> Vec<String> {
    names(directory).into_iter().filter(|name| name.contains(".ignored-")).collect()
}

/// The value of the key `a` in the log that was kept.
fn a_in_kept_log(directory: &Path) -> Value {
    let preload = format!("aof:{}", directory.join(KEPT_LOG).join("appendonly.aof.manifest").display());
    Server::following(ONE, &["--preload-file", &preload]).client().run("GET a")
}

/// A snapshot in which the key `a` has this value.
fn snapshot_with(value: &str) -> Vec<u8> {
    let source = Server::following(ONE, &[]);
    run_all(&source, &[&format!("SET a {value}"), "SAVE"]);
    fs::read(source.dir.path().join("dump.rdb")).unwrap()
}

#[test]
fn a_log_that_the_start_has_ignored_is_kept_once() {
    for replaces in ["CONFIG SET appendonly yes", "BGREWRITEAOF"] {
        let former = ended_with_log();
        let server = start_in(former.dir.path(), &[]);
        run_all(&server, &[replaces, "SET a other", "BGREWRITEAOF"]);
        assert_eq!(kept(former.dir.path()), [KEPT_LOG], "{replaces}");
        assert_eq!(a_in_kept_log(former.dir.path()).text(), "only");
    }
}

#[test]
fn the_files_of_another_directory_or_name_are_kept() {
    let former = ended_with_log();
    let directory = former.dir.path();
    let snapshot = snapshot_with("only");
    for name in ["dump.rdb", "other.rdb"] {
        fs::write(directory.join(name), &snapshot).unwrap();
    }
    let server = Server::following(TWO, &["--appendonly", "yes", "--enable-protected-configs", "yes"]);
    run_all(&server, &["SAVE", "CONFIG SET appendonly no"]);
    wait_until("appending has stopped", || !server.client().run(&format!("CONFIG SET dir {}", directory.display())).is_error());
    run_all(&server, &["SAVE", "CONFIG SET dbfilename other.rdb", "SAVE", "CONFIG SET dbfilename dump.rdb", "SAVE"]);
    run_all(&server, &["CONFIG SET appendonly yes"]);
    assert_eq!(kept(directory), [KEPT_LOG, KEPT_SNAPSHOT, "other.rdb.ignored-1"]);
    assert_eq!(a_in_kept_log(directory).text(), "only");
    assert_eq!(fs::read(directory.join("other.rdb.ignored-1")).unwrap(), snapshot);
}

#[test]
fn a_second_start_from_a_backup_keeps_the_writes_after_the_first() {
    let backup = tempfile::NamedTempFile::new().unwrap();
    fs::write(&backup, snapshot_with("restored")).unwrap();
    let preload = format!("rdb:{}", backup.path().display());
    let mut server = Server::following(TWO, &["--appendonly", "yes", "--preload-file", &preload]);
    await_base(&server);
    run_all(&server, &["SET a later", "SAVE"]);
    let saved = fs::read(server.dir.path().join("dump.rdb")).unwrap();
    server.kill();
    server.start_again();
    await_base(&server);
    run_all(&server, &["SAVE"]);
    assert_eq!(a_in_kept_log(server.dir.path()).text(), "later");
    assert_eq!(fs::read(server.dir.path().join(KEPT_SNAPSHOT)).unwrap(), saved);
}

#[test]
fn a_snapshot_that_is_copied_over_the_nodes_own_is_kept() {
    let primary = Server::following(ONE, &[]);
    let snapshot = snapshot_with("only");
    for replaces in ["SAVE", "FLUSHALL", "SHUTDOWN", &format!("REPLICAOF 127.0.0.1 {}", primary.port)] {
        let server = Server::following(TWO, &["--save", "3600 1"]);
        run_all(&server, &["SAVE"]);
        let path = server.dir.path().join("dump.rdb");
        fs::write(&path, &snapshot).unwrap();
        let mut client = server.client();
        client.send(&Vec::from_iter(replaces.split(' ')));
        wait_until(replaces, || fs::read(&path).unwrap() != snapshot);
        assert_eq!(fs::read(server.dir.path().join(KEPT_SNAPSHOT)).unwrap(), snapshot, "{replaces}");
    }
}

#[test]
fn files_without_their_manifest_stop_the_start_and_load_with_it() {
    let mut server = ended_with_log();
    let manifest = server.dir.path().join(MANIFEST);
    let text = fs::read(&manifest).unwrap();
    fs::remove_file(&manifest).unwrap();
    let (code, log) = Server::kvcore_to_its_end(server.dir.path(), 2, &APPENDS);
    assert!(code == Some(1) && log.contains("Restore the manifest"), "{log}");
    fs::write(&manifest, text).unwrap();
    server.start_again();
    assert_eq!(server.client().run("GET a").text(), "only");
}

#[test]
fn files_that_no_manifest_lists_are_kept_when_their_names_are_needed() {
    let former = ended_with_log();
    fs::remove_file(former.dir.path().join(MANIFEST)).unwrap();
    let directory = former.dir.path().join("appendonlydir");
    let before = Vec::from_iter(names(&directory).into_iter().map(|name| (fs::read(directory.join(&name)).unwrap(), name)));
    run_all(&start_in(former.dir.path(), &[]), &["CONFIG SET appendonly yes", "BGREWRITEAOF"]);
    for (bytes, name) in before.into_iter().filter(|(bytes, _)| bytes.len() > "#KVSEGMENT:1/2\r\n".len()) {
        assert_eq!(fs::read(directory.join(format!("{name}.ignored-1"))).unwrap(), bytes);
    }
}

#[test]
fn a_node_replaces_its_own_files_without_copies() {
    for appendonly in ["yes", "no"] {
        let mut server = Server::following(TWO, &["--appendonly", appendonly, "--save", "3600 1"]);
        for _start in 0..2 {
            run_all(&server, &["MSET a 1 b 2", "SAVE", "FLUSHALL", "DEBUG RELOAD"]);
            if appendonly == "yes" {
                run_all(&server, &["BGREWRITEAOF", "CONFIG SET appendonly no", "CONFIG SET appendonly yes"]);
            }
            server.kill();
            server.start_again();
        }
        assert_eq!(kept(server.dir.path()), [""; 0], "{}", server.log());
        assert!(!server.log().contains(".ignored-"), "{}", server.log());
    }
}

/// A primary deletes the key `a` and ends. Its replica takes over, and makes writes of its own. Returns both nodes.
fn failed_over(program: Program, is_killed: bool) -> (Server, Server) {
    let mut former = Server::following(program, &APPENDS);
    let successor = Server::following(ONE, &["--repl-backlog-size", "16kb"]);
    successor.follow(former.port);
    successor.linked();
    run_all(&former, &["MSET a only b copy"]);
    caught_up(&former, &[&successor]);
    let replies = former.client().pipeline(&[vec!["DEL", "a"], vec!["WAIT", "1", "0"]]);
    assert_eq!(replies, [Value::Integer(1), Value::Integer(1)]);
    if is_killed {
        former.kill();
    } else {
        former.client().send(&["SHUTDOWN"]);
        former.wait_for_exit();
    }
    successor.stand_alone();
    run_all(&successor, &["DEBUG POPULATE 10", &format!("SET long {}", "x".repeat(200_000)), "SET last 1"]);
    (former, successor)
}

fn synchronize_in_full(server: &Server, primary: &Server) {
    server.follow(primary.port);
    server.linked();
    assert_eq!(primary.info("sync_full"), "1");
    await_base(server);
}

#[test]
fn a_full_synchronization_keeps_a_log_that_was_edited() {
    for (program, is_killed, starts) in [(ONE, true, 1), (TWO, true, 1), (ONE, false, 2), (TWO, false, 2)] {
        let (mut former, successor) = failed_over(program, is_killed);
        let directory = former.dir.path().join("appendonlydir");
        let mistake = String::from_utf8(encode(&["DEL", "a"])).unwrap();
        for name in names(&directory).into_iter().filter(|name| name.ends_with(".incr.aof")) {
            let path = directory.join(name);
            fs::write(&path, fs::read_to_string(&path).unwrap().replace(&mistake, "")).unwrap();
        }
        former.start_again();
        for _ in 1..starts {
            run_all(&former, &["MSET c 1 d 2"]);
            former.kill();
            former.start_again();
        }
        synchronize_in_full(&former, &successor);
        assert_eq!(former.client().run("GET a"), Value::Null);
        assert_eq!(a_in_kept_log(former.dir.path()).text(), "only", "{program:?}, killed: {is_killed}");
    }
}

#[test]
fn a_full_synchronization_replaces_a_log_that_is_as_it_was_written() {
    for is_killed in [true, false] {
        let (mut former, successor) = failed_over(TWO, is_killed);
        former.start_again();
        run_all(&former, &["SET diverged 1"]);
        synchronize_in_full(&former, &successor);
        assert_eq!(kept(former.dir.path()), [""; 0], "killed: {is_killed}");
    }
}
