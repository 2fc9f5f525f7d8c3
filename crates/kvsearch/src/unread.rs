//! The keys that an index lacks because their values are in the tier. A query reads them before it uses the index, and fails while
//! one of them is unreadable. So the feed never waits for the disk, and no result silently lacks a key.

use crate::budget::Budget;
use kvshard::Shard;
use kvshard::keyspace::Value;
use std::collections::BTreeSet;

#[derive(Default)]
pub(crate) struct Unread(BTreeSet<Box<[u8]>>);

/// A key that was read, with its value and expiry unless it has expired.
pub(crate) type Read<'s> = (Box<[u8]>, Option<(Value<'s>, Option<i64>)>);

impl Unread {
    pub(crate) fn insert(&mut self, key: &[u8]) {
        self.0.insert(key.into());
    }

    #[inline]
    pub(crate) fn remove(&mut self, key: &[u8]) {
        if !self.0.is_empty() {
            self.0.remove(key);
        }
    }

    /// Takes a key out. `None`: there is none, or the budget is spent. A read that is under way or has failed spends all of it.
    pub(crate) fn next<'s>(&mut self, shard: &'s Shard, db: usize, now: i64, budget: &mut Budget) -> Option<Read<'s>> {
        let key = self.0.first().filter(|_| !budget.is_spent())?;
        if !shard.is_at_hand(db, key, now) {
            budget.await_reads(shard, db, now, self.0.iter().skip(1).map(|key| &**key));
            return None;
        }
        let entry = shard.living(db, key, now).map(|(value, expiry)| Some((shard.readable(key, value)?, expiry)));
        budget.spend_on_reads(shard);
        if matches!(entry, Some(None)) {
            *budget = Budget(0);
            return None;
        }
        Some((self.0.pop_first()?, entry.flatten()))
    }
}
