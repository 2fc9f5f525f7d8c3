//! A sorted sequence in pages: the paths of a value, and the fields of a path.
//!
//! A search is two binary searches, and a change moves part of one page. Unlike a B-tree's, its positions are numbers, so a slice
//! of a save can resume at one, and its blocks can be moved one by one.

use crate::defrag::Mover;

const PAGE_LEN_MAX: usize = 128;

#[derive(Clone)]
pub(super) struct SortedPages<T> {
    /// None is empty.
    pages: Vec<Vec<T>>,
    len: usize,
}

/// A page's number, and a position in that page.
pub(super) type PagePosition = (usize, usize);

impl<T> Default for SortedPages<T> {
    fn default() -> Self {
        SortedPages { pages: Vec::new(), len: 0 }
    }
}

impl<T> SortedPages<T> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn pages(&self) -> &[Vec<T>] {
        &self.pages
    }

    /// The position of the first item for which `is_before` does not hold; or the end of the last page.
    pub(super) fn seek(&self, is_before: impl Fn(&T) -> bool) -> PagePosition {
        let Some((_, others)) = self.pages.split_last() else { return (0, 0) };
        let page = others.partition_point(|page| page.last().is_some_and(&is_before));
        (page, self.pages[page].partition_point(is_before))
    }

    pub(super) fn get(&self, (page, at): PagePosition) -> Option<&T> {
        self.pages.get(page)?.get(at)
    }

    pub(super) fn get_mut(&mut self, (page, at): PagePosition) -> Option<&mut T> {
        self.pages.get_mut(page)?.get_mut(at)
    }

    pub(super) fn before(&self, (page, at): PagePosition) -> Option<&T> {
        match at.checked_sub(1) {
            Some(at) => self.get((page, at)),
            None => self.pages[page.checked_sub(1)?].last(),
        }
    }

    pub(super) fn iter_from(&self, (page, at): PagePosition) -> impl Iterator<Item = &T> + Clone {
        let first = self.pages.get(page).map_or(&[][..], |items| &items[at..]);
        first.iter().chain(self.pages.iter().skip(page + 1).flatten())
    }

    /// How many items lie between two positions.
    pub(super) fn distance(&self, from: PagePosition, to: PagePosition) -> usize {
        self.pages[from.0..to.0].iter().map(Vec::len).sum::<usize>() + to.1 - from.1
    }

    pub(super) fn insert(&mut self, (page, at): PagePosition, item: T) {
        if self.pages.is_empty() {
            self.pages = vec![Vec::new()];
        }
        let items = &mut self.pages[page];
        // Most paths have few fields.
        if items.len() == items.capacity() {
            items.reserve_exact(1 + items.len() / 4);
        }
        items.insert(at, item);
        self.len += 1;
        if items.len() == PAGE_LEN_MAX {
            let upper = items.split_off(PAGE_LEN_MAX / 2);
            items.shrink_to_fit();
            self.pages.insert(page + 1, upper);
        }
    }

    pub(super) fn remove(&mut self, (page, at): PagePosition) -> T {
        let item = self.pages[page].remove(at);
        self.len -= 1;
        self.shrink(page);
        item
    }

    /// Removes the items between two positions, and returns them. Whole pages move as they are.
    pub(super) fn split_off(&mut self, from: PagePosition, to: PagePosition) -> SortedPages<T> {
        let len = self.distance(from, to);
        if len == 0 {
            return SortedPages::default();
        }
        let mut pages: Vec<Vec<T>> = Vec::new();
        if from.0 == to.0 {
            pages.push(self.pages[from.0].drain(from.1..to.1).collect());
        } else {
            pages.push(self.pages[from.0].split_off(from.1));
            pages.extend(self.pages.drain(from.0 + 1..to.0));
            pages.push(self.pages[from.0 + 1].drain(..to.1).collect());
            pages.retain(|items| !items.is_empty());
            self.shrink(from.0 + 1);
        }
        self.shrink(from.0);
        self.len -= len;
        SortedPages { pages, len }
    }

    pub(super) fn pop(&mut self) -> Option<T> {
        let last = self.pages.last_mut()?;
        let item = last.pop();
        self.pages.pop_if(|items| items.is_empty());
        self.len -= 1;
        item
    }

    pub(super) fn last_mut(&mut self) -> Option<&mut T> {
        self.pages.last_mut()?.last_mut()
    }

    /// Moves a page, and returns its items; `None` if there is no such page.
    pub(super) fn defragment_page(&mut self, page: usize, mover: &mut Mover) -> Option<&mut [T]> {
        if page == 0 {
            mover.vec(&mut self.pages);
        }
        let items = self.pages.get_mut(page)?;
        mover.vec(items);
        Some(items)
    }

    fn shrink(&mut self, page: usize) {
        let items = &mut self.pages[page];
        items.shrink_to(2 * items.len().next_power_of_two());
        if items.is_empty() {
            self.pages.remove(page);
            self.pages.shrink_to(2 * self.pages.len().next_power_of_two());
        }
    }
}
