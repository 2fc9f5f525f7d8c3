//! Bloom and cuckoo filters against recorded replies of Redis, and at their limits.

use super::join_fields;
use crate::codec::rdb::{Dialect, dump_payload};
use crate::command::{ArgsBuf, key_uses};
use crate::family::generic::canonical_payload;
use crate::family::testing::{Session, lookup, words};
use crate::keyspace::ClientId;
use crate::settings::FilterSettings;
use crate::undo::Undo;

const OOM: &str = "-OOM the value would be larger than 'maxmemory'";

fn dump(s: &Session, key: &str) -> Option<Vec<u8>> {
    s.shard.dbs[0].value(&s.shard.hasher.key(key.as_bytes())).map(|value| dump_payload(value, Dialect::Redis))
}

/// A replica whose directives would refuse or alter every command.
fn replica() -> Session {
    let mut s = Session::new();
    (s.client, s.shard.settings.maxmemory) = (ClientId::PRIMARY, 1);
    s.shard.settings.filters =
        FilterSettings { bf_expansion_factor: 0, cf_bucket_size: 255, cf_max_expansions: 1, ..FilterSettings::DEFAULT };
    s
}

fn replicate(s: &mut Session, replica: &mut Session) {
    for effect in s.shard.effects.take().iter() {
        assert!(!replica.run_args(effect.args(&mut Vec::new())).starts_with('-'), "{}", effect.resp.escape_ascii());
    }
    assert!(dump(s, "k") == dump(replica, "k"));
}

fn load_header(s: &mut Session, command: &str, header: impl Iterator<Item = u8>) -> String {
    s.run("DEL k");
    s.run_args(ArgsBuf::from_slices(&[command.as_bytes(), b"k", b"1", &header.collect::<Vec<_>>()]).args())
}

#[test]
fn replies_and_dumps_are_those_of_redis() {
    let (mut s, mut replica) = (Session::new(), replica());
    let recording = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/src/types/filter/tests/replies.txt")).unwrap();
    for (number, line) in (1..).zip(recording.lines()).filter(|(_, line)| !line.starts_with('#')) {
        let (request, reply) = line.split_once(" => ").unwrap();
        let reply = words(&format!("\"{reply}\""));
        match request {
            "HELLO 2" | "HELLO 3" => s.resp3 = request.ends_with('3'),
            "DUMP k" => {
                assert!(dump(&s, "k").unwrap() == canonical_payload(reply.args().at(0)).unwrap(), "line {number}");
                replicate(&mut s, &mut replica);
            }
            _ => assert_eq!(s.run(request), String::from_utf8_lossy(reply.args().at(0)), "line {number}: {request}"),
        }
    }
}

#[test]
fn a_reservation_beyond_a_limit_creates_nothing() {
    let mut s = Session::new();
    s.check(&[
        ("BF.RESERVE k 1e-7 1000000000", "-ERR cannot reserve more than 4000000000 bytes at once"),
        ("BF.RESERVE largest 1e-6 1000000000", "+OK"),
    ]);
    s.shard.settings.maxmemory = 1024;
    s.check(&[("BF.INSERT k CAPACITY 1000 ITEMS a", OOM), ("CF.RESERVE k 1026", OOM), ("CF.RESERVE k 1024", "+OK")]);
}

#[test]
fn items_beyond_maxmemory_do_not_reach_replicas() {
    for (reserve, add) in [
        ("BF.RESERVE k 0.01 2 EXPANSION 1000", "BF.MADD k a b c d"),
        ("CF.RESERVE k 4 EXPANSION 1000", "CF.INSERT k ITEMS a a a b"),
    ] {
        let mut s = Session::new();
        s.shard.settings.maxmemory = 1000;
        s.check(&[(reserve, "+OK"), (add, &format!("*3 :1 :1 {OOM}"))]);
        replicate(&mut s, &mut replica());
    }
}

