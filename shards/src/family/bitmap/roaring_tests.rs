//! The bitmap commands give the same answers on a Roaring bitmap as on its string.

use crate::codec::rdb::write_length;
use crate::command::ArgsBuf;
use crate::family::generic::dump_payload;
use crate::family::testing::Session;
use crate::keyspace::{ClientId, Value};
use crate::random::Random;
use roaring::RoaringTreemap;

const CONTAINER_BYTES: usize = 8192;

/// A string whose containers have each form, and counts at the limits between forms.
fn string(random: &mut Random) -> Vec<u8> {
    let mut bytes = Vec::new();
    for _ in 0..=random.below(5) {
        let form = random.below(7);
        bytes.extend((0..CONTAINER_BYTES).map(|at| match form {
            0 => 0,
            1 => 0xFF,
            2 => random.below(256) as u8,
            3 => u8::from(random.below(100) == 0),
            4 => [0xFF, 0][at / 300 % 2],
            5 => u8::from(at % 2 == 0),
            _ => [0xFF, 0xFF, 0, 0][at % 4],
        }));
    }
    bytes.truncate(bytes.len() - random.below(3) as usize * 1001);
    bytes
}

fn position(random: &mut Random) -> u64 {
    (random.below(6) * 65_536 + random.below(80)).saturating_sub(40)
}

fn line(random: &mut Random) -> String {
    let mut pick = |words: &[&'static str]| words[random.below(words.len() as u64) as usize];
    let key = pick(&["a", "b", "c"]);
    let bit = pick(&["0", "1"]);
    let sign = pick(&["", "", "-"]);
    let operation = pick(&["AND", "OR", "XOR", "DIFF", "DIFF1", "ANDOR", "ONE"]);
    let [first, last] = [(); 2].map(|()| position(random) + 1);
    match random.below(12) {
        0..=2 => format!("SETBIT {key} {first} {bit}"),
        3 => format!("BITFIELD {key} SET i64 {first} {sign}{bit}7 GET u9 {last} OVERFLOW FAIL INCRBY u3 {last} 5"),
        4 => format!("BITCOUNT {key} {first} {sign}{last} BIT"),
        5 => format!("BITPOS {key} {bit} {sign}{first} {last} BIT"),
        6 => format!("BITPOS {key} {bit} {}", first / 8),
        7 => format!("BITRANGEINTARRAY {key} {first} {sign}{last} BIT LIMIT 40 {}", if bit == "0" { "ZEROS" } else { "BIT" }),
        8 => format!("BITFIELD_RO {key} GET i64 {first} GET u1 {last}"),
        9 => format!("GETBIT {key} {first}"),
        10 => format!("BITOP NOT {key} b"),
        _ => format!("BITOP {operation} {key} a b {}", if bit == "0" { "c" } else { "none" }),
    }
}

fn value<'a>(s: &'a Session, key: &str) -> Value<'a> {
    s.shard.dbs[0].value(&s.shard.hasher.key(key.as_bytes())).unwrap()
}

/// The beginning of a DUMP payload.
fn head(len: u64, portable_bytes: usize) -> Vec<u8> {
    let mut head = vec![33];
    write_length(len, &mut head);
    write_length(portable_bytes as u64, &mut head);
    head
}

fn restore(s: &mut Session, key: &str, len: u64, portable: &[u8]) -> String {
    let payload = [&head(len, portable.len()), portable, &[16, 0], &[0; 8]].concat();
    s.run_args(ArgsBuf::from_slices(&[b"RESTORE", key.as_bytes(), b"0", &payload, b"REPLACE"]).args())
}

fn portable(bits: &RoaringTreemap) -> Vec<u8> {
    let mut bytes = Vec::new();
    bits.serialize_into(&mut bytes).unwrap();
    bytes
}

/// The length and the bits in a key's DUMP, as the `roaring` crate reads them.
fn dumped(s: &Session, key: &str) -> (u64, RoaringTreemap) {
    let payload = dump_payload(value(s, key), Default::default());
    let mut reader = crate::codec::Reader::new(&payload[1..]);
    let len = reader.length().unwrap();
    (len, RoaringTreemap::deserialize_from(&*reader.string().unwrap().into_bytes()).unwrap())
}

#[test]
fn commands_and_payloads_agree_with_strings() {
    for seed in 0..12 {
        let mut random = Random::new(seed);
        let mut strings = Session::new();
        let mut bitmaps = Session::new();
        for key in ["a", "b", "c"] {
            let set = ArgsBuf::from_slices(&[b"SET", key.as_bytes(), &string(&mut random)]);
            assert_eq!(strings.run_args(set.args()), bitmaps.run_args(set.args()));
        }
        bitmaps.check(&[("BITCONVERT a", "+OK"), ("BITCONVERT b", "+OK")]);
        for _ in 0..150 {
            let line = line(&mut random);
            assert_eq!(bitmaps.run(&line), strings.run(&line), "seed {seed}: {line}");
        }
        for key in ["a", "b"] {
            let Value::Long(bytes) = value(&strings, key) else { panic!("a long string") };
            let is_set = |at: &u64| bytes[*at as usize / 8] & (0x80 >> (at % 8)) != 0;
            let (len, bits) = dumped(&bitmaps, key);
            assert!(len == bytes.len() as u64 && bits.iter().eq((0..len * 8).filter(is_set)), "seed {seed}: {key}");
            assert_eq!(restore(&mut bitmaps, "copy", len, &portable(&bits)), "+OK");
            strings.run(&format!("BITCONVERT {key}"));
            let dump = |s: &Session, key: &str| dump_payload(value(s, key), Default::default());
            assert!(dump(&bitmaps, key) == dump(&strings, key) && dump(&bitmaps, key) == dump(&bitmaps, "copy"), "seed {seed}");
        }
    }
}

