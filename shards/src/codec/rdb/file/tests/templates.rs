//! What Redis 8.10 and 8.12 have added to files: hashes with their field names apart, and marks on keys.

use super::super::super::{write_length, write_string};
use super::*;
use crate::codec::listpack::{Backlen, Writer};
use crate::command::ArgsBuf;
use crate::family::testing::Session;

const NAMES: [&str; 3] = ["7", "age", "name"];
const VALUES: [&str; 3] = ["", "30", "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"];

fn strings(words: &[&str]) -> Vec<u8> {
    let mut bytes = Vec::new();
    words.iter().for_each(|word| write_string(word.as_bytes(), Compression::Lzf, &mut bytes));
    bytes
}

fn listpack(words: &[&str]) -> Vec<u8> {
    let mut writer = Writer::new(Backlen::Shortest);
    words
        .iter()
        .for_each(|word| word.parse().map(|int| writer.push_int(int)).unwrap_or_else(|_| writer.push_bytes(word.as_bytes())));
    let mut bytes = Vec::new();
    write_string(&writer.finish(), Compression::Lzf, &mut bytes);
    bytes
}

fn template(id: u64, names: &[&str]) -> Vec<u8> {
    let mut bytes = vec![0xF2];
    write_length(id, &mut bytes);
    write_length(names.len() as u64, &mut bytes);
    [bytes, strings(names)].concat()
}

/// The same hash in the four forms that have their names with them: the type, and the value.
fn named() -> Vec<(u8, Vec<u8>)> {
    let names = [[vec![0], listpack(&NAMES)].concat(), [vec![1, 3], strings(&NAMES)].concat()];
    let values = [(29, listpack(&[&["99"], &VALUES[..]].concat())), (31, strings(&VALUES))];
    names.iter().flat_map(|names| values.iter().map(|(kind, values)| (*kind, [&names[..], values].concat()))).collect()
}

fn file(parts: &[&[u8]]) -> Vec<u8> {
    [b"REDIS0017", &parts.concat()[..], b"\xff\0\0\0\0\0\0\0\0"].concat()
}

fn all_forms() -> Vec<u8> {
    let named: Vec<u8> = named().iter().flat_map(|(kind, value)| [&[*kind, 1, b'k'], &value[..]].concat()).collect();
    let packed = listpack(&[&["5"], &VALUES[..]].concat());
    let templates = [template(0, &["other"]), template(5, &NAMES)].concat();
    file(&[&templates, &named, b"\xf1\x1e\x01k", &packed, b"\x20\x01k\x05", &strings(&VALUES)])
}

#[test]
fn every_form_gives_the_same_hash_however_the_file_is_cut() {
    let plain: Vec<u8> = NAMES.iter().zip(VALUES).flat_map(|(name, value)| strings(&[name, value])).collect();
    let expected = judge(&file(&[b"\x04\x01k\x03", &plain]), [], &limits()).events.remove(0);
    let file = all_forms();
    let whole = judge(&file, [], &limits());
    assert_eq!((whole.events.len(), &whole.error), (6, &None));
    for event in &whole.events {
        assert_eq!(event.split_once(": ").unwrap().1, expected.split_once(": ").unwrap().1);
    }
    (1..20).for_each(|size| assert_eq!(judge(&file, cuts_of(&file, size), &limits()), whole));
    let mut reader = FileReader::new(Checksum::Off);
    while !matches!(reader.next(&file).unwrap(), Some(Event::End(_))) {}
    assert_eq!(reader.protected_keys(), 1);
}

#[test]
fn damage_is_found_the_same_way_however_the_file_is_cut() {
    let good = all_forms();
    for (at, byte) in (9..good.len()).flat_map(|at| [0, 1, 0x81, good[at] ^ 1].map(|byte| (at, byte))) {
        let mut file = good.clone();
        file[at] = byte;
        assert_eq!(judge(&file, cuts_of(&file, 3), &limits()), judge(&file, [], &limits()), "{byte} at {at}");
    }
}

#[test]
fn faults_are_named() {
    let one = template(0, &["f"]);
    let cases: [(&[&[u8]], &str); 8] = [
        (&[&one, &one], "the same id"),
        (&[&template(0, &[])], "has no fields"),
        (&[&one, b"\x20\x01k\x01\x01v"], "has not defined: key 'k'"),
        (&[&one, b"\x1e\x01k", &listpack(&["1", "v"])], "has not defined: key 'k'"),
        (&[&one, b"\x1e\x01k", &listpack(&["0", "v", "w"])], "not one value for each field"),
        (&[&template(0, &["f", "f"]), b"\x20\x01k\x00\x01v\x01w"], "a field twice"),
        (&[b"\x1f\x01k\x02"], "unknown form"),
        (&[b"\x24\x01k\x05"], "cannot hold a rate limiter"),
    ];
    for (parts, words) in cases {
        let verdict = judge(&file(parts), [], &limits());
        let told = verdict.error.map_or(verdict.events.concat(), |error| error.to_string());
        assert!(told.contains(words), "{told}");
    }
}

#[test]
fn references_cannot_multiply_a_file_without_bound() {
    let file = file(&[&template(0, &[&"n".repeat(1 << 20)]), &b"\x20\x01k\x00\x00".repeat(1000)]);
    let mut reader = FileReader::new(Checksum::Off);
    let refusal = (0..1000).find_map(|count| reader.next(&file).err().map(|error| (count, error.to_string())));
    let (count, error) = refusal.unwrap();
    assert!((64..100).contains(&count) && error.contains("1024 times"), "{count}: {error}");
}

#[test]
fn a_payload_without_checksum_is_restored_and_passed_on_as_an_ordinary_hash() {
    let restore = |s: &mut Session, body: &[u8], version: u8| {
        let payload = [body, &[version, 0], &[0; 8]].concat();
        s.run_args(ArgsBuf::from_slices(&[b"RESTORE", b"k", b"0", &payload, b"REPLACE"]).args())
    };
    let mut s = Session::new();
    for (kind, value) in named() {
        let body = [&[kind], &value[..]].concat();
        assert!(restore(&mut s, &body, 14).contains("checksum are wrong"));
        assert_eq!(restore(&mut s, &body, 15), "+OK");
        s.check(&[("HGETALL k", &format!("*6 $1 7 $0  $3 age $2 30 $4 name $50 {}", VALUES[2]))]);
        let value = s.shard.dbs[0].value(&s.shard.hasher.key(b"k")).unwrap();
        let own = crate::codec::rdb::dump_payload(value, Default::default());
        let effects = s.shard.effects.take();
        assert!(effects.iter().any(|effect| effect.args(&mut Vec::new()).at(3) == own));
    }
    assert_eq!(restore(&mut s, b"\x20\x00\x01v", 15), "-ERR Bad data format");
    s.shard.settings.maxmemory = 2 << 20;
    let inflating = [&b"\x1f\x00"[..], &listpack(&["f"]), &strings(&[&"v".repeat(3 << 20)])].concat();
    assert!(restore(&mut s, &inflating, 15).starts_with("-OOM"));
}
