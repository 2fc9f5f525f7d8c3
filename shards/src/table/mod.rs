//! The hash table of the keyspace and of large hashes, sets and sorted sets.
//!
//! # Why not one big table
//!
//! A table that doubles moves every element at once: 40 to 90 ms at a million keys, close to a second at ten million. So elements
//! live in small *pages* (at most [`page::PAGE_MAX`] elements), and growing means splitting one page at a time, some tens of
//! microseconds. A directory (extendible hashing) finds the page by the top bits of an element's *position*. In the keyspace the
//! position begins with the slot, so that a page covers a run of slots or a part of one. Work on a slot reads only that slot's
//! pages. A scan's cursor is a position too, and stays valid when pages are split or merged.
//!
//! # Stored words
//!
//! An element is one 64-bit word: a pointer of 48 bits (the low bits that its alignment leaves free belong to the owner) and, in the top 16
//! bits, the element's *order*: hash bits that locate it inside its page. Growing a page does not read the elements; only a split
//! asks the owner for positions.
//!
//! # Cost
//!
//! A lookup reads the directory, the page's header, one or two cache lines of a chunk, and the element itself. A chunk is 128
//! bytes for 14 words; at the usual fill these are 10 to 12 bytes an element.

mod chunk;
mod cursor;
mod flagged;
mod join;
mod merge;
mod page;
mod pointers;

use crate::defrag::Mover;
pub use chunk::FLAG;
pub use cursor::Cursor;
use cursor::last_position;
use flagged::Counts;
use page::Page;
pub use page::{PAGE_MAX, prefetch, prefetch_to_write};
pub use pointers::{Pointer, PointerTable};

/// An element's hash, divided into the parts by which a table finds the element.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TableHash {
    /// Finds the page. The directory is indexed by the top bits.
    pub position: u64,
    /// Finds the chunk within the page.
    pub order: u16,
    /// Compared before an element's own memory is read; never 0.
    pub tag: u8,
}

impl TableHash {
    /// Divides the plain hash of an element.
    #[inline]
    pub fn of_hash(hash: u64) -> Self {
        TableHash { position: hash, order: hash as u16, tag: (hash >> 16) as u8 | 0x80 }
    }

    /// Divides the hash of a key so that keys lie in the order of their slots, and within a slot in that of their hashes.
    /// `slot_position` has the slot in its top `slot_bits` bits.
    #[inline]
    pub fn of_key(slot_position: u64, slot_bits: u32, hash: u64) -> Self {
        TableHash { position: slot_position | hash >> slot_bits, order: hash as u16, tag: (hash >> 16) as u8 | 0x80 }
    }
}

/// The bits of a word that the owner stores (a pointer and its flags).
pub const PAYLOAD: u64 = (1 << 48) - 1;

/// Bit of a payload: the element is longer than the memory that is prefetched for every element, and the next cache line should
/// be prefetched too. In a member's word it is a bit of the address, and at worst fetches a line in vain.
const LONG: u64 = 2;
const COMPARED: usize = 40;
const LINE: usize = 64;

/// [`LONG`], if an element of `bytes` bytes at `start` needs it, or 0.
pub fn long_bit(start: *const u8, bytes: usize) -> u64 {
    let start = start as usize;
    if (start + bytes - 1) / LINE > (start + COMPARED) / LINE { LONG } else { 0 }
}

/// Most bits that index the directory. A full page that already uses them all becomes a table of its own, so that one slot with
/// many keys does not enlarge the directory.
const DEPTH_MAX: u8 = 14;

/// A table of words (see the module's documentation). [`PointerTable`] owns what the words point to.
pub struct Table {
    /// Indexes into `pages`, by the `depth` bits of the position that follow the first `base` bits.
    directory: Vec<u32>,
    pages: Vec<Node>,
    depth: u8,
    /// How many top bits of the position are the same for all elements, as outer tables have used them already.
    base: u8,
    /// How many pages use all bits of the directory.
    deepest: u16,
    /// Chunks of all pages, without those of inner tables.
    chunks: u32,
    len: usize,
    /// What [`Table::random`] needs of pages that have become tables of their own. `None`: there are none.
    inner: Option<Box<Inner>>,
    counts: Counts,
}

