//! Buckets of time, and the aggregation of the samples in one. The sums have Redis's order and form, and so its last digits.
//! Only a variance that these sums would lose to cancellation is computed otherwise.

use super::samples::Sample;
use crate::series_settings::Aggregator;

/// The sums of the values give a variance down to this part of the squared mean with about ten right digits.
const RELATIVE_VARIANCE_MIN: f64 = 1e-6;

#[derive(Clone, Copy)]
pub(super) struct Buckets {
    /// From 1 to `i64::MAX`.
    pub duration: u64,
    pub alignment: u64,
}

impl Buckets {
    /// The first and the last time of the bucket that holds `time`. No bucket begins before 0.
    pub(super) fn around(self, time: u64) -> [u64; 2] {
        let offset = match time.checked_sub(self.alignment) {
            Some(since) => since % self.duration,
            None => self.duration - 1 - (self.alignment - time - 1) % self.duration,
        };
        [time.saturating_sub(offset), time.saturating_add(self.duration - 1 - offset)]
    }
}

#[derive(Clone)]
pub struct Accumulator {
    pub(super) aggregator: Aggregator,
    /// Whether the aggregator has counted any sample.
    pub(super) has_samples: bool,
    pub(super) state: Partial,
}

#[derive(Clone)]
pub(super) enum Partial {
    Extremes {
        min: f64,
        max: f64,
    },
    /// A sum, a count, or the first or last value.
    Single(f64),
    /// `total` is the sum, or the mean once the sum has overflowed.
    Mean {
        total: f64,
        count: f64,
        has_overflowed: bool,
    },
    Moments(Moments),
    Area(Area),
}

#[derive(Clone, Copy, Default)]
pub(super) struct Moments {
    pub sum: f64,
    pub squares: f64,
    pub count: u64,
    /// The same sums for the distances from the first value. Files do not have them.
    origin: f64,
    shifted_sum: f64,
    shifted_squares: f64,
}

/// The integral of the line through the samples.
#[derive(Clone, Default)]
pub(super) struct Area {
    pub sum: f64,
    /// The newest sample, which may be before the bucket.
    pub previous: Option<Sample>,
    /// The times that the sum covers.
    pub from: u64,
    pub to: u64,
}

impl Accumulator {
    pub fn new(aggregator: Aggregator) -> Accumulator {
        use Aggregator::*;
        let state = match aggregator {
            Min | Max | Range => Partial::Extremes { min: f64::MAX, max: f64::MIN },
            Sum | Count | CountNan | CountAll | First | Last => Partial::Single(0.0),
            Avg => Partial::Mean { total: 0.0, count: 0.0, has_overflowed: false },
            StdP | StdS | VarP | VarS => Partial::Moments(Moments::default()),
            Twa => Partial::Area(Area::default()),
        };
        Accumulator { aggregator, has_samples: false, state }
    }

    /// Begins a bucket at `start`. Only the time-weighted average uses the arguments.
    pub(super) fn begin(&mut self, start: u64, previous: Option<Sample>) {
        *self = Accumulator::new(self.aggregator);
        if let Partial::Area(area) = &mut self.state {
            *area = Area { sum: 0.0, previous, from: start, to: start };
        }
    }

    pub(super) fn previous(&self) -> Option<Sample> {
        if let Partial::Area(area) = &self.state { area.previous } else { None }
    }

    pub fn add(&mut self, sample: Sample) {
        self.extend(std::iter::once(sample));
    }

    /// Whether the samples have to come in the order of their times.
    pub(super) fn needs_order(&self) -> bool {
        matches!(self.aggregator, Aggregator::First | Aggregator::Last | Aggregator::Twa)
    }

