//! The array itself: a map from indexes to byte strings, and the cursor of ARINSERT and ARRING.
//!
//! Elements are kept in [`Page`]s, and each page is responsible for the indexes from its *bound* up to the next page's bound. The
//! page with the bound 0 is a field, so that a small array needs no tree. Pages divide the elements, not the indexes: a gap of any
//! length costs nothing, in memory or in a walk.
//!
//! Only an empty array has an empty page. Reading or changing an element is O(log N); a range is O(log N + its elements).

use super::page::{Lookup, Page, TEXT_BYTES_MAX};
use crate::defrag::Mover;
use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};

/// The greatest index. The length of an array, which is one more, still has 64 bits.
pub(crate) const INDEX_MAX: u64 = u64::MAX - 1;

/// An index and its value.
pub(crate) type Element<'a> = (u64, &'a [u8]);

#[derive(Clone, Default)]
pub(crate) struct Array {
    head: Page,
    /// The further pages, by their bounds.
    rest: BTreeMap<u64, Page>,
    count: usize,
    /// The index that the next insertion uses. `u64::MAX`: there is none left.
    pub cursor: u64,
}

impl Array {
    /// The number of elements.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// The greatest index that has an element, plus one.
    pub(crate) fn length(&self) -> u64 {
        self.rest.last_key_value().map_or(&self.head, |(_, page)| page).last_index().map_or(0, |last| last + 1)
    }

    /// Whether the elements have to move before the array is a ring of this size.
    pub(crate) fn needs_resizing(&self, size: u64) -> bool {
        let length = self.length();
        let has_wrapped = (1..length).contains(&self.cursor);
        size < length || (size > length && has_wrapped)
    }

    /// O(pages).
    pub(crate) fn heap_bytes(&self) -> usize {
        // The nodes of the tree are about two thirds full.
        let tree = self.rest.len() * size_of::<(u64, Page)>() * 3 / 2;
        tree + self.head.heap_bytes() + self.rest.values().map(Page::heap_bytes).sum::<usize>()
    }

    /// Moves the page of an index, and returns the next page's bound.
    pub(crate) fn defragment_page(&mut self, index: u64, mover: &mut Mover) -> Option<u64> {
        if index == 0 {
            mover.map(&mut self.rest);
        }
        self.page_mut(index).defragment(mover);
        self.rest.range((Bound::Excluded(index), Bound::Unbounded)).next().map(|(bound, _)| *bound)
    }

    pub(crate) fn get(&self, index: u64) -> Option<&[u8]> {
        let (_, page) = self.page(index);
        page.find(index).ok().map(|at| page.value(at))
    }

