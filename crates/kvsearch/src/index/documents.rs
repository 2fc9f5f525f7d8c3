//! The documents of an index: their keys, their ids, and when they changed.
//!
//! Each write raises the version. A query notes the version at its start, and so can tell which documents have changed since, and
//! which ids have gone to other keys.

use super::column::PAGE;
use super::names::Names;
use roaring::RoaringBitmap;
use std::collections::VecDeque;

/// So many removed keys can get their ids back. Clients replace a hash by DEL and HSET in a transaction, and a running query
/// must take that for an update.
const REMOVED_MAX: usize = 64;

#[derive(Default)]
pub struct Documents {
    records: Names<Record>,
    ids: RoaringBitmap,
    version: u64,
    /// For each page of ids, the version at which one of its documents was last updated or removed.
    page_versions: Vec<u64>,
    /// The latest first.
    removed: VecDeque<Removed>,
}

struct Removed {
    key_hash: u64,
    id: u32,
    added: u64,
}

pub struct Record {
    /// The version at which the key got this id.
    pub added: u64,
    /// The version of the last write.
    pub written: u64,
    /// The document's own score.
    pub score: f32,
}

impl Documents {
    pub fn count(&self) -> usize {
        self.records.len()
    }

    pub fn ids(&self) -> &RoaringBitmap {
        &self.ids
    }

    pub fn version(&self) -> u64 {
        self.version
    }

    pub fn find(&self, key: &[u8]) -> Option<u32> {
        self.records.find(key)
    }

    #[inline]
    pub fn get(&self, id: u32) -> Option<(&[u8], &Record)> {
        self.records.get(id)
    }

    #[inline]
    pub fn prefetch(&self, id: u32) {
        self.records.prefetch(id);
    }

    /// Empty for a free id.
    pub fn key(&self, id: u32) -> &[u8] {
        self.records.name(id)
    }

    /// The first id from `start` on and below `end` whose page has changed after `version`.
    pub fn next_changed(&self, start: u32, end: u32, version: u64) -> Option<u32> {
        let pages = (start / PAGE..end.div_ceil(PAGE)).zip(self.page_versions.get((start / PAGE) as usize..)?);
        pages.filter(|&(_, &changed)| changed > version).map(|(page, _)| start.max(page * PAGE)).next()
    }

    pub(super) fn write(&mut self, key: &[u8], score: f32) -> u32 {
        self.version += 1;
        let id = self.find(key).unwrap_or_else(|| self.add(key));
        let record = self.records.get_mut(id).expect("a key with an id has a record");
        (record.written, record.score) = (self.version, score);
        if record.added < self.version {
            self.page_versions[(id / PAGE) as usize] = self.version;
        }
        id
    }

    fn add(&mut self, key: &[u8]) -> u32 {
        let (key_hash, record) = (self.records.hash(key), |added| Record { added, written: added, score: 0.0 });
        let earlier = self.removed.iter().position(|removed| removed.key_hash == key_hash).and_then(|at| self.removed.remove(at));
        let id = match earlier {
            Some(Removed { id, added, .. }) if self.records.is_free(id) => self.records.insert_at(id, key, record(added)),
            _ => self.records.insert(key, record(self.version)),
        };
        self.ids.insert(id);
        self.page_versions.resize(self.page_versions.len().max((id / PAGE) as usize + 1), self.version);
        id
    }

    pub(super) fn remove(&mut self, id: u32) {
        self.version += 1;
        let key_hash = self.records.hash(self.key(id));
        let Some(Record { added, .. }) = self.records.remove(id) else { return };
        self.removed.truncate(REMOVED_MAX - 1);
        self.removed.push_front(Removed { key_hash, id, added });
        self.ids.remove(id);
        self.page_versions[(id / PAGE) as usize] = self.version;
        if self.count() == 0 {
            self.page_versions = Vec::new();
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.records.bytes() + self.page_versions.len() * (size_of::<u64>() + PAGE as usize / 8)
    }

    pub(super) fn free_some(&mut self) -> bool {
        self.records.free_some()
    }
}
