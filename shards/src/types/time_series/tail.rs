//! TS.READ, which may wait for samples.

use super::READING;
use super::replies::write_row;
use super::samples::SampleReader;
use super::syntax::unsigned;
use super::value::Series;
use crate::command::{Arg, ArgKind, Args, ArgsBuf, Command, Flags, Spec, Tailing};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::keyspace::Value;
use crate::keyspace::waiters::{Awaited, TimeoutReply, Wait};
use crate::reply::{Aggregate, Reply};
use crate::types::sketch::KEY;

const NAME: &str = "ts.read";

pub(super) static READ: ShardCommand = Command {
    spec: Spec {
        name: NAME,
        summary: "Returns the samples from a time on, and may wait for them.",
        complexity: "O(N) where N is the number of returned samples",
        since: "8.10.0",
        arity: -3,
        flags: READING.flags.with(Flags::BLOCKING),
        tailing: Some(&Tailing { has_news, args_to_repeat, args_at_timeout }),
        tips: &["dont_cache"],
        args: &[
            KEY,
            Arg::new("timestamp", ArgKind::String),
            Arg::option(
                "block",
                "BLOCK",
                ArgKind::Block(&[Arg::new("milliseconds", ArgKind::Integer), Arg::new("min-count", ArgKind::Integer)]),
            ),
            Arg::option("max-count", "MAX_COUNT", ArgKind::Integer),
            Arg::option("xx", "XX", ArgKind::PureToken),
        ],
        ..READING
    },
    run: read,
};

#[derive(Default)]
struct ReadOptions {
    timeout_ms: i64,
    /// 0 without BLOCK.
    count_min: u64,
    count_max: Option<u64>,
    /// XX: a missing key ends the wait. A client that blocks on a series gets this option.
    needs_key: bool,
}

impl ReadOptions {
    fn parse(a: Args<'_>) -> Result<ReadOptions, Error> {
        let mut options = ReadOptions::default();
        let mut rest = a.from(3);
        while !rest.is_empty() {
            let number = |at, min, error| unsigned(rest.at(at)).filter(|&number| number >= min).ok_or(Error::Text(error));
            rest = rest.from(if rest.is(0, "block") && rest.len() >= 3 && options.count_min == 0 {
                options.timeout_ms = number(1, 0, "TSDB: BLOCK milliseconds must be a non-negative integer")?.min(1 << 60) as i64;
                options.count_min = number(2, 1, "TSDB: BLOCK min_count must be a positive integer")?;
                3
            } else if rest.is(0, "max_count") && rest.len() >= 2 && options.count_max.is_none() {
                options.count_max = Some(number(1, 1, "TSDB: MAX_COUNT must be a positive integer")?);
                2
            } else if rest.is(0, "xx") {
                options.needs_key = true;
                1
            } else {
                return Err(Error::wrong_arity(NAME));
            });
        }
        if options.count_max.is_some_and(|max| max < options.count_min) {
            return Err(Error::Text("TSDB: BLOCK min_count must be <= MAX_COUNT"));
        }
        Ok(options)
    }

    fn is_met(&self, series: Option<&Series>, from: u64) -> bool {
        self.count_min == 0 || series.map_or(self.needs_key, |series| series.samples.count_from(from) as u64 >= self.count_min)
    }
}

fn first_time(a: Args<'_>, series: Option<&Series>) -> Result<u64, Error> {
    let last = series.and_then(Series::last);
    let time = match a.at(2) {
        b"-" => 0,
        b"+" => last.map_or(0, |last| last.time),
        b"$" => last.map_or(0, |last| last.time.saturating_add(1)),
        word => unsigned(word).ok_or(Error::Text("TSDB: invalid timestamp"))?,
    };
    Ok(time.max(series.map_or(0, Series::earliest)))
}

fn read(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let options = ReadOptions::parse(a)?;
    let is_served = x.is_served();
    let series = x.extension::<Series>(&x.key(a.at(1)))?;
    let from = first_time(a, series)?;
    if is_served || options.is_met(series, from) {
        let head = r.deferred();
        let samples = series.into_iter().flat_map(|series| SampleReader::of_all(&series.samples).iter_from(from));
        let mut rows = 0;
        for sample in samples.take(options.count_max.map_or(usize::MAX, |count| count as usize)) {
            write_row(r, sample.time, &[sample.value]);
            rows += 1;
        }
        r.finish(head, Aggregate::Array, rows);
    } else if x.may_block {
        x.wait(Wait { awaited: Awaited::Stream, timeout_ms: options.timeout_ms, on_timeout: TimeoutReply::EmptyArray }, r);
    } else {
        return Err(Error::Text(
            "TSDB: blocking TS.READ (with BLOCK) is not allowed inside MULTI, EVAL, or a deny-blocking context",
        ));
    }
    Ok(())
}

fn has_news(a: Args<'_>, value: Option<Value<'_>>) -> bool {
    let series = value.and_then(Series::of);
    let is_met = ReadOptions::parse(a).and_then(|options| Ok(options.is_met(series, first_time(a, series)?)));
    is_met != Ok(false) || series.is_some() != value.is_some()
}

fn args_to_repeat(a: Args<'_>, value: Option<Value<'_>>) -> ArgsBuf {
    let from = first_time(a, value.and_then(Series::of)).unwrap_or(0).min(i64::MAX as u64).to_string();
    let words = [a.at(0), a.at(1), from.as_bytes()].into_iter().chain(a.from(3).iter()).chain(value.map(|_| &b"XX"[..]));
    ArgsBuf::from_slices(&Vec::from_iter(words))
}

fn args_at_timeout(a: Args<'_>) -> Option<ArgsBuf> {
    let count = ReadOptions::parse(a).ok().map(|options| options.count_min).filter(|&count| count > 1)?;
    Some(ArgsBuf::from_slices(&[a.at(0), a.at(1), a.at(2), b"MAX_COUNT", count.to_string().as_bytes()]))
}
