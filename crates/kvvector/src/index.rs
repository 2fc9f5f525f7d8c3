//! The vectors of documents, with a graph over them or without.
//!
//! A document may have several vectors. Equal vectors share a node: many copies of one vector would otherwise fill the beam of
//! every walk that passes them, and cut their surroundings off.

use crate::format::{DIM_MAX, Format};
use crate::graph::{Graph, Parameters};
use crate::multimap::{FREED_ENTRIES, MultiMap, TREE_ENTRY_BYTES};
use crate::pages::Pages;
use crate::saved::{Dump, Restoration, SavedGraph, Target};
use crate::store::{Point, Query, Store};
use roaring::RoaringBitmap;
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64;

/// The cost of updating the maps for one vector.
const MAPS_NANOS: usize = 400;
/// How many retired nodes an insertion or a removal frees.
const FREED_NODES: usize = 8;
/// An empty index with more ids than this for each node keeps its arrays. Else one document with a high id that comes and goes
/// would allocate them each time.
const CLEARED_IDS_PER_NODE_MAX: usize = 4096;

/// An insertion does this many steps of a due sweep, as much as one removal makes due. So tombstones do not pile up on a busy core.
const SWEEP_STEPS: usize = 16;

/// When a new vector gets its links. Until then, searches scan it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Linking {
    Now,
    /// In [`Index::build`].
    Later,
}

pub struct Index {
    pub(crate) store: Store,
    /// A regular node that belongs to a document is in the graph or in `unlinked`.
    pub(crate) graph: Option<Graph>,
    pub(crate) unlinked: RoaringBitmap,
    /// While a saved graph is being adopted, no node is linked, swept or reused, and searches scan.
    restoration: Option<Box<Restoration>>,
    /// From documents to their nodes.
    pub(crate) nodes: MultiMap,
    /// From nodes to their documents.
    pub(crate) documents: MultiMap,
    /// Nodes by the hash of their vectors. After a collision only the later node is listed, and the other is no longer shared.
    by_hash: BTreeMap<u64, u32>,
    free_nodes: Vec<u32>,
    /// Unused nodes whose vectors are yet to be freed. The graph returns many at once.
    retired_nodes: Vec<u32>,
    len: usize,
    /// Counts the changes, so that a suspended search notices them.
    pub(crate) version: u64,
    /// For each document the version of its last change.
    pub(crate) changed_at: Pages<u64>,
    /// The version at which the index last became empty and dropped all nodes.
    pub(crate) cleared_at: u64,
}

impl Index {
    /// Without a graph all searches are exact.
    pub fn new(format: Format, graph: Option<Parameters>) -> Index {
        assert!((1..=DIM_MAX).contains(&format.dim));
        Index {
            store: if graph.is_some() { Store::with_codes(format) } else { Store::new(format) },
            graph: graph.map(Graph::new),
            unlinked: RoaringBitmap::new(),
            restoration: None,
            nodes: MultiMap::new(),
            documents: MultiMap::new(),
            by_hash: BTreeMap::new(),
            free_nodes: Vec::new(),
            retired_nodes: Vec::new(),
            len: 0,
            version: 0,
            changed_at: Pages::new(1),
            cleared_at: 0,
        }
    }

    /// The number of documents.
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn contains(&self, document: u32) -> bool {
        self.nodes.contains(document)
    }

    /// Replaces a document's vectors by whole vectors that lie back to back. Those that it already has stay in place.
    /// Returns the estimated nanoseconds. Ids should be dense: each id below the highest takes 12 bytes.
    pub fn set(&mut self, document: u32, vectors: &[u8], linking: Linking) -> usize {
        let vectors = vectors.chunks_exact(self.store.format.vector_bytes());
        assert!(vectors.remainder().is_empty(), "the caller checks the length");
        let mut nanos = 0;
        let old: Vec<u32> = self.nodes.values(document).collect();
        let mut new: Vec<u32> = vectors.map(|vector| self.intern(vector, linking, &mut nanos)).collect();
        new.sort_unstable();
        new.dedup();
        if new == old {
            return nanos;
        }
        for &node in old.iter().filter(|node| new.binary_search(node).is_err()) {
            self.nodes.remove(document, node);
            self.documents.remove(node, document);
            if !self.documents.contains(node) {
                self.release(node, &mut nanos);
            }
        }
        for &node in new.iter().filter(|node| old.binary_search(node).is_err()) {
            self.nodes.insert(document, node);
            self.documents.insert(node, document);
        }
        self.len = self.len + usize::from(old.is_empty()) - usize::from(new.is_empty());
        self.version += 1;
        *self.changed_at.get_mut(document) = self.version;
        if self.is_empty() && self.changed_at.len() <= CLEARED_IDS_PER_NODE_MAX * self.store.len() {
            let empty = Index::new(self.store.format, self.graph.as_ref().map(Graph::parameters));
            *self = Index { version: self.version, cleared_at: self.version, ..empty };
        }
        nanos
    }

    /// Returns the estimated nanoseconds.
    pub fn remove(&mut self, document: u32) -> usize {
        self.set(document, &[], Linking::Now)
    }

    /// How many vectors wait for their links.
    pub fn backlog(&self) -> usize {
        if self.restoration.is_some() { self.store.len().max(1) } else { self.unlinked.len() as usize }
    }

