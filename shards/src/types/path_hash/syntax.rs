//! What the commands of path hashes share: parts of their specs, and of their arguments.

use super::IDENTITY;
use crate::command::{Arg, ArgFlags, ArgKind, Args, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::Error;
use crate::number::parse_i64;

pub(super) const READING: Spec = Spec {
    group: Group::Extension(&IDENTITY),
    since: "9.2.0",
    flags: Flags::READONLY,
    keys: &[KeySpec::one(1, KeyAccess::RO.with(KeyAccess::ACCESS))],
    ..Spec::DEFAULT
};

pub(super) const KEY: Arg = Arg::new("key", ArgKind::Key(0));
pub(super) const PATH: Arg = Arg::new("path", ArgKind::String);
pub(super) const FIELD: Arg = Arg::new("field", ArgKind::String);
pub(super) const NUMFIELDS: Arg = Arg::new("numfields", ArgKind::Integer).token("FIELDS");
pub(super) const FIELDS: Arg = FIELD.flags(ArgFlags::MULTIPLE);
pub(super) const COUNT: Arg = Arg::option("count", "COUNT", ArgKind::Integer);
pub(super) const PREFIX: Arg = Arg::option("prefix", "PREFIX", ArgKind::String);

/// The argument at `at` as a number of at least `min`.
pub(super) fn at_least(a: Args<'_>, at: usize, min: i64) -> Result<usize, Error> {
    let number = parse_i64(a.get(at).ok_or(Error::Syntax)?).ok_or(Error::NotInteger)?;
    if number < min {
        return Err(Error::Owned(format!("ERR value is out of range, must be between {min} and {}", i64::MAX)));
    }
    Ok(usize::try_from(number).unwrap_or(usize::MAX))
}

/// The words behind `FIELDS count`, which stands at `at`: `stride` of them for each field.
pub(super) fn counted_fields(a: Args<'_>, at: usize, stride: usize) -> Result<Args<'_>, Error> {
    if !a.is(at, "fields") {
        return Err(Error::Syntax);
    }
    let count = at_least(a, at + 1, 1)?;
    let rest = a.from(at + 2);
    if count > rest.len() / stride { Err(Error::Syntax) } else { Ok(rest.slice(0, count * stride)) }
}

/// The groups `path FIELDS count …` behind the key.
pub(super) fn groups(a: Args<'_>, stride: usize) -> Result<Vec<(&[u8], Args<'_>)>, Error> {
    let mut groups = Vec::new();
    let mut at = 2;
    while let Some(path) = a.get(at) {
        let fields = counted_fields(a, at + 1, stride)?;
        at += 3 + fields.len();
        groups.push((path, fields));
    }
    Ok(groups)
}
