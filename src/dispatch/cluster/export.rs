//! Copies slots to another node (CLUSTER MIGRATESLOTS): this core generates the commands that recreate its keys on the target
//! node.
//!
//! All keys are copied first, then again those that changed meanwhile. The peers executor requests the next batch once the target
//! has accepted the previous one.
//!
//! A large value is copied once, in parts; afterwards the target gets the commands that change it
//! ([`kvshard::keyspace::journal`]), and at the very end its expiry. If the value changes between two parts, another thread
//! snapshots it while its key is locked, and the parts are taken from the snapshot.

use super::MovingSlots;
use crate::core::Core;
use crate::core::store::Store;
use crate::core::view::CoreView;
use crate::dispatch::host::Host;
use crate::dispatch::locks::Ticket;
use crate::dispatch::mesh::transfer::{Release, Returned, ReturnedEntries};
use crate::dispatch::offload::{Completion, Offloads};
use crate::dispatch::queue::WorkQueue;
use crate::exchange::peers::ToPeers;
use kvcluster::{Export, Exported};
use kvheap::Account;
use kvshard::Shard;
use kvshard::codec::commands::{PartStart, write_expiry, write_part};
use kvshard::codec::rdb::Dialect;
use kvshard::effects::{select, write_command};
use kvshard::family::generic::dump_payload;
use kvshard::keyspace::export::SlotExport;
use kvshard::keyspace::journal::Journals;
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::waiters::DbKey;
use kvshard::keyspace::{OwnedEntry, Value};
use kvshard::table::Cursor;
use kvshard::tier::{Fetches, Intent, Reads};

/// Bytes of commands generated per batch. A single key may exceed this.
const BATCH_BYTES: usize = 32 << 10;
/// Keys of a slot that are listed at once: with hash tags one slot may have millions.
const SCANNED_KEYS: usize = 256;
/// The [weight](kvshard::keyspace::Value::weight) from which on a value is copied in parts.
const LARGE_WEIGHT: usize = 1000;
/// After this many attempts to copy a value, the migration stops waiting for it and copies it while writes are paused.
const COPIES_MAX: u32 = 4;
/// This many bytes of commands in flight count as one remaining key.
const BYTES_A_KEY: usize = 1 << 10;

/// This core's progress in exporting slots.
#[derive(Default)]
pub(crate) struct Exporting {
    /// Slots that are not fully scanned yet. The last one is next.
    slots: Vec<SlotId>,
    /// Database and cursor at which the scan of the current slot resumes; `None` at the start of a slot.
    scanned: Option<(usize, Cursor)>,
    /// The next keys to copy.
    keys: Vec<DbKey>,
    /// Those of the next keys whose values are in the tier.
    fetches: Fetches,
    /// That of the key that is being written.
    in_use: Fetches,
    is_unreadable: bool,
    partly: Option<PartialCopy>,
    /// The shard tracks changes for this migration, and no longer for an earlier one.
    has_begun: bool,
    /// Every key has been copied at least once.
    has_all: bool,
    is_wanted: bool,
    /// This is the final pass: client writes have stopped.
    is_last: bool,
    has_ended: bool,
}

/// A large value that is being copied.
struct PartialCopy {
    key: DbKey,
    next: PartStart,
    /// The value as it was when its journal began. `None`: parts are read from the live value in the shard.
    snapshot: Option<OwnedEntry>,
}

/// A key that is locked while another thread makes a snapshot of its value.
pub(crate) struct Snapshotting {
    ticket: Ticket,
    key: DbKey,
}

/// Commands for the other node.
#[derive(Default)]
struct Commands {
    commands: Vec<u8>,
    replies: usize,
    selected: Option<usize>,
    /// The form of payloads. The target reads both, but passes them on to its replicas.
    dialect: Dialect,
}

impl Commands {
    fn select(&mut self, db: usize) {
        self.replies += usize::from(self.selected != Some(db));
        select(db, &mut self.selected, &mut self.commands);
    }

    /// Adds ASKING, followed by the command that `write` appends, if any.
    fn ask<T>(&mut self, db: usize, write: impl FnOnce(&mut Vec<u8>) -> T) -> T {
        self.select(db);
        write_command(&mut self.commands, [&b"ASKING"[..]].into_iter());
        let start = self.commands.len();
        let result = write(&mut self.commands);
        self.replies += 1 + usize::from(self.commands.len() > start);
        result
    }

