//! Iteration over the elements of a list in both directions: for LRANGE, SORT, and writing a list to a file.

use super::super::chunk::End;
use super::super::item::Item;
use super::super::list_entry::{first, last, offset};
use super::List;

impl List {
    /// Walks `len` elements from number `start` on, or as many as there are.
    pub fn range(&self, start: usize, len: usize) -> Walk<'_> {
        let left = len.min(self.len().saturating_sub(start));
        self.walk(start, left, End::Front)
    }

    /// Walks backwards from the element that is number `start` counted from the tail (the last is number 0).
    pub fn range_rev(&self, start: usize, len: usize) -> Walk<'_> {
        let behind = self.len().saturating_sub(start);
        self.walk(behind.saturating_sub(1), len.min(behind), End::Back)
    }

    pub fn iter(&self) -> Walk<'_> {
        self.range(0, usize::MAX)
    }

    pub fn iter_rev(&self) -> Walk<'_> {
        self.range_rev(0, usize::MAX)
    }

    /// Walks the elements of one of the [`List::chunks`].
    pub fn chunk_elements(&self, index: usize) -> Walk<'_> {
        let mut walk = Walk { left: self.chunk(index).count(), ..self.walk(0, 0, End::Front) };
        walk.enter(index, None);
        walk
    }

    fn walk(&self, start: usize, left: usize, from: End) -> Walk<'_> {
        let mut walk = Walk { list: self, from, chunk: 0, plain: &[], expanded: Vec::new(), at: 0, end: 0, left };
        if left > 0 {
            let position = self.locate(start);
            walk.enter(position.chunk, Some(position.within));
        }
        walk
    }
}

/// Elements in one direction. Not an `Iterator`: an element may be borrowed from the walk itself.
pub struct Walk<'a> {
    list: &'a List,
    /// The end of the list at which the walk began.
    from: End,
    chunk: usize,
    /// The entries of the present chunk. Empty if the chunk is compact: then they are in `expanded`.
    plain: &'a [u8],
    expanded: Vec<u8>,
    /// `at..end` are the bytes of the chunk's entries that are still to be visited.
    at: usize,
    end: usize,
    left: usize,
}

impl Walk<'_> {
    /// How many elements are still to come.
    pub fn remaining(&self) -> usize {
        self.left
    }

    #[inline]
    #[expect(clippy::should_implement_trait, reason = "an iterator could not lend its elements")]
    pub fn next(&mut self) -> Option<Item<'_>> {
        if self.left == 0 {
            return None;
        }
        if self.at == self.end {
            self.enter(if self.from == End::Front { self.chunk + 1 } else { self.chunk.saturating_sub(1) }, None);
        }
        self.left -= 1;
        let rest = &(if self.plain.is_empty() { &self.expanded } else { self.plain })[self.at..self.end];
        let (item, size) = if self.from == End::Front { first(rest)? } else { last(rest)? };
        match self.from {
            End::Front => self.at += size,
            End::Back => self.end -= size,
        }
        Some(item)
    }

    /// Calls `f` with each element.
    #[inline]
    pub fn for_each(mut self, mut f: impl FnMut(Item<'_>)) {
        while let Some(item) = self.next() {
            f(item);
        }
    }

    /// Goes to a chunk's element number `start`; `None`: to its first element in the direction of the walk. Of a compact chunk
    /// only the elements that the walk will visit are expanded.
    #[cold]
    fn enter(&mut self, index: usize, start: Option<usize>) {
        let chunk = self.list.chunk(index);
        let ahead = match self.from {
            End::Front => start.unwrap_or(0)..chunk.count(),
            End::Back => 0..start.map_or(chunk.count(), |start| start + 1),
        };
        self.chunk = index;
        if chunk.is_compact() {
            let len = ahead.len().min(self.left);
            let first = if self.from == End::Front { ahead.start } else { ahead.end - len };
            chunk.expand(first..first + len, &mut self.expanded);
            (self.plain, self.at, self.end) = (&[], 0, self.expanded.len());
        } else {
            self.plain = chunk.entries();
            (self.at, self.end) = (offset(self.plain, chunk.count(), ahead.start), offset(self.plain, chunk.count(), ahead.end));
        }
    }
}
