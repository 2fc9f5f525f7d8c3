//! The items with the smallest keys: the rows of a sort, and the values of the reducers that make lists.

use super::order::OrderKey;
use std::collections::{BTreeMap, VecDeque};

/// A run of this length moves into the tree within a slice.
const RUN_ITEMS_MAX: usize = 1024;

pub(super) struct Best<T> {
    /// Each with its size.
    items: BTreeMap<OrderKey, (T, usize)>,
    /// Holds the items instead of the tree while they come in order, as from an index or a merge.
    run: VecDeque<(OrderKey, (T, usize))>,
    capacity: usize,
    bytes: usize,
}

impl<T> Best<T> {
    pub(crate) fn new(capacity: usize) -> Self {
        Best { items: BTreeMap::new(), run: VecDeque::new(), capacity, bytes: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.items.len() + self.run.len()
    }

    /// About the memory of the items. The first takes a node with room for eleven.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes + if self.len() == 0 { 0 } else { 10 * size_of::<(OrderKey, T, usize)>() }
    }

    pub(super) fn is_full(&self) -> bool {
        self.len() >= self.capacity
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&OrderKey, &T)> {
        self.items.iter().map(|(key, (item, _))| (key, item)).chain(self.run.iter().map(|(key, (item, _))| (key, item)))
    }

    /// Whether an item with this key would stay.
    pub(crate) fn admits(&self, key: &OrderKey) -> bool {
        self.len() < self.capacity || self.last_key().is_some_and(|last| key < last)
    }

    /// Replaces an item with the same key.
    pub(crate) fn insert(&mut self, key: OrderKey, item: T, item_bytes: usize) {
        let bytes = size_of::<OrderKey>() + key.len() + item_bytes;
        self.bytes += bytes;
        if self.items.is_empty() && self.run.len() < RUN_ITEMS_MAX && self.last_key().is_none_or(|last| *last < key) {
            self.run.push_back((key, (item, bytes)));
        } else {
            self.items.extend(std::mem::take(&mut self.run));
            self.bytes -= self.items.insert(key, (item, bytes)).map_or(0, |(_, bytes)| bytes);
        }
        if self.len() > self.capacity {
            self.pop_last();
        }
    }

    /// Drops the last item, and keeps no more items than are left from now on.
    pub(crate) fn shrink(&mut self) {
        self.pop_last();
        self.close();
    }

    /// Keeps no more items than it has now.
    pub(super) fn close(&mut self) {
        self.capacity = self.len();
    }

    pub(crate) fn truncate_after(&mut self, key: &OrderKey) {
        while self.last_key().is_some_and(|last| last > key) {
            self.pop_last();
        }
    }

    fn pop_last(&mut self) {
        self.bytes -= self.run.pop_back().or_else(|| self.items.pop_last()).map_or(0, |(_, (_, bytes))| bytes);
    }

    pub(crate) fn first_key(&self) -> Option<&OrderKey> {
        self.items.first_key_value().map(|(key, _)| key).or(self.run.front().map(|(key, _)| key))
    }

    pub(crate) fn last_key(&self) -> Option<&OrderKey> {
        self.items.last_key_value().map(|(key, _)| key).or(self.run.back().map(|(key, _)| key))
    }

    pub(crate) fn pop_first(&mut self) -> Option<(OrderKey, T)> {
        let (key, (item, bytes)) = self.run.pop_front().or_else(|| self.items.pop_first())?;
        self.bytes -= bytes;
        Some((key, item))
    }

    pub(crate) fn into_items(self) -> impl Iterator<Item = T> {
        self.items.into_iter().chain(self.run).map(|(_, (item, _))| item)
    }
}
