//! The most used keys among a core's samples, in a table of a fixed size (Space-Saving, by Metwally, Agrawal and El Abbadi).
//!
//! A new key replaces the key with the lowest rank, and inherits that rank. So a key with more than a 64th of all uses is never
//! missed, and no key's own count is too high.

use crate::observe::clock::SteadyMs;
use kvshard::keyspace::census::ShortName;
use kvshard::keyspace::slot::SlotId;

const KEYS_MAX: usize = 64;

#[derive(Clone)]
pub(crate) struct TopKeys {
    keys: Vec<TopKey>,
    /// The uses of all keys, including the keys that are not in the table.
    uses: u64,
    /// Milliseconds since 1970.
    began_ms: SteadyMs,
}

#[derive(Clone, Copy)]
pub(crate) struct TopKey {
    pub name: ShortName,
    pub slot: SlotId,
    /// The last sample's.
    pub command: &'static str,
    /// The key's samples, and the uses that they stand for.
    pub samples: u64,
    pub uses: u64,
    rank: u64,
}

impl TopKeys {
    pub(super) fn new(now: SteadyMs) -> TopKeys {
        TopKeys { keys: Vec::with_capacity(KEYS_MAX), uses: 0, began_ms: now }
    }

    pub(super) fn restart(&mut self, now: SteadyMs) {
        self.keys.clear();
        self.uses = 0;
        self.began_ms = now;
    }

    pub(super) fn add(&mut self, key: &[u8], command: &'static str, uses: u64) {
        self.uses += uses;
        let new = TopKey { name: ShortName::of(key), slot: SlotId::of_key(key), command, samples: 1, uses, rank: uses };
        if let Some(old) = self.keys.iter_mut().find(|old| old.slot == new.slot && old.name == new.name) {
            old.add(&new);
        } else if self.keys.len() < KEYS_MAX {
            self.keys.push(new);
        } else if let Some(lowest) = self.keys.iter_mut().min_by_key(|old| old.rank) {
            *lowest = TopKey { rank: lowest.rank + uses, ..new };
        }
    }

    /// The sum of several tables, with the most used key first.
    pub(crate) fn joined(tables: impl Iterator<Item = TopKeys>, now: SteadyMs) -> TopKeys {
        let mut all = TopKeys::new(now);
        for table in tables {
            all.keys.extend(table.keys);
            all.uses += table.uses;
            all.began_ms = all.began_ms.min(table.began_ms);
        }
        all.keys.sort_by_key(|key| (key.slot.0, key.name));
        all.keys.dedup_by(|later, first| {
            let is_same = later.slot == first.slot && later.name == first.name;
            if is_same {
                first.add(later);
            }
            is_same
        });
        all.keys.sort_by_key(|key| std::cmp::Reverse(key.uses));
        all
    }

    pub(crate) fn keys(&self) -> &[TopKey] {
        &self.keys
    }

    pub(crate) fn uses(&self) -> u64 {
        self.uses
    }

    pub(crate) fn age_ms(&self, now: SteadyMs) -> u64 {
        (now - self.began_ms).max(0) as u64
    }
}

impl TopKey {
    fn add(&mut self, other: &TopKey) {
        self.command = other.command;
        self.samples += other.samples;
        self.uses += other.uses;
        self.rank += other.rank;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_gets_hot_late_is_found_among_many() {
        let mut table = TopKeys::new(SteadyMs(0));
        for number in 0..10_000 {
            table.add(number.to_string().as_bytes(), "get", 3);
            if number >= 5000 && number % 10 == 0 {
                table.add(b"hot", "incr", 3);
            }
        }
        assert_eq!(table.keys().len(), KEYS_MAX);
        let all = TopKeys::joined([table.clone(), table].into_iter(), SteadyMs(9));
        let first = all.keys()[0];
        assert_eq!((first.name.bytes(), first.command, first.uses, all.uses()), (&b"hot"[..], "incr", 3000, 63_000));
    }
}
