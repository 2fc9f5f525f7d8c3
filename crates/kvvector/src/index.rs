//! The vectors of documents, with a graph over them or without.
//!
//! A document may have several vectors. Equal vectors share a node: many copies of one vector would otherwise fill the beam of
//! every walk that passes them, and cut their surroundings off.

use crate::format::{DIM_MAX, Format};
use crate::graph::{Graph, Parameters};
use crate::multimap::{FREED_ENTRIES, MultiMap, TREE_ENTRY_BYTES};
use crate::pages::Pages;
use crate::store::{Point, Query, Store};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64;

/// The cost of updating the maps for one vector.
const MAPS_NANOS: usize = 400;
/// How many retired nodes an insertion or a removal frees.
const FREED_NODES: usize = 8;
/// An empty index with more ids than this for each node keeps its arrays. Else one document with a high id that comes and goes
/// would allocate them each time.
const CLEARED_IDS_PER_NODE_MAX: usize = 4096;

pub struct Index {
    pub(crate) store: Store,
    /// Has the regular nodes that belong to a document.
    pub(crate) graph: Option<Graph>,
    /// From documents to their nodes.
    pub(crate) nodes: MultiMap,
    /// From nodes to their documents.
    pub(crate) documents: MultiMap,
    /// Nodes by the hash of their vectors. After a collision only the later node is listed, and the other is no longer shared.
    by_hash: BTreeMap<u32, u32>,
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
    pub fn set(&mut self, document: u32, vectors: &[u8]) -> usize {
        let vectors = vectors.chunks_exact(self.store.format.vector_bytes());
        assert!(vectors.remainder().is_empty(), "the caller checks the length");
        let mut nanos = 0;
        let old: Vec<u32> = self.nodes.values(document).collect();
        let mut new: Vec<u32> = vectors.map(|vector| self.intern(vector, &mut nanos)).collect();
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
        self.set(document, &[])
    }

    /// The distance to the document's nearest vector; `None` if it has none, or the query has another format.
    pub fn distance(&self, query: &Query, document: u32) -> Option<f64> {
        self.distance_from(&query.point(&self.store)?, document)
    }

    pub fn bytes(&self) -> usize {
        let maps = self.nodes.bytes() + self.documents.bytes() + self.changed_at.bytes() + self.by_hash.len() * TREE_ENTRY_BYTES;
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
    fn intern(&mut self, vector: &[u8], nanos: &mut usize) -> u32 {
        *nanos += MAPS_NANOS + 4 * self.store.exact_nanos();
        let hash = xxh3_64(vector) as u32;
        if let Some(&node) = self.by_hash.get(&hash).filter(|&&node| self.store.vector(node) == vector) {
            return node;
        }
        self.free_retired();
        let node = self.free_nodes.pop().unwrap_or(self.store.len() as u32);
        self.store.write(node, vector);
        self.by_hash.insert(hash, node);
        if let Some(graph) = self.graph.as_mut().filter(|_| self.store.is_regular(node)) {
            *nanos += graph.insert(&self.store, node) * self.store.estimate_nanos();
        }
        node
    }

    /// Removes a node that belongs to no document.
    fn release(&mut self, node: u32, nanos: &mut usize) {
        *nanos += MAPS_NANOS + self.store.exact_nanos();
        let hash = xxh3_64(self.store.vector(node)) as u32;
        if self.by_hash.get(&hash) == Some(&node) {
            self.by_hash.remove(&hash);
        }
        match self.graph.as_mut().filter(|graph| graph.contains(node)) {
            Some(graph) => *nanos += graph.remove(&self.store, node, &mut self.retired_nodes) * self.store.estimate_nanos(),
            None => self.retired_nodes.push(node),
        }
        self.free_retired();
    }

    fn free_retired(&mut self) {
        for node in self.retired_nodes.drain(self.retired_nodes.len().saturating_sub(FREED_NODES)..) {
            self.store.free(node);
            self.free_nodes.push(node);
        }
    }
}
