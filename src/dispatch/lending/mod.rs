//! How cores lend each other entries, so that work on keys of several shards runs in one place.
//!
//! Two sides talk: an *operation*, on the core whose client wants it, and the *shards* whose keys it needs, each on its core.
//!
//! ```text
//! operation                              each shard
//!     | ------- LockRequest -------------> |  grants, lets the operation wait, or refuses: `locks`
//!     | <------ Grant, or a refusal ------ |  commands on the locked keys wait from here on
//!     |  all have granted: runs            |
//!     | ------- Release -----------------> |  takes everything back and runs what has waited: `lender`
//! ```
//!
//! If one shard refuses, the operation gives back what the others have granted and asks all of them again, later, as old as it was.
//!
//! Three kinds of work go this way, and a [`Grant`] and a [`Release`] say which: entries are lent to a scratch shard (`operation`), whole
//! shards are lent, or nothing is lent and each shard runs its own share under its locks (`apart`).
//!
//! Each side is a state machine that knows neither messages' ways nor entries: [`Borrower`](borrower::Borrower) collects the shards' answers, and
//! [`Locks`](locks::Locks) decides who gets what. `model` takes both through every interleaving of a few operations.

pub mod apart;
mod borrower;
mod lender;
pub mod locks;
#[cfg(test)]
mod model;
pub mod operation;
pub mod program;

use super::log::LoggedOperation;
use super::mesh::OperationId;
use crate::exchange::durability::Segment;
use apart::Share;
use kvshard::Shard;
use kvshard::keyspace::journal::Journal;
use kvshard::keyspace::tracking::Note;
use kvshard::keyspace::waiters::{DbKey, LentWaiters, Waiter};
use kvshard::keyspace::{ClientId, OwnedEntry};
use kvshard::shard::Change;
use std::sync::Arc;

/// Names of keys, sorted and each once.
pub type Keys = Arc<[Box<[u8]>]>;

/// An entry on its way between shards, with its database.
pub type MovedEntry = (usize, OwnedEntry);

/// What an operation needs of one shard.
#[derive(Clone, Debug)]
pub enum Scope {
    /// These keys, in one database or (`None`) in all.
    Keys { keys: Keys, db: Option<usize> },
    /// The shard itself.
    Shard,
}

impl Scope {
    /// The keys of an operation that needs no whole shards.
    fn into_keys(self) -> Keys {
        match self {
            Scope::Keys { keys, .. } => keys,
            Scope::Shard => unreachable!("asked of an operation on keys"),
        }
    }
}

#[cfg_attr(test, derive(Clone))]
pub struct LockRequest {
    pub from: OperationId,
    /// The operation's age: the smaller, the older.
    pub ticket: u64,
    pub scope: Scope,
    /// The entries of the keys are wanted, too; otherwise they stay in their shard.
    pub lends: bool,
    /// The shard is also to say whether a key that this client watches has changed.
    pub check_watch: Option<ClientId>,
}

/// A shard has locked what the operation needs of it, until the operation's [`Release`].
pub struct Grant {
    pub operation: OperationId,
    pub shard_id: usize,
    pub lent: Lent,
    /// The last moment at which no key that the client watches on this shard has expired, milliseconds since 1970; `i64::MIN`: one has changed.
    /// The transaction may begin later than this is sent, and would see that the key is gone.
    pub watch_holds_until: i64,
    /// Length of the shard's segment of the log when it granted this, with what was not written yet, bytes. 0 if nothing is lent.
    pub log_bytes: u64,
}

/// What an operation holds of a shard.
pub enum Lent {
    Entries {
        /// Of the locked keys, those that exist.
        entries: Vec<MovedEntry>,
        /// The clients that wait for the locked keys.
        waiters: Vec<LentWaiters>,
        journals: Vec<(DbKey, Journal)>,
    },
    Shard(Box<Shard>),
    /// The keys are locked, and their entries are where they were.
    Locks,
}

/// An operation has ended, or has to ask anew: a shard gets back what it has lent, and unlocks it.
pub struct Release {
    /// That of the [`LockRequest`].
    pub ticket: u64,
    pub returned: Returned,
    /// What the operation has done, if this shard is to log it.
    pub logged: Option<Arc<LoggedOperation>>,
    /// The operation that is to hear when this shard's log is durable.
    pub confirm: Option<OperationId>,
    /// This client watches nothing any more.
    pub unwatch: Option<ClientId>,
}

/// What comes back to a shard.
pub enum Returned {
    Entries {
        keys: Keys,
        entries: Vec<MovedEntry>,
        journals: Vec<(DbKey, Journal)>,
        /// Keys that were changed, with their databases, in the order of their first change.
        changed: Vec<Change>,
        /// What clients that cache have read and what was changed of it. Empty if there are none.
        notes: Vec<Note>,
        /// A client that waits for keys of this shard from now on.
        wait: Option<KeysAwaited>,
    },
    Shard {
        shard: Box<Shard>,
        /// The shard stays claimed during the last save of this number.
        freeze: Option<u32>,
        /// The shard's log goes on in a new segment, or not at all. `None`: as before.
        log_switch: Option<LogSwitch>,
    },
    Locks {
        keys: Keys,
        /// What the shard is to run before it unlocks the keys. `None`: the operation was called off, or has to ask anew.
        share: Option<Share>,
    },
}

impl Returned {
    /// Entries that nobody has read or changed.
    pub fn untouched(keys: Keys, entries: Vec<MovedEntry>, journals: Vec<(DbKey, Journal)>) -> Returned {
        Returned::Entries { keys, entries, journals, changed: Vec::new(), notes: Vec::new(), wait: None }
    }
}

/// Where a shard's effects are logged from now on.
pub enum LogSwitch {
    To(Box<Segment>),
    Off,
}

/// A blocked client, and the keys of one shard that it waits for.
pub type KeysAwaited = (Arc<Waiter>, Vec<Box<[u8]>>);

impl Release {
    /// Gives back what was lent, after an operation that has done nothing.
    pub fn new(ticket: u64, returned: Returned) -> Self {
        Release { ticket, returned, logged: None, confirm: None, unwatch: None }
    }
}
