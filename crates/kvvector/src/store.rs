//! The vectors of an index by node, and the distances between them.
//!
//! A store for a graph also keeps an 8-bit code of each vector. An estimate from two codes is used only where its error is small
//! beside the distance, so tight clusters far from the origin cost time and not recall.

use crate::codes::{self, BLOCK_ELEMENTS, Block, Header};
use crate::distance;
use crate::format::{Element, Format, Metric};
use crate::graph::{Probe, Space};
use crate::pages::Pages;
use crate::prefetch::prefetch;
use fearless_simd::Level;

/// Shorter vectors are read about as fast as their codes.
const CODED_DIM_MIN: usize = 48;

#[derive(Debug)]
pub(crate) struct Store {
    pub(crate) format: Format,
    level: Level,
    /// Without gaps, so that a deletion frees memory. All other arrays but `nodes_by_row` are indexed by node.
    vectors: Pages<u8>,
    nodes_by_row: Pages<u32>,
    /// Each node's row in `vectors`. A free node has row 0, because a walk may measure it before it sees that it is free.
    rows: Pages<u32>,
    /// The squared norms.
    squares: Pages<f64>,
    has_codes: bool,
    /// For COSINE, the codes of the unit vectors.
    codes: Pages<Block>,
    headers: Pages<Header>,
    /// An estimate is used if the squared distance is more than this many times the squared errors.
    signal_to_noise_min: f32,
}

/// A vector that is prepared for searches.
#[derive(Debug)]
pub struct Query(Store);

impl Query {
    /// `None` if the vector's length does not fit the format.
    pub fn new(format: Format, vector: &[u8]) -> Option<Query> {
        (vector.len() == format.vector_bytes()).then(|| {
            let mut store = Store::with_codes(format);
            store.write(0, vector);
            Query(store)
        })
    }

    pub(crate) fn is_regular(&self) -> bool {
        self.0.is_regular(0)
    }

    /// `None` if the store has another format.
    pub(crate) fn point<'a>(&'a self, store: &'a Store) -> Option<Point<'a>> {
        (self.0.format == store.format).then(|| Point { store, uses_codes: store.has_codes, ..self.0.point(0) })
    }
}

impl Store {
    pub(crate) fn new(format: Format) -> Store {
        Store {
            format,
            level: Level::new(),
            vectors: Pages::new(format.vector_bytes()),
            nodes_by_row: Pages::new(1),
            rows: Pages::new(1),
            squares: Pages::new(1),
            has_codes: false,
            codes: Pages::new(format.dim.div_ceil(BLOCK_ELEMENTS)),
            headers: Pages::new(1),
            // With this ratio r, an estimate has a relative deviation of 2 / √(r · dim), here 1 %, and a bias of 1 / r.
            signal_to_noise_min: (40_000.0 / format.dim as f32).max(25.0),
        }
    }

    /// Keeps codes if they make this format faster.
    pub(crate) fn with_codes(format: Format) -> Store {
        Store { has_codes: format.dim >= CODED_DIM_MIN && !format.element.is_integer(), ..Store::new(format) }
    }

    /// The number of nodes, free ones included.
    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    #[inline]
    pub(crate) fn vector(&self, node: u32) -> &[u8] {
        self.vectors.row(self.rows.get(node))
    }

    /// The node is new or free.
    pub(crate) fn write(&mut self, node: u32, vector: &[u8]) {
        let Format { element, metric, .. } = self.format;
        let square = distance::dot(self.level, element, vector, vector);
        let row = self.vectors.len() as u32;
        self.vectors.push(vector);
        (*self.rows.get_mut(node), *self.nodes_by_row.get_mut(row)) = (row, node);
        *self.squares.get_mut(node) = square;
        if self.has_codes {
            let factor = if metric == Metric::Cosine { square.sqrt().recip() as f32 } else { 1.0 };
            *self.headers.get_mut(node) = codes::quantize(self.level, &element.decode(vector), factor, self.codes.row_mut(node));
        }
    }

    pub(crate) fn free(&mut self, node: u32) {
        let (row, moved) = (self.rows.get(node), self.nodes_by_row.get(self.vectors.len() as u32 - 1));
        self.vectors.swap_remove(row);
        self.nodes_by_row.swap_remove(row);
        *self.rows.get_mut(moved) = row;
        *self.rows.get_mut(node) = 0;
    }

    /// Whether the node has finite distances, and so a place in a graph.
    pub(crate) fn is_regular(&self, node: u32) -> bool {
        let square = self.squares.get(node);
        square.is_finite() && (square > 0.0 || self.format.metric != Metric::Cosine)
    }

    /// The cost of an exact distance.
    pub(crate) fn exact_nanos(&self) -> usize {
        25 + self.format.vector_bytes() / 10
    }

    /// The cost of a distance in a walk of the graph.
    pub(crate) fn estimate_nanos(&self) -> usize {
        30 + if self.has_codes { self.format.dim } else { self.format.vector_bytes() } / 10
    }

