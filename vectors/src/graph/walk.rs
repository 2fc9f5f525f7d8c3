//! The best-first search of one level. It holds only numbers of nodes, so it can be suspended while the graph changes.

use super::candidate::Candidate;
use super::layers::{Layers, State};
use super::visited::Visited;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// The distances from one vector to the nodes.
pub trait Probe {
    fn distance(&self, node: u32) -> f32;
    /// Starts to load the memory that `distance` will read.
    fn prefetch(&self, node: u32);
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
    within_radius: Vec<Candidate>,
    distances: usize,
}

impl Walk {
    pub(super) fn new(layers: &Layers, level: u8, ef: usize, radius: Option<f32>) -> Walk {
        let room = ef.min(layers.len());
        let (frontier, beam) = (BinaryHeap::with_capacity(4 * room), BinaryHeap::with_capacity(room));
        let visited = Visited::new(layers.len());
        Walk { level, ef, radius, visited, frontier, beam, bound: None, within_radius: Vec::new(), distances: 0 }
    }

    /// How many distances the walk has computed.
    pub fn distances(&self) -> usize {
        self.distances
    }

    /// The nodes within the radius in any order, and then the others, nearest first. Some may have been removed or reused since.
    pub fn take_found(&mut self) -> Vec<Candidate> {
        let mut found = std::mem::take(&mut self.within_radius);
        let within = found.len();
        found.extend(self.beam.drain());
        found[within..].sort_unstable();
        found
    }

    /// Starts at `from` and at the entry point, as `from` may be a tombstone that leads to no live node.
    pub(super) fn seed(&mut self, layers: &Layers, probe: &impl Probe, from: Option<u32>, admits: &impl Fn(u32) -> bool) {
        for node in from.into_iter().chain(layers.entry()) {
            if layers.top(node) >= self.level && self.visited.insert(node) {
                self.add(layers, Candidate::new(probe.distance(node), node), admits);
            }
        }
    }

    /// Computes about this many distances, and returns whether the walk has ended.
    pub(super) fn advance(
        &mut self,
        layers: &Layers,
        probe: &impl Probe,
        distances: usize,
        admits: &impl Fn(u32) -> bool,
    ) -> bool {
        let end = self.distances.saturating_add(distances);
        let mut unseen = vec![0; layers.links_max(self.level) + 1];
        while let Some(Reverse(nearest)) = self.frontier.pop() {
            if self.bound.is_some_and(|bound| nearest.distance() > bound) {
                break;
            }
            // This loop has no branch on whether a node is new, which the processor could not predict.
            let mut count = 0;
            for &node in layers.successors(nearest.node(), self.level) {
                unseen[count] = node;
                count += usize::from(self.visited.insert(node));
            }
            let unseen = &unseen[..count];
            unseen.iter().for_each(|&node| probe.prefetch(node));
            for &node in unseen {
                let distance = probe.distance(node);
                if self.bound.is_none_or(|bound| distance < bound) {
                    self.add(layers, Candidate::new(distance, node), admits);
                }
            }
            self.distances += count.max(1);
            if self.distances >= end {
                return false;
            }
        }
        true
    }

    /// Takes a node that is nearer than the bound.
    #[inline]
    fn add(&mut self, layers: &Layers, candidate: Candidate, admits: &impl Fn(u32) -> bool) {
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
        } else if let Some(mut farthest) = self.beam.peek_mut() {
            *farthest = candidate.min(*farthest);
        }
        if self.beam.len() == self.ef {
            self.bound = self.beam.peek().map(|farthest| farthest.distance());
        }
    }
}

/// Goes greedily from the entry point through the levels above `level`. `None` if the graph is empty.
pub(super) fn descend(layers: &Layers, probe: &impl Probe, level: u8) -> Option<u32> {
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
