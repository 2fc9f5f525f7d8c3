//! `List`: the value of a list key, a deque of chunks.
//!
//! Owns the order of the elements and how they are spread over chunks. Knows nothing of commands and replies; the limits are
//! passed as an argument. Nearly all lists fit one chunk and consist of just that chunk; a longer list has a ring of chunks.
//! Pushing and popping touch one chunk at the end. An index is found by skipping whole chunks from the nearer end, whose counts
//! are adjacent in the ring. A chunk grows while it is an end of the list, and frees its unused capacity when it no longer is.
//!
//! Chunks that are two or more away from both ends are kept in a compact form if that saves enough. A reader expands the elements
//! that it wants into a temporary buffer. When a compact chunk becomes an end of the list it is expanded permanently.

mod depth;
mod edit;
mod encoding;
mod search;
mod walk;

use std::collections::VecDeque;

use super::chunk::{Chunk, End, Growth};
use super::item::{Encoded, Item};
use super::list_entry::{entry_size, first, offset};
use crate::defrag::{Mover, Progress};
use crate::settings::Settings;
pub use walk::Walk;

/// A list of byte strings. Invariant: no chunk of a ring is empty, a ring has one or more, its ends are not front-coded.
#[derive(Clone)]
pub struct List(Repr);

#[derive(Clone)]
enum Repr {
    One(Chunk),
    Many(Box<Ring>),
}

#[derive(Clone)]
struct Ring {
    chunks: VecDeque<Chunk>,
    len: usize,
    /// `list-compress-depth` when the ring last grew or was edited.
    depth: usize,
    /// See [`encoding`].
    is_listpack: bool,
}

const _: () = assert!(size_of::<List>() == 24);

/// How large a chunk may grow, and which chunks are compressed. A single element larger than a chunk has a chunk of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListLimit {
    bytes: usize,
    items: usize,
    /// `list-compress-depth`.
    depth: usize,
}

/// Chunks at each end of a ring that are not front-coded, so that a list that grows and shrinks around a chunk boundary does not
/// compress and expand each time.
pub(crate) const OPEN_CHUNKS: usize = 2;
/// How a full chunk grows (see [`Growth::share`]). A single chunk grows by an eighth, as unused memory matters for short lists;
/// the ends of a ring double, to copy less often.
const TIGHT: usize = 8;
const DOUBLE: usize = 1;
/// Bytes of the buffer's header. Subtracted from the limit, so that the allocation of a full chunk is a power of two.
const BLOCK_HEADER: usize = 8;
/// Upper bound where the limit is a number of elements, as in Redis.
const COUNTED_BYTES: usize = 8 << 10;

impl ListLimit {
    pub fn new(settings: &Settings) -> Self {
        ListLimit { depth: settings.list_compress_depth, ..ListLimit::from_config(settings.list_max_listpack_size.into()) }
    }

    /// Resolves a value of `list-max-listpack-size`: -1 to -5 are 4 to 64 KiB, positive is a number of elements.
    pub const fn from_config(value: i64) -> Self {
        let block = match value {
            0.. => COUNTED_BYTES,
            -5..=-1 => 2048 << -value,
            _ => 2048 << 5,
        };
        let items = match value {
            0 => 1,
            1.. => value as usize,
            _ => usize::MAX,
        };
        ListLimit { bytes: block - BLOCK_HEADER, items, depth: 0 }
    }

    fn admits(self, bytes: usize, items: usize) -> bool {
        items <= 1 || (bytes <= self.bytes && items <= self.items)
    }

    fn admits_joined(self, bytes: usize, items: usize) -> bool {
        bytes <= self.bytes / 4 * 3 && items <= self.items
    }
}

impl Default for ListLimit {
    fn default() -> Self {
        ListLimit::from_config(-2)
    }
}

impl List {
    pub const fn new() -> Self {
        List(Repr::One(Chunk::new()))
    }