/// The pages that have become tables of their own, for drawing elements at random.
#[derive(Default)]
struct Inner {
    pages: Vec<u32>,
    /// Number of elements in all of them.
    len: usize,
    /// The greatest number of elements that one of them has ever had.
    most: usize,
    /// They are the parts of [`Table::join`], and stay tables however small they become.
    is_joined: bool,
}

struct Node {
    page: Page,
    /// How many of the directory's bits are the same for all elements of the page.
    depth: u8,
    /// Those bits, filled up with zeros to [`DEPTH_MAX`].
    prefix: u16,
    nested: Option<Box<Table>>,
}

impl Default for Table {
    fn default() -> Self {
        Self::new()
    }
}

/// Prefetches the memory that a payload points to, as far as it is usually read.
#[inline]
pub fn prefetch_target(payload: u64) {
    let start = (payload & !7) as *const u8;
    prefetch(start);
    // A comparison usually reads no more than this many bytes; for half of the elements they extend to the next cache line.
    prefetch(start.wrapping_add(COMPARED));
    if payload & LONG != 0 {
        prefetch(start.wrapping_add(COMPARED + LINE));
    }
}

impl Table {
    pub fn new() -> Self {
        Self::with_base(0)
    }

    /// A table with the pages that `len` elements will need, so that adding them seldom grows or splits one.
    pub fn with_capacity(len: usize) -> Self {
        let depth = len.div_ceil(PAGE_MAX).next_power_of_two().ilog2().min(DEPTH_MAX.into()) as u8;
        let pages = (0..1 << depth).map(|number| Node {
            page: Page::with_capacity(len >> depth),
            depth,
            prefix: number << (DEPTH_MAX - depth),
            nested: None,
        });
        let pages: Vec<Node> = pages.collect();
        let chunks = pages[0].page.chunks() << depth;
        let directory = (0..1 << depth).collect();
        Table { directory, pages, depth, base: 0, deepest: 1 << depth, chunks, len: 0, inner: None, counts: Counts::default() }
    }

