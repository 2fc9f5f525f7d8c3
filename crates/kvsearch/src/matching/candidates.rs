//! Combines the bitmaps of a query's clauses, in slices.
//!
//! The result holds for the documents that do not change meanwhile. It may have too many: positions and the outlines of shapes are not looked at,
//! and an intersection skips a clause that is quicker to test on its few candidates.

use super::clauses::{ClauseTree, RARE_MAX, WIDE_MIN};
use super::vocabulary::Vocabulary;
use crate::budget::Budget;
use crate::index::{Index, Numbers, Pair, Postings, ShapeScan};
use crate::query::{Circle, Kind, NodeId, Query};
use crate::shape::Relation;
use crate::vector::{Scope, VectorSearch};
use kvshard::family::geo::geohash::{LATITUDE_MAX, Shape};
use roaring::RoaringBitmap;
use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

/// Estimated nanoseconds to test one clause on one document.
const TEST_COST: usize = 60;
/// Estimated nanoseconds to put one id into a bitmap.
const ID_COST: usize = 5;
/// Further clauses get no leaf in a [`ClauseTree`].
const LEAF_BYTES_MAX: usize = 32 << 20;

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

#[derive(Default)]
pub(super) struct Gathering {
    /// The nodes that are being worked on, from the root down.
    frames: Vec<Frame>,
    /// For the wide groups.
    trees: BTreeMap<NodeId, ClauseTree>,
    leaf_bytes: usize,
}

struct Frame {
    node: NodeId,
    /// The position of the child that is being worked on.
    child: usize,
    /// `None` before the first part.
    found: Option<Candidates>,
    rest: Rest,
}

/// What is left to do for a node. Lists are taken from their end.
enum Rest {
    /// By their positions.
    Children(Vec<(Estimate, usize)>),
    Shapes {
        field: usize,
        scan: ShapeScan,
    },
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
    /// How many tests a document may need.
    clauses: usize,
}

impl Gathering {
    /// Runs one slice. `None`: not done yet.
    pub(crate) fn run(&mut self, sources: &Sources<'_>, budget: &mut Budget) -> Option<Candidates> {
        while !budget.is_spent() {
            let mut frame = self.frames.pop().unwrap_or_else(|| sources.open(sources.query.root, budget));
            let kind = &sources.query.nodes[frame.node].kind;
            if let Some(child) = frame.next_child(kind) {
                self.frames.extend([frame, sources.open(child, budget)]);
                continue;
            }
            if !frame.read(kind, sources, budget) {
                self.frames.push(frame);
                continue;
            }
            let mut found = frame.found.unwrap_or_default();
            let parent_kind = self.frames.last().map(|parent| &sources.query.nodes[parent.node].kind);
            // Such a clause is true and adds nothing, unless the document is a candidate of its operand.
            if let (Some(Kind::And(clauses, _)), Kind::Not(_) | Kind::Optional(_)) = (parent_kind, kind) {
                self.add_leaf(clauses.len(), &found.ids, budget);
            }
            match kind {
                Kind::And(children, Some(_)) => found.needs_test |= children.len() > 1,
                Kind::Shape { .. } => found.needs_test = true,
                Kind::Optional(_) => found = Candidates { ids: sources.index.documents.ids().clone(), needs_test: false },
                Kind::Not(_) if found.needs_test => found.ids = sources.index.documents.ids().clone(),
                Kind::Not(_) => found.ids = sources.index.documents.ids() - found.ids,
                _ => {}
            }
            if let Some(Kind::Or(clauses)) = parent_kind {
                self.add_leaf(clauses.len(), &found.ids, budget);
            }
            let Some(parent) = self.frames.last_mut() else { return Some(found) };
            budget.spend(bitmap_cost(&found.ids) + parent.found.as_ref().map_or(0, |sum| bitmap_cost(&sum.ids)));
            parent.add(&sources.query.nodes[parent.node].kind, found);
        }
        None
    }

    pub(super) fn into_trees(self) -> BTreeMap<NodeId, ClauseTree> {
        self.trees
    }

    /// Notes the documents that the present child of the last frame concerns.
    fn add_leaf(&mut self, clauses: usize, ids: &RoaringBitmap, budget: &mut Budget) {
        if let Some(parent) = self.frames.last().filter(|_| clauses >= WIDE_MIN && self.leaf_bytes < LEAF_BYTES_MAX) {
            self.leaf_bytes += ids.serialized_size();
            self.trees.entry(parent.node).or_insert_with(|| ClauseTree::new(clauses)).add(parent.child, ids);
            budget.spend(4 * bitmap_cost(ids) + 40 * ids.len().min(RARE_MAX) as usize);
        }
    }
}

