//! The best-first search of one level. It holds only numbers of nodes, so it can be suspended while the graph changes.

use super::candidate::Candidate;
use super::topology::{State, Topology};
use super::visited::Visited;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// The distances from one vector to the nodes.
pub trait Probe {
    fn distance(&self, node: u32) -> f32;
    /// Starts to load the memory that `distance` will read.
    fn prefetch(&self, node: u32);
    /// Whether two nodes have the same vector. Not needed where equal vectors share a node.
    fn are_duplicates(&self, _a: u32, _b: u32) -> bool {
        false
    }
}

pub struct Walk {
    level: u8,
    ef: usize,
    radius: Option<f32>,
    visited: Visited,
    /// The nodes whose links are yet to be followed.
    frontier: BinaryHeap<Reverse<Candidate>>,
    /// The `ef` nearest nodes beyond the radius.
    beam: BinaryHeap<Candidate>,
    /// The largest distance in the beam, once that is full.
    bound: Option<f32>,
    /// The nearest nodes beyond the beam, whose links are not followed.
    reserve: BinaryHeap<Candidate>,
    reserve_max: usize,
    within_radius: Vec<Candidate>,
    /// The `ef` nearest nodes that were reached from a node with the same vector. In the beam they would crowd out all others.
    duplicates: BinaryHeap<Candidate>,
    distances: usize,
}

impl Walk {
    pub(super) fn new(layers: &impl Topology, level: u8, ef: usize, radius: Option<f32>) -> Walk {
        let room = ef.min(layers.len());
        let (frontier, beam) = (BinaryHeap::with_capacity(4 * room), BinaryHeap::with_capacity(room));
        let visited = Visited::new(layers.len());
        Walk {
            level,
            ef,
            radius,
            visited,
            frontier,
            beam,
            bound: None,
            reserve: BinaryHeap::new(),
            reserve_max: 0,
            within_radius: Vec::new(),
            duplicates: BinaryHeap::new(),
            distances: 0,
        }
    }

    /// Finds so many nodes more than the beam holds.
    pub fn with_reserve(self, nodes: usize) -> Walk {
        Walk { reserve_max: nodes, ..self }
    }

    /// How many distances the walk has computed.
    pub fn distances(&self) -> usize {
        self.distances
    }

    /// The nodes within the radius in any order, and then the others, nearest first. Some may have been removed or reused since.
    pub fn take_found(&mut self) -> Vec<Candidate> {
        let mut found = std::mem::take(&mut self.within_radius);
        let within = found.len();
        found.extend(self.beam.drain().chain(self.reserve.drain()));
        found[within..].sort_unstable();
        found
    }

    /// The found nodes that `take_found` leaves out as duplicates, in any order.
    pub(super) fn duplicates(&self) -> &[Candidate] {
        self.duplicates.as_slice()
    }

    /// Starts at `from` and at the entry point, as `from` may be a tombstone that leads to no live node.
    pub(super) fn seed(&mut self, layers: &impl Topology, probe: &impl Probe, from: Option<u32>, admits: &impl Fn(u32) -> bool) {
        for node in from.into_iter().chain(layers.entry()) {
            if layers.top(node) >= self.level && self.visited.insert(node) {
                self.add(layers, Candidate::new(probe.distance(node), node), admits);
            }
        }
    }

