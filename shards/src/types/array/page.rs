//! A page: up to [`COUNT_MAX`] neighbouring elements of an array, in the order of their indexes.
//!
//! ```text
//! first     1000
//! offsets   00 01 07           index - first, in `width` bytes each; none if the indexes are consecutive
//! starts    0  2  3            where each value begins in `text`
//! text      ab c  defg
//! ```
//!
//! An element costs its bytes, two more for its start, and zero to eight for its index. A value is found by arithmetic in a page
//! without gaps, and by binary search in any other. A change moves at most [`TEXT_BYTES_MAX`] bytes; a longer value has a page of
//! its own.

use crate::defrag::Mover;
use std::ops::{Range, RangeInclusive};

pub(crate) const COUNT_MAX: usize = 128;
/// Most bytes of values in a page with several elements.
pub(crate) const TEXT_BYTES_MAX: usize = 8 << 10;
const _: () = assert!(TEXT_BYTES_MAX <= u16::MAX as usize, "a start has 16 bits");

/// An element's position in a page, or else the position that it would get.
pub(crate) type Lookup = Result<usize, usize>;

#[derive(Clone, Default)]
pub(crate) struct Page {
    /// The index of the first element; meaningless in an empty page.
    first: u64,
    /// Bytes for each element in `offsets`, little-endian. 0: the indexes are consecutive.
    width: usize,
    offsets: Vec<u8>,
    starts: Vec<u16>,
    text: Vec<u8>,
}

impl Page {
    pub(crate) fn count(&self) -> usize {
        self.starts.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.starts.is_empty()
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.offsets.capacity() + self.starts.capacity() * size_of::<u16>() + self.text.capacity()
    }

    pub(crate) fn defragment(&mut self, mover: &mut Mover) {
        mover.vec(&mut self.offsets);
        mover.vec(&mut self.starts);
        mover.vec(&mut self.text);
    }

    pub(crate) fn index(&self, at: usize) -> u64 {
        if self.width == 0 {
            return self.first + at as u64;
        }
        self.first + self.offsets[at * self.width..][..self.width].iter().rfold(0, |offset, &byte| offset << 8 | u64::from(byte))
    }

    pub(crate) fn last_index(&self) -> Option<u64> {
        self.count().checked_sub(1).map(|at| self.index(at))
    }

    pub(crate) fn value(&self, at: usize) -> &[u8] {
        &self.text[self.start(at)..self.start(at + 1)]
    }

    pub(crate) fn find(&self, index: u64) -> Lookup {
        let Some(offset) = index.checked_sub(self.first) else { return Err(0) };
        if self.width == 0 {
            return if offset < self.count() as u64 { Ok(offset as usize) } else { Err(self.count()) };
        }
        let (mut low, mut high) = (0, self.count());
        while low < high {
            let middle = low.midpoint(high);
            if self.index(middle) < index { low = middle + 1 } else { high = middle }
        }
        if low < self.count() && self.index(low) == index { Ok(low) } else { Err(low) }
    }

    /// The positions of the elements whose indexes are in a range, which must not be empty.
    pub(crate) fn positions(&self, indexes: &RangeInclusive<u64>) -> Range<usize> {
        self.find(*indexes.start()).unwrap_or_else(|at| at)..self.find(*indexes.end()).map_or_else(|at| at, |at| at + 1)
    }

    /// Whether the page stays within its limits if a value of `value_bytes` is put at `lookup`.
    pub(crate) fn fits(&self, lookup: Lookup, value_bytes: usize) -> bool {
        let (count, replaced) = lookup.map_or((self.count() + 1, 0), |at| (self.count(), self.value(at).len()));
        count == 1 || count <= COUNT_MAX && self.text.len() - replaced + value_bytes <= TEXT_BYTES_MAX
    }

    /// Sets an element. `lookup` is what [`Page::find`] returns for `index`, and the value must [fit](Page::fits).
    pub(crate) fn put(&mut self, lookup: Lookup, index: u64, value: &[u8]) {
        debug_assert!(self.fits(lookup, value.len()));
        let at = lookup.unwrap_or_else(|at| {
            self.insert_index(at, index);
            let start = self.start(at) as u16;
            reserve(&mut self.starts, 1);
            self.starts.insert(at, start);
            at
        });
        self.replace_text(at..at + 1, value);
    }

    pub(crate) fn remove(&mut self, positions: Range<usize>) {
        if positions.is_empty() {
            return;
        }
        let indexes: Vec<u64> = (0..positions.start).chain(positions.end..self.count()).map(|at| self.index(at)).collect();
        self.replace_text(positions.clone(), &[]);
        self.starts.drain(positions);
        release(&mut self.starts);
        self.set_indexes(&indexes);
    }

    /// Moves the elements from position `at` on to a new page.
    pub(crate) fn split_off(&mut self, at: usize) -> Page {
        if at == 0 {
            return std::mem::take(self);
        }
        let mut right = Page::default();
        right.extend(self, at..self.count());
        self.remove(at..self.count());
        self.starts.shrink_to_fit();
        self.text.shrink_to_fit();
        right
    }

