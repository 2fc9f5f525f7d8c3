//! Merges a node's shards into the first one, and splits that again.
//!
//! No entry moves or is read: a merged database consists of its homes' tables. Hashes and cursors stay valid. The cost grows only
//! with the keys that clients watch, wait for or cache. The feed reports nothing, so the caller moves the followers.

use super::db::Db;
use super::slot::SlotId;
use super::tracking::Tracking;
use super::waiters::Waiters;
use super::watch::Watch;
use crate::shard::Shard;
use std::mem::{replace, take};

impl Shard {
    /// Whether the shard has no work under way that depends on which keys it has, and nothing for its core to pass on.
    pub fn is_at_rest(&self) -> bool {
        let is_copying = self.is_cutting() || self.export.is_some() || self.beside.is_some();
        let has_news = self.has_events() || self.tracking.has_news() || self.waiters.has_ready();
        !is_copying && !has_news && self.effects.is_empty()
    }
}

/// Gives the first shard all keys. `shards`: all of a node, split and at rest.
pub fn merge(shards: &mut [&mut Shard]) {
    for number in 0..shards[0].dbs.len() {
        let parts = shards.iter_mut().map(|shard| take_db(shard, number)).collect();
        shards[0].dbs[number] = Db::merge(parts);
    }
    move_clients(shards, true);
}

/// Returns each key to its home. `shards`: all of a node, merged and at rest.
pub fn split(shards: &mut [&mut Shard]) {
    for number in 0..shards[0].dbs.len() {
        let parts = take_db(shards[0], number).split();
        for (shard, part) in shards.iter_mut().zip(parts) {
            assert!(replace(&mut shard.dbs[number], part).is_empty(), "only the first shard had keys");
        }
    }
    move_clients(shards, false);
}

fn take_db(shard: &mut Shard, number: usize) -> Db {
    replace(&mut shard.dbs[number], Db::new(shard.hasher.clone()))
}

/// Lets the clients that watch, wait for or cache a key follow it.
fn move_clients(shards: &mut [&mut Shard], is_merged: bool) {
    for shard in shards.iter_mut() {
        assert!(shard.is_at_rest() && shard.hasher.is_merged() != is_merged);
        shard.hasher.set_merged(is_merged);
        shard.pool = Default::default();
    }
    let hasher = shards[0].hasher.clone();
    let owner = |key: &[u8]| hasher.shard_of(SlotId::of_key(key)).index();
    let mut watches: Vec<Watch> = shards.iter().map(|_| Watch::default()).collect();
    let mut waiters: Vec<Waiters> = shards.iter().map(|_| Waiters::default()).collect();
    for shard in shards.iter_mut() {
        take(&mut shard.watch).distribute(&mut watches, owner);
        take(&mut shard.waiters).distribute(&mut waiters, owner);
    }
    for ((shard, watch), waiters) in shards.iter_mut().zip(watches).zip(waiters) {
        shard.watch = watch;
        shard.waiters = waiters;
    }
    let mut trackings: Vec<_> = shards.iter_mut().map(|shard| &mut shard.tracking).collect();
    Tracking::redistribute(&mut trackings, &hasher, owner);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::{Expiry, KeyHasher, NewValue};
    use crate::miri;
    use crate::table::Cursor;

    fn set(shards: &mut [&mut Shard], number: usize) {
        let name = format!("key:{number}");
        let key = shards[0].hasher.key(name.as_bytes());
        let expiry = if number.is_multiple_of(3) { Expiry::At(9) } else { Expiry::Clear };
        let owner = shards[0].hasher.shard_of(key.slot);
        assert!(shards[owner].dbs[0].set(&key, NewValue::Integer(1), expiry, 0).is_none());
    }

    #[test]
    fn keys_that_come_and_go_while_merged_are_at_home_after_a_split() {
        for homes in [2, 3, 8] {
            let hasher = KeyHasher::new([1, 2, 3, 4], homes);
            let mut shards: Vec<_> = (0..homes).map(|_| Shard::new(hasher.clone(), 2, Default::default(), 1)).collect();
            let mut shards: Vec<_> = shards.iter_mut().collect();
            let count = miri::size(9000, 9);
            (0..count).for_each(|number| set(&mut shards, number));
            merge(&mut shards);
            for name in (0..count).map(|number| format!("key:{number}")) {
                assert!(shards[0].dbs[0].take(&hasher.key(name.as_bytes())).is_some());
            }
            (count..3 * count).for_each(|number| set(&mut shards, number));
            shards[0].flush(1);
            assert_eq!(shards[0].tracking.take_news().len(), 1);
            shards[0].dbs[0].check_invariants();
            let mut slots = Vec::new();
            let mut cursor = Some(Cursor::START);
            while let Some(from) = cursor {
                cursor = shards[0].dbs[0].scan(from, 10, &mut |entry| slots.push(SlotId::of_key(entry.key())));
            }
            assert_eq!(slots.len(), 2 * count);
            slots.sort_unstable();
            let counts: Vec<_> = slots.chunk_by(PartialEq::eq).map(<[_]>::len).collect();
            slots.dedup();
            assert_eq!(shards[0].count_in_slots(&slots), counts);
            split(&mut shards);
            for (home, shard) in shards.iter().enumerate() {
                shard.dbs[0].check_invariants();
                shard.dbs[0].for_each(|key, _, _| assert_eq!(hasher.shard_of(SlotId::of_key(key)).index(), home));
            }
            assert_eq!(shards.iter().map(|shard| shard.key_count()).sum::<usize>(), 2 * count);
        }
    }
}
