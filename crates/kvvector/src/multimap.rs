//! A map from dense ids to sets of ids. It takes four bytes for the usual key, which has one value.

use crate::pages::Pages;
use std::collections::BTreeSet;

/// The memory of two ids in a B-tree whose nodes are partly filled.
pub(crate) const TREE_ENTRY_BYTES: usize = 16;
/// How many entries of a B-tree are freed in one step.
pub(crate) const FREED_ENTRIES: usize = 512;

const EMPTY: u32 = 0;
const IN_TREE: u32 = u32::MAX;

pub(crate) struct MultiMap {
    /// For each key `EMPTY`, `IN_TREE`, or the only value plus one.
    cells: Pages<u32>,
    /// Pairs of key and value.
    tree: BTreeSet<(u32, u32)>,
}

impl MultiMap {
    pub(crate) fn new() -> Self {
        MultiMap { cells: Pages::new(1), tree: BTreeSet::new() }
    }

    /// All keys are below this.
    pub(crate) fn end(&self) -> u32 {
        self.cells.len() as u32
    }

    pub(crate) fn contains(&self, key: u32) -> bool {
        self.cells.get(key) != EMPTY
    }

    /// The key's values in ascending order.
    #[inline(always)]
    pub(crate) fn values(&self, key: u32) -> impl Iterator<Item = u32> {
        let has_several = self.cells.get(key) == IN_TREE;
        std::iter::successors(
            self.first_from(key, 0),
            move |value| if has_several { self.first_in_tree(key, value + 1) } else { None },
        )
    }

    /// The key's lowest value that is at least `from`.
    #[inline(always)]
    pub(crate) fn first_from(&self, key: u32, from: u32) -> Option<u32> {
        match self.cells.get(key) {
            IN_TREE => self.first_in_tree(key, from),
            cell => (cell > from).then(|| cell - 1),
        }
    }

    /// Adds a pair that the map does not have.
    pub(crate) fn insert(&mut self, key: u32, value: u32) {
        let cell = self.cells.get_mut(key);
        match std::mem::replace(cell, IN_TREE) {
            EMPTY => *cell = value + 1,
            IN_TREE => self.tree.extend([(key, value)]),
            only => self.tree.extend([(key, only - 1), (key, value)]),
        }
    }

    /// Removes a pair that the map has.
    pub(crate) fn remove(&mut self, key: u32, value: u32) {
        if !self.tree.remove(&(key, value)) {
            *self.cells.get_mut(key) = EMPTY;
        } else if let Some(only) = self.first_from(key, 0).filter(|first| self.first_from(key, first + 1).is_none()) {
            self.tree.remove(&(key, only));
            *self.cells.get_mut(key) = only + 1;
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.cells.bytes() + self.tree.len() * TREE_ENTRY_BYTES
    }

    /// Frees a part of a map that is no longer used. Returns whether nothing is left.
    pub(crate) fn free_some(&mut self) -> bool {
        self.cells.free_some() && (0..FREED_ENTRIES).any(|_| self.tree.pop_last().is_none())
    }

    #[inline(never)]
    fn first_in_tree(&self, key: u32, from: u32) -> Option<u32> {
        self.tree.range((key, from)..).next().filter(|pair| pair.0 == key).map(|pair| pair.1)
    }
}
