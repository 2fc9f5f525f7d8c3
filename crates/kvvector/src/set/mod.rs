//! The vectors and the graph of one of Redis's vector sets. Nodes are numbered from 0 without gaps; names are the caller's.

mod projection;
mod store;
#[cfg(test)]
mod tests;
mod vector;

pub use projection::Projection;
pub use vector::{Quantization, Shape, Vector, floats};

use crate::graph::{Adjacency, Candidate, Undirected};
use crate::pages::ShouldMove;
use std::collections::BinaryHeap;
use store::{Point, Store};

/// Up to this many nodes for each unit of ef, a scan is as fast as a walk.
const SCANNED_PER_EF: usize = 8;

#[derive(Clone)]
pub struct Set {
    store: Store,
    graph: Undirected,
}

#[derive(Clone, Copy)]
pub struct KnnRequest<'a> {
    /// The most hits; at least 1.
    pub count: usize,
    /// The beam's size; `None` for an exact search.
    pub ef: Option<usize>,
    pub filter: Option<&'a dyn Fn(u32) -> bool>,
    /// With a filter, a walk follows the links of at most this many nodes.
    pub filter_ef: usize,
}

impl Set {
    pub fn new(shape: Shape, m: usize) -> Set {
        Set { store: Store::new(shape), graph: Undirected::new(m) }
    }

    pub fn shape(&self) -> Shape {
        self.store.shape
    }

    pub fn m(&self) -> usize {
        self.graph.m
    }

    pub fn count(&self) -> usize {
        self.store.len()
    }

    pub fn highest_level(&self) -> u8 {
        self.graph.links.highest_level()
    }

    pub fn vector(&self, node: u32) -> Vector {
        self.store.vector(node)
    }

    /// The node's neighbours on each of its levels, from level 0 up.
    pub fn links(&self, node: u32) -> impl DoubleEndedIterator<Item = &[u32]> + ExactSizeIterator {
        self.graph.links.lists(node)
    }

    /// The cosine distance, from 0 to 2.
    pub fn distance(&self, a: u32, b: u32) -> f32 {
        self.store.point(a).cosine_distance(b)
    }

    /// Adds the next node, with the effort of VADD's EF. Its level is a hash of `seed`.
    pub fn push(&mut self, vector: &Vector, seed: &[u8], ef: usize) {
        self.store.push(vector);
        self.graph.push(&self.store, seed, ef);
    }

    /// Removes a node. The last node gets its number.
    pub fn swap_remove(&mut self, node: u32) {
        self.graph.swap_remove(&self.store, node);
        self.store.swap_remove(node);
    }

    /// The nearest nodes with their cosine distances, nearest first.
    pub fn search(&self, vector: &Vector, request: KnnRequest<'_>) -> Vec<(u32, f32)> {
        let mut query = Store::new(self.shape());
        query.push(vector);
        let point = query.point(0).towards(&self.store);
        match self.walk(&point, request) {
            Some(found) => rank(&point, found.iter().map(|hit| hit.node()), KnnRequest { filter: None, ..request }),
            None => rank(&point, 0..self.count() as u32, request),
        }
    }

    pub fn bytes(&self) -> usize {
        self.store.bytes() + self.graph.links.bytes()
    }

    /// Frees the last node of a set that is no longer used.
    pub fn free_last(&mut self) {
        let last = self.count() as u32 - 1;
        self.store.swap_remove(last);
        self.graph.links.discard(last);
    }

    /// Moves the node's blocks, and the pages that begin with it.
    pub fn defragment(&mut self, node: u32, should_move: ShouldMove<'_>) {
        self.store.defragment(node, should_move);
        self.graph.links.defragment(node, should_move);
    }

    /// `None` if a scan is asked for, is cheaper, or is needed because the graph is in pieces.
    fn walk(&self, point: &Point<'_>, KnnRequest { count, ef, filter, filter_ef }: KnnRequest<'_>) -> Option<Vec<Candidate>> {
        let ef = ef?.max(count).min(self.count());
        let is_small = self.count() <= ef * SCANNED_PER_EF;
        match filter {
            None if is_small => None,
            None => Some(self.graph.search(point, ef, None, &|_| true)).filter(|found| found.len() >= count),
            Some(_) if is_small && self.count() <= filter_ef => None,
            Some(filter) => Some(self.graph.search(point, ef, Some(filter_ef), &filter))
                .filter(|found| found.len() >= count || filter_ef < self.count()),
        }
    }
}

/// Builds a set from saved vectors and links, without a search.
pub struct Loader(Store);

impl Loader {
    pub fn new(shape: Shape) -> Loader {
        Loader(Store::new(shape))
    }

    /// The shape must admit the vector.
    pub fn push(&mut self, vector: &Vector) {
        self.0.push(vector);
    }

    /// Takes the links of each node as [`Set::links`] gives them. `None` if they are invalid.
    pub fn finish(self, m: usize, links: &mut dyn ExactSizeIterator<Item = Vec<Vec<u32>>>) -> Option<Set> {
        assert_eq!(links.len(), self.0.len());
        Some(Set { store: self.0, graph: Undirected { m, links: Adjacency::load(links)? } })
    }
}

/// The nearest of the nodes that pass the filter.
fn rank(point: &Point<'_>, nodes: impl Iterator<Item = u32>, request: KnnRequest<'_>) -> Vec<(u32, f32)> {
    // At equal distances, Redis's exact search has the older node first, and its walk mostly the newer.
    let order = |node: u32| if request.ef.is_none() { node } else { !node };
    let mut best = BinaryHeap::new();
    for node in nodes {
        let candidate = Candidate::new(point.cosine_distance(node), order(node));
        let is_full = best.len() == request.count;
        if (!is_full || Some(&candidate) < best.peek()) && request.filter.is_none_or(|admits| admits(node)) {
            if is_full {
                best.pop();
            }
            best.push(candidate);
        }
    }
    let distance = |hit: &Candidate| if hit.distance().is_finite() { hit.distance() } else { f32::NAN };
    best.into_sorted_vec().iter().map(|hit| (order(hit.node()), distance(hit))).collect()
}
