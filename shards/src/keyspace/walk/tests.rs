//! Neither walk changes what clients see: a shard that is walked answers as one that is not.

use super::Walk;
use crate::codec::lzf;
use crate::defrag::Mover;
use crate::family::testing::Session;
use crate::keyspace::compression::{CompressionRules, Survey};
use crate::keyspace::dictionaries::CompressedFacts;
use crate::keyspace::{Db, Value};
use crate::random::Random;
use crate::settings::EvictionPolicy;
use crate::value::compressed::{Compressor, Decompressor, HOT_READS};

const ON: CompressionRules = CompressionRules { is_on: true, has_room: true, takes_warm: false, len_min: 0 };

struct Lzf;

impl Compressor for Lzf {
    fn compress(&mut self, plain: &[u8], frame: &mut [u8]) -> Option<usize> {
        let mut out = Vec::new();
        lzf::compress(plain, usize::MAX, &mut out);
        frame.get_mut(..out.len())?.copy_from_slice(&out);
        Some(out.len())
    }
}

impl Decompressor for Lzf {
    fn decompress(&self, frame: &[u8], plain: &mut [u8]) {
        plain.copy_from_slice(&lzf::decompress(frame, plain.len()).unwrap());
    }
}

/// Does whole walks for cold values, and returns how many are compressed then.
fn compress(s: &mut Session, rules: CompressionRules, walks: usize) -> u64 {
    for _ in 0..walks {
        let mut walk = Walk::default();
        while s.shard.compress_cold(&mut walk, rules, &mut Survey::default()) {}
        if s.shard.dictionaries.take_sample(true).is_some() {
            s.shard.dictionaries.install((Box::new(Lzf), Box::new(Lzf)));
        }
        s.shard.dictionaries.tidy();
    }
    s.shard.dictionaries.facts().values
}

/// Text that shrinks, but not by front coding.
fn text(number: u64) -> String {
    format!("{number}{}", "-order".repeat(100))
}

const GROWING: [&str; 11] = [
    "SET key:# #",
    "SADDEX brief EX 9# MEMBERS 1 m#",
    "SADD set m#",
    "SADD ids #",
    "HSET hash f# #",
    "HSETEX timed EX 9# FIELDS 1 f# v",
    "ZADD zset # m#",
    "RPUSH list # @",
    "XADD stream * f #",
    "XREADGROUP GROUP g c# COUNT 1 STREAMS stream >",
    "ARSET array # v#",
];

fn filled(template: &str, number: u64) -> String {
    template.replace('#', &number.to_string()).replace('@', &text(number))
}

fn grown(size: u64) -> Session {
    let mut s = Session::new();
    s.run("XGROUP CREATE stream g 0 MKSTREAM");
    for line in (0..size).flat_map(|number| GROWING.map(|template| filled(template, number))) {
        assert!(!s.run(&line).starts_with('-'), "{line}");
    }
    s
}

fn dump(s: &Session) -> Vec<Vec<u8>> {
    let mut values = Vec::new();
    s.shard.dbs.iter().for_each(Db::check_invariants);
    s.shard.dbs[0].for_each(|key, value, expiry| {
        match value {
            Value::Hash(hash) => hash.check_invariants(),
            Value::Set(set) => set.check_invariants(),
            Value::SortedSet(zset) => zset.check_invariants(),
            Value::List(list) => list.check_invariants(Default::default()),
            Value::Stream(stream) => stream.check_invariants(),
            _ => {}
        }
        let payload = crate::family::generic::dump_payload(value, Default::default());
        values.push([key, &payload, &expiry.unwrap_or(0).to_le_bytes()].concat());
    });
    values.sort();
    values
}