    /// A table that ignores the top `base` bits of positions.
    fn with_base(base: u8) -> Self {
        let root = Node { page: Page::default(), depth: 0, prefix: 0, nested: None };
        Table {
            directory: vec![0],
            pages: vec![root],
            depth: 0,
            base,
            deepest: 1,
            chunks: 0,
            len: 0,
            inner: None,
            counts: Counts::default(),
        }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Heap bytes of the table itself, without the elements.
    pub fn bytes(&self) -> usize {
        let own = self.directory.capacity() * 4 + self.pages.capacity() * size_of::<Node>() + self.counts.bytes();
        let inner =
            self.inner.iter().flat_map(|inner| &inner.pages).filter_map(|&page| self.pages.get(page as usize)?.nested.as_ref());
        own + self.chunks as usize * size_of::<chunk::Chunk>()
            + inner.map(|table| size_of::<Table>() + table.bytes()).sum::<usize>()
    }

    #[inline]
    fn index_of(&self, position: u64) -> usize {
        let shifted = position << self.base;
        if self.depth == 0 { 0 } else { self.directory[(shifted >> (64 - self.depth)) as usize] as usize }
    }

    #[inline(always)]
    fn node(&self, hash: TableHash) -> &Node {
        let mut node = &self.pages[self.index_of(hash.position)];
        while let Some(nested) = &node.nested {
            node = &nested.pages[nested.index_of(hash.position)];
        }
        node
    }

    #[inline]
    fn node_mut(&mut self, hash: TableHash) -> &mut Node {
        let index = self.index_of(hash.position);
        let node = &mut self.pages[index];
        match node.nested {
            Some(ref mut nested) => nested.node_mut(hash),
            None => node,
        }
    }

    /// Prefetches the chunk in which an element with this hash would be.
    #[inline]
    pub fn prefetch(&self, hash: TableHash) {
        self.node(hash).page.prefetch(hash);
    }

    /// Prefetches the memory of the element that has the tag and order of `hash`. Call it some time after [`Table::prefetch`].
    #[inline]
    pub fn prefetch_payload(&self, hash: TableHash) {
        if let Some(payload) = self.get(hash, |_| true) {
            prefetch_target(payload);
        }
    }

    /// The payload for which `is` holds among those with this `hash`.
    #[inline]
    pub fn get(&self, hash: TableHash, is: impl FnMut(u64) -> bool) -> Option<u64> {
        let page = &self.node(hash).page;
        page.find(hash, is).map(|at| page.word(at) & PAYLOAD)
    }

    /// Replaces the payload for which `is` holds by `payload`, and returns the old one. `None`, and nothing is changed, when
    /// there is none.
    pub fn replace(&mut self, hash: TableHash, is: impl FnMut(u64) -> bool, payload: u64) -> Option<u64> {
        let page = &mut self.node_mut(hash).page;
        let old = page.replace(page.find(hash, is)?, payload);
        if (old ^ payload) & FLAG != 0 {
            self.recount(hash.position, if old & FLAG == 0 { 1 } else { -1 });
        }
        Some(old)
    }

    /// Adds an element that is not there yet. `position_of` must return the position of any stored payload; a split of a page
    /// calls it.
    pub fn insert(&mut self, hash: TableHash, payload: u64, position_of: impl Fn(u64) -> u64 + Copy) {
        debug_assert!(payload & !PAYLOAD == 0 && payload != 0);
        loop {
            let index = self.index_of(hash.position);
            let node = &mut self.pages[index];
            if let Some(nested) = &mut node.nested {
                nested.insert(hash, payload, position_of);
                self.len += 1;
                let inner = self.inner.get_or_insert_default();
                (inner.len, inner.most) = (inner.len + 1, inner.most.max(nested.len));
                self.counts.add(index, payload, 1);
                return;
            }
            if !node.page.is_full() {
                self.chunks -= node.page.chunks();
                node.page.insert(hash, payload);
                self.chunks += node.page.chunks();
                self.len += 1;
                self.counts.add(index, payload, 1);
                return;
            }
            if node.depth == DEPTH_MAX {
                let mut nested = Table { counts: self.counts.of_one(&node.page), ..Table::with_base(self.base + DEPTH_MAX) };
                (nested.len, nested.chunks) = (node.page.len(), node.page.chunks());
                self.chunks -= nested.chunks;
                nested.pages[0].page = std::mem::take(&mut node.page);
                let inner = self.inner.get_or_insert_default();
                inner.pages.push(index as u32);
                inner.len += nested.len;
                node.nested = Some(Box::new(nested));
            } else {
                self.split(index, position_of);
            }
        }
    }

    /// Removes and returns the payload for which `is` holds.
    pub fn remove(&mut self, hash: TableHash, is: impl FnMut(u64) -> bool + Copy) -> Option<u64> {
        let index = self.index_of(hash.position);
        let node = &mut self.pages[index];
        let payload = match &mut node.nested {
            Some(nested) => {
                let payload = nested.remove(hash, is);
                if let Some(inner) = &mut self.inner {
                    inner.len -= usize::from(payload.is_some());
                }
                payload
            }
            None => node.page.find(hash, is).map(|at| {
                self.chunks -= node.page.chunks();
                let payload = node.page.remove(at);
                self.chunks += node.page.chunks();
                payload
            }),
        }?;
        self.len -= 1;
        self.counts.add(index, payload, -1);
        self.shrink(index, hash.position);
        Some(payload)
    }

    fn split(&mut self, index: usize, position_of: impl Fn(u64) -> u64) {
        let depth = self.pages[index].depth;
        if depth == self.depth {
            self.directory = self.directory.iter().flat_map(|&page| [page, page]).collect();
            (self.depth, self.deepest) = (self.depth + 1, 0);
        }
        let bit = 63 - u32::from(self.base + depth);
        let (low, high) = self.pages[index].page.split(|payload| position_of(payload) >> bit & 1 == 1);
        self.chunks = self.chunks + low.chunks() + high.chunks() - self.pages[index].page.chunks();
        let prefix = self.pages[index].prefix;
        self.pages[index] = Node { page: low, depth: depth + 1, prefix, nested: None };
        self.pages.push(Node { page: high, depth: depth + 1, prefix: prefix | 1 << (DEPTH_MAX - depth - 1), nested: None });
        self.counts.split(index, &self.pages);
        self.deepest += if depth + 1 == self.depth { 2 } else { 0 };
        self.point_to(self.pages.len() - 1);
    }

    /// Makes all directory entries that begin with a page's bits point to it.
    fn point_to(&mut self, index: usize) {
        let Node { depth, prefix, .. } = self.pages[index];
        self.directory[usize::from(prefix >> (DEPTH_MAX - self.depth))..][..1 << (self.depth - depth)].fill(index as u32);
    }

    /// The word whose payload satisfies `is`, for replacing the payload.
    fn word_mut(&mut self, hash: TableHash, is: impl FnMut(u64) -> bool) -> Option<&mut u64> {
        let page = &mut self.node_mut(hash).page;
        Some(page.word_mut(page.find(hash, is)?))
    }

    /// The page that has a position, and how many top bits its positions share.
    fn page_mut(&mut self, position: u64) -> (&mut Page, u8) {
        let index = self.index_of(position);
        match &mut self.pages[index] {
            Node { nested: Some(nested), .. } => nested.page_mut(position),
            Node { page, depth, .. } => (page, self.base + *depth),
        }
    }

    /// Moves the page that has a position, and the blocks on the way to it.
    fn defragment(&mut self, position: u64, mover: &mut Mover) {
        if position << self.base == 0 {
            mover.vec(&mut self.directory);
            mover.vec(&mut self.pages);
            self.counts.defragment(mover);
        }
        let index = self.index_of(position);
        match &mut self.pages[index] {
            Node { nested: Some(nested), .. } => mover.boxed(nested).defragment(position, mover),
            Node { page, .. } => page.defragment(mover),
        }
    }

    /// Visits every element, in the order of [`Table::iter`].
    #[inline]
    pub fn for_each(&self, visit: &mut impl FnMut(u64)) {
        self.leaves().for_each(|page| page.iter().for_each(&mut *visit));
    }

    /// Every element, in an order that depends only on the sequence of insertions and removals.
    pub fn iter(&self) -> impl Iterator<Item = u64> + '_ {
        self.leaves().flat_map(Page::iter)
    }

