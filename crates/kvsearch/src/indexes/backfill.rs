//! The scan for the keys that are older than a definition.

use super::BEFORE_ALL_EXPIRIES;
use crate::budget::Budget;
use crate::index::Index;
use crate::vector::Linking;
use kvshard::keyspace::slot::SlotId;
use kvshard::table::Cursor;
use kvshard::{Shard, ShardId};
use roaring::RoaringBitmap;

/// By default it has ended.
#[derive(Default)]
pub(super) struct Backfill {
    cursor: Option<Cursor>,
    /// Keys that the cursor has passed and that are still to be indexed.
    pending: Vec<Box<[u8]>>,
    /// So many of the first fields have all documents already, except for new synonyms.
    complete_fields: usize,
    scanned: usize,
    to_scan: usize,
}

impl Backfill {
    pub(super) fn start() -> Backfill {
        Backfill { cursor: Some(Cursor::START), ..Backfill::default() }
    }

    /// Starts again for the next revision of an index, which has had so many fields.
    pub(super) fn restart(&mut self, fields: usize) {
        *self = Backfill { complete_fields: self.complete_fields().unwrap_or(fields), ..Backfill::start() };
    }

    pub(super) fn is_running(&self) -> bool {
        self.cursor.is_some() || !self.pending.is_empty()
    }

    /// `None` once it has ended.
    pub(super) fn complete_fields(&self) -> Option<usize> {
        self.is_running().then_some(self.complete_fields)
    }

    /// The keys that it has visited, and those that it has to visit in all.
    pub(super) fn progress(&self) -> (usize, usize) {
        (self.scanned, self.to_scan)
    }

    /// Returns when the backfill has ended or the budget is spent. Adds the slots of the keys to `slots`.
    pub(super) fn run(
        &mut self,
        index: &mut Index,
        slots: &mut RoaringBitmap,
        shard: &Shard,
        home: ShardId,
        now: i64,
        budget: &mut Budget,
    ) {
        while !budget.is_spent() {
            if self.pending.last().is_some_and(|key| !shard.is_at_hand(0, key, now)) {
                return budget.await_reads(shard, 0, now, self.pending.iter().rev().skip(1).map(|key| &**key));
            }
            if let Some(key) = self.pending.pop() {
                slots.insert(SlotId::of_key(&key).0.into());
                budget.spend(200 + index.write_from(shard, &key, now, BEFORE_ALL_EXPIRIES, Linking::Later));
                budget.spend_on_reads(shard);
                continue;
            }
            let Some(cursor) = self.cursor else { return };
            let db = &shard.dbs()[0];
            self.to_scan = db.len().div_ceil((shard.hasher.homes() / shard.hasher.shards()).into());
            budget.spend(200);
            self.cursor = db.scan_home(home, cursor, 32, &mut |entry| {
                self.scanned += 1;
                budget.spend(60 + 5 * index.definition.prefixes.len());
                self.pending.extend(index.definition.covers(entry.key()).then(|| entry.key().into()));
            });
        }
    }
}
