//! TS.GET, RANGE, REVRANGE, NRANGE and NREVRANGE.

use super::replies::{write_row, write_value};
use super::samples::Sample;
use super::scan::{RangeQuery, RangeScan};
use super::syntax::{behind, refusal, unsigned};
use super::value::Series;
use super::{FROM, NO_KEY, READING, TO, WRONG_TYPE};
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, KeyAccess, KeySpec, Linking, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::reply::{Aggregate, Reply};
use crate::types::sketch::{KEY, looked_up, several};
use std::collections::VecDeque;

/// A join has a value for each key and each time of any key.
const JOINED_KEYS_MAX: usize = 4096;
const JOINED_VALUES_MAX: usize = 16_000_000;

const LATEST: Arg = Arg::option("latest", "LATEST", ArgKind::PureToken);
const WITH_LATEST: Spec =
    Spec { linking: Some(Linking { follows: |a| behind(a.from(2), "latest").is_some(), ..Linking::FOLLOWS }), ..READING };

pub const RANGE_OPTIONS: Arg = Arg::new(
    "options",
    ArgKind::Block(&[
        LATEST,
        Arg::option("timestamps", "FILTER_BY_TS", ArgKind::Block(&[several("timestamp", ArgKind::Integer)])),
        Arg::option(
            "values",
            "FILTER_BY_VALUE",
            ArgKind::Block(&[Arg::new("min", ArgKind::Double), Arg::new("max", ArgKind::Double)]),
        ),
        Arg::option("count", "COUNT", ArgKind::Integer),
        Arg::option("alignment", "ALIGN", ArgKind::String),
        Arg::option(
            "aggregation",
            "AGGREGATION",
            ArgKind::Block(&[
                Arg::new("aggregators", ArgKind::String),
                Arg::new("bucket-duration", ArgKind::Integer),
                Arg::option("position", "BUCKETTIMESTAMP", ArgKind::String),
                Arg::option("empty", "EMPTY", ArgKind::PureToken),
            ]),
        ),
    ]),
)
.flags(ArgFlags::OPTIONAL);

/// Counts as a read, and leaves `x` free for the partners.
pub(super) fn series<'x, 's>(x: &'x mut Exec<'s>, key: &[u8]) -> Result<(&'x Exec<'s>, &'x Series), Error> {
    x.extension::<Series>(&x.key(key)).map_err(|_| WRONG_TYPE)?;
    Ok((x, looked_up(x, key).ok_or(NO_KEY)?))
}

/// Redis ignores LATEST outside database 0, and its clients' tests expect that.
pub fn obeys_latest(db: usize) -> bool {
    db == 0
}

fn open_bucket(x: &Exec<'_>, series: &Series, is_wanted: bool) -> Option<Sample> {
    let source = series.source.as_ref().filter(|source| is_wanted && obeys_latest(x.db) && source.is_known(x.known_links))?;
    Series::of(x.looked_up(&x.shard.hasher.key(&source.key))?)?.open_bucket(&series.key)
}

pub(super) static GET: ShardCommand = Command {
    spec: Spec {
        name: "ts.get",
        summary: "Returns the last sample of a time series.",
        arity: -2,
        acl: AclCategory::FAST,
        args: &[KEY, LATEST],
        ..WITH_LATEST
    },
    run: get,
};

fn get(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if a.len() > 3 {
        return Err(Error::wrong_arity(x.spec.name));
    }
    let (x, series) = series(x, a.at(1))?;
    if a.len() == 3 && !a.is(2, "latest") {
        return Err(refusal("wrong 3rd argument"));
    }
    match open_bucket(x, series, a.len() == 3).or(series.last()) {
        Some(sample) => write_row(r, sample.time, &[sample.value]),
        None => r.array(0),
    }
    Ok(())
}

pub(super) static RANGE: ShardCommand = Command {
    spec: Spec {
        name: "ts.range",
        summary: "Returns the samples or buckets between two times.",
        complexity: "O(N) where N is the number of samples in the range",
        arity: -4,
        args: &[KEY, FROM, TO, RANGE_OPTIONS],
        ..WITH_LATEST
    },
    run: |x, a, r| range(x, a, r, false),
};

pub(super) static REVRANGE: ShardCommand = Command {
    spec: Spec { name: "ts.revrange", summary: "As TS.RANGE, the newest first.", ..RANGE.spec },
    run: |x, a, r| range(x, a, r, true),
};

