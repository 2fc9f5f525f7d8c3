//! The vectors of a set by node, and their two distances.
//!
//! Clients see Redis's cosine distance. Quantization disturbs that: a vector may be nearer to another than to itself. So the graph
//! uses the squared Euclidean distance, which has nearly the same order and is 0 between duplicates.

use super::vector::{Quantization, Shape, Vector};
use crate::codes::{self, BLOCK_ELEMENTS, Block};
use crate::distance;
use crate::format::Element;
use crate::graph::{Probe, Space};
use crate::pages::{Pages, ShouldMove};
use crate::prefetch::prefetch;
use fearless_simd::{Level, dispatch};

/// The squared norms that a unit vector can have after quantization. Other vectors are *irregular*: zero, or not finite.
const REGULAR_SQUARES: std::ops::Range<f64> = 0.25..4.0;
/// The graph's distance from irregular vectors to the others. It takes all irregular ones for duplicates.
const IRREGULAR_DISTANCE: f32 = 16.0;
/// From these dimensions on, Redis fuses multiplications and additions on a processor with AVX-512.
const FUSED_INT8_DIM_MIN: usize = 32;
const FLOAT_LANES: usize = 16;

#[derive(Clone, Copy, Default)]
struct Header {
    norm: f32,
    range: f32,
    /// The squared norm of the stored vector; 0 if it is irregular.
    square: f64,
}

#[derive(Clone)]
pub(super) struct Store {
    pub(super) shape: Shape,
    level: Level,
    headers: Pages<Header>,
    /// The vectors, with `Int8`.
    codes: Pages<Block>,
    /// The vectors, otherwise.
    rows: Pages<u8>,
}

impl Store {
    pub(super) fn new(shape: Shape) -> Store {
        let (codes, rows) = (Pages::new(shape.dim.div_ceil(BLOCK_ELEMENTS)), Pages::new(shape.vector_bytes()));
        Store { shape, level: Level::new(), headers: Pages::new(1), codes, rows }
    }

    pub(super) fn len(&self) -> usize {
        self.headers.len()
    }

    pub(super) fn push(&mut self, &Vector { ref bytes, norm, range }: &Vector) {
        assert!(self.shape.admits(bytes));
        let node = self.len() as u32;
        if self.has_codes() {
            for (block, bytes) in self.codes.row_mut(node).iter_mut().zip(bytes.chunks(BLOCK_ELEMENTS)) {
                block.0.iter_mut().zip(bytes).for_each(|(to, &from)| *to = from as i8);
            }
        } else {
            self.rows.row_mut(node).copy_from_slice(bytes);
        }
        *self.headers.get_mut(node) = Header { norm, range, square: 0.0 };
        let square = match self.shape.quantization {
            Quantization::Float => distance::dot(self.level, Element::Float32, bytes, bytes),
            Quantization::Int8 => self.point(node).scaled_dot(node, range),
            Quantization::Binary => 1.0,
        };
        if REGULAR_SQUARES.contains(&square) {
            self.headers.get_mut(node).square = square;
        }
    }

    pub(super) fn vector(&self, node: u32) -> Vector {
        let Point { header: Header { norm, range, .. }, code, row, .. } = self.point(node);
        let mut bytes: Vec<u8> =
            if self.has_codes() { code.iter().flat_map(|block| block.0.map(|byte| byte as u8)).collect() } else { row.into() };
        bytes.truncate(self.shape.vector_bytes());
        Vector { bytes, norm, range }
    }

    pub(super) fn swap_remove(&mut self, node: u32) {
        self.headers.swap_remove(node);
        if self.has_codes() { self.codes.swap_remove(node) } else { self.rows.swap_remove(node) }
    }

    pub(super) fn bytes(&self) -> usize {
        self.headers.bytes() + self.codes.bytes() + self.rows.bytes()
    }

    pub(super) fn defragment(&mut self, node: u32, should_move: ShouldMove<'_>) {
        self.headers.defragment(node, should_move);
        self.codes.defragment(node, should_move);
        self.rows.defragment(node, should_move);
    }

    #[inline(always)]
    pub(super) fn point(&self, node: u32) -> Point<'_> {
        let (code, row) = if self.has_codes() { (self.codes.row(node), &[][..]) } else { (&[][..], self.rows.row(node)) };
        Point { store: self, header: self.headers.get(node), code, row }
    }

    #[inline(always)]
    fn has_codes(&self) -> bool {
        self.shape.quantization == Quantization::Int8
    }
}

