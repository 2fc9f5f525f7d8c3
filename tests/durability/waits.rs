//! What does not wait for a save, or for a disk that refuses the log.

use crate::harness::busy::key_of;
use crate::harness::following::{TWO, caught_up};
use crate::harness::{Client, Server, Value, encode, ok, wait_until, words};
use crate::log_faults::limit_files;
use std::time::Duration;

/// Begins a save that does not end before the test does.
fn begin_endless_save(server: &Server) {
    let mut client = server.client();
    ok(&mut client, "CONFIG SET rdb-key-save-delay 100000000");
    wait_until("a save begins", || !client.run("BGSAVE").is_error());
}

const LIBRARY: &str = "#!lua name=app\nredis.register_function('f', function() return 1 end)";
const CHANGES_OF_ALL: [&[&str]; 3] = [&["FUNCTION", "LOAD", LIBRARY], &["SWAPDB", "0", "1"], &["FLUSHDB"]];

#[test]
fn changes_of_all_cores_do_not_wait_for_a_save() {
    let mut primary = Server::following(TWO, &["--appendonly", "yes"]);
    let replica = Server::following(TWO, &["--appendonly", "yes"]);
    let mut client = primary.client();
    ok(&mut client, "MSET a 1 b 2 c 3");
    replica.follow(primary.port);
    caught_up(&primary, &[&replica]);
    wait_until("the replica has its base", || {
        replica.info("aof_rewrite_in_progress") == "0" && replica.info("aof_rewrites") != "0"
    });
    [&primary, &replica].into_iter().for_each(begin_endless_save);
    CHANGES_OF_ALL.iter().for_each(|command| assert!(!client.command(command).is_error()));
    ok(&mut client, "SET next 1");
    caught_up(&primary, &[&replica]);
    assert!([&primary, &replica].iter().all(|server| server.info("rdb_bgsave_in_progress") == "1"));
    let digest = primary.digest();
    assert_eq!(replica.digest(), digest);
    primary.kill();
    primary.start_again();
    assert_eq!(primary.digest(), digest);
}

#[test]
fn a_script_gets_new_segments_when_it_flushes_and_only_then() {
    let flushes = "for i = 1, 9 do redis.call('set', 'before' .. i, i) end
        if ARGV[1] ~= '' then redis.call(unpack(ARGV)) end
        for i = 1, 9 do redis.call('incr', 'after' .. i) end return 1";
    for has_replica in [false, true] {
        let (mut server, replica) = (Server::following(TWO, &["--appendonly", "yes"]), Server::following(TWO, &[]));
        if has_replica {
            replica.follow(server.port);
            replica.linked();
        }
        let files = |server: &Server| {
            crate::harness::names(&server.dir.path().join("appendonlydir")).iter().filter(|name| name.ends_with(".aof")).count()
        };
        let before = files(&server);
        assert_eq!(server.client().command(&["EVAL", &format!("-- flush\n{flushes}"), "0", ""]), Value::Integer(1));
        assert_eq!(files(&server), before);
        for command in [&["SWAPDB", "0", "1"][..], &["FLUSHDB"], &["FLUSHALL"]] {
            let (mut client, script) = (server.client(), [&["EVAL", flushes, "0"], command].concat());
            assert_eq!(client.command(&script), Value::Integer(1));
            let replies = client.pipeline(&[vec!["MULTI"], vec!["INCR", "n"], script, vec!["INCR", "m"], vec!["EXEC"]]);
            assert_eq!(replies[4].items()[1], Value::Integer(1));
            let digest = server.digest();
            if has_replica {
                caught_up(&server, &[&replica]);
                assert_eq!(replica.digest(), digest, "{command:?}");
            }
            server.kill();
            server.start_again();
            assert_eq!(server.digest(), digest, "{command:?}");
        }
    }
}

fn reads(key: &str, other: &str) -> Vec<Vec<String>> {
    let lines = [format!("GET {key}"), format!("TTL {key}"), format!("MGET {key} {other}"), format!("SUNION {key}x {other}x")];
    let mut all: Vec<Vec<String>> = lines.iter().map(|line| line.split(' ').map(String::from).collect()).collect();
    all.extend([vec!["KEYS".into(), "*".into()], vec!["RANDOMKEY".into()]]);
    all
}

/// The readers' requests are in the server together with the write that the disk refuses.
#[test]
fn reads_go_on_while_the_disk_refuses_the_log() {
    for (cores, written) in [(1, 0), (2, 0), (2, 1), (3, 2)] {
        let options =
            ["--appendonly", "yes", "--appendfsync", "always", "--enable-debug-command", "yes", "--spread-connections", "yes"];
        let server = Server::kvcore(cores, &options);
        let (mut writer, keys) = (server.client(), (0..cores).map(|core| key_of(core, cores, "token")).collect::<Vec<_>>());
        (0..cores).for_each(|core| ok(&mut writer, &format!("SET {} {}", key_of(core, cores, "padding"), "x".repeat(20_000))));
        keys.iter().for_each(|key| ok(&mut writer, &format!("SET {key} 1 PX 700")));
        let mut readers: Vec<Client> = keys.iter().flat_map(|_| [server.client(), server.client()]).collect();
        let requests = |at: usize| reads(&keys[at % cores], &keys[(at + 1) % cores]);
        limit_files(&server, "15000");
        server.signal("STOP");
        writer.send(&["SET", &key_of(written, cores, "last"), "1"]);
        for (at, reader) in readers.iter_mut().enumerate() {
            reader.send_raw(&requests(at).iter().flat_map(|request| encode(request)).collect::<Vec<u8>>());
        }
        server.signal("CONT");
        readers.iter_mut().for_each(|reader| requests(0).iter().for_each(|_| assert!(!reader.reply().is_error())));
        wait_until("the keys have expired", || {
            keys.iter().all(|key| readers[0].command(&["EVAL", "return redis.call('get', KEYS[1])", "1", key]).is_null())
        });
        readers.iter_mut().enumerate().for_each(|(at, reader)| assert!(reader.pipeline(&requests(at))[0].is_null()));
        assert_eq!(writer.message_within(Duration::from_millis(100)), None, "{cores} cores");
        limit_files(&server, "unlimited");
        assert_eq!(writer.reply(), Value::ok());
        wait_until("they are removed", || writer.command(&words("DBSIZE")) == Value::Integer(cores as i64 + 1));
    }
}
