//! `Chunk`: one buffer of a list, open at both ends.
//!
//! A chunk holds the bytes of some successive elements. It does not know its neighbours, nor the limits that apply to it. Each
//! element is an [`entry`](super::list_entry): an item with its size behind it.
//!
//! ```text
//! gap │ entry │ entry │ … │ gap
//!     start               end
//! ```
//!
//! A push writes into the gap at its side. When that is used up, the elements slide inside the buffer if enough is free at the
//! other side, and otherwise move to a somewhat larger buffer: a chunk has little slack, at a few copies per byte.
//!
//! A chunk that is not in use can be made compact: [`front`]-coded, an LZ4 block (`list-compress-depth`) or, when it is cold,
//! [`Compressed`]. A push or a pop opens it.

use super::compressed::{COMPRESSED_LENGTHS, Compressed};
use super::front;
use super::item::{Encoded, Item};
use super::list_entry::{entry_size, first, last, offset, write_entry};
use super::thin::{Thin, fill_class};
use crate::defrag::Mover;
use std::cell::Cell;
use std::ops::Range;

/// A run of elements. The buffer's tag is the end of the elements in it. Invariant: `start..end` is `count` whole elements.
/// If compact, `start` is COMPACT or LZ4. Unless they are compressed, the buffer is then their front coding or their LZ4 block, and the
/// tag their expanded bytes.
#[derive(Clone, Default)]
pub struct Chunk {
    buffer: Thin,
    start: u32,
    /// An element takes two bytes or more, and several take less than 64 KiB.
    count: u16,
    pub age: Age,
    /// Reads since [`Chunk::take_reads`].
    reads: Cell<u8>,
    compressed: Option<Box<Compressed>>,
}

/// What the walk for cold values knows of a chunk since it was last rewritten.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Age {
    #[default]
    New,
    /// The walk has come by.
    Old,
    Incompressible,
}

const _: () = assert!(size_of::<Chunk>() == 24);

/// Smallest buffer made, in bytes.
const AREA_MIN: usize = 24;
/// A pop shrinks the buffer if the elements fill less than 1/`SPARSE` of it.
const SPARSE: usize = 4;
const COMPACT: u32 = u32::MAX;
const LZ4: u32 = COMPACT - 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    Front,
    Back,
}

/// How a buffer that is full grows.
#[derive(Clone, Copy, Debug)]
pub struct Growth {
    /// The buffer grows by 1/`share`, rounded up to the next size class.
    pub share: usize,
    /// Maximum buffer size in bytes, unless a single element needs more.
    pub area_max: usize,
}

impl Chunk {
    pub const fn new() -> Self {
        Chunk { buffer: Thin::new(), start: 0, count: 0, age: Age::New, reads: Cell::new(0), compressed: None }
    }

    /// A chunk without slack that holds `entries`, which must be `count` whole ones.
    pub fn of(entries: &[u8], count: usize) -> Self {
        let mut chunk = Chunk::new();
        chunk.set(entries, count);
        chunk
    }

    #[inline]
    pub fn count(&self) -> usize {
        self.count as usize
    }

    /// Bytes of the elements, when expanded.
    #[inline]
    pub fn used(&self) -> usize {
        if self.is_compact() {
            self.compressed().map_or(self.end(), Compressed::plain_len)
        } else {
            self.end() - self.start as usize
        }
    }

    #[inline]
    pub fn is_compact(&self) -> bool {
        self.start >= LZ4
    }

    pub fn is_lz4(&self) -> bool {
        self.start == LZ4
    }

    /// Whether the elements can only be expanded all together.
    pub fn is_opaque(&self) -> bool {
        self.is_lz4() || self.compressed.is_some()
    }

    pub fn heap_bytes(&self) -> usize {
        self.buffer.heap_bytes() + self.compressed().map_or(0, |entries| size_of::<Compressed>() + entries.heap_bytes())
    }

    pub fn compressed(&self) -> Option<&Compressed> {
        self.compressed.as_deref()
    }

    /// Replaces the elements by their compressed form.
    pub fn set_compressed(&mut self, entries: Compressed) {
        assert_eq!(entries.plain_len(), self.used());
        (self.buffer, self.start, self.compressed) = (Thin::new(), COMPACT, Some(Box::new(entries)));
    }

    pub fn take_reads(&mut self) -> u8 {
        self.reads.take()
    }

    #[inline]
    fn count_read(&self) {
        self.reads.set(self.reads.get().saturating_add(1));
    }

