//! Regions: the parts of a segment that can each become one huge page.
//!
//! A huge page that the kernel gives at the first touch costs each arena megabytes, and one that it forms by itself brings released
//! slabs back. So slabs begin on small pages. A region is *collapsed* into a huge page when all its slabs are in use, and split again
//! before one of them is released. A collapse also makes the untouched pages resident: the rest of the header's slab, and what lies
//! behind the blocks of each slab. This *padding* is limited.

use crate::class::SLAB_BYTES;
use crate::segment::SEGMENT_BYTES;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU32, AtomicUsize};

pub(crate) const REGIONS: usize = 4;
/// The size of huge pages that the heap can use.
pub const HUGE_PAGE_BYTES: usize = SEGMENT_BYTES / REGIONS;
/// Most padding of the huge pages on average, and of a single one. The header of the larger slabs alone takes an eighth.
const PADDING_MEAN_MAX: usize = HUGE_PAGE_BYTES / 64;
const PADDING_MAX: usize = HUGE_PAGE_BYTES / 6;

/// What an attempt to collapse a region has come to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Collapse {
    Done,
    /// It would take too much padding.
    TooSparse,
    /// The system has no huge page, or cannot move the region's pages now.
    Refused,
}

/// A region's record. All zeros are a valid one.
///
/// A release clears bits of `in_use` and then reads `huge`, and a collapse writes `huge` and then reads `in_use`. So if they
/// overlap, at least one of them sees the other.
pub(crate) struct Region {
    /// A bit for each 64 KiB that belongs to the header or to a slab that is not clean. Bits are set under the arena's lock.
    in_use: AtomicU32,
    /// 0 on small pages; else 1 more than the bytes of padding.
    huge: AtomicUsize,
}

impl Region {
    pub(crate) fn enter(&self, start: usize, bytes: usize) {
        self.in_use.fetch_or(bits(start, bytes), SeqCst);
    }

    pub(crate) fn leave(&self, start: usize, bytes: usize) {
        self.in_use.fetch_and(!bits(start, bytes), SeqCst);
    }

    /// Whether all of a range within the region is in use.
    pub(crate) fn uses(&self, start: usize, bytes: usize) -> bool {
        !self.in_use.load(SeqCst) & bits(start, bytes) == 0
    }

    /// Bytes; `None` on small pages.
    pub(crate) fn padding(&self) -> Option<usize> {
        self.huge.load(SeqCst).checked_sub(1)
    }

    pub(crate) fn set_huge(&self, padding: usize) {
        self.huge.store(padding + 1, SeqCst);
    }

    /// True if it was a huge page, which the caller must then split.
    pub(crate) fn set_small(&self) -> bool {
        self.padding().is_some() && self.huge.swap(0, SeqCst) > 0
    }
}

fn bits(start: usize, bytes: usize) -> u32 {
    (u32::MAX >> (32 - bytes / SLAB_BYTES[0])) << (start % HUGE_PAGE_BYTES / SLAB_BYTES[0])
}

/// The padding that a heap's huge pages may have, and that they have, bytes.
#[derive(Default)]
pub(crate) struct Padding {
    allowed: usize,
    taken: usize,
}

impl Padding {
    pub(crate) fn add_page(&mut self, padding: usize) {
        self.allowed += PADDING_MEAN_MAX;
        self.taken += padding;
    }

    /// The most that a further huge page may have.
    pub(crate) fn left(&self) -> usize {
        (PADDING_MEAN_MAX + self.allowed.saturating_sub(self.taken)).min(PADDING_MAX)
    }
}
