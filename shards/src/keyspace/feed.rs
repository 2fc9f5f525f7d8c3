//! The feed of changes: all that happens to a shard's keys, in order, for a follower such as a search index.
//!
//! A follower that applies each event to a copy has the shard's keys, values and expiries whenever no command is running. The
//! feed covers commands, expiry of keys and fields, eviction, removed slots, loading, flushes, swaps and a script's rollback.
//!
//! - An event carries the key's state, not the operation. It may repeat what the follower knows already.
//! - A command's keys are reported when the command has ended, as a handler may report a change before it has completed it.
//! - Entry transfer is no change. The follower of a key's own shard hears of the key when the entry is back, if it was changed.
//! - A stored value is not read. If the key's last event was a write, the value is the same as then.
//! - An expired key counts as present until the shard removes it. Access clocks are not reported.
//! - While a second data set is loaded, its databases have the numbers behind the last one. They are then swapped with the
//!   databases of the clients and flushed, or only flushed.
//!
//! Cost without a follower: a test of one pointer for each command and each changed key. With one: a copy of the name and a lookup
//! for each changed key.

use super::KeyName;
use super::db::Db;
use super::view::Value;
use kvheap::Account;
use std::any::Any;

/// A change of a shard's keys.
#[derive(Clone, Copy)]
pub enum FeedEvent<'a> {
    /// The key exists, with this value and expiry (milliseconds since 1970).
    Written { db: usize, key: &'a [u8], value: Value<'a>, expiry: Option<i64> },
    /// The key does not exist.
    Removed { db: usize, key: &'a [u8] },
    /// The database is empty.
    Flushed { db: usize },
    /// The two databases have exchanged their keys.
    Swapped { first: usize, second: usize },
}

/// Receives the events, on the thread that holds the shard at the time.
pub trait Follower: Any + Send {
    fn follow(&mut self, event: FeedEvent<'_>);
}

#[cfg(test)]
impl<F: FnMut(FeedEvent<'_>) + Send + 'static> Follower for F {
    fn follow(&mut self, event: FeedEvent<'_>) {
        self(event);
    }
}

/// The feed of a shard that has a follower.
pub(crate) struct Feed {
    pub(crate) follower: Box<dyn Follower>,
    is_in_command: bool,
    /// The keys that the running command has changed, with their databases.
    pending: Vec<(usize, KeyName)>,
}

impl Feed {
    pub(crate) fn new(follower: Box<dyn Follower>) -> Feed {
        Feed { follower, is_in_command: false, pending: Vec::new() }
    }

    /// Holds back the events of keys until [`Feed::end_command`].
    pub(crate) fn begin_command(&mut self) {
        self.is_in_command = true;
    }

    #[inline(never)]
    pub(crate) fn end_command(&mut self, dbs: &[Db]) {
        self.is_in_command = false;
        self.publish_pending(dbs);
    }

    /// Reports a key of `db`, which has the number `number`.
    #[inline(never)]
    pub(crate) fn key_changed(&mut self, number: usize, db: &Db, key: &[u8]) {
        if !self.is_in_command {
            self.publish_key(number, db, key);
        } else if self.pending.last().is_none_or(|(last_number, last_key)| (*last_number, &**last_key) != (number, key)) {
            self.pending.push((number, KeyName::from(key)));
        }
    }

    /// Reports a key that a rollback has restored.
    pub(crate) fn key_restored(&mut self, number: usize, db: &Db, key: &[u8]) {
        self.forget_if_stored(number, db, key);
        self.key_changed(number, db, key);
    }

    /// Call this before a key is reported whose stored value may differ from the one that the follower has seen last.
    pub(crate) fn forget_if_stored(&mut self, number: usize, db: &Db, key: &[u8]) {
        if matches!(db.value(&db.hasher().key(key)), Some(Value::Stored(_))) {
            Account::Data.within(|| self.follower.follow(FeedEvent::Removed { db: number, key }));
        }
    }

    /// Reports a change of whole databases. To be called before `dbs` change, so that pending keys are found where they were.
    pub(crate) fn before_databases_change(&mut self, dbs: &[Db], event: FeedEvent<'_>) {
        let _account = Account::Data.enter();
        self.publish_pending(dbs);
        self.follower.follow(event);
    }

    fn publish_pending(&mut self, dbs: &[Db]) {
        for (number, key) in std::mem::take(&mut self.pending) {
            self.publish_key(number, &dbs[number], &key);
        }
    }

    fn publish_key(&mut self, number: usize, db: &Db, key: &[u8]) {
        let _account = Account::Data.enter();
        let Some(entry) = db.find(&db.hasher().key(key)) else {
            return self.follower.follow(FeedEvent::Removed { db: number, key });
        };
        self.follower.follow(FeedEvent::Written { db: number, key, value: entry.value(), expiry: entry.expiry() });
    }
}
