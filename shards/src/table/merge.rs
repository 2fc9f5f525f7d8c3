//! Shrinking a table: the two halves of a split page become one again, and the directory halves when no page needs its last bit.
//!
//! Only a removal merges, so the scan of a table that does not change visits no element twice.

use super::page::PAGE_MAX;
use super::{DEPTH_MAX, Table};

/// Most elements of a merged page. Far below a split, so that no sequence of commands splits and merges by turns.
const MERGED_MAX: usize = PAGE_MAX / 4;

impl Table {
    /// To be called after an element at this position has left the page `index`, or its inner table.
    #[inline]
    pub(super) fn shrink(&mut self, index: usize, position: u64) {
        let node = &self.pages[index];
        if node.depth > 0
            && node.nested.as_ref().map_or(node.page.len(), |nested| nested.len) <= MERGED_MAX / 2
            && !self.is_joined()
        {
            self.unnest(index);
            while self.merge(self.index_of(position)) {}
        }
    }

    /// Replaces an inner table of one page by that page.
    fn unnest(&mut self, index: usize) {
        let node = &mut self.pages[index];
        let (Some(mut nested), Some(inner)) = (node.nested.take_if(|nested| nested.depth == 0), &mut self.inner) else { return };
        node.page = std::mem::take(&mut nested.pages[0].page);
        self.chunks += node.page.chunks();
        inner.len -= node.page.len();
        inner.pages.retain(|&page| page as usize != index);
        self.inner.take_if(|inner| inner.pages.is_empty());
    }

    /// Merges a page with its other half, if that is a single page and both are small.
    fn merge(&mut self, index: usize) -> bool {
        let node = &self.pages[index];
        if node.depth == 0 {
            return false;
        }
        let bit = 1 << (DEPTH_MAX - node.depth);
        let other = self.directory[usize::from((node.prefix ^ bit) >> (DEPTH_MAX - self.depth))] as usize;
        let half = &self.pages[other];
        if half.depth != node.depth
            || node.nested.is_some()
            || half.nested.is_some()
            || node.page.len() + half.page.len() > MERGED_MAX
        {
            return false;
        }
        let (kept, gap) = (index.min(other), index.max(other));
        let removed = self.pages.swap_remove(gap);
        let node = &mut self.pages[kept];
        let page = node.page.merged(&removed.page);
        self.chunks = self.chunks + page.chunks() - node.page.chunks() - removed.page.chunks();
        (node.page, node.depth, node.prefix) = (page, node.depth - 1, node.prefix & !bit);
        self.counts.merge(kept, gap, self.pages.len());
        self.point_to(kept);
        if let Some(moved) = self.pages.get(gap) {
            let listed = self.inner.iter_mut().filter(|_| moved.nested.is_some()).flat_map(|inner| &mut inner.pages);
            listed.filter(|page| **page as usize == self.pages.len()).for_each(|page| *page = gap as u32);
            self.point_to(gap);
        }
        if self.pages.len() * 4 <= self.pages.capacity() {
            self.pages.shrink_to_fit();
        }
        self.deepest -= if removed.depth == self.depth { 2 } else { 0 };
        if self.deepest == 0 {
            self.directory = self.directory.iter().step_by(2).copied().collect();
            self.depth -= 1;
            self.deepest = self.pages.iter().filter(|node| node.depth == self.depth).count() as u16;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{of_hash, of_slot};
    use super::super::{Cursor, TableHash};
    use super::*;
    use std::collections::HashSet;

    fn of_few_slots(payload: u64) -> TableHash {
        TableHash::of_key((payload % 5 * 3001) << 50, 14, of_hash(payload).position)
    }

    const HASHERS: [fn(u64) -> TableHash; 3] = [of_hash, of_slot, of_few_slots];

    #[test]
    fn a_table_that_has_lost_its_elements_is_as_small_as_a_new_one() {
        for hash_of in HASHERS {
            let (mut table, position) = (Table::new(), |payload| hash_of(payload).position);
            (1..=30_000).for_each(|payload| table.insert(hash_of(payload), payload, position));
            for payload in (11..=30_000).rev() {
                assert_eq!(table.remove(hash_of(payload), |other| other == payload), Some(payload));
                if payload % 3000 == 0 || payload < 1000 && payload % 70 == 0 {
                    table.check_invariants(&position);
                }
            }
            assert!(table.bytes() < 500 && table.iter().count() == 10, "{}", table.bytes());
        }
    }

    #[test]
    fn a_scan_sees_everything_while_pages_merge_and_split() {
        for (hash_of, calls_between) in HASHERS.into_iter().flat_map(|hash_of| [1, 2, 7, 30, 100].map(|calls| (hash_of, calls))) {
            let (mut table, position) = (Table::new(), |payload| hash_of(payload).position);
            (1..=5000).for_each(|payload| table.insert(hash_of(payload), payload, position));
            let (mut seen, mut next, mut calls) = (HashSet::new(), Some(Cursor::START), 0);
            while let Some(cursor) = next {
                next = table.scan(Cursor::from_number(cursor.to_number(45), 45), 10, &mut |payload| _ = seen.insert(payload));
                calls += 1;
                match table.len() {
                    _ if calls % calls_between > 0 || calls > 5 * calls_between => {}
                    5000 => (151..=5000).for_each(|payload| _ = table.remove(hash_of(payload), |other| other == payload)),
                    _ => (151..=5000).for_each(|payload| table.insert(hash_of(payload), payload, position)),
                }
            }
            assert!((1..=150).all(|payload| seen.contains(&payload)), "{calls_between}");
        }
    }
}
