//! The documents that a shard holds while another node answers for them: those of slots that are arriving, or have left.

use crate::budget::Budget;
use crate::cluster::Share;
use crate::index::Index;
use kvheap::Account;
use kvshard::Shard;
use kvshard::keyspace::slot::SlotId;
use kvshard::table::Cursor;
use roaring::RoaringBitmap;
use std::collections::BTreeMap;
use std::sync::Arc;

const KEY_NANOS: usize = 250;
const SCANNED_KEYS: usize = 64;

/// One task's knowledge of them.
#[derive(Default)]
pub(super) struct Foreign {
    /// `None`: there are none.
    share: Option<Arc<Share>>,
    /// `None` before the first slice.
    progress: Option<Progress>,
    ids: RoaringBitmap,
    /// The lengths of their texts.
    lengths: BTreeMap<u32, u32>,
    total_length: u64,
}

struct Progress {
    /// The slots that are still to be scanned, and the position in the first.
    slots: RoaringBitmap,
    cursor: Option<Cursor>,
    /// The changes up to this version are noted.
    version: u64,
}

impl Foreign {
    pub(super) fn new(share: Option<Arc<Share>>) -> Foreign {
        Foreign { share, ..Foreign::default() }
    }

    pub(super) fn ids(&self) -> &RoaringBitmap {
        &self.ids
    }

    pub(super) fn total_length(&self) -> u64 {
        self.total_length
    }

    /// Returns whether all are known, and budget is left. `occupied` are the slots that may have documents; empty ones are removed.
    pub(super) fn update(&mut self, index: &Index, occupied: &mut RoaringBitmap, shard: &Shard, budget: &mut Budget) -> bool {
        let Some(share) = self.share.clone() else { return true };
        let version = index.documents.version();
        let mut progress =
            self.progress.take().unwrap_or_else(|| Progress { slots: &*occupied - share.owned(), cursor: None, version });
        index.documents.changed_since(progress.version).for_each(|id| self.note(id, index, &share));
        while let Some(slot) = progress.slots.min().filter(|_| !budget.is_spent()) {
            let mut is_empty = progress.cursor.is_none();
            budget.spend(KEY_NANOS);
            progress.cursor = shard.dbs()[0].scan_slot(
                SlotId(slot as u16),
                progress.cursor.unwrap_or(Cursor::START),
                SCANNED_KEYS,
                &mut |entry| {
                    is_empty = false;
                    budget.spend(KEY_NANOS);
                    index.documents.find(entry.key()).into_iter().for_each(|id| self.note(id, index, &share));
                },
            );
            if progress.cursor.is_none() {
                progress.slots.remove(slot);
                if is_empty {
                    Account::Data.within(|| occupied.remove(slot));
                }
            }
        }
        self.progress = Some(Progress { version, ..progress });
        !budget.is_spent()
    }

    fn note(&mut self, id: u32, index: &Index, share: &Share) {
        self.ids.remove(id);
        self.total_length -= self.lengths.remove(&id).map_or(0, u64::from);
        if index.documents.get(id).is_some_and(|(key, _)| !share.has(key)) {
            let length = index.texts.of(id).map(|text| text.length);
            self.ids.insert(id);
            self.lengths.extend(length.map(|length| (id, length)));
            self.total_length += length.map_or(0, u64::from);
        }
    }
}
