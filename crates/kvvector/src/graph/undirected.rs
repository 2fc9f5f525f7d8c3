//! Insertion and removal where each link exists in both directions, as Redis demands of a vector set's file.
//!
//! The links are the whole state, so a loaded graph goes on as the saved one. There is no ring: instead, a link is dropped where
//! a detour exists or can be made, and a removal connects the node's neighbours.
//!
//! Nodes with the same vector form a chain on level 0. Only its head has other links.

use super::adjacency::{Adjacency, TOP_MAX};
use super::candidate::Candidate;
use super::select::{Space, measure, select};
use super::topology::{Topology, draw_top};
use super::walk::{self, Probe, Walk};
use std::cmp::Reverse;

/// The most links of one node that are compared with each other. It bounds the work for a large M.
const COMPARED_LINKS_MAX: usize = 96;
/// Among this many of a node's longest links, pruning looks for a redundant one.
const PRUNED_CANDIDATES: usize = 4;
/// An insertion's effort is on Redis's scale. Half as many candidates give the recall of Redis's graph; `perf/vector-sets` shows it.
const EF_PER_CANDIDATE: usize = 2;

#[derive(Clone)]
pub(crate) struct Undirected {
    /// As [`Parameters::m`](super::Parameters::m).
    pub(crate) m: usize,
    pub(crate) links: Adjacency,
}

impl Undirected {
    pub(crate) fn new(m: usize) -> Undirected {
        Undirected { m, links: Adjacency::new() }
    }

    /// Adds the next node, with the effort `ef`. Its level is a hash of `seed`.
    pub(crate) fn push(&mut self, space: &impl Space, seed: &[u8], ef: usize) {
        let (top, probe) = (draw_top(seed, self.m).min(TOP_MAX), space.probe(self.links.len() as u32));
        let (mut from, mut levels) = (walk::descend(&self.links, &probe, top), Vec::new());
        for level in (0..=top).rev() {
            let found = walk::complete(&self.links, &probe, from, level, (ef / EF_PER_CANDIDATE).max(self.m)).take_found();
            if let Some(head) = found.first().filter(|first| first.distance() == 0.0) {
                return self.push_duplicate(space, head.node());
            }
            from = found.first().map(|first| first.node());
            levels.push((level, found));
        }
        let node = self.links.push(top);
        for (level, found) in levels {
            self.connect(space, node, level, &found, self.links_max(level));
        }
    }

    /// Removes a node, whose number the last node gets. The space has the old numbers.
    pub(crate) fn swap_remove(&mut self, space: &impl Space, node: u32) {
        let (was_entry, last, mut nearest) = (self.links.entry() == Some(node), self.links.len() as u32 - 1, None);
        for level in (0..=self.links.top(node)).rev() {
            let neighbours = measure(&space.probe(node), self.links.isolate(node, level));
            nearest = neighbours.first().map(|first| first.node());
            match &neighbours[..] {
                [duplicate, others @ ..] if duplicate.distance() == 0.0 => self.link_all(space, duplicate.node(), level, others),
                _ => self.reconnect(space, level, &neighbours),
            }
        }
        self.links.swap_remove(node);
        if let Some(nearest) = nearest.filter(|_| was_entry) {
            self.ensure_entry(if nearest == last { node } else { nearest });
        }
    }

    /// The `ef` nearest admitted nodes and up to `ef` duplicates. Follows the links of at most `steps` nodes, if that is given.
    pub(crate) fn search(
        &self,
        probe: &impl Probe,
        ef: usize,
        steps: Option<usize>,
        admits: &impl Fn(u32) -> bool,
    ) -> Vec<Candidate> {
        let mut walk = Walk::new(&self.links, 0, ef, None);
        walk.seed(&self.links, probe, walk::descend(&self.links, probe, 0), admits);
        match steps {
            Some(steps) => (0..steps).any(|_| walk.advance(&self.links, probe, 1, admits)),
            None => walk.advance(&self.links, probe, usize::MAX, admits),
        };
        [&walk.take_found(), walk.duplicates()].concat()
    }

    fn links_max(&self, level: u8) -> usize {
        if level == 0 { 2 * self.m } else { self.m }
    }

    /// A node gets and keeps this many links even if they are redundant.
    fn links_min(&self) -> usize {
        self.m.min(COMPARED_LINKS_MAX) / 2
    }

