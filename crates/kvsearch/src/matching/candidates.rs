//! Combines the bitmaps of a query's clauses, in slices.
//!
//! The result holds for the documents that do not change meanwhile. It may have too many: positions and shapes are not looked at,
//! and an intersection skips a clause that is quicker to test on its few candidates.

use super::vocabulary::Vocabulary;
use crate::budget::Budget;
use crate::index::{Index, Numbers, Pair, Postings};
use crate::query::{Circle, Kind, NodeId, Query};
use crate::vector::{Scope, VectorSearch};
use kvshard::family::geo::geohash::{LATITUDE_MAX, Shape};
use roaring::RoaringBitmap;
use std::ops::{Range, RangeInclusive};

/// Estimated nanoseconds to test one clause on one document.
const TEST_COST: usize = 60;
/// Estimated nanoseconds to put one id into a bitmap.
const ID_COST: usize = 5;

#[derive(Default)]
pub(crate) struct Candidates {
    pub ids: RoaringBitmap,
    /// Some of them may not match.
    pub needs_test: bool,
}

/// What the bitmaps come from.
pub(crate) struct Sources<'a> {
    pub query: &'a Query,
    pub vocabulary: &'a Vocabulary,
    pub index: &'a Index,
    pub shards: usize,
}

/// The nodes that are being worked on, from the root down.
#[derive(Default)]
pub(crate) struct Gathering(Vec<Frame>);

struct Frame {
    node: NodeId,
    /// `None` before the first part.
    found: Option<Candidates>,
    rest: Rest,
}

/// What is left to do for a node. Lists are taken from their end.
enum Rest {
    Children(Vec<(Estimate, NodeId)>),
    Terms {
        lookups: Range<usize>,
        term: usize,
    },
    /// Each range is its first pair and its greatest number.
    Numbers {
        field: usize,
        ranges: Vec<(Pair, f64)>,
    },
    Keys(Range<usize>),
    Vectors {
        field: usize,
        search: Option<Box<VectorSearch>>,
    },
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Estimate {
    documents: usize,
    nanos: usize,
}

impl Gathering {
    /// Runs one slice. `None`: not done yet.
    pub(crate) fn run(&mut self, sources: &Sources<'_>, budget: &mut Budget) -> Option<Candidates> {
        while !budget.is_spent() {
            let mut frame = self.0.pop().unwrap_or_else(|| sources.open(sources.query.root, budget));
            let kind = &sources.query.nodes[frame.node].kind;
            if let Some(child) = frame.next_child(kind) {
                self.0.extend([frame, sources.open(child, budget)]);
                continue;
            }
            if !frame.read(kind, sources, budget) {
                self.0.push(frame);
                continue;
            }
            let mut found = frame.found.unwrap_or_default();
            match kind {
                Kind::And(children, Some(_)) => found.needs_test |= children.len() > 1,
                Kind::Not(_) if found.needs_test => found.ids = sources.index.documents.ids().clone(),
                Kind::Not(_) => found.ids = sources.index.documents.ids() - found.ids,
                _ => {}
            }
            let Some(parent) = self.0.last_mut() else { return Some(found) };
            budget.spend(bitmap_cost(&found.ids) + parent.found.as_ref().map_or(0, |sum| bitmap_cost(&sum.ids)));
            parent.add(&sources.query.nodes[parent.node].kind, found);
        }
        None
    }
}

impl Frame {
    fn next_child(&mut self, kind: &Kind) -> Option<NodeId> {
        let Rest::Children(children) = &mut self.rest else { return None };
        if let (Kind::And(..), Some(found)) = (kind, &mut self.found) {
            let testing = found.ids.len() as usize * TEST_COST * kind.children().len();
            while children.pop_if(|(estimate, _)| testing <= estimate.nanos).is_some() {
                found.needs_test |= testing > 0;
            }
        }
        children.pop().map(|(_, child)| child)
    }

    fn add(&mut self, kind: &Kind, part: Candidates) {
        let Some(found) = &mut self.found else { return self.found = Some(part) };
        found.needs_test |= part.needs_test;
        match kind {
            Kind::And(..) => found.ids &= part.ids,
            _ => found.ids |= part.ids,
        }
    }

