//! The messages by which a transaction locks keys of other shards, and the entries that travel with them.
//!
//! Ownership moves with the messages, so no core accesses memory that another is using.

use super::pending::PendingId;
use crate::dispatch::locks::Ticket;
use hashbrown::HashSet;
use kvreplication::merge::Rank;
use kvshard::keyspace::journal::Journal;
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::tracking::Note;
use kvshard::keyspace::waiters::{DbKey, GrantedWaiters, Waiter};
use kvshard::keyspace::{ClientId, Key, KeyHasher, KeyName, OwnedEntry};
use kvshard::shard::Change;
use kvshard::{Shard, ShardId};
use std::sync::Arc;

/// What a transaction locks, by shard, in the order of the shards.
pub(crate) type LockSet = Vec<(ShardId, Scope)>;

/// What a transaction locks on one shard.
#[derive(Clone, Debug)]
pub(crate) enum Scope {
    /// These keys, without duplicates, in one database or (`None`) in all.
    Keys { keys: Arc<[KeyName]>, db: Option<usize> },
    /// The shard itself.
    Shard,
}

impl Scope {
    /// The locked keys; empty if the whole shard is locked.
    pub(crate) fn keys(&self) -> &[KeyName] {
        if let Scope::Keys { keys, .. } = self { keys } else { &[] }
    }
}

/// Sorts keys by their shards. `db`: `None` for all databases.
pub(crate) fn lock_set(hasher: &KeyHasher, mut keys: Vec<&[u8]>, db: Option<usize>) -> LockSet {
    let mut seen = HashSet::with_capacity_and_hasher(keys.len(), hasher.state().clone());
    keys.retain(|key| seen.insert(*key));
    let mut keys: Vec<(ShardId, &[u8])> = keys.into_iter().map(|key| (hasher.shard_of(SlotId::of_key(key)), key)).collect();
    keys.sort_unstable_by_key(|(shard, _)| *shard);
    let scope = |own: &[(ShardId, &[u8])]| Scope::Keys { keys: own.iter().map(|&(_, key)| KeyName::from(key)).collect(), db };
    keys.chunk_by(|one, next| one.0 == next.0).map(|own| (own[0].0, scope(own))).collect()
}

/// Asks a shard to lock keys, and to send their entries.
pub(crate) struct Acquire {
    pub from: PendingId,
    pub scope: Scope,
    /// The shard is also to say whether a key that this client watches has changed.
    pub check_watch: Option<ClientId>,
    /// False: the request waits even for a busy script, as it could neither fail nor be repeated.
    pub may_be_refused: bool,
    /// Later commands of its client may run elsewhere before it has ended, so the shard is open until the [`Release`].
    pub is_followed: bool,
    /// How often the transaction was refused before; see [`patience_nanos`](crate::dispatch::queue::patience_nanos).
    pub attempt: u32,
    /// The transaction's rank. The shard fills in the number of the post.
    pub rank: Rank,
}

#[cfg(test)]
impl Acquire {
    pub(crate) fn of_shard(from: PendingId) -> Acquire {
        Acquire {
            from,
            scope: Scope::Shard,
            check_watch: None,
            may_be_refused: false,
            is_followed: false,
            attempt: 0,
            rank: Rank::default(),
        }
    }
}

/// A shard's answer to an [`Acquire`]: the keys or the shard stay locked until the transaction's [`Release`].
pub(crate) struct Grant {
    pub id: PendingId,
    pub shard_id: ShardId,
    pub ticket: Ticket,
    pub granted: Granted,
    /// Last moment before any key that the client watches on this shard expires, milliseconds since 1970; `i64::MIN`: a watched
    /// key has changed. A deadline is needed because the transaction may start after the grant is sent, and would then see the
    /// key as expired.
    pub watch_holds_until: i64,
    pub rank: Rank,
}