fn range(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>, is_reverse: bool) -> CommandResult {
    let (x, series) = series(x, a.at(1))?;
    let query = RangeQuery::parse(x.spec.name, a.from(2), 1, is_reverse)?;
    let mut scan = RangeScan::new(series, open_bucket(x, series, query.has_latest), &query, 0)?;
    let head = r.deferred();
    let mut rows = 0;
    while !r.is_dropped() {
        let write = |time, values: &[f64]| {
            write_row(r, time, values);
            rows += 1;
        };
        let Some(_) = scan.advance(&query, write) else { break };
    }
    r.finish(head, Aggregate::Array, rows);
    Ok(())
}

pub(super) static NRANGE: ShardCommand = Command {
    spec: Spec {
        name: "ts.nrange",
        summary: "Returns a range of several time series, joined by time.",
        since: "8.10.0",
        arity: -5,
        flags: READING.flags.with(Flags::MOVABLE_KEYS),
        keys: &[KeySpec::count(1, KeyAccess::RO.with(KeyAccess::ACCESS))],
        args: &[Arg::new("numkeys", ArgKind::Integer), several("key", ArgKind::Key(0)), FROM, TO, RANGE_OPTIONS],
        ..RANGE.spec
    },
    run: |x, a, r| join(x, a, r, false),
};

pub(super) static NREVRANGE: ShardCommand = Command {
    spec: Spec { name: "ts.nrevrange", summary: "As TS.NRANGE, the newest first.", ..NRANGE.spec },
    run: |x, a, r| join(x, a, r, true),
};

/// One key of a join.
struct JoinedSeries<'a> {
    scan: Option<RangeScan<'a>>,
    width: usize,
    /// The values of the next rows, each with its row's time.
    ahead: VecDeque<Sample>,
}

impl JoinedSeries<'_> {
    fn next_time(&mut self, query: &RangeQuery) -> Option<u64> {
        while self.ahead.is_empty() {
            let keep = |time, values: &[f64]| self.ahead.extend(values.iter().map(|&value| Sample { time, value }));
            if self.scan.as_mut()?.advance(query, keep).is_none() {
                self.scan = None;
            }
        }
        Some(self.ahead[0].time)
    }

    fn write(&mut self, time: u64, r: &mut Reply<'_>) {
        match self.ahead.front().is_some_and(|next| next.time == time) {
            true => self.ahead.drain(..self.width).for_each(|sample| write_value(r, sample.value)),
            false => (0..self.width).for_each(|_| write_value(r, f64::NAN)),
        }
    }
}

fn join(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>, is_reverse: bool) -> CommandResult {
    let count =
        unsigned(a.at(1)).filter(|&count| count > 0).ok_or_else(|| refusal("numkeys must be a positive integer"))? as usize;
    let too_large = || refusal(&format!("a join is limited to {JOINED_KEYS_MAX} keys and {JOINED_VALUES_MAX} values"));
    if a.len() - 4 < count {
        return Err(Error::wrong_arity(x.spec.name));
    } else if count > JOINED_KEYS_MAX {
        return Err(too_large());
    }
    let query = RangeQuery::parse(x.spec.name, a.from(2 + count), count, is_reverse)?;
    let keys = a.slice(2, 2 + count);
    keys.iter().try_for_each(|key| series(x, key).map(drop))?;
    let mut columns = Vec::new();
    for (at, series) in keys.iter().filter_map(|key| looked_up(x, key)).enumerate() {
        let scan = RangeScan::new(series, open_bucket(x, series, query.has_latest), &query, at)?;
        columns.push(JoinedSeries { scan: Some(scan), width: query.aggregators(at).len().max(1), ahead: VecDeque::new() });
    }
    let width: usize = columns.iter().map(|column| column.width).sum();
    let head = r.deferred();
    let mut rows = 0;
    while rows < query.rows_max && !r.is_dropped() {
        let times = columns.iter_mut().filter_map(|column| column.next_time(&query));
        let Some(time) = (if is_reverse { times.max() } else { times.min() }) else { break };
        rows += 1;
        if rows * width > JOINED_VALUES_MAX {
            r.take_back();
            return Err(too_large());
        }
        r.array(2);
        r.integer(time as i64);
        r.array(width);
        columns.iter_mut().for_each(|column| column.write(time, r));
    }
    r.finish(head, Aggregate::Array, rows);
    Ok(())
}