    /// Reads the documents of a node without children, at least some. Returns whether it has all.
    fn read(&mut self, kind: &Kind, sources: &Sources<'_>, budget: &mut Budget) -> bool {
        let (index, ids, mut loose) = (sources.index, &mut self.found.get_or_insert_default().ids, Vec::new());
        budget.0 = budget.0.max(1);
        let is_done = match (&mut self.rest, kind) {
            (Rest::Terms { lookups, term }, _) => {
                while lookups.start < lookups.end && !budget.is_spent() {
                    let binding = &sources.vocabulary.bindings[lookups.start];
                    if *term == binding.terms.len() {
                        (lookups.start, *term) = (lookups.start + 1, 0);
                        continue;
                    }
                    let postings = binding.postings(*term, index, sources.query.lookups[lookups.start].source);
                    budget.spend(20 + postings.map(|postings| add_postings(postings, ids, &mut loose)).sum::<usize>());
                    *term += 1;
                }
                lookups.start == lookups.end
            }
            (Rest::Numbers { field, ranges }, _) => {
                while let Some((start, max)) = ranges.pop_if(|_| !budget.is_spent()) {
                    let mut pairs = sources.numbers(*field).range(start, max);
                    let cost = if let Kind::Geo { .. } = kind { TEST_COST } else { ID_COST };
                    let some = pairs.by_ref().take(budget.0 / cost + 1);
                    budget.spend(200 + some.len() * cost);
                    match kind {
                        Kind::Geo { circle, .. } => {
                            loose.extend(some.filter(|pair| circle.contains(pair.number)).map(|pair| pair.id))
                        }
                        _ => loose.extend(some.map(|pair| pair.id)),
                    }
                    ranges.extend(pairs.next().map(|next| (next, max)));
                }
                ranges.is_empty()
            }
            (Rest::Keys(rest), Kind::Keys(keys)) => {
                let some = rest.take(budget.0 / TEST_COST + 1);
                budget.spend(some.len() * TEST_COST);
                loose.extend(some.filter_map(|at| index.documents.find(&keys[at])));
                rest.start == rest.end
            }
            (Rest::Vectors { field, search }, _) => {
                let vectors = index.fields[*field].vectors().expect("a vector clause has a VECTOR field");
                let scope = Scope { filter: None, accept: &|_| true, order: &|a, b| a.cmp(&b) };
                let done = search.take_if(|search| search.run(vectors, &scope, budget));
                loose.extend(done.into_iter().flat_map(|search| search.into_hits()).map(|hit| hit.id));
                search.is_none()
            }
            _ => true,
        };
        if !loose.is_empty() {
            *ids |= bitmap_of(loose);
        }
        is_done
    }
}

impl Sources<'_> {
    fn open(&self, node: NodeId, budget: &mut Budget) -> Frame {
        let (kind, mut found) = (&self.query.nodes[node].kind, None);
        budget.spend(100);
        let mut given = |ids: &RoaringBitmap, needs_test| {
            found = Some(Candidates { ids: ids.clone(), needs_test });
            Rest::Children(Vec::new())
        };
        let rest = match kind {
            Kind::All | Kind::Optional(_) => given(self.index.documents.ids(), false),
            Kind::Shape { .. } => given(self.index.documents.ids(), true),
            Kind::Missing { field } => given(&self.index.fields[*field].missing, false),
            Kind::And(children, _) => {
                let mut children: Vec<_> = children.iter().map(|&child| (self.estimate(child, budget), child)).collect();
                children.sort_unstable_by(|a, b| b.cmp(a));
                Rest::Children(children)
            }
            Kind::Nothing | Kind::Or(_) | Kind::Not(_) => {
                Rest::Children(kind.children().iter().map(|&child| (Estimate::default(), child)).collect())
            }
            Kind::Text { lookup } => Rest::Terms { lookups: *lookup..lookup + 1, term: 0 },
            Kind::Tags(list) => Rest::Terms { lookups: list.lookups.clone(), term: 0 },
            Kind::Numeric { field, min, max } => Rest::Numbers { field: *field, ranges: vec![pairs_of(min.up_to(*max))] },
            Kind::Geo { field, circle } => Rest::Numbers { field: *field, ranges: cells(circle) },
            Kind::Keys(keys) => Rest::Keys(0..keys.len()),
            Kind::VectorRange { clause } => {
                let clause = &self.query.vectors[*clause];
                Rest::Vectors { field: clause.field, search: Some(Box::new(clause.query.start(self.shards))) }
            }
        };
        Frame { node, found, rest }
    }

