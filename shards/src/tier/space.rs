//! Which parts of the file are free. An extent comes from the smallest hole that fits, and holes that touch are joined.

use super::{BLOCK_BYTES, lock};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

pub(super) struct Space {
    holes: Mutex<Holes>,
    is_tight: AtomicBool,
}

/// Whole blocks of the file. They are free again when it is dropped.
pub(super) struct Extent {
    space: Arc<Space>,
    bytes: Range<u64>,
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

fn whole_blocks(bytes: usize) -> u64 {
    bytes.next_multiple_of(BLOCK_BYTES) as u64
}

impl Space {
    pub(super) fn new(file_bytes_max: u64) -> Space {
        let space = Space { holes: Mutex::default(), is_tight: false.into() };
        space.set_limit(file_bytes_max);
        space
    }

    pub(super) fn set_limit(&self, file_bytes_max: u64) {
        self.change(|holes| holes.file_bytes_max = file_bytes_max - file_bytes_max % BLOCK_BYTES as u64);
    }

    pub(super) fn file_bytes(&self) -> u64 {
        lock(&self.holes).file_bytes
    }

    /// Whether seven eighths of the limit are in use.
    pub(super) fn is_tight(&self) -> bool {
        self.is_tight.load(Relaxed)
    }

    /// Whether [`Space::allocate`] would find so many bytes.
    pub(super) fn has(&self, bytes: usize, may_grow: bool) -> bool {
        let holes = lock(&self.holes);
        holes.largest().max(if may_grow { holes.growth_max() } else { 0 }) >= whole_blocks(bytes)
    }

    /// An extent of `most` bytes, or of at least `least` if that keeps the file from growing.
    pub(super) fn allocate(self: &Arc<Self>, least: usize, most: usize, may_grow: bool) -> Option<Extent> {
        let bytes = self.change(|holes| {
            if holes.largest() < whole_blocks(least) && may_grow && holes.growth_max() >= whole_blocks(least) {
                let start = holes.file_bytes;
                holes.file_bytes += holes.growth_max().min(whole_blocks(most));
                holes.give(start..holes.file_bytes);
            }
            holes.take(holes.largest().clamp(whole_blocks(least), whole_blocks(most)))
        })?;
        Some(Extent { space: self.clone(), bytes })
    }

    fn change<R>(&self, change: impl FnOnce(&mut Holes) -> R) -> R {
        let mut holes = lock(&self.holes);
        let result = change(&mut holes);
        self.is_tight.store(holes.free_bytes + holes.growth_max() < holes.file_bytes_max / 8, Relaxed);
        result
    }
}

impl Extent {
    pub(super) fn start(&self) -> u64 {
        self.bytes.start
    }

    pub(super) fn len(&self) -> usize {
        (self.bytes.end - self.bytes.start) as usize
    }

    /// Exchanges the extent for the one that fits `bytes` best, which are not more than it has. The two may overlap.
    pub(super) fn refit(&mut self, bytes: usize) {
        self.bytes = self.space.change(|holes| {
            holes.give(self.bytes.clone());
            holes.take(whole_blocks(bytes)).expect("the extent's own blocks are free")
        });
    }
}

impl Drop for Extent {
    fn drop(&mut self) {
        self.space.change(|holes| holes.give(self.bytes.clone()));
    }
}

impl Holes {
    fn largest(&self) -> u64 {
        self.by_len.last().map_or(0, |(len, _)| *len)
    }

    fn growth_max(&self) -> u64 {
        self.file_bytes_max.saturating_sub(self.file_bytes)
    }

    fn take(&mut self, bytes: u64) -> Option<Range<u64>> {
        let &(len, start) = self.by_len.range((bytes, 0)..).next()?;
        self.remove(start, len);
        if len > bytes {
            self.insert(start + bytes, len - bytes);
        }
        Some(start..start + bytes)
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
