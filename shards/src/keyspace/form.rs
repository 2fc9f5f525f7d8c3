//! The forms of values that Redis 7.0 cannot read. They decide the version of an RDB file, and what the log says about it.

use crate::codec::rdb::{PRODUCERS_VERSION, RELEASED_VERSION, TIMED_SET_VERSION, TIMED_VERSION};
use crate::types::Identity;
use std::cmp::Ordering;

/// Bytes of a key that the log shows.
const SHOWN_BYTES_MAX: usize = 128;

/// A value form that Redis 7.0 cannot read, in files or as commands. Forms are ordered by their RDB versions, oldest first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NewerForm {
    TimedHash,
    ProducedStream,
    ReleasedEntries,
    /// See [`Dialect::needs_shortest_backlen`](crate::codec::rdb::Dialect::needs_shortest_backlen).
    ShortestBacklen,
    TimedSet,
    Extension(&'static Identity),
}

impl NewerForm {
    /// The first RDB version that supports this form.
    pub fn file_version(self) -> u16 {
        match self {
            NewerForm::TimedHash => TIMED_VERSION,
            NewerForm::ProducedStream => PRODUCERS_VERSION,
            NewerForm::ReleasedEntries | NewerForm::ShortestBacklen => RELEASED_VERSION,
            NewerForm::TimedSet => TIMED_SET_VERSION,
            NewerForm::Extension(identity) => identity.rdb_version,
        }
    }

    /// Log text that names the key if it is known, its form, and the Redis version needed to read it.
    pub fn describe(self, db: usize, key: Option<&[u8]>) -> String {
        let what = match self {
            NewerForm::TimedHash => "a hash with fields that expire, which needs Redis 7.4 or Valkey 9",
            NewerForm::ProducedStream => "a stream with idempotent producers, which needs Redis 8.6",
            NewerForm::ReleasedEntries => "a stream with entries that XNACK has released, which needs Redis 8.8",
            NewerForm::ShortestBacklen => {
                "a stream with a string that Redis 8.8 stores in another way; for Redis up to 8.6, set rdb-dialect redis-8.6"
            }
            NewerForm::TimedSet => "a set with members that expire, which needs Redis 8.12",
            NewerForm::Extension(identity) => identity.requirement,
        };
        match key {
            Some(key) => format!("key '{}' of DB {db} is {what}", key[..key.len().min(SHOWN_BYTES_MAX)].escape_ascii()),
            None => format!("a key of DB {db} is {what}"),
        }
    }

    fn identity(self) -> Option<&'static Identity> {
        if let NewerForm::Extension(identity) = self { Some(identity) } else { None }
    }
}

impl PartialOrd for NewerForm {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for NewerForm {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.file_version(), self.identity()).cmp(&(other.file_version(), other.identity()))
    }
}