/// The data that a shard has handed to a transaction.
pub(crate) enum Granted {
    /// `waiters`: the clients that wait for the locked keys.
    Entries {
        entries: Entries,
        waiters: Vec<GrantedWaiters>,
    },
    Shard(Box<Shard>),
}

/// Entries on their way between a shard and a scratch shard.
#[derive(Default)]
pub(crate) struct Entries {
    /// Of the locked keys, those that exist, with their databases.
    pub list: Vec<(usize, OwnedEntry)>,
    journals: Vec<(DbKey, Journal)>,
}

impl Entries {
    /// Takes the entries of `keys` out of a shard. `db`: `None` for all databases.
    pub(crate) fn take(shard: &mut Shard, keys: &[KeyName], db: Option<usize>) -> Entries {
        let mut entries = Entries { list: Vec::with_capacity(keys.len()), journals: Vec::new() };
        let placed: Vec<Key<'_>> = keys.iter().map(|key| shard.hasher.key(key)).collect();
        for db in db.map_or(0..shard.dbs().len(), |db| db..db + 1) {
            shard.dbs()[db].prefetch_all(placed.iter());
            for key in &placed {
                entries.list.extend(shard.take_entry(db, key).map(|entry| (db, entry)));
                entries.journals.extend(shard.journals.take(db, key.bytes));
            }
        }
        entries
    }

    /// Puts the entries into a shard. `changed`: what has happened to them since they were taken from it.
    pub(crate) fn install(self, shard: &mut Shard, changed: &[Change]) {
        self.list.into_iter().for_each(|(db, entry)| shard.install(db, entry));
        changed.iter().for_each(|change| shard.changed_elsewhere(change));
        // Install the journals after reporting the changes: the journals already contain them.
        shard.journals.install(self.journals);
    }
}

/// Returns granted data to a shard and unlocks it, when a transaction has ended or has to retry.
pub(crate) struct Release {
    pub ticket: Ticket,
    pub returned: Returned,
    /// The transaction to notify once this shard has sent its invalidations.
    pub confirm: Option<PendingId>,
}

/// The data that a transaction returns to a shard.
pub(crate) enum Returned {
    Entries(ReturnedEntries),
    Shard {
        shard: Box<Shard>,
        /// Number of the last save (before shutdown) during which the shard stays claimed. `None`: the shard is unlocked.
        freeze: Option<u32>,
    },
}

#[derive(Default)]
pub(crate) struct ReturnedEntries {
    pub entries: Entries,
    /// Keys that were changed, with their databases, in the order of their first change.
    pub changed: Vec<Change>,
    /// Reads and changes of the keys, for CLIENT TRACKING. Empty if no client uses tracking.
    pub notes: Vec<Note>,
    /// A client that is blocked from now on, and the keys of this shard that it waits for.
    pub wait: Option<(Arc<Waiter>, Vec<KeyName>)>,
}

impl ReturnedEntries {
    /// Puts the entries back into their shard.
    pub(crate) fn install(self, shard: &mut Shard) {
        self.entries.install(shard, &self.changed);
        self.notes.iter().for_each(|note| shard.tracking.repeat(&shard.hasher, note));
        if let Some((waiter, keys)) = self.wait.filter(|(waiter, _)| !waiter.is_claimed()) {
            shard.waiters.add(waiter, keys.iter().map(|key| &**key));
        }
    }
}

impl Release {
    /// A release that nobody waits for.
    pub(crate) fn new(ticket: Ticket, returned: Returned) -> Self {
        Release { ticket, returned, confirm: None }
    }

    /// Gives back what was granted, unchanged.
    pub(crate) fn untouched(ticket: Ticket, granted: Granted) -> Self {
        let returned = match granted {
            Granted::Entries { entries, .. } => Returned::Entries(ReturnedEntries { entries, ..Default::default() }),
            Granted::Shard(shard) => Returned::Shard { shard, freeze: None },
        };
        Release::new(ticket, returned)
    }
}
