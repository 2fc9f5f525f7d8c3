//! An order-statistic B+-tree: a sorted sequence of small items in which rank and position are found in logarithmic time.
//!
//! Owns the order of a large sorted set. Items are opaque: an item is a small `Copy` handle, and the order is passed as a closure
//! to each call that needs it, so a handle may be a pointer to a block that carries score and member. Each tree must be used with
//! one order only.
//!
//! **Handles.** The tree never frees what a handle points to. Inner nodes hold copies of items as separators, and each of them is
//! the very first item below it, never a leftover. So what a handle points to may be freed as soon as the tree has returned the
//! handle. Whatever decides the item's position in the order must not change before that. Ranks never compare: removal by rank
//! works whatever the handles point to.
//!
//! **Shape.** Leaves of 63 items, inner nodes of 31 children with the first item and the number of items below each; every node
//! is an allocation of its own, so that growing copies at most two nodes a level, and removing items frees memory. A full node
//! first moves entries to a sibling, and splits only if the siblings are full too; at either edge of the tree it splits so that
//! ascending or descending insertion leaves full nodes behind. A node below a third is joined with a sibling or filled up from
//! one. A skip list has the same bounds but pays for its links in memory, and with a cache miss at nearly every step.
//!
//! **Cost.** Insertion, search and removal compare log2(n) times and some ten more, and move at most a leaf, or two a split; walking
//! is O(1) a step, amortised. Random insertion takes about 10.6 bytes per 8-byte item and 20.4 per 16-byte item; in order, 9 and 17.

mod iter;
mod node;

pub use iter::Range;

use crate::defrag::{Mover, Progress};
use node::{Inner, Inserted, Leaf, Node, Tally};
use std::cmp::Ordering;
use std::ops;

/// A sorted sequence of distinct items with ranks from 0.
pub struct BPlusTree<T> {
    root: Option<Node<T>>,
    len: usize,
    tally: Tally,
}

impl<T> Default for BPlusTree<T> {
    fn default() -> Self {
        BPlusTree { root: None, len: 0, tally: Tally::default() }
    }
}

impl<T: Copy> BPlusTree<T> {
    pub fn new() -> Self {
        Self::default()
    }

    /// Builds a dense tree from items that ascend strictly.
    pub fn from_sorted(items: impl IntoIterator<Item = T>) -> Self {
        let mut tree = Self::new();
        for item in items {
            tree.push_last(item);
        }
        tree
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Heap bytes of the nodes, without what the items point to. O(1).
    pub fn bytes(&self) -> usize {
        self.tally.leaves * size_of::<Leaf<T>>() + self.tally.inners * size_of::<Inner<T>>()
    }

    /// Adds an item unless the tree has one that compares equal. Returns whether the item was added.
    pub fn insert(&mut self, item: T, compare: impl Fn(&T, &T) -> Ordering) -> bool {
        self.insert_by(item, &|other: &T| compare(other, &item))
    }

    /// Adds an item that is greater than all others, without comparing.
    pub fn push_last(&mut self, item: T) {
        self.insert_by(item, &|_: &T| Ordering::Less);
    }

    /// Adds an item that is less than all others, without comparing.
    pub fn push_first(&mut self, item: T) {
        self.insert_by(item, &|_: &T| Ordering::Greater);
    }

    /// Removes the item for which `probe` returns `Equal`. `probe` compares an item of the tree with the wanted one.
    pub fn remove_by(&mut self, probe: impl Fn(&T) -> Ordering) -> Option<T> {
        let rank = self.find(probe).ok()?;
        self.remove_at(rank)
    }

    pub fn remove_at(&mut self, rank: usize) -> Option<T> {
        let mut removed = None;
        self.remove_range(rank..rank.saturating_add(1), |item| removed = Some(item));
        removed
    }

    pub fn pop_first(&mut self) -> Option<T> {
        self.remove_at(0)
    }

    pub fn pop_last(&mut self) -> Option<T> {
        self.remove_at(self.len.checked_sub(1)?)
    }

    /// Removes the items of these ranks (cut to the length), handing each to `visit` in order; returns how many. `visit` may free
    /// what an item points to. The cost is O(log n + items removed), so that a caller with many items to remove should do so in
    /// several calls.
    pub fn remove_range(&mut self, ranks: ops::Range<usize>, mut visit: impl FnMut(T)) -> usize {
        let end = ranks.end.min(self.len);
        let count = end.saturating_sub(ranks.start);
        let Some(root) = self.root.as_mut().filter(|_| count > 0) else {
            return 0;
        };
        root.drain(ranks.start, count, &mut self.tally, &mut visit);
        self.len -= count;
        self.lower_root();
        count
    }

    /// Replaces the item for which `probe` returns `Equal` by `item`, and returns the old one. For an allocation that has moved.
    /// Both items must have the same position in the order.
    pub fn replace(&mut self, item: T, probe: impl Fn(&T) -> Ordering) -> Option<T> {
        self.root.as_mut()?.replace(item, &probe)
    }

    /// The rank of the item for which `probe` returns `Equal`; if there is none, the rank that it would have, as an error.
    pub fn find(&self, probe: impl Fn(&T) -> Ordering) -> Result<usize, usize> {
        let mut before = 0;
        let Some(mut node) = self.root.as_ref() else {
            return Err(0);
        };
        loop {
            match node {
                Node::Inner(inner) => {
                    let i = inner.child_by(|first| probe(first).is_le());
                    before += inner.count_before(i);
                    node = inner.child(i);
                }
                Node::Leaf(leaf) => {
                    return leaf.search(&probe).map(|at| before + at).map_err(|at| before + at);
                }
            }
        }
    }

    /// How many items satisfy `before`, which must hold for a prefix of the order: the bounds of any range, by score or by member,
    /// inclusive or exclusive.
    pub fn partition_point(&self, before: impl Fn(&T) -> bool) -> usize {
        let probe = |item: &T| if before(item) { Ordering::Less } else { Ordering::Greater };
        self.find(probe).unwrap_or_else(|rank| rank)
    }

    pub fn get(&self, rank: usize) -> Option<T> {
        self.leaf_of(rank).map(|(items, at)| items[at])
    }

    pub fn first(&self) -> Option<T> {
        self.get(0)
    }

    pub fn last(&self) -> Option<T> {
        self.get(self.len.checked_sub(1)?)
    }

    /// The items of these ranks (cut to the length), walked from either end.
    pub fn range(&self, ranks: ops::Range<usize>) -> Range<'_, T> {
        let end = ranks.end.min(self.len);
        Range::new(self, ranks.start.min(end), end)
    }

