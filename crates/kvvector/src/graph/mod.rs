//! HNSW, the hierarchical navigable small world graph of Malkov and Yashunin, with deletion.
//!
//! The graph holds no vectors: the caller numbers them as *nodes*, and supplies distances through [`Space`] and [`Probe`].
//!
//! Two things differ from the paper. A ring through all live nodes is followed like a link, so every node is reachable whichever
//! links were pruned. And a removed node stays as a tombstone until a sweep has replaced the links to it; then its number is reused.
//!
//! Vector sets need each link in both directions. `undirected` keeps such links, with the same walk and choice of neighbours.

mod adjacency;
mod candidate;
mod layers;
mod select;
mod topology;
mod undirected;
mod visited;
mod walk;

pub(crate) use adjacency::Adjacency;
pub use candidate::Candidate;
pub use select::Space;
pub(crate) use undirected::Undirected;
pub use walk::{Probe, Walk};

use layers::Layers;
use select::{measure, select};
use topology::Topology;

/// Each removal sweeps this many live nodes. A tombstone lasts two sweeps at most, so there is at most one for 8 live nodes.
const SWEPT_LIVE_NODES: usize = 16;
/// The most nodes that a removal looks at, where few are live.
const SWEPT_NODES_MAX: usize = 4096;
/// About how many distances a removal computes, in multiples of M.
const REMOVAL_DISTANCES: usize = 128;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Parameters {
    /// The most links of a node on an upper level; it has twice as many on level 0. At least 2.
    pub m: usize,
    /// Among how many near nodes a new node chooses its links.
    pub ef_construction: usize,
}

pub struct Graph {
    parameters: Parameters,
    layers: Layers,
    /// The next node of the sweep.
    cursor: u32,
    /// The tombstones from before this sweep. At its end no live node links to them.
    old_tombstones: Vec<u32>,
    new_tombstones: Vec<u32>,
}

impl Graph {
    pub fn new(parameters: Parameters) -> Graph {
        assert!(parameters.m >= 2, "each level has 1/m of the nodes below it");
        Graph { parameters, layers: Layers::new(parameters.m), cursor: 0, old_tombstones: Vec::new(), new_tombstones: Vec::new() }
    }

    pub fn parameters(&self) -> Parameters {
        self.parameters
    }

    pub fn contains(&self, node: u32) -> bool {
        self.layers.is_live(node)
    }

    /// Adds a node that is new or has been freed. Returns about how many distances that took.
    pub fn insert(&mut self, space: &impl Space, node: u32) -> usize {
        let top = self.layers.prepare(node);
        let probe = space.probe(node);
        let (mut nearest, mut distances) = (walk::descend(&self.layers, &probe, top), 0);
        for level in (0..=top).rev() {
            let found = self.nearest(&probe, nearest, level, self.parameters.ef_construction, &mut distances);
            nearest = found.first().map(|first| first.node());
            self.connect(space, node, level, &found, self.parameters.m);
        }
        self.layers.enter(node, nearest);
        distances
    }

    /// Removes a node. The space must keep its vector until this or a later call appends the node to `freed`.
    /// Returns about how many distances that took.
    pub fn remove(&mut self, space: &impl Space, node: u32, freed: &mut Vec<u32>) -> usize {
        self.layers.leave(node);
        self.new_tombstones.push(node);
        let (mut swept, mut distances) = (0, REMOVAL_DISTANCES * self.parameters.m);
        let end = self.layers.len().min(self.cursor as usize + SWEPT_NODES_MAX);
        while (self.cursor as usize) < end && swept < SWEPT_LIVE_NODES {
            if self.contains(self.cursor) {
                for level in 0..=self.layers.top(self.cursor) {
                    self.repair(space, self.cursor, level, &mut distances);
                }
                swept += 1;
            }
            self.cursor += 1;
        }
        if self.cursor as usize == self.layers.len() {
            self.old_tombstones.iter().for_each(|&node| self.layers.free(node));
            freed.append(&mut self.old_tombstones);
            std::mem::swap(&mut self.old_tombstones, &mut self.new_tombstones);
            self.cursor = 0;
        }
        distances
    }

