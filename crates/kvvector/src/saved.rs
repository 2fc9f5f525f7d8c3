//! A graph outside its index: written in chunks while the index changes, and adopted by another index in slices.
//!
//! A saved node is known by the hash of its vector. Any set of links is a valid graph, so the chunks need not show one instant, and
//! the adopting index may lack some of the vectors or have others. Numbers are little-endian:
//!
//! ```text
//! chunk   XXH3 of the rest: u64, then u32s: fingerprint of the parameters, first node, last node + 1, all nodes; the nodes
//! node    levels; unless that is 0: next node of the ring or NONE for a tombstone, XXH3 of the vector (low, high); the lists
//! list    count, links
//! ```

use crate::graph::{Graph, Parameters};
use crate::store::Store;
use crate::{Format, Index};
use roaring::RoaringBitmap;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

const NONE: u32 = u32::MAX;
const HEAD_WORDS: usize = 4;
const LEVELS_MAX: u32 = 64;
/// A chunk takes about a slice to write: it has the nodes of so many bytes of vectors and links.
const CHUNK_WORK_BYTES: usize = 512 << 10;
/// A graph is stale if the index has a smaller share of its vectors.
const MATCHED_PERCENT_MIN: usize = 75;

/// A chunk without its checksum.
type Chunk = Arc<[u32]>;

/// The progress of writing a graph.
pub struct Dump(Rest);

enum Rest {
    Nodes(Range<u32>),
    /// The index has not finished adopting these.
    Copies(std::vec::IntoIter<Chunk>),
}

impl Dump {
    pub(crate) fn of_nodes(end: u32) -> Dump {
        Dump(Rest::Nodes(0..end))
    }

    /// `None` at the end.
    pub fn next_chunk(&mut self, index: &Index) -> Option<Vec<u8>> {
        let words = match &mut self.0 {
            Rest::Copies(chunks) => chunks.next()?,
            Rest::Nodes(nodes) if nodes.start == nodes.end => return None,
            Rest::Nodes(nodes) => encode(index.graph.as_ref()?, &index.store, nodes),
        };
        let bytes: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
        Some([&xxh3_64(&bytes).to_le_bytes()[..], &bytes].concat())
    }
}

/// Takes a chunk's worth of `nodes`.
fn encode(graph: &Graph, store: &Store, nodes: &mut Range<u32>) -> Chunk {
    let count = nodes.len().min(CHUNK_WORK_BYTES.div_ceil(store.format.vector_bytes() + 32 * graph.parameters().m));
    let mut words = vec![fingerprint(store.format, graph.parameters()), nodes.start, nodes.start + count as u32, nodes.end];
    for node in nodes.take(count) {
        let lists = graph.lists(node);
        words.push(lists.len() as u32);
        if lists.len() > 0 {
            let hash = xxh3_64(store.vector(node));
            words.extend([graph.next_in_ring(node).unwrap_or(NONE), hash as u32, (hash >> 32) as u32]);
        }
        for list in lists {
            words.push(list.len() as u32);
            words.extend(list);
        }
    }
    words.into()
}

fn fingerprint(Format { element, dim, metric }: Format, Parameters { m, ef_construction }: Parameters) -> u32 {
    xxh3_64(format!("{} {dim} {} {m} {ef_construction}", element.name(), metric.name()).as_bytes()) as u32
}

/// The chunks of one graph, as they are read.
#[derive(Default)]
pub struct SavedGraph {
    chunks: Vec<Chunk>,
    /// Each node's chunk, and its position there.
    positions: Vec<(u32, u32)>,
    is_damaged: bool,
}

#[derive(Clone, Copy)]
struct SavedNode<'a> {
    levels: u8,
    next: u32,
    hash: u64,
    /// Begins with the node's lists.
    words: &'a [u32],
}

impl SavedGraph {
    /// Takes any bytes. A bad chunk makes the graph useless.
    pub fn add(&mut self, chunk: &[u8]) {
        if self.is_damaged || self.try_add(chunk).is_none() {
            *self = SavedGraph { is_damaged: true, ..SavedGraph::default() };
        }
    }

    fn try_add(&mut self, chunk: &[u8]) -> Option<()> {
        let (_, bytes) = chunk.split_first_chunk().filter(|(sum, bytes)| **sum == xxh3_64(bytes).to_le_bytes())?;
        let words: Chunk = bytes.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect();
        let [_, first, end, _] = *words.first_chunk::<HEAD_WORDS>().filter(|head| head[1] as usize == self.positions.len())?;
        let mut at = HEAD_WORDS;
        for _ in first..end {
            self.positions.push((self.chunks.len() as u32, at.try_into().ok()?));
            let levels = *words.get(at).filter(|&&levels| levels <= LEVELS_MAX)?;
            at += if levels == 0 { 1 } else { 4 };
            for _ in 0..levels {
                at += 1 + *words.get(at)? as usize;
            }
        }
        (at == words.len()).then(|| self.chunks.push(words))
    }

    /// `None` for a free node.
    fn node(&self, number: u32) -> Option<SavedNode<'_>> {
        let &(chunk, at) = self.positions.get(number as usize)?;
        let [levels @ 1..=LEVELS_MAX, next, low, high, ref words @ ..] = self.chunks[chunk as usize][at as usize..] else {
            return None;
        };
        Some(SavedNode { levels: levels as u8, next, hash: u64::from(high) << 32 | u64::from(low), words })
    }
}

