//! Finds the elements whose payloads have the bit [`FLAG`], at a cost that does not depend on the number of other elements.
//!
//! A table counts the flagged elements of each page, and sums these counts in a binary tree. A page has a bit for each chunk with one.
//! So the page with the n-th flagged element is found in a step for each level of the tree, and only chunks with flagged elements are
//! read. This takes 16 to 64 bytes for each page. The pages count in the order of their indexes, and not of their positions: one
//! slot with many keys makes the directory large, but adds few pages.

use super::page::Page;
use super::{Cursor, DEPTH_MAX, FLAG, Node, Table};
use crate::defrag::Mover;
use crate::random::Random;

/// The flagged elements below each branch. Branch 1 is the whole table, and the halves of branch `n` are `2n` and `2n + 1`. The second
/// half of the branches are the pages, followed by zeros up to a power of two. Empty if the table does not count.
#[derive(Default)]
pub(super) struct Counts(Vec<usize>);

impl Counts {
    /// The counts of a table, from those of its pages.
    pub(super) fn of(pages: &[usize]) -> Self {
        let leaves = pages.len().next_power_of_two();
        let mut counts = vec![0; 2 * leaves];
        counts[leaves..][..pages.len()].copy_from_slice(pages);
        for branch in (1..leaves).rev() {
            counts[branch] = counts[2 * branch] + counts[2 * branch + 1];
        }
        Counts(counts)
    }

    /// The counts of a table with a single page, which are kept only if these are.
    pub(super) fn of_one(&self, page: &Page) -> Self {
        if self.0.is_empty() { Counts::default() } else { Counts::of(&[page.flagged().count()]) }
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.capacity() * size_of::<usize>()
    }

    pub(super) fn defragment(&mut self, mover: &mut Mover) {
        mover.vec(&mut self.0);
    }

    /// Adds `change` to the count of a page, if the payload is flagged.
    #[inline]
    pub(super) fn add(&mut self, index: usize, payload: u64, change: isize) {
        if payload & FLAG != 0 && !self.0.is_empty() {
            for branch in self.path(index) {
                self.0[branch] = self.0[branch].wrapping_add_signed(change);
            }
        }
    }

    /// To be called when the page `index` has been split into itself and the last of `pages`.
    pub(super) fn split(&mut self, index: usize, pages: &[Node]) {
        if self.0.is_empty() {
            return;
        }
        let last = pages.len() - 1;
        if last == self.leaves() {
            *self = Counts::of(&[&self.0[last..], &[0]].concat());
        }
        self.transfer(index, last, pages[last].page.flagged().count());
    }

    /// To be called when the page `gap` has joined the page `kept`, and the page `last` has taken its index.
    pub(super) fn merge(&mut self, kept: usize, gap: usize, last: usize) {
        if self.0.is_empty() {
            return;
        }
        let leaves = self.leaves();
        self.transfer(gap, kept, self.0[leaves + gap]);
        self.transfer(last, gap, self.0[leaves + last]);
        if last <= leaves / 4 {
            *self = Counts::of(&self.0[leaves..][..last]);
        }
    }

    fn transfer(&mut self, from: usize, to: usize, count: usize) {
        self.add(from, FLAG, -(count as isize));
        self.add(to, FLAG, count as isize);
    }

    fn leaves(&self) -> usize {
        self.0.len() / 2
    }

    /// The branches from a page up to the whole table.
    #[inline]
    fn path(&self, index: usize) -> impl Iterator<Item = usize> + use<> {
        std::iter::successors(Some(self.leaves() + index), |branch| Some(branch / 2).filter(|above| *above > 0))
    }

    /// The flagged elements of a page and of all before it.
    fn up_to(&self, index: usize) -> usize {
        let high_halves = self.path(index).filter(|branch| *branch > 1 && branch % 2 == 1);
        self.0[self.leaves() + index] + high_halves.map(|branch| self.0[branch - 1]).sum::<usize>()
    }

    /// The page of the flagged element with this rank, and the element's rank within it.
    fn find(&self, mut rank: usize) -> (usize, usize) {
        let mut branch = 1;
        while let Some(&low) = self.0.get(2 * branch) {
            let is_high = rank >= low;
            branch = 2 * branch + usize::from(is_high);
            rank -= if is_high { low } else { 0 };
        }
        (branch - self.leaves(), rank)
    }
}

