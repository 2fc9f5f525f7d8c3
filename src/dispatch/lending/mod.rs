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
//! If one shard refuses, the operation returns the other shards' grants and later asks all shards again, with the same ticket.
//!
//! Three kinds of work go this way, and a [`Grant`] and a [`Release`] say which: entries are lent to a scratch shard (`operation`), whole
//! shards are lent, or nothing is lent and each shard runs its own share under its locks (`apart`).
//!
//! Each side is a state machine that is independent of message transport and of entries: [`Borrower`](borrower::Borrower)
//! collects the shards' answers, and [`Locks`](locks::Locks) decides which operation gets which lock. `model` runs both through
//! every interleaving of a few operations.

pub mod apart;
pub mod asleep;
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
use kvshard::keyspace::{ClientId, KeyName, OwnedEntry};
use kvshard::shard::Change;
use std::sync::Arc;

/// Key names, sorted and without duplicates.
pub type Keys = Arc<[KeyName]>;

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
    /// Whether the shard also lends the keys' entries; otherwise it only locks the keys.
    pub lends: bool,
    /// The shard is also to say whether a key that this client watches has changed.
    pub check_watch: Option<ClientId>,
}

/// A shard has locked what the operation needs of it, until the operation's [`Release`].
pub struct Grant {
    pub operation: OperationId,
    pub shard_id: usize,
    pub lent: Lent,
    /// Last moment before any key that the client watches on this shard expires, milliseconds since 1970; `i64::MIN`: a watched
    /// key has changed. A deadline is needed because the transaction may start after the grant is sent, and would then see the
    /// key as expired.
    pub watch_holds_until: i64,
    /// Length of the shard's log segment at the time of the grant, including unwritten data, bytes. 0 if nothing is lent.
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
    /// The keys are locked, but their entries stay in the shard.
    Locks,
}

/// Returns lent data to a shard and unlocks it, when an operation has ended or has to retry.
pub struct Release {
    /// The ticket of the [`LockRequest`].
    pub ticket: u64,
    pub returned: Returned,
    /// The operation's effects, if this shard has to log them.
    pub logged: Option<Arc<LoggedOperation>>,
    /// The operation to notify once this shard has sent its invalidations and its log is durable.
    pub confirm: Option<OperationId>,
    /// The client whose watches the shard has to clear.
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
        /// Reads and changes of these keys, for CLIENT TRACKING. Empty if no client uses tracking.
        notes: Vec<Note>,
        /// A client that waits for keys of this shard from now on.
        wait: Option<KeysAwaited>,
    },
    Shard {
        shard: Box<Shard>,
        /// Number of the last save (before shutdown) during which the shard stays claimed. `None`: the shard is unlocked.
        freeze: Option<u32>,
        /// Switches the shard's log to a new segment, or off. `None`: no change.
        log_switch: Option<LogSwitch>,
    },
    Locks {
        keys: Keys,
        /// The share that the shard runs before it unlocks the keys. `None`: the operation was cancelled, or has to retry.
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
pub type KeysAwaited = (Arc<Waiter>, Vec<KeyName>);

impl Release {
    /// Gives back what was lent, after an operation that has done nothing.
    pub fn new(ticket: u64, returned: Returned) -> Self {
        Release { ticket, returned, logged: None, confirm: None, unwatch: None }
    }
}