    /// The pages that hold elements, with those of inner tables in their place.
    fn leaves(&self) -> impl Iterator<Item = &Page> {
        let (mut nodes, mut outer) = (self.pages.iter(), Vec::new());
        std::iter::from_fn(move || {
            loop {
                match nodes.next() {
                    None => nodes = outer.pop()?,
                    Some(Node { nested: Some(nested), .. }) => outer.push(std::mem::replace(&mut nodes, nested.pages.iter())),
                    Some(node) => return Some(&node.page),
                }
            }
        })
    }

    /// Visits at least `want` elements from `cursor` on (all with the same home chunk together), fewer at the end.
    /// An element present during a whole run of scans is visited at least once. `None`: the end was reached.
    pub fn scan(&self, cursor: Cursor, want: usize, visit: &mut impl FnMut(u64)) -> Option<Cursor> {
        self.scan_below(cursor, want, u64::MAX, visit)
    }

    /// As [`Table::scan`], ending after the page that contains position `last`.
    pub fn scan_below(&self, mut cursor: Cursor, want: usize, last: u64, visit: &mut impl FnMut(u64)) -> Option<Cursor> {
        let (mut visited, mut empty_pages) = (0, 0);
        loop {
            let node = &self.pages[self.index_of(cursor.position)];
            let mut count = |payload| {
                visited += 1;
                visit(payload);
            };
            let depth = self.base + node.depth;
            let next = match &node.nested {
                Some(nested) => nested.scan_page(cursor, want, last, &mut count),
                None => node.page.scan(cursor.order_at(depth), want, &mut count).map(|order| Cursor { order, depth, ..cursor }),
            };
            if next.is_some() {
                return next;
            }
            empty_pages += usize::from(node.page.len() == 0 && node.nested.is_none());
            cursor = Cursor::at(self.position_after(cursor.position, depth).filter(|next| *next <= last)?);
            // Passing empty pages takes time too: eight of them count as one visited element, so that a call stays short.
            if visited + empty_pages / 8 >= want {
                return Some(cursor);
            }
        }
    }

