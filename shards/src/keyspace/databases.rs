//! Changes of whole databases: flushing and exchanging them, and what that means to watching, blocked and caching clients.

use super::Db;
use super::feed::FeedEvent;
use super::waiters::Awaited;
use crate::shard::Shard;

impl Shard {
    /// Empties a database, and signals the change to clients that watch its keys. Returns how many keys it had.
    pub fn flush(&mut self, db: usize) -> usize {
        self.feed_databases(FeedEvent::Flushed { db });
        let emptied = self.dbs[db].replace_by_empty();
        self.export.iter_mut().for_each(|export| export.is_flushed = true);
        let hasher = &self.hasher;
        // A key that had expired before it was watched has not changed by being removed.
        self.watch.changed_in(db, |key, was_expired| !std::mem::take(was_expired) && emptied.contains(&hasher.key(key)));
        self.tracking.flushed();
        self.waiters.emptied(db);
        let removed = emptied.len();
        self.discard_db(emptied);
        removed
    }

    /// Empties all databases; returns how many keys they had.
    pub fn flush_all(&mut self) -> usize {
        (0..self.dbs.len()).map(|db| self.flush(db)).sum()
    }

    /// Exchanges two databases. The databases that clients have selected keep their numbers. Transactions that watch a key that
    /// exists before or after are broken, and clients that are blocked on keys with elements can now be served.
    pub(crate) fn swap_dbs(&mut self, first: usize, second: usize, now: i64) {
        for (db, other) in [(first, second), (second, first)] {
            let (before, after): (&Db, &Db) = (&self.dbs[db], &self.dbs[other]);
            let hasher = &self.hasher;
            self.watch.changed_in(db, |key, was_expired| {
                let key = hasher.key(key);
                let present_after = after.expiry(&key);
                let expired_after = present_after.is_some_and(|expiry| expiry.is_some_and(|at_ms| now > at_ms));
                if *was_expired {
                    *was_expired = present_after.is_some();
                    present_after.is_some() && !expired_after
                } else if before.contains(&key) {
                    true
                } else {
                    // If the key did not exist and is now an expired one, that is no change, nor is its later removal.
                    *was_expired = expired_after;
                    present_after.is_some() && !expired_after
                }
            });
        }
        self.feed_databases(FeedEvent::Swapped { first, second });
        self.dbs.swap(first, second);
        self.tracking.flushed();
        for db in [first, second] {
            for name in self.waiters.keys_in(db) {
                self.waiters.changed(db, &name);
                let Some(awaited) = self.dbs[db].value(&self.hasher.key(&name)).and_then(Awaited::popped_from) else { continue };
                self.waiters.filled(db, &name, awaited);
            }
        }
    }
}