    /// Starts a search for all nodes within `radius`, and the `ef` nearest beyond it. It finds only nodes that `admits`.
    pub fn start(&self, probe: &impl Probe, ef: usize, radius: Option<f32>, admits: &impl Fn(u32) -> bool) -> Walk {
        let mut walk = Walk::new(&self.layers, 0, ef, radius);
        walk.seed(&self.layers, probe, walk::descend(&self.layers, probe, 0), admits);
        walk
    }

    /// Continues a search for about this many distances. Returns whether it is done. The graph may change between calls.
    pub fn advance(&self, walk: &mut Walk, probe: &impl Probe, distances: usize, admits: &impl Fn(u32) -> bool) -> bool {
        walk.advance(&self.layers, probe, distances, admits)
    }

    pub fn bytes(&self) -> usize {
        self.layers.bytes() + (self.old_tombstones.capacity() + self.new_tombstones.capacity()) * size_of::<u32>()
    }

    /// Frees a part of a graph that is no longer used. Returns whether only little is left.
    pub fn free_some(&mut self) -> bool {
        self.layers.free_some()
    }

    fn nearest(&self, probe: &impl Probe, from: Option<u32>, level: u8, ef: usize, distances: &mut usize) -> Vec<Candidate> {
        let mut walk = walk::complete(&self.layers, probe, from, level, ef.max(self.parameters.m));
        *distances += walk.distances();
        walk.take_found()
    }

    /// Gives the node links to the sorted candidates until it has `count`, and links those back.
    fn connect(&mut self, space: &impl Space, node: u32, level: u8, candidates: &[Candidate], count: usize) {
        let mut links = self.live_links(space, node, level);
        let old = links.len();
        select(space, &mut links, candidates, count);
        self.layers.set_links(node, level, &links);
        for link in &links[old..] {
            if !self.layers.try_link(link.node(), level, node) {
                let mut candidates = self.live_links(space, link.node(), level);
                candidates.push(Candidate::new(link.distance(), node));
                candidates.sort_unstable();
                let mut kept = Vec::with_capacity(candidates.len());
                select(space, &mut kept, &candidates, self.layers.links_max(level));
                self.layers.set_links(link.node(), level, &kept);
            }
        }
    }

    /// Replaces the node's links to tombstones by links to their neighbours. If few links are left, it searches for candidates.
    fn repair(&mut self, space: &impl Space, node: u32, level: u8, distances: &mut usize) {
        let links = self.layers.links(node, level);
        let lost: Vec<u32> = links.iter().copied().filter(|&link| !self.contains(link)).collect();
        if lost.is_empty() {
            return;
        }
        let is_new = |other: u32| other != node && self.contains(other) && !links.contains(&other);
        let probe = space.probe(node);
        let candidates = if 2 * lost.len() > links.len() {
            let from = walk::descend(&self.layers, &probe, level);
            let mut found = self.nearest(&probe, from, level, self.parameters.ef_construction / 4, distances);
            found.retain(|other| is_new(other.node()));
            found
        } else {
            let around = lost.iter().flat_map(|&link| self.layers.links(link, level)).copied();
            let mut found = measure(&probe, around.filter(|&other| is_new(other)).collect());
            found.dedup();
            found
        };
        self.connect(space, node, level, &candidates, links.len());
    }

    fn live_links(&self, space: &impl Space, node: u32, level: u8) -> Vec<Candidate> {
        measure(&space.probe(node), self.layers.links(node, level).iter().copied().filter(|&link| self.contains(link)).collect())
    }

    #[cfg(test)]
    pub(crate) fn check_invariants(&self) {
        self.layers.check_invariants(self.old_tombstones.len() + self.new_tombstones.len());
    }
}
