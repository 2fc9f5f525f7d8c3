//! Replies of the commands, the bytes of a value, and the pages beside a plain map.

use super::value::PathHash;
use crate::codec::crc64::crc64;
use crate::codec::rdb::{Dialect, dump_payload};
use crate::command::ArgsBuf;
use crate::family::testing::Session;
use crate::random::Random;
use std::collections::{BTreeMap, BTreeSet};

const SYNTAX: &str = "-ERR syntax error";

#[test]
fn fields_are_set_read_and_removed() {
    Session::new().check(&[
        ("PHSET k a FXX FIELDS 1 f v", "$-1"),
        ("EXISTS k", ":0"),
        ("PHSET k a FNX FIELDS 2 f old f v", "+OK"),
        ("PHSET k a FNX FIELDS 2 g v f w", "$-1"),
        ("PHSET k a FXX FIELDS 2 f w g v", "$-1"),
        ("PHMSET k ab FIELDS 2 f 1 g 2 b FIELDS 1 f 3", "+OK"),
        ("PHGET k a f g", "*2 $1 v $-1"),
        ("PHMGET k ab FIELDS 2 g f c FIELDS 1 f", "*3 $1 2 $1 1 $-1"),
        ("PHGETALL k b", "*2 $1 f $1 3"),
        ("PHGETALL k c", "*0"),
        ("PHPATHEXISTS k ab", ":1"),
        ("PHPATHCOUNT k PREFIX a", ":2"),
        ("PHDEL k ab f f h", ":1"),
        ("PHDEL k ab g", ":1"),
        ("PHPATHEXISTS k ab", ":0"),
        ("PHSET k ac FIELDS 1 f v", "+OK"),
        ("PHPATHDEL k a WITHSUBPATHS", ":2"),
        ("PHPATHDEL k a", ":0"),
        ("PHDEL k b", ":1"),
        ("EXISTS k", ":0"),
        ("PHSET k a FIELDS 2 f v", SYNTAX),
        ("PHSET k a FIELDS 1 f v x", SYNTAX),
        ("PHMSET k a FIELDS 1 f v b", SYNTAX),
        ("PHMGET k a FIELDS 9223372036854775807 f", SYNTAX),
        ("PHPATHDEL k a x", SYNTAX),
        ("PHPATHCOUNT k PREFIX", SYNTAX),
        ("PHSET k a FIELDS 0 f v", "-ERR value is out of range, must be between 1 and 9223372036854775807"),
        ("EXISTS k", ":0"),
    ]);
}

#[test]
fn prefixes_come_longest_first_and_paths_in_order() {
    Session::new().check(&[
        ("PHMSET k a FIELDS 1 f 1 abc FIELDS 1 f 3 abd FIELDS 1 f 4 b FIELDS 1 f 5", "+OK"),
        ("PHPREFIXES k abcd", "*2 $3 abc $1 a"),
        ("PHPREFIXES k abz LENGTHS", "*1 :1"),
        ("PHPREFIXES k abc EXCLUDESELF", "*1 $1 a"),
        ("PHPREFIXES k abc MAXPATHLEN 0", "*0"),
        ("PHPREFIXES k abc COUNT 1 WITHVALUES", "*1 *2 $3 abc *2 $1 f $1 3"),
        ("PHPREFIXES k b FIELDS 2 g f LENGTHS", "*1 *2 :1 *2 $-1 $1 5"),
        ("PHPREFIXES k b WITHVALUES FIELDS 1 f", SYNTAX),
        ("PHPREFIXES k b COUNT", SYNTAX),
        ("PHPATHSCAN k 0 COUNT 2", "*2 $8 1:616263 *2 $1 a $3 abc"),
        ("PHPATHSCAN k 1:616263 COUNT 2", "*2 $1 0 *2 $3 abd $1 b"),
        ("PHPATHSCAN k 0 PREFIX ab", "*2 $1 0 *2 $3 abc $3 abd"),
        ("PHPATHSCAN k 1:61 PREFIX b", "-ERR cursor does not belong to the requested prefix"),
        ("PHPATHSCAN k 1:6", "-ERR invalid cursor"),
        ("PHSCAN k a 0 MATCH f*", "*2 $1 0 *2 $1 f $1 1"),
        ("PHSCAN k a 0 NOVALUES", SYNTAX),
    ]);
}

