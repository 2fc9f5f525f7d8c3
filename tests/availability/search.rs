//! Indexes across restarts, replication and slot moves. `src/simulation/fleet/search.rs` adds faults and concurrent writers.

use crate::harness::clusters::{gather, id, lone};
use crate::harness::following::{ONE, THREE, TWO, caught_up};
use crate::harness::{Server, ok, wait_until};

const SETUP: [&str; 10] = [
    "FT.CREATE gone PREFIX 1 gone: SCHEMA t TEXT",
    "HSET gone:1 t x",
    r#"JSON.SET doc:1 $ "{\"t\":\"red cars\",\"n\":1}""#,
    "FT.CREATE idx ON JSON PREFIX 1 doc: SCHEMA $.t AS t TEXT",
    r#"JSON.SET doc:2 $ "{\"t\":\"crimson car\",\"n\":2}""#,
    "FT.ALTER idx SCHEMA ADD $.n AS n NUMERIC",
    "FT.SYNUPDATE idx colour red crimson",
    "FT.ALIASADD alias idx",
    "FT.DICTADD words car",
    "FT.DROPINDEX gone DD",
];

fn set_up(server: &Server) {
    let mut client = server.client();
    SETUP.iter().for_each(|line| assert!(!client.run(line).is_error(), "{line}"));
}

#[track_caller]
fn check(server: &Server) {
    let mut client = server.client();
    assert_eq!(keys(server, "alias \"red car @n:[1 2]\" SORTBY n"), "doc:1 doc:2");
    assert_eq!(["FT._LIST", "FT.DICTDUMP words"].map(|line| client.run(line).items().len()), [1, 1]);
    assert_eq!(client.run("DBSIZE").integer(), 2);
}

/// The keys that a search finds, or its error.
fn keys(server: &Server, arguments: &str) -> String {
    let reply = server.client().run(&format!("FT.SEARCH {arguments} NOCONTENT"));
    if reply.is_error() { reply.text() } else { reply.items()[1..].iter().map(|key| key.text()).collect::<Vec<_>>().join(" ") }
}

#[test]
fn definitions_survive_restarts_and_reloads() {
    for (program, preamble) in [(ONE, "yes"), (THREE, "no")] {
        let mut server = Server::following(program, &["--appendonly", "yes", "--aof-use-rdb-preamble", preamble]);
        set_up(&server);
        for line in ["PING", "DEBUG RELOAD", "BGREWRITEAOF", "DEBUG LOADAOF"] {
            assert!(!server.client().run(line).is_error(), "{line}");
            wait_until("no rewrite runs", || server.info_number("aof_rewrite_in_progress") == 0);
            check(&server);
            server.kill();
            server.start_again();
            check(&server);
        }
    }
}

#[test]
fn a_script_keeps_a_definition_from_replicas() {
    let script = "redis.set_repl(redis.REPL_AOF) redis.call('FT.CREATE', 'own', 'SCHEMA', 't', 'TEXT')
                  redis.set_repl(redis.REPL_ALL) return redis.call('FT.CREATE', 'shared', 'SCHEMA', 't', 'TEXT')";
    for program in [ONE, THREE] {
        let [primary, replica] = [program, TWO].map(|program| Server::following(program, &[]));
        replica.follow(primary.port);
        caught_up(&primary, &[&replica]);
        assert_eq!(primary.client().command(&["EVAL", script, "0"]).text(), "OK");
        caught_up(&primary, &[&replica]);
        assert_eq!([&primary, &replica].map(|server| server.client().run("FT._LIST").items().len()), [2, 1]);
    }
}

#[test]
fn a_replica_gets_definitions_by_stream_and_by_snapshot() {
    let primary = Server::following(TWO, &[]);
    let [early, late] = [ONE, THREE].map(|program| Server::following(program, &["--repl-diskless-load", "swapdb"]));
    ok(&mut late.client(), "FT.CREATE own SCHEMA t TEXT");
    early.follow(primary.port);
    caught_up(&primary, &[&early]);
    set_up(&primary);
    late.follow(primary.port);
    caught_up(&primary, &[&early, &late]);
    [&early, &late].into_iter().for_each(check);
    assert!(early.client().run("FT.DROPINDEX idx").text().starts_with("READONLY"));
    late.stand_alone();
    // A flush drops the indexes, also if it finds no key.
    primary.client().run("DEL doc:1 doc:2");
    ok(&mut primary.client(), "FLUSHDB");
    caught_up(&primary, &[&early]);
    assert_eq!([&primary, &early].map(|node| node.client().run("FT._LIST").items().len()), [0, 0]);
    check(&late);
}

#[test]
fn a_cluster_answers_completely_or_not_at_all() {
    let [first, second] = [TWO, THREE].map(|program| lone(program, &[]));
    gather(&[&first, &second]);
    for node in [&first, &second] {
        ok(&mut node.client(), "FT.CREATE all SCHEMA t TEXT");
        ok(&mut node.client(), "FT.CREATE tagged PREFIX 1 {la2} SCHEMA t TEXT");
    }
    let mut client = first.client();
    client.run("HSET {la2}a t word");
    client.run("HSET b t word");
    assert_eq!([keys(&first, "all word"), keys(&first, "tagged word")], ["b {la2}a", "{la2}a"]);
    ok(&mut client, &format!("CLUSTER SETSLOT 0 MIGRATING {}", id(&second)));
    assert!(keys(&first, "tagged word").starts_with("TRYAGAIN") && keys(&first, "all word").contains("only a part"));
    ok(&mut client, "CLUSTER SETSLOT 0 STABLE");
    ok(&mut client, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 0 NODE {}", id(&second)));
    wait_until("the slot has moved", || {
        keys(&first, "tagged word").starts_with("MOVED 0 ") && keys(&second, "tagged word") == "{la2}a"
    });
    for line in ["FT.SEARCH all word", "FT.AGGREGATE all word", "FT.SPELLCHECK all wort", "FT.DROPINDEX all DD"] {
        assert!(client.run(line).text().contains("only a part"), "{line}");
    }
    wait_until("the source has forgotten the key", || first.info_number("search_total_num_docs_in_indexes") == 1);
}
