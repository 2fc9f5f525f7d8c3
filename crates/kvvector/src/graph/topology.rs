//! What a walk reads of a graph, however its links are stored.

use xxhash_rust::xxh3::xxh3_64;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum State {
    #[default]
    Free,
    Live,
    /// Walks pass through the node and do not find it. It gets no new links.
    Tombstone,
}

pub(super) trait Topology {
    /// The number of nodes in any state.
    fn len(&self) -> usize;
    /// A live node with the highest level; `None` if no node is live.
    fn entry(&self) -> Option<u32>;
    /// The node's highest level.
    fn top(&self, node: u32) -> u8;
    fn state(&self, node: u32) -> State;
    fn links(&self, node: u32, level: u8) -> &[u32];
    /// The nodes to which a walk goes on.
    #[inline]
    fn successors(&self, node: u32, level: u8) -> &[u32] {
        self.links(node, level)
    }
    /// Starts to load the successors, or the pointer to them.
    fn prefetch(&self, node: u32, level: u8);
    /// Starts to load what is behind that pointer.
    fn prefetch_indirect(&self, _node: u32, _level: u8) {}
}

/// A highest level, such that each level has 1/m of the nodes below it.
pub(super) fn draw_top(seed: &[u8], m: usize) -> u8 {
    (u64::MAX / xxh3_64(seed).max(1)).ilog(m as u64) as u8
}