    /// [`Table::scan_below`] with a closure behind a reference. A generic closure would need a new type for each level of nested
    /// tables.
    fn scan_page(&self, cursor: Cursor, want: usize, last: u64, visit: &mut dyn FnMut(u64)) -> Option<Cursor> {
        self.scan_below(cursor, want, last, &mut |payload| visit(payload))
    }

    /// Counts elements by prefix: the top `bits` bits of their positions. `add` gets a prefix and a
    /// number of elements. Covers at least the positions from `first` to `last`. Elements are read, by `prefix_of`, only in pages
    /// that span several prefixes.
    pub fn count_by_prefix(
        &self,
        bits: u32,
        (first, last): (u64, u64),
        prefix_of: &dyn Fn(u64) -> u64,
        add: &mut dyn FnMut(u64, usize),
    ) {
        let mut position = first;
        loop {
            let node = &self.pages[self.index_of(position)];
            let depth = self.base + node.depth;
            match &node.nested {
                nested if u32::from(depth) >= bits => {
                    add(position >> (64 - bits), nested.as_ref().map_or(node.page.len(), |nested| nested.len))
                }
                Some(nested) => nested.count_by_prefix(bits, (position, last), prefix_of, add),
                None => node.page.iter().for_each(|payload| add(prefix_of(payload), 1)),
            }
            match self.position_after(position, depth) {
                Some(next) if next <= last => position = next,
                _ => return,
            }
        }
    }

    /// The first position behind the page that has `position`, and whose positions share `depth` bits. `None` at the table's end.
    fn position_after(&self, position: u64, depth: u8) -> Option<u64> {
        let last = last_position(position, depth);
        (last < last_position(position, self.base)).then(|| last + 1)
    }

    /// A random element; each is equally likely.
    pub fn random(&self, random: &mut crate::random::Random) -> Option<u64> {
        if self.len == 0 {
            return None;
        }
        let inner = self.inner.as_deref().filter(|inner| (random.below(self.len as u64) as usize) < inner.len);
        if let Some(inner) = inner {
            return self.random_inner(inner, random);
        }
        // Draws a slot of an imagined array in which each directory entry has the same number of slots, until a slot has an
        // element.
        let widest = if self.depth == 0 { self.pages[0].page.slots() } else { page::SLOTS_MAX };
        for _ in 0..TRIES_MAX {
            let entry = random.below(self.directory.len() as u64) as usize;
            let node = &self.pages[self.directory[entry] as usize];
            let shared = self.depth - node.depth;
            if let Some(payload) = node.page.slot(random.below((widest as u64) << shared) as usize) {
                return Some(payload);
            }
        }
        // A walk over the pages, then over one page.
        let mut index = random.below((self.len - self.inner.as_ref().map_or(0, |inner| inner.len)) as u64) as usize;
        for node in &self.pages {
            if index < node.page.len() {
                return (0..node.page.slots()).filter_map(|slot| node.page.slot(slot)).nth(index);
            }
            index -= node.page.len();
        }
        None
    }

    /// A random element of the pages that have become tables. As these differ in size, a drawn table is accepted with a
    /// probability proportional to its number of elements.
    fn random_inner(&self, inner: &Inner, random: &mut crate::random::Random) -> Option<u64> {
        let tables = || inner.pages.iter().filter_map(|&page| self.pages[page as usize].nested.as_deref());
        for _ in 0..TRIES_MAX.min(inner.pages.len()) {
            let drawn = inner.pages[random.below(inner.pages.len() as u64) as usize];
            let table = self.pages[drawn as usize].nested.as_deref()?;
            if (random.below(inner.most as u64) as usize) < table.len {
                return table.random(random);
            }
        }
        let mut index = random.below(inner.len as u64) as usize;
        let mut holds_it = |table: &&Table| {
            let here = index < table.len;
            index = index.wrapping_sub(if here { 0 } else { table.len });
            here
        };
        tables().find(&mut holds_it)?.random(random)
    }