impl Space for Store {
    #[inline]
    fn probe(&self, node: u32) -> impl Probe {
        self.point(node)
    }
}

/// A vector from which the distances to a store's nodes are measured.
pub(super) struct Point<'a> {
    store: &'a Store,
    header: Header,
    code: &'a [Block],
    row: &'a [u8],
}

impl<'a> Point<'a> {
    /// The same vector, for the nodes of another store of the same shape.
    pub(super) fn towards(self, store: &'a Store) -> Point<'a> {
        Point { store, ..self }
    }

    /// The distance that clients see, from 0 to 2.
    #[inline]
    pub(super) fn cosine_distance(&self, node: u32) -> f32 {
        let Store { shape: Shape { quantization, dim }, level, .. } = *self.store;
        match quantization {
            Quantization::Float => 1.0 - dispatch!(level, _simd => float_dot(self.row, self.store.rows.row(node))),
            Quantization::Int8 => {
                let scale = (self.header.range / 127.0) * (self.store.headers.get(node).range / 127.0);
                let dot = codes::dot(level, self.code, self.store.codes.row(node)) as f32;
                if dim < FUSED_INT8_DIM_MIN { 1.0 - dot * scale } else { dot.mul_add(-scale, 1.0) }.clamp(0.0, 2.0)
            }
            Quantization::Binary => self.differing_bits(node) * 2.0 / dim as f32,
        }
    }

    #[inline(always)]
    fn scaled_dot(&self, node: u32, range: f32) -> f64 {
        let scale = f64::from(self.header.range) * f64::from(range) * (1.0 / (127.0 * 127.0));
        scale * f64::from(codes::dot(self.store.level, self.code, self.store.codes.row(node)))
    }

    #[inline(always)]
    fn differing_bits(&self, node: u32) -> f32 {
        dispatch!(self.store.level, _simd => hamming(self.row, self.store.rows.row(node))) as f32
    }
}

impl Probe for Point<'_> {
    #[inline(always)]
    fn distance(&self, node: u32) -> f32 {
        let (store, own) = (self.store, self.header);
        if store.shape.quantization == Quantization::Binary {
            return self.differing_bits(node);
        }
        let other = store.headers.get(node);
        if own.square * other.square == 0.0 {
            if own.square == other.square { 0.0 } else { IRREGULAR_DISTANCE }
        } else if store.has_codes() {
            (own.square + other.square - 2.0 * self.scaled_dot(node, other.range)).abs() as f32
        } else {
            distance::squared_l2(store.level, Element::Float32, self.row, store.rows.row(node)) as f32
        }
    }

    #[inline(always)]
    fn prefetch(&self, node: u32) {
        if self.store.has_codes() {
            prefetch(self.store.codes.row(node))
        } else {
            prefetch(self.store.rows.row(node))
        }
        if self.store.shape.quantization != Quantization::Binary {
            prefetch(&self.store.headers.row(node)[..1]);
        }
    }

    #[cold]
    fn are_duplicates(&self, a: u32, b: u32) -> bool {
        self.store.point(a).distance(b) == 0.0
    }
}

#[inline(always)]
fn hamming(a: &[u8], b: &[u8]) -> u32 {
    let mut bits = 0u32;
    for (&a, &b) in a.as_chunks().0.iter().zip(b.as_chunks().0) {
        bits = bits.wrapping_add((u64::from_le_bytes(a) ^ u64::from_le_bytes(b)).count_ones());
    }
    bits
}

/// Adds in an order that gives Redis's scores.
#[inline(always)]
fn float_dot(a: &[u8], b: &[u8]) -> f32 {
    let ((a, a_rest), (b, b_rest)) = (a.as_chunks().0.as_chunks::<FLOAT_LANES>(), b.as_chunks().0.as_chunks::<FLOAT_LANES>());
    let product = |at: usize| f32::from_le_bytes(a_rest[at]) * f32::from_le_bytes(b_rest[at]);
    if a.is_empty() && a_rest.len() >= 8 {
        return (0..4).chain(8..a_rest.len()).map(product).sum::<f32>() + (4..8).map(product).sum::<f32>();
    }
    let mut lanes = [0.0; FLOAT_LANES];
    for (a, b) in a.iter().zip(b) {
        for lane in 0..FLOAT_LANES {
            lanes[lane] = f32::from_le_bytes(a[lane]).mul_add(f32::from_le_bytes(b[lane]), lanes[lane]);
        }
    }
    (0..a_rest.len()).fold(distance::add_lanes(lanes), |sum, at| sum + product(at))
}
