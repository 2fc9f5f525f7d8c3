//! The keys of a shard: entries, databases, expiry, eviction, scanning, the feed of changes, and which clients are blocked on a
//! key or watch it.

pub mod access;
pub mod census;
pub mod compression;
pub mod cut;
mod databases;
pub mod db;
mod defrag;
pub mod dictionaries;
pub mod entry;
pub mod evict;
pub mod expire;
pub mod expire_fields;
pub mod export;
pub mod feed;
pub mod fetch;
pub mod fetcher;
mod form;
mod hasher;
pub mod journal;
pub mod layout;
pub mod links;
pub mod load;
pub(crate) mod long_record;
pub mod owed;
pub(crate) mod pool;
mod shard_id;
pub mod sizes;
pub mod slot;
pub mod spill;
pub mod tracking;
mod view;
pub mod waiters;
pub mod walk;
pub mod watch;

pub use db::{Db, Expiry, Key, KeyHasher};
pub use entry::OwnedEntry;
pub use form::NewerForm;
pub use shard_id::ShardId;
pub use view::{IntegerMut, NewValue, Value, ValueMut};
pub use watch::ClientId;

/// A short-lived copy of a key's name; most names need no allocation. `from_slice` is faster than `from` and `clone`.
pub type KeyName = smallvec::SmallVec<u8, 40>;

/// Whether a key is locked: the shard does not remove it by itself.
pub type IsLocked<'a> = &'a dyn Fn(&[u8]) -> bool;

/// For shards of which no key is locked.
pub fn unlocked(_: &[u8]) -> bool {
    false
}
