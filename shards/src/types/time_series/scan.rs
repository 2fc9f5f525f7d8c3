//! The rows of a range: samples or buckets, in either direction, a few at a time.

use super::aggregate::{Accumulator, Buckets, interpolate};
use super::samples::{Sample, SampleFilter, SampleReader};
use super::value::Series;
use crate::error::Error;
use crate::series_settings::Aggregator;
use std::borrow::Cow;

/// With EMPTY two samples can ask for any number of values. This allows a year of buckets of ten seconds.
const EMPTY_VALUES_MAX: u64 = 4_000_000;

#[derive(Clone)]
pub struct RangeQuery {
    pub(super) span: [u64; 2],
    pub(super) filter: SampleFilter,
    pub(super) aggregation: Option<Aggregation>,
    pub is_reverse: bool,
    /// LATEST: with the open bucket of the rule that writes the series.
    pub has_latest: bool,
    pub rows_max: usize,
}

#[derive(Clone)]
pub(super) struct Aggregation {
    /// A list for each key.
    pub aggregators: Vec<Vec<Aggregator>>,
    pub buckets: Buckets,
    /// What is added to a bucket's start in replies.
    pub offset: u64,
    pub has_empty: bool,
}

impl RangeQuery {
    /// Those of the command's key with this number.
    pub fn aggregators(&self, key: usize) -> &[Aggregator] {
        self.aggregation.as_ref().map_or(&[], |aggregation| &aggregation.aggregators[key])
    }
}

pub struct RangeScan<'a> {
    reader: SampleReader<'a>,
    /// The times that are still to be read.
    rest: Option<[u64; 2]>,
    rows_left: usize,
    accumulators: Vec<Accumulator>,
    /// The numbers on both sides of the last time that was looked up. Many buckets may lie between them.
    gap: Option<[Option<Sample>; 2]>,
    /// What `last` gives for empty buckets before the range's first number. As in Redis, it is from before the first bucket.
    carried: Option<Sample>,
    /// The values of one bucket.
    row: Vec<f64>,
}

impl<'a> RangeScan<'a> {
    /// For the command's key with the number `key`. `latest`: see [`Series::open_bucket`].
    pub fn new(series: &'a Series, latest: Option<Sample>, query: &RangeQuery, key: usize) -> Result<Self, Error> {
        let mut samples = Cow::Borrowed(&series.samples);
        if let Some(latest) = latest.filter(|latest| series.last().is_none_or(|last| last.time < latest.time)) {
            samples.to_mut().push(latest);
        }
        let mut scan = RangeScan {
            reader: SampleReader::new(samples, SampleFilter { earliest: series.earliest(), ..query.filter.clone() }),
            rest: Some([query.span[0].max(series.earliest()), query.span[1]]),
            rows_left: query.rows_max,
            accumulators: query.aggregators(key).iter().copied().map(Accumulator::new).collect(),
            gap: None,
            carried: None,
            row: Vec::new(),
        };
        if let Some(Aggregation { buckets, has_empty: true, .. }) = query.aggregation {
            let [first, last] = [false, true].map(|is_reverse| scan.reader.find(Some([0, u64::MAX]), is_reverse, |_| true));
            scan.rest = first.zip(last).map(|(first, last)| [query.span[0].max(first.time), query.span[1].min(last.time)]);
            scan.carried = scan.reader.before(buckets.around(query.span[0])[0]);
            let rows = scan.rest.map_or(0, |[from, to]| to.saturating_sub(from) / buckets.duration).min(query.rows_max as u64);
            if rows.saturating_sub(series.samples.count_from(0) as u64) > EMPTY_VALUES_MAX / scan.accumulators.len() as u64 {
                return Err(Error::Owned(format!(
                    "ERR TSDB: EMPTY would add more than {EMPTY_VALUES_MAX} values; use COUNT or larger buckets"
                )));
            }
        }
        Ok(scan)
    }

