//! A search for the nearest documents, in slices between which the index may change.
//!
//! It either scans the documents in the order of their ids, or walks the graph and reranks the nodes that it finds. A walk that
//! yields too few documents is repeated with a wider beam, and gives way to the scan once it has cost as much. So a search finds
//! k documents if there are k, and its distances are always exact.

mod best;

pub use best::Hit;

use crate::graph::{Candidate, Probe, Walk};
use crate::index::Index;
use crate::store::{Point, Query};
use best::Best;
use roaring::RoaringBitmap;
use std::cmp::Ordering;
use std::sync::Arc;

/// A narrower beam saves little beside the descent, and its spread tells nothing about the noise of the codes.
const EF_MIN: usize = 8;
/// The beam is sorted in one slice. A search with a wider one scans.
const EF_MAX: usize = 16_384;
/// A scan compares about this many vectors in the time in which a walk compares one.
const SCAN_SPEEDUP: usize = 2;
/// A walk is repeated without codes if the distances that it found differ by less than this many times their noise.
const SPREAD_TO_NOISE_MIN: f32 = 8.0;
/// A node with more documents passes a walk's filter without a check. The reranking checks each document.
const FILTERED_DOCUMENTS_MAX: usize = 16;
/// How many vectors are being loaded while one is compared.
const PREFETCH_AHEAD: usize = 3;
/// The cost of keeping a hit or of breaking a tie, with the calls into the [`Scope`].
const HIT_NANOS: usize = 100;
/// The cost of passing over an id.
const STEP_NANOS: usize = 5;

#[derive(Clone, Copy, Debug)]
pub enum Goal {
    /// The k nearest documents.
    Nearest(usize),
    /// All documents within the radius. A walk looks further by the share `epsilon` of the radius.
    Within { radius: f64, epsilon: f64 },
}

/// The documents that a search may find.
pub struct Scope<'a> {
    /// `None`: all.
    pub filter: Option<&'a RoaringBitmap>,
    /// A further, slower check. It is asked only about documents that would be hits.
    pub accept: &'a dyn Fn(u32) -> bool,
    /// The order of documents at the same distance. It may get ids that were removed after an earlier slice.
    pub order: &'a dyn Fn(u32, u32) -> Ordering,
}

pub struct Search {
    query: Arc<Query>,
    goal: Goal,
    /// The width of the beam; `None` for an exact search.
    ef: Option<usize>,
    walks_on_codes: bool,
    /// How many distances all walks have computed.
    walked: usize,
    /// The index's version when this attempt was planned.
    version: u64,
    /// The nodes that were outside the graph then.
    unlinked: RoaringBitmap,
    best: Best,
    phase: Phase,
}

enum Phase {
    Plan,
    /// Continues at this document.
    Scan(u32),
    Walk(Box<Walk>),
    Rerank(Rerank),
    Done,
}

struct Rerank {
    found: Vec<Candidate>,
    /// The position in `found`, and the lowest id of that node's remaining documents.
    at: usize,
    from: u32,
    /// A document with several vectors is found several times.
    seen: RoaringBitmap,
}

/// What a search borrows for one slice.
struct Slice<'a> {
    index: &'a Index,
    scope: &'a Scope<'a>,
    point: Point<'a>,
    nanos: &'a mut usize,
}

impl Slice<'_> {
    fn spend(&mut self, nanos: usize) {
        *self.nanos = self.nanos.saturating_sub(nanos);
    }

    /// At most how many documents a scan compares.
    fn candidates(&self) -> usize {
        self.scope.filter.map_or(usize::MAX, |filter| filter.len() as usize).min(self.index.len())
    }
}

impl Search {
    /// With `ef`, the width of a walk's beam, the search may use the index's graph and miss documents.
    pub fn new(query: Arc<Query>, goal: Goal, ef: Option<usize>) -> Search {
        let (capacity, ef_min) = match goal {
            Goal::Nearest(k) => (k, k.max(EF_MIN)),
            Goal::Within { .. } => (usize::MAX, EF_MIN),
        };
        let ef = ef.filter(|_| query.is_regular()).map(|ef| ef.max(ef_min));
        let phase = if capacity == 0 { Phase::Done } else { Phase::Plan };
        Search {
            query,
            goal,
            ef,
            walks_on_codes: true,
            walked: 0,
            version: 0,
            unlinked: RoaringBitmap::new(),
            best: Best::new(capacity),
            phase,
        }
    }

    /// For an index with a random share of the documents, whose hits are merged with those of the other `shards`.
    ///
    /// It has only its share of the neighbours, in a smaller graph. With ef / √shards the recall stays that of one index.
    pub fn in_one_of(self, shards: usize) -> Search {
        Search { ef: self.ef.map(|ef| EF_MIN.max((ef as f64 / (shards as f64).sqrt()).ceil() as usize)), ..self }
    }