impl<'a> SavedNode<'a> {
    /// At most `most` links; none above the node's levels.
    fn links(self, level: u8, most: usize) -> &'a [u32] {
        if level >= self.levels {
            return &[];
        }
        let list = (0..level).fold(self.words, |words, _| &words[1 + words[0] as usize..]);
        &list[1..][..most.min(list[0] as usize)]
    }
}

/// The parts of the adopting index.
pub(crate) struct Target<'a> {
    pub store: &'a Store,
    pub by_hash: &'a BTreeMap<u64, u32>,
    pub graph: &'a mut Graph,
    pub unlinked: &'a mut RoaringBitmap,
}

/// The progress of adopting a graph.
pub(crate) struct Restoration {
    saved: SavedGraph,
    links_max: usize,
    /// For each saved node the index's, or `NONE`.
    nodes: Vec<u32>,
    /// The saved nodes that have not had their turn to enter the graph.
    waiting: RoaringBitmap,
    phase: Phase,
}

#[derive(Clone, Copy)]
enum Phase {
    /// Counts the saved nodes that the index lacks.
    Match {
        missing: usize,
    },
    /// Follows the saved ring. `previous` is a node of the index.
    Enter {
        next: u32,
        previous: u32,
    },
    Link {
        next: u32,
    },
}

impl Restoration {
    /// `None` unless the graph is whole and has these parameters.
    pub(crate) fn new(saved: SavedGraph, format: Format, parameters: Parameters) -> Option<Restoration> {
        let [own, _, end, all] = *saved.chunks.last()?.first_chunk::<HEAD_WORDS>()?;
        (own == fingerprint(format, parameters) && end == all).then(|| Restoration {
            nodes: Vec::with_capacity(saved.positions.len()),
            saved,
            links_max: 2 * parameters.m,
            waiting: RoaringBitmap::new(),
            phase: Phase::Match { missing: 0 },
        })
    }

    pub(crate) fn dump(&self) -> Dump {
        Dump(Rest::Copies(self.saved.chunks.clone().into_iter()))
    }

    /// Works on one node. Returns whether the graph is adopted, or has turned out to be stale.
    pub(crate) fn step(&mut self, target: &mut Target<'_>) -> bool {
        self.phase = match self.phase {
            Phase::Match { missing } if self.nodes.len() < self.saved.positions.len() => {
                Phase::Match { missing: missing + usize::from(!self.match_next(target)) }
            }
            Phase::Match { missing } if missing * 100 > self.waiting.len() as usize * (100 - MATCHED_PERCENT_MIN) => return true,
            Phase::Match { .. } => Phase::Enter { next: NONE, previous: NONE },
            Phase::Enter { next, previous } if self.waiting.remove(next) => self.enter(next, previous, target),
            Phase::Enter { previous, .. } => {
                self.waiting.min().map_or(Phase::Link { next: 0 }, |next| Phase::Enter { next, previous })
            }
            Phase::Link { next } if next as usize == self.nodes.len() => return true,
            Phase::Link { next } => {
                self.link(next, target.graph);
                Phase::Link { next: next + 1 }
            }
        };
        false
    }

    /// False if the next node was live, and the index lacks its vector.
    fn match_next(&mut self, target: &mut Target<'_>) -> bool {
        let number = self.nodes.len() as u32;
        let live = self.saved.node(number).filter(|saved| saved.next != NONE);
        let node = live.and_then(|saved| target.by_hash.get(&saved.hash));
        self.nodes.push(node.copied().unwrap_or(NONE));
        self.waiting.extend(live.map(|_| number));
        // Nodes enter in any order, and the first would allocate most of the graph at once.
        target.graph.reserve(number.min(target.store.len() as u32));
        node.is_some() || live.is_none()
    }

    /// A node that has lost most of its links stays unlinked, and is inserted anew.
    fn enter(&mut self, number: u32, previous: u32, target: &mut Target<'_>) -> Phase {
        let saved = self.saved.node(number).expect("only live nodes wait");
        let links = saved.links(0, self.links_max);
        let kept = links.iter().filter(|&&link| self.own(link) != NONE).count();
        let node = self.own(number);
        if 2 * kept < links.len() || !target.unlinked.remove(node) {
            self.nodes[number as usize] = NONE;
            return Phase::Enter { next: saved.next, previous };
        }
        target.graph.restore_node(node, saved.levels - 1, previous);
        Phase::Enter { next: saved.next, previous: node }
    }

    /// A link to a node that is gone leads to one of that node's neighbours instead.
    fn link(&self, number: u32, graph: &mut Graph) {
        let node = self.own(number);
        let Some(saved) = self.saved.node(number).filter(|_| node != NONE) else { return };
        for level in 0..saved.levels {
            let mut add = |link| graph.restore_link(node, level, self.own(link));
            let lost: Vec<u32> = saved.links(level, self.links_max).iter().copied().filter(|&link| !add(link)).collect();
            for gone in lost.into_iter().filter_map(|link| self.saved.node(link)) {
                let _is_replaced = gone.links(level, self.links_max).iter().any(|&link| add(link));
            }
        }
    }

    fn own(&self, number: u32) -> u32 {
        self.nodes.get(number as usize).copied().unwrap_or(NONE)
    }
}