    #[inline]
    pub fn len(&self) -> usize {
        match &self.0 {
            Repr::One(chunk) => chunk.count(),
            Repr::Many(ring) => ring.len,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Number of chunks, 0 for an empty list.
    pub fn chunks(&self) -> usize {
        match &self.0 {
            Repr::One(chunk) => (chunk.count() > 0) as usize,
            Repr::Many(ring) => ring.chunks.len(),
        }
    }

    /// The number of elements in a chunk, and their plain bytes.
    pub fn chunk_size(&self, index: usize) -> (usize, usize) {
        (self.chunk(index).count(), self.chunk(index).used())
    }

    /// Heap bytes, with the allocator's rounding.
    pub fn bytes(&self) -> usize {
        match &self.0 {
            Repr::One(chunk) => chunk.heap_bytes(),
            Repr::Many(ring) => {
                let slots = size_of::<Ring>() + ring.chunks.capacity() * size_of::<Chunk>();
                slots + ring.chunks.iter().map(Chunk::heap_bytes).sum::<usize>()
            }
        }
    }

    /// About what [`List::bytes`] would be if no chunk were compressed.
    pub fn uncompressed_bytes(&self) -> usize {
        let chunks = (0..self.chunks()).map(|index| self.chunk(index));
        chunks.map(|chunk| if chunk.is_opaque() { chunk.used() } else { chunk.heap_bytes() }).sum()
    }

    /// Adds an element in front; false, with nothing changed, only if it is too large for any buffer (about 4 GiB).
    #[inline]
    pub fn push_front(&mut self, bytes: &[u8], limit: ListLimit) -> bool {
        self.push(End::Front, bytes, limit)
    }

    /// Adds an element at the end; false as for `push_front`.
    #[inline]
    pub fn push_back(&mut self, bytes: &[u8], limit: ListLimit) -> bool {
        self.push(End::Back, bytes, limit)
    }

    #[inline]
    pub fn push(&mut self, end: End, bytes: &[u8], limit: ListLimit) -> bool {
        let item = Encoded::new(bytes);
        let size = entry_size(item.size());
        if size > u32::MAX as usize {
            return false;
        }
        let chunk = self.end_chunk(end);
        if !limit.admits(chunk.used() + size, chunk.count() + 1) {
            self.add_chunk(end, limit.depth);
        }
        match &mut self.0 {
            Repr::One(chunk) => chunk.push(end, &item, Growth { share: TIGHT, area_max: limit.bytes }),
            Repr::Many(ring) => {
                let pushed = ring.end_mut(end).push(end, &item, Growth { share: DOUBLE, area_max: limit.bytes });
                ring.len += pushed as usize;
                pushed
            }
        }
    }

    /// Removes the first element and returns the result of `f` for it.
    #[inline]
    pub fn pop_front<R>(&mut self, f: impl FnOnce(Item<'_>) -> R) -> Option<R> {
        self.pop(End::Front, f)
    }

    /// Removes the last element and returns the result of `f` for it.
    #[inline]
    pub fn pop_back<R>(&mut self, f: impl FnOnce(Item<'_>) -> R) -> Option<R> {
        self.pop(End::Back, f)
    }

    #[inline]
    pub fn pop<R>(&mut self, end: End, f: impl FnOnce(Item<'_>) -> R) -> Option<R> {
        match &mut self.0 {
            Repr::One(chunk) => chunk.pop(end, f),
            Repr::Many(ring) => {
                let chunk = ring.end_mut(end);
                let result = chunk.pop(end, f);
                let emptied = chunk.count() == 0;
                ring.len -= 1;
                if emptied {
                    self.drop_chunk(end);
                }
                result
            }
        }
    }

    /// The result of `f` for the element at `index`, which counts from the tail if negative.
    pub fn get<R>(&self, index: i64, f: impl FnOnce(Item<'_>) -> R) -> Option<R> {
        let position = self.locate(self.resolve(index)?);
        let chunk = self.chunk(position.chunk);
        let mut scratch = Vec::new();
        let (item, _) = first(if chunk.is_compact() {
            chunk.expand(position.within..position.within + 1, &mut scratch);
            &scratch
        } else {
            &chunk.entries()[offset(chunk.entries(), chunk.count(), position.within)..]
        })?;
        Some(f(item))
    }

    /// Keeps the elements from `start` to `end` inclusive, which count from the tail if negative (LTRIM).
    pub fn trim(&mut self, start: i64, end: i64) {
        let len = self.len();
        let from_tail = |index: i64| if index < 0 { index.saturating_add_unsigned(len as u64) } else { index };
        let start = usize::try_from(from_tail(start)).unwrap_or(0);
        let kept_end = usize::try_from(from_tail(end).saturating_add(1)).unwrap_or(0).min(len);
        if start >= kept_end {
            *self = List::new();
            return;
        }
        self.drop_items(End::Back, len - kept_end);
        self.drop_items(End::Front, start);
    }

    /// Moves some of the blocks. Returns where to go on; `None` at the end.
    pub fn defragment(&mut self, from: Progress, mover: &mut Mover) -> Option<Progress> {
        if let (Repr::Many(ring), 0) = (&mut self.0, from.index) {
            let chunks = &mut mover.boxed(ring).chunks;
            if mover.wants(chunks.as_slices().0) {
                let mut new = VecDeque::with_capacity(chunks.capacity());
                new.append(chunks);
                *chunks = new;
            }
        }
        self.stored_chunk(from.index as usize)?.defragment(mover);
        (from.index as usize + 1 < self.chunks()).then(|| from.at(from.index + 1))
    }

    /// Frees about `budget` elements (whole chunks, at least one), so that a huge list can be dropped in slices. True when empty.
    pub fn free_some(&mut self, budget: usize) -> bool {
        match &mut self.0 {
            Repr::One(_) => *self = List::new(),
            Repr::Many(ring) => {
                let mut freed = 0;
                while freed < budget.max(1)
                    && let Some(chunk) = ring.chunks.pop_back()
                {
                    freed += chunk.count();
                }
                ring.len -= freed;
                // Nobody will read the chunks near the ends.
                ring.depth = 0;
                self.settle();
            }
        }
        self.is_empty()
    }

    /// Panics unless chunks and counts agree. For tests.
    pub fn check_invariants(&self, limit: ListLimit) {
        if let Repr::Many(ring) = &self.0 {
            assert!(!ring.chunks.is_empty());
            let ends = [&ring.chunks[0], &ring.chunks[ring.chunks.len() - 1]];
            assert!(ends.iter().all(|end| !end.is_compact() || end.compressed().is_some()));
            assert_eq!(ring.len, ring.chunks.iter().map(Chunk::count).sum::<usize>());
        }
        for index in 0..self.chunks() {
            let chunk = self.chunk(index);
            chunk.check_invariants();
            assert!(chunk.count() > 0 && limit.admits(chunk.used(), chunk.count()));
        }
    }

    fn chunk(&self, index: usize) -> &Chunk {
        match &self.0 {
            Repr::One(chunk) => chunk,
            Repr::Many(ring) => &ring.chunks[index],
        }
    }

    fn chunk_mut(&mut self, index: usize) -> &mut Chunk {
        match &mut self.0 {
            Repr::One(chunk) => chunk,
            Repr::Many(ring) => &mut ring.chunks[index],
        }
    }

    #[inline]
    fn end_chunk(&mut self, end: End) -> &mut Chunk {
        match &mut self.0 {
            Repr::One(chunk) => chunk,
            Repr::Many(ring) => ring.end_mut(end),
        }
    }

    /// Adds an empty chunk at an end. The chunk that was the end until now frees its unused memory.
    #[cold]
    fn add_chunk(&mut self, end: End, depth: usize) {
        self.end_chunk(end).shrink();
        if let Repr::One(chunk) = &mut self.0 {
            let len = chunk.count();
            let chunks = VecDeque::from([std::mem::take(chunk)]);
            self.0 = Repr::Many(Box::new(Ring { chunks, len, depth, is_listpack: false }));
        }
        if let Repr::Many(ring) = &mut self.0 {
            match end {
                End::Front => ring.chunks.push_front(Chunk::new()),
                End::Back => ring.chunks.push_back(Chunk::new()),
            }
            ring.depth = depth;
            ring.compress_behind_depth(end, 1);
            let inside = match end {
                End::Front => OPEN_CHUNKS,
                End::Back => ring.chunks.len().saturating_sub(OPEN_CHUNKS + 1),
            };
            self.front_code(inside);
        }
    }

    /// Makes a chunk compact if it is far enough from both ends and that saves enough space.
    fn compress(&mut self, index: usize) {
        if let Repr::Many(ring) = &mut self.0 {
            ring.compress_if_deep(index);
        }
        self.front_code(index);
    }

    fn front_code(&mut self, index: usize) {
        if self.is_inner(index) {
            self.chunk_mut(index).compress();
        }
    }

    /// Whether a chunk is far from both ends.
    pub(crate) fn is_inner(&self, index: usize) -> bool {
        (OPEN_CHUNKS..self.chunks().saturating_sub(OPEN_CHUNKS)).contains(&index)
    }

    /// A chunk, for changing how its elements are stored.
    pub(crate) fn stored_chunk(&mut self, index: usize) -> Option<&mut Chunk> {
        (index < self.chunks()).then(|| self.chunk_mut(index))
    }

    /// Gives a compressed chunk the form that it had before.
    pub(crate) fn expand_chunk(&mut self, index: usize) {
        self.chunk_mut(index).open();
        self.compress(index);
    }

    /// Drops the chunk at an end of a ring, whose elements are no longer in the ring's `len`.
    #[cold]
    fn drop_chunk(&mut self, end: End) {
        if let Repr::Many(ring) = &mut self.0 {
            match end {
                End::Front => ring.chunks.pop_front(),
                End::Back => ring.chunks.pop_back(),
            };
            self.settle();
        }
    }

    /// To be called after chunks were removed: expands compact chunks that are now ends, and drops a ring without chunks.
    fn settle(&mut self) {
        if let Repr::Many(ring) = &mut self.0 {
            match ring.chunks.len() {
                0 => *self = List::new(),
                _ => {
                    ring.end_mut(End::Front).open();
                    ring.end_mut(End::Back).open();
                    ring.open_within_depth();
                    if ring.chunks.len() * 8 < ring.chunks.capacity() {
                        ring.chunks.shrink_to(ring.chunks.len() * 2);
                    }
                }
            }
        }
    }

    /// Drops `count` elements, fewer than there are, from an end.
    fn drop_items(&mut self, end: End, mut count: usize) {
        if let Repr::Many(ring) = &mut self.0 {
            ring.len -= count;
            while ring.end_mut(end).count() <= count {
                count -= ring.end_mut(end).count();
                match end {
                    End::Front => ring.chunks.pop_front(),
                    End::Back => ring.chunks.pop_back(),
                };
            }
            self.settle();
        }
        self.end_chunk(end).drop_items(end, count);
    }

    /// The element's number from the head, for an index that counts from the tail if negative.
    fn resolve(&self, index: i64) -> Option<usize> {
        let index = if index < 0 { index.checked_add_unsigned(self.len() as u64)? } else { index };
        usize::try_from(index).ok().filter(|&index| index < self.len())
    }

    /// The chunk that holds element number `index`, which must be below `len`.
    fn locate(&self, index: usize) -> ChunkOffset {
        let Repr::Many(ring) = &self.0 else { return ChunkOffset { chunk: 0, within: index } };
        if index < ring.len / 2 {
            let mut before = 0;
            for (chunk, count) in ring.chunks.iter().map(Chunk::count).enumerate() {
                if index < before + count {
                    return ChunkOffset { chunk, within: index - before };
                }
                before += count;
            }
        } else {
            let mut before = ring.len;
            for (chunk, count) in ring.chunks.iter().map(Chunk::count).enumerate().rev() {
                before -= count;
                if index >= before {
                    return ChunkOffset { chunk, within: index - before };
                }
            }
        }
        ChunkOffset { chunk: 0, within: 0 }
    }
}

impl Ring {
    #[inline]
    fn end_mut(&mut self, end: End) -> &mut Chunk {
        match end {
            End::Front => self.chunks.front_mut(),
            End::Back => self.chunks.back_mut(),
        }
        .expect("a ring has a chunk")
    }
}

impl Default for List {
    fn default() -> Self {
        List::new()
    }
}

/// Where an element is: the chunk, and its number in there.
#[derive(Clone, Copy)]
struct ChunkOffset {
    chunk: usize,
    within: usize,
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn all(mut walk: Walk<'_>) -> Vec<Vec<u8>> {
        let mut items = Vec::new();
        while let Some(item) = walk.next() {
            items.push(item.to_vec());
        }
        items
    }

    #[test]
    fn limits_are_those_of_redis() {
        let of = |value| (ListLimit::from_config(value).bytes + BLOCK_HEADER, ListLimit::from_config(value).items);
        assert_eq!([of(-1), of(-2), of(-5), of(-9)].map(|(b, _)| b), [4096, 8192, 65536, 65536]);
        assert_eq!([of(0), of(1), of(128)], [(8192, 1), (8192, 1), (8192, 128)]);
    }

    #[test]
    fn long_lists_are_dense_and_can_be_freed_in_slices() {
        let limit = ListLimit::default();
        let mut list = List::new();
        for number in 0..100_000 {
            list.push_back(format!("element-{number:010}").as_bytes(), limit);
        }
        list.check_invariants(limit);
        assert_eq!(list.len(), 100_000);
        assert!(list.bytes() < 100_000 * 3, "{}", list.bytes());
        for index in [0, 1, 49_999, 50_000, 99_999, -1, -100_000] {
            let want = if index < 0 { index + 100_000 } else { index };
            assert_eq!(list.get(index, |item| item.to_vec()), Some(format!("element-{want:010}").into_bytes()));
        }
        assert!(
            list.get(100_000, |_| ()).is_none() && list.get(-100_001, |_| ()).is_none() && list.get(i64::MIN, |_| ()).is_none()
        );
        let mut slices = 0;
        while !list.free_some(1000) {
            list.check_invariants(limit);
            slices += 1;
        }
        assert!((60..=100).contains(&slices), "{slices}");
        assert_eq!((list.len(), list.bytes(), list.chunks()), (0, 0, 0));
    }

    #[test]
    fn large_elements_have_their_own_chunk() {
        let (limit, large) = (ListLimit::from_config(-1), vec![b'l'; 10_000]);
        let mut list = List::new();
        for item in [&b"a"[..], b"b", &large, b"c"] {
            list.push_back(item, limit);
        }
        assert_eq!(list.chunks(), 3);
        assert!(list.insert_after(b"a", &large, limit));
        list.check_invariants(limit);
        assert_eq!(list.chunks(), 5);
        assert_eq!(list.remove(0, &large, limit), 2);
        assert_eq!((list.chunks(), all(list.iter())), (1, vec![b"a".to_vec(), b"b".to_vec(), b"c".to_vec()]));
    }

    #[derive(Debug, Clone)]
    enum ListEdit {
        Push(End, Vec<u8>),
        Fill(End, usize),
        Pop(End),
        Set(i64, Vec<u8>),
        Insert(bool, usize, Vec<u8>),
        Remove(i64, usize),
        Trim(i64, i64),
        Free(usize),
    }

    fn bytes() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![
            4 => "[a-c]{0,2}".prop_map(String::into_bytes),
            3 => (any::<i64>(), 0u32..64).prop_map(|(int, shift)| (int >> shift).to_string().into_bytes()),
            1 => (0usize..9000).prop_map(|len| vec![b'y'; len]),
        ]
    }

    fn step() -> impl Strategy<Value = ListEdit> {
        let end = || prop_oneof![Just(End::Front), Just(End::Back)];
        prop_oneof![
            6 => (end(), bytes()).prop_map(|(e, b)| ListEdit::Push(e, b)),
            3 => (end(), 0usize..200).prop_map(|(e, n)| ListEdit::Fill(e, n)),
            4 => end().prop_map(ListEdit::Pop),
            4 => (-300i64..300, bytes()).prop_map(|(i, b)| ListEdit::Set(i, b)),
            4 => (any::<bool>(), 0usize..300, bytes()).prop_map(|(a, i, b)| ListEdit::Insert(a, i, b)),
            3 => (-3i64..4, 0usize..300).prop_map(|(c, i)| ListEdit::Remove(c, i)),
            1 => (-300i64..100, -50i64..300).prop_map(|(s, e)| ListEdit::Trim(s, e)),
            1 => (0usize..300).prop_map(ListEdit::Free),
        ]
    }

    fn trim_model(model: &mut Vec<Vec<u8>>, start: i64, end: i64) {
        let len = model.len() as i64;
        let start = if start < 0 { (start + len).max(0) } else { start };
        let end = (if end < 0 { end + len } else { end }).min(len - 1);
        *model = if start > end { Vec::new() } else { model[start as usize..=end as usize].to_vec() };
    }

    fn remove_model(model: &mut Vec<Vec<u8>>, count: i64, value: &[u8]) -> usize {
        let mut found: Vec<usize> = (0..model.len()).filter(|&i| model[i] == value).collect();
        if count < 0 {
            found.reverse();
        }
        if count != 0 {
            found.truncate(count.unsigned_abs() as usize);
        }
        found.sort();
        found.iter().rev().for_each(|&i| _ = model.remove(i));
        found.len()
    }

    proptest! {
        #[test]
        fn behaves_as_a_vector(config in prop_oneof![Just(-2i64), Just(-1), 1i64..40], depth in 0usize..3, steps in prop::collection::vec(step(), 0..40)) {
            let limit = ListLimit { depth, ..ListLimit::from_config(config) };
            let (mut list, mut model) = (List::new(), Vec::<Vec<u8>>::new());
            for step in steps {
                match step {
                    ListEdit::Push(end, b) => {
                        prop_assert!(list.push(end, &b, limit));
                        model.insert(if end == End::Front { 0 } else { model.len() }, b);
                    }
                    ListEdit::Fill(end, n) => for i in 0..n {
                        let b = format!("item-{i:030}").into_bytes();
                        list.push(end, &b, limit);
                        model.insert(if end == End::Front { 0 } else { model.len() }, b);
                    },
                    ListEdit::Pop(end) => {
                        let want = match end { End::Front if !model.is_empty() => Some(model.remove(0)), _ => model.pop() };
                        prop_assert_eq!(list.pop(end, |item| item.to_vec()), want);
                    }
                    ListEdit::Set(i, b) => {
                        let at = if i < 0 { i + model.len() as i64 } else { i };
                        let there = (0..model.len() as i64).contains(&at);
                        prop_assert_eq!(list.set(i, &b, limit), there);
                        if there { model[at as usize] = b; }
                    }
                    ListEdit::Insert(after, i, b) => {
                        let pivot = model.get(i).cloned().unwrap_or(b"not there".to_vec());
                        let at = model.iter().position(|item| *item == pivot);
                        let done = if after { list.insert_after(&pivot, &b, limit) } else { list.insert_before(&pivot, &b, limit) };
                        prop_assert_eq!(done, at.is_some());
                        if let Some(at) = at { model.insert(at + after as usize, b); }
                    }
                    ListEdit::Remove(count, i) => {
                        let value = model.get(i).cloned().unwrap_or(b"a".to_vec());
                        prop_assert_eq!(list.remove(count, &value, limit), remove_model(&mut model, count, &value));
                    }
                    ListEdit::Trim(start, end) => { list.trim(start, end); trim_model(&mut model, start, end); }
                    ListEdit::Free(budget) => { list.free_some(budget); model.truncate(list.len()); }
                }
                list.check_invariants(limit);
                prop_assert_eq!(list.len(), model.len());
                prop_assert!(all(list.clone().iter()) == model);
                let mut reversed = all(list.iter_rev());
                reversed.reverse();
                prop_assert!(reversed == model);
                let (start, count) = (model.len() / 3, model.len() / 2);
                prop_assert!(all(list.range(start, count)) == model.iter().skip(start).take(count).cloned().collect::<Vec<_>>());
                prop_assert!(all(list.range_rev(start, count)) == model.iter().rev().skip(start).take(count).cloned().collect::<Vec<_>>());
            }
        }
    }
}
