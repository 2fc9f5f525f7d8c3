//! Decides which segment is written or compacted next, and so whether the tier has [`Room`].
//!
//! A segment gets its blocks when its write begins. The blocks of a failed write are set aside, and the segment tries others: a full
//! disk refuses the file's end, and takes the space that deletes have freed.
//!
//! Compactions take the segment with the most dead bytes. A compacted segment is written before all others, as it has freed its space.

use super::space::{Extent, Space};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};

/// A segment's dead bytes are counted in so many parts of it.
pub(super) const PARTS: usize = 15;
/// Compacting at a third bounds the file at 1.5 times the live bytes, and writes each byte about three times.
const SPARSE_PARTS: u8 = PARTS as u8 / 3;
/// Compactions from the beginning of their read to the end of their write. They take memory all that time.
const COMPACTIONS_MAX: usize = 4;
/// The file grows only while at most so many segments wait to be compacted.
const SPARSE_MAX: usize = 8;
/// After so many failed writes, the others wait for [`Writes::retry`].
const FAILURES_MAX: usize = 64;

/// Whether the tier takes values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Room {
    Enough,
    /// It will when the transfers under way have ended.
    Later,
    /// The file is full, or cannot be written.
    None,
}

pub(super) struct Unwritten<S> {
    pub segment: Weak<S>,
    /// Whole blocks.
    pub bytes: usize,
    pub is_compacted: bool,
}

pub(super) enum Due<S> {
    Write(Arc<S>, Extent),
    Compaction(Arc<S>),
}

/// `S` is a segment.
pub(super) struct Writes<S> {
    space: Arc<Space>,
    unwritten: VecDeque<Unwritten<S>>,
    /// The written segments that have dead parts, by the number of these and their serial.
    sparse: BTreeMap<(u8, u64), Weak<S>>,
    /// Writes, and reads of compactions, that have begun and not ended.
    under_way: usize,
    compactions: usize,
    /// Bytes of sealed segments that are not written yet, and their limit.
    buffered_bytes: usize,
    buffered_bytes_max: usize,
    /// The blocks of the writes that have failed since the last retry. The file does not grow while there are any.
    failed: Vec<Arc<Extent>>,
    /// The end of the last block that a write has reached.
    written_end: u64,
    /// The latest write before `written_end` has failed, so freed space does not help.
    is_broken: bool,
    has_latest_failed: bool,
}

impl<S> Writes<S> {
    pub(super) fn new(space: Arc<Space>) -> Writes<S> {
        Writes {
            space,
            unwritten: VecDeque::new(),
            sparse: BTreeMap::new(),
            under_way: 0,
            compactions: 0,
            buffered_bytes: 0,
            buffered_bytes_max: 0,
            failed: Vec::new(),
            written_end: 0,
            is_broken: false,
            has_latest_failed: false,
        }
    }

    pub(super) fn set_limit(&mut self, buffered_bytes_max: usize) {
        self.buffered_bytes_max = buffered_bytes_max;
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.buffered_bytes
    }

    pub(super) fn buffered_bytes_max(&self) -> usize {
        self.buffered_bytes_max
    }

    pub(super) fn is_failing(&self) -> bool {
        !self.failed.is_empty()
    }

    pub(super) fn is_broken(&self) -> bool {
        self.is_broken
    }

    /// The room for another segment of so many bytes.
    pub(super) fn room(&self, bytes: usize) -> Room {
        let fits = self.space.available(!self.is_failing()) >= (self.buffered_bytes + bytes) as u64;
        // A compacted segment may wait for the last reads of its former blocks.
        let is_busy = self.under_way > 0 || (self.compactions > 0 && !self.is_failing());
        match fits && self.buffered_bytes < self.buffered_bytes_max {
            _ if self.is_broken || self.failed.len() >= FAILURES_MAX => Room::None,
            true => Room::Enough,
            // A segment that another core is dropping counts as buffered, although nothing is left to write.
            false if fits || is_busy || self.can_write() || self.can_compact() => Room::Later,
            false => Room::None,
        }
    }

    /// Whether a segment of so many bytes can be expected to reach the disk. A retry is no reason for that.
    pub(super) fn will_take(&self, bytes: usize) -> bool {
        let fits = || self.space.available(false) >= (self.buffered_bytes + bytes) as u64;
        self.room(bytes) != Room::None && (!self.has_latest_failed || self.buffered_bytes == 0 || fits())
    }