    /// Works off a little of the backlog. Returns the estimated nanoseconds, or `None` if there is no backlog.
    pub fn build(&mut self) -> Option<usize> {
        let graph = self.graph.as_mut()?;
        if let Some(restoration) = &mut self.restoration {
            if restoration.step(&mut Target { store: &self.store, by_hash: &self.by_hash, graph, unlinked: &mut self.unlinked }) {
                self.restoration = None;
            }
            return Some(MAPS_NANOS + self.store.exact_nanos());
        }
        let node = self.unlinked.min()?;
        self.unlinked.remove(node);
        Some(MAPS_NANOS + graph.insert(&self.store, node) * self.store.estimate_nanos())
    }

    pub fn is_sweep_due(&self) -> bool {
        self.restoration.is_none() && (!self.retired_nodes.is_empty() || self.graph.as_ref().is_some_and(Graph::is_sweep_due))
    }

    /// Does a step towards freeing removed vectors. Returns the estimated nanoseconds, or `None` if no step is due.
    pub fn sweep(&mut self) -> Option<usize> {
        if !self.is_sweep_due() {
            return None;
        }
        self.free_retired();
        let graph = self.graph.as_mut().filter(|graph| graph.is_sweep_due());
        Some(
            graph.map_or(4 * FREED_NODES, |graph| graph.sweep(&self.store, &mut self.retired_nodes))
                * self.store.estimate_nanos(),
        )
    }

    /// Begins to write the graph out; `None` if there is none.
    pub fn dump(&self) -> Option<Dump> {
        match &self.restoration {
            Some(restoration) => Some(restoration.dump()),
            None => self.graph.as_ref().map(Graph::end).filter(|&end| end > 0).map(Dump::of_nodes),
        }
    }

    /// Lets [`Index::build`] take the links from a saved graph. False if that is damaged or of other parameters, or if linking has begun.
    pub fn restore(&mut self, saved: SavedGraph) -> bool {
        let Some(graph) = self.graph.as_ref().filter(|graph| graph.end() == 0) else { return false };
        self.restoration = Restoration::new(saved, self.store.format, graph.parameters()).map(Box::new);
        self.restoration.is_some()
    }

    /// The distance to the document's nearest vector; `None` if it has none, or the query has another format.
    pub fn distance(&self, query: &Query, document: u32) -> Option<f64> {
        self.distance_from(&query.point(&self.store)?, document)
    }

    pub fn bytes(&self) -> usize {
        let maps =
            self.nodes.bytes() + self.documents.bytes() + self.changed_at.bytes() + self.by_hash.len() * TREE_ENTRY_BYTES * 3 / 2;
        let lists = (self.free_nodes.capacity() + self.retired_nodes.capacity()) * size_of::<u32>();
        maps + lists + self.store.bytes() + self.graph.as_ref().map_or(0, Graph::bytes)
    }

    /// Frees about a page of an index that is no longer used. Returns whether only little is left.
    pub fn free_some(&mut self) -> bool {
        self.store.free_some()
            && self.graph.as_mut().is_none_or(Graph::free_some)
            && self.nodes.free_some()
            && self.documents.free_some()
            && self.changed_at.free_some()
            && (0..FREED_ENTRIES).any(|_| self.by_hash.pop_last().is_none())
    }

    pub(crate) fn distance_from(&self, point: &Point<'_>, document: u32) -> Option<f64> {
        self.nodes.values(document).map(|node| point.exact(node)).min_by(f64::total_cmp)
    }

    /// Finds or adds the node of a vector.
    fn intern(&mut self, vector: &[u8], linking: Linking, nanos: &mut usize) -> u32 {
        *nanos += MAPS_NANOS + 4 * self.store.exact_nanos();
        let hash = xxh3_64(vector);
        if let Some(&node) = self.by_hash.get(&hash).filter(|&&node| self.store.vector(node) == vector) {
            return node;
        }
        self.free_retired();
        let node = self.free_nodes.pop().unwrap_or(self.store.len() as u32);
        self.store.write(node, vector);
        self.by_hash.insert(hash, node);
        if let Some(graph) = self.graph.as_mut().filter(|_| self.store.is_regular(node)) {
            if linking == Linking::Later || self.restoration.is_some() {
                self.unlinked.insert(node);
            } else {
                *nanos += graph.insert(&self.store, node) * self.store.estimate_nanos();
                *nanos += (0..SWEEP_STEPS).map_while(|_| self.sweep()).sum::<usize>();
            }
        }
        node
    }

    /// Removes a node that belongs to no document.
    fn release(&mut self, node: u32, nanos: &mut usize) {
        *nanos += MAPS_NANOS + self.store.exact_nanos();
        let hash = xxh3_64(self.store.vector(node));
        if self.by_hash.get(&hash) == Some(&node) {
            self.by_hash.remove(&hash);
        }
        self.unlinked.remove(node);
        match self.graph.as_mut().filter(|graph| graph.contains(node)) {
            Some(graph) => graph.remove(node),
            None => self.retired_nodes.push(node),
        }
        self.free_retired();
    }

    fn free_retired(&mut self) {
        if self.restoration.is_some() {
            return;
        }
        for node in self.retired_nodes.drain(self.retired_nodes.len().saturating_sub(FREED_NODES)..) {
            self.store.free(node);
            self.free_nodes.push(node);
        }
    }
}
