//! A compaction rule within its source: the open bucket, and what a change of the source means for the destination.

use super::aggregate::{Accumulator, Buckets, Moments, Partial};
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
    /// The open bucket without the newest sample, which a counter replaces again and again.
    /// `None` unless the accumulator is known to have all of the bucket's samples. It saves time, and changes no result.
    before_last: Option<Accumulator>,
}

/// A change of samples.
#[derive(Clone, Copy)]
pub(super) enum Edit {
    Set(Sample),
    /// The first and the last time.
    Remove([u64; 2]),
}

impl Rule {
    pub(super) fn new(destination: Partner, buckets: Buckets, start: u64, accumulator: Accumulator) -> Rule {
        Rule { destination, buckets, start, accumulator, before_last: None }
    }

    pub(super) fn open_bucket(&self, samples: &Samples) -> Option<Sample> {
        let value = match self.accumulator.state {
            Partial::Moments(moments) if moments.cancels() => self.recount(moments, samples),
            _ => self.accumulator.result(),
        };
        Some(Sample { time: self.start, value: value? })
    }

    /// Whether a sample at `time` may change the destination. `newest`: the time of the source's last sample.
    pub(super) fn may_output(&self, time: u64, newest: u64) -> bool {
        let closes = self.accumulator.has_samples && self.start != self.buckets.around(time)[0];
        closes || time < newest || (time == newest && self.is_weighted())
    }

    /// A time before which the rule reads no sample again, after the start of the retention has moved from `former` to `earliest`.
    /// A late sample makes a rule read its whole bucket.
    pub(super) fn first_needed(&self, samples: &Samples, former: u64, earliest: u64) -> u64 {
        let [start, _] = self.buckets.around(earliest);
        if !self.is_weighted() {
            start
        } else if former < start {
            // The line begins at the sample before the bucket. Finding that decodes a block, so it is done once for a bucket.
            SampleReader::of_all(samples).before(start).map_or(start, |previous| previous.time)
        } else {
            0
        }
    }

    /// Takes the newest sample. `earlier`: the time of the one before it. Returns the bucket that this closes.
    pub(super) fn append(&mut self, samples: &Samples, sample: Sample, earlier: Option<u64>) -> Option<Sample> {
        let [start, _] = self.buckets.around(sample.time);
        let mut closed = None;
        if start != self.start || !self.accumulator.has_samples {
            self.accumulator.end(self.buckets.around(self.start)[1].saturating_add(1), sample);
            closed = self.open_bucket(samples);
            self.accumulator.begin(start, self.accumulator.previous());
            self.start = start;
            let reads_no_other = !self.is_weighted() && earlier.is_none_or(|earlier| earlier < start);
            self.before_last = reads_no_other.then(|| self.accumulator.clone());
        } else if let Some(before_last) = &mut self.before_last {
            *before_last = self.accumulator.clone();
        }
        self.accumulator.add(sample);
        closed
    }

    /// The destination's changes after a late sample at a time that had none. The retention begins at `earliest`.
    pub(super) fn after_insert(&mut self, samples: &Samples, sample: Sample, earliest: u64) -> Vec<Edit> {
        // A series from a file may lack the samples before the retention that its open bucket has counted.
        let is_open = self.accumulator.has_samples && self.buckets.around(sample.time)[0] == self.start;
        if is_open && self.start < earliest && !self.accumulator.needs_order() {
            self.accumulator.add(sample);
            self.before_last = None;
            return Vec::new();
        }
        self.after_upsert(samples, sample.time, earliest)
    }

    /// The destination's changes after a late or a replaced sample. The retention begins at `earliest`.
    pub(super) fn after_upsert(&mut self, samples: &Samples, time: u64, earliest: u64) -> Vec<Edit> {
        if let Some(last) = samples.last().filter(|last| last.time == time)
            && let Some(before_last) = self.before_last.as_ref().filter(|before| before.has_samples)
        {
            self.accumulator = before_last.clone();
            self.accumulator.add(last);
            return Vec::new();
        }
        let times = [time].into_iter().chain(self.neighbours(samples, [time; 2], earliest));
        times.filter_map(|time| self.revise(samples, time)).collect()
    }