    #[inline]
    pub(super) fn extend(&mut self, samples: impl DoubleEndedIterator<Item = Sample> + Clone) {
        let numbers = samples.clone().filter(|sample| !sample.value.is_nan());
        let mut values = numbers.clone().map(|sample| sample.value);
        let had_samples = self.has_samples;
        self.has_samples |= values.clone().next().is_some();
        match (&mut self.state, self.aggregator) {
            (Partial::Extremes { min, max }, _) => {
                [*min, *max] = values.fold([*min, *max], |[min, max], value| {
                    [if value < min { value } else { min }, if value > max { value } else { max }]
                });
            }
            (Partial::Single(sum), Aggregator::Sum) => *sum = values.fold(*sum, |sum, value| sum + value),
            (Partial::Single(first), Aggregator::First) => *first = values.next().filter(|_| !had_samples).unwrap_or(*first),
            (Partial::Single(last), Aggregator::Last) => *last = values.next_back().unwrap_or(*last),
            (Partial::Single(count), Aggregator::Count) => *count += values.count() as f64,
            (Partial::Single(count), which) => {
                *count += samples.filter(|sample| which == Aggregator::CountAll || sample.value.is_nan()).count() as f64;
                self.has_samples = *count > 0.0;
            }
            (Partial::Mean { total, count, has_overflowed }, _) => {
                let (sum, added) = values.clone().fold((*total, 0u32), |(sum, added), value| (sum + value, added + 1));
                if sum.is_finite() && !*has_overflowed {
                    *total = sum;
                    *count += f64::from(added);
                    return;
                }
                for value in values {
                    let earlier = if std::mem::replace(has_overflowed, true) { *count } else { 1.0 };
                    *count += 1.0;
                    *total = *total * (earlier / *count) + value / *count;
                }
            }
            (Partial::Moments(moments), _) => *moments = values.fold(*moments, Moments::with),
            (Partial::Area(area), _) => numbers.for_each(|sample| area.add(sample)),
        }
    }

    /// Extends a time-weighted average up to `end`, towards the first sample behind the bucket.
    pub(super) fn end(&mut self, end: u64, next: Sample) {
        if let Partial::Area(area) = &mut self.state
            && let Some(previous) = area.previous.filter(|_| !next.value.is_nan())
        {
            area.sum += (previous.value + interpolate(previous, next, end)) * end.saturating_sub(area.to) as f64 / 2.0;
            area.to = end;
        }
    }

    /// `None` without samples.
    pub fn result(&self) -> Option<f64> {
        use Aggregator::*;
        self.has_samples.then(|| match (&self.state, self.aggregator) {
            (&Partial::Extremes { min, .. }, Min) => min,
            (&Partial::Extremes { max, .. }, Max) => max,
            (&Partial::Extremes { min, max }, _) => max - min,
            (&Partial::Single(value), _) | (&Partial::Mean { total: value, has_overflowed: true, .. }, _) => value,
            (&Partial::Mean { total, count, .. }, _) => total / count,
            (&Partial::Moments(Moments { count: ..=1, .. }), _) => 0.0,
            (&Partial::Moments(moments), which) => {
                let count = moments.count as f64;
                let population = moments.variance();
                let variance = if matches!(which, StdS | VarS) { population * count / (count - 1.0) } else { population };
                if matches!(which, StdP | StdS) { variance.sqrt() } else { variance }
            }
            (Partial::Area(area), _) if area.from >= area.to => area.previous.map_or(f64::NAN, |only| only.value),
            (Partial::Area(area), _) => area.sum / (area.to - area.from) as f64,
        })
    }
}

impl Moments {
    pub(super) fn of_sums(sum: f64, squares: f64, count: u64) -> Moments {
        Moments { sum, squares, count, origin: 0.0, shifted_sum: sum, shifted_squares: squares }
    }

    #[inline]
    fn with(self, value: f64) -> Moments {
        let origin = if self.count == 0 { value } else { self.origin };
        let distance = value - origin;
        Moments {
            sum: self.sum + value,
            squares: self.squares + value * value,
            count: self.count.wrapping_add(1),
            origin,
            shifted_sum: self.shifted_sum + distance,
            shifted_squares: self.shifted_squares + distance * distance,
        }
    }

    /// Whether the values lie so close together that only the shifted sums have their variance.
    pub(super) fn cancels(self) -> bool {
        self.variance_of(self.sum, self.squares) < RELATIVE_VARIANCE_MIN * (self.sum / self.count as f64).powi(2)
    }

    fn variance(self) -> f64 {
        match self.cancels() {
            true => self.variance_of(self.shifted_sum, self.shifted_squares),
            false => self.variance_of(self.sum, self.squares),
        }
    }

    fn variance_of(self, sum: f64, squares: f64) -> f64 {
        let count = self.count as f64;
        ((squares - 2.0 * sum * sum / count + (sum / count).powi(2) * count) / count).clamp(0.0, f64::INFINITY)
    }
}

impl Area {
    fn add(&mut self, sample: Sample) {
        match self.previous.replace(sample) {
            None => self.from = sample.time,
            Some(previous) => {
                let at_start = if previous.time < self.to { interpolate(previous, sample, self.to) } else { previous.value };
                self.sum += (at_start + sample.value) * sample.time.saturating_sub(self.to) as f64 / 2.0;
            }
        }
        self.to = sample.time;
    }
}

pub(super) fn interpolate(before: Sample, after: Sample, time: u64) -> f64 {
    let since = |time: u64| time.saturating_sub(before.time) as f64;
    before.value + since(time) * (after.value - before.value) / since(after.time)
}
