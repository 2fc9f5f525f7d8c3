//! The graph's memory: links, ring and entry point.
//!
//! A node's top level never changes, so a reused node keeps its rows, and a stale link always leads to an existing row.
//! A node has a row for each of its levels:
//!
//! ```text
//! | count of links | next node of the ring; on upper levels the node itself | links … |
//! ```

use super::candidate::Candidate;
use super::topology::{State, Topology};
use crate::multimap::{FREED_ENTRIES, TREE_ENTRY_BYTES};
use crate::pages::Pages;
use crate::prefetch::prefetch;
use std::collections::BTreeSet;

const COUNT: usize = 0;
const NEXT: usize = 1;
const LINKS: usize = 2;

#[derive(Clone, Copy, Default)]
struct Node {
    /// The node before this one in the ring.
    previous: u32,
    /// The row of level 1 in `upper`; higher levels follow.
    upper_row: u32,
    top: u8,
    has_rows: bool,
}

pub(super) struct Layers {
    m: usize,
    nodes: Pages<Node>,
    states: Pages<State>,
    base: Pages<u32>,
    upper: Pages<u32>,
    /// The live nodes with upper levels, by their top level.
    by_top: BTreeSet<(u8, u32)>,
    /// A live node with the highest level; `None` if no node is live.
    entry: Option<u32>,
}

impl Layers {
    pub(super) fn new(m: usize) -> Layers {
        let (base, upper) = (Pages::new(LINKS + 2 * m), Pages::new(LINKS + m));
        Layers { m, nodes: Pages::new(1), states: Pages::new(1), base, upper, by_top: BTreeSet::new(), entry: None }
    }

    #[inline]
    pub(super) fn is_live(&self, node: u32) -> bool {
        self.state(node) == State::Live
    }

    pub(super) fn links_max(&self, level: u8) -> usize {
        if level == 0 { 2 * self.m } else { self.m }
    }

    pub(super) fn set_links(&mut self, node: u32, level: u8, links: &[Candidate]) {
        let row = self.row_mut(node, level);
        row[COUNT] = links.len() as u32;
        row[LINKS..LINKS + links.len()].iter_mut().zip(links).for_each(|(cell, link)| *cell = link.node());
    }

    /// Adds a link unless it exists. Returns false if there is no room.
    pub(super) fn try_link(&mut self, node: u32, level: u8, target: u32) -> bool {
        if !self.links(node, level).contains(&target) {
            let row = self.row_mut(node, level);
            let Some(cell) = row.get_mut(LINKS + row[COUNT] as usize) else { return false };
            *cell = target;
            row[COUNT] += 1;
        }
        true
    }

    /// Gives a free node empty rows, and returns its top level: `wanted`, unless the node has had one before.
    pub(super) fn prepare(&mut self, node: u32, wanted: u8) -> u8 {
        assert_eq!(self.state(node), State::Free);
        let own = self.nodes.get_mut(node);
        if !own.has_rows {
            *own = Node { previous: node, upper_row: self.upper.len() as u32, top: wanted, has_rows: true };
        }
        let top = own.top;
        for level in 0..=top {
            self.row_mut(node, level)[..LINKS].copy_from_slice(&[0, node]);
        }
        top
    }

    /// Allocates level 0 for the nodes up to this one.
    pub(super) fn reserve(&mut self, node: u32) {
        self.base.row_mut(node);
    }

    /// Makes a prepared node live. It follows `previous` in the ring, which is `None` only for the first node.
    pub(super) fn enter(&mut self, node: u32, previous: Option<u32>) {
        assert_eq!(previous.is_some(), self.entry.is_some());
        let previous = previous.unwrap_or(node);
        self.join(node, self.base.row(previous)[NEXT]);
        self.join(previous, node);
        *self.states.get_mut(node) = State::Live;
        if self.top(node) > 0 {
            self.by_top.insert((self.top(node), node));
        }
        self.choose_entry(node);
    }