#[test]
fn a_sparse_bitmap_of_any_length_is_small() {
    let mut s = Session::new();
    let bits = RoaringTreemap::from([7, (1 << 32) - 1, 1 << 32, 1 << 60]);
    assert_eq!(restore(&mut s, "k", 1 << 58, &portable(&bits)), "+OK");
    assert_eq!(dumped(&s, "k"), (1 << 58, bits));
    s.check(&[
        ("BITCOUNT k", ":4"),
        ("BITPOS k 1 536870913", ":1152921504606846976"),
        ("BITPOS k 0 4294967295 -1 BIT", ":4294967297"),
        ("BITRANGEINTARRAY k 0 -1", "*4 :7 :4294967295 :4294967296 :1152921504606846976"),
        ("BITRANGEINTARRAY k 0 -1 ZEROS", "-ERR cannot reserve more than 4000000000 bytes at once"),
        ("BITOP XOR d k k", ":288230376151711744"),
        ("BITOP NOT d k", "-ERR BITOP NOT cannot invert a bitmap that is longer than 4 GiB"),
        ("BITCONVERT e", "+OK"),
        ("BITPOS e 0", ":-1"),
        ("SETBIT e 4294967295 1", ":0"),
    ]);
    assert!(s.run("MEMORY USAGE e")[1..].parse::<usize>().unwrap() < 500);
    s.shard.settings.maxmemory = 2 << 20;
    assert!(s.run("BITOP NOT d e").starts_with("-OOM"));
    s.check(&[("SETBIT e 4294967294 1", ":0")]);
}

#[test]
fn bits_behind_the_end_and_disorder_are_refused() {
    let mut s = Session::new();
    let good = portable(&RoaringTreemap::from([8, 65_536]));
    assert_eq!(restore(&mut s, "k", 8193, &good), "+OK");
    let mut same_container = good.clone();
    same_container[24] = 0;
    let two_buckets = [&2u64.to_le_bytes(), &good[8..], &good[8..]].concat();
    let trailing = [&good[..], &[0]].concat();
    for (len, bytes) in [(8192, &good), (u64::MAX, &good), (9000, &same_container), (9000, &two_buckets), (9000, &trailing)] {
        assert_eq!(restore(&mut s, "k", len, bytes), "-ERR Bad data format");
    }
}

#[test]
fn the_directive_s_choice_is_logged_and_not_made_again() {
    let mut s = Session::new();
    s.check(&[("SET k a PX 100", "+OK"), ("SET text a", "+OK")]);
    s.log();
    s.shard.settings.bitmap_default_roaring = true;
    s.check(&[("SETBIT k 1 1", ":1"), ("SETBIT k 0 1", ":0"), ("PTTL k", ":100"), ("BITOP NOT d text", ":1")]);
    s.check(&[("TYPE k", "+bitmap"), ("TYPE d", "+bitmap"), ("BITFIELD text GET u8 0", "*1 :97"), ("TYPE text", "+string")]);
    assert_eq!(s.log(), ["MULTI", "BITCONVERT k", "SETBIT k 1 1", "EXEC", "SETBIT k 0 1", "BITROAROP NOT d text"]);
    s.client = ClientId::PRIMARY;
    s.check(&[("SETBIT text 0 1", ":0"), ("BITOP NOT d text", ":1"), ("TYPE text", "+string"), ("TYPE d", "+string")]);
}

#[test]
fn positions_are_listed_in_pages() {
    Session::new().check(&[
        ("SET k \"\\x41\\x40\\x00\\x02\"", "+OK"),
        ("BITRANGEINTARRAY k 0 -1", "*4 :1 :7 :9 :30"),
        ("BITRANGEINTARRAY k 5 10 BIT", "*2 :7 :9"),
        ("BITRANGEINTARRAY k 28 100 ZEROS BIT", "*3 :28 :29 :31"),
        ("BITRANGEINTARRAY k 0 -1 BIT LIMIT 1", "*1 :1"),
        ("BITRANGEINTARRAY k 0 -1 LIMIT 1", "*2 :1 :7"),
        ("BITRANGEINTARRAY k 0 -1 LIMIT 0", "*0"),
        ("BITRANGEINTARRAY k -8 -9", "*0"),
        ("BITRANGEINTARRAY none 0 -1 ZEROS", "*0"),
        ("BITRANGEINTARRAY none 0 -1 LIMIT -1", "-ERR LIMIT can't be negative"),
        ("BITRANGEINTARRAY none 0 -1 LIMIT", "-ERR syntax error"),
    ]);
}
