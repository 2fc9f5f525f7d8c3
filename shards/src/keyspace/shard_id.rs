//! The number of a shard.

use std::fmt;
use std::ops::{Index, IndexMut};

/// A shard of a node, and the core that owns it. Indexes lists that have an element for each shard.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct ShardId(pub u16);

impl ShardId {
    pub const FIRST: ShardId = ShardId(0);

    /// The shard at a position of a list. A node has at most 1024 shards.
    #[inline]
    pub const fn at(index: usize) -> ShardId {
        ShardId(index as u16)
    }

    #[inline]
    pub const fn index(self) -> usize {
        self.0 as usize
    }

    /// The shards of a node that has `count`, in order.
    pub fn all(count: usize) -> impl DoubleEndedIterator<Item = ShardId> + ExactSizeIterator + Clone {
        (0..count).map(ShardId::at)
    }
}

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<T> Index<ShardId> for [T] {
    type Output = T;

    #[inline]
    fn index(&self, id: ShardId) -> &T {
        &self[id.index()]
    }
}

impl<T> IndexMut<ShardId> for [T] {
    #[inline]
    fn index_mut(&mut self, id: ShardId) -> &mut T {
        &mut self[id.index()]
    }
}

impl<T> Index<ShardId> for Vec<T> {
    type Output = T;

    #[inline]
    fn index(&self, id: ShardId) -> &T {
        &self[id.index()]
    }
}

impl<T> IndexMut<ShardId> for Vec<T> {
    #[inline]
    fn index_mut(&mut self, id: ShardId) -> &mut T {
        &mut self[id.index()]
    }
}