    /// The elements of a range, which must not be empty.
    pub(crate) fn range(&self, indexes: RangeInclusive<u64>) -> impl DoubleEndedIterator<Item = Element<'_>> {
        let later = self.rest.range(bounds_within(&indexes)).map(|(_, page)| page);
        let pages = std::iter::once(self.page(*indexes.start()).1).chain(later);
        pages.flat_map(move |page| page.positions(&indexes).map(|at| (page.index(at), page.value(at))))
    }

    /// The elements from `from` to `to`, both included; backwards if `from` is the greater.
    pub(crate) fn walk(&self, from: u64, to: u64) -> impl Iterator<Item = Element<'_>> {
        let mut elements = self.range(from.min(to)..=from.max(to));
        std::iter::from_fn(move || if from <= to { elements.next() } else { elements.next_back() })
    }

    /// Sets an element; true if the index had none.
    pub(crate) fn set(&mut self, index: u64, value: &[u8]) -> bool {
        assert!(index <= INDEX_MAX, "commands and the decoder check their indexes");
        loop {
            let page = self.page_mut(index);
            let lookup = page.find(index);
            if page.fits(lookup, value.len()) {
                let shrinks = lookup.is_ok_and(|at| value.len() < page.value(at).len());
                page.put(lookup, index, value);
                if shrinks && page.is_underfilled() {
                    self.rebalance(index);
                }
                self.count += usize::from(lookup.is_err());
                return lookup.is_err();
            }
            let at = split_position(page, lookup, value.len());
            // An empty half gets the whole gap beside the full one, so that further elements there share its page.
            let bound = if at == page.count() { page.index(at - 1) + 1 } else { page.index(at) };
            let right = page.split_off(at);
            self.rest.insert(bound, right);
        }
    }

    /// Removes the elements of a range, which must not be empty, and returns their number.
    pub(crate) fn remove(&mut self, indexes: RangeInclusive<u64>) -> usize {
        let (before, start, end) = (self.count, *indexes.start(), *indexes.end());
        // Of the pages whose bounds are in the range, only the last can have elements behind it.
        let last_bound = self.page(end).0;
        while let Some((&bound, _)) = self.rest.range(bounds_within(&indexes)).next().filter(|(bound, _)| **bound < last_bound) {
            self.count -= self.rest.remove(&bound).map_or(0, |page| page.count());
        }
        for index in std::iter::once(end).chain((last_bound > start).then_some(start)) {
            let page = self.page_mut(index);
            let positions = page.positions(&indexes);
            page.remove(positions.clone());
            self.count -= positions.len();
        }
        if self.count < before {
            self.rebalance(end);
            self.rebalance(start);
        }
        before - self.count
    }

    /// Drops pages from the end until at least `budget` elements are gone; true if only the first page is left.
    pub(crate) fn drop_pages(&mut self, budget: usize) -> bool {
        let goal = self.count.saturating_sub(budget.max(1));
        while self.count > goal
            && let Some((_, page)) = self.rest.pop_last()
        {
            self.count -= page.count();
        }
        self.rest.is_empty()
    }

    /// The page that is responsible for an index, with its bound.
    fn page(&self, index: u64) -> (u64, &Page) {
        self.rest.range(..=index).next_back().map_or((0, &self.head), |(bound, page)| (*bound, page))
    }

    fn page_mut(&mut self, index: u64) -> &mut Page {
        self.rest.range_mut(..=index).next_back().map_or(&mut self.head, |(_, page)| page)
    }

    /// Joins the page of an index with its neighbours while it is empty or has become small.
    fn rebalance(&mut self, index: u64) {
        while let (bound, page) = self.page(index)
            && page.is_underfilled()
        {
            let is_joinable = |other: &Page| page.is_empty() || other.is_empty() || page.can_join(other);
            let next = self.rest.range((Bound::Excluded(bound), Bound::Unbounded)).next();
            match next.filter(|(_, next)| is_joinable(next)) {
                _ if bound > 0 && is_joinable(self.page(bound - 1).1) => self.join_with_previous(bound),
                Some((&next_bound, _)) => self.join_with_previous(next_bound),
                None => break,
            }
        }
    }

    fn join_with_previous(&mut self, bound: u64) {
        let right = self.rest.remove(&bound).expect("the bound is that of a page");
        match self.page_mut(bound) {
            left if left.is_empty() => *left = right,
            left => left.extend(&right, 0..right.count()),
        }
        if self.rest.is_empty() {
            // An emptied tree keeps its root node.
            self.rest = BTreeMap::new();
        }
    }

    #[cfg(test)]
    fn check_invariants(&self) {
        let pages: Vec<_> = std::iter::once((&0, &self.head)).chain(&self.rest).collect();
        assert_eq!(pages.iter().map(|(_, page)| page.count()).sum::<usize>(), self.count);
        for (bound, page) in &pages {
            page.check_invariants();
            assert!(pages.len() == 1 || !page.is_empty() && page.index(0) >= **bound);
        }
        assert!(pages.windows(2).all(|pair| pair[0].1.last_index() < Some(*pair[1].0)));
    }
}

/// The bounds of the pages that overlap a range, except for the page of its start.
fn bounds_within(indexes: &RangeInclusive<u64>) -> (Bound<u64>, Bound<u64>) {
    (Bound::Excluded(*indexes.start()), Bound::Included(*indexes.end()))
}

