//! The parts of specs, arguments and replies that several commands share.

use super::IDENTITY;
use super::value::DIMS;
use crate::command::{Arg, ArgFlags, ArgKind, Args, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::Error;
use crate::number::{parse_f64, parse_i64};
use crate::reply::Reply;
use kvvector::set::{Projection, floats};
use std::ops::RangeInclusive;

pub(crate) const READING: Spec = Spec {
    group: Group::Extension(&IDENTITY),
    since: "8.0.0",
    flags: Flags::READONLY.with(Flags::MODULE),
    keys: &[KeySpec::one(1, KeyAccess::RO.with(KeyAccess::ACCESS))],
    ..Spec::DEFAULT
};

pub(crate) const KEY: Arg = Arg::new("key", ArgKind::Key(0));
pub(crate) const ELEMENT: Arg = Arg::new("element", ArgKind::String);
pub(crate) const FP32: Arg = Arg::new("blob", ArgKind::String).token("FP32");
pub(crate) const VALUES: Arg = Arg::new(
    "values",
    ArgKind::Block(&[Arg::new("num", ArgKind::Integer), Arg::new("value", ArgKind::Double).flags(ArgFlags::MULTIPLE)]),
)
.token("VALUES");

pub(crate) const INVALID_VECTOR: Error = Error::Text("ERR invalid vector specification");
/// Redis's bounds.
const EFS: RangeInclusive<usize> = 1..=1_000_000;

pub(crate) fn parse_within(word: &[u8], bounds: RangeInclusive<usize>) -> Option<usize> {
    usize::try_from(parse_i64(word)?).ok().filter(|number| bounds.contains(number))
}

pub(crate) fn parse_ef(word: &[u8]) -> Result<usize, Error> {
    parse_within(word, EFS).ok_or(Error::Text("ERR invalid EF"))
}

/// Reads `FP32 blob` or `VALUES count value …`, and returns the arguments behind it too.
pub(crate) fn parse_vector(a: Args<'_>) -> Option<(Vec<f32>, Args<'_>)> {
    let first = a.get(1)?;
    if a.is(0, "fp32") {
        return (first.len().is_multiple_of(4) && DIMS.contains(&(first.len() / 4))).then(|| (floats(first), a.from(2)));
    }
    let end = 2 + parse_within(first, DIMS).filter(|_| a.is(0, "values"))?;
    Some(((2..end).map(|at| Some(parse_f64(a.get(at)?)? as f32)).collect::<Option<_>>()?, a.from(end)))
}

pub(crate) fn project(projection: &Projection, components: &[f32]) -> Result<Vec<f32>, Error> {
    match (components.len(), projection.input_dim()) {
        (got, dim) if got == dim => Ok(projection.apply(components)),
        (got, dim) => {
            Err(Error::Owned(format!("ERR Input dimension mismatch for projection - got {got} but projection expects {dim}")))
        }
    }
}

pub(crate) fn wrong_dim(got: usize, dim: usize) -> Error {
    Error::Owned(format!("ERR Vector dimension mismatch - got {got} but set has {dim}"))
}

/// Redis names these commands in upper case.
pub(crate) fn wrong_arity(a: Args<'_>) -> Error {
    Error::wrong_arity(&String::from_utf8_lossy(a.at(0)).to_uppercase())
}

/// The similarity of a cosine distance: 1 for the same direction, 0 for the opposite.
pub(crate) fn score(distance: f32) -> f64 {
    1.0 - f64::from(distance) / 2.0
}

pub(crate) fn bulk_or_null(r: &mut Reply<'_>, text: Option<&[u8]>) {
    match text {
        Some(text) => r.bulk(text),
        None => r.null(),
    }
}
