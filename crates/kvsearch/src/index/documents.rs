//! The documents of an index: their keys, their ids, and which have changed.
//!
//! Each write raises the version. A query pins the version at its start. From then on the changed ids are logged, and a removed key
//! keeps its id. So an id means one key for a whole query, however often that is deleted and written.

use super::names::Names;
use kvshard::value::bptree::BPlusTree;
use roaring::RoaringBitmap;
use std::cmp::Ordering;
use std::collections::VecDeque;
use std::sync::Arc;

/// The most entries that one call drops from the log.
const TRIMMED_MAX: usize = 64;

#[derive(Default)]
pub struct Documents {
    /// Also those of removed keys that are still in the log.
    records: Names<Record>,
    ids: RoaringBitmap,
    /// The ids in [`key_order`].
    order: BPlusTree<u32>,
    version: u64,
    /// The id that each of the latest versions has changed.
    log: VecDeque<u32>,
    /// The oldest first.
    pins: VecDeque<Pin>,
}

/// A version, from which on the changes are logged while a clone lives.
pub type Pin = Arc<u64>;

pub struct Record {
    /// The version of the last write, or of the removal.
    pub written: u64,
    /// The document's own score.
    pub score: f32,
    is_present: bool,
}

/// The order of matches that are otherwise equal: `doc:9` comes before `doc:10`.
#[inline]
pub fn key_order(first: &[u8], second: &[u8]) -> Ordering {
    first.len().cmp(&second.len()).then_with(|| first.cmp(second))
}

impl Documents {
    pub fn count(&self) -> usize {
        self.order.len()
    }

    pub fn ids(&self) -> &RoaringBitmap {
        &self.ids
    }

    pub fn version(&self) -> u64 {
        self.version
    }

    pub fn find(&self, key: &[u8]) -> Option<u32> {
        self.records.find(key).filter(|&id| self.get(id).is_some())
    }

    #[inline]
    pub fn get(&self, id: u32) -> Option<(&[u8], &Record)> {
        self.records.get(id).filter(|(_, record)| record.is_present)
    }

    #[inline]
    pub fn prefetch(&self, id: u32) {
        self.records.prefetch(id);
    }

    /// Empty for a free id.
    pub fn key(&self, id: u32) -> &[u8] {
        self.records.name(id)
    }

    /// The documents in the order of their keys, from behind `last`.
    pub fn after(&self, last: Option<&[u8]>) -> impl Iterator<Item = u32> + use<'_> {
        let start = last.map_or(0, |last| self.order.partition_point(|&id| key_order(self.key(id), last).is_le()));
        self.order.range(start..self.order.len())
    }

    /// The ids that were written or removed after `version`, with repeats. The caller has pinned that version or an earlier one.
    pub fn changed_since(&self, version: u64) -> impl Iterator<Item = u32> + use<'_> {
        self.log.range(self.log.len() - (self.version - version) as usize..).copied()
    }

    pub(crate) fn pin(&mut self) -> Pin {
        if self.pins.back().is_none_or(|pin| **pin < self.version) {
            self.pins.push_back(Pin::new(self.version));
        }
        let pin = self.pins[self.pins.len() - 1].clone();
        self.trim();
        pin
    }

    pub(super) fn write(&mut self, key: &[u8], score: f32) -> u32 {
        let id =
            self.records.find(key).unwrap_or_else(|| self.records.insert(key, Record { written: 0, score, is_present: false }));
        if self.get(id).is_none() {
            self.ids.insert(id);
            self.order.insert(id, |&a, &b| key_order(self.records.name(a), self.records.name(b)));
        }
        self.change(id, Some(score));
        id
    }

    pub(super) fn remove(&mut self, id: u32) {
        self.ids.remove(id);
        self.order.remove_by(|&other| key_order(self.records.name(other), self.records.name(id)));
        self.change(id, None);
    }

    pub(super) fn bytes(&self) -> usize {
        self.records.bytes() + self.order.bytes() + self.count() / 8 + self.log.len() * size_of::<u32>()
    }

    pub(super) fn free_some(&mut self) -> bool {
        self.records.free_some() && self.order.free_some(64)
    }

    /// Without a score the document is removed.
    fn change(&mut self, id: u32, score: Option<f32>) {
        self.version += 1;
        let record = self.records.get_mut(id).expect("a key with an id has a record");
        *record = Record { written: self.version, score: score.unwrap_or_default(), is_present: score.is_some() };
        self.log.push_back(id);
        self.trim();
    }

    /// Drops changes that no query needs, and frees the ids of the keys that they have removed.
    fn trim(&mut self) {
        while self.pins.front().is_some_and(|pin| Arc::strong_count(pin) == 1) {
            self.pins.pop_front();
        }
        let oldest = self.pins.front().map_or(self.version, |pin| **pin);
        for version in (self.version + 1 - self.log.len() as u64..oldest + 1).take(TRIMMED_MAX) {
            let id = self.log.pop_front().expect("the log has each of its versions");
            if self.records.get(id).is_some_and(|(_, record)| !record.is_present && record.written == version) {
                self.records.remove(id);
            }
        }
        if self.log.is_empty() {
            self.log.shrink_to(TRIMMED_MAX);
        }
    }
}