    /// Makes a live node a tombstone.
    pub(super) fn leave(&mut self, node: u32) {
        assert_eq!(self.state(node), State::Live);
        let Node { previous, top, .. } = self.nodes.get(node);
        self.join(previous, self.base.row(node)[NEXT]);
        *self.states.get_mut(node) = State::Tombstone;
        self.by_top.remove(&(top, node));
        self.choose_entry(previous);
    }

    pub(super) fn free(&mut self, tombstone: u32) {
        *self.states.get_mut(tombstone) = State::Free;
    }

    pub(super) fn bytes(&self) -> usize {
        self.nodes.bytes() + self.states.bytes() + self.base.bytes() + self.upper.bytes() + self.by_top.len() * TREE_ENTRY_BYTES
    }

    pub(super) fn free_some(&mut self) -> bool {
        let pages_are_freed =
            self.base.free_some() && self.upper.free_some() && self.nodes.free_some() && self.states.free_some();
        pages_are_freed && (0..FREED_ENTRIES).any(|_| self.by_top.pop_last().is_none())
    }

    fn choose_entry(&mut self, fallback: u32) {
        self.entry = self.by_top.last().map(|&(_, node)| node).or(self.is_live(fallback).then_some(fallback));
    }

    fn join(&mut self, previous: u32, next: u32) {
        self.base.row_mut(previous)[NEXT] = next;
        self.nodes.get_mut(next).previous = previous;
    }

    #[inline(always)]
    fn row(&self, node: u32, level: u8) -> &[u32] {
        if level == 0 { self.base.row(node) } else { self.upper.row(self.upper_row(node, level)) }
    }

    fn row_mut(&mut self, node: u32, level: u8) -> &mut [u32] {
        if level == 0 { self.base.row_mut(node) } else { self.upper.row_mut(self.upper_row(node, level)) }
    }

    fn upper_row(&self, node: u32, level: u8) -> u32 {
        debug_assert!(level <= self.top(node));
        self.nodes.get(node).upper_row + u32::from(level) - 1
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self, tombstones: usize) {
        let nodes = |state| (0..self.len() as u32).filter(move |&node| self.state(node) == state);
        assert_eq!(nodes(State::Tombstone).count(), tombstones);
        assert_eq!(self.entry.map(|entry| self.top(entry)), nodes(State::Live).map(|node| self.top(node)).max());
        let ring = std::iter::successors(self.entry, |&node| Some(self.base.row(node)[NEXT]));
        assert!(ring.take(self.len()).collect::<BTreeSet<_>>().into_iter().eq(nodes(State::Live)));
        for node in nodes(State::Live) {
            assert_eq!(self.base.row(self.nodes.get(node).previous)[NEXT], node);
            for level in 0..=self.top(node) {
                let links = self.links(node, level);
                for (at, &link) in links.iter().enumerate() {
                    assert!(link != node && !links[..at].contains(&link));
                    assert!(self.state(link) != State::Free && self.top(link) >= level);
                }
            }
        }
    }
}

impl Topology for Layers {
    fn len(&self) -> usize {
        self.nodes.len()
    }

    fn entry(&self) -> Option<u32> {
        self.entry
    }

    fn top(&self, node: u32) -> u8 {
        self.nodes.get(node).top
    }

    #[inline]
    fn state(&self, node: u32) -> State {
        self.states.get(node)
    }

    #[inline]
    fn links(&self, node: u32, level: u8) -> &[u32] {
        &self.successors(node, level)[1..]
    }

    /// The next node of the ring, and the links.
    #[inline]
    fn successors(&self, node: u32, level: u8) -> &[u32] {
        let row = self.row(node, level);
        &row[NEXT..LINKS + row[COUNT] as usize]
    }

    #[inline]
    fn prefetch(&self, node: u32, level: u8) {
        prefetch(self.row(node, level));
    }
}