impl Table {
    /// A table that counts flagged elements, and ignores the top `base` bits of positions.
    pub(super) fn counting(base: u8) -> Self {
        Table { counts: Counts::of(&[0]), ..Table::with_base(base) }
    }

    /// The number of flagged elements.
    #[inline]
    pub fn flagged(&self) -> usize {
        self.counts.0.get(1).copied().unwrap_or(0)
    }

    /// Visits the next `count` flagged elements, or all if there are fewer, and goes on at the table's beginning after its end.
    /// Returns where the next call begins. Unlike a scan, a round of calls may miss elements of a page that changes in between.
    pub fn visit_flagged(&self, mut cursor: Cursor, count: usize, visit: &mut impl FnMut(u64)) -> Cursor {
        let mut left = count.min(self.flagged());
        while left > 0 {
            let (page, depth) = self.page(cursor.position);
            for (order, payload) in page.flagged_from(cursor.order_at(depth)) {
                visit(payload);
                left -= 1;
                if left == 0
                    && let Some(order) = order.checked_add(1)
                {
                    return Cursor { order, depth, ..cursor };
                }
            }
            cursor = Cursor::at(self.position_of_flagged(self.flagged_up_to(cursor.position) % self.flagged()));
        }
        cursor
    }

    /// A cursor for [`Table::visit_flagged`] at a random flagged element; each is about equally likely.
    pub fn random_flagged(&self, random: &mut Random) -> Option<Cursor> {
        if self.flagged() == 0 {
            return None;
        }
        let position = self.position_of_flagged(random.below(self.flagged() as u64) as usize);
        let (page, depth) = self.page(position);
        Some(Cursor { position, order: page.random_flagged(random)?, depth })
    }

    /// Counts a flagged payload that has entered or left the table without a change of its length.
    pub(super) fn recount(&mut self, position: u64, change: isize) {
        let index = self.index_of(position);
        self.counts.add(index, FLAG, change);
        if let Some(nested) = &mut self.pages[index].nested {
            nested.recount(position, change);
        }
    }

    /// The page that has a position, and how many top bits its positions share.
    fn page(&self, position: u64) -> (&Page, u8) {
        let node = &self.pages[self.index_of(position)];
        node.nested.as_ref().map_or((&node.page, self.base + node.depth), |nested| nested.page(position))
    }

    /// The flagged elements of the page that has a position, and of all before it.
    fn flagged_up_to(&self, position: u64) -> usize {
        let index = self.index_of(position);
        self.counts.up_to(index)
            - self.pages[index].nested.as_ref().map_or(0, |nested| nested.flagged() - nested.flagged_up_to(position))
    }

    /// The first position of the page that has the flagged element with this rank.
    fn position_of_flagged(&self, rank: usize) -> u64 {
        let (index, rank) = self.counts.find(rank);
        let Node { prefix, nested, .. } = &self.pages[index];
        u64::from(*prefix) << (64 - DEPTH_MAX) >> self.base | nested.as_ref().map_or(0, |nested| nested.position_of_flagged(rank))
    }

    /// Panics unless the counts, and the pages' bits for their chunks, agree with the elements. For tests.
    pub(super) fn check_counts(&self) {
        if self.counts.0.is_empty() {
            return;
        }
        let mut expected = Counts(vec![0; self.counts.0.len()]);
        for (index, node) in self.pages.iter().enumerate() {
            assert!(node.page.flagged().eq(node.page.iter().filter(|payload| payload & FLAG != 0)));
            let count = node.nested.as_ref().map_or(node.page.flagged().count(), |nested| nested.flagged());
            expected.add(index, FLAG, count as isize);
        }
        assert_eq!(self.counts.0, expected.0);
    }
}

#[cfg(test)]
mod tests {
    use super::super::TableHash;
    use super::super::page::tests::CHUNKS_READ;
    use super::super::tests::{of_hash, of_slot};
    use super::*;
    use std::collections::{HashMap, HashSet};