#[test]
fn directives_give_the_missing_parameters() {
    let mut s = Session::new();
    s.shard.settings.filters = FilterSettings {
        bf_error_rate: 0.1,
        bf_initial_size: 9,
        bf_expansion_factor: 0,
        cf_bucket_size: 1,
        cf_initial_size: 4,
        cf_max_iterations: 7,
        cf_expansion_factor: 3,
        cf_max_expansions: 2,
    };
    s.check(&[("BF.ADD b a", ":1"), ("CF.INSERT c ITEMS a a", "*2 :1 :1"), ("CF.ADD c b", "-Maximum expansions reached")]);
    assert!(s.run("BF.DEBUG b").ends_with("capacity:9 size:1 ratio:0.1"));
    assert!(s.run("CF.DEBUG c").ends_with("bktsize:1 buckets:4 items:2 deletes:0 filters:2 max_iterations:7 expansion:4"));
}

#[test]
fn a_header_cannot_ask_for_unbounded_work() {
    let mut s = Session::new();
    for (count, hashes, reply) in [(1075, 1075, "+OK"), (1076, 1, "-ERR received bad data"), (1, 1076, "-ERR received bad data")]
    {
        let bits_per_item = (hashes as f64 - 0.5) / std::f64::consts::LN_2;
        let sub = |_| join_fields([8, 64, 0, 0.1f64.to_bits(), bits_per_item.to_bits(), hashes, 1, 0], [8, 8, 8, 8, 8, 4, 8, 1]);
        let header = join_fields([0, count, 5, 2], [8, 4, 4, 4]).chain((0..count).flat_map(sub));
        assert_eq!(load_header(&mut s, "BF.LOADCHUNK", header), reply);
    }
    for (buckets, count, reply) in [
        (1 << 63, 1, "-ERR cannot reserve more than 4000000000 bytes at once"),
        (1 << 30, 15, "-ERR a filter cannot have more than 16000000000 bytes"),
        (1 << 30, 14, "+OK"),
        (1, 4097, "-Couldn't create filter!"),
        (1, 4096, "+OK"),
    ] {
        let header = join_fields([0, buckets, 0, count, 1, 1, 1], [8, 8, 8, 8, 2, 2, 2]);
        assert_eq!(load_header(&mut s, "CF.LOADCHUNK", header), reply);
    }
    s.shard.settings.filters.cf_max_expansions = 65_536;
    (2..4098).for_each(|iterator| _ = s.run(&format!("CF.LOADCHUNK k {iterator} x")));
    s.check(&[("CF.COMPACT k", "+OK"), ("CF.ADD k a", "-Maximum expansions reached")]);
}

#[test]
fn any_header_that_is_taken_gives_a_filter_that_can_be_saved() {
    for (family, create) in [("BF", "BF.RESERVE k 0.1 1"), ("CF", "CF.RESERVE k 4")] {
        let mut s = Session::new();
        s.shard.settings.maxmemory = 10_000;
        s.run(create);
        let header = s.shard.effects.take().iter().next().unwrap().args(&mut Vec::new()).at(3).to_vec();
        for (at, width, byte) in (0..header.len()).flat_map(|at| [(at, 1, 0), (at, 1, 2), (at, 1, 128), (at, 8, 255), (at, 8, 0)])
        {
            let damaged =
                header.iter().enumerate().map(|(offset, old)| if (at..at + width).contains(&offset) { byte } else { *old });
            if load_header(&mut s, &format!("{family}.LOADCHUNK"), damaged) == "+OK" {
                for rest in ["INSERT k ITEMS a b c d e f", "INFO k", "DEBUG k"] {
                    s.run(&format!("{family}.{rest}"));
                }
                s.run("CF.DEL k a");
                assert!(canonical_payload(&dump(&s, "k").unwrap()) == dump(&s, "k"));
            }
        }
    }
}

#[test]
fn a_script_can_take_back_an_addition_to_a_huge_filter() {
    let (mut s, mut undo, mut uses, add) = (Session::new(), Undo::default(), Vec::new(), words("BF.ADD k b"));
    s.run("BF.INSERT k CAPACITY 1000000000 ITEMS a");
    let spec = &lookup(add.args()).unwrap().spec;
    assert!(key_uses(spec, add.args(), &mut uses).is_ok() && undo.keep(&mut s.shard, 0, (spec, add.args()), uses[0], s.now));
    assert_eq!(s.run_args(add.args()), ":1");
    undo.take_back(&mut s.shard);
    s.check(&[("BF.MEXISTS k a b", "*2 :1 :0")]);
}