    pub fn defragment(&mut self, mover: &mut Mover) {
        match &mut self.compressed {
            Some(entries) => mover.boxed(entries).defragment(mover),
            None => self.buffer.defragment(mover),
        }
    }

    /// The elements; if compact, expanded into `scratch`.
    #[inline]
    pub fn read<'a>(&'a self, scratch: &'a mut Vec<u8>) -> &'a [u8] {
        if !self.is_compact() {
            return self.entries();
        }
        self.expand(0..self.count(), scratch);
        scratch
    }

    /// Replaces `out` by the elements with these numbers of a compact chunk.
    pub fn expand(&self, elements: Range<usize>, out: &mut Vec<u8>) {
        /// Room for elements above the average size, and for copies of a fixed size.
        const SPARE: usize = 64;
        debug_assert!(self.is_compact());
        self.count_read();
        if self.is_opaque() {
            *out = match self.compressed() {
                Some(entries) => entries.to_vec(),
                None => lz4_flex::block::decompress(self.buffer.bytes(), self.used()).expect("a block is never changed"),
            };
            out.truncate(offset(out, self.count(), elements.end));
            out.drain(..offset(out, elements.end, elements.start));
            return;
        }
        out.clear();
        out.reserve(self.used() * elements.len() / self.count() + SPARE);
        front::expand(self.buffer.bytes(), elements, out);
    }

    /// False if no element has the encoding `item`. Much faster than a walk over the elements.
    pub fn may_contain(&self, item: &[u8]) -> bool {
        if self.is_compact() {
            self.count_read();
            self.is_opaque() || front::contains(self.buffer.bytes(), item)
        } else {
            memchr::memmem::find(self.entries(), item).is_some()
        }
    }

    /// Replaces `removed` elements from number `index` on by `item`, and leaves no slack. False, and nothing is changed, unless
    /// `admits` accepts the resulting bytes and number of elements.
    pub fn splice(&mut self, index: usize, removed: usize, item: &Encoded<'_>, admits: impl Fn(usize, usize) -> bool) -> bool {
        let (size, count) = (entry_size(item.size()), self.count() + 1 - removed);
        let admits = |used: usize| admits(used, count) && u32::try_from(used).is_ok();
        if self.is_opaque() {
            self.open();
        }
        self.age = Age::New;
        if self.is_compact() {
            let edit = front::edit(self.buffer.bytes(), index, removed, &item.to_vec());
            let used = self.used() - edit.removed_bytes + size;
            if !admits(used) {
                return false;
            }
            self.resize_range(edit.range, edit.codes.len()).copy_from_slice(&edit.codes);
            self.buffer.set_tag(used as u32);
            self.count = count as u16;
            if !front::is_worth(used, self.buffer.len()) {
                self.open();
            }
            return true;
        }
        let from = offset(self.entries(), self.count(), index);
        let to = from + offset(&self.entries()[from..], self.count() - index, removed);
        let used = self.used() - (to - from) + size;
        if !admits(used) {
            return false;
        }
        self.shrink();
        write_entry(item, self.resize_range(from..to, size));
        self.buffer.set_tag(used as u32);
        self.count = count as u16;
        true
    }

    /// Makes a range of the buffer `len` bytes long by moving the bytes behind it, and returns it.
    fn resize_range(&mut self, range: Range<usize>, len: usize) -> &mut [u8] {
        let old = self.buffer.len();
        let new = old - range.len() + len;
        if new != old {
            self.buffer.resize(new.max(old) as u32);
            self.buffer.bytes_mut().copy_within(range.end..old, range.start + len);
            self.buffer.resize(new as u32);
        }
        &mut self.buffer.bytes_mut()[range.start..][..len]
    }

    /// Makes the chunk compact if that saves a quarter.
    pub fn compress(&mut self) {
        if self.is_compact() || self.count < 2 {
            return;
        }
        let mut coded = Vec::with_capacity(self.used());
        if front::compress(self.entries(), &mut coded) {
            let (used, count) = (self.used() as u32, self.count());
            self.set(&coded, count);
            self.buffer.set_tag(used);
            self.start = COMPACT;
        }
    }

    /// Makes the chunk an LZ4 block if that saves an eighth of what [`Chunk::compress`] leaves.
    pub fn compress_with_lz4(&mut self) {
        let used = self.used();
        if self.is_opaque() || !COMPRESSED_LENGTHS.contains(&used) {
            return;
        }
        let block = lz4_flex::block::compress(self.read(&mut Vec::new()));
        self.compress();
        if block.len() <= self.buffer.len().min(used) / 8 * 7 {
            self.set(&block, self.count());
            self.buffer.set_tag(used as u32);
            self.start = LZ4;
        }
    }