    /// A payload is twice a number, plus the flag.
    fn filled(hash_of: fn(u64) -> TableHash, count: u64, is_flagged: impl Fn(u64) -> bool) -> Table {
        let mut table = Table::counting(0);
        for number in 1..=count {
            table.insert(hash_of(number), 2 * number + u64::from(is_flagged(number)), |payload| hash_of(payload / 2).position);
        }
        table
    }

    /// The numbers that a round of calls for 7 elements visits.
    fn round(table: &Table, mut cursor: Cursor) -> HashSet<u64> {
        let mut seen = HashSet::new();
        while seen.len() < table.flagged() {
            let count = 7.min(table.flagged() - seen.len());
            cursor = table.visit_flagged(cursor, count, &mut |payload| assert!(seen.insert(payload / 2)));
        }
        seen
    }

    #[test]
    fn a_round_visits_each_flagged_element_once_after_any_change() {
        let mut random = Random::new(1);
        for hash_of in [of_hash as fn(u64) -> TableHash, of_slot] {
            let mut table = filled(hash_of, 20_000, |number| number % 3 == 0);
            let mut check = |table: &Table, expected: HashSet<u64>| {
                table.check_invariants(&|payload| hash_of(payload / 2).position);
                assert_eq!(round(table, Cursor::START), expected);
                assert_eq!(round(table, table.random_flagged(&mut random).unwrap()), expected);
            };
            check(&table, (3..=20_000).step_by(3).collect());
            for number in 1..=20_000 {
                table.replace(hash_of(number), |payload| payload / 2 == number, 2 * number + u64::from(number % 50 == 0));
            }
            check(&table, (50..=20_000).step_by(50).collect());
            for number in (101..=20_000).rev() {
                table.remove(hash_of(number), |payload| payload / 2 == number);
                if number % 2000 == 101 {
                    check(&table, (50..number).step_by(50).collect());
                }
            }
        }
    }

    #[test]
    fn joined_tables_count_the_elements_of_their_parts() {
        let hash_of = |number: u64| TableHash::of_key((number % 3) << 62, 2, of_hash(number).position);
        let mut table = Table::join((0..3).map(|_| Table::counting(2)).collect());
        for number in 1..=9000 {
            table.insert(hash_of(number), 2 * number + u64::from(number % 10 == 0), |payload| hash_of(payload / 2).position);
        }
        let table = Table::join(table.into_parts().collect());
        table.check_invariants(&|payload| hash_of(payload / 2).position);
        assert_eq!(round(&table, Cursor::START), (10..=9000).step_by(10).collect());
        assert!(table.into_parts().map(|part| round(&part, Cursor::START).len()).eq([300, 300, 300, 0]));
    }

    /// Regression: the counts followed the directory, which a thousand keys with one hash tag make as large as it can be.
    #[test]
    fn the_counts_of_a_crowded_slot_are_as_few_as_its_pages() {
        let table = filled(of_slot, 5000, |_| true);
        assert!(table.depth == DEPTH_MAX && table.counts.bytes() <= 32 * table.pages.len(), "{}", table.counts.bytes());
    }

    #[test]
    fn only_the_chunks_of_flagged_elements_are_read() {
        let table = filled(of_hash, 200_000, |number| number <= 10);
        CHUNKS_READ.set(0);
        table.visit_flagged(Cursor::START, usize::MAX, &mut drop);
        assert!(CHUNKS_READ.get() <= 10, "{}", CHUNKS_READ.get());
    }

    /// Keys with one hash tag are neighbours, and a search from a random position of the table would always find the first of
    /// them.
    #[test]
    fn flagged_elements_that_lie_together_are_drawn_evenly() {
        let table =
            filled(|number| if number <= 2000 { of_slot(number) } else { of_hash(number) }, 50_000, |number| number <= 2000);
        let mut random = Random::new(1);
        let mut drawn = HashMap::<u64, u32>::new();
        for _ in 0..40_000 {
            let cursor = table.random_flagged(&mut random).unwrap();
            table.visit_flagged(cursor, 5, &mut |payload| *drawn.entry(payload).or_default() += 1);
        }
        assert!(drawn.len() == 2000 && drawn.values().all(|count| (40..400).contains(count)), "{drawn:?}");
    }
}