/// Where to split a page that has no room for a value at `lookup`.
fn split_position(page: &Page, lookup: Lookup, value_bytes: usize) -> usize {
    match lookup {
        // Pages that are filled from one end stay full.
        Err(at) if at == 0 || at == page.count() => at,
        // A long value is cut off from its neighbours, which stay together.
        Ok(at) | Err(at) if value_bytes > TEXT_BYTES_MAX / 2 => at.max(1),
        _ => page.count() / 2,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    fn filled(indexes: impl Iterator<Item = u64>, value: &[u8]) -> Array {
        let mut array = Array::default();
        indexes.for_each(|index| assert!(array.set(index, value)));
        array.check_invariants();
        array
    }

    #[test]
    fn an_array_agrees_with_a_map() {
        for seed in 0..if cfg!(miri) { 1 } else { 24 } {
            let (mut random, mut array, mut model) = (Random::new(seed), Array::default(), BTreeMap::<u64, Vec<u8>>::new());
            let (step, span) =
                [(1, 40), (1, 700), (3, 2000), (1 << 20, 900), (INDEX_MAX / 999, 1000), (1, 9000)][seed as usize % 6];
            let index = |number: u64| if seed < 12 { number * step } else { INDEX_MAX - number * step };
            for turn in 0..if cfg!(miri) { 50 } else { 1500 } {
                let (near, far) = (random.below(span), random.below(span));
                let (from, to) = (index(near), index(far));
                let range = from.min(to)..=from.max(to);
                let len_max = [2, 12, 12, 12, 300, 6000, 70_000][random.below(if seed % 4 == 0 { 7 } else { 5 }) as usize];
                let value = vec![turn as u8; random.below(len_max) as usize];
                match random.below(100) {
                    0 => {
                        assert_eq!(array.remove(range.clone()), model.range(range.clone()).count());
                        model.retain(|index, _| !range.contains(index));
                    }
                    1..30 => assert_eq!(array.remove(from..=from), usize::from(model.remove(&from).is_some())),
                    choice => {
                        for index in (near..span).take(if choice < 34 { 150 } else { 1 }).map(index) {
                            assert_eq!(array.set(index, &value), model.insert(index, value.clone()).is_none());
                        }
                    }
                }
                assert_eq!(
                    (array.count(), array.length()),
                    (model.len(), model.last_key_value().map_or(0, |(last, _)| last + 1))
                );
                assert_eq!(array.get(to), model.get(&to).map(Vec::as_slice));
                if turn % 10 == 0 {
                    array.check_invariants();
                    let expected = model.range(range).map(|(index, value)| (*index, value.as_slice()));
                    assert!(if from <= to { array.walk(from, to).eq(expected) } else { array.walk(from, to).eq(expected.rev()) });
                }
            }
            assert_eq!(array.remove(0..=INDEX_MAX), model.len());
            assert!(array.heap_bytes() < 32);
        }
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn an_element_costs_few_bytes_in_any_order() {
        const COUNT: u64 = 20_000;
        let overhead = |array: Array| array.heap_bytes() / array.count() - 8;
        assert!(overhead(filled(0..COUNT, b"12345678")) <= 4);
        assert!(overhead(filled((0..COUNT).rev(), b"12345678")) <= 4);
        assert!(overhead(filled((0..128).chain((200..COUNT).rev()), b"12345678")) <= 4);
        assert!(overhead(filled((0..COUNT).map(|n| n * 7919 % COUNT), b"12345678")) <= 6);
        assert!(overhead(filled((0..COUNT).map(|n| n * 60_000), b"12345678")) <= 7);
        assert!(overhead(filled((0..COUNT).map(|n| n.wrapping_mul(0x9E37_79B9_7F4A_7C15)), b"12345678")) <= 14);
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn pages_are_joined_when_elements_go_or_shrink() {
        let mut array = filled(0..10_000, b"value");
        (0..100).for_each(|n| assert_eq!(array.remove(n * 100 + 1..=n * 100 + 99), 99));
        assert!(array.rest.len() < 4, "{} pages", array.rest.len());
        let mut array = filled(0..200, &[0; 2 * TEXT_BYTES_MAX]);
        (0..200).for_each(|index| assert!(!array.set(index, b"")));
        array.check_invariants();
        assert!(array.rest.len() < 4 && array.heap_bytes() < 2000, "{} pages", array.rest.len());
    }
}
