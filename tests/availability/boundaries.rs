//! Elements at the boundaries of Redis's encodings move between kvcore and each other server, both ways: by DUMP, by file and by
//! replication. Redis 8.8 and Valkey 9.1 changed the listpack entry of a string of 16,378 bytes; kvcore refused their files, and its own crashed them.

use crate::harness::following::{REDIS, TWO, caught_up};
use crate::harness::{Client, Later, Program, Server, Value, ok};

/// Keeps long elements in listpacks.
const PACKING: &[&str] = &["--hash-max-listpack-value", "3000000", "--zset-max-listpack-value", "3000000"];

/// A kind of key: the command that adds the element `?` between two others, and commands that read it. `@` is the key.
type Kind = (&'static str, &'static [&'static str]);

const LIST: Kind = ("RPUSH @ a ? z", &["LRANGE @ 0 -1", "LINDEX @ -3"]);
const STREAM: Kind = ("XADD @ 1-1 a ? z 1", &["XRANGE @ - +", "XREVRANGE @ + -"]);
const KINDS: &[Kind] = &[
    LIST,
    STREAM,
    ("XADD @ 1-1 a 1 ? 2 z 3", &["XRANGE @ - +"]),
    ("SET @ ?", &["GET @"]),
    ("SADD @ 5 ? 6", &["SMISMEMBER @ 5 ? 6"]),
    ("HSET @ a ? z 1", &["HMGET @ a z"]),
    ("HSET @ a 1 ? 2 z 3", &["HMGET @ a ? z"]),
    ("ZADD @ 1 a 2 ? 3 z", &["ZRANGE @ 0 -1", "ZREVRANGE @ 0 -1"]),
];
const TIMED: Kind = ("HSET @ a ? z 1;HPEXPIREAT @ 4102444800000 FIELDS 1 a", &["HMGET @ a z", "HPEXPIRETIME @ FIELDS 2 a z"]);

struct Key {
    name: String,
    kind: Kind,
    element: String,
}

impl Key {
    fn run(&self, client: &mut Client, line: &str) -> Value {
        let word = |word| match word {
            "@" => &self.name[..],
            "?" => &self.element[..],
            word => word,
        };
        let reply = client.command(&line.split(' ').map(word).collect::<Vec<_>>());
        assert!(!reply.is_error(), "{line} of {}: {reply}", self.name);
        reply
    }
}

/// The boundaries are those of a listpack's headers, backward lengths and integers, of an intset's widths, of a list's nodes, and of
/// an RDB file's lengths, integers and compression.
fn keys(peer: Program) -> Vec<Key> {
    let lengths = [0..=1, 19..=22, 62..=65, 124..=129, 252..=257, 4094..=4097, 8176..=8193, 16_376..=16_385, 65_535..=65_536];
    let powers = [7, 12, 15, 23, 31, 63].into_iter().flat_map(|bits| [1i128 << bits, -1 << bits]);
    let integers = powers.flat_map(|power| power - 1..=power + 1).map(|integer| integer.to_string());
    let elements = lengths.into_iter().flatten().map(|len| "x".repeat(len)).chain(integers);
    let kinds = KINDS.iter().copied().chain((peer != REDIS).then_some(TIMED));
    let short = elements.flat_map(|element| kinds.clone().map(move |kind| (kind, element.clone())));
    let long = [(STREAM, 2_097_145), (STREAM, 2_097_146), (STREAM, 2_097_147), (LIST, 2_097_146)];
    let all = short.chain(long.map(|(kind, len)| (kind, "x".repeat(len))));
    all.enumerate().map(|(number, (kind, element))| Key { name: format!("{number}:{}", element.len()), kind, element }).collect()
}

fn start(program: Program, extra: &[&str]) -> Server {
    let server = Server::following(program, &[PACKING, &["--sanitize-dump-payload", "yes"], extra].concat());
    if program != REDIS {
        ok(&mut server.client(), "CONFIG SET set-max-listpack-value 3000000");
    }
    server
}

fn filled(program: Program, keys: &[Key]) -> Server {
    let server = start(program, &[]);
    let mut client = server.client();
    for key in keys {
        key.kind.0.split(';').for_each(|line| drop(key.run(&mut client, line)));
    }
    server
}

#[track_caller]
fn check_holds(copy: &Server, original: &Server, keys: &[Key]) {
    let mut clients = [copy, original].map(Server::client);
    for key in keys {
        for line in key.kind.1 {
            let [copied, wanted] = clients.each_mut().map(|client| key.run(client, line));
            assert!(copied == wanted, "{line} of {} on {:?}", key.name, copy.program);
        }
    }
}

fn restore(from: &Server, to: &Server, keys: &[Key]) {
    let [mut source, mut target] = [from, to].map(Server::client);
    for key in keys {
        let payload = key.run(&mut source, "DUMP @");
        assert_eq!(target.command(&[b"RESTORE", key.name.as_bytes(), b"0", payload.bytes()]), Value::ok(), "{}", key.name);
    }
}

fn replica_of(primary: &Server, program: Program) -> Server {
    let replica = start(program, &[]);
    replica.follow(primary.port);
    replica.linked();
    replica
}

fn saved_and_loaded(source: &Server, program: Program) -> Server {
    ok(&mut source.client(), "SAVE");
    start(program, &["--dir", source.dir.path().to_str().unwrap()])
}

/// `setting` makes kvcore write files and payloads for `peer`. A replica needs none.
fn moves_both_ways(peer: Program, setting: &str) {
    let keys = keys(peer);
    for (from, to) in [(peer, TWO), (TWO, peer)] {
        let source = filled(from, &keys);
        check_holds(&replica_of(&source, to), &source, &keys);
        if from == TWO {
            ok(&mut source.client(), &format!("CONFIG SET {setting}"));
        }
        check_holds(&saved_and_loaded(&source, to), &source, &keys);
        let target = start(to, &[]);
        restore(&source, &target, &keys);
        check_holds(&target, &source, &keys);
    }
}

#[test]
fn redis_7_0() {
    moves_both_ways(REDIS, "rdb-dialect redis");
}

/// Redis 8.12 crashes at the shortest back length outside of RDB versions 14 and 15, and Redis 8.8.0 at the padded one.
#[test]
fn the_back_length_suits_the_version_of_the_file() {
    const PADDED: &[u8] = b"x\x00\xff\xff";
    const SHORTEST: &[u8] = b"x\x7f\xff";
    let node = start(TWO, &["--rdbcompression", "no", "--rdb-dialect", "redis-8.8"]);
    let mut client = node.client();
    let add = format!("XADD events * body {}", "x".repeat(16_378));
    for (line, header, back_length) in [
        (&*add, "REDIS0014", Some(SHORTEST)),
        ("SADDEX online EX 1000 MEMBERS 1 a", "REDIS0017", Some(PADDED)),
        ("DEL online", "REDIS0014", Some(SHORTEST)),
        ("XADD events MAXLEN 1 * body short", "REDIS0010", None),
    ] {
        assert!(!client.run(line).is_error());
        ok(&mut client, "SAVE");
        let file = std::fs::read(node.dir.path().join("dump.rdb")).unwrap();
        let found = [PADDED, SHORTEST].into_iter().find(|form| file.windows(form.len()).any(|bytes| bytes == *form));
        assert_eq!((&file[..header.len()], found), (header.as_bytes(), back_length));
    }
}

mod later {
    use super::*;

    const REDIS_8: Program = Program::Later(Later::Redis88);

    fn disputed() -> Vec<Key> {
        keys(REDIS).into_iter().filter(|key| key.element.len() == 16_378).collect()
    }

    #[test]
    fn redis_7_4() {
        moves_both_ways(Program::Later(Later::Redis74), "rdb-dialect redis-8.6");
    }

    #[test]
    fn redis_8_8() {
        moves_both_ways(REDIS_8, "rdb-dialect redis-8.8");
    }

    #[test]
    fn valkey_9_1() {
        moves_both_ways(Program::Later(Later::Valkey91), "rdb-dialect valkey");
    }

    #[test]
    fn only_streams_need_a_dialect() {
        let mut keys = disputed();
        keys.retain(|key| !key.kind.0.starts_with("XADD"));
        let source = filled(TWO, &keys);
        for program in Later::ALL.map(Program::Later).into_iter().chain([REDIS]) {
            let reader = saved_and_loaded(&source, program);
            check_holds(&reader, &source, &keys);
            // The list has a plain node that is shorter than those which some of the servers make.
            let mut client = reader.client();
            for line in ["LINSERT @ BEFORE ? b", "LINSERT @ AFTER ? c", "LTRIM @ 2 2", "RPUSH @ e", "LSET @ 0 d"] {
                keys[0].run(&mut client, line);
            }
            assert_eq!(keys[0].run(&mut client, "LRANGE @ 0 -1").items(), ["d", "e"].map(Value::bulk));
        }
    }

    #[test]
    fn a_file_that_only_redis_8_8_reads_has_its_form() {
        let keys = disputed();
        let source = filled(TWO, &keys);
        source.client().run("ARSET array 0 a");
        check_holds(&saved_and_loaded(&source, REDIS_8), &source, &keys);
    }

    #[test]
    fn a_payload_of_redis_7_is_not_passed_on_to_redis_8_8() {
        let keys = disputed();
        let node = start(TWO, &["--redis-version", "8.8.0"]);
        let replica = replica_of(&node, REDIS_8);
        restore(&filled(REDIS, &keys), &node, &keys);
        caught_up(&node, &[&replica]);
        check_holds(&replica, &node, &keys);
    }

    /// No bytes suit both Redis 7 and Redis 8.8.0, so a stream stays in the form of the server that it came from.
    #[test]
    fn a_stream_goes_back_to_its_server_with_default_settings() {
        let keys = disputed();
        for peer in [REDIS, REDIS_8] {
            let original = filled(peer, &keys);
            let node = saved_and_loaded(&original, TWO);
            let replica = replica_of(&node, TWO);
            ok(&mut replica.client(), "DEBUG RELOAD");
            check_holds(&saved_and_loaded(&replica, peer), &original, &keys);
            let target = start(peer, &[]);
            restore(&node, &target, &keys);
            check_holds(&target, &original, &keys);
        }
    }

    #[test]
    fn the_directive_takes_a_stream_of_redis_8_8_to_redis_7() {
        let keys = disputed();
        let original = filled(REDIS_8, &keys);
        let node = saved_and_loaded(&original, TWO);
        ok(&mut node.client(), "CONFIG SET rdb-dialect redis-8.6");
        check_holds(&replica_of(&node, REDIS), &original, &keys);
    }

    #[test]
    fn a_restored_stream_reaches_replicas_of_all_versions() {
        let mut keys = disputed();
        keys.retain(|key| key.kind.0.starts_with("XADD"));
        let original = filled(REDIS_8, &keys);
        for line in ["XGROUP CREATE @ g 0", "XREADGROUP GROUP g c STREAMS @ >", "XGROUP CREATECONSUMER @ g idle"] {
            keys[0].run(&mut original.client(), line);
        }
        let node = start(TWO, &[]);
        let replicas = [REDIS, REDIS_8, TWO].map(|program| replica_of(&node, program));
        restore(&original, &node, &keys);
        caught_up(&node, &replicas.each_ref());
        for replica in &replicas {
            check_holds(replica, &original, &keys);
            let [copied, wanted] = [replica, &original].map(|server| keys[0].run(&mut server.client(), "XPENDING @ g"));
            assert_eq!(copied, wanted);
        }
    }

    #[test]
    fn the_directive_corrects_the_guess_about_a_replica() {
        let keys = disputed();
        let node = filled(TWO, &keys);
        ok(&mut node.client(), "CONFIG SET rdb-dialect redis-8.8");
        let replica = start(REDIS_8, &["--repl-rdb-channel", "no"]);
        replica.follow(node.port);
        replica.linked();
        check_holds(&replica, &node, &keys);
    }
}
