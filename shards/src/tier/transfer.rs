//! One read or write of the file. Any thread may carry it out, and must [advance](Transfer::advance) it until it has ended.
//!
//! It goes in pieces: each is within one run of the extent, and the kernel may do only a part of it.

use super::fetch::Fetch;
use super::segment::{Location, Segment, payload_of};
use super::space::Extent;
use super::writes::Writes;
use super::{BLOCK_BYTES_MIN, Tier};
use kvheap::Account;
use smallvec::SmallVec;
use std::ops::Range;
use std::sync::{Arc, Weak};

/// Two reads become one if at most so many bytes lie between them.
const GAP_BYTES_MAX: usize = 2 * BLOCK_BYTES_MIN;
/// A piece needs a buffer of its own.
const PIECE_BYTES_MAX: usize = 512 << 10;

pub struct Transfer {
    /// Its blocks are not used again before the transfer has ended.
    extent: Arc<Extent>,
    /// Whole blocks of the extent, and how many bytes of these are transferred.
    within: Range<usize>,
    done: usize,
    /// What the earlier pieces have read.
    gathered: Vec<u8>,
    purpose: Purpose,
}

enum Purpose {
    Fetch(SmallVec<Sought, 1>),
    Write(Weak<Segment>, Arc<Tier>),
    Compaction(Weak<Segment>, Arc<Tier>),
}

struct Sought {
    fetch: Weak<Fetch>,
    /// Its bytes in the extent.
    record: Range<usize>,
    seed: u64,
}

/// What a piece has led to.
pub enum Progress {
    Continues(Transfer),
    Succeeded,
    Failed,
    /// All bytes were read, and a checksum is wrong.
    Damaged,
}

impl Transfer {
    fn new(extent: Arc<Extent>, within: Range<usize>, purpose: Purpose) -> Transfer {
        Transfer { extent, within, done: 0, gathered: Vec::new(), purpose }
    }

    pub(super) fn read_of(Location { extent, within, seed }: Location, fetch: &Arc<Fetch>) -> Transfer {
        let block_bytes = extent.block_bytes();
        let blocks = within.start - within.start % block_bytes..within.end.next_multiple_of(block_bytes);
        Transfer::new(
            extent,
            blocks,
            Purpose::Fetch(SmallVec::from([Sought { fetch: Arc::downgrade(fetch), record: within, seed }])),
        )
    }

    /// Joins the reads of records that lie near each other in a segment.
    pub(super) fn coalesce(reads: &mut Vec<Transfer>) {
        reads.sort_unstable_by_key(|read| (read.extent.end(), read.within.start));
        reads.dedup_by(|next, last| {
            let is_near = Arc::ptr_eq(&next.extent, &last.extent) && next.within.start <= last.within.end + GAP_BYTES_MAX;
            if let (true, Purpose::Fetch(more), Purpose::Fetch(all)) = (is_near, &mut next.purpose, &mut last.purpose) {
                all.append(more);
                last.within.end = last.within.end.max(next.within.end);
            }
            is_near
        });
    }

    pub(super) fn write_of(segment: &Arc<Segment>, extent: Extent) -> Transfer {
        let within = 0..extent.len();
        let extent = Account::Data.within(|| Arc::new(extent));
        Transfer::new(extent, within, Purpose::Write(Arc::downgrade(segment), segment.tier.clone()))
    }

    pub(super) fn compaction_of(segment: &Arc<Segment>, extent: Arc<Extent>) -> Transfer {
        let within = 0..extent.len();
        Transfer::new(extent, within, Purpose::Compaction(Arc::downgrade(segment), segment.tier.clone()))
    }

    /// The part of the file that is to be read or written next.
    pub fn piece(&self) -> Range<u64> {
        let run = self.extent.run_from(self.within.start + self.done);
        let most = (self.bytes() - self.done).min(PIECE_BYTES_MAX.max(self.extent.block_bytes()));
        run.start..run.end.min(run.start + most as u64)
    }

    /// Of all pieces.
    pub fn bytes(&self) -> usize {
        self.within.len()
    }

    pub fn is_write(&self) -> bool {
        matches!(self.purpose, Purpose::Write(..))
    }

    /// Whether it reads values that somebody waits for.
    pub fn is_fetch(&self) -> bool {
        matches!(self.purpose, Purpose::Fetch(_))
    }

    /// Puts what a write has to write next into the buffer of its piece.
    pub fn fill(&self, buffer: &mut [u8]) {
        if let Purpose::Write(segment, _) = &self.purpose
            && let Some(segment) = segment.upgrade()
        {
            segment.copy_image(self.done, buffer);
        }
    }

    /// `bytes`: those of the piece that were read or written; `None` after an error. Less than a block counts as an error.
    pub fn advance(mut self, bytes: Option<&[u8]>) -> Progress {
        let whole_blocks = bytes.map(|bytes| &bytes[..bytes.len() - bytes.len() % self.extent.block_bytes()]);
        let Some(bytes) = whole_blocks.filter(|bytes| !bytes.is_empty()) else { return self.end(None) };
        if bytes.len() == self.bytes() {
            return self.end(Some(bytes));
        }
        self.done += bytes.len();
        if !self.is_write() {
            Account::Other.within(|| self.gathered.reserve_exact(self.within.len() - self.gathered.len()));
            self.gathered.extend_from_slice(bytes);
        }
        if self.done < self.bytes() { Progress::Continues(self) } else { self.end(Some(&[])) }
    }

    /// `bytes`: all that were read, unless they are gathered.
    fn end(self, bytes: Option<&[u8]>) -> Progress {
        let Transfer { extent, within, gathered, purpose, .. } = self;
        let has_failed = bytes.is_none();
        let in_extent = |record: &Range<usize>| record.start - within.start..record.end - within.start;
        let bytes = bytes.map(|bytes| if gathered.is_empty() { bytes } else { &gathered });
        let mut is_whole = true;
        match purpose {
            Purpose::Fetch(all) => {
                drop(extent);
                // A long record is not copied.
                if let ([Sought { fetch, record, seed }], false) = (&all[..], has_failed || gathered.is_empty())
                    && let Some(payload) = payload_of(&gathered[in_extent(record)], *seed)
                {
                    let start = payload.as_ptr().addr() - gathered.as_ptr().addr();
                    let payload = start..start + payload.len();
                    if let Some(fetch) = fetch.upgrade() {
                        fetch.finish(Some(Account::Other.within(|| bytes::Bytes::from(gathered).slice(payload))));
                    }
                    return Progress::Succeeded;
                }
                for Sought { fetch, record, seed } in all {
                    let payload = bytes.and_then(|bytes| payload_of(&bytes[in_extent(&record)], seed));
                    if let Some(fetch) = fetch.upgrade() {
                        fetch.finish_with_copy(payload);
                    }
                    is_whole &= payload.is_some();
                }
            }
            Purpose::Write(segment, tier) => {
                if let Some(segment) = segment.upgrade() {
                    segment.end_write((!has_failed).then(|| extent.clone()));
                }
                tier.change_writes(|writes| writes.end_write(&extent, !has_failed));
            }
            Purpose::Compaction(segment, tier) => {
                drop(extent);
                is_whole = segment.upgrade().is_none_or(|segment| segment.compact(bytes).is_some());
                tier.change_writes(Writes::end_read);
            }
        }
        match is_whole {
            _ if has_failed => Progress::Failed,
            true => Progress::Succeeded,
            false => Progress::Damaged,
        }
    }
}
