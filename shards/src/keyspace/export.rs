//! Tracks which keys change while their slots are being copied to another node and clients keep writing.

use super::slot::SlotId;
use super::waiters::DbKey;
use hashbrown::HashSet;
use kvheap::Account;

/// Maximum number of keys taken per call. Each call first scans past the buckets that earlier calls emptied.
const TAKEN_MAX: usize = 1000;

pub struct SlotExport {
    slots: HashSet<SlotId>,
    /// The changed keys, indexed by database.
    changed: Vec<HashSet<Box<[u8]>>>,
    /// Set when a flush has removed all keys at once.
    pub is_flushed: bool,
}

impl SlotExport {
    pub fn new(slots: impl Iterator<Item = SlotId>, databases: usize) -> SlotExport {
        SlotExport { slots: slots.collect(), changed: vec![HashSet::new(); databases], is_flushed: false }
    }

    /// Has a key copied again, if its slot is being exported.
    #[cold]
    pub fn note(&mut self, db: usize, key: &[u8]) {
        let _account = Account::Saves.enter();
        if self.slots.contains(&SlotId::of_key(key)) && !self.changed[db].contains(key) {
            self.changed[db].insert(key.into());
        }
    }

    /// How many keys have changed and were not taken.
    pub fn len(&self) -> usize {
        self.changed.iter().map(HashSet::len).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.changed.iter().all(HashSet::is_empty)
    }

    /// Removes and returns some changed keys, with their databases. They count as copied from now on.
    pub fn take_some(&mut self) -> Vec<DbKey> {
        let by_db = self.changed.iter_mut().enumerate();
        by_db.flat_map(|(db, changed)| changed.extract_if(|_| true).map(move |key| (db, key))).take(TAKEN_MAX).collect()
    }
}