    pub fn iter(&self) -> Range<'_, T> {
        self.range(0..self.len)
    }

    /// Drops all nodes at once; see [`Self::free_some`] for a large tree.
    pub fn clear(&mut self) {
        *self = Self::new();
    }

    /// Moves some of the blocks. Returns where to go on; `None` at the end.
    pub fn defragment(&mut self, from: Progress, mover: &mut Mover) -> Option<Progress> {
        let rank = usize::try_from(from.index).ok().filter(|&rank| rank < self.len)?;
        let next = rank + self.root.as_mut()?.defragment(rank, mover);
        (next < self.len).then_some(from.at(next as u128))
    }

    /// Frees up to `leaves` leaves with their items, from the end. Returns whether the tree is empty now. The tree stays valid.
    pub fn free_some(&mut self, leaves: usize) -> bool {
        let mut budget = leaves;
        if let Some(root) = self.root.as_mut().filter(|_| budget > 0) {
            self.len -= root.free_last_leaves(&mut budget, &mut self.tally);
            self.lower_root();
        }
        self.is_empty()
    }

    /// Panics if order, counts, separators, levels or the node tally are wrong.
    pub fn check_invariants(&self, compare: impl Fn(&T, &T) -> Ordering)
    where
        T: PartialEq,
    {
        let mut tally = Tally::default();
        let count = self.root.as_ref().map_or(0, |root| root.check(&compare, &mut tally).0);
        assert_eq!(count, self.len, "the length is the number of items");
        assert_eq!(tally, self.tally, "the tally is the number of nodes");
        let lone = matches!(&self.root, Some(Node::Inner(inner)) if inner.len() == 1);
        assert!(!lone, "an inner root has two children or more");
    }

    fn insert_by(&mut self, item: T, probe: &impl Fn(&T) -> Ordering) -> bool {
        let Some(root) = self.root.as_mut() else {
            self.root = Some(Node::Leaf(Box::new(Leaf::with(item))));
            self.tally.leaves += 1;
            self.len = 1;
            return true;
        };
        let inserted = match root.insert(item, probe, &mut self.tally) {
            Inserted::Full(_) => {
                self.raise_root();
                let root = self.root.as_mut().expect("a raised root is present");
                root.insert(item, probe, &mut self.tally)
            }
            other => other,
        };
        debug_assert!(!matches!(inserted, Inserted::Full(_)), "a raised root has room");
        let done = matches!(inserted, Inserted::Done);
        self.len += usize::from(done);
        done
    }

    fn raise_root(&mut self) {
        self.root = self.root.take().map(|root| Node::Inner(Box::new(Inner::above(root, self.len))));
        self.tally.inners += 1;
    }

    /// Replaces a root with a single child by that child, and removes an empty root.
    fn lower_root(&mut self) {
        while let Some(root) = self.root.as_mut() {
            let below = match root {
                Node::Inner(inner) if inner.len() == 1 => Some(inner.take_only_child()),
                _ if root.len() == 0 => None,
                _ => return,
            };
            self.tally.forget(root);
            self.root = below;
        }
    }

    /// The items of the leaf that holds this rank, and the rank within them.
    fn leaf_of(&self, mut rank: usize) -> Option<(&[T], usize)> {
        if rank >= self.len {
            return None;
        }
        let mut node = self.root.as_ref()?;
        loop {
            match node {
                Node::Inner(inner) => {
                    let i;
                    (i, rank) = inner.child_of_rank(rank);
                    node = inner.child(i);
                }
                Node::Leaf(leaf) => return Some((leaf.items(), rank)),
            }
        }
    }
}

#[cfg(test)]
mod tests;