#[test]
fn a_scan_returns_the_fields_that_stay_while_others_go() {
    let mut s = Session::new();
    (0..1000).for_each(|n| _ = s.run(&format!("PHSET k p FIELDS 2 stays{n} v goes{n} v")));
    let mut cursor = "0".to_owned();
    let mut seen = BTreeSet::new();
    for call in 0.. {
        let reply = s.run(&format!("PHSCAN k p {cursor} COUNT 7"));
        seen.extend(reply.split(' ').filter(|word| word.starts_with("stays")).map(str::to_owned));
        s.run(&format!("PHDEL k p goes{call} goes{}", 999 - call));
        cursor = reply.split(' ').nth(2).unwrap().to_owned();
        if cursor == "0" {
            assert!(call > 100);
            break;
        }
    }
    assert_eq!(seen.len(), 1000);
}

#[test]
fn type_23_is_a_path_hash_only_in_valkey_s_dialect() {
    let payload = |body: &[u8], version: u8| {
        let payload = [body, &[version, 0]].concat();
        [&payload[..], &crc64(0, &payload).to_le_bytes()].concat()
    };
    let mut s = Session::new();
    let mut restore = |payload: &[u8]| s.run_args(ArgsBuf::from_slices(&[b"RESTORE", b"k", b"0", payload]).args());
    let body = b"\x17\x02\x00\x01\x01f\x01x\x01p\x01\x01f\x01y";
    let twice = b"\x17\x02\x01p\x01\x01f\x01x\x01p\x01\x01g\x01y";
    for refused in [payload(body, 12), payload(twice, 81), payload(b"\x17\x01\x01p\x00", 81), payload(b"\x17\x00", 81)] {
        assert_eq!(restore(&refused), "-ERR Bad data format");
    }
    assert_eq!(restore(&payload(body, 81)), "+OK");
    s.check(&[("PHPREFIXES k pq LENGTHS WITHVALUES", "*2 *2 :1 *2 $1 f $1 y *2 :0 *2 $1 f $1 x")]);
    for dialect in [Dialect::Redis, Dialect::Valkey90] {
        assert_eq!(dump_payload(s.shard.dbs[0].value(&s.shard.hasher.key(b"k")).unwrap(), dialect), payload(body, 81));
    }
}

#[test]
fn pages_behave_as_a_sorted_map() {
    let mut random = Random::new(1);
    let mut value = PathHash::default();
    let mut model: BTreeMap<Vec<u8>, BTreeSet<u8>> = BTreeMap::new();
    for step in 0..20_000 {
        let path: Vec<u8> = (0..random.below(8)).map(|_| random.below(4) as u8).collect();
        let field = random.below(3) as u8;
        match random.below(100) {
            0 if step % 4 == 0 => {
                let before = model.len();
                model.retain(|other, _| !other.starts_with(&path));
                assert_eq!(value.split_off(value.selected(&path, true)).paths().len(), before - model.len());
            }
            0..10 => assert_eq!(value.split_off(value.selected(&path, false)).paths().len(), model.remove(&path).iter().len()),
            10..20 => {
                let is_removed = model.get_mut(&path).is_some_and(|fields| fields.remove(&field));
                model.retain(|_, fields| !fields.is_empty());
                assert_eq!(value.remove_fields(&path, [&[field][..]]), usize::from(is_removed));
            }
            _ => {
                let is_new = model.entry(path.clone()).or_default().insert(field);
                assert_eq!(value.set(&path, [(&[field][..], &b"v"[..])]), usize::from(is_new));
            }
        }
        let expected = (0..=path.len()).rev().map(|len| &path[..len]).filter(|prefix| model.contains_key(*prefix));
        assert!(value.prefixes(&path).map(|path| path.name()).eq(expected));
    }
    assert!(value.paths().iter_from((0, 0)).map(|path| path.name()).eq(model.keys()));
    assert_eq!(value.field_count(), model.values().map(BTreeSet::len).sum::<usize>());
    value.drop_fields(usize::MAX);
    assert_eq!((value.memory(), value.paths().len()), (0, 0));
}