    /// Works until `nanos` is spent, and at least one step. Returns whether the search is done.
    /// All calls get the same index. An index of another format than the query's has no hits.
    pub fn run(&mut self, index: &Index, scope: &Scope<'_>, nanos: &mut usize) -> bool {
        let query = Arc::clone(&self.query);
        let Some(point) = query.point(&index.store) else { return true };
        if index.cleared_at > self.version && !matches!(self.phase, Phase::Plan) {
            // Every document was absent at some time during the search.
            self.best.hits.clear();
            return true;
        }
        let slice = &mut Slice { index, scope, point, nanos };
        loop {
            self.phase = match std::mem::replace(&mut self.phase, Phase::Done) {
                Phase::Plan => self.plan(slice),
                Phase::Scan(from) => match scope.filter {
                    Some(filter) => self.scan(slice, filter.range(from..)),
                    None => self.scan(slice, from..index.nodes.end()),
                },
                Phase::Walk(walk) => self.walk(slice, walk),
                Phase::Rerank(rerank) => self.rerank(slice, rerank),
                Phase::Done => return true,
            };
            if *slice.nanos == 0 {
                return matches!(self.phase, Phase::Done);
            }
        }
    }

    /// The hits of a search that is done, in any order. Their distances are those of the last slice.
    pub fn into_hits(self) -> Vec<Hit> {
        self.best.hits
    }

    /// Starts an attempt by the cheaper way.
    fn plan(&mut self, slice: &mut Slice<'_>) -> Phase {
        self.version = slice.index.version;
        self.best.hits.clear();
        let k = if let Goal::Nearest(k) = self.goal { k } else { 0 };
        let (Some(graph), Some(ef @ ..=EF_MAX), ..=EF_MAX) = (&slice.index.graph, self.ef, k) else { return Phase::Scan(0) };
        // The documents of a filter may all be in this shard.
        let ef = if slice.scope.filter.is_some() { ef.max(k) } else { ef };
        // The descent costs about as much as 16 entries in the beam. To fill the beam, a walk passes the nodes outside the filter
        // too.
        let (descent, candidates) = (16 * graph.parameters().m, slice.candidates());
        let expected = descent + ef * graph.parameters().m * slice.index.len() / candidates.max(1);
        if (self.walked + expected + slice.index.backlog()) * SCAN_SPEEDUP >= candidates {
            return Phase::Scan(0);
        }
        self.unlinked = slice.index.unlinked.clone();
        let radius = match self.goal {
            Goal::Nearest(_) => None,
            Goal::Within { radius, epsilon } => Some((radius + radius.abs() * epsilon) as f32),
        };
        slice.spend(descent * slice.index.store.estimate_nanos());
        Phase::Walk(Box::new(graph.start(&self.probe(slice), ef, radius, &admits(slice)).with_reserve(k.saturating_sub(ef))))
    }

    fn scan(&mut self, slice: &mut Slice<'_>, documents: impl Iterator<Item = u32> + Clone) -> Phase {
        let mut ahead = documents.clone().skip(PREFETCH_AHEAD);
        for document in documents {
            if let Some(node) = ahead.next().and_then(|later| slice.index.nodes.first_from(later, 0)) {
                slice.point.prefetch(node);
            }
            self.consider(slice, document);
            if *slice.nanos == 0 {
                return Phase::Scan(document + 1);
            }
        }
        self.finish(slice)
    }

    fn walk(&mut self, slice: &mut Slice<'_>, mut walk: Box<Walk>) -> Phase {
        let graph = slice.index.graph.as_ref().expect("the walk began in this index's graph");
        let (probe, cost, before) = (self.probe(slice), slice.index.store.estimate_nanos(), walk.distances());
        let allowed = slice.candidates().saturating_sub(self.walked);
        let is_done = graph.advance(&mut walk, &probe, allowed.min(*slice.nanos / cost), &admits(slice));
        self.walked += walk.distances() - before;
        slice.spend((walk.distances() - before) * cost);
        if !is_done {
            return if allowed == 0 { Phase::Scan(0) } else { Phase::Walk(walk) };
        }
        let mut found = walk.take_found();
        let (Some(first), Some(last)) = (found.first(), found.last()) else { return Phase::Scan(0) };
        let spread = last.distance() - first.distance();
        if !spread.is_normal() {
            // Equal or infinite distances gave the walk no direction.
            Phase::Scan(0)
        } else if spread < SPREAD_TO_NOISE_MIN * probe.noise(last.node()) {
            self.walks_on_codes = false;
            Phase::Plan
        } else {
            found.extend(self.unlinked.iter().map(|node| Candidate::new(f32::INFINITY, node)));
            Phase::Rerank(Rerank { found, at: 0, from: 0, seen: RoaringBitmap::new() })
        }
    }

