//! The commands that read a t-digest.

use super::distribution::Distribution;
use super::value::TDigest;
use super::{IDENTITY, NO_KEY};
use crate::command::{AclCategory, Arg, ArgKind, Args, Command, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::number::{parse_f64, parse_i64};
use crate::reply::Reply;
use crate::types::sketch::{KEY, reading, several};
use smallvec::SmallVec;

const READING: Spec = Spec { since: "2.4.0", acl: AclCategory::FAST, ..reading(&IDENTITY) };
const ESTIMATING: Spec = Spec {
    complexity: "O(compression), and O(log compression) for each argument",
    arity: -3,
    args: &[KEY, several("value", ArgKind::Double)],
    ..READING
};

/// The rank of any value in an empty digest.
const NO_RANK: i64 = -2;

pub(crate) static INFO: ShardCommand =
    Command { spec: Spec { name: "tdigest.info", summary: "Describes a t-digest.", ..READING }, run: info };

fn info(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let digest = find(x, a)?;
    let entries = [
        ("Compression", digest.compression.into()),
        ("Capacity", digest.capacity() as i64),
        ("Merged nodes", digest.centroids.len() as i64),
        ("Unmerged nodes", 0),
        ("Merged weight", digest.observations as i64),
        ("Unmerged weight", 0),
        ("Observations", digest.observations as i64),
        ("Total compressions", digest.passes as i64),
        ("Memory usage", digest.reserved_bytes() as i64),
    ];
    r.map(entries.len());
    for (name, number) in entries {
        r.simple(name);
        r.integer(number);
    }
    Ok(())
}

pub(crate) static MIN: ShardCommand = Command {
    spec: Spec { name: "tdigest.min", summary: "Returns the smallest observation of a t-digest.", ..READING },
    run: |x, a, r| find(x, a).map(|digest| r.double(if digest.centroids.is_empty() { f64::NAN } else { digest.min })),
};

pub(crate) static MAX: ShardCommand = Command {
    spec: Spec { name: "tdigest.max", summary: "Returns the largest observation of a t-digest.", ..READING },
    run: |x, a, r| find(x, a).map(|digest| r.double(if digest.centroids.is_empty() { f64::NAN } else { digest.max })),
};

pub(crate) static QUANTILE: ShardCommand = Command {
    spec: Spec {
        name: "tdigest.quantile",
        summary: "Estimates the values at quantiles.",
        args: &[KEY, several("quantile", ArgKind::Double)],
        ..ESTIMATING
    },
    run: |x, a, r| {
        estimate(x, a, r, parse_quantile, |r, all, fraction| r.double(unless_single(all, |all| all.quantile(fraction))))
    },
};

pub(crate) static CDF: ShardCommand = Command {
    spec: Spec { name: "tdigest.cdf", summary: "Estimates the fraction of observations below each value.", ..ESTIMATING },
    run: |x, a, r| estimate(x, a, r, parse_cdf, |r, all, value| r.double(unless_single(all, |all| all.cdf(value)))),
};

pub(crate) static RANK: ShardCommand = Command {
    spec: Spec { name: "tdigest.rank", summary: "Estimates the number of observations below each value.", ..ESTIMATING },
    run: |x, a, r| estimate(x, a, r, parse_value, |r, all, value| r.integer(all.map_or(NO_RANK, |all| all.rank(value)))),
};

pub(crate) static REVRANK: ShardCommand = Command {
    spec: Spec { name: "tdigest.revrank", summary: "Estimates the number of observations above each value.", ..ESTIMATING },
    run: |x, a, r| estimate(x, a, r, parse_value, |r, all, value| r.integer(all.map_or(NO_RANK, |all| all.reverse_rank(value)))),
};

pub(crate) static BYRANK: ShardCommand = Command {
    spec: Spec {
        name: "tdigest.byrank",
        summary: "Estimates the values at ranks, from the smallest up.",
        args: &[KEY, several("rank", ArgKind::Integer)],
        ..ESTIMATING
    },
    run: |x, a, r| estimate(x, a, r, parse_rank, |r, all, rank| r.double(all.map_or(f64::NAN, |all| all.by_rank(rank)))),
};

pub(crate) static BYREVRANK: ShardCommand = Command {
    spec: Spec {
        name: "tdigest.byrevrank",
        summary: "Estimates the values at ranks, from the largest down.",
        args: &[KEY, several("reverse_rank", ArgKind::Integer)],
        ..ESTIMATING
    },
    run: |x, a, r| estimate(x, a, r, parse_rank, |r, all, rank| r.double(all.map_or(f64::NAN, |all| all.by_reverse_rank(rank)))),
};

pub(crate) static TRIMMED_MEAN: ShardCommand = Command {
    spec: Spec {
        name: "tdigest.trimmed_mean",
        summary: "Estimates the mean of the observations between two quantiles.",
        complexity: "O(compression)",
        arity: 4,
        acl: AclCategory::NONE,
        args: &[KEY, Arg::new("low_cut_quantile", ArgKind::Double), Arg::new("high_cut_quantile", ArgKind::Double)],
        ..READING
    },
    run: trimmed_mean,
};

fn trimmed_mean(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let digest = find(x, a)?;
    let low = parse_f64(a.at(2)).ok_or(Error::Text("ERR T-Digest: error parsing low_cut_percentile"))?;
    let high = parse_f64(a.at(3)).ok_or(Error::Text("ERR T-Digest: error parsing high_cut_percentile"))?;
    if ![low, high].iter().all(|cut| (0.0..=1.0).contains(cut)) {
        return Err(Error::Text("ERR T-Digest: low_cut_percentile and high_cut_percentile should be in [0,1]"));
    }
    if low >= high {
        return Err(Error::Text("ERR T-Digest: low_cut_percentile should be lower than high_cut_percentile"));
    }
    r.double(unless_single(Distribution::of(digest).as_ref(), |all| all.trimmed_mean(low, high)));
    Ok(())
}

/// Replies with an answer for each argument after the key. An empty digest has no distribution.
fn estimate(
    x: &mut Exec<'_>,
    a: Args<'_>,
    r: &mut Reply<'_>,
    parse: fn(&[u8]) -> Result<f64, Error>,
    answer: fn(&mut Reply<'_>, Option<&Distribution<'_>>, f64),
) -> CommandResult {
    let distribution = Distribution::of(find(x, a)?);
    let numbers = a.from(2).iter().map(parse).collect::<Result<SmallVec<f64, 8>, _>>()?;
    r.array(numbers.len());
    numbers.into_iter().for_each(|number| answer(r, distribution.as_ref(), number));
    Ok(())
}

/// Redis answers NaN to some questions until there are two observations.
fn unless_single(all: Option<&Distribution<'_>>, answer: impl Fn(&Distribution<'_>) -> f64) -> f64 {
    all.filter(|all| !all.is_single()).map_or(f64::NAN, answer)
}

fn find<'x>(x: &'x mut Exec<'_>, a: Args<'_>) -> Result<&'x TDigest, Error> {
    x.extension(&x.key(a.at(1)))?.ok_or(NO_KEY)
}

fn parse_quantile(word: &[u8]) -> Result<f64, Error> {
    let fraction = parse_f64(word).ok_or(Error::Text("ERR T-Digest: error parsing quantile"))?;
    (0.0..=1.0).contains(&fraction).then_some(fraction).ok_or(Error::Text("ERR T-Digest: quantile should be in [0,1]"))
}

fn parse_cdf(word: &[u8]) -> Result<f64, Error> {
    parse_f64(word).ok_or(Error::Text("ERR T-Digest: error parsing cdf"))
}

fn parse_value(word: &[u8]) -> Result<f64, Error> {
    parse_f64(word).ok_or(Error::Text("ERR T-Digest: error parsing value"))
}

fn parse_rank(word: &[u8]) -> Result<f64, Error> {
    let rank = parse_i64(word).ok_or(Error::Text("ERR T-Digest: error parsing rank"))?;
    (rank >= 0).then_some(rank as f64).ok_or(Error::Text("ERR T-Digest: rank needs to be non negative"))
}
