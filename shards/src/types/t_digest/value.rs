//! Dunning's merging t-digest: sorted centroids, which are light at both ends and heavy in the middle.
//!
//! Redis buffers new numbers until the buffer is full, or the digest is read or saved. Its file form has no field for the buffer,
//! and the moment of merging changes the centroids, so its replicas drift from their primary. Here each write ends by merging.
//! That costs one pass over the centroids (about 60 at the default compression), and gives the digest that Redis has if a read
//! follows each write.

use crate::error::Error;
use crate::number::sort_key;
use std::f64::consts::TAU;

/// Weights are doubles, whose sums are exact up to here.
pub(crate) const OBSERVATIONS_MAX: f64 = ((1u64 << 53) - 1) as f64;

#[derive(Clone, Copy)]
pub(crate) struct Centroid {
    /// Finite.
    pub mean: f64,
    /// The number of observations: an integer of at least 1.
    pub weight: f64,
}

impl Centroid {
    /// `next` must not have a smaller mean.
    fn merged(self, next: Centroid) -> Centroid {
        let weight = self.weight + next.weight;
        Centroid { mean: within(self.mean + (next.mean - self.mean) * next.weight / weight, self, next), weight }
    }
}

#[derive(Clone)]
pub(crate) struct TDigest {
    pub compression: u32,
    /// Sorted by their means, which are within `min..=max`.
    pub centroids: Vec<Centroid>,
    /// The sum of the weights.
    pub observations: f64,
    pub min: f64,
    pub max: f64,
    /// How often centroids were merged, for TDIGEST.INFO.
    pub passes: u64,
}

impl TDigest {
    pub(crate) fn new(compression: u32) -> TDigest {
        TDigest { compression, centroids: Vec::new(), observations: 0.0, min: f64::MAX, max: f64::MIN, passes: 0 }
    }

    /// The number of centroids that Redis reserves, and the most that it loads.
    pub(crate) fn capacity(&self) -> usize {
        6 * self.compression as usize + 10
    }

    /// The digest's size at its capacity, as Redis counts it.
    pub(crate) fn reserved_bytes(&self) -> u64 {
        (80 + self.capacity() * size_of::<Centroid>()) as u64
    }

    /// Adds all of the centroids, or none.
    pub(crate) fn add(&mut self, new: &[Centroid]) -> Result<(), Error> {
        if self.observations + new.iter().map(|centroid| centroid.weight).sum::<f64>() > OBSERVATIONS_MAX {
            return Err(Error::Text("ERR T-Digest: overflow detected"));
        }
        let mut rest = new;
        while !rest.is_empty() {
            let room = self.capacity().saturating_sub(self.centroids.len() + 1);
            let (batch, later) = rest.split_at(room.clamp(1, rest.len()));
            self.insert(batch);
            self.compress();
            self.fit_capacity();
            rest = later;
        }
        if self.centroids.capacity() > 4 * self.centroids.len() {
            self.centroids.shrink_to_fit();
        }
        Ok(())
    }

    /// Sorts centroids in without merging them, behind those with the same mean.
    pub(crate) fn insert(&mut self, new: &[Centroid]) {
        for &Centroid { mean, weight } in new {
            // Unlike `f64::min`, this chooses between 0 and -0 in the same way on all machines.
            self.min = if mean < self.min { mean } else { self.min };
            self.max = if mean > self.max { mean } else { self.max };
            self.observations += weight;
        }
        if let [one] = *new {
            self.centroids.insert(self.centroids.partition_point(|old| old.mean <= one.mean), one);
        } else {
            self.centroids.extend(new);
            self.centroids.sort_by_key(|centroid| sort_key(centroid.mean));
        }
    }

    /// Merges the lightest neighbours until the centroids fit the capacity.
    ///
    /// With N observations, a pass leaves up to about 4 ln N / ln(1 + 2π ln N / compression) centroids. That exceeds the capacity
    /// only for a compression below 6, and is then at most 40.
    pub(crate) fn fit_capacity(&mut self) {
        while self.centroids.len() > self.capacity() {
            let pair_weight = |at: &usize| (self.centroids[at - 1].weight + self.centroids[*at].weight) as u64;
            let at = (1..self.centroids.len()).min_by_key(pair_weight).expect("the capacity is at least 2");
            let next = self.centroids.remove(at);
            self.centroids[at - 1] = self.centroids[at - 1].merged(next);
        }
    }

    /// Merges neighbours from left to right. A centroid at the quantile q may weigh q · (1 - q) / `scale`.
    fn compress(&mut self) {
        let total = self.observations;
        if total < 2.0 {
            return;
        }
        self.passes = self.passes.wrapping_add(1);
        let scale = f64::from(self.compression) / (TAU * total * total.ln());
        let fits = |weight: f64, quantile: f64| weight * scale <= quantile * (1.0 - quantile);
        if !fits(2.0, 0.5) {
            return;
        }
        let mut before = 0.0;
        self.centroids.dedup_by(|next, last| {
            let weight = last.weight + next.weight;
            let merges = fits(weight, before / total) && fits(weight, (before + weight) / total);
            if merges {
                *last = last.merged(*next);
            } else {
                before += last.weight;
            }
            merges
        });
    }
}

/// Repairs a computed mean of two centroids: rounding can put it outside of them, and huge numbers overflow.
pub(crate) fn within(mean: f64, left: Centroid, right: Centroid) -> f64 {
    let share = |part: Centroid| part.mean * (part.weight / (left.weight + right.weight));
    if mean.is_finite() { mean } else { share(left) + share(right) }.clamp(left.mean, right.mean)
}