    pub(crate) fn bytes(&self) -> usize {
        let maps = self.rows.bytes() + self.nodes_by_row.bytes();
        maps + self.vectors.bytes() + self.squares.bytes() + self.codes.bytes() + self.headers.bytes()
    }

    pub(crate) fn free_some(&mut self) -> bool {
        self.vectors.free_some()
            && self.rows.free_some()
            && self.nodes_by_row.free_some()
            && self.squares.free_some()
            && self.codes.free_some()
            && self.headers.free_some()
    }

    #[inline]
    fn point(&self, node: u32) -> Point<'_> {
        let code = if self.has_codes { self.codes.row(node) } else { &[] };
        let (vector, square, header) = (self.vector(node), self.squares.get(node), self.headers.get(node));
        Point { store: self, vector, square, code, header, uses_codes: self.has_codes }
    }
}

/// A vector from which the distances to a store's nodes are measured.
#[derive(Clone, Copy)]
pub(crate) struct Point<'a> {
    store: &'a Store,
    vector: &'a [u8],
    square: f64,
    code: &'a [Block],
    header: Header,
    uses_codes: bool,
}

/// What two codes tell of their vectors.
struct Estimate {
    dot: f32,
    squared_l2: f32,
    /// The node's header.
    header: Header,
}

impl Point<'_> {
    pub(crate) fn without_codes(self) -> Self {
        Point { uses_codes: false, ..self }
    }

    /// The distance that clients see. As in Redis it has single precision, except for FLOAT64.
    pub(crate) fn exact(&self, node: u32) -> f64 {
        let Store { format: Format { element, metric, .. }, level, .. } = *self.store;
        let round = |number: f64| if element == Element::Float64 { number } else { f64::from(number as f32) };
        let dot = || distance::dot(level, element, self.vector, self.store.vector(node));
        let distance = match metric {
            Metric::L2 => self.squared_l2(node),
            Metric::Ip => 1.0 - dot(),
            Metric::Cosine => match (self.square * self.store.squares.get(node)).sqrt() {
                0.0 => f64::NAN,
                norms => 1.0 - round(dot() / norms).clamp(-1.0, 1.0),
            },
        };
        // A NaN with a sign would sort first.
        if distance.is_nan() { f64::NAN.abs() } else { round(distance) }
    }

    /// A bound that the exact distance does not fall below; `None` if the codes give none.
    #[inline(always)]
    pub(crate) fn lower_bound(&self, node: u32) -> Option<f32> {
        let Estimate { dot, squared_l2, header } = self.estimate(node)?;
        let gap = (squared_l2.sqrt() - self.header.error - header.error).max(0.0);
        Some(match self.store.format.metric {
            Metric::L2 => gap * gap,
            Metric::Cosine => gap * gap / 2.0 - 8.0 * f32::EPSILON,
            Metric::Ip => {
                let error = self.header.square.sqrt() * header.error + self.header.error * (header.square.sqrt() + header.error);
                1.0 - (dot + error)
            }
        })
    }

    /// The typical error of [`Probe::distance`]. The errors of the elements mostly cancel, so it is far below the bound.
    pub(crate) fn noise(&self, node: u32) -> f32 {
        self.lower_bound(node).map_or(0.0, |bound| (self.distance(node) - bound) / (self.store.format.dim as f32).sqrt())
    }

    fn squared_l2(&self, node: u32) -> f64 {
        distance::squared_l2(self.store.level, self.store.format.element, self.vector, self.store.vector(node))
    }

    /// `None` without codes, or if the vectors are too close for their codes.
    #[inline(always)]
    fn estimate(&self, node: u32) -> Option<Estimate> {
        if !self.uses_codes {
            return None;
        }
        let (own, header) = (self.header, self.store.headers.get(node));
        let dot = own.scale * header.scale * codes::dot(self.store.level, self.code, self.store.codes.row(node)) as f32;
        let squared_l2 = own.square + header.square - 2.0 * dot;
        let noise = own.error * own.error + header.error * header.error;
        (squared_l2 > noise * self.store.signal_to_noise_min).then_some(Estimate { dot, squared_l2, header })
    }
}

impl Probe for Point<'_> {
    #[inline(always)]
    fn distance(&self, node: u32) -> f32 {
        match (self.estimate(node), self.store.format.metric) {
            (Some(estimate), Metric::L2) => estimate.squared_l2,
            (Some(estimate), Metric::Cosine) => estimate.squared_l2 / 2.0,
            (Some(estimate), Metric::Ip) => 1.0 - estimate.dot,
            (None, _) => self.exact(node) as f32,
        }
    }

    #[inline(always)]
    fn prefetch(&self, node: u32) {
        if self.uses_codes {
            prefetch(self.store.codes.row(node));
            prefetch(&self.store.headers.row(node)[..1]);
        } else {
            prefetch(self.store.vector(node));
        }
    }
}

impl Space for Store {
    #[inline]
    fn probe(&self, node: u32) -> impl Probe {
        self.point(node)
    }
}
