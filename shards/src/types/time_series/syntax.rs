//! The arguments of the commands. As in Redis, unknown words are ignored, and a keyword counts wherever it stands, but see [`Keywords`].

use super::Labels;
use super::aggregate::Buckets;
use super::samples::SampleFilter;
use super::scan::{Aggregation, RangeQuery};
use crate::command::Args;
use crate::error::Error;
use crate::exec::Exec;
use crate::number::{parse_f64, parse_i64};
use crate::series_settings::{Aggregator, DuplicatePolicy, SeriesOptions};
use lexical_parse_float::format::JSON;
use lexical_parse_float::{FromLexicalWithOptions, Options};

const AGGREGATORS_MAX: usize = 16;
const TIME_MAX: u64 = i64::MAX as u64;

/// An error in the form of Redis's module.
#[cold]
pub fn refusal(text: &str) -> Error {
    Error::Owned(format!("ERR TSDB: {text}"))
}

/// The arguments behind the first occurrence of a keyword.
pub fn behind<'a>(args: Args<'a>, keyword: &str) -> Option<Args<'a>> {
    (0..args.len()).find(|&at| args.is(at, keyword)).map(|at| args.from(at + 1))
}

/// The arguments before that, or all.
pub fn before<'a>(args: Args<'a>, keyword: &str) -> Args<'a> {
    behind(args, keyword).map_or(args, |rest| args.slice(0, args.len() - rest.len() - 1))
}

pub(super) fn unsigned(word: &[u8]) -> Option<u64> {
    parse_i64(word)?.try_into().ok()
}

fn integer(word: &[u8], name: &str) -> Result<i64, Error> {
    parse_i64(word).ok_or_else(|| refusal(&format!("Couldn't parse {name}")))
}

fn double(word: &[u8], name: &str) -> Result<f64, Error> {
    parse_f64(word).filter(|number| !number.is_nan()).ok_or_else(|| refusal(&format!("Couldn't parse {name}")))
}

pub(super) fn sample_time(word: &[u8], now: i64) -> Result<u64, Error> {
    let time = if word == b"*" { now } else { parse_i64(word).ok_or_else(|| refusal("invalid timestamp"))? };
    time.try_into().map_err(|_| refusal("invalid timestamp, must be a nonnegative integer"))
}

/// A number as JSON writes it, or NaN.
pub(super) fn sample_value(word: &[u8]) -> Result<f64, Error> {
    const OPTIONS: Options = Options::new();
    match f64::from_lexical_with_options::<JSON>(word, &OPTIONS) {
        Ok(value) if value.is_finite() => Ok(value),
        _ if [&b"nan"[..], b"-nan", b"+nan"].iter().any(|nan| word.eq_ignore_ascii_case(nan)) => Ok(f64::NAN),
        _ => Err(refusal("invalid value")),
    }
}

/// The options of a command that may have labels. Client libraries send some options behind LABELS, always in capitals. Any other
/// spelling there is only a label, where Redis would also take it for the option.
#[derive(Clone, Copy)]
pub(super) struct Keywords<'a> {
    args: Args<'a>,
    /// The number of arguments among which any spelling counts. A replayed command means what it has meant to Redis.
    before_labels: usize,
}

impl<'a> Keywords<'a> {
    pub(super) fn of(x: &Exec<'_>, args: Args<'a>) -> Self {
        Keywords { args, before_labels: if x.is_replayed() { args.len() } else { before(args, "labels").len() } }
    }

