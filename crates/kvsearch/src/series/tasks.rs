//! The work on the shards. Each series is read as it was at one instant.

use super::SeriesJob;
use super::index::Opened;
use super::query::Selection;
use crate::command::{Slice, Task};
use kvshard::keyspace::Value;
use kvshard::keyspace::slot::SlotId;
use kvshard::table::Cursor;
use kvshard::types::time_series::replies::write_row;
use kvshard::types::time_series::{Labels, RangeScan, Sample, Series};
use kvshard::{Error, Shard};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

const SERIES_NANOS: usize = 400;
/// Candidates that are listed at once, and the cost of each.
const LISTED_KEYS: usize = 64;
const KEY_NANOS: usize = 60;
const SAMPLE_NANOS: usize = 10;
const ROW_NANOS: usize = 60;

/// A series that has passed the filter.
#[derive(Default)]
pub(super) struct FoundSeries {
    pub key: Box<[u8]>,
    /// Empty unless the query needs them.
    pub labels: Labels,
    pub rows: usize,
    /// The rows as the client gets them. For GROUPBY, the time and the value of each in 16 bytes.
    pub body: Vec<u8>,
}

/// The open buckets for LATEST, by their destinations.
pub(super) type OpenBuckets = BTreeMap<Box<[u8]>, Sample>;

/// The series of a home that pass the filter.
struct Passing {
    job: Arc<SeriesJob>,
    /// `None`: none is listed yet.
    source: Option<Source>,
    listed: VecDeque<Box<[u8]>>,
}

/// The candidates that are not listed yet.
enum Source {
    Index(Box<roaring::bitmap::IntoIter>),
    Scan(Option<Cursor>),
}

impl Passing {
    fn new(job: &Arc<SeriesJob>) -> Passing {
        Passing { job: job.clone(), source: None, listed: VecDeque::new() }
    }

    /// Lists further candidates, perhaps none. `None` at the end, and when the budget is spent.
    fn list(&mut self, slice: &mut Slice<'_>) -> Option<()> {
        let SeriesJob { query, db, share, .. } = &*self.job;
        let home = slice.indexes.home();
        let mut add = |key: &[u8]| self.listed.extend(share.as_ref().is_none_or(|share| share.has(key)).then(|| key.into()));
        let mut listed = 0;
        if let Some(Source::Scan(cursor)) = &mut self.source {
            *cursor = slice.shard.dbs().get(*db)?.scan_home(home, (*cursor)?, LISTED_KEYS, &mut |entry| {
                listed += 1;
                if is_series(entry.value()) {
                    add(entry.key());
                }
            });
        } else if let Opened::Index(index) = slice.indexes.labels().open(slice.shard, home, *db, slice.now, &mut slice.budget)? {
            let all = || Source::Index(Box::new(index.candidates(&query.filter).into_iter()));
            let Source::Index(ids) = self.source.get_or_insert_with(all) else { unreachable!("a scan goes on as one") };
            for id in ids.take(LISTED_KEYS) {
                listed += 1;
                if let Some(key) = index.key(id) {
                    add(key);
                }
            }
            (listed > 0).then_some(())?;
        } else {
            // An index that was in use is gone only after a flush.
            self.source = Some(Source::Scan(self.source.is_none().then_some(Cursor::START)));
        }
        slice.budget.spend((1 + listed) * KEY_NANOS);
        Some(())
    }

    /// `None` at the end, and when the budget is spent.
    fn next<'s>(&mut self, slice: &mut Slice<'s>) -> Option<(Box<[u8]>, &'s Series)> {
        while !slice.budget.is_spent() {
            let SeriesJob { query, db, .. } = &*self.job;
            let Some(key) = self.listed.front() else {
                self.list(slice)?;
                continue;
            };
            slice.budget.spend(SERIES_NANOS);
            slice.budget.spend_on_reads(slice.shard);
            if !slice.shard.is_at_hand(*db, key, slice.now) {
                slice.budget.await_reads(slice.shard, *db, slice.now, self.listed.iter().skip(1).map(|key| &**key));
                break;
            }
            let key = self.listed.pop_front()?;
            let Some(series) = series_at(slice.shard, *db, &key, slice.now) else { continue };
            slice.budget.spend(query.filter.len() * series.labels().as_bytes().len());
            if !series.labels().as_bytes().is_empty() && query.filter.passes(series.labels()) {
                return Some((key, series));
            }
        }
        None
    }
}

fn is_series(value: Value<'_>) -> bool {
    matches!(value, Value::Stored(stored) if stored.type_name() == Series::TYPE_NAME) || Series::of(value).is_some()
}

fn series_at<'s>(shard: &'s Shard, db: usize, key: &[u8], now: i64) -> Option<&'s Series> {
    Series::of(shard.readable(key, shard.living(db, key, now)?.0)?)
}

