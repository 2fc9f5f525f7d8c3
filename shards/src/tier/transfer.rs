//! One read or write of the file. Any thread may carry it out; each must be [finished](Transfer::finish).

use super::fetch::Fetch;
use super::segment::{Location, Segment, payload_of};
use super::space::Extent;
use super::{BLOCK_BYTES, Tier};
use std::ops::Range;
use std::sync::{Arc, Weak};

pub struct Transfer {
    /// Its blocks are not used again before the transfer has ended.
    extent: Arc<Extent>,
    /// Whole blocks of the extent.
    within: Range<usize>,
    purpose: Purpose,
}

enum Purpose {
    /// `record`: its bytes among those that are read.
    Fetch {
        fetch: Weak<Fetch>,
        record: Range<usize>,
        seed: u64,
    },
    Write(Weak<Segment>),
    Compaction(Weak<Segment>, Arc<Tier>),
}

impl Transfer {
    pub(super) fn read_of(Location { extent, within, seed }: Location, fetch: &Arc<Fetch>) -> Transfer {
        let start = within.start - within.start % BLOCK_BYTES;
        let purpose = Purpose::Fetch { fetch: Arc::downgrade(fetch), record: within.start - start..within.end - start, seed };
        Transfer { extent, within: start..within.end.next_multiple_of(BLOCK_BYTES), purpose }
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

    /// Whether it reads one value.
    pub fn is_fetch(&self) -> bool {
        matches!(self.purpose, Purpose::Fetch { .. })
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
            Purpose::Fetch { fetch, record, seed } => {
                let payload = bytes.and_then(|bytes| payload_of(&bytes[record], seed));
                fetch.upgrade().into_iter().for_each(|fetch| fetch.finish(payload));
                payload.is_some()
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
