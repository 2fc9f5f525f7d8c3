//! Which parts of the file are free. An extent comes from the smallest hole that fits, or else from several, so free space is never
//! too fragmented to be used. Holes that touch are joined.

use super::lock;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex};

/// The file grows before an extent takes a shorter hole for a part of its bytes.
const RUN_BYTES_MIN: u64 = 32 << 10;

pub(super) struct Space {
    holes: Mutex<Holes>,
    block_bytes: usize,
}

/// Whole blocks of the file, in one or more runs. They are free again when it is dropped.
pub(super) struct Extent {
    space: Arc<Space>,
    runs: SmallVec<Range<u64>, 1>,
}

#[derive(Default)]
struct Holes {
    /// Their lengths by their starts, and both in the order of the lengths.
    by_start: BTreeMap<u64, u64>,
    by_len: BTreeSet<(u64, u64)>,
    free_bytes: u64,
    file_bytes: u64,
    file_bytes_max: u64,
}

impl Space {
    pub(super) fn new(block_bytes: usize) -> Space {
        Space { holes: Mutex::default(), block_bytes }
    }

    pub(super) fn set_limit(&self, file_bytes_max: u64) {
        lock(&self.holes).file_bytes_max = file_bytes_max - file_bytes_max % self.block_bytes as u64;
    }

    pub(super) fn file_bytes(&self) -> u64 {
        lock(&self.holes).file_bytes
    }

    pub(super) fn whole_blocks(&self, bytes: usize) -> usize {
        bytes.next_multiple_of(self.block_bytes)
    }

    /// The most bytes that [`Space::allocate`] would find.
    pub(super) fn available(&self, may_grow: bool) -> u64 {
        let holes = lock(&self.holes);
        holes.free_bytes + holes.growth_max(may_grow)
    }

    /// Forgets the hole at the file's end, as far as it lies behind `least`. The file has to grow again to use these blocks.
    pub(super) fn truncate(&self, least: u64) {
        let mut holes = lock(&self.holes);
        let Some((&start, &len)) = holes.by_start.last_key_value() else { return };
        if start + len == holes.file_bytes && least < holes.file_bytes {
            holes.remove(start, len);
            holes.file_bytes = start.max(least);
            if start < least {
                holes.insert(start, least - start);
            }
        }
    }

    pub(super) fn allocate(self: &Arc<Self>, bytes: usize, may_grow: bool) -> Option<Extent> {
        let mut holes = lock(&self.holes);
        let mut left = self.whole_blocks(bytes) as u64;
        if left > holes.free_bytes + holes.growth_max(may_grow) {
            return None;
        }
        let mut runs = SmallVec::new();
        while left > 0 {
            let growth = holes.growth_max(may_grow).min(left);
            if holes.largest() < left.min(RUN_BYTES_MIN) && growth > 0 {
                let added = holes.file_bytes..holes.file_bytes + growth;
                holes.file_bytes = added.end;
                holes.give(added);
            }
            let run = holes.take(left);
            left -= run.end - run.start;
            runs.push(run);
        }
        Some(Extent { space: self.clone(), runs })
    }
}

impl Extent {
    pub(super) fn len(&self) -> usize {
        self.runs.iter().map(|run| (run.end - run.start) as usize).sum()
    }

    pub(super) fn block_bytes(&self) -> usize {
        self.space.block_bytes
    }

    /// The offset behind its last byte in the file.
    pub(super) fn end(&self) -> u64 {
        self.runs.iter().map(|run| run.end).max().unwrap_or(0)
    }

    /// The part of the file that has the extent's bytes from `at` to the end of their run.
    pub(super) fn run_from(&self, at: usize) -> Range<u64> {
        let mut at = at as u64;
        for run in &self.runs {
            if run.start + at < run.end {
                return run.start + at..run.end;
            }
            at -= run.end - run.start;
        }
        unreachable!("a transfer stays within its extent")
    }
}

impl Drop for Extent {
    fn drop(&mut self) {
        let mut holes = lock(&self.space.holes);
        for run in self.runs.drain(..) {
            holes.give(run);
        }
    }
}

impl Holes {
    fn largest(&self) -> u64 {
        self.by_len.last().map_or(0, |(len, _)| *len)
    }

    fn growth_max(&self, may_grow: bool) -> u64 {
        if may_grow { self.file_bytes_max.saturating_sub(self.file_bytes) } else { 0 }
    }

    /// So many bytes of the smallest hole that has them, or all of the largest.
    fn take(&mut self, bytes: u64) -> Range<u64> {
        let bytes = bytes.min(self.largest());
        let &(len, start) = self.by_len.range((bytes, 0)..).next().expect("the caller has counted the free bytes");
        self.remove(start, len);
        if len > bytes {
            self.insert(start + bytes, len - bytes);
        }
        start..start + bytes
    }

    fn give(&mut self, mut freed: Range<u64>) {
        if let Some((&start, &len)) = self.by_start.range(..freed.end).next_back() {
            assert!(start + len <= freed.start, "no block is freed twice");
            if start + len == freed.start {
                self.remove(start, len);
                freed.start = start;
            }
        }
        if let Some(&len) = self.by_start.get(&freed.end) {
            self.remove(freed.end, len);
            freed.end += len;
        }
        self.insert(freed.start, freed.end - freed.start);
    }

    fn insert(&mut self, start: u64, len: u64) {
        self.by_start.insert(start, len);
        self.by_len.insert((len, start));
        self.free_bytes += len;
    }

    fn remove(&mut self, start: u64, len: u64) {
        self.by_start.remove(&start);
        self.by_len.remove(&(len, start));
        self.free_bytes -= len;
    }
}
