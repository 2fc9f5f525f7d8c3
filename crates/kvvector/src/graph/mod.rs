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

/// Each removal makes the sweep of this many live nodes due. A tombstone lasts two sweeps at most, so there is then at most one for 8 live nodes.
const SWEPT_LIVE_NODES: usize = 16;
/// The most nodes that a step of the sweep looks at, where few are live.
const SWEPT_NODES_MAX: usize = 4096;
/// About how many distances the replacement of a link computes, in multiples of M.
const REPLACEMENT_DISTANCES: usize = 4;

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
    /// How many live nodes the sweep has to pass for the removals so far.
    due: usize,
    /// The tombstones from before this sweep. At its end no live node links to them.
    old_tombstones: Vec<u32>,
    new_tombstones: Vec<u32>,
}

impl Graph {
    pub fn new(parameters: Parameters) -> Graph {
        assert!(parameters.m >= 2, "each level has 1/m of the nodes below it");
        Graph {
            parameters,
            layers: Layers::new(parameters.m),
            cursor: 0,
            due: 0,
            old_tombstones: Vec::new(),
            new_tombstones: Vec::new(),
        }
    }

    pub fn parameters(&self) -> Parameters {
        self.parameters
    }

    pub fn contains(&self, node: u32) -> bool {
        self.layers.is_live(node)
    }

    /// Adds a node that is new or has been freed. Returns about how many distances that took.
    pub fn insert(&mut self, space: &impl Space, node: u32) -> usize {
        let top = self.layers.prepare(node, topology::draw_top(&node.to_le_bytes(), self.parameters.m));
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

    /// Makes a node a tombstone. The space must keep its vector until [`Graph::sweep`] frees it.
    pub fn remove(&mut self, node: u32) {
        self.layers.leave(node);
        self.new_tombstones.push(node);
        self.due += SWEPT_LIVE_NODES;
    }

    pub fn is_sweep_due(&self) -> bool {
        self.due > 0
    }

    /// Sweeps the next live node, and appends unused nodes to `freed`. Returns about how many distances that took.
    pub fn sweep(&mut self, space: &impl Space, freed: &mut Vec<u32>) -> usize {
        let mut distances = self.parameters.m;
        let end = self.layers.len().min(self.cursor as usize + SWEPT_NODES_MAX) as u32;
        let next = (self.cursor..end).find(|&node| self.contains(node));
        if let Some(node) = next {
            (0..=self.layers.top(node)).for_each(|level| self.repair(space, node, level, &mut distances));
        }
        self.cursor = next.map_or(end, |node| node + 1);
        self.due = self.due.saturating_sub(1);
        if self.cursor as usize == self.layers.len() {
            self.old_tombstones.iter().for_each(|&node| self.layers.free(node));
            freed.append(&mut self.old_tombstones);
            std::mem::swap(&mut self.old_tombstones, &mut self.new_tombstones);
            self.cursor = 0;
            if self.old_tombstones.is_empty() {
                self.due = 0;
            }
        }
        distances
    }

    /// All nodes that the graph has ever had are below this.
    pub(crate) fn end(&self) -> u32 {
        self.layers.len() as u32
    }

    /// A node's links from level 0 up; no list for a free node.
    pub(crate) fn lists(&self, node: u32) -> impl ExactSizeIterator<Item = &[u32]> {
        let levels = if self.layers.state(node) == topology::State::Free { 0 } else { self.layers.top(node) + 1 };
        (0..levels).map(move |level| self.layers.links(node, level))
    }

    /// `None` unless the node is live.
    pub(crate) fn next_in_ring(&self, node: u32) -> Option<u32> {
        self.contains(node).then(|| self.layers.successors(node, 0)[0])
    }

    pub(crate) fn reserve(&mut self, node: u32) {
        self.layers.reserve(node);
    }

    /// Adds a node without links. It follows `previous` in the ring, if that is live.
    pub(crate) fn restore_node(&mut self, node: u32, top: u8, previous: u32) {
        self.layers.prepare(node, top);
        self.layers.enter(node, if self.contains(previous) { Some(previous) } else { self.layers.entry() });
    }

    /// Adds a link to one of the node's levels. False if it exists or cannot exist.
    pub(crate) fn restore_link(&mut self, node: u32, level: u8, target: u32) -> bool {
        let is_possible = target != node && self.contains(target) && (level == 0 || self.layers.top(target) >= level);
        is_possible && !self.layers.links(node, level).contains(&target) && self.layers.try_link(node, level, target)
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
        *distances += REPLACEMENT_DISTANCES * self.parameters.m * lost.len();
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