impl Frame {
    fn next_child(&mut self, kind: &Kind) -> Option<NodeId> {
        let Rest::Children(children) = &mut self.rest else { return None };
        if let (Kind::And(..), Some(found)) = (kind, &mut self.found) {
            let testing = |estimate: &Estimate| found.ids.len() as usize * TEST_COST * (kind.children().len() + estimate.clauses);
            while children.pop_if(|(estimate, _)| testing(estimate) <= estimate.nanos).is_some() {
                found.needs_test |= !found.ids.is_empty();
            }
        }
        (_, self.child) = children.pop()?;
        Some(kind.children()[self.child])
    }

    fn add(&mut self, kind: &Kind, part: Candidates) {
        let Some(found) = &mut self.found else { return self.found = Some(part) };
        found.needs_test |= part.needs_test;
        match kind {
            Kind::And(..) => found.ids &= part.ids,
            // A union would copy all that has been found.
            _ if part.ids.len() <= RARE_MAX => found.ids.extend(part.ids),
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
            (Rest::Shapes { field, scan }, _) => {
                index.fields[*field].shapes().is_none_or(|shapes| scan.run(shapes, &mut loose, budget))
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
    /// The number of matches, if the index knows it without reading them.
    pub(super) fn count(&self) -> Option<usize> {
        let Kind::Numeric { field, min, max } = self.query.nodes[self.query.root].kind else { return None };
        let (start, max) = pairs_of(min.up_to(max));
        Some(self.numbers(field)).filter(|numbers| numbers.is_single_valued()).map(|numbers| numbers.range(start, max).len())
    }

    /// Whether testing any documents until `rows` of them match is likely to be much quicker than combining the bitmaps.
    pub(super) fn prefers_tests(&self, rows: usize, budget: &mut Budget) -> bool {
        let Estimate { documents, nanos, clauses } = self.estimate(self.query.root, budget);
        let tested = rows.saturating_mul(self.index.len().div_ceil(documents.max(1)));
        // Bitmaps of terms are so cheap that the risk of an uneven order does not pay.
        nanos > self.index.len() && tested.saturating_mul(4 * TEST_COST * clauses) < nanos
    }

    fn open(&self, node: NodeId, budget: &mut Budget) -> Frame {
        let (kind, mut found) = (&self.query.nodes[node].kind, None);
        budget.spend(100);
        let mut given = |ids: &RoaringBitmap, needs_test| {
            found = Some(Candidates { ids: ids.clone(), needs_test });
            Rest::Children(Vec::new())
        };
        let rest = match kind {
            Kind::All => given(self.index.documents.ids(), false),
            // The operand is read only for a tree of clauses.
            Kind::Optional(_) if self.query.nodes.len() <= WIDE_MIN => Rest::Children(Vec::new()),
            Kind::Shape { relation: Relation::Disjoint, .. } => given(self.index.documents.ids(), true),
            Kind::Shape { field, shape, .. } => Rest::Shapes { field: *field, scan: ShapeScan::new(shape.bounds()) },
            Kind::Missing { field } => given(&self.index.fields[*field].missing, false),
            Kind::And(children, _) => {
                let mut children: Vec<_> = children.iter().map(|&child| self.estimate(child, budget)).zip(0..).collect();
                children.sort_unstable_by(|a, b| b.cmp(a));
                Rest::Children(children)
            }
            Kind::Nothing | Kind::Or(_) | Kind::Not(_) | Kind::Optional(_) => {
                Rest::Children((0..kind.children().len()).map(|position| (Estimate::default(), position)).collect())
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
        Frame { node, child: 0, found, rest }
    }

    /// How many candidates a node has, and how long it takes to find them.
    fn estimate(&self, node: NodeId, budget: &mut Budget) -> Estimate {
        let (kind, all) = (&self.query.nodes[node].kind, self.index.len());
        let each = |documents, cost| Estimate { documents, nanos: 100 + documents * cost, clauses: 1 };
        let count = |field: usize, (start, max)| self.numbers(field).range(start, max).len();
        let terms = |lookups: Range<usize>| {
            let terms = self.vocabulary.bindings[lookups].iter().flat_map(|binding| &binding.terms);
            let (documents, nanos) =
                terms.fold((0, 0), |(sum, nanos), term| (sum + term.documents, nanos + 50 + term.documents / 16));
            Estimate { documents, nanos, clauses: 1 }
        };
        budget.spend(100);
        let mut least = all;
        let mut sum = Estimate::default();
        for child in kind.children().iter().map(|&child| self.estimate(child, budget)) {
            least = least.min(child.documents);
            sum.documents += child.documents;
            sum.nanos += child.nanos;
            sum.clauses += child.clauses;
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
            _ => Estimate { documents: all, nanos: sum.nanos + all / 16, clauses: sum.clauses + 1 },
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
