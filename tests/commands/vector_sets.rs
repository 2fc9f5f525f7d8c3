//! Vector sets beside Redis 8.8: replies, payloads in both directions, and what each server finds in the other's graph.

use crate::generated::Gen;
use crate::harness::following::{ONE, THREE};
use crate::harness::{Client, Later, Program, Server, Value, ok, seed, wait_until};

/// Redis, and kvcore.
fn servers() -> [Server; 2] {
    [Server::later_redis(&[]), Server::kvcore(2, &["--redis-version", "8.8.0"])]
}

#[track_caller]
fn same(clients: &mut [Client; 2], line: &str) -> Value {
    let words: Vec<_> = line.split_whitespace().collect();
    let [reference, tested] = clients.each_mut().map(|client| client.command(&words));
    assert_eq!(reference, tested, "{line}");
    tested
}

/// Restores each server's `k` on the other, as `target`.
fn exchange(clients: &mut [Client; 2], target: &str) {
    let payloads = clients.each_mut().map(|client| client.run("DUMP k"));
    for (client, payload) in clients.iter_mut().rev().zip(payloads) {
        assert_eq!(client.command(&[&b"RESTORE"[..], target.as_bytes(), b"0", payload.bytes(), b"REPLACE"]), Value::ok());
    }
}

fn values(g: &mut Gen, dim: usize) -> String {
    let components: Vec<_> = (0..dim).map(|_| (g.below(20_000) as f64 / 100.0 - 100.0).to_string()).collect();
    format!("VALUES {dim} {}", components.join(" "))
}

fn filter(g: &mut Gen) -> String {
    let operands = [".n", ".s", ".l", ".absent", "1", "-2", "'ab'", "[1,2]", "(.n+1)", "!.n"];
    let operators = ["+", "*", "/", "%", "**", "==", "!=", "<", ">=", "&&", "||", "in", "="];
    [&operands[..], &operators, &operands, &operators, &operands].map(|words| g.one_of(words)).concat()
}

#[test]
fn replies_and_vectors_are_those_of_redis() {
    let (servers, mut g) = (servers(), Gen::new(seed()));
    for round in 0..24 {
        let clients = &mut servers.each_ref().map(if round < 12 { Server::client } else { Server::client3 });
        let (quantization, reduce, dim) = (["Q8", "NOQUANT", "BIN"][round % 3], ["", "REDUCE 5"][round % 2], 5 + g.below(90));
        same(clients, "DEL k");
        same(clients, &format!("VADD k {reduce} {} first {quantization}", values(&mut g, dim)));
        for _ in 0..200 {
            let (name, vector) = (g.below(12), values(&mut g, dim));
            let option = g.one_of(&["", "", "CAS", "EF 9", "SETATTR {}", "M 5", "EF 0", "BIN"]);
            let line = match g.below(10) {
                0..=2 => format!("VADD k {reduce} {vector} {name} {quantization} {option}"),
                3 => format!("{} k {name}", g.one_of(&["VREM", "VGETATTR", "VISMEMBER"])),
                4 | 5 => format!("VEMB k {name} {}", g.one_of(&["", "RAW"])),
                6 => format!("VSETATTR k {name} [{dim}]"),
                7 => {
                    format!("VRANGE k {} {} {}", g.one_of(&["-", "[1", "(1"]), g.one_of(&["+", "(5", "5"]), g.one_of(&["", "2"]))
                }
                8 => format!("{} k", g.one_of(&["VCARD", "VDIM", "TYPE"])),
                _ => {
                    exchange(clients, "k");
                    continue;
                }
            };
            same(clients, &line);
        }
    }
}

