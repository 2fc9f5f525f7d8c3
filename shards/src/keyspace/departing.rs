//! Slots that are being copied to another node while clients go on writing: which of their keys have changed since.

use super::slot::SlotId;
use super::waiters::DbKey;
use hashbrown::HashSet;

/// Keys that are taken at once. The search for the first one passes the places of all that were taken before.
const TAKEN_MAX: usize = 1000;

pub struct Departing {
    slots: HashSet<SlotId>,
    /// By database.
    changed: Vec<HashSet<Box<[u8]>>>,
    /// All keys were removed at once.
    pub is_flushed: bool,
}

impl Departing {
    pub fn new(slots: impl Iterator<Item = SlotId>, databases: usize) -> Departing {
        Departing { slots: slots.collect(), changed: vec![HashSet::new(); databases], is_flushed: false }
    }

    #[cold]
    pub(crate) fn note(&mut self, db: usize, key: &[u8]) {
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

    /// Some of these, with their databases. They count as copied from now on.
    pub fn take_some(&mut self) -> Vec<DbKey> {
        let by_db = self.changed.iter_mut().enumerate();
        by_db.flat_map(|(db, changed)| changed.extract_if(|_| true).map(move |key| (db, key))).take(TAKEN_MAX).collect()
    }
}
