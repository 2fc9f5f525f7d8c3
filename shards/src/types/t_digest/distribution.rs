//! The estimates of a t-digest.
//!
//! The observations are laid out in order, each one unit wide, and a *position* counts units from the left. A centroid of one
//! observation is exact, and gives its value to its whole unit. A heavier one has its mean at its centre. Between these points,
//! and towards the minimum and the maximum, values are interpolated. The order of operations gives Redis's rounding.

use super::value::{Centroid, TDigest, within};
use smallvec::SmallVec;

/// Takes one pass over the centroids to build. An estimate then takes a binary search.
pub(crate) struct Distribution<'a> {
    digest: &'a TDigest,
    /// The position of each centroid's centre.
    centres: SmallVec<f64, 128>,
}

/// A point from which values are interpolated.
struct Point {
    position: f64,
    value: f64,
}

impl<'a> Distribution<'a> {
    /// `None`: the digest is empty.
    pub(crate) fn of(digest: &'a TDigest) -> Option<Self> {
        let mut end = 0.0;
        let centres = digest.centroids.iter().map(|centroid| {
            end += centroid.weight;
            end - centroid.weight / 2.0
        });
        (!digest.centroids.is_empty()).then(|| Distribution { digest, centres: centres.collect() })
    }

    pub(crate) fn is_single(&self) -> bool {
        self.digest.observations == 1.0
    }

    /// The value below which this fraction of the observations lies.
    pub(crate) fn quantile(&self, fraction: f64) -> f64 {
        let position = fraction * self.digest.observations;
        if position < 1.0 {
            return self.digest.min;
        }
        if position > self.digest.observations - 1.0 {
            return self.digest.max;
        }
        let (left, right) = self.gap_before(self.centres.partition_point(|centre| *centre <= position));
        if position >= right.position {
            return right.value;
        }
        if position < left.position {
            return left.value;
        }
        let low = Centroid { mean: left.value, weight: right.position - position };
        let high = Centroid { mean: right.value, weight: position - left.position };
        within((low.mean * low.weight + high.mean * high.weight) / (low.weight + high.weight), low, high)
    }

    /// The fraction of the observations that are smaller than `value`, plus half of those that equal it.
    pub(crate) fn cdf(&self, value: f64) -> f64 {
        let &TDigest { ref centroids, observations, min, max, .. } = self.digest;
        if value < min || value > max {
            return f64::from(value > max);
        }
        let first = centroids.partition_point(|centroid| centroid.mean < value);
        let end = centroids.partition_point(|centroid| centroid.mean <= value);
        if value == max && first + 1 >= centroids.len() {
            return 1.0 - 0.5 / observations;
        }
        if first < end {
            return self.start(first).midpoint(self.start(end)) / observations;
        }
        let (left, right) = self.gap_before(first);
        let width = right.position - left.position;
        let mut offset = width * (value - left.value) / (right.value - left.value);
        if !(width * (right.value - left.value)).is_finite() {
            offset = width * (value.midpoint(-left.value) / right.value.midpoint(-left.value));
        }
        (left.position + offset) / observations
    }

    /// The number of observations below `value`, as in [`Self::cdf`] and with a half rounded down; -1 below the minimum.
    pub(crate) fn rank(&self, value: f64) -> i64 {
        if value < self.digest.min { -1 } else { (self.cdf(value) * self.digest.observations - 0.5).ceil() as i64 }
    }

    /// As [`Self::rank`], from the maximum down.
    pub(crate) fn reverse_rank(&self, value: f64) -> i64 {
        let total = self.digest.observations;
        if value > self.digest.max { -1 } else { (total - (self.cdf(value) * total).round()) as i64 }
    }

    /// The value with this rank; an infinity if there is no such rank.
    pub(crate) fn by_rank(&self, rank: f64) -> f64 {
        let total = self.digest.observations;
        if rank >= total { f64::INFINITY } else { self.quantile(rank / total) }
    }

    /// As [`Self::by_rank`], from the maximum down.
    pub(crate) fn by_reverse_rank(&self, rank: f64) -> f64 {
        match self.digest.observations {
            _ if rank == 0.0 => self.digest.max,
            total if rank >= total => f64::NEG_INFINITY,
            total => self.by_rank(total - 1.0 - rank),
        }
    }

    /// The mean of the observations between two quantiles.
    pub(crate) fn trimmed_mean(&self, low: f64, high: f64) -> f64 {
        let (from, to) = ((low * self.digest.observations).floor(), (high * self.digest.observations).ceil());
        let parts = self.digest.centroids.iter().enumerate().map(|(at, centroid)| {
            let weight = centroid.weight.min(self.start(at + 1) - from).min(to - self.start(at)).max(0.0);
            Centroid { weight, ..*centroid }
        });
        let (sum, count) =
            parts.clone().fold((0.0, 0.0), |(sum, count), part| (sum + part.mean * part.weight, count + part.weight));
        if f64::is_finite(sum) {
            return sum / count;
        }
        parts.map(|part| part.mean * (part.weight / count)).sum::<f64>().clamp(self.digest.min, self.digest.max)
    }

    /// The position at which a centroid begins. `index` may be the number of centroids.
    fn start(&self, index: usize) -> f64 {
        self.digest.centroids.get(index).map_or(self.digest.observations, |centroid| self.centres[index] - centroid.weight / 2.0)
    }

    /// The ends of the stretch between a centroid and the one before it. `index` may be the number of centroids.
    fn gap_before(&self, index: usize) -> (Point, Point) {
        let edge = |index: usize, side: f64| {
            let centroid = self.digest.centroids.get(index)?;
            Some(Point { position: self.centres[index] + if centroid.weight == 1.0 { side } else { 0.0 }, value: centroid.mean })
        };
        let left =
            index.checked_sub(1).and_then(|index| edge(index, 0.5)).unwrap_or(Point { position: 0.0, value: self.digest.min });
        (left, edge(index, -0.5).unwrap_or(Point { position: self.digest.observations, value: self.digest.max }))
    }
}
