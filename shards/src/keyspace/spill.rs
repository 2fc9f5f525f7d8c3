//! Moves cold values to the [tier](crate::tier), by the clock algorithm of page replacement.
//!
//! The sweep marks a value as idle, and a command that uses it clears the mark. A value that is still idle a revolution later is stored.
//! Its memory is free at once, and nothing hears of it: the key has not changed.

use super::entry::Entry;
use super::{Db, IsLocked, Key, KeyName, NewValue, OwnedEntry, Value};
use crate::shard::Shard;
use crate::table::Cursor;
use crate::tier::{Appender, Room, Stored, Tier, record, write_back};
use crate::value::Object;
use kvheap::Account;
use std::sync::Arc;

/// Entries that a step visits.
const STEP_ENTRIES: usize = 64;
/// A step ends when it has stored so many bytes.
const STEP_BYTES: usize = 64 << 10;

/// The hand of a shard's clock.
pub struct Sweep {
    /// Those of a data set that is being loaded follow the shard's own.
    db: usize,
    cursor: Cursor,
    /// Cold keys of the last run of entries that are not stored yet, with their bytes.
    cold: Vec<(usize, KeyName, usize)>,
    /// In this revolution.
    visited: usize,
    storable_bytes: usize,
    appender: Appender,
}

/// Which values a sweep stores.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Taking {
    Cold,
    /// The hot ones too.
    All,
    /// Even those that gain no memory by it.
    Eagerly,
}

/// What a step has done.
pub struct SweepStep {
    pub visited: usize,
    /// The bytes of the values that were due but are in use, and of those that the tier has taken.
    pub kept_bytes: usize,
    pub stored_bytes: usize,
    /// [`Room::Enough`], unless the tier has refused a value.
    pub room: Room,
    /// Set at the end of a revolution: whether it has met at least a byte for each key that the tier could take.
    pub was_worthwhile: Option<bool>,
}

impl Default for Sweep {
    fn default() -> Sweep {
        Sweep { db: 0, cursor: Cursor::START, cold: Vec::new(), visited: 0, storable_bytes: 0, appender: Appender::default() }
    }
}

impl Sweep {
    /// Begins a revolution.
    pub fn begin_anew(&mut self) {
        *self = Sweep { appender: std::mem::take(&mut self.appender), ..Sweep::default() };
    }

    /// Has the values written that were stored last.
    pub fn flush(&mut self) {
        self.appender.flush();
    }
}

impl Shard {
    /// Does some tens of microseconds of a sweep.
    pub fn spill_step(&mut self, sweep: &mut Sweep, tier: &Arc<Tier>, taking: Taking, is_locked: IsLocked<'_>) -> SweepStep {
        let _account = Account::Data.enter();
        let mut step = SweepStep { visited: 0, kept_bytes: 0, stored_bytes: 0, room: Room::Enough, was_worthwhile: None };
        if sweep.cold.is_empty() {
            self.find_cold(sweep, taking, &mut step);
        }
        while let Some((db, name, bytes)) = sweep.cold.pop_if(|_| step.stored_bytes < STEP_BYTES) {
            if is_locked(&name) || self.is_in_use(db, &name) {
                step.kept_bytes += bytes;
                continue;
            }
            match self.spill(db, &name, &mut sweep.appender, tier, taking) {
                Ok(()) => step.stored_bytes += bytes,
                Err(Room::Enough) => sweep.storable_bytes = sweep.storable_bytes.saturating_sub(bytes),
                Err(room) => {
                    Account::Other.within(|| sweep.cold.push((db, name, bytes)));
                    return SweepStep { room, ..step };
                }
            }
        }
        step
    }