    /// The arguments behind the first occurrence of an option.
    pub(super) fn behind(self, keyword: &str) -> Option<Args<'a>> {
        let counts = |at: usize| at < self.before_labels || !self.args.at(at).iter().any(u8::is_ascii_lowercase);
        (0..self.args.len()).find(|&at| self.args.is(at, keyword) && counts(at)).map(|at| self.args.from(at + 1))
    }

    pub(super) fn duplicate_policy(self, keyword: &str) -> Result<Option<DuplicatePolicy>, Error> {
        let Some(rest) = self.behind(keyword) else { return Ok(None) };
        let name = rest.get(0).ok_or_else(|| refusal("Couldn't parse DUPLICATE_POLICY"))?;
        DuplicatePolicy::named(name).map(Some).ok_or_else(|| refusal("Unknown DUPLICATE_POLICY"))
    }

    /// Changes the options that are given, and returns the labels if they are.
    pub(super) fn definition(self, command: &str, options: &mut SeriesOptions) -> Result<Option<Labels>, Error> {
        let labels = behind(self.args, "labels").map(|texts| Labels::from_iter(texts.slice(0, texts.len() / 2 * 2).iter()));
        let is_bad =
            |[name, value]: [&[u8]; 2]| name.is_empty() || value.is_empty() || value.iter().any(|byte| b"(),".contains(byte));
        if labels.iter().flat_map(Labels::iter).any(is_bad) {
            return Err(refusal("Couldn't parse LABELS"));
        }
        if let Some(rest) = self.behind("retention") {
            options.retention_ms =
                integer(rest.at(0), "RETENTION")?.try_into().map_err(|_| Error::Text("TSDB: Couldn't parse RETENTION"))?;
        }
        if let Some(rest) = self.behind("chunk_size") {
            let bytes = SeriesOptions::checked_chunk_bytes(integer(rest.at(0), "CHUNK_SIZE")?);
            options.chunk_bytes = bytes.ok_or_else(|| Error::Owned(format!("ERR {}", SeriesOptions::BAD_CHUNK_SIZE)))?;
        }
        options.is_compressed = match self.behind("encoding") {
            Some(rest) if rest.is_empty() => return Err(Error::wrong_arity(command)),
            Some(rest) if rest.is(0, "compressed") || rest.is(0, "uncompressed") => rest.is(0, "compressed"),
            Some(_) => return Err(refusal("unknown ENCODING parameter")),
            None => options.is_compressed && self.behind("uncompressed").is_none(),
        };
        options.duplicates = self.duplicate_policy("duplicate_policy")?.unwrap_or(options.duplicates);
        if let Some(rest) = self.behind("ignore") {
            let ms = u64::try_from(integer(rest.at(0), "IGNORE")?).ok();
            options.ignored_difference = double(rest.at(1), "IGNORE")?;
            options.ignored_ms =
                ms.filter(|_| options.ignored_difference >= 0.0).ok_or_else(|| refusal("IGNORE arguments cannot be negative"))?;
        }
        Ok(labels)
    }
}

/// `from to`
pub(super) fn span(args: Args<'_>) -> Result<[u64; 2], Error> {
    let from = if args.is(0, "-") { Some(0) } else { unsigned(args.at(0)) };
    let to = if args.is(1, "+") { Some(TIME_MAX) } else { unsigned(args.at(1)) };
    Ok([from.ok_or_else(|| refusal("wrong fromTimestamp"))?, to.ok_or_else(|| refusal("wrong toTimestamp"))?])
}

/// What follows AGGREGATION: a list for each key, and the duration of a bucket.
pub(super) fn aggregators(args: Args<'_>, keys: usize) -> Result<(Vec<Vec<Aggregator>>, u64), Error> {
    if keys > 1 && args.iter().position(|word| parse_i64(word).is_some()).is_some_and(|at| at != keys) {
        return Err(refusal("the number of AGGREGATION arguments must be equal to numkeys"));
    }
    let duration = integer(args.at(keys), "AGGREGATION")?;
    let named = |(at, name): (usize, &[u8])| match name {
        _ if at == AGGREGATORS_MAX => Err(refusal("Too many aggregation types")),
        [] => Err(refusal("Empty aggregation type in list")),
        _ => Aggregator::named(name).ok_or_else(|| refusal("Unknown aggregation type")),
    };
    let lists = args.iter().take(keys).map(|list| list.split(|&byte| byte == b',').enumerate().map(named).collect());
    let lists = lists.collect::<Result<_, _>>()?;
    if duration > 0 { Ok((lists, duration as u64)) } else { Err(refusal("bucketDuration must be greater than zero")) }
}

