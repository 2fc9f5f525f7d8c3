//! What takes a shard's memory: its keys by prefix and by type, and the largest ones.
//!
//! A walk counts them in slices, so no command pays for it. It goes by hash slots, and through all databases at once. The keys that
//! it has seen at any moment are thus a sample of all, from which it estimates the whole. It reads no value from the tier.

mod name;
mod prefixes;

pub use name::ShortName;
pub use prefixes::{Prefixes, Tally};

use crate::shard::Shard;
use crate::table::Cursor;
use std::collections::BTreeMap;

const LARGEST_KEYS: usize = 10;
/// Keys of one step. A slice ends only between steps.
const STEP_KEYS: usize = 64;
/// Adding up the pages of a value with so many elements takes about as long as counting a key.
const ELEMENTS_A_KEY: usize = 1024;

#[derive(Clone, Default)]
pub struct Census {
    /// How many keys were looked at. If that is not all, the tallies are estimates.
    pub seen_keys: u64,
    pub prefixes: Prefixes,
    /// By the name that TYPE gives.
    pub types: BTreeMap<&'static str, Tally>,
    /// Of the keys seen; the largest is first.
    pub largest: Vec<LargeKey>,
}

#[derive(Clone, Copy)]
pub struct LargeKey {
    pub name: ShortName,
    pub db: usize,
    pub type_name: &'static str,
    /// Its bytes are those of MEMORY USAGE.
    pub tally: Tally,
}

/// As with SCAN, a key that is added or removed meanwhile may or may not be counted.
pub struct CensusWalk {
    /// The databases that are left.
    cursors: Vec<DatabaseCursor>,
    /// Its tallies lack the largest keys, which are no sample of others.
    seen: Census,
}

struct DatabaseCursor {
    db: usize,
    cursor: Cursor,
    seen_keys: usize,
    /// Bytes of the table for each key.
    table_share: usize,
}

impl Census {
    pub fn total(&self) -> Tally {
        let mut total = Tally::default();
        self.types.values().for_each(|tally| total.add(*tally));
        total
    }

    /// Adds the keys of another shard.
    pub fn merge(&mut self, other: &Census) {
        self.seen_keys += other.seen_keys;
        self.prefixes.merge(&other.prefixes);
        other.types.iter().for_each(|(name, tally)| self.types.entry(name).or_default().add(*tally));
        for key in &other.largest {
            self.rank(*key);
        }
    }

    /// Returns the key that has left the largest ones.
    fn rank(&mut self, key: LargeKey) -> Option<LargeKey> {
        self.largest.retain(|other| other.name != key.name || other.db != key.db || key.name.is_cut());
        let position = self.largest.partition_point(|other| other.tally.bytes >= key.tally.bytes);
        self.largest.insert(position, key);
        (self.largest.len() > LARGEST_KEYS).then(|| self.largest.remove(LARGEST_KEYS))
    }

    fn count(&mut self, key: &[u8], type_name: &'static str, tally: Tally) {
        self.prefixes.count(key, tally);
        self.types.entry(type_name).or_default().add(tally);
    }
}

impl CensusWalk {
    pub fn begin(shard: &Shard) -> CensusWalk {
        let used = shard.dbs.iter().enumerate().filter(|(_, db)| !db.is_empty());
        let cursors = used.map(|(index, db)| DatabaseCursor {
            db: index,
            cursor: Cursor::START,
            seen_keys: 0,
            table_share: db.table_bytes().div_ceil(db.len()),
        });
        CensusWalk { cursors: cursors.collect(), seen: Census::default() }
    }

    pub fn has_ended(&self) -> bool {
        self.cursors.is_empty()
    }

    /// Counts about `keys` keys, or fewer large ones.
    pub fn advance(&mut self, shard: &Shard, keys: usize) {
        let mut work = 0;
        while work < keys {
            let progress = |at: &DatabaseCursor| (at.seen_keys << 20) / shard.dbs[at.db].len().max(1);
            let Some((index, at)) = self.cursors.iter_mut().enumerate().min_by_key(|(_, at)| progress(at)) else { return };
            let db = &shard.dbs[at.db];
            let seen = &mut self.seen;
            let next = db.scan(at.cursor, STEP_KEYS, &mut |entry| {
                let value = entry.value();
                let type_name = value.type_name();
                let bytes = (entry.bytes() + value.heap_bytes() + at.table_share) as u64;
                let tally = Tally { keys: 1, bytes, persistent_bytes: if entry.has_expiry() { 0 } else { bytes } };
                work += value.weight() / ELEMENTS_A_KEY;
                at.seen_keys += 1;
                seen.seen_keys += 1;
                if seen.largest.get(LARGEST_KEYS - 1).is_some_and(|last| last.tally.bytes >= bytes) {
                    seen.count(entry.key(), type_name, tally);
                } else if let Some(left) = seen.rank(LargeKey { name: ShortName::of(entry.key()), db: at.db, type_name, tally }) {
                    seen.count(left.name.bytes(), left.type_name, left.tally);
                }
            });
            work += STEP_KEYS;
            match next {
                Some(next) => at.cursor = next,
                None => _ = self.cursors.swap_remove(index),
            }
        }
    }

    /// What the walk has found. Before its end, that is an estimate for a shard with `all_keys` keys.
    pub fn census(&self, all_keys: u64) -> Census {
        let mut census = self.seen.clone();
        if !self.has_ended() {
            let factor = all_keys.saturating_sub(census.largest.len() as u64) as f64 / census.total().keys.max(1) as f64;
            census.prefixes.scale(factor);
            census.types.values_mut().for_each(|tally| tally.scale(factor));
        }
        self.seen.largest.iter().for_each(|key| census.count(key.name.bytes(), key.type_name, key.tally));
        census
    }
}
