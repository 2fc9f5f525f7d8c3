//! Indexes across restarts and replication. `src/simulation/fleet/search.rs` adds faults and concurrent writers.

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
pub(crate) fn keys(server: &Server, arguments: &str) -> String {
    let reply = server.client().run(&format!("FT.SEARCH {arguments} NOCONTENT"));
    if reply.is_error() { reply.text() } else { reply.items()[1..].iter().map(|key| key.text()).collect::<Vec<_>>().join(" ") }
}

#[test]
fn definitions_survive_restarts_and_reloads() {
    for (program, preamble) in [(ONE, "yes"), (THREE, "no")] {
        let mut server =
            Server::following(program, &["--appendonly", "yes", "--appendfsync", "always", "--aof-use-rdb-preamble", preamble]);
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

/// Waits until the index `g` is built, and finds neighbours with so narrow a beam that they depend on the very links.
fn neighbours(server: &Server) -> Vec<String> {
    wait_until("the graph is complete", || server.client().run("INFO search").text().contains("indexed=1.0"));
    (0..30).map(|at| keys(server, &format!("g \"*=>[KNN 5 @v $v]\" PARAMS 2 v {} DIALECT 2", vector(9000 + at)))).collect()
}

fn vector(seed: u64) -> String {
    let mut random = kvshard::random::Random::new(seed + 1);
    (0..32).map(|_| char::from(b'a' + random.below(26) as u8)).collect()
}

fn with_graph(extra: &[&str]) -> Server {
    let server = Server::following(TWO, extra);
    let mut client = server.client();
    ok(&mut client, "FT.CREATE g SCHEMA v VECTOR HNSW 10 TYPE UINT8 DIM 32 DISTANCE_METRIC L2 M 4 EF_CONSTRUCTION 8");
    (0..3000).for_each(|key| assert_eq!(client.run(&format!("HSET {key} v {}", vector(key))).integer(), 1));
    server
}

/// A graph that is built again has other links, and few of the same results.
fn is_same_graph(server: &Server, expected: &[String]) -> bool {
    neighbours(server).iter().zip(expected).filter(|(found, expected)| found == expected).count() > expected.len() / 2
}

#[test]
fn a_graph_survives_restarts_and_reaches_replicas() {
    for (append_only, save, load) in [("no", "SAVE", "disabled"), ("yes", "BGREWRITEAOF", "swapdb")] {
        let mut server = with_graph(&["--appendonly", append_only, "--merge-shards", append_only]);
        let expected = neighbours(&server);
        assert!(!server.client().run(save).is_error());
        wait_until("no rewrite runs", || server.info_number("aof_rewrite_in_progress") == 0);
        server.kill();
        server.start_again();
        assert!(is_same_graph(&server, &expected), "after {save}");
        for (program, keeps_graph) in [(TWO, true), (THREE, false)] {
            let replica = Server::following(program, &["--repl-diskless-load", load]);
            replica.follow(server.port);
            caught_up(&server, &[&replica]);
            assert_eq!(is_same_graph(&replica, &expected), keeps_graph, "{load}");
        }
    }
}

#[test]
fn a_full_node_keeps_its_keys_and_its_graph_over_a_restart() {
    let source = with_graph(&[]);
    let limit = (source.info_number("used_memory") + (256 << 10)).to_string();
    for policy in ["noeviction", "allkeys-lru"] {
        let mut server = with_graph(&["--maxmemory", &limit, "--maxmemory-policy", policy]);
        let expected = neighbours(&server);
        ok(&mut server.client(), "SAVE");
        server.kill();
        server.start_again();
        assert!(is_same_graph(&server, &expected), "{policy}");
        assert_eq!(server.client().run("DBSIZE").integer(), 3000);
    }
}

#[test]
fn a_damaged_graph_is_built_again() {
    let mut server = with_graph(&["--rdbchecksum", "no"]);
    ok(&mut server.client(), "SAVE");
    server.kill();
    let path = server.dir.path().join("dump.rdb");
    let mut bytes = std::fs::read(&path).unwrap();
    let at = bytes.windows(12).position(|name| name == b"kvcore-graph").unwrap();
    bytes[at + 200] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    server.start_again();
    assert!(neighbours(&server).iter().all(|keys| keys.split(' ').count() == 5));
    assert!(server.log().contains("A saved graph of the index 'g' cannot be used"));
}

#[test]
fn a_replica_gets_the_names_that_its_release_knows() {
    use std::io::{BufRead, BufReader, Write};
    for (capability, name) in [("psync2", "FT._CREATEIFNX"), ("rdb-channel-repl", "_FT._CREATEIFNX")] {
        let primary = Server::following(TWO, &["--redis-version", "8.8.0", "--rdb-dialect", "redis-8.6"]);
        let mut socket = std::net::TcpStream::connect(("127.0.0.1", primary.port)).unwrap();
        let mut lines = BufReader::new(socket.try_clone().unwrap()).split(b'\n').map(Result::unwrap);
        for command in [format!("REPLCONF capa {capability}\r\n"), "PSYNC ? -1\r\n".into()] {
            socket.write_all(command.as_bytes()).unwrap();
            assert!(lines.any(|line| line.starts_with(b"+")));
        }
        wait_until("the replica is online", || primary.client().run("INFO replication").text().contains("state=online"));
        ok(&mut primary.client(), "FT.CREATE i SCHEMA t TEXT");
        assert_eq!(lines.find(|line| line.ends_with(b"IFNX\r")).unwrap().trim_ascii(), name.as_bytes());
        ok(&mut primary.client(), "FT.ALTER i SCHEMA ADD v VECTOR SVS-VAMANA 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2");
        ok(&mut primary.client(), "SET last 1");
        let algorithms =
            lines.take_while(|line| line != b"last\r").filter(|line| line.starts_with(b"SVS") || line.starts_with(b"HNSW"));
        assert_eq!(algorithms.collect::<Vec<_>>().concat(), b"SVS-VAMANA\rHNSW\r");
    }
}