    fn delete(&mut self, (db, key): &DbKey) {
        self.ask(*db, |out| write_command(out, [&b"DEL"[..], key].into_iter()));
    }

    fn restore(&mut self, (db, key): &DbKey, value: Value<'_>, expiry: Option<i64>) {
        self.select(*db);
        let at_ms = expiry.unwrap_or(0).to_string();
        let payload = dump_payload(value, self.dialect);
        write_command(
            &mut self.commands,
            [b"RESTORE-ASKING", &**key, at_ms.as_bytes(), &payload, b"REPLACE", b"ABSTTL"].into_iter(),
        );
        self.replies += 1;
    }
}

impl Exporting {
    /// Fills `batch` with the next commands. Returns the key of a large value that changed between two parts, if any.
    fn fill(&mut self, shard: &mut Shard, reads: &mut Reads, now: i64, batch: &mut Commands) -> Option<DbKey> {
        let _account = Account::Saves.enter();
        while batch.commands.len() < BATCH_BYTES {
            if let Some(partly) = self.partly.take() {
                if let Some(changed) = self.write_part(shard, partly, batch) {
                    return Some(changed);
                }
            } else if let Some(key) = self.next_key(shard) {
                if !self.fetch(shard, &key, reads) {
                    self.keys.push(key);
                    break;
                }
                self.write_key(shard, key, now, batch);
            } else {
                if self.is_last {
                    write_expiries(shard, batch);
                }
                break;
            }
        }
        None
    }

    /// Whether the key's value is at hand. If not, the reads for the following keys begin too.
    fn fetch(&mut self, shard: &Shard, key: &DbKey, reads: &mut Reads) -> bool {
        let stored = |(db, key): &DbKey| match shard.dbs()[*db].value(&shard.hasher.key(key)) {
            Some(Value::Stored(stored)) => Some(stored),
            _ => None,
        };
        let mut fetches = Fetches::default();
        stored(key).into_iter().for_each(|stored| stored.fetch(Intent::Read, reads, &mut fetches));
        if fetches.are_done() {
            self.in_use = fetches;
            return true;
        }
        for stored in self.keys.iter().rev().take(SCANNED_KEYS).filter_map(stored) {
            if reads.has_room() {
                stored.fetch(Intent::Read, reads, &mut fetches);
            }
        }
        self.fetches = fetches;
        false
    }

    fn next_key(&mut self, shard: &mut Shard) -> Option<DbKey> {
        while self.keys.is_empty()
            && let Some(&slot) = self.slots.last()
        {
            let (db, cursor) = self.scanned.take().unwrap_or((0, Cursor::START));
            match shard.dbs()[db].scan_slot(slot, cursor, SCANNED_KEYS, &mut |entry| self.keys.push((db, entry.key().into()))) {
                Some(next) => self.scanned = Some((db, next)),
                None if db + 1 < shard.dbs().len() => self.scanned = Some((db + 1, Cursor::START)),
                None => _ = self.slots.pop(),
            }
        }
        if self.keys.is_empty() {
            self.keys = shard.export.as_mut()?.take_some();
            self.has_all = true;
            // They come in a hash set's order, which a simulation's seed does not decide.
            #[cfg(test)]
            self.keys.sort_unstable();
        }
        self.keys.pop()
    }

    /// Writes the commands that bring `key` up to date on the target, or starts copying its value in parts.
    fn write_key(&mut self, shard: &mut Shard, key: DbKey, now: i64, batch: &mut Commands) {
        if let Some(commands) = shard.journals.get(key.0, &key.1).and_then(|journal| journal.commands.as_mut()) {
            return commands.take().iter().for_each(|command| batch.ask(key.0, |out| out.extend_from_slice(command.resp)));
        }
        match shard.living(key.0, &key.1, now) {
            None => batch.delete(&key),
            Some((value @ Value::Stored(_), expiry)) => {
                self.is_unreadable |= shard.with_value(&key.1, value, |value| batch.restore(&key, value, expiry)).is_err()
            }
            Some((value, expiry)) if value.weight() < LARGE_WEIGHT || matches!(value, Value::Short(_) | Value::Compressed(_)) => {
                batch.restore(&key, value, expiry)
            }
            Some(_) => {
                shard.journals.begin(&key);
                self.partly = Some(PartialCopy { key, next: PartStart::First, snapshot: None });
                return;
            }
        }
        shard.journals.take(key.0, &key.1);
    }