    /// Whether [`Writes::next`] may find something, now or when blocks have been freed.
    pub(super) fn has_work(&self) -> bool {
        self.failed.len() < FAILURES_MAX && (!self.unwritten.is_empty() || self.can_compact())
    }

    fn may_grow(&self, first: &Unwritten<S>) -> bool {
        let is_behind = || self.sparse.range((SPARSE_PARTS, 0)..).nth(SPARSE_MAX).is_some();
        !self.is_failing() && (first.is_compacted || !is_behind())
    }

    fn can_write(&self) -> bool {
        let fits = |first: &Unwritten<S>| self.space.available(self.may_grow(first)) >= first.bytes as u64;
        self.unwritten.front().is_some_and(|first| first.segment.strong_count() == 0 || fits(first))
    }

    fn can_compact(&self) -> bool {
        let is_tight = || self.space.available(!self.is_failing()) < (self.buffered_bytes + self.buffered_bytes_max) as u64;
        let sparsest = self.sparse.last_key_value();
        self.compactions < COMPACTIONS_MAX && sparsest.is_some_and(|((parts, _), _)| *parts >= SPARSE_PARTS || is_tight())
    }

    /// The caller reports the end with [`Writes::end_write`] or [`Writes::end_read`].
    pub(super) fn next(&mut self) -> Option<Due<S>> {
        if self.failed.len() >= FAILURES_MAX {
            return None;
        }
        let due = self.next_write().or_else(|| self.next_compaction())?;
        self.under_way += 1;
        Some(due)
    }

    fn next_write(&mut self) -> Option<Due<S>> {
        while let Some(first) = self.unwritten.front() {
            let is_gone = first.segment.strong_count() == 0;
            let extent = if is_gone { None } else { Some(self.space.allocate(first.bytes, self.may_grow(first))?) };
            let first = self.unwritten.pop_front()?;
            if let Some(extent) = extent
                && let Some(segment) = first.segment.upgrade()
            {
                return Some(Due::Write(segment, extent));
            }
        }
        None
    }

    fn next_compaction(&mut self) -> Option<Due<S>> {
        while self.can_compact() {
            if let Some(segment) = self.sparse.pop_last()?.1.upgrade() {
                self.compactions += 1;
                return Some(Due::Compaction(segment));
            }
        }
        None
    }

    /// Takes a segment's new image. The caller reports its end with [`Writes::forget_image`].
    pub(super) fn add_image(&mut self, unwritten: Unwritten<S>) {
        self.buffered_bytes += unwritten.bytes;
        self.compactions += usize::from(unwritten.is_compacted);
        self.queue(unwritten);
    }

    pub(super) fn queue(&mut self, unwritten: Unwritten<S>) {
        match unwritten.is_compacted {
            true => self.unwritten.push_front(unwritten),
            false => self.unwritten.push_back(unwritten),
        }
    }

    pub(super) fn forget_image(&mut self, unwritten: &Unwritten<S>) {
        self.buffered_bytes -= unwritten.bytes;
        self.compactions -= usize::from(unwritten.is_compacted);
    }

    pub(super) fn end_write(&mut self, extent: &Arc<Extent>, has_succeeded: bool) {
        self.under_way -= 1;
        self.has_latest_failed = !has_succeeded;
        if has_succeeded {
            self.written_end = self.written_end.max(extent.end());
            self.is_broken = false;
        } else {
            self.is_broken |= extent.end() <= self.written_end;
            self.failed.push(extent.clone());
        }
    }

    pub(super) fn end_read(&mut self) {
        self.under_way -= 1;
        self.compactions -= 1;
    }

    /// Lists a segment with a new number of dead parts. 0: it is not listed.
    pub(super) fn list_sparse(&mut self, serial: u64, segment: Weak<S>, before: u8, parts: u8) {
        self.sparse.remove(&(before, serial));
        if parts > 0 {
            self.sparse.insert((parts, serial), segment);
        }
    }

    pub(super) fn retry(&mut self) {
        self.failed.clear();
        self.space.truncate(self.written_end);
        // Only a write can tell that the disk works again.
        self.is_broken &= !self.unwritten.is_empty();
    }
}
