//! The best hits so far.
//!
//! The standard heap cannot be used: the order of ties is a closure that lives for one slice, and changes when documents go.

use std::cmp::Ordering;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Hit {
    pub id: u32,
    /// A NaN is positive, so `total_cmp` puts it last.
    pub distance: f64,
}

impl Hit {
    pub(super) fn is_before(self, other: Hit, order: &dyn Fn(u32, u32) -> Ordering) -> bool {
        self.distance.total_cmp(&other.distance).then_with(|| order(self.id, other.id)).is_lt()
    }
}

pub(super) struct Best {
    pub(super) capacity: usize,
    /// A binary heap with the worst hit first.
    pub(super) hits: Vec<Hit>,
}

impl Best {
    pub(super) fn new(capacity: usize) -> Best {
        Best { capacity, hits: Vec::new() }
    }

    /// The hit that a new one must beat; `None` while there is room.
    pub(super) fn threshold(&self) -> Option<Hit> {
        self.hits.first().copied().filter(|_| self.hits.len() == self.capacity)
    }

    pub(super) fn admits(&self, hit: Hit, order: &dyn Fn(u32, u32) -> Ordering) -> bool {
        self.threshold().is_none_or(|worst| hit.is_before(worst, order))
    }

    /// Adds an admitted hit, in place of the worst if there is no room.
    pub(super) fn push(&mut self, hit: Hit, order: &dyn Fn(u32, u32) -> Ordering) {
        let hits = &mut self.hits;
        let mut hole = 0;
        if hits.len() < self.capacity {
            hole = hits.len();
            hits.push(hit);
            while hole > 0 && hits[(hole - 1) / 2].is_before(hit, order) {
                hits[hole] = hits[(hole - 1) / 2];
                hole = (hole - 1) / 2;
            }
        } else {
            while let Some(&left) = hits.get(2 * hole + 1) {
                let worse = 2 * hole + 1 + usize::from(hits.get(2 * hole + 2).is_some_and(|&right| left.is_before(right, order)));
                if !hit.is_before(hits[worse], order) {
                    break;
                }
                hits[hole] = hits[worse];
                hole = worse;
            }
        }
        hits[hole] = hit;
    }
}
