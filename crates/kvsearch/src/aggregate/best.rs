//! The items with the smallest keys: the rows of a sort, and the values of the reducers that make lists.

use super::order::OrderKey;
use std::collections::BTreeMap;

pub(super) struct Best<T> {
    /// Each with its size.
    items: BTreeMap<OrderKey, (T, usize)>,
    capacity: usize,
    bytes: usize,
}

impl<T> Best<T> {
    pub(crate) fn new(capacity: usize) -> Self {
        Best { items: BTreeMap::new(), capacity, bytes: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.items.len()
    }

    /// About the memory of the items. The first takes a node with room for eleven.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes + if self.items.is_empty() { 0 } else { 10 * size_of::<(OrderKey, T, usize)>() }
    }

    pub(super) fn is_full(&self) -> bool {
        self.items.len() >= self.capacity
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (&OrderKey, &T)> {
        self.items.iter().map(|(key, (item, _))| (key, item))
    }

    /// Whether an item with this key would stay.
    pub(crate) fn admits(&self, key: &OrderKey) -> bool {
        self.items.len() < self.capacity || self.last_key().is_some_and(|last| key < last)
    }

    /// Replaces an item with the same key.
    pub(crate) fn insert(&mut self, key: OrderKey, item: T, item_bytes: usize) {
        let bytes = size_of::<OrderKey>() + key.len() + item_bytes;
        let mut gone = self.items.insert(key, (item, bytes));
        if self.items.len() > self.capacity {
            gone = self.items.pop_last().map(|(_, gone)| gone);
        }
        self.bytes = self.bytes + bytes - gone.map_or(0, |(_, bytes)| bytes);
    }

    /// Drops the last item, and keeps no more items than are left from now on.
    pub(crate) fn shrink(&mut self) {
        self.pop_last();
        self.close();
    }

    /// Keeps no more items than it has now.
    pub(super) fn close(&mut self) {
        self.capacity = self.items.len();
    }

    pub(crate) fn truncate_after(&mut self, key: &OrderKey) {
        while self.last_key().is_some_and(|last| last > key) {
            self.pop_last();
        }
    }

    fn pop_last(&mut self) {
        self.bytes -= self.items.pop_last().map_or(0, |(_, (_, bytes))| bytes);
    }

    pub(crate) fn first_key(&self) -> Option<&OrderKey> {
        self.items.first_key_value().map(|(key, _)| key)
    }

    pub(crate) fn last_key(&self) -> Option<&OrderKey> {
        self.items.last_key_value().map(|(key, _)| key)
    }

    pub(crate) fn pop_first(&mut self) -> Option<(OrderKey, T)> {
        let (key, (item, bytes)) = self.items.pop_first()?;
        self.bytes -= bytes;
        Some((key, item))
    }

    pub(crate) fn into_items(self) -> impl Iterator<Item = T> {
        self.items.into_values().map(|(item, _)| item)
    }
}
