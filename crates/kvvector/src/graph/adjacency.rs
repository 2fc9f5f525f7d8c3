//! The links of an undirected graph. Nodes are numbered without gaps, and each has a sorted list for each of its levels.
//!
//! Lists have no fixed size, because a loaded graph may exceed its M, and a large M is seldom used up.

use super::topology::{State, Topology};
use crate::multimap::TREE_ENTRY_BYTES;
use crate::pages::{Pages, ShouldMove, relocate};
use crate::prefetch::prefetch;
use std::collections::BTreeSet;

/// The highest level that Redis gives a node.
pub(super) const TOP_MAX: u8 = 16;
/// The longest list that Redis loads.
const LINKS_MAX: usize = 16_384;

#[derive(Clone, Default)]
#[repr(align(32))]
struct Node {
    base: Box<[u32]>,
    upper: Box<[Box<[u32]>]>,
}

#[derive(Clone)]
pub(crate) struct Adjacency {
    nodes: Pages<Node>,
    /// The nodes with upper levels, by their top level.
    by_top: BTreeSet<(u8, u32)>,
    /// The heap bytes that the nodes own.
    list_bytes: usize,
}

impl Adjacency {
    pub(super) fn new() -> Adjacency {
        Adjacency { nodes: Pages::new(1), by_top: BTreeSet::new(), list_bytes: 0 }
    }

    /// Takes each node's lists, from level 0 up. `None` if they are no undirected graph, or beyond the limits.
    pub(crate) fn load(nodes: &mut dyn Iterator<Item = Vec<Vec<u32>>>) -> Option<Adjacency> {
        let mut all = Adjacency::new();
        for lists in nodes {
            let node = all.push(lists.len().checked_sub(1).filter(|&top| top <= TOP_MAX.into())? as u8);
            for (level, mut list) in (0..).zip(lists) {
                list.sort_unstable();
                all.replace(node, level, list);
            }
        }
        (0..all.len() as u32).all(|node| (0..=all.top(node)).all(|level| all.is_valid(node, level))).then_some(all)
    }

    /// The node's lists, from level 0 up.
    pub(crate) fn lists(&self, node: u32) -> impl DoubleEndedIterator<Item = &[u32]> + ExactSizeIterator {
        (0..self.top(node) + 1).map(move |level| self.links(node, level))
    }

    pub(crate) fn highest_level(&self) -> u8 {
        self.by_top.last().map_or(0, |&(top, _)| top)
    }

    /// Adds a node without links.
    pub(super) fn push(&mut self, top: u8) -> u32 {
        let node = self.len() as u32;
        self.raise(node, top);
        node
    }

    /// Gives upper levels to a node that has none.
    pub(super) fn raise(&mut self, node: u32, top: u8) {
        self.nodes.get_mut(node).upper = vec![Box::default(); top.into()].into();
        self.list_bytes += size_of_val(&*self.node(node).upper);
        self.by_top.extend((top > 0).then_some((top, node)));
    }

    /// Removes a node without links. The last node gets its number.
    pub(super) fn swap_remove(&mut self, node: u32) {
        assert!(self.lists(node).all(<[u32]>::is_empty));
        let last = self.len() as u32 - 1;
        let lists: Vec<_> = (0..=self.top(last)).map(|level| self.isolate(last, level)).collect();
        self.discard(node);
        for (level, list) in (0..).zip(lists) {
            list.into_iter().for_each(|other| self.link(node, other, level));
        }
    }

    /// As `swap_remove`, but leaves all links as they are.
    pub(crate) fn discard(&mut self, node: u32) {
        let last = self.len() as u32 - 1;
        self.list_bytes -= size_of_val(&*self.node(node).upper) + self.lists(node).map(size_of_val).sum::<usize>();
        self.by_top.remove(&(self.top(node), node));
        if self.by_top.remove(&(self.top(last), last)) {
            self.by_top.insert((self.top(last), node));
        }
        self.nodes.swap_remove(node);
    }

    pub(super) fn degree(&self, node: u32, level: u8) -> usize {
        self.links(node, level).len()
    }

    pub(super) fn are_linked(&self, a: u32, b: u32, level: u8) -> bool {
        self.links(a, level).binary_search(&b).is_ok()
    }

