//! Prefix sums over the pages of a container, by which a position finds its page in a binary search.
//!
//! A change adjusts the sums on the shorter side, as only their differences count. So it is free at either end. In the middle of a
//! million elements it adds to 8,000 adjacent integers.

use std::collections::VecDeque;
use std::ops::Range;

/// Where each page begins, and where the last one ends, modulo 2³².
#[derive(Clone)]
pub(crate) struct Sums(VecDeque<u32>);

impl Sums {
    pub(crate) fn new() -> Sums {
        Sums(VecDeque::from([0]))
    }

    #[inline]
    pub(crate) fn start(&self, page: usize) -> usize {
        self.0[page].wrapping_sub(self.0[0]) as usize
    }

    /// A page's own amount.
    #[inline]
    pub(crate) fn of(&self, page: usize) -> usize {
        self.0[page + 1].wrapping_sub(self.0[page]) as usize
    }

    #[inline]
    pub(crate) fn total(&self) -> usize {
        self.start(self.0.len() - 1)
    }

    /// The page that holds a position, and the position within it. From the total on, the page is the one after the last.
    pub(crate) fn find(&self, position: usize) -> (usize, usize) {
        let first = self.0[0];
        let page = self.0.partition_point(|sum| sum.wrapping_sub(first) as usize <= position) - 1;
        (page, position - self.start(page))
    }

    /// Changes a page's amount.
    #[inline]
    pub(crate) fn set(&mut self, page: usize, amount: usize) {
        match amount.wrapping_sub(self.of(page)) as u32 {
            0 => {}
            gain if page < self.0.len() / 2 => self.0.range_mut(..=page).for_each(|sum| *sum = sum.wrapping_sub(gain)),
            gain => self.0.range_mut(page + 1..).for_each(|sum| *sum = sum.wrapping_add(gain)),
        }
    }

    /// Divides a page; the first part gets `amount`. For the page after the last, and 0, this adds an empty page.
    pub(crate) fn split(&mut self, page: usize, amount: usize) {
        self.0.insert(page + 1, self.0[page].wrapping_add(amount as u32));
    }

    /// Makes one page of a page and the next.
    pub(crate) fn join(&mut self, page: usize) {
        self.0.remove(page + 1);
    }

    /// Removes one page or more.
    pub(crate) fn remove(&mut self, pages: Range<usize>) {
        self.0.drain(pages.start + 1..pages.end);
        self.set(pages.start, 0);
        self.join(pages.start);
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.0.shrink_to_fit();
    }

    /// Copies the sums if `wants` asks for that, given an address in their block and its length.
    pub(crate) fn relocate(&mut self, wants: &mut dyn FnMut(usize, usize) -> bool) {
        if wants((&raw const self.0[0]).addr(), self.heap_bytes()) {
            *self = self.clone();
        }
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.0.capacity() * size_of::<u32>()
    }
}