    /// Computes about this many distances, and returns whether the walk has ended.
    pub(super) fn advance(
        &mut self,
        layers: &impl Topology,
        probe: &impl Probe,
        distances: usize,
        admits: &impl Fn(u32) -> bool,
    ) -> bool {
        let end = self.distances.saturating_add(distances);
        let mut unseen = Vec::new();
        while let Some(Reverse(nearest)) = self.frontier.pop() {
            if self.bound.is_some_and(|bound| nearest.distance() > bound) {
                break;
            }
            let successors = layers.successors(nearest.node(), self.level);
            if unseen.len() < successors.len() {
                unseen.resize(2 * successors.len(), 0);
            }
            // This loop has no branch on whether a node is new, which the processor could not predict.
            let mut count = 0;
            for &node in successors {
                unseen[count] = node;
                count += usize::from(self.visited.insert(node));
            }
            let unseen = &unseen[..count];
            if let Some(Reverse(next)) = self.frontier.peek() {
                layers.prefetch_indirect(next.node(), self.level);
            }
            unseen.iter().for_each(|&node| probe.prefetch(node));
            for &node in unseen {
                let distance = probe.distance(node);
                if distance == nearest.distance() && probe.are_duplicates(nearest.node(), node) {
                    self.add_duplicate(Candidate::new(distance, node), admits);
                } else if self.bound.is_none_or(|bound| distance < bound) {
                    self.add(layers, Candidate::new(distance, node), admits);
                } else if self.reserves(distance) && layers.state(node) == State::Live && admits(node) {
                    self.add_to_reserve(Candidate::new(distance, node));
                }
            }
            self.distances += count.max(1);
            if self.distances >= end {
                return false;
            }
        }
        true
    }

    #[inline]
    fn reserves(&self, distance: f32) -> bool {
        self.reserve.len() < self.reserve_max || self.reserve.peek().is_some_and(|farthest| distance < farthest.distance())
    }

    fn add_to_reserve(&mut self, candidate: Candidate) {
        if self.reserve.len() == self.reserve_max {
            self.reserve.pop();
        }
        self.reserve.push(candidate);
    }

    fn add_duplicate(&mut self, candidate: Candidate, admits: &impl Fn(u32) -> bool) {
        let farthest = self.duplicates.peek().filter(|_| self.duplicates.len() == self.ef);
        if farthest.is_none_or(|farthest| candidate.distance() < farthest.distance()) {
            self.frontier.push(Reverse(candidate));
            self.duplicates.extend(admits(candidate.node()).then_some(candidate));
            if self.duplicates.len() > self.ef {
                self.duplicates.pop();
            }
        }
    }

    /// Takes a node that is nearer than the bound.
    #[inline]
    fn add(&mut self, layers: &impl Topology, candidate: Candidate, admits: &impl Fn(u32) -> bool) {
        let state = layers.state(candidate.node());
        if state == State::Free {
            return;
        }
        layers.prefetch(candidate.node(), self.level);
        self.frontier.push(Reverse(candidate));
        if state == State::Tombstone || !admits(candidate.node()) {
            return;
        }
        if self.radius.is_some_and(|radius| candidate.distance() <= radius) {
            self.within_radius.push(candidate);
        } else if self.beam.len() < self.ef {
            self.beam.push(candidate);
        } else {
            let farther = self.beam.peek_mut().filter(|farthest| candidate < **farthest);
            let displaced = farther.map_or(candidate, |mut farthest| std::mem::replace(&mut *farthest, candidate));
            if self.reserves(displaced.distance()) {
                self.add_to_reserve(displaced);
            }
        }
        if self.beam.len() == self.ef {
            self.bound = self.beam.peek().map(|farthest| farthest.distance());
        }
    }
}

/// Searches a level for the `ef` nearest nodes, to the end.
pub(super) fn complete(layers: &impl Topology, probe: &impl Probe, from: Option<u32>, level: u8, ef: usize) -> Walk {
    let mut walk = Walk::new(layers, level, ef, None);
    walk.seed(layers, probe, from, &|_| true);
    walk.advance(layers, probe, usize::MAX, &|_| true);
    walk
}

/// Goes greedily from the entry point through the levels above `level`. `None` if the graph is empty.
pub(super) fn descend(layers: &impl Topology, probe: &impl Probe, level: u8) -> Option<u32> {
    let measure = |node| Candidate::new(probe.distance(node), node);
    let mut nearest = measure(layers.entry()?);
    for level in (level + 1..=layers.top(nearest.node())).rev() {
        loop {
            let links = layers.links(nearest.node(), level);
            links.iter().for_each(|&node| probe.prefetch(node));
            match links.iter().copied().filter(|&node| layers.state(node) != State::Free).map(measure).min() {
                Some(nearer) if nearer.distance() < nearest.distance() => nearest = nearer,
                _ => break,
            }
        }
    }
    Some(nearest.node())
}