    /// Writes the next part of a large value. Returns its key instead if the value needs a snapshot.
    fn write_part(&mut self, shard: &mut Shard, partly: PartialCopy, batch: &mut Commands) -> Option<DbKey> {
        let db = partly.key.0;
        let key = &*partly.key.1;
        let changes = shard.journals.get(db, key).and_then(|journal| Some(journal.commands.as_ref()?.len()));
        let value = match &partly.snapshot {
            Some(snapshot) => Some(snapshot.value()),
            None => shard.dbs()[db].value(&shard.hasher.key(key)),
        };
        let next = match (value, changes) {
            (Some(Value::Integer(_) | Value::Short(_) | Value::Compressed(_) | Value::Stored(_)) | None, _) | (_, None) => {
                // The target has only some parts. A journal can break although its key has not changed, so the key is noted here.
                if let Some(journal) = shard.journals.get(db, key) {
                    journal.commands = None;
                }
                if let Some(export) = &mut shard.export {
                    export.note(db, key);
                }
                None
            }
            (_, Some(1..)) if partly.snapshot.is_none() => return Some(partly.key),
            (Some(value), _) => {
                if partly.next == PartStart::First {
                    batch.delete(&partly.key);
                }
                batch.ask(db, |out| write_part(key, value, partly.next, out))
            }
        };
        match next {
            Some(next) => self.partly = Some(PartialCopy { next, ..partly }),
            None => partly.snapshot.into_iter().for_each(|snapshot| shard.trash.discard(snapshot)),
        }
        None
    }

    /// As [`Exported::left`].
    fn left(&self, shard: &mut Shard, batch: &Commands) -> usize {
        let journal = self.partly.as_ref().and_then(|partly| shard.journals.get(partly.key.0, &partly.key.1));
        if !self.has_all || journal.is_some_and(|journal| journal.copies < COPIES_MAX) {
            return usize::MAX;
        }
        let changed = shard.export.as_ref().map_or(0, |export| export.len());
        self.keys.len() + usize::from(self.partly.is_some()) + changed + batch.commands.len() / BYTES_A_KEY
    }

    /// Clears the shard's migration state and discards the partly copied value.
    fn clear(&mut self, shard: &mut Shard) {
        shard.export = None;
        shard.journals = Journals::default();
        self.partly.take().and_then(|partly| partly.snapshot).into_iter().for_each(|snapshot| shard.trash.discard(snapshot));
    }
}

/// Ends all journals, which are empty by now, and writes the expiries of their keys.
fn write_expiries(shard: &mut Shard, batch: &mut Commands) {
    for (db, key) in std::mem::take(&mut shard.journals).into_keys() {
        if let Some(Some(at_ms)) = shard.dbs()[db].expiry(&shard.hasher.key(&key)) {
            batch.ask(db, |out| write_expiry(&key, at_ms, out));
        }
    }
}

impl MovingSlots {
    pub(crate) fn export(&mut self, view: &CoreView, what: Export) {
        match (what, &mut self.exporting) {
            (Export::Begin(slots), exporting) => {
                let slots = view.own_slots(slots.iter().copied());
                let partly = exporting.take().and_then(|earlier| earlier.partly);
                *exporting = Some(Exporting { slots, partly, is_wanted: true, ..Exporting::default() });
            }
            (Export::Next { is_last }, Some(exporting)) => (exporting.is_wanted, exporting.is_last) = (true, is_last),
            (Export::End, Some(exporting)) => exporting.has_ended = true,
            (_, None) => {}
        }
    }