    pub(super) fn link(&mut self, a: u32, b: u32, level: u8) {
        assert_ne!(a, b);
        for (from, to) in [(a, b), (b, a)] {
            let list = self.links(from, level);
            if let Err(at) = list.binary_search(&to) {
                self.replace(from, level, [&list[..at], &[to], &list[at..]].concat());
            }
        }
    }

    pub(super) fn unlink(&mut self, a: u32, b: u32, level: u8) {
        for (from, to) in [(a, b), (b, a)] {
            let list = self.links(from, level);
            if let Ok(at) = list.binary_search(&to) {
                self.replace(from, level, [&list[..at], &list[at + 1..]].concat());
            }
        }
    }

    /// Removes and returns the node's links on a level.
    pub(super) fn isolate(&mut self, node: u32, level: u8) -> Vec<u32> {
        let list = self.replace(node, level, Vec::new());
        list.iter().for_each(|&other| self.unlink(node, other, level));
        list
    }

    pub(crate) fn bytes(&self) -> usize {
        self.nodes.bytes() + self.list_bytes + self.by_top.len() * TREE_ENTRY_BYTES
    }

    pub(crate) fn defragment(&mut self, node: u32, should_move: ShouldMove<'_>) {
        fn relocate_box<T>(items: &mut Box<[T]>, should_move: ShouldMove<'_>) {
            let mut taken = std::mem::take(items).into_vec();
            relocate(&mut taken, should_move);
            *items = taken.into();
        }
        self.nodes.defragment(node, should_move);
        let Node { base, upper } = self.nodes.get_mut(node);
        relocate_box(upper, should_move);
        upper.iter_mut().chain([base]).for_each(|list| relocate_box(list, should_move));
    }

    fn is_valid(&self, node: u32, level: u8) -> bool {
        let exists = |other: u32| (other as usize) < self.len() && self.top(other) >= level;
        let list = self.links(node, level);
        list.len() <= LINKS_MAX
            && list.is_sorted_by(|a, b| a < b)
            && list.iter().all(|&other| other != node && exists(other) && self.are_linked(other, node, level))
    }

    fn replace(&mut self, node: u32, level: u8, new: Vec<u32>) -> Vec<u32> {
        let Node { base, upper } = self.nodes.get_mut(node);
        let list = if level == 0 { base } else { &mut upper[usize::from(level) - 1] };
        self.list_bytes = self.list_bytes + size_of_val(&*new) - size_of_val(&**list);
        std::mem::replace(list, new.into()).into()
    }

    #[inline(always)]
    fn node(&self, node: u32) -> &Node {
        &self.nodes.row(node)[0]
    }
}

impl Topology for Adjacency {
    fn len(&self) -> usize {
        self.nodes.len()
    }

    fn entry(&self) -> Option<u32> {
        (self.len() > 0).then(|| self.by_top.last().map_or(0, |&(_, node)| node))
    }

    fn top(&self, node: u32) -> u8 {
        self.node(node).upper.len() as u8
    }

    #[inline]
    fn state(&self, _: u32) -> State {
        State::Live
    }

    #[inline(always)]
    fn links(&self, node: u32, level: u8) -> &[u32] {
        if level == 0 { &self.node(node).base } else { &self.node(node).upper[usize::from(level) - 1] }
    }

    #[inline]
    fn prefetch(&self, node: u32, _: u8) {
        prefetch(&self.nodes.row(node)[..1]);
    }

    #[inline(always)]
    fn prefetch_indirect(&self, node: u32, level: u8) {
        prefetch(self.links(node, level));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loads(nodes: impl IntoIterator<Item = Vec<Vec<u32>>>) -> bool {
        Adjacency::load(&mut nodes.into_iter()).is_some()
    }

    #[test]
    fn only_an_undirected_graph_is_loaded() {
        assert!(loads([vec![vec![1]], vec![vec![0]]]));
        for second in [vec![], vec![vec![]], vec![vec![0, 0]], vec![vec![0, 1]], vec![vec![0, 2]], vec![vec![0], vec![0]]] {
            assert!(!loads([vec![vec![1]], second]));
        }
    }

    #[test]
    fn levels_and_lists_have_limits() {
        for excess in [0, 1] {
            assert_eq!(loads([vec![vec![]; usize::from(TOP_MAX) + 1 + excess]]), excess == 0);
            let spokes = 1..=(LINKS_MAX + excess) as u32;
            assert_eq!(loads([vec![spokes.clone().collect()]].into_iter().chain(spokes.map(|_| vec![vec![0]]))), excess == 0);
        }
    }
}