    /// Whether the page holds less than a quarter of what it may.
    pub(crate) fn is_underfilled(&self) -> bool {
        self.count() < COUNT_MAX / 4 && self.text.len() < TEXT_BYTES_MAX / 4
    }

    /// Whether both pages fit into one with room to spare, so that the next insertion does not split it again.
    pub(crate) fn can_join(&self, other: &Page) -> bool {
        self.count() + other.count() <= COUNT_MAX * 3 / 4 && self.text.len() + other.text.len() <= TEXT_BYTES_MAX * 3 / 4
    }

    /// Appends elements of another page. They must fit, and their indexes must be greater than those of this page.
    pub(crate) fn extend(&mut self, other: &Page, positions: Range<usize>) {
        let own = (0..self.count()).map(|at| self.index(at));
        let indexes: Vec<u64> = own.chain(positions.clone().map(|at| other.index(at))).collect();
        let (text, end) = (other.start(positions.start)..other.start(positions.end), self.text.len());
        self.starts.reserve_exact(positions.len());
        self.starts.extend(positions.map(|at| (end + other.start(at) - text.start) as u16));
        self.text.reserve_exact(text.len());
        self.text.extend_from_slice(&other.text[text]);
        self.set_indexes(&indexes);
    }

    /// Where the value at a position begins; for the position behind the last, the end of the text.
    fn start(&self, at: usize) -> usize {
        self.starts.get(at).map_or(self.text.len(), |&start| start.into())
    }

    /// Replaces the text of some elements, and moves the starts of those behind them.
    fn replace_text(&mut self, positions: Range<usize>, new: &[u8]) {
        let (old, len) = (self.start(positions.start)..self.start(positions.end), self.text.len());
        if old.end == len {
            self.text.truncate(old.start);
            reserve(&mut self.text, new.len());
            self.text.extend_from_slice(new);
        } else {
            let (new_end, new_len) = (old.start + new.len(), len - old.len() + new.len());
            reserve(&mut self.text, new_len.saturating_sub(len));
            self.text.resize(len.max(new_len), 0);
            self.text.copy_within(old.end..len, new_end);
            self.text[old.start..new_end].copy_from_slice(new);
            self.text.truncate(new_len);
        }
        release(&mut self.text);
        let shift = new.len().wrapping_sub(old.len()) as u16;
        self.starts[positions.end..].iter_mut().for_each(|start| *start = start.wrapping_add(shift));
    }

    /// Records the index of an element that is about to be inserted at position `at`.
    fn insert_index(&mut self, at: usize, index: u64) {
        let count = self.count();
        if self.width == 0 && at == 0 && (count == 0 || index + 1 == self.first) {
            self.first = index;
        } else if self.width == 0 && at == count && index - self.first == count as u64 {
            // The indexes remain consecutive.
        } else if at > 0 && width_of(index - self.first) <= self.width {
            reserve(&mut self.offsets, self.width);
            self.offsets.extend_from_slice(&(index - self.first).to_le_bytes()[..self.width]);
            self.offsets[at * self.width..].rotate_right(self.width);
            if self.offsets[count * self.width..] == (count as u64).to_le_bytes()[..self.width] {
                (self.width, self.offsets) = (0, Vec::new());
            }
        } else {
            let index_at = |at| self.index(at);
            let indexes: Vec<u64> = (0..at).map(index_at).chain([index]).chain((at..count).map(index_at)).collect();
            self.set_indexes(&indexes);
        }
    }

    /// Stores ascending indexes in their shortest form.
    fn set_indexes(&mut self, indexes: &[u64]) {
        self.first = indexes.first().copied().unwrap_or_default();
        let span = indexes.last().map_or(0, |last| last - self.first);
        self.width = if span < indexes.len() as u64 { 0 } else { width_of(span) };
        self.offsets = Vec::with_capacity(indexes.len() * self.width);
        indexes.iter().for_each(|index| self.offsets.extend_from_slice(&(index - self.first).to_le_bytes()[..self.width]));
    }

    #[cfg(test)]
    pub(crate) fn check_invariants(&self) {
        assert!(self.count() <= COUNT_MAX && (self.count() == 1 || self.text.len() <= TEXT_BYTES_MAX));
        assert_eq!(self.offsets.len(), self.count() * self.width);
        assert!((1..self.count()).all(|at| self.index(at - 1) < self.index(at)));
        assert!(self.start(0) == 0 && (0..self.count()).all(|at| self.start(at) <= self.start(at + 1)));
        assert!(self.last_index().is_none_or(|last| (self.width == 0) == (last - self.first < self.count() as u64)));
    }
}

/// The bytes that a number needs.
fn width_of(offset: u64) -> usize {
    (u64::BITS - offset.leading_zeros()).div_ceil(8) as usize
}

/// Makes room for `more` items. A buffer grows by an eighth, as doubling would waste a quarter of the array's memory.
fn reserve<T>(buffer: &mut Vec<T>, more: usize) {
    if buffer.capacity() - buffer.len() < more {
        buffer.reserve_exact(more.max(buffer.len() / 8).max(8));
    }
}

/// Frees the spare room of a buffer that is less than half full.
fn release<T>(buffer: &mut Vec<T>) {
    if buffer.capacity() > 2 * buffer.len() + 8 {
        buffer.shrink_to_fit();
    }
}