    /// Undoes `compress`, `compress_with_lz4` and `set_compressed`.
    #[inline]
    pub fn open(&mut self) {
        if self.is_compact() {
            self.open_compact();
        }
    }

    #[cold]
    fn open_compact(&mut self) {
        let mut scratch = Vec::new();
        self.read(&mut scratch);
        self.set(&scratch, self.count());
    }

    /// The elements of a chunk that is not compact.
    #[inline]
    pub fn entries(&self) -> &[u8] {
        debug_assert!(!self.is_compact());
        self.count_read();
        &self.buffer.bytes()[self.start as usize..self.end()]
    }

    /// Adds an element. False if the buffer would exceed 4 GiB.
    #[inline]
    pub fn push(&mut self, end: End, item: &Encoded<'_>, growth: Growth) -> bool {
        self.open();
        let size = entry_size(item.size());
        let room = match end {
            End::Front => self.start as usize,
            End::Back => self.buffer.len() - self.end(),
        };
        if room < size && !self.make_room(end, size, growth) {
            return false;
        }
        let at = match end {
            End::Front => {
                self.start -= size as u32;
                self.start as usize
            }
            End::Back => {
                let at = self.end();
                self.buffer.set_tag((at + size) as u32);
                at
            }
        };
        write_entry(item, &mut self.buffer.bytes_mut()[at..at + size]);
        self.count += 1;
        true
    }