    /// Continues the export. True if there is more to do.
    pub(crate) fn continue_export(&mut self, core: &mut Core, queue: &mut WorkQueue, offloads: &Offloads) -> bool {
        if self.snapshotting.is_some() {
            return false;
        }
        let Some(exporting) = self.exporting.as_mut().filter(|exporting| exporting.is_wanted || exporting.has_ended) else {
            return false;
        };
        if !exporting.fetches.are_done() {
            return false;
        }
        // A key that is away would be missed.
        let is_whole =
            queue.has_all_entries() && !exporting.partly.as_ref().is_some_and(|partly| queue.locks().is_wanted(&partly.key.1));
        let Some((shard, reads)) = core.store.shard_and_reads().filter(|_| is_whole) else { return true };
        if exporting.has_ended {
            exporting.clear(shard);
            self.exporting = None;
            return false;
        }
        if !std::mem::replace(&mut exporting.has_begun, true) {
            exporting.clear(shard);
            shard.export = Some(Box::new(SlotExport::new(exporting.slots.iter().copied(), shard.dbs().len())));
        }
        let mut batch = Commands { dialect: core.view.config().dialect(), ..Commands::default() };
        let is_flushed = shard.export.as_ref().is_some_and(|export| export.is_flushed);
        if !is_flushed && let Some(key) = exporting.fill(shard, reads, core.view.now(), &mut batch) {
            debug_assert_eq!(batch.replies, 0, "values change between batches");
            self.begin_snapshot_of(&core.view, &mut core.store, queue, offloads, key);
            return false;
        }
        if batch.commands.is_empty() && !exporting.fetches.are_done() {
            return false;
        }
        let failure = match exporting.is_unreadable {
            true => Some("A value could not be read from tiering-dir"),
            false => is_flushed.then_some("The data set was flushed"),
        };
        exporting.is_wanted = false;
        let left = exporting.left(shard, &batch);
        let Commands { commands, replies, .. } = batch;
        core.tell_peers(ToPeers::Exported(Exported { core: core.view.id(), commands, replies, left, failure }));
        false
    }

    /// Snapshots a value on another thread. Only clients that use its key wait meanwhile.
    fn begin_snapshot_of(&mut self, view: &CoreView, store: &mut Store, queue: &mut WorkQueue, offloads: &Offloads, key: DbKey) {
        let ticket = queue.lock_now(&key.1);
        let shard = store.shard_mut().expect("the locks are quiet");
        let entry = shard.take_entry(key.0, &shard.hasher.key(&key.1)).expect("its value was just looked at");
        shard.journals.begin(&key);
        self.snapshotting = Some(Snapshotting { ticket, key });
        offloads.start(view, move || Completion::Snapshot {
            copy: Account::Saves.within(|| entry.value().to_entry(b"", None)),
            entry,
        });
    }

    /// Takes a snapshot that the worker has made, and unlocks its key.
    pub(crate) fn finish_snapshot(&mut self, host: &mut Host, entry: OwnedEntry, snapshot: OwnedEntry) {
        let Snapshotting { ticket, key } = self.snapshotting.take().expect("the worker makes one snapshot for each request");
        let mut returned = ReturnedEntries::default();
        returned.entries.list.push((key.0, entry));
        host.release(Release::new(ticket, Returned::Entries(returned)));
        let exporting = self.exporting.as_mut().expect("a migration ends only when the locks are quiet");
        exporting.partly = Some(PartialCopy { key, next: PartStart::First, snapshot: Some(snapshot) });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing;
    use kvshard::keyspace::NewValue;
    use std::collections::BTreeSet;

    /// Listing all keys of a slot in one turn would keep the core from serving clients.
    #[test]
    fn the_keys_of_a_crowded_slot_are_listed_a_few_at_a_time() {
        let mut store = testing::store(&testing::view(Default::default()), &[]);
        let shard = store.shard_mut().expect("nothing is away");
        let name = |number: usize| format!("{{tag}}{number}").into_bytes().into();
        let mut left: BTreeSet<DbKey> = (0..10_000).map(|number| (number % 2, name(number))).collect();
        left.iter().for_each(|(db, key)| shard.install(*db, OwnedEntry::new(key, NewValue::Integer(1), None)));
        let mut exporting = Exporting { slots: vec![SlotId::of_key(b"tag")], ..Exporting::default() };
        while let Some(key) = exporting.next_key(shard) {
            assert!(left.remove(&key) && exporting.keys.len() < 2 * SCANNED_KEYS);
        }
        assert!(left.is_empty());
    }

    /// A journal broke between two parts of a value that had not changed. The copy was given up, and the target kept half of it.
    #[test]
    fn a_copy_that_is_given_up_begins_again() {
        let mut store = testing::store(&testing::view(Default::default()), &[]);
        let shard = store.shard_mut().expect("nothing is away");
        let key: DbKey = (0, b"large"[..].into());
        shard.install(0, OwnedEntry::new(&key.1, NewValue::Integer(1), None));
        shard.export = Some(Box::new(SlotExport::new([SlotId::of_key(&key.1)].into_iter(), shard.dbs().len())));
        let mut exporting = Exporting::default();
        let partly = PartialCopy { key: key.clone(), next: PartStart::Elements(Cursor::at(1)), snapshot: None };
        exporting.write_part(shard, partly, &mut Commands::default());
        assert_eq!(exporting.next_key(shard), Some(key));
    }
}