/// One short vector, as Redis's order of ties depends on its graph, and its rounding of long sums on the processor.
#[test]
fn scores_and_filters_are_those_of_redis() {
    let (servers, mut g) = (servers(), Gen::new(seed()));
    for round in 0..6 {
        let clients = &mut servers.each_ref().map(if round < 3 { Server::client } else { Server::client3 });
        let (quantization, json) = (["Q8", "NOQUANT", "BIN"][round % 3], r#"{"n":2,"s":"abc","l":[1,"ab"]}"#);
        same(clients, "DEL k");
        same(clients, &format!("VADD k {} a {quantization} SETATTR {json}", values(&mut g, 7)));
        for _ in 0..300 {
            let options = ["WITHSCORES", "WITHATTRIBS", "EPSILON 0.6", "TRUTH"].map(|option| g.one_of(&["", option])).join(" ");
            same(clients, &format!("VSIM k {} {options} FILTER {}", values(&mut g, 7), filter(&mut g)));
        }
    }
}

#[test]
fn each_server_finds_as_much_in_the_graph_of_the_other() {
    let (servers, mut g) = (servers(), Gen::new(seed()));
    let clients = &mut servers.each_ref().map(Server::client);
    for stage in ["added", "replaced", "removed"] {
        for name in 0..2000 {
            let removes = stage == "removed" && name >= 400;
            same(clients, &if removes { format!("VREM k {name}") } else { format!("VADD k {} {name}", values(&mut g, 16)) });
        }
        exchange(clients, "moved");
        let queries: Vec<_> = (0..100).map(|_| values(&mut g, 16)).collect();
        let found = clients.each_mut().map(|client| ["k", "moved"].map(|key| found(client, key, &queries)));
        assert!(found.as_flattened().iter().all(|&count| count + 30 >= found[0][0]), "{stage}: {found:?}");
    }
    // Each goes on with the other's graph.
    clients.iter_mut().for_each(|client| ok(client, "RENAME moved k"));
    for name in 0..400 {
        same(clients, &format!("VADD k {} {name}", values(&mut g, 16)));
    }
    exchange(clients, "k");
}

/// How many of the nearest ten of all queries a walk finds.
fn found(client: &mut Client, key: &str, queries: &[String]) -> usize {
    let of_one = |query: &String| {
        let [hits, exact] = ["EF 20", "TRUTH"].map(|how| client.run(&format!("VSIM {key} {query} {how}")).items());
        hits.iter().filter(|hit| exact.contains(hit)).count()
    };
    queries.iter().map(of_one).sum()
}

/// Redis 8.8.0 crashes when it replays the option. A replica logs what its primary has sent, which may be Redis.
#[test]
fn cas_reaches_no_file() {
    let appending = ["--appendonly", "yes", "--appendfsync", "always"];
    for (from, to) in [(THREE, Program::Later(Later::Redis88)), (Program::Later(Later::Redis88), ONE)] {
        let primary = Server::following(from, &appending);
        let replica = Server::following(to, &appending);
        replica.follow(primary.port);
        replica.linked();
        wait_until("the base is written", || {
            replica.info("aof_rewrite_in_progress") == "0" && replica.info("aof_rewrite_scheduled") == "0"
        });
        let mut client = primary.client();
        for line in [
            "VADD k VALUES 1 1 first CAS",
            "VADD k FP32 abcd second cas EF 9 Cas Q8 CAS",
            "MULTI",
            "MSET a 1 b 1 c 1 d 1",
            "VADD k VALUES 1 1 queued SETATTR {} CAS",
            "EXEC",
            "EVAL redis.call('vadd',KEYS[1],unpack(ARGV)) 1 k VALUES 1 1 declared CAS",
            "EVAL redis.call('vadd',unpack(ARGV)) 0 k VALUES 1 1 undeclared CAS M 16",
        ] {
            assert!(!client.run(line).is_error(), "{line}");
        }
        assert_eq!(client.run("WAITAOF 1 1 20000").to_string(), "[:1, :1]");
        for server in [&primary, &replica].into_iter().filter(|server| from == THREE || server.program == ONE) {
            let files = std::fs::read_dir(server.dir.path().join("appendonlydir")).unwrap();
            let paths = files.map(|file| file.unwrap().path()).filter(|path| path.extension().is_some_and(|end| end == "aof"));
            let bytes: Vec<u8> = paths.flat_map(|path| std::fs::read(path).unwrap()).collect();
            let text = String::from_utf8_lossy(&bytes).to_lowercase();
            assert!(text.matches("\nvadd\r").count() == 5 && !text.contains("\ncas\r"), "{:?}: {text}", server.program);
        }
    }
}