    /// Without an upper level walks start at node 0, which may be deep in a chain. Then this node becomes the entry point.
    fn ensure_entry(&mut self, node: u32) {
        if self.links.highest_level() == 0 {
            self.links.raise(node, 1);
        }
    }

    fn push_duplicate(&mut self, space: &impl Space, head: u32) {
        self.ensure_entry(head);
        let node = self.links.push(0);
        if let Some(next) = self.measured_links(space, head, 0).first().filter(|next| next.distance() == 0.0) {
            self.links.unlink(head, next.node(), 0);
            self.links.link(node, next.node(), 0);
        }
        self.link_all(space, node, 0, &[Candidate::new(0.0, head)]);
    }

    /// Joins the neighbours of a removed node by a tree, and offers each one another as a replacement.
    fn reconnect(&mut self, space: &impl Space, level: u8, neighbours: &[Candidate]) {
        let nodes = |range: &[Candidate]| range.iter().map(|other| other.node()).collect::<Vec<_>>();
        for (at, node) in nodes(neighbours).into_iter().enumerate() {
            let (probe, degree) = (space.probe(node), self.links.degree(node, level));
            let mut others = measure(&probe, nodes(&neighbours[at.saturating_sub(COMPARED_LINKS_MAX)..at]));
            if !others.iter().any(|other| self.links.are_linked(node, other.node(), level)) {
                self.link_all(space, node, level, &others[..at.min(1)]);
            }
            others.extend(measure(&probe, nodes(&neighbours[at + 1..neighbours.len().min(at + COMPARED_LINKS_MAX)])));
            others.retain(|other| !self.links.are_linked(node, other.node(), level));
            others.sort_unstable();
            self.connect(space, node, level, &others, (degree + 1).min(self.links_max(level)).min(COMPARED_LINKS_MAX));
        }
    }

    /// Gives the node links to some of the sorted candidates, until it has at most `count`.
    fn connect(&mut self, space: &impl Space, node: u32, level: u8, candidates: &[Candidate], count: usize) {
        let mut links = self.measured_links(space, node, level);
        let old = links.len();
        select(space, &mut links, candidates, count);
        let missing = self.links_min().saturating_sub(links.len());
        let spare: Vec<_> = candidates.iter().filter(|candidate| !links.contains(candidate)).take(missing).collect();
        links.extend(spare);
        self.link_all(space, node, level, &links[old..]);
    }

    fn link_all(&mut self, space: &impl Space, node: u32, level: u8, others: &[Candidate]) {
        for other in others {
            self.links.link(node, other.node(), level);
            for end in [other.node(), node] {
                if self.links.degree(end, level) > self.links_max(level) {
                    self.prune(space, end, level);
                }
            }
        }
    }

    /// Takes one link from the node, and lets another neighbour lead to its far end. Prefers long links with short detours.
    fn prune(&mut self, space: &impl Space, node: u32, level: u8) {
        let links = self.measured_links(space, node, level);
        let degree = |link: &Candidate| self.links.degree(link.node(), level);
        let detour = |far: &Candidate| {
            let (probe, has_spare_links) = (space.probe(far.node()), degree(far) > self.links_min());
            let others = links.iter().filter(|via| *via != far && (via.distance() == 0.0) == (far.distance() == 0.0));
            let usable = others.filter(|via| match self.links.are_linked(far.node(), via.node(), level) {
                true => has_spare_links,
                false => degree(via) < self.links_max(level),
            });
            Some((*far, usable.map(|via| Candidate::new(probe.distance(via.node()), via.node())).min()?))
        };
        let mut detours = links.iter().rev().filter_map(detour).take(PRUNED_CANDIDATES).peekable();
        let longest = detours.peek().copied();
        if let Some((far, via)) = detours.find(|(far, via)| via.distance() <= far.distance()).or(longest) {
            self.links.unlink(node, far.node(), level);
            self.links.link(via.node(), far.node(), level);
        } else if let Some(best_linked) = links.iter().min_by_key(|link| Reverse(degree(link))) {
            self.links.unlink(node, best_linked.node(), level);
        }
    }

    fn measured_links(&self, space: &impl Space, node: u32, level: u8) -> Vec<Candidate> {
        measure(&space.probe(node), self.links.links(node, level).iter().rev().take(COMPARED_LINKS_MAX).copied().collect())
    }
}
