//! Replies on which client libraries depend, and which differ between servers or versions.

use crate::harness::clusters::{lone, state};
use crate::harness::{Client, Later, Program, Server, Value, free_port, ok, wait_until, words};
use std::collections::BTreeSet;

/// A blocking command, and the commands that end its wait together. `a` and `b` are streams with the group `g`. With two cores
/// or three, some of the keys share a shard and some do not.
const FILLED_TOGETHER: &[(&str, &[&str])] = &[
    ("XREAD BLOCK 0 STREAMS a b $ $", &["XADD b 1 f v", "XADD a 1 f v"]),
    ("XREAD COUNT 1 BLOCK 0 STREAMS a b c d $ $ $ $", &["XADD d 1 f v", "XADD a 1 f v", "XADD a 2 f v", "XADD c 1 f v"]),
    ("XREAD BLOCK 0 STREAMS a b 5 0", &["XADD a 1 f v", "XADD b 1 f v"]),
    ("XREAD BLOCK 0 STREAMS {t}1 {t}2 b $ $ $", &["XADD {t}2 1 f v", "XADD {t}1 1 f v"]),
    ("XREADGROUP GROUP g c BLOCK 0 STREAMS a b > >", &["XADD b 1 f v", "XADD a 1 f v"]),
    ("XREADGROUP GROUP g c BLOCK 0 STREAMS a b > >", &["XADD b 1 f v", "SET other 1"]),
    ("BLPOP l m n 0", &["RPUSH n 1", "RPUSH m 2", "RPUSH l 3"]),
    ("BRPOP {t}1 {t}2 0", &["RPUSH {t}2 1", "RPUSH {t}1 2"]),
    ("BLPOP l m 0", &["RPUSH l 1", "RPUSH m 2", "LPOP l"]),
    ("BLMPOP 0 3 l m n LEFT COUNT 2", &["RPUSH n 1", "RPUSH l 2 3 4"]),
    ("BZPOPMIN l m n 0", &["ZADD n 1 x", "ZADD l 2 y"]),
    ("BZMPOP 0 3 l m n MAX", &["ZADD m 1 x", "ZADD l 2 y"]),
];

/// The ways to run commands as one: a transaction, one that needs all shards, and scripts that declare their keys or do not.
fn as_one(lines: &[&str]) -> [Vec<Vec<Vec<u8>>>; 4] {
    let transaction = |last: &[&str]| [&["MULTI"], lines, last, &["EXEC"]].concat().into_iter().map(words).collect();
    let script: String = lines.iter().map(|line| format!("redis.call('{}') ", line.replace(' ', "','"))).collect();
    let keys: Vec<&str> = lines.iter().filter_map(|line| line.split(' ').nth(1)).collect();
    let eval = |keys: &[&str]| vec![words(&format!("EVAL \"{script}\" {} {}", keys.len(), keys.join(" ")))];
    [transaction(&[]), transaction(&["DBSIZE"]), eval(&keys), eval(&[])]
}

fn served(server: &Server, waiting: &str, filling: &[Vec<Vec<u8>>]) -> (Value, Value) {
    let (mut writer, mut reader) = (server.client(), server.client());
    for line in ["FLUSHALL", "XGROUP CREATE a g $ MKSTREAM", "XGROUP CREATE b g $ MKSTREAM"] {
        ok(&mut writer, line);
    }
    reader.send(&words(waiting));
    wait_until("the reader is blocked", || writer.info("clients", "blocked_clients") == "1");
    assert!(!writer.pipeline(filling).iter().any(Value::is_error));
    (reader.reply(), writer.run("KEYS *").sorted())
}

fn blocked_clients_are_served_as_by(reference: Program) {
    let reference = Server::start(reference, &[]);
    let version = reference.info("redis_version");
    let nodes = [1, 2, 3].map(|cores| Server::kvcore(cores, &["--redis-version", &version]));
    for (waiting, lines) in FILLED_TOGETHER {
        for (way, filling) in as_one(lines).iter().enumerate() {
            let wanted = served(&reference, waiting, filling);
            for node in &nodes {
                assert_eq!(served(node, waiting, filling), wanted, "{waiting}, {lines:?} in way {way}, {:?}", node.program);
            }
        }
    }
}

#[test]
fn a_blocked_client_gets_the_key_that_was_filled_first_in_7_0() {
    blocked_clients_are_served_as_by(Program::Redis);
}

#[test]
fn a_blocked_client_looks_at_all_its_keys_in_7_4() {
    blocked_clients_are_served_as_by(Program::Later(Later::Redis74));
}

