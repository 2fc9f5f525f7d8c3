//! One read or write of the file. Any thread may carry it out; each must be [finished](Transfer::finish).

use super::fetch::Fetch;
use super::segment::{Location, Segment, payload_of};
use super::space::Extent;
use super::{BLOCK_BYTES, Tier};
use smallvec::{SmallVec, smallvec};
use std::ops::Range;
use std::sync::{Arc, Weak};

/// Two reads become one if at most so many bytes lie between them.
const GAP_BYTES_MAX: usize = 2 * BLOCK_BYTES;

pub struct Transfer {
    /// Its blocks are not used again before the transfer has ended.
    extent: Arc<Extent>,
    /// Whole blocks of the extent.
    within: Range<usize>,
    purpose: Purpose,
}

enum Purpose {
    Fetch(SmallVec<[Sought; 1]>),
    Write(Weak<Segment>),
    Compaction(Weak<Segment>, Arc<Tier>),
}

struct Sought {
    fetch: Weak<Fetch>,
    /// Its bytes in the extent.
    record: Range<usize>,
    seed: u64,
}

impl Transfer {
    pub(super) fn read_of(Location { extent, within, seed }: Location, fetch: &Arc<Fetch>) -> Transfer {
        let blocks = within.start - within.start % BLOCK_BYTES..within.end.next_multiple_of(BLOCK_BYTES);
        let purpose = Purpose::Fetch(smallvec![Sought { fetch: Arc::downgrade(fetch), record: within, seed }]);
        Transfer { extent, within: blocks, purpose }
    }

    /// Joins the reads of records that lie near each other in a segment.
    pub(super) fn coalesce(reads: &mut Vec<Transfer>) {
        reads.sort_unstable_by_key(Transfer::offset);
        reads.dedup_by(|next, last| {
            let is_near = Arc::ptr_eq(&next.extent, &last.extent) && next.within.start <= last.within.end + GAP_BYTES_MAX;
            if let (true, Purpose::Fetch(more), Purpose::Fetch(all)) = (is_near, &mut next.purpose, &mut last.purpose) {
                all.append(more);
                last.within.end = last.within.end.max(next.within.end);
            }
            is_near
        });
    }

    pub(super) fn write_of(segment: &Arc<Segment>) -> Transfer {
        let extent = segment.place();
        Transfer { within: 0..extent.len(), extent, purpose: Purpose::Write(Arc::downgrade(segment)) }
    }

    pub(super) fn compaction_of(segment: &Arc<Segment>) -> Transfer {
        let extent = segment.extent();
        Transfer { within: 0..extent.len(), extent, purpose: Purpose::Compaction(Arc::downgrade(segment), segment.tier.clone()) }
    }

    pub fn offset(&self) -> u64 {
        self.extent.start() + self.within.start as u64
    }

    pub fn bytes(&self) -> usize {
        self.within.len()
    }

    pub fn is_write(&self) -> bool {
        matches!(self.purpose, Purpose::Write(_))
    }

    /// Whether it reads values that somebody waits for.
    pub fn is_fetch(&self) -> bool {
        matches!(self.purpose, Purpose::Fetch(_))
    }

    /// Puts what a write has to write at the beginning of `buffer`.
    pub fn fill(&self, buffer: &mut [u8]) {
        if let Purpose::Write(segment) = &self.purpose {
            segment.upgrade().into_iter().for_each(|segment| segment.copy_image(buffer));
        }
    }

    /// `bytes`: those that were read or written; `None` after an error. Returns false after an error, and if a record is damaged.
    pub fn finish(self, bytes: Option<&[u8]>) -> bool {
        drop(self.extent);
        match self.purpose {
            Purpose::Fetch(all) => {
                let mut are_whole = true;
                for Sought { fetch, record, seed } in all {
                    let record = record.start - self.within.start..record.end - self.within.start;
                    let payload = bytes.and_then(|bytes| payload_of(&bytes[record], seed));
                    fetch.upgrade().into_iter().for_each(|fetch| fetch.finish(payload));
                    are_whole &= payload.is_some();
                }
                are_whole
            }
            Purpose::Write(segment) => {
                segment.upgrade().into_iter().for_each(|segment| segment.end_write(bytes.is_some()));
                bytes.is_some()
            }
            Purpose::Compaction(segment, tier) => {
                let is_whole = segment.upgrade().is_none_or(|segment| segment.compact(bytes).is_some());
                tier.change_queues(|queues| queues.compactions -= 1);
                is_whole && bytes.is_some()
            }
        }
    }
}