    /// Stores a value that a transaction has returned. Returns its bytes if it is of a kind that the tier takes, even if it has to stay.
    pub fn spill_returned(&mut self, sweep: &mut Sweep, tier: &Arc<Tier>, db: usize, name: &[u8]) -> usize {
        let _account = Account::Data.enter();
        let value = self.dbs[db].value(&self.hasher.key(name));
        let Some(bytes) = value.and_then(|value| record::fits(value, false)) else { return 0 };
        let is_too_long =
            !self.is_in_use(db, name) && self.spill(db, name, &mut sweep.appender, tier, Taking::All) == Err(Room::Enough);
        if is_too_long { 0 } else { bytes }
    }

    fn is_in_use(&mut self, db: usize, name: &[u8]) -> bool {
        self.owes_large(name) || self.journals.get(db, name).is_some() || self.waiters.is_ready(db, name)
    }

    fn swept_db(&mut self, number: usize) -> Option<&mut Db> {
        match number.checked_sub(self.dbs.len()) {
            None => self.dbs.get_mut(number),
            Some(beside) => self.beside.as_mut()?.get_mut(beside),
        }
    }

    fn find_cold(&mut self, sweep: &mut Sweep, taking: Taking, step: &mut SweepStep) {
        let _account = Account::Other.enter();
        while self.swept_db(sweep.db).is_some_and(|db| db.is_empty()) {
            sweep.db += 1;
            sweep.cursor = Cursor::START;
        }
        let Some(db) = self.swept_db(sweep.db) else {
            step.was_worthwhile = Some(sweep.storable_bytes > sweep.visited);
            return sweep.begin_anew();
        };
        let next = db.scan(sweep.cursor, STEP_ENTRIES, &mut |entry| {
            step.visited += 1;
            let Some(bytes) = record::fits(entry.value(), taking == Taking::Eagerly) else { return };
            sweep.storable_bytes += bytes;
            if taking != Taking::Cold || is_cold(entry) {
                sweep.cold.push((sweep.db, KeyName::from(entry.key()), bytes));
            }
            entry.set_idle(true);
        });
        sweep.visited += step.visited;
        sweep.db += usize::from(next.is_none());
        sweep.cursor = next.unwrap_or(Cursor::START);
    }

    /// Stores a value, unless it has gone or was used since the sweep found it.
    fn spill(&mut self, db: usize, name: &[u8], appender: &mut Appender, tier: &Arc<Tier>, taking: Taking) -> Result<(), Room> {
        let key = self.hasher.key(name);
        let is_due = |entry: &Entry<'_>| {
            (taking != Taking::Cold || is_cold(*entry)) && record::fits(entry.value(), taking == Taking::Eagerly).is_some()
        };
        let Some(entry) = self.swept_db(db).and_then(|db| db.find(&key)).filter(is_due) else { return Ok(()) };
        let stored = appender.append(tier, entry.value())?;
        let plain = self.replace_by(db, &key, stored);
        self.trash.discard(plain);
        Ok(())
    }

    /// Stores a value that a command has brought back or made, if the tier has room. Returns whether it has.
    pub(super) fn write_back(&mut self, db: usize, name: &[u8], tier: &Arc<Tier>) -> bool {
        let key = self.hasher.key(name);
        let is_kept = self.owes_large(name) || self.journals.get(db, name).is_some();
        let value = self.dbs[db].value(&key).filter(|value| !is_kept && record::fits(*value, true).is_some());
        let Some(stored) = value.and_then(|value| write_back(tier, value)) else { return false };
        // Not in the trash, which is not emptied amid a transaction.
        drop(self.replace_by(db, &key, stored));
        true
    }

    fn replace_by(&mut self, db: usize, key: &Key<'_>, stored: Stored) -> OwnedEntry {
        self.stats.tier.spills += 1;
        let db = self.swept_db(db).expect("the value was found");
        let expiry = db.find(key).and_then(|entry| entry.expiry());
        db.exchange(key, OwnedEntry::new(key.bytes, NewValue::Object(Object::Stored(stored)), expiry))
    }
}

/// A compressed string is always idle, and counts its reads instead.
fn is_cold(entry: Entry<'_>) -> bool {
    entry.is_idle() && !matches!(entry.value(), Value::Compressed(string) if string.reads() > 0)
}
