//! Transactions: commands, MULTI blocks and scripts whose keys are on several shards. `docs/design/transactions.md` has the model.
//!
//! The core of the client coordinates a transaction, and each shard that it needs is a participant. The coordinator collects the
//! transactions of a turn in [groups](group), and posts one message per group to each participant. Posting fixes the order of the
//! transactions for all shards ([`mesh`](crate::dispatch::mesh)), and each shard's [`locks`] keep that order for each key.
//!
//! ```text
//! pieces: the work goes to the data                     lending: the data comes to the work
//!
//! coordinator              participant                  coordinator              participant
//!   `split` ── Pieces ───▶ runs them: `pieces`            │ ──── Acquire ──────▶ locks the keys
//!   `merge` ◀── Pieces ─── replies                        │ ◀──── Grant ──────── entries, or the whole shard
//!  `commit` ── Release ──▶ only if writes of several    `run`s the `block`
//!                          shards are logged            `commit` ── Release ───▶ takes them back
//! ```

pub mod block;
pub mod commit;
pub mod effects;
pub mod group;
pub mod large_move;
pub mod lending;
pub mod locks;
pub mod long_value;
mod merge;
#[cfg(test)]
mod model;
pub mod operations;
pub mod participant;
pub mod pause;
pub mod pieces;
mod run;
pub mod split;
#[cfg(test)]
mod tests;
mod whole;

use crate::dispatch::mesh::message::OperationId;
use crate::exchange::durability::Segment;
use effects::LogRecord;
use kvshard::keyspace::journal::Journal;
use kvshard::keyspace::tracking::Note;
use kvshard::keyspace::waiters::{DbKey, LentWaiters, Waiter};
use kvshard::keyspace::{ClientId, KeyName, OwnedEntry};
use kvshard::shard::Change;
use kvshard::{Shard, ShardId};
use locks::Ticket;
use std::sync::Arc;

/// Key names without duplicates.
pub type Keys = Arc<[KeyName]>;

/// An entry on its way between shards, with its database.
pub type MovedEntry = (usize, OwnedEntry);

/// What a transaction borrows from one shard.
#[derive(Clone, Debug)]
pub enum Scope {
    /// These keys, in one database or (`None`) in all.
    Keys { keys: Keys, db: Option<usize> },
    /// The shard itself.
    Shard,
}

/// Asks a shard to lock keys, and to lend their entries.
pub struct Acquire {
    pub from: OperationId,
    pub scope: Scope,
    /// The shard is also to say whether a key that this client watches has changed.
    pub check_watch: Option<ClientId>,
    /// False: the request waits even for a busy script, as it could neither fail nor be repeated.
    pub may_be_refused: bool,
    /// How often the transaction was refused before; see [`participant::patience_nanos`].
    pub attempt: u32,
}

/// A shard has locked what a transaction needs of it, until the transaction's [`Release`].
pub struct Grant {
    pub operation: OperationId,
    pub shard_id: ShardId,
    pub ticket: Ticket,
    pub lent: Lent,
    /// Last moment before any key that the client watches on this shard expires, milliseconds since 1970; `i64::MIN`: a watched
    /// key has changed. A deadline is needed because the transaction may start after the grant is sent, and would then see the
    /// key as expired.
    pub watch_holds_until: i64,
    /// Length of the shard's log segment at the time of the grant, including unwritten data, bytes.
    pub log_bytes: u64,
}

/// What a transaction holds of a shard.
pub enum Lent {
    Entries {
        /// Of the locked keys, those that exist.
        entries: Vec<MovedEntry>,
        /// The clients that wait for the locked keys.
        waiters: Vec<LentWaiters>,
        journals: Vec<(DbKey, Journal)>,
    },
    Shard(Box<Shard>),
}

/// Returns lent data to a shard and unlocks it, when a transaction has ended or has to retry.
pub struct Release {
    pub ticket: Ticket,
    pub returned: Returned,
    /// What the shard has to log, if anything.
    pub record: Option<LogRecord>,
    /// The transaction to notify once this shard has sent its invalidations and its log is durable.
    pub confirm: Option<OperationId>,
}

/// What comes back to a shard.
pub enum Returned {
    Entries(ReturnedEntries),
    Shard {
        shard: Box<Shard>,
        /// Number of the last save (before shutdown) during which the shard stays claimed. `None`: the shard is unlocked.
        freeze: Option<u32>,
        /// Switches the shard's log to a new segment, or off. `None`: no change.
        log_switch: Option<LogSwitch>,
    },
    /// The keys were locked in place.
    Nothing,
}

#[derive(Default)]
pub struct ReturnedEntries {
    pub entries: Vec<MovedEntry>,
    pub journals: Vec<(DbKey, Journal)>,
    /// Keys that were changed, with their databases, in the order of their first change.
    pub changed: Vec<Change>,
    /// Reads and changes of the lent keys, for CLIENT TRACKING. Empty if no client uses tracking.
    pub notes: Vec<Note>,
    /// A client that is blocked from now on, and the keys of this shard that it waits for.
    pub wait: Option<(Arc<Waiter>, Vec<KeyName>)>,
}

/// Where a shard's effects are logged from now on.
pub enum LogSwitch {
    To(Box<Segment>),
    Off,
}

impl Release {
    /// A release that logs nothing, and that nobody waits for.
    pub fn new(ticket: Ticket, returned: Returned) -> Self {
        Release { ticket, returned, record: None, confirm: None }
    }

    /// Gives back what was lent, unchanged.
    pub fn untouched(ticket: Ticket, lent: Lent) -> Self {
        let returned = match lent {
            Lent::Entries { entries, journals, .. } => {
                Returned::Entries(ReturnedEntries { entries, journals, ..Default::default() })
            }
            Lent::Shard(shard) => Returned::Shard { shard, freeze: None, log_switch: None },
        };
        Release::new(ticket, returned)
    }
}