    fn rerank(&mut self, slice: &mut Slice<'_>, mut rerank: Rerank) -> Phase {
        while let Some(node) = rerank.found.get(rerank.at).map(|candidate| candidate.node()) {
            let Some(document) = slice.index.documents.first_from(node, rerank.from).filter(|_| self.may_hit(slice, node)) else {
                rerank.at += 1;
                rerank.from = 0;
                slice.spend(slice.index.store.estimate_nanos());
                if *slice.nanos == 0 {
                    return Phase::Rerank(rerank);
                }
                continue;
            };
            if let Some(next) = rerank.found.get(rerank.at + 1) {
                slice.point.without_codes().prefetch(next.node());
            }
            rerank.from = document + 1;
            if slice.scope.filter.is_none_or(|filter| filter.contains(document)) && rerank.seen.insert(document) {
                self.consider(slice, document);
            }
            slice.spend(HIT_NANOS);
            if *slice.nanos == 0 {
                return Phase::Rerank(rerank);
            }
        }
        match self.goal {
            Goal::Nearest(k) if self.best.hits.len() < k => self.widen(),
            _ => self.finish(slice),
        }
    }

    /// Keeps the document if it is among the best so far.
    #[inline(always)]
    fn consider(&mut self, slice: &mut Slice<'_>, id: u32) {
        let (index, scope) = (slice.index, slice.scope);
        let mut nearest: Option<f64> = None;
        slice.spend(STEP_NANOS);
        for node in index.nodes.values(id) {
            if self.may_hit(slice, node) {
                slice.spend(index.store.exact_nanos());
                let distance = slice.point.exact(node);
                nearest = Some(nearest.map_or(distance, |nearest| std::cmp::min_by(nearest, distance, f64::total_cmp)));
            } else {
                slice.spend(index.store.estimate_nanos() / SCAN_SPEEDUP);
            }
        }
        if let Some(distance) = nearest.filter(|&distance| is_within(distance, self.limit())) {
            slice.spend(HIT_NANOS);
            if self.best.admits(Hit { id, distance }, scope.order) && (scope.accept)(id) {
                self.best.push(Hit { id, distance }, scope.order);
            }
        }
    }

    /// Brings the hits up to date. If too few remain, the search starts again and keeps more in reserve, so it cannot starve.
    fn finish(&mut self, slice: &Slice<'_>) -> Phase {
        let (index, scope, limit, was_full) = (slice.index, slice.scope, self.limit(), self.best.threshold().is_some());
        if index.version != self.version {
            self.best.hits.retain_mut(|hit| {
                if index.changed_at.get(hit.id) <= self.version {
                    return true;
                }
                let Some(distance) = index.distance_from(&slice.point, hit.id) else { return false };
                hit.distance = distance;
                is_within(distance, limit)
            });
        }
        self.best.hits.retain(|hit| (scope.accept)(hit.id));
        let Goal::Nearest(k) = self.goal else { return Phase::Done };
        if self.best.hits.len() < k && was_full {
            self.best.capacity *= 2;
            return self.widen();
        }
        if self.best.hits.len() > k {
            for hit in std::mem::replace(&mut self.best, Best::new(k)).hits {
                if self.best.admits(hit, scope.order) {
                    self.best.push(hit, scope.order);
                }
            }
        }
        Phase::Done
    }

    fn widen(&mut self) -> Phase {
        self.ef = self.ef.map(|ef| ef.saturating_mul(4));
        Phase::Plan
    }

    /// The largest distance that a further hit can have.
    fn limit(&self) -> Option<f64> {
        match self.goal {
            Goal::Nearest(_) => self.best.threshold().map(|worst| worst.distance),
            Goal::Within { radius, .. } => Some(radius),
        }
    }

    /// False if the node's code proves that it is beyond the limit.
    #[inline(always)]
    fn may_hit(&self, slice: &Slice<'_>, node: u32) -> bool {
        !self.limit().is_some_and(|limit| slice.point.lower_bound(node).is_some_and(|bound| f64::from(bound) > limit))
    }

    fn probe<'a>(&self, slice: &Slice<'a>) -> Point<'a> {
        if self.walks_on_codes { slice.point } else { slice.point.without_codes() }
    }
}

fn is_within(distance: f64, limit: Option<f64>) -> bool {
    limit.is_none_or(|limit| distance <= limit || limit.is_nan())
}

/// Whether a node may have a document in the filter.
fn admits<'a>(slice: &Slice<'a>) -> impl Fn(u32) -> bool + use<'a> {
    let (documents, filter) = (&slice.index.documents, slice.scope.filter);
    move |node| {
        let Some(filter) = filter else { return true };
        documents.values(node).enumerate().any(|(at, document)| at == FILTERED_DOCUMENTS_MAX || filter.contains(document))
    }
}