    /// Removes `budget` elements if there are as many, and at most a chunk more. For freeing a table in slices:
    /// afterwards it must not be used otherwise. Returns whether the table is empty now. If `take` panics, the elements that it
    /// has not received stay in the table.
    pub fn drain_some(&mut self, budget: usize, take: &mut dyn FnMut(u64)) -> bool {
        self.counts = self.counts.of_one(&Page::default());
        let (mut taken, len) = (0, &mut self.len);
        while let Some(node) = self.pages.last_mut() {
            if taken >= budget {
                return false;
            }
            let left = budget - taken;
            let mut take_one = |payload| {
                (taken, *len) = (taken + 1, *len - 1);
                take(payload);
            };
            let emptied = match &mut node.nested {
                Some(nested) => nested.drain_some(left, &mut take_one),
                None => node.page.drain_some(left, &mut take_one),
            };
            if emptied {
                self.chunks -= node.page.chunks();
                self.pages.pop();
            }
        }
        *self = Table { counts: std::mem::take(&mut self.counts), ..Table::with_base(self.base) };
        true
    }

    /// Panics unless every element is found by its hash, and counts and directory agree. For tests.
    pub fn check_invariants(&self, position_of: &dyn Fn(u64) -> u64) {
        let mut len = 0;
        for (index, node) in self.pages.iter().enumerate() {
            node.page.check_invariants();
            if let Some(nested) = &node.nested {
                assert_eq!(node.page.len(), 0);
                nested.check_invariants(position_of);
                len += nested.len;
            }
            node.page
                .iter()
                .for_each(|payload| assert_eq!(self.index_of(position_of(payload)), index, "an element in a wrong page"));
            len += node.page.len();
            let entries = self.directory.iter().filter(|&&page| page as usize == index).count();
            assert_eq!(entries, 1 << (self.depth - node.depth));
            assert_eq!(self.directory[usize::from(node.prefix >> (DEPTH_MAX - self.depth))] as usize, index);
            assert_eq!(node.nested.is_some(), self.inner.iter().any(|inner| inner.pages.contains(&(index as u32))));
        }
        assert_eq!(usize::from(self.deepest), self.pages.iter().filter(|node| node.depth == self.depth).count());
        assert_eq!((len, self.chunks), (self.len, self.pages.iter().map(|node| node.page.chunks()).sum()));
        let tables = self.pages.iter().filter_map(|node| node.nested.as_ref());
        assert_eq!(self.inner.as_ref().map_or(0, |inner| inner.len), tables.map(|table| table.len).sum());
        self.check_counts();
    }
}

