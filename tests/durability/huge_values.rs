//! Saves and loads need little memory beside the data, however large or compressible a value is.

use crate::harness::following::{TWO, caught_up};
use crate::harness::{Client, Program, Random, Server, Value, ok, wait_for_bgsave, wait_until};
use crate::harness::{encode, names, words};
use std::io::Write;

const MB: usize = 1 << 20;
/// The data of a test, and what a process may grow by beside that. A second copy of the data exceeds it.
const DATA_BYTES: usize = 24 * MB;
const EXTRA_BYTES_MAX: usize = 16 * MB;
const ELEMENT_BYTES: usize = 4000;
const OPTIONS: [&str; 4] = ["--maxmemory", "40mb", "--rdbcompression", "no"];

fn peak_bytes(server: &Server) -> usize {
    server.status_bytes("VmHWM") as usize
}

#[track_caller]
fn check_peak(server: &Server, before: usize, what: &str) {
    let peak = peak_bytes(server);
    assert!(peak < before + EXTRA_BYTES_MAX, "{what}: {} MB instead of {}", peak / MB, before / MB);
}

/// Repeats a command until it has added `bytes`. `#` is an element's number, and `@` its text.
fn fill(client: &mut Client, template: &str, bytes: usize) {
    let mut random = Random::new(1);
    let noise: String = (0..2 * ELEMENT_BYTES).map(|_| char::from(b'a' + random.below(26) as u8)).collect();
    let request = |number: usize| {
        let text = &noise[number * 7 % ELEMENT_BYTES..][..ELEMENT_BYTES];
        template.split(' ').map(|word| word.replace('#', &number.to_string()).replace('@', text)).collect::<Vec<_>>()
    };
    for first in (0..bytes / ELEMENT_BYTES).step_by(50) {
        let requests: Vec<_> = (first..first + 50).map(request).collect();
        assert_eq!(client.pipeline(&requests).into_iter().find(Value::is_error), None, "{template}");
    }
}

fn restart(server: &mut Server) {
    server.kill();
    server.start_again();
    wait_until("it is loaded", || server.info("loading") == "0");
}

fn rewrite(server: &Server) {
    assert!(!server.client().run("BGREWRITEAOF").is_error());
    wait_until("it is rewritten", || {
        server.info("aof_rewrite_scheduled") == "0" && server.info("aof_rewrite_in_progress") == "0"
    });
}

#[test]
fn a_huge_value_of_each_type_is_saved_and_loaded_without_a_copy() {
    let histories = [
        ("PING", "RPUSH k @", "LINDEX k 5000"),
        ("PING", "HSET k # @", "HGET k 5000"),
        ("PING", "HSETEX k EX 9999 FIELDS 1 # @", "HPEXPIRETIME k FIELDS 1 5000"),
        ("PING", "SADD k #@", "SCARD k"),
        ("PING", "ZADD k # #@", "ZRANGE k 5000 5000"),
        ("PING", "XADD k 1-# f @", "XRANGE k 1-5000 1-5000"),
        ("PING", "ARSET k # @", "ARGET k 5000"),
        ("JSON.SET k $ []", "JSON.ARRAPPEND k $ \"@\"", "JSON.GET k $[5000]"),
    ];
    for (number, (create, add, read)) in histories.into_iter().enumerate() {
        let as_commands = ["--appendonly", "yes", "--aof-use-rdb-preamble", "no"];
        let mut server = Server::following(Program::Kvcore { cores: 1 + number % 3 }, &[OPTIONS, as_commands].concat());
        let mut client = server.client();
        assert!(!client.run(create).is_error());
        fill(&mut client, add, DATA_BYTES);
        let expected = client.run(read);
        let before = peak_bytes(&server);
        ok(&mut client, "DEBUG RELOAD");
        rewrite(&server);
        check_peak(&server, before, add);
        restart(&mut server);
        check_peak(&server, before, add);
        assert!(server.client().run(read) == expected, "{add}");
    }
}

#[test]
fn a_long_string_is_read_straight_into_its_place() {
    let mut server = Server::following(TWO, &[&OPTIONS[..], &["--appendonly", "yes", "--aof-use-rdb-preamble", "no"]].concat());
    let before = peak_bytes(&server) + DATA_BYTES;
    assert!(!server.client().command(&["SET", "k", &"0123456789ab".repeat(DATA_BYTES / 12), "EX", "9999"]).is_error());
    ok(&mut server.client(), "SET next 1");
    let digest = server.digest();
    for settings in ["rdbcompression no", "aof-use-rdb-preamble yes", "aof-use-rdb-preamble yes rdbcompression yes"] {
        restart(&mut server);
        ok(&mut server.client(), &format!("CONFIG SET {settings}"));
        rewrite(&server);
        check_peak(&server, before, settings);
    }
    restart(&mut server);
    check_peak(&server, before, "a compressed string");
    assert_eq!(server.digest(), digest);
}