#[test]
fn moving_reaches_every_member_in_short_steps() {
    for size in [3, 3000] {
        let (mut s, mut walk, mut has_more) = (grown(size), Walk::default(), true);
        let before = dump(&s);
        while has_more {
            let hits = s.shard.stats.defrag_hits;
            has_more = s.shard.defragment(&mut walk, Mover::new(|_| true, 100));
            assert!(s.shard.stats.defrag_hits - hits < 50);
        }
        // A key, four members, and a consumer's name, run, vector and map.
        assert!(s.shard.stats.defrag_hits > 9 * size && dump(&s) == before);
        assert_eq!(s.shard.stats.defrag_key_hits, s.shard.key_count() as u64);
        let (hits, mut walk) = (s.shard.stats.defrag_hits, Walk::default());
        while s.shard.defragment(&mut walk, Mover::new(|_| false, 1)) {}
        assert_eq!(s.shard.stats.defrag_hits, hits);
    }
}

#[test]
fn values_may_change_or_be_replaced_between_the_steps_of_moving() {
    let ([mut walked, mut plain], mut random, mut walk) = ([grown(900), grown(900)], Random::new(1), Walk::default());
    let shrinking = [
        "DEL key:#",
        "SREM set m#",
        "SREM brief m#",
        "HDEL hash f#",
        "HDEL timed f#",
        "ZREM zset m#",
        "LPOP list 2",
        "ARDEL array #",
    ];
    let keys = ["set", "brief", "hash", "timed", "zset", "list", "stream", "array"];
    for round in 0..20_000 {
        let mut pick = |from: &[&'static str]| from[random.below(from.len() as u64) as usize];
        let lines = match (pick(&keys), pick(&keys)) {
            (a, b) if round > 15_000 && a != b => format!("RENAME {a} t|RENAME {b} {a}|RENAME t {b}"),
            _ => filled(pick(if round % 4 == 0 { &GROWING } else { &shrinking }), random.below(900)),
        };
        lines.split('|').for_each(|line| assert_eq!(walked.run(line), plain.run(line), "{line}"));
        if !walked.shard.defragment(&mut walk, Mover::new(|address| address / 64 % 3 > 0, 1 + round % 200)) {
            walk = Walk::default();
        }
    }
    assert!(dump(&walked) == dump(&plain));
}

#[test]
fn commands_answer_for_compressed_values_as_for_plain_ones() {
    let lines = "GET k|MGET k k|STRLEN k|GETRANGE k 3 -4|GETDEL k|GETEX k EX 9|GETSET k v|SET k v GET|SET k v IFEQ @|APPEND k x|\
        SETRANGE k 2 x|INCR k|INCRBYFLOAT k 1|INCREX k|DIGEST k|DELEX k IFEQ @|DELIFEQ k @|LCS k none|GETBIT k 2|SETBIT k 2 0|\
        BITCOUNT k|BITPOS k 1|BITOP OR o k k|BITFIELD k INCRBY u8 0 1|BITFIELD_RO k GET u8 0|PFADD k a|PFCOUNT k|PFMERGE o k|\
        TYPE k|OBJECT ENCODING k|COPY k o|RENAME k o|PERSIST k|SORT names BY nosort GET *|DUMP k|LLEN k|LRANGE k 0 -1|\
        LRANGE k 20 40|LINDEX k 30|LINDEX k -2|LPOS k @ RANK -1|LPOP k 20|RPOP k|LPUSH k x|RPUSH k @|LSET k 30 x|LSET k 0 x|\
        LINSERT k AFTER @ @|LREM k 0 @|LTRIM k 1 -30|LMOVE k k LEFT RIGHT|SORT k ALPHA";
    let list = |len| format!("RPUSH k {}", (0..len).map(|number| text(number % 9)).collect::<Vec<_>>().join(" "));
    let float = format!("SET k 1.{}", "0".repeat(200));
    for value in [filled("SET k @ EX 100", 1), format!("SET k {}", text(1).repeat(20)), float, list(3), list(100)] {
        for line in lines.split('|').map(|line| filled(line, 1)) {
            let [mut walked, mut plain] = [Session::new(), Session::new()];
            [&mut walked, &mut plain].into_iter().for_each(|s| _ = (s.run(&value), s.run("SADD names k")));
            assert!(compress(&mut walked, ON, 2) > 0);
            while walked.shard.defragment(&mut Walk::default(), Mover::new(|_| true, usize::MAX)) {}
            assert_eq!((walked.run(&line), walked.effects()), (plain.run(&line), plain.effects()), "{line}");
            assert!(dump(&walked) == dump(&plain), "{line}");
        }
    }
}

#[test]
fn bitop_decompresses_a_repeated_key_once() {
    let mut s = Session::new();
    s.run(&filled("SET k @", 1));
    compress(&mut s, ON, 2);
    s.check(&[("BITOP OR out k k k", ":601")]);
    assert_eq!(s.shard.dictionaries.tidy(), 1);
}

#[test]
fn only_cold_strings_are_compressed_and_hot_ones_become_plain() {
    for policy in [EvictionPolicy::NoEviction, EvictionPolicy::AllkeysLfu, EvictionPolicy::AllkeysLrm] {
        let mut s = Session::new();
        s.shard.settings.maxmemory_policy = policy;
        for line in ["SET k @", "GET k", "SET k @", "APPEND k x"] {
            s.run(&filled(line, 1));
            assert_eq!(compress(&mut s, ON, 1), 0, "{line}");
        }
        let access = s.shard.dbs[0].access(&s.shard.hasher.key(b"k"));
        assert_eq!((compress(&mut s, ON, 1), s.shard.dbs[0].access(&s.shard.hasher.key(b"k"))), (1, access));
        for _ in 0..3 {
            (1..HOT_READS).for_each(|_| _ = s.run("GET k"));
            assert_eq!((s.shard.expand_hot(), compress(&mut s, ON, 1)), (false, 1));
        }
        (0..HOT_READS).for_each(|_| _ = s.run("GET k"));
        assert_eq!((s.shard.expand_hot(), compress(&mut s, ON, 0)), (true, 0));
    }
}

#[test]
fn a_queue_in_use_keeps_its_ends_and_its_hot_chunks_plain() {
    let mut s = Session::new();
    (0..125).for_each(|number| _ = s.run(&filled("RPUSH k @", number)));
    let mut compressed_after = |line: &str| {
        (0..HOT_READS).for_each(|_| _ = s.run(line));
        compress(&mut s, ON, 1)
    };
    assert_eq!(["LLEN k", "LLEN k", "LINDEX k 60", "LINDEX k 60", "TYPE k"].map(&mut compressed_after), [0, 6, 5, 5, 10]);
}

#[test]
fn what_does_not_shrink_is_tried_once_for_each_write() {
    let (mut s, mut random) = (Session::new(), Random::new(1));
    let noise: String = (0..9000).map(|_| char::from(b'a' + random.below(26) as u8)).collect();
    for line in [format!("MSET short {} long {noise}", &noise[..601]), format!("RPUSH list {}", &noise[..601])] {
        s.run(&line);
    }
    compress(&mut s, ON, 3);
    s.run("MGET short long");
    assert_eq!((compress(&mut s, ON, 3), s.shard.stats.compressions, s.shard.stats.incompressible), (0, 3, 3));
    ["SET short @", "APPEND long @@@@@@@@", "RPUSH list @"].into_iter().for_each(|line| _ = s.run(&filled(line, 1)));
    assert_eq!(compress(&mut s, ON, 2), 3);
}

#[test]
fn dictionaries_go_with_their_last_values() {
    let mut s = grown(30);
    s.run(&filled("SET k @", 1));
    let (before, values) = (dump(&s), compress(&mut s, ON, 2));
    s.shard.dictionaries.install((Box::new(Lzf), Box::new(Lzf)));
    assert_eq!((compress(&mut s, ON, 2), s.shard.dictionaries.facts().dictionaries), (values, 1));
    s.shard.dictionaries.stop();
    assert_eq!(compress(&mut s, CompressionRules { is_on: false, has_room: false, ..ON }, 1), values);
    compress(&mut s, CompressionRules { is_on: false, ..ON }, 1);
    assert!(s.shard.dictionaries.facts() == CompressedFacts::default() && dump(&s) == before);
}