    /// Hands the element at an end to `f` and removes it.
    #[inline]
    pub fn pop<R>(&mut self, end: End, f: impl FnOnce(Item<'_>) -> R) -> Option<R> {
        self.open();
        let entries = self.entries();
        let (item, size) = match end {
            End::Front => first(entries)?,
            End::Back => last(entries)?,
        };
        let result = f(item);
        self.drop_bytes(end, size, 1);
        Some(result)
    }

    /// Removes `count` elements from an end.
    pub fn drop_items(&mut self, end: End, count: usize) {
        self.open();
        let count = count.min(self.count());
        let entries = self.entries();
        let bytes = match end {
            End::Front => offset(entries, self.count(), count),
            End::Back => entries.len() - offset(entries, self.count(), self.count() - count),
        };
        self.drop_bytes(end, bytes, count);
    }

    /// Replaces everything, without slack.
    pub fn set(&mut self, entries: &[u8], count: usize) {
        assert!(entries.len() <= u32::MAX as usize && count <= u16::MAX as usize);
        let len = entries.len() as u32;
        self.buffer.resize(len);
        self.buffer.set_tag(len);
        self.buffer.bytes_mut().copy_from_slice(entries);
        (self.start, self.count, self.age, self.compressed) = (0, count as u16, Age::New, None);
    }

    /// Frees the unused capacity.
    pub fn shrink(&mut self) {
        if !self.is_compact() && self.used() < self.buffer.len() {
            self.relocate(self.used(), 0);
        }
    }

    /// Panics unless the bytes, expanded, are exactly `count` elements with matching sizes. For tests.
    pub fn check_invariants(&self) {
        assert!(self.is_compact() || self.start as usize <= self.end() && self.end() <= self.buffer.len());
        let mut scratch = Vec::new();
        let (mut rest, mut count) = (self.read(&mut scratch), 0);
        assert_eq!(rest.len(), self.used());
        while let Some((item, size)) = first(rest) {
            let (same, back) = last(&rest[..size]).expect("every element has its size behind it");
            assert_eq!((item, size), (same, back));
            rest = &rest[size..];
            count += 1;
        }
        assert_eq!((rest.len(), count), (0, self.count()));
        assert!(count > 0 || self.buffer.is_empty());
    }

    #[inline]
    fn end(&self) -> usize {
        self.buffer.tag() as usize
    }

    #[inline]
    fn drop_bytes(&mut self, end: End, bytes: usize, count: usize) {
        self.count -= count as u16;
        match end {
            End::Front => self.start += bytes as u32,
            End::Back => self.buffer.set_tag((self.end() - bytes) as u32),
        }
        let used = self.used();
        if self.buffer.len() > AREA_MIN.max(used * SPARSE) || used == 0 {
            self.relocate(if used == 0 { 0 } else { fill_class(used * 2) }, 0);
        }
    }

    #[cold]
    fn make_room(&mut self, end: End, size: usize, growth: Growth) -> bool {
        let (used, area) = (self.used(), self.buffer.len());
        let slack = (used / growth.share.max(1)).min(growth.area_max.saturating_sub(used + size));
        let need = used + size + slack;
        let new_area = if need <= area { area } else { fill_class(need.max(AREA_MIN)) };
        if u32::try_from(new_area).is_err() {
            return false;
        }
        // Half of the gap at the other side stays: a queue gives it to the side that grows, a deque uses both.
        let spare = new_area - used - size;
        match end {
            End::Front => {
                let behind = ((area - self.end()) / 2).min(spare);
                self.relocate(new_area, new_area - behind - used);
            }
            End::Back => self.relocate(new_area, (self.start as usize / 2).min(spare)),
        }
        true
    }

    /// Moves the elements to offset `to` of a buffer of `area` bytes, which must hold them there.
    fn relocate(&mut self, area: usize, to: usize) {
        let (start, end) = (self.start as usize, self.end());
        let area = area as u32;
        if area as usize > self.buffer.len() {
            self.buffer.resize(area);
        }
        self.buffer.bytes_mut().copy_within(start..end, to);
        self.buffer.resize(area);
        (self.start, self.age) = (to as u32, Age::New);
        self.buffer.set_tag((to + end - start) as u32);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::VecDeque;

    const SMALL: Growth = Growth { share: 4, area_max: 300 };
    const TIGHT: Growth = Growth { share: 8, area_max: 8184 };

    #[test]
    fn short_lists_are_tight() {
        let mut chunk = Chunk::new();
        for item in ["a", "b", "c", "1", "2"] {
            assert!(chunk.push(End::Back, &Encoded::new(item.as_bytes()), SMALL));
        }
        assert_eq!((chunk.used(), chunk.heap_bytes()), (13, 24));
        for _ in 0..200 {
            chunk.push(End::Back, &Encoded::new(b"element-0000000001"), TIGHT);
        }
        assert!(chunk.heap_bytes() < 4013 * 13 / 10, "{}", chunk.heap_bytes());
        chunk.shrink();
        assert!(chunk.heap_bytes() < 4013 * 9 / 8, "{}", chunk.heap_bytes());
    }

    #[test]
    fn a_queue_stays_small() {
        let mut chunk = Chunk::new();
        for round in 0..10_000i64 {
            chunk.push(End::Back, &Encoded::int(round), TIGHT);
            if round >= 20 {
                assert_eq!(chunk.pop(End::Front, |item| item == Item::Int(round - 20)), Some(true));
            }
        }
        assert!(chunk.heap_bytes() <= 256, "{}", chunk.heap_bytes());
    }

    proptest! {
        #[test]
        fn behaves_as_a_deque(steps in prop::collection::vec((0u8..9, any::<i64>(), 0usize..70000, 0u32..64), 0..120)) {
            let (mut chunk, mut model) = (Chunk::new(), VecDeque::<Vec<u8>>::new());
            for (kind, int, len, shift) in steps {
                let bytes = if shift == 0 { vec![b'z'; len] } else { (int >> shift).to_string().into_bytes() };
                let item = Encoded::new(&bytes);
                let end = if kind % 2 == 0 { End::Front } else { End::Back };
                match (kind, end) {
                    (0..4, End::Front) => { chunk.push(end, &item, SMALL); model.push_front(bytes); }
                    (0..4, End::Back) => { chunk.push(end, &item, SMALL); model.push_back(bytes); }
                    (4..6, End::Front) => prop_assert_eq!(chunk.pop(end, |item| item.to_vec()), model.pop_front()),
                    (4..6, End::Back) => prop_assert_eq!(chunk.pop(end, |item| item.to_vec()), model.pop_back()),
                    (6..8, _) => {
                        let count = (len % 5).min(model.len());
                        chunk.drop_items(end, count);
                        for _ in 0..count { if end == End::Front { model.pop_front() } else { model.pop_back() }; }
                    }
                    _ => {
                        chunk.shrink();
                        chunk.compress();
                        chunk.check_invariants();
                        chunk.open();
                    }
                }
                chunk.check_invariants();
                prop_assert_eq!(chunk.count(), model.len());
                let entries = chunk.entries();
                for (index, want) in model.iter().enumerate() {
                    let (item, _) = first(&entries[offset(entries, model.len(), index)..]).unwrap();
                    prop_assert!(item.eq_bytes(want));
                }
            }
        }
    }
}