#[test]
fn huge_values_that_change_during_a_save_are_in_it_as_they_were() {
    let script = "EVAL redis.call('del','a','b','c','d') 0";
    for changes in [
        &["RPUSH a x", "DEL b", "XTRIM c MAXLEN 0", "PEXPIRE d 1"][..],
        &[script],
        &["CONFIG SET maxmemory 1 maxmemory-policy allkeys-random"],
    ] {
        let mut server = Server::following(Program::Kvcore { cores: 3 }, &OPTIONS);
        let mut client = server.client();
        for add in ["RPUSH a @", "HSET b # @", "XADD c 1-# f @", "SADD d #@"] {
            fill(&mut client, add, DATA_BYTES / 4);
        }
        let digest = server.digest();
        let before = peak_bytes(&server);
        let mut writers: Vec<_> = changes.iter().map(|_| server.client()).collect();
        assert!(!client.run("BGSAVE").is_error());
        writers.iter_mut().zip(changes).for_each(|(writer, line)| writer.send(&line.split(' ').collect::<Vec<_>>()));
        assert!(writers.iter_mut().all(|writer| !writer.reply().is_error()));
        wait_for_bgsave(&mut client);
        check_peak(&server, before, changes[0]);
        restart(&mut server);
        assert_eq!(server.digest(), digest, "{changes:?}");
    }
}

#[test]
fn a_full_replica_takes_huge_values_in_place_of_its_own() {
    let primary = Server::following(TWO, &OPTIONS);
    fill(&mut primary.client(), "RPUSH a @", DATA_BYTES / 2);
    fill(&mut primary.client(), "HSET b # @", DATA_BYTES / 2);
    let digest = primary.digest();
    let before = peak_bytes(&primary);
    for (diskless, load) in [("yes", "flushdb"), ("no", "disabled")] {
        ok(&mut primary.client(), &format!("CONFIG SET repl-diskless-sync {diskless}"));
        let replica = Server::following(TWO, &[&OPTIONS[..], &["--repl-diskless-load", load]].concat());
        fill(&mut replica.client(), "SET k# @", DATA_BYTES);
        replica.follow(primary.port);
        replica.linked();
        caught_up(&primary, &[&replica]);
        check_peak(&replica, before, load);
        assert_eq!(replica.digest(), digest);
    }
    let redis = Server::following(Program::Redis, &[]);
    redis.follow(primary.port);
    redis.linked();
    assert_eq!(redis.digest(), digest);
    check_peak(&primary, before, "the primary");
}

#[test]
fn a_load_compresses_as_it_goes() {
    // No walk follows the first one, so only loads compress.
    let mut server = Server::following(TWO, &["--compress-idle-ms", "3600000", "--appendonly", "yes", "--maxmemory", "16mb"]);
    let before = peak_bytes(&server) + 8 * MB;
    ok(&mut server.client(), "CONFIG SET maxmemory 0 auto-aof-rewrite-percentage 0");
    let text = "waiting-for-payment,".repeat(ELEMENT_BYTES / 20);
    fill(&mut server.client(), &format!("SET k# #{text}#"), DATA_BYTES);
    fill(&mut server.client(), &format!("RPUSH jobs #{text}#"), DATA_BYTES);
    let digest = server.digest();
    for file in ["commands", "base"] {
        restart(&mut server);
        check_peak(&server, before, file);
        assert!(server.info_number("kvcore_compressed_plain_bytes") > 3 * DATA_BYTES as i64 / 2, "{file}");
        if file == "commands" {
            ok(&mut server.client(), "CONFIG SET rdbcompression no");
            rewrite(&server);
        }
    }
    assert_eq!(server.digest(), digest);
}

/// The first core grows into the room that the second has given up. Its segment comes first in the manifest.
#[test]
fn data_that_has_shifted_between_cores_is_replayed_in_its_room() {
    let options = ["--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"];
    let mut server = Server::following(TWO, &[OPTIONS, options].concat());
    let mut client = server.client();
    fill(&mut client, "SET {a}# @", DATA_BYTES);
    let before = peak_bytes(&server);
    fill(&mut client, "DEL {a}#", DATA_BYTES);
    ok(&mut client, "SET a 1");
    ok(&mut client, "SELECT 3");
    fill(&mut client, "SET {b}# @", DATA_BYTES);
    ok(&mut client, "SET b 1");
    server.kill();
    // As redis-server would: for a key of the first core, in the last file.
    let folder = server.dir.path().join("appendonlydir");
    let last = names(&folder).into_iter().filter(|name| name.contains(".incr.")).max().unwrap();
    let appended = ["INCR a", "MULTI", "INCR a", "SELECT 3", "INCR b", "EXEC"].map(|line| encode(&words(line))).concat();
    std::fs::File::options().append(true).open(folder.join(last)).unwrap().write_all(&appended).unwrap();
    server.start_again();
    wait_until("it is loaded", || server.info("loading") == "0");
    check_peak(&server, before, "the start");
    let replies = server.client().pipeline(&["GET a", "DBSIZE", "SELECT 3", "GET b"].map(words));
    assert_eq!(replies, [Value::bulk("3"), Value::Integer(1), Value::ok(), Value::bulk("2")]);
}
