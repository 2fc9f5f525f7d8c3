//! A compaction rule within its source: the open bucket, and what a change of the source means for the destination.

use super::aggregate::{Accumulator, Buckets};
use super::samples::{Sample, SampleReader, Samples};
use crate::keyspace::links::Link;
use crate::series_settings::Aggregator;

/// The key at the other end of a rule. The rule holds only while both ends name each other, so deleting a key changes no other.
#[derive(Clone)]
pub(super) struct Partner {
    pub key: Box<[u8]>,
    /// `None` until the series is stored.
    pub link: Option<Link>,
}

#[derive(Clone)]
pub(super) struct Rule {
    pub destination: Partner,
    pub buckets: Buckets,
    /// The start of the accumulator's bucket, while that has samples.
    pub start: u64,
    pub accumulator: Accumulator,
}

/// A change of samples.
#[derive(Clone, Copy)]
pub(super) enum Edit {
    Set(Sample),
    /// The first and the last time.
    Remove([u64; 2]),
}

impl Rule {
    pub(super) fn open_bucket(&self) -> Option<Sample> {
        Some(Sample { time: self.start, value: self.accumulator.result()? })
    }

    /// Takes the newest sample. Returns the bucket that this closes.
    pub(super) fn append(&mut self, sample: Sample) -> Option<Sample> {
        let [start, _] = self.buckets.around(sample.time);
        let mut closed = None;
        if start != self.start || !self.accumulator.has_samples {
            self.accumulator.end(self.buckets.around(self.start)[1].saturating_add(1), sample);
            closed = self.open_bucket();
            self.accumulator.begin(start, self.accumulator.previous());
            self.start = start;
        }
        self.accumulator.add(sample);
        closed
    }

    /// Computes the bucket of a time again. Returns the destination's change, unless the bucket is open.
    pub(super) fn revise(&mut self, samples: &Samples, time: u64) -> Option<Edit> {
        let [start, last] = self.buckets.around(time);
        let is_weighted = self.accumulator.aggregator == Aggregator::Twa;
        let mut reader = SampleReader::of_all(samples);
        let mut accumulator = self.accumulator.clone();
        accumulator.begin(start, if is_weighted { reader.before(start) } else { None });
        let mut rest = Some([start, last]);
        while let Some((times, values)) = reader.next_run(&mut rest, false) {
            accumulator.extend(times.iter().zip(values).map(|(&time, &value)| Sample { time, value }));
        }
        if samples.last().is_none_or(|newest| newest.time <= last) {
            self.start = start;
            self.accumulator = accumulator;
            return None;
        }
        is_weighted.then(|| reader.after(last)).flatten().into_iter().for_each(|next| accumulator.end(last + 1, next));
        Some(accumulator.result().map_or(Edit::Remove([start; 2]), |value| Edit::Set(Sample { time: start, value })))
    }

    /// The destination's changes after the samples from `from` to `to` were removed.
    pub(super) fn after_removal(&mut self, samples: &Samples, [from, to]: [u64; 2]) -> impl Iterator<Item = Edit> + use<> {
        // The bucket of the newest remaining sample is open again.
        let newest = samples.last().map(|last| last.time);
        let ends = [from, to].map(|time| newest.map_or(time, |newest| time.min(newest)));
        let removal = Edit::Remove([self.buckets.around(ends[0])[0], self.buckets.around(to)[0]]);
        [removal].into_iter().chain(ends.map(|time| self.revise(samples, time)).into_iter().flatten())
    }
}