impl RangeQuery {
    /// `from to option…`, for a command with so many keys.
    pub fn parse(command: &str, args: Args<'_>, keys: usize, is_reverse: bool) -> Result<RangeQuery, Error> {
        let span = span(args)?;
        let mut aggregation = behind(args, "aggregation").map(|rest| aggregation(command, args, rest, keys)).transpose()?;
        // An aggregator is named `count` too.
        let lists = behind(args, "aggregation").map_or(0..0, |rest| args.len() - rest.len()..args.len() - rest.len() + keys);
        let count = (0..args.len()).find(|at| args.is(*at, "count") && !lists.contains(at)).map(|at| args.get(at + 1));
        let rows_max =
            match count.map(|word| integer(word.ok_or_else(|| refusal("COUNT argument is missing"))?, "COUNT")).transpose()? {
                Some(..=0) => return Err(refusal("Invalid COUNT value")),
                count => count.map_or(usize::MAX, |count| count as usize),
            };
        if let Some(rest) = behind(args, "align") {
            let alignment = alignment(rest.get(0).ok_or_else(|| Error::wrong_arity(command))?, args, span);
            let aggregation = aggregation.as_mut().ok_or_else(|| refusal("ALIGN parameter can only be used with AGGREGATION"))?;
            aggregation.buckets.alignment = alignment?;
        }
        Ok(RangeQuery {
            span,
            filter: filter(args)?,
            aggregation,
            is_reverse,
            has_latest: behind(args, "latest").is_some(),
            rows_max,
        })
    }
}

fn aggregation(command: &str, all: Args<'_>, own: Args<'_>, keys: usize) -> Result<Aggregation, Error> {
    let (aggregators, duration) = aggregators(own, keys)?;
    let flags = own.from(keys + 1);
    let has_empty = behind(all, "empty").is_some();
    if has_empty && !flags.is(0, "empty") && !flags.is(2, "empty") {
        return Err(refusal("EMPTY flag should be the 3rd or 5th flag after AGGREGATION flag"));
    }
    let offset = match behind(all, "buckettimestamp") {
        None => 0,
        Some(_) if !flags.is(0, "buckettimestamp") && !flags.is(1, "buckettimestamp") => {
            return Err(refusal("BUCKETTIMESTAMP flag should be the 3rd or 4th flag after AGGREGATION flag"));
        }
        Some(rest) => match &rest.get(0).ok_or_else(|| Error::wrong_arity(command))?.to_ascii_lowercase()[..] {
            b"-" | b"start" => 0,
            b"~" | b"mid" => duration / 2,
            b"+" | b"end" => duration,
            _ => return Err(refusal("unknown BUCKETTIMESTAMP parameter")),
        },
    };
    Ok(Aggregation { aggregators, buckets: Buckets { duration, alignment: 0 }, offset, has_empty })
}

fn alignment(word: &[u8], args: Args<'_>, [from, to]: [u64; 2]) -> Result<u64, Error> {
    match &word.to_ascii_lowercase()[..] {
        b"-" | b"start" if args.is(0, "-") => Err(refusal("start alignment can only be used with explicit start timestamp")),
        b"+" | b"end" if args.is(1, "+") => Err(refusal("end alignment can only be used with explicit end timestamp")),
        b"-" | b"start" => Ok(from),
        b"+" | b"end" => Ok(to),
        _ => unsigned(word).ok_or_else(|| refusal("unknown ALIGN parameter")),
    }
}

fn filter(args: Args<'_>) -> Result<SampleFilter, Error> {
    let mut filter = SampleFilter::default();
    if let Some(rest) = behind(args, "filter_by_value") {
        let max = rest.get(1).ok_or_else(|| refusal("FILTER_BY_VALUE one or more arguments are missing"))?;
        filter.values = Some(double(rest.at(0), "MIN")?..=double(max, "MAX")?);
    }
    if let Some(rest) = behind(args, "filter_by_ts") {
        let mut times = Vec::from_iter(rest.iter().map_while(unsigned));
        times.sort_unstable();
        filter.earliest = *times.first().ok_or_else(|| refusal("FILTER_BY_TS one or more arguments are missing"))?;
        filter.times = Some(times.into());
    }
    Ok(filter)
}