/// The keys that a whole iteration finds, and the number of its calls.
fn scan(client: &mut Client, options: &str) -> (BTreeSet<Value>, usize) {
    let (mut cursor, mut found, mut calls) = ("0".to_owned(), BTreeSet::new(), 0);
    loop {
        let reply = client.run(&format!("SCAN {cursor} {options}")).items();
        found.extend(reply[1].items());
        (cursor, calls) = (reply[0].text(), calls + 1);
        if cursor == "0" {
            return (found, calls);
        }
    }
}

#[test]
fn a_pattern_with_a_hash_tag_visits_only_its_slot() {
    let clustered = lone(Program::Kvcore { cores: 3 }, &[]);
    ok(&mut clustered.client(), "CLUSTER ADDSLOTSRANGE 0 16383");
    wait_until("the cluster is up", || state(&clustered) == "ok");
    for server in [clustered, Server::kvcore(1, &[]), Server::kvcore(2, &[])] {
        let mut client = server.client();
        let tags: Vec<(String, usize)> = (0..30).map(|tag| (format!("x{{{tag}}}"), [3, 3000, 40][tag % 3])).collect();
        for (prefix, count) in &tags {
            ok(&mut client, &format!("MSET {}", (0..*count).map(|key| format!("{prefix}{key} v ")).collect::<String>()));
        }
        for (prefix, count) in &tags {
            let wanted: BTreeSet<Value> = (0..*count).map(|key| Value::bulk(format!("{prefix}{key}"))).collect();
            let (found, calls) = scan(&mut client, &format!("COUNT 200 MATCH {prefix}* TYPE string"));
            assert!(found == wanted && calls <= count / 100 + 8, "{prefix}: {} keys in {calls} calls", found.len());
            assert_eq!(client.run(&format!("KEYS {prefix}*")).sorted().items(), Vec::from_iter(wanted));
        }
        assert_eq!(scan(&mut client, "MATCH x{1}7 COUNT 500").0, BTreeSet::from([Value::bulk("x{1}7")]));
        assert_eq!(scan(&mut client, "MATCH x{2?}2 COUNT 500").0.len(), 10, "the pattern does not fix the tag");
        let replies = client.pipeline(&["MULTI", "DEL x{0}0", "SCAN 0 MATCH x{0}* COUNT 5000", "DBSIZE", "EXEC"].map(words));
        let page = replies[4].items()[1].items();
        assert_eq!((page[0].text().as_str(), page[1].items().len()), ("0", 2));
    }
}

/// Giving fields a time to live is a way out of a full memory.
#[test]
fn fields_get_times_above_maxmemory() {
    let server = Server::kvcore(2, &["--redis-version", "7.4.0"]);
    let mut client = server.client();
    client.run("HSET h a 1");
    ok(&mut client, "CONFIG SET maxmemory 1");
    for line in ["HEXPIRE h 1000", "HPEXPIRE h 1000000", "HEXPIREAT h 4102444800", "HPEXPIREAT h 4102444800000", "HPERSIST h"] {
        assert_eq!(client.run(&format!("{line} FIELDS 1 a")).items(), [Value::Integer(1)], "{line}");
    }
    assert!(client.run("HSETEX h EX 1000 FIELDS 1 b 2").text().starts_with("OOM"));
}

#[test]
fn readonly_holds_before_and_after_capa_redirect() {
    let (primary, replica) = (Server::kvcore(1, &[]), Server::kvcore(2, &[]));
    ok(&mut primary.client(), "CONFIG SET repl-diskless-sync-delay 0");
    ok(&mut primary.client(), "SET k v");
    replica.follow(primary.port);
    replica.linked();
    for (lines, reads_here) in [
        (&["READONLY", "CLIENT CAPA redirect"][..], true),
        (&["CLIENT CAPA redirect", "READONLY"], true),
        (&["READONLY", "READWRITE", "CLIENT CAPA redirect"], false),
        (&["READONLY", "RESET", "CLIENT CAPA redirect"], false),
    ] {
        let mut client = replica.client();
        lines.iter().for_each(|line| _ = client.run(line));
        let read = client.run("GET k").text();
        assert!(if reads_here { read == "v" } else { read.starts_with("REDIRECT") }, "{lines:?}: {read}");
        assert!(client.run("SET k w").text().starts_with("REDIRECT"));
    }
}

#[test]
fn migrate_to_a_closed_port_fails_as_in_redis() {
    let line = format!("MIGRATE 127.0.0.1 {} k 0 10000", free_port());
    let [wanted, seen] = [Server::redis(&[]), Server::kvcore(2, &[])].map(|server| {
        let mut client = server.client();
        ok(&mut client, "SET k v");
        (client.run(&line), client.run("GET k"))
    });
    assert_eq!(seen, wanted);
}