    /// How many candidates a node has, and how long it takes to find them.
    fn estimate(&self, node: NodeId, budget: &mut Budget) -> Estimate {
        let (kind, all) = (&self.query.nodes[node].kind, self.index.len());
        let each = |documents, cost| Estimate { documents, nanos: 100 + documents * cost };
        let count = |field: usize, (start, max)| self.numbers(field).range(start, max).len();
        let terms = |lookups: Range<usize>| {
            let terms = self.vocabulary.bindings[lookups].iter().flat_map(|binding| &binding.terms);
            let (documents, nanos) =
                terms.fold((0, 0), |(sum, nanos), term| (sum + term.documents, nanos + 50 + term.documents / 16));
            Estimate { documents, nanos }
        };
        budget.spend(100);
        let (mut least, mut sum) = (all, Estimate::default());
        for child in kind.children().iter().map(|&child| self.estimate(child, budget)) {
            (least, sum) = (
                least.min(child.documents),
                Estimate { documents: sum.documents + child.documents, nanos: sum.nanos + child.nanos },
            );
        }
        match kind {
            Kind::Nothing | Kind::Or(_) => sum,
            Kind::And(..) => Estimate { documents: least, ..sum },
            Kind::Text { lookup } => terms(*lookup..lookup + 1),
            Kind::Tags(list) => terms(list.lookups.clone()),
            Kind::Numeric { field, min, max } => each(count(*field, pairs_of(min.up_to(*max))), ID_COST),
            Kind::Geo { field, circle } => each(cells(circle).into_iter().map(|cell| count(*field, cell)).sum(), TEST_COST),
            Kind::Keys(keys) => each(keys.len(), TEST_COST),
            Kind::VectorRange { .. } => each(all, TEST_COST / 4),
            _ => Estimate { documents: all, nanos: sum.nanos + all / 16 },
        }
    }

    fn numbers(&self, field: usize) -> &Numbers {
        self.index.fields[field].numbers().expect("a range has a NUMERIC or GEO field")
    }
}

fn pairs_of(range: RangeInclusive<f64>) -> (Pair, f64) {
    (Pair { number: *range.start(), id: 0 }, *range.end())
}

/// The ranges of geohashes that cover a circle.
fn cells(circle: &Circle) -> Vec<(Pair, f64)> {
    const DEGREE_METRES: f64 = 111_000.0;
    // Nine cells do not cover a circle that reaches beyond the edge of the map.
    if circle.center.latitude.abs() + circle.radius * circle.unit_metres / DEGREE_METRES >= LATITUDE_MAX {
        return vec![pairs_of(0.0..=f64::INFINITY)];
    }
    let cells = Shape::Circle { radius: circle.radius }.cells(circle.center, circle.unit_metres);
    cells.into_iter().map(|cell| pairs_of(cell.first_score() as f64..=(cell.end_score() - 1) as f64)).collect()
}

/// Returns the estimated nanoseconds. A union copies both sides, so short lists wait in `loose` for a single one.
fn add_postings(postings: &Postings, ids: &mut RoaringBitmap, loose: &mut Vec<u32>) -> usize {
    match postings {
        Postings::Many { ids: more, len, .. } if ids.is_empty() || *len > 1024 => {
            *ids |= &**more;
            return bitmap_cost(ids);
        }
        Postings::Many { ids: more, .. } => loose.extend(&**more),
        Postings::Few(more) => loose.extend(more),
    }
    postings.count() * ID_COST
}

fn bitmap_of(mut ids: Vec<u32>) -> RoaringBitmap {
    let bytes = ids.iter().max().map_or(0, |&max| max as usize / 8 + 1);
    if ids.len() < 64.max(bytes / 32) {
        ids.sort_unstable();
        return ids.into_iter().collect();
    }
    let mut bits = vec![0u8; bytes];
    ids.into_iter().for_each(|id| bits[id as usize / 8] |= 1 << (id % 8));
    RoaringBitmap::from_lsb0_bytes(0, &bits)
}

fn bitmap_cost(ids: &RoaringBitmap) -> usize {
    50 + ids.len().min(u64::from(ids.max().unwrap_or(0)) / 16) as usize
}
