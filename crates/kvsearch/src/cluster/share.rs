//! The keys for which a node answers. While a slot moves key by key, its source answers for the keys that it still has, and the
//! target for the others, as they do for clients.

use crate::command::{Context, SearchAction, Slice, Task};
use kvshard::Error;
use kvshard::keyspace::slot::{SLOTS, SlotId};
use kvshard::table::Cursor;
use roaring::RoaringBitmap;
use xxhash_rust::xxh3::xxh3_64;

const HASH_BITS: u32 = 48;
const KEY_NANOS: usize = 100;

pub struct Share {
    owned: RoaringBitmap,
    /// The sources' lists for the slots that this node imports.
    at_source: ahash::AHashSet<u64>,
}

impl Share {
    /// `owned` has a bit for each slot. `lists` are the results of [`list_keys`] on the sources, back to back.
    pub fn new(owned: &[u8], is_importing: impl Fn(SlotId) -> bool, lists: &[u8]) -> Share {
        let marks = lists.as_chunks().0.iter().copied().map(u64::from_le_bytes);
        let at_source = marks.filter(|mark| is_importing(SlotId((mark >> HASH_BITS) as u16 % SLOTS))).collect();
        Share { owned: RoaringBitmap::from_lsb0_bytes(0, owned), at_source }
    }

    pub(crate) fn owned(&self) -> &RoaringBitmap {
        &self.owned
    }

    pub(crate) fn has(&self, key: &[u8]) -> bool {
        let slot = SlotId::of_key(key);
        self.owned.contains(slot.0.into())
            || (self.at_source.contains(&mark(slot, None)) && !self.at_source.contains(&mark(slot, Some(key))))
    }
}

/// Stands for a key, or for its slot as such.
fn mark(slot: SlotId, key: Option<&[u8]>) -> u64 {
    u64::from(slot.0) << HASH_BITS | key.map_or(0, |key| xxh3_64(key) >> (u64::BITS - HASH_BITS) | 1)
}

/// Replies with a string of 8 bytes for each of these slots and each of their keys.
pub fn list_keys(context: &Context<'_>, slots: &[SlotId]) -> SearchAction {
    let shards = if slots.is_empty() { 0 } else { context.shards };
    let tasks = (0..shards).map(|_| Listing { slots: slots.to_vec(), cursor: Cursor::START, marks: Vec::new() });
    let of_slots: Vec<u8> = slots.iter().flat_map(|&slot| mark(slot, None).to_le_bytes()).collect();
    SearchAction::scatter(tasks, move |tasks, _, reply| {
        reply.bulk(&tasks.into_iter().map(|task| task.marks).chain([of_slots]).collect::<Vec<_>>().concat());
        Ok(SearchAction::Done)
    })
}

struct Listing {
    /// The last is being scanned.
    slots: Vec<SlotId>,
    cursor: Cursor,
    marks: Vec<u8>,
}

impl Task for Listing {
    fn run(&mut self, slice: &mut Slice<'_>) -> Result<bool, Error> {
        self.slots.retain(|&slot| slice.shard.hasher.home_of(slot) == slice.indexes.home());
        while let Some(&slot) = self.slots.last().filter(|_| !slice.budget.is_spent()) {
            slice.budget.spend(KEY_NANOS);
            let next = slice.shard.dbs()[0].scan_slot(slot, self.cursor, 64, &mut |entry| {
                slice.budget.spend(KEY_NANOS);
                if !slice.shard.is_expired(entry.expiry(), slice.now) {
                    self.marks.extend(mark(slot, Some(entry.key())).to_le_bytes());
                }
            });
            self.slots.pop_if(|_| next.is_none());
            self.cursor = next.unwrap_or(Cursor::START);
        }
        Ok(self.slots.is_empty())
    }
}
