//! Reads samples in either direction, with one part decoded at a time.

use super::{Columns, Sample, Samples};
use std::borrow::Cow;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// The samples that a reader shows.
#[derive(Clone, Default)]
pub(crate) struct SampleFilter {
    pub earliest: u64,
    /// Sorted.
    pub times: Option<Arc<[u64]>>,
    pub values: Option<RangeInclusive<f64>>,
}

pub(crate) struct SampleReader<'a> {
    samples: Cow<'a, Samples>,
    filter: SampleFilter,
    /// The part that `columns` holds.
    part: Option<usize>,
    /// The times that belong to that part.
    covered: RangeInclusive<u64>,
    columns: Columns,
    /// Where the last search in `columns` has ended. The next bucket is near.
    position: usize,
    decoded: usize,
}

impl<'a> SampleReader<'a> {
    pub(crate) fn new(samples: Cow<'a, Samples>, filter: SampleFilter) -> Self {
        let filter = SampleFilter { earliest: filter.earliest.max(samples.floor), ..filter };
        SampleReader { samples, filter, part: None, covered: 0..=0, columns: Columns::default(), position: 0, decoded: 0 }
    }

    pub(crate) fn of_all(samples: &'a Samples) -> Self {
        SampleReader::new(Cow::Borrowed(samples), SampleFilter::default())
    }

    pub(crate) fn into_owned(self) -> SampleReader<'static> {
        SampleReader::new(Cow::Owned(self.samples.into_owned()), self.filter)
    }

    /// How many samples were decoded since the last call.
    pub(crate) fn take_work(&mut self) -> usize {
        std::mem::take(&mut self.decoded)
    }

    /// The times and values of one part's samples in `span`: of the first part that has any, or of the last. Takes them out of `span`.
    pub(crate) fn next_run(&mut self, span: &mut Option<[u64; 2]>, is_reverse: bool) -> Option<(&[u64], &[f64])> {
        loop {
            let [from, to] = span.filter(|[from, to]| from <= to)?;
            let next = if is_reverse { to } else { from };
            if self.part.is_none() || !self.covered.contains(&next) {
                self.load(self.samples.part_of(next));
            }
            let earliest = from.max(self.filter.earliest);
            let range = if is_reverse {
                *span = self.covered.start().checked_sub(1).map(|end| [from, end]);
                let end = self.seek(|time| time <= to);
                self.seek(|time| time < earliest)..end
            } else {
                *span = self.covered.end().checked_add(1).map(|start| [start, to]);
                self.seek(|time| time < earliest)..self.seek(|time| time <= to)
            };
            if !range.is_empty() {
                return Some((&self.columns.times[range.clone()], &self.columns.values[range]));
            }
        }
    }

    /// The first or the last sample in `span` whose value is wanted.
    pub(crate) fn find(
        &mut self,
        mut span: Option<[u64; 2]>,
        is_reverse: bool,
        is_wanted: impl Fn(&f64) -> bool,
    ) -> Option<Sample> {
        loop {
            let (times, values) = self.next_run(&mut span, is_reverse)?;
            if let Some(at) = if is_reverse { values.iter().rposition(&is_wanted) } else { values.iter().position(&is_wanted) } {
                return Some(Sample { time: times[at], value: values[at] });
            }
        }
    }

    /// The last number before a time; NaN is none.
    pub(crate) fn before(&mut self, time: u64) -> Option<Sample> {
        self.find(time.checked_sub(1).map(|to| [0, to]), true, |value| !value.is_nan())
    }

    pub(crate) fn after(&mut self, time: u64) -> Option<Sample> {
        self.find(time.checked_add(1).map(|from| [from, u64::MAX]), false, |value| !value.is_nan())
    }

    pub(crate) fn iter_from(mut self, from: u64) -> impl Iterator<Item = Sample> + use<'a> {
        let from = from.max(self.filter.earliest);
        self.load(self.samples.part_of(from));
        let mut at = self.columns.within(from, from).start;
        std::iter::from_fn(move || {
            while at == self.columns.times.len() {
                self.load(self.part.filter(|&part| part < self.samples.blocks().len())? + 1);
                at = 0;
            }
            at += 1;
            self.columns.get(at - 1)
        })
    }

    /// The number of decoded samples for which `is_before` holds: an exponential search, from the last result.
    #[inline]
    fn seek(&mut self, is_before: impl Fn(u64) -> bool) -> usize {
        let times = &self.columns.times;
        if times.last().is_none_or(|&last| is_before(last)) {
            return times.len();
        } else if !is_before(times[0]) {
            return 0;
        }
        let mut around = self.position..self.position;
        let mut step = 1;
        while around.start > 0 && !is_before(times[around.start - 1]) {
            around = around.start.saturating_sub(step)..around.start - 1;
            step *= 2;
        }
        while is_before(times[around.end]) {
            around = around.end + 1..(around.end + step).min(times.len() - 1);
            step *= 2;
        }
        self.position = around.start + times[around].partition_point(|&time| is_before(time));
        self.position
    }

    fn load(&mut self, part: usize) {
        if self.part.replace(part) == Some(part) {
            return;
        }
        let end_of = |part: usize| Some(self.samples.blocks().get(part)?.span()[1]);
        self.covered = part.checked_sub(1).and_then(end_of).map_or(0, |end| end + 1)..=end_of(part).unwrap_or(u64::MAX);
        self.position = 0;
        self.samples.unpack(part, &mut self.columns);
        self.decoded += self.columns.times.len();
        let SampleFilter { times, values, .. } = &self.filter;
        if times.is_some() || values.is_some() {
            let all = std::mem::take(&mut self.columns);
            let passing = all.iter().filter(|sample| values.as_ref().is_none_or(|values| values.contains(&sample.value)));
            let passing = passing.filter(|sample| times.as_ref().is_none_or(|times| times.binary_search(&sample.time).is_ok()));
            passing.for_each(|sample| self.columns.push(sample));
        }
    }
}