    /// The destination's changes after the samples from `from` to `to` were removed.
    pub(super) fn after_removal(&mut self, samples: &Samples, [from, to]: [u64; 2], earliest: u64) -> Vec<Edit> {
        // The bucket of the newest remaining sample is open again.
        let newest = samples.last().map(|last| last.time);
        let ends = [from, to].map(|time| newest.map_or(time, |newest| time.min(newest)));
        let removal = Edit::Remove([self.buckets.around(ends[0])[0], self.buckets.around(to)[0]]);
        let times = ends.into_iter().chain(self.neighbours(samples, ends, earliest));
        [removal].into_iter().chain(times.filter_map(|time| self.revise(samples, time))).collect()
    }

    fn is_weighted(&self) -> bool {
        self.accumulator.aggregator == Aggregator::Twa
    }

    /// A time of each other bucket whose line ends at a sample from `from` to `to`.
    fn neighbours(&self, samples: &Samples, [from, to]: [u64; 2], earliest: u64) -> Vec<u64> {
        if !self.is_weighted() {
            return Vec::new();
        }
        let mut reader = SampleReader::of_all(samples);
        let [kept, _] = self.buckets.around(earliest);
        let before = reader.before(from).filter(|before| (kept..self.buckets.around(from)[0]).contains(&before.time));
        let after = reader.after(to).filter(|after| after.time > self.buckets.around(to)[1]);
        before.into_iter().chain(after).map(|sample| sample.time).collect()
    }

    /// Computes the bucket of a time again. Returns the destination's change, unless the bucket is open.
    fn revise(&mut self, samples: &Samples, time: u64) -> Option<Edit> {
        let [start, last] = self.buckets.around(time);
        let mut reader = SampleReader::of_all(samples);
        let previous = if self.is_weighted() { reader.before(start) } else { None };
        let mut accumulator = self.accumulator.clone();
        accumulator.begin(start, previous);
        let newest = samples.last().filter(|newest| (start..=last).contains(&newest.time));
        let mut rest = newest.map_or(Some(last), |newest| newest.time.checked_sub(1)).map(|to| [start, to]);
        rest.take_if(|[from, to]| from > to);
        while let Some((times, values)) = reader.next_run(&mut rest, false) {
            accumulator.extend(times.iter().zip(values).map(|(&time, &value)| Sample { time, value }));
        }
        if samples.last().is_none_or(|newest| newest.time <= last) {
            self.before_last = newest.map(|_| accumulator.clone());
            accumulator.extend(newest.into_iter());
            self.start = start;
            self.accumulator = accumulator;
            return None;
        }
        if let Some(next) = self.is_weighted().then(|| reader.after(last)).flatten() {
            accumulator.end(last + 1, next);
        }
        Some(accumulator.result().map_or(Edit::Remove([start; 2]), |value| Edit::Set(Sample { time: start, value })))
    }

    /// The open bucket's variance or deviation, from its samples: a rule that was loaded has only Redis's sums, and must give the same.
    fn recount(&self, moments: Moments, samples: &Samples) -> Option<f64> {
        let mut accumulator = Accumulator::new(self.accumulator.aggregator);
        let mut reader = SampleReader::of_all(samples);
        let mut rest = Some(self.buckets.around(self.start));
        // A rule that was made within the bucket has counted only its last samples.
        let mut missing = moments.count;
        while missing > 0
            && let Some((times, values)) = reader.next_run(&mut rest, true)
        {
            for (&time, &value) in times.iter().zip(values).rev().filter(|(_, value)| !value.is_nan()).take(missing as usize) {
                accumulator.add(Sample { time, value });
                missing -= 1;
            }
        }
        if missing > 0 {
            accumulator.has_samples = self.accumulator.has_samples;
            accumulator.state = Partial::Moments(Moments::of_sums(moments.sum, moments.squares, moments.count));
        }
        accumulator.result()
    }
}
