//! What the commands of arrays share: the parts of their descriptions, and indexes in arguments and replies.

use super::IDENTITY;
use super::value::{Element, INDEX_MAX};
use crate::command::{Arg, ArgFlags, ArgKind, Args, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::{Error, until_nul};
use crate::number::parse_i64;
use crate::reply::Reply;

pub(crate) const READING: Spec = Spec {
    group: Group::Extension(&IDENTITY),
    since: "8.8.0",
    flags: Flags::READONLY,
    keys: &[KeySpec::one(1, KeyAccess::RO.with(KeyAccess::ACCESS))],
    args: &[KEY],
    ..Spec::DEFAULT
};
pub(crate) const READING_FAST: Spec = Spec { flags: Flags::READONLY.with(Flags::FAST), ..READING };
pub(crate) const SETTING: Spec = Spec {
    complexity: "O(N) in the number of values",
    flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
    keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::UPDATE))],
    ..READING
};

pub(crate) const KEY: Arg = Arg::new("key", ArgKind::Key(0));
pub(crate) const INDEX: Arg = Arg::new("index", ArgKind::Integer);
pub(crate) const START: Arg = Arg::new("start", ArgKind::Integer);
pub(crate) const END: Arg = Arg::new("end", ArgKind::Integer);
pub(crate) const VALUE: Arg = Arg::new("value", ArgKind::String);
pub(crate) const VALUES: Arg = VALUE.flags(ArgFlags::MULTIPLE);
pub(crate) const LIMIT: Arg = Arg::new("limit", ArgKind::Integer).token("LIMIT");

const INVALID_INDEX: Error = Error::Text("ERR invalid array index");

pub(crate) const fn word(name: &'static str, token: &'static str) -> Arg {
    Arg::new(name, ArgKind::PureToken).token(token)
}

pub(crate) fn parse_index(text: &[u8]) -> Result<u64, Error> {
    Some(parse_cursor(text)?).filter(|index| *index <= INDEX_MAX).ok_or(INVALID_INDEX)
}

pub(crate) fn parse_indexes<'a>(texts: impl Iterator<Item = &'a [u8]>) -> Result<Vec<u64>, Error> {
    texts.map(parse_index).collect()
}

/// The two indexes that follow the key.
pub(crate) fn parse_range(a: Args<'_>) -> Result<(u64, u64), Error> {
    Ok((parse_index(a.at(2))?, parse_index(a.at(3))?))
}

/// An index, or the number behind the last one. A number that is not in its plain form is read as by strtoull, which takes blanks
/// and a sign before it, and wraps it around if it is negative.
pub(crate) fn parse_cursor(text: &[u8]) -> Result<u64, Error> {
    if let Some(plain) = parse_i64(text) {
        return u64::try_from(plain).map_err(|_| INVALID_INDEX);
    }
    let text = str::from_utf8(until_nul(text)).unwrap_or_default().trim_start_matches([' ', '\t', '\n', '\x0b', '\x0c', '\r']);
    match text.strip_prefix('-').filter(|digits| !digits.starts_with('+')) {
        Some(digits) => digits.parse().map(u64::wrapping_neg),
        None => text.parse(),
    }
    .map_err(|_| INVALID_INDEX)
}

pub(crate) fn parse_limit(text: &[u8]) -> Result<usize, Error> {
    let limit = parse_i64(text).ok_or(Error::NotInteger)?;
    usize::try_from(limit).ok().filter(|limit| *limit > 0).ok_or(Error::Text("ERR LIMIT must be positive"))
}

/// An index or a length. Beyond the range of RESP's integers it is a big number, and in RESP2 a string.
pub(crate) fn write_index(index: u64, r: &mut Reply<'_>) {
    match i64::try_from(index) {
        Ok(index) => r.integer(index),
        Err(_) if r.resp3 => r.encoded(format!("({index}\r\n").as_bytes()),
        Err(_) => r.bulk(itoa::Buffer::new().format(index).as_bytes()),
    }
}

pub(crate) fn write_element((index, value): Element<'_>, r: &mut Reply<'_>) {
    r.array(2);
    write_index(index, r);
    r.bulk(value);
}

pub(crate) fn write_value(value: Option<&[u8]>, r: &mut Reply<'_>) {
    match value {
        Some(value) => r.bulk(value),
        None => r.null(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indexes_are_read_as_redis_reads_them() {
        let valid =
            [("0", 0), ("+1", 1), ("01", 1), (" 1", 1), ("-0", 0), ("-02", INDEX_MAX), ("18446744073709551614", INDEX_MAX)];
        for (text, index) in valid {
            assert_eq!(parse_index(text.as_bytes()), Ok(index), "{text}");
        }
        for text in ["", "-1", "-5", "1 ", "+", "-+2", "0x1", "1.0", "18446744073709551615", "18446744073709551616"] {
            assert_eq!(parse_index(text.as_bytes()), Err(INVALID_INDEX), "{text}");
        }
    }
}
