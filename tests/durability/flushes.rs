//! What flushes leave in the files, and the files that a start or a repair must leave alone.

use crate::harness::following::{ONE, TWO, caught_up};
use crate::harness::{Server, Value, kvcore_path, names, ok, wait_until, words};
use std::fs;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

const SAVE_POINTS: [&str; 2] = ["--save", "3600 1"];

#[test]
fn flushes_begin_no_segments() {
    let mut server = Server::kvcore(3, &["--appendonly", "yes", "--appendfsync", "always"]);
    let mut client = server.client();
    let before = names(&server.dir.path().join("appendonlydir"));
    ok(&mut client, "SET kept 1");
    ok(&mut client, "SELECT 1");
    let script = r#"EVAL "redis.call('incr', KEYS[1]) return redis.call('flushdb')" 1 generation"#;
    let pipeline =
        Vec::from_iter(["SET page text", "SWAPDB 1 2", "SWAPDB 2 1", "FLUSHDB", script].repeat(50).into_iter().map(words));
    assert!(client.pipeline(&pipeline).iter().all(|reply| *reply == Value::ok()));
    assert_eq!(names(&server.dir.path().join("appendonlydir")), before);
    server.kill();
    server.start_again();
    assert_eq!(server.client().run("INFO keyspace").text().matches("keys=1,").count(), 1);
}

#[test]
fn a_replica_logs_a_burst_of_flushes() {
    let primary = Server::following(ONE, &[]);
    let mut replica = Server::following(TWO, &["--appendonly", "yes"]);
    replica.follow(primary.port);
    replica.linked();
    wait_until("the log has its base", || replica.info("aof_rewrites") != "0" && replica.info("aof_rewrite_in_progress") == "0");
    let pipeline = Vec::from_iter(["FLUSHDB", "SET page text"].repeat(150).into_iter().map(words));
    assert!(primary.client().pipeline(&pipeline).iter().all(|reply| *reply == Value::ok()));
    caught_up(&primary, &[&replica]);
    assert_eq!(replica.info_number("aof_rewrites"), 1);
    replica.kill();
    replica.start_again();
    replica.follow(primary.port);
    replica.linked();
    caught_up(&primary, &[&replica]);
    assert_eq!(replica.digest(), primary.digest());
}

#[test]
fn libraries_begin_no_segments() {
    let mut server = Server::kvcore(3, &["--appendonly", "yes", "--appendfsync", "always"]);
    let files = |server: &Server| names(&server.dir.path().join("appendonlydir"));
    let before = files(&server);
    for number in 0..20 {
        let code = format!("#!lua name=lib\nredis.register_function('f', function() return {number} end)");
        assert_eq!(server.client().command(&["FUNCTION", "LOAD", "REPLACE", &code]).text(), "lib");
    }
    assert_eq!(files(&server), before);
    server.kill();
    server.start_again();
    assert_eq!(server.client().run("FCALL f 0"), Value::Integer(19));
}

#[test]
fn the_snapshot_is_empty_when_flushall_answers() {
    for cores in [1, 3] {
        let mut server = Server::kvcore(cores, &SAVE_POINTS);
        for _ in 0..5 {
            for line in ["SET customer private", "SAVE", "FLUSHALL"] {
                ok(&mut server.client(), line);
            }
            server.kill();
            server.start_again();
            assert_eq!(server.client().run("DBSIZE"), Value::Integer(0));
        }
        assert_eq!(server.client().pipeline(&["FLUSHALL", "SAVE"].map(words)), [Value::ok(), Value::ok()]);
    }
}

#[test]
fn a_snapshot_that_a_start_has_ignored_is_kept() {
    let first = Server::kvcore(2, &[]);
    ok(&mut first.client(), "SET order 1");
    ok(&mut first.client(), "SAVE");
    let directory = first.dir.path();
    let only_copy = fs::read(directory.join("dump.rdb")).expect("a snapshot");
    let mut second = Server::kvcore(2, &["--dir", &directory.to_string_lossy(), "--appendonly", "yes"]);
    assert_eq!(second.client().run("DBSIZE"), Value::Integer(0));
    for _ in 0..2 {
        ok(&mut second.client(), "SAVE");
        second.kill();
        second.start_again();
    }
    let kept = Vec::from_iter(names(directory).into_iter().filter(|name| name.starts_with("dump.rdb.")));
    assert_eq!(kept, ["dump.rdb.ignored-1"]);
    assert_eq!(fs::read(directory.join(&kept[0])).expect("a copy"), only_copy);
}

#[test]
fn a_moment_before_the_base_is_refused() {
    let mut server = Server::kvcore(3, &["--appendonly", "yes", "--appendfsync", "always", "--aof-timestamp-enabled", "yes"]);
    let moment = SystemTime::now().duration_since(UNIX_EPOCH).expect("a time").as_secs() - 5;
    assert!(!server.client().run("BGREWRITEAOF").is_error());
    wait_until("the rewrite has ended", || server.info_number("aof_rewrite_in_progress") == 0);
    ok(&mut server.client(), "MSET a 1 b 2 c 3");
    server.kill();
    let manifest = server.dir.path().join("appendonlydir/appendonly.aof.manifest");
    let mut tool = Command::new(kvcore_path());
    let output = tool.args(["--check-aof", "--truncate-to-timestamp", &moment.to_string()]).arg(manifest).output().expect("run");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    server.start_again();
    assert_eq!(server.client().run("DBSIZE"), Value::Integer(3));
}