/// How many slots [`Table::random`] draws before it walks through the pages instead. At the usual fill one draw in three finds an
/// element.
const TRIES_MAX: usize = 100;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;
    use std::collections::HashSet;

    /// Payloads in tests are numbers, not pointers; 0 is not allowed.
    fn hash(payload: u64) -> u64 {
        Random::new(payload).next()
    }

    pub(crate) fn of_hash(payload: u64) -> TableHash {
        TableHash::of_hash(hash(payload))
    }

    /// All in one slot of 14 bits: the directory must nest.
    pub(crate) fn of_slot(payload: u64) -> TableHash {
        TableHash::of_key(5 << 50, 14, hash(payload))
    }

    fn grow_and_shrink(hash_of: fn(u64) -> TableHash, count: u64) {
        let mut table = Table::new();
        let position = |payload| hash_of(payload).position;
        for payload in 1..=count {
            assert!(table.get(hash_of(payload), |p| p == payload).is_none());
            table.insert(hash_of(payload), payload, position);
        }
        table.check_invariants(&position);
        assert_eq!(table.iter().collect::<HashSet<_>>().len(), count as usize);
        for payload in (1..=count).step_by(2) {
            assert_eq!(table.remove(hash_of(payload), |p| p == payload), Some(payload));
        }
        table.check_invariants(&position);
        for payload in 1..=count {
            assert_eq!(table.get(hash_of(payload), |p| p == payload).is_some(), payload % 2 == 0);
        }
        let mut drained = 0;
        table.drain_some(20, &mut |_| drained += 1);
        assert!(drained < 20 + chunk::SLOTS as u64, "each element may return a page of memory to the system");
        while !table.drain_some(100, &mut |_| drained += 1) {}
        assert_eq!(drained, count / 2);
    }

    #[test]
    fn grows_and_shrinks() {
        for count in [1, 14, 15, 100, 768, 769, 50_000] {
            grow_and_shrink(of_hash, count);
            grow_and_shrink(of_slot, count);
        }
    }

    #[test]
    fn a_scan_sees_everything_while_the_table_grows() {
        for hash_of in [of_hash as fn(u64) -> TableHash, of_slot] {
            let position = |payload| hash_of(payload).position;
            let mut table = Table::new();
            (1..=3000).for_each(|payload| table.insert(hash_of(payload), payload, position));
            let (mut seen, mut cursor, mut next, mut calls) = (HashSet::new(), Cursor::START, 3001, 0);
            loop {
                let after = table.scan(cursor, 10, &mut |payload| {
                    seen.insert(payload);
                });
                calls += 1;
                for _ in 0..20 {
                    table.insert(hash_of(next), next, position);
                    next += 1;
                }
                match after {
                    Some(after) => cursor = Cursor::from_number(after.to_number(45), 45),
                    None => break,
                }
            }
            assert!((1..=3000).all(|payload| seen.contains(&payload)));
            assert!(calls > 100, "a call returns about as many as it was asked for");
        }
    }

    #[test]
    fn random_elements_are_drawn_evenly() {
        let mut table = Table::new();
        let count = 2000u64;
        (1..=count).for_each(|payload| table.insert(of_hash(payload), payload, |p| of_hash(p).position));
        let mut random = Random::new(1);
        let mut drawn = vec![0u32; count as usize + 1];
        let draws = count * 100;
        (0..draws).for_each(|_| drawn[table.random(&mut random).unwrap() as usize] += 1);
        let chi: f64 = drawn[1..].iter().map(|&n| (f64::from(n) - 100.0).powi(2) / 100.0).sum();
        assert!(chi < 2300.0, "chi-square of 1999 degrees of freedom: {chi}");
    }

    /// Many keys with the same hash tag, beside others: the pages of their slots become tables.
    #[test]
    fn elements_of_crowded_slots_are_drawn_as_often_as_others() {
        let hash_of = |payload: u64| match payload % 4 {
            0 | 1 => of_hash(payload),
            2 => of_slot(payload),
            _ => TableHash::of_key((payload % 64) << 50, 14, hash(payload)),
        };
        let mut table = Table::new();
        let count = 200_000u64;
        (1..=count).for_each(|payload| table.insert(hash_of(payload), payload, |payload| hash_of(payload).position));
        let (mut random, mut drawn) = (Random::new(1), [0u32; 4]);
        (0..40_000).for_each(|_| drawn[(table.random(&mut random).unwrap() % 4) as usize] += 1);
        assert!(drawn.iter().all(|share| share.abs_diff(10_000) < 500), "{drawn:?}");
        (1..=count)
            .filter(|payload| payload % 4 != 3)
            .for_each(|payload| _ = table.remove(hash_of(payload), |other| other == payload));
        table.check_invariants(&|payload| hash_of(payload).position);
        assert!((0..1000).all(|_| table.random(&mut random).unwrap() % 4 == 3));
    }

    #[test]
    fn a_table_with_a_capacity_takes_more_or_fewer_elements_and_wastes_little() {
        for (capacity, count) in [(0, 20), (10, 5), (768, 768), (769, 769), (5000, 5000), (5000, 3), (1000, 4000)] {
            let (mut sized, mut grown) = (Table::with_capacity(capacity), Table::new());
            for table in [&mut sized, &mut grown] {
                (1..=count as u64)
                    .for_each(|number| table.insert(of_hash(8 * number), 8 * number, |payload| of_hash(payload).position));
                table.check_invariants(&|payload| of_hash(payload).position);
                assert_eq!(table.iter().count(), count);
            }
            assert!(capacity > count || sized.bytes() <= grown.bytes() * 9 / 8, "{capacity}");
        }
    }
}
