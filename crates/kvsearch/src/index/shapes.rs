//! The index of a GEOSHAPE field: bounding boxes by their size, and then along a Z-order curve through their lower corners.
//!
//! A box of a given size can overlap a query only if its corner is in a window around it. The curve leaves and enters that window,
//! so a scan halves the window wherever it finds itself outside. Unlike a walk in an R-tree, a scan can resume after any write.

use super::column::Column;
use crate::budget::Budget;
use crate::shape::{Bounds, Point, Shape};
use kvshard::value::bptree::BPlusTree;

/// The bits of one coordinate in a position on the curve.
const EVEN_BITS: u64 = 0x5555_5555_5555_5555;
/// How many entries a step reads, and its estimated nanoseconds.
const STEP_ENTRIES: usize = 16;
const STEP_NANOS: usize = 400;
const FRACTION_BITS: u32 = f64::MANTISSA_DIGITS - 1;
const INFINITE_LEVEL: u16 = (f64::INFINITY.to_bits() >> FRACTION_BITS) as u16;

#[derive(Default)]
pub struct Shapes {
    shapes: Column<Shape>,
    order: BPlusTree<Entry>,
    polygon_bytes: usize,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    /// The biased exponent of a power of two above both sides.
    level: u16,
    position: u64,
    id: u32,
}

/// The search for the shapes whose boxes may overlap `bounds`.
pub struct ShapeScan {
    bounds: Bounds,
    /// The entries before this one are done.
    next: Entry,
    /// The lower and upper corners of what is left on this level; the first on the curve is last.
    windows: Vec<[u64; 2]>,
}

impl Shapes {
    pub fn get(&self, id: u32) -> Option<&Shape> {
        self.shapes.get(id)
    }

    pub fn bytes(&self) -> usize {
        self.shapes.bytes() + self.order.bytes() + self.polygon_bytes
    }

    /// Returns the estimated nanoseconds.
    pub(super) fn set(&mut self, id: u32, shape: Option<Shape>) -> usize {
        if let Some(old) = self.shapes.replace(id, shape) {
            let entry = Entry::of(id, old.bounds());
            self.order.remove_by(|other| other.cmp(&entry));
            self.polygon_bytes -= old.bytes();
        }
        let Some(new) = self.shapes.get(id) else { return STEP_NANOS };
        self.order.insert(Entry::of(id, new.bounds()), Entry::cmp);
        self.polygon_bytes += new.bytes();
        STEP_NANOS + 50 * new.bytes()
    }

    pub(super) fn free_some(&mut self) -> bool {
        self.shapes.free_some() && self.order.free_some(64)
    }

    fn starting_at(&self, first: Entry) -> impl Iterator<Item = Entry> {
        self.order.range(self.order.partition_point(|entry| *entry < first)..self.order.len())
    }
}

impl Entry {
    fn of(id: u32, Bounds { min, max }: Bounds) -> Entry {
        let side = (max.x - min.x).max(max.y - min.y).abs();
        Entry { level: ((side.to_bits() >> FRACTION_BITS) as u16 + 1).min(INFINITE_LEVEL), position: position(min), id }
    }
}

impl ShapeScan {
    pub fn new(bounds: Bounds) -> ShapeScan {
        ShapeScan { bounds, next: Entry::default(), windows: Vec::new() }
    }

    /// Appends ids for one slice, and returns whether the scan has ended.
    pub fn run(&mut self, shapes: &Shapes, ids: &mut Vec<u32>, budget: &mut Budget) -> bool {
        while !budget.is_spent() {
            budget.spend(STEP_NANOS);
            if let Some(window) = self.windows.pop() {
                self.read(shapes, window, ids);
                continue;
            }
            let Some(first) = shapes.starting_at(Entry { level: self.next.level + 1, ..Entry::default() }).next() else {
                return true;
            };
            let side = f64::from_bits(u64::from(first.level) << FRACTION_BITS);
            let Bounds { min, max } = self.bounds;
            self.windows.push([Point { x: min.x - side, y: min.y - side }, max].map(position));
            self.next = first;
        }
        false
    }

    fn read(&mut self, shapes: &Shapes, [low, high]: [u64; 2], ids: &mut Vec<u32>) {
        let first = self.next.max(Entry { position: low, id: 0, ..self.next });
        let is_inside = |entry: &Entry| {
            [EVEN_BITS, !EVEN_BITS].iter().all(|bits| (low & bits..=high & bits).contains(&(entry.position & bits)))
        };
        let mut entries =
            shapes.starting_at(first).take_while(|entry| entry.level == first.level && entry.position <= high).fuse();
        ids.extend(entries.by_ref().take(STEP_ENTRIES).filter(is_inside).map(|entry| entry.id));
        let Some(next) = entries.next() else { return };
        self.next = next;
        if is_inside(&next) {
            return self.windows.push([low, high]);
        }
        let bit = 1 << (low ^ high).ilog2();
        let below = (bit - 1) & if bit & EVEN_BITS == 0 { !EVEN_BITS } else { EVEN_BITS };
        self.windows.extend([[low & !below | bit, high], [low, high & !bit | below]]);
    }
}

/// Interleaves the bits of the coordinates in single precision, which are flipped so that they have the order of the numbers.
fn position(point: Point) -> u64 {
    let [x, y] = [point.x, point.y]
        .map(|number| (number as f32 + 0.0).to_bits())
        .map(|bits| u64::from(if bits >> 31 == 0 { bits | 1 << 31 } else { !bits }));
    (0..32).map(|at| ((x >> at & 1) << 1 | y >> at & 1) << (2 * at)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::CoordinateSystem;
    use kvshard::random::Random;

    #[test]
    fn a_scan_finds_every_overlapping_box_and_few_others() {
        let mut random = Random::new(1);
        let mut shape = || {
            let [x, y] = [(); 2].map(|()| random.below(4000) as f64 / 4.0 - 500.0);
            let text = match [0.0, 0.25, 3.0, 32.0][random.below(4) as usize] {
                0.0 => format!("POINT({x} {y})"),
                side => format!("POLYGON(({x} {y},{} {y},{x} {},{x} {y}))", x + side, y + side),
            };
            Shape::parse(text.as_bytes(), CoordinateSystem::Flat).unwrap()
        };
        let mut shapes = Shapes::default();
        (0..30_000).for_each(|id| _ = shapes.set(id % 20_000, Some(shape())));
        for bounds in (0..100).map(|id| shapes.get(id).unwrap().bounds()) {
            let mut scan = ShapeScan::new(bounds);
            let mut ids = Vec::new();
            let steps = (0..).position(|_| scan.run(&shapes, &mut ids, &mut Budget(1))).unwrap();
            assert!((0..20_000).all(|id| !shapes.get(id).unwrap().bounds().overlaps(&bounds) || ids.contains(&id)));
            assert!(ids.len() < 200 && steps < 250, "{} ids in {steps} steps", ids.len());
        }
    }
}