    /// A scan of the series as it is now, whatever happens to its key.
    pub fn into_owned(self) -> RangeScan<'static> {
        let RangeScan { reader, rest, rows_left, accumulators, gap, carried, row } = self;
        RangeScan { reader: reader.into_owned(), rest, rows_left, accumulators, gap, carried, row }
    }

    /// Gives `take` the time and the values of up to a block of rows. Returns how many samples that has decoded; `None` at the end.
    pub fn advance(&mut self, query: &RangeQuery, mut take: impl FnMut(u64, &[f64])) -> Option<usize> {
        self.rest.filter(|_| self.rows_left > 0)?;
        if let Some(aggregation) = &query.aggregation {
            self.next_bucket(query, aggregation, &mut take)?;
        } else {
            let (times, values) = self.reader.next_run(&mut self.rest, query.is_reverse)?;
            let count = times.len().min(self.rows_left);
            self.rows_left -= count;
            for at in (0..count).map(|row| if query.is_reverse { times.len() - 1 - row } else { row }) {
                take(times[at], &[values[at]]);
            }
        }
        Some(self.reader.take_work())
    }

    fn next_bucket(&mut self, query: &RangeQuery, aggregation: &Aggregation, take: &mut dyn FnMut(u64, &[f64])) -> Option<()> {
        let [from, to] = self.rest.filter(|[from, to]| from <= to)?;
        let [start, last] = aggregation.buckets.around(match aggregation.has_empty {
            true => [from, to][usize::from(query.is_reverse)],
            false => self.reader.find(self.rest, query.is_reverse, |_| true)?.time,
        });
        self.rest =
            if query.is_reverse { start.checked_sub(1).map(|to| [from, to]) } else { last.checked_add(1).map(|from| [from, to]) };
        let span = [start.max(query.span[0]), last.min(query.span[1])];
        let end = last.saturating_add(1).min(query.span[1]);
        self.fill(span, end, query.is_reverse);
        if aggregation.has_empty || self.accumulators.iter().any(|accumulator| accumulator.has_samples) {
            self.row.clear();
            for at in 0..self.accumulators.len() {
                let aggregator = self.accumulators[at].aggregator;
                let value = self.accumulators[at].result().unwrap_or_else(|| self.of_empty(aggregator, query, span[0], end));
                self.row.push(value);
            }
            take(start.saturating_add(aggregation.offset), &self.row);
            self.rows_left -= 1;
        }
        Some(())
    }

    fn fill(&mut self, span: [u64; 2], end: u64, is_reverse: bool) {
        let is_weighted = self.accumulators.iter().any(|accumulator| accumulator.aggregator == Aggregator::Twa);
        let previous = if is_weighted { self.around(span[0])[0] } else { None };
        self.accumulators.iter_mut().for_each(|accumulator| accumulator.begin(span[0], previous));
        for backwards in [false, true] {
            let is_due = |accumulator: &Accumulator| backwards == (is_reverse && !accumulator.needs_order());
            let mut rest = self.accumulators.iter().any(is_due).then_some(span);
            while let Some((times, values)) = self.reader.next_run(&mut rest, backwards) {
                let samples = times.iter().zip(values).map(|(&time, &value)| Sample { time, value });
                for accumulator in self.accumulators.iter_mut().filter(|accumulator| is_due(accumulator)) {
                    if backwards { accumulator.extend(samples.clone().rev()) } else { accumulator.extend(samples.clone()) }
                }
            }
        }
        if let Some(next) = span[1].checked_add(1).filter(|_| is_weighted).and_then(|behind| self.around(behind)[1]) {
            self.accumulators.iter_mut().for_each(|accumulator| accumulator.end(end, next));
        }
    }

    fn of_empty(&mut self, aggregator: Aggregator, query: &RangeQuery, start: u64, end: u64) -> f64 {
        match aggregator {
            Aggregator::Sum | Aggregator::Count | Aggregator::CountNan | Aggregator::CountAll => 0.0,
            Aggregator::Last => {
                let in_range = self.around(start)[0].filter(|before| before.time >= query.span[0]);
                in_range.or(self.carried).map_or(f64::NAN, |before| before.value)
            }
            Aggregator::Twa => match self.around(start) {
                [Some(before), Some(after)] => (interpolate(before, after, start) + interpolate(before, after, end)) / 2.0,
                _ => f64::NAN,
            },
            _ => f64::NAN,
        }
    }

    /// The last number before a time, and the first from it on.
    fn around(&mut self, time: u64) -> [Option<Sample>; 2] {
        self.gap.take_if(|[before, after]| {
            before.is_some_and(|before| before.time >= time) || after.is_some_and(|after| after.time < time)
        });
        *self.gap.get_or_insert_with(|| {
            [self.reader.before(time), self.reader.find(Some([time, u64::MAX]), false, |value| !value.is_nan())]
        })
    }
}
