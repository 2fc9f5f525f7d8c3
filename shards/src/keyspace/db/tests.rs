//! Tests of a database and of the hashes of its keys.

use super::super::slot::SLOTS;
use super::*;
use crate::ShardId;
use crate::family::testing::Session;
use crate::keyspace::slot::Partition;
use crate::miri;

fn db() -> Db {
    Db::new(KeyHasher::new([1, 2, 3, 4], 3))
}

fn name(i: u32) -> Vec<u8> {
    format!("key:{i}").into_bytes()
}

#[test]
fn keys_come_and_go() {
    let mut db = db();
    let hasher = db.hasher().clone();
    let count = miri::size(5000, 60);
    for i in 0..count {
        let expiry = if i % 3 == 0 { Expiry::At(i64::from(i)) } else { Expiry::Clear };
        assert!(db.set(&hasher.key(&name(i)), NewValue::Integer(i.into()), expiry, 0).is_none());
    }
    db.check_invariants();
    for i in 0..count {
        let name = name(i);
        let key = hasher.key(&name);
        db.prefetch_all([&key].into_iter());
        assert!(matches!(db.value(&key), Some(Value::Integer(n)) if n == i64::from(i)));
        assert!(db.set_expiry(&key, (i % 2 == 0).then_some(9)));
    }
    assert_eq!(db.volatile(), count as usize / 2);
    db.check_invariants();
    for i in 0..count - 1 {
        assert_eq!(db.take(&hasher.key(&name(i))).map(|e| e.key().to_vec()), Some(name(i)));
    }
    assert_eq!(db.len(), 1);
    db.check_invariants();
}

/// Gives Miri each way in which an entry's value is written, borrowed, moved and freed.
#[test]
fn values_of_every_kind_are_changed_in_place_and_moved() {
    let mut session = Session::new();
    for (create, change, read, want) in [
        ("SET k 1", "INCR k", "GET moved", "$1 2"),
        ("SET k 1", "SET k 3", "GET moved", "$1 3"),
        ("SET k ab", "SET k cd", "GET moved", "$2 cd"),
        ("SETRANGE k 0 a", "APPEND k b", "GET moved", "$2 ab"),
        ("RPUSH k a", "RPUSH k b", "LRANGE moved 0 -1", "*2 $1 a $1 b"),
        ("HSET k f a", "HSET k f b", "HGET moved f", "$1 b"),
        ("SADD k a", "SADD k b", "SCARD moved", ":2"),
        ("ZADD k 1 a", "ZADD k 0 b", "ZRANK moved a", ":1"),
        ("XADD k 1-1 f a", "XADD k 2-1 f b", "XLEN moved", ":2"),
    ] {
        session.run(create);
        session.run(change);
        session.check(&[("RENAME k moved", "+OK"), (read, want)]);
    }
}

#[test]
fn a_slot_s_keys_are_found_by_its_pages() {
    let mut db = Db::new(KeyHasher::new([1, 2, 3, 4], 1));
    let hasher = db.hasher().clone();
    let count = miri::size(20_000, 100);
    for i in 0..count {
        db.set(&hasher.key(&name(i)), NewValue::Bytes(b"v"), Expiry::Clear, 0);
    }
    for slot in [0, 1, 500, 16383].map(SlotId).into_iter().chain([SlotId::of_key(&name(7))]) {
        let want = (0..count).filter(|&i| SlotId::of_key(&name(i)) == slot).count();
        assert_eq!((db.keys_in_slot(slot, usize::MAX).len(), db.count_in_slot(slot)), (want, want));
        assert_eq!(db.keys_in_slot(slot, 1).len(), want.min(1));
    }
}

/// Covers pages that hold several slots, and pages that hold part of one slot.
#[test]
fn slots_are_counted_and_scanned_in_order() {
    for partition in [Partition::single(1), Partition::single(3), Partition::runs(2)] {
        let mut db = Db::new(KeyHasher::new([1, 2, 3, 4], partition));
        let hasher = db.hasher().clone();
        let own: Vec<SlotId> = (0..SLOTS).map(SlotId).filter(|slot| hasher.shard_of(*slot) == ShardId::FIRST).collect();
        let keys: Vec<Vec<u8>> = (0..miri::size(30_000, 30))
            .map(|i| if i % 3 == 0 { format!("{{big}}{i}").into_bytes() } else { name(i) })
            .filter(|key| hasher.shard_of(SlotId::of_key(key)) == ShardId::FIRST)
            .collect();
        keys.iter().for_each(|key| assert!(db.set(&hasher.key(key), NewValue::Integer(1), Expiry::Clear, 0).is_none()));
        let counted = |slots: &[SlotId]| {
            let mut counts = vec![0; slots.len()];
            db.count_in_slots(slots, &mut counts);
            counts
        };
        let mut want = vec![0; own.len()];
        keys.iter().for_each(|key| want[own.binary_search(&SlotId::of_key(key)).unwrap()] += 1);
        assert_eq!(counted(&own), want);
        assert_eq!(counted(&own[100..300]), want[100..300]);
        assert_eq!(counted(&[own[9], own[3], own[9]]), [want[9], want[3], want[9]]);
        for (step, end) in [(1, SLOTS), (10, SLOTS), (100_000, 9000)] {
            let (mut at, mut seen) = (Some((own[50], Cursor::START)), Vec::new());
            while let Some(from) = at {
                at = db.scan_slots(from, end, step, &mut |slot, entry| seen.push((slot, entry.key().to_vec())));
            }
            assert!(seen.is_sorted_by_key(|(slot, _)| *slot));
            seen.sort_unstable();
            seen.dedup();
            let within = keys.iter().filter(|key| (own[50]..SlotId(end)).contains(&SlotId::of_key(key))).count();
            assert_eq!(seen.len(), within, "{partition:?}, {step} at a time");
        }
    }
}

/// Regression: a page kept the entries that a panicking closure had already taken, and freed them twice.
#[test]
fn a_panic_while_entries_are_drained_frees_nothing_twice() {
    let mut db = db();
    let hasher = db.hasher().clone();
    let count = miri::size(3000, 60);
    (0..count as u32).for_each(|i| assert!(db.set(&hasher.key(&name(i)), NewValue::Bytes(b"v"), Expiry::Clear, 0).is_none()));
    let mut kept = Vec::new();
    let drained = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        db.drain_some(usize::MAX, &mut |entry| {
            kept.push(entry);
            assert!(kept.len() < count / 3);
        })
    }));
    assert!(drained.is_err());
    db.for_each(|key, _, _| kept.push(OwnedEntry::new(key, NewValue::Integer(0), None)));
    let names: std::collections::BTreeSet<_> = kept.iter().map(|entry| entry.key().to_vec()).collect();
    assert_eq!((names.len(), db.len()), (count, count - count / 3));
    assert!(db.drain_some(usize::MAX, &mut drop));
}