/// Lists each compaction with its source, for the home of the source.
pub(super) struct ListSources {
    passing: Passing,
    pub by_home: Vec<Vec<[Box<[u8]>; 2]>>,
}

impl ListSources {
    pub(super) fn new(job: &Arc<SeriesJob>, homes: usize) -> Self {
        ListSources { passing: Passing::new(job), by_home: vec![Vec::new(); homes] }
    }
}

impl Task for ListSources {
    fn run(&mut self, slice: &mut Slice<'_>) -> Result<bool, Error> {
        while let Some((key, series)) = self.passing.next(slice) {
            if let Some(source) = series.source() {
                self.by_home[slice.shard.hasher.home_of(SlotId::of_key(source))].push([key, source.into()]);
            }
        }
        Ok(!slice.budget.is_spent())
    }
}

pub(super) struct ReadOpenBuckets {
    pub db: usize,
    pub rules: Vec<[Box<[u8]>; 2]>,
    pub found: OpenBuckets,
}

impl Task for ReadOpenBuckets {
    fn run(&mut self, slice: &mut Slice<'_>) -> Result<bool, Error> {
        while let Some([destination, source]) = self.rules.pop_if(|_| !slice.budget.is_spent()) {
            if !slice.shard.is_at_hand(self.db, &source, slice.now) {
                slice.budget.await_reads(slice.shard, self.db, slice.now, self.rules.iter().rev().map(|[_, source]| &**source));
                self.rules.push([destination, source]);
                break;
            }
            slice.budget.spend(SERIES_NANOS);
            let open = series_at(slice.shard, self.db, &source, slice.now).and_then(|series| series.open_bucket(&destination));
            self.found.extend(open.map(|sample| (destination, sample)));
        }
        Ok(self.rules.is_empty())
    }
}

pub(super) struct ReadSeries {
    passing: Passing,
    /// By the homes of the sources.
    open: Arc<[OpenBuckets]>,
    /// The rest of the last series that was found.
    scan: Option<RangeScan<'static>>,
    pub found: Vec<FoundSeries>,
}

impl ReadSeries {
    pub(super) fn new(job: &Arc<SeriesJob>, open: &Arc<[OpenBuckets]>) -> Self {
        ReadSeries { passing: Passing::new(job), open: open.clone(), scan: None, found: Vec::new() }
    }

    /// Returns whether there was another series.
    fn begin_next(&mut self, slice: &mut Slice<'_>) -> Result<bool, Error> {
        let Some((key, series)) = self.passing.next(slice) else { return Ok(false) };
        let job = &self.passing.job;
        // The bucket may have been closed since it was read.
        let open = self
            .open
            .iter()
            .find_map(|open| open.get(&key).copied())
            .filter(|open| series.last().is_none_or(|last| last.time < open.time));
        let labels = if job.query.needs_labels() { series.labels().clone() } else { Labels::default() };
        let mut found = FoundSeries { key, labels, ..FoundSeries::default() };
        match &job.query.selection {
            Selection::Last => {
                open.or(series.last()).into_iter().for_each(|sample| found.push(job, sample.time, &[sample.value]))
            }
            Selection::Range(range) => self.scan = Some(RangeScan::new(series, open, range, 0)?.into_owned()),
            Selection::Keys | Selection::LabelNames | Selection::ValuesOf(_) => {}
        }
        self.found.push(found);
        Ok(true)
    }
}

impl Task for ReadSeries {
    fn run(&mut self, slice: &mut Slice<'_>) -> Result<bool, Error> {
        while !slice.budget.is_spent() {
            let job = &self.passing.job;
            if let (Some(scan), Some(found), Selection::Range(range)) =
                (&mut self.scan, self.found.last_mut(), &job.query.selection)
            {
                let before = found.rows;
                match scan.advance(range, |time, values| found.push(job, time, values)) {
                    Some(samples) => slice.budget.spend(samples * SAMPLE_NANOS + (1 + found.rows - before) * ROW_NANOS),
                    None => self.scan = None,
                }
            } else if !self.begin_next(slice)? {
                break;
            }
        }
        Ok(!slice.budget.is_spent())
    }
}

impl FoundSeries {
    fn push(&mut self, job: &SeriesJob, time: u64, values: &[f64]) {
        self.rows += 1;
        match job.query.grouping {
            Some(_) => self.body.extend([time, values[0].to_bits()].map(u64::to_le_bytes).as_flattened()),
            None => write_row(&mut job.reply(&mut self.body), time, values),
        }
    }

    /// The rows for GROUPBY, from one with this number on.
    pub(super) fn samples(&self, from: usize) -> impl Iterator<Item = Sample> {
        let pairs = self.body.as_chunks().0.as_chunks().0.iter().skip(from);
        pairs.map(|&[time, value]| Sample { time: u64::from_le_bytes(time), value: f64::from_le_bytes(value) })
    }
}
