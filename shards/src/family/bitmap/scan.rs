//! BITCOUNT and BITPOS: counting and finding bits.

use super::row::Row;
use crate::Change;
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::family::string::{StringBuffer, clip_to};
use crate::number::parse_i64;
use crate::reply::Reply;

pub(crate) static BITCOUNT: ShardCommand = Command {
    spec: Spec {
        name: "bitcount",
        group: Group::Bitmap,
        since: "2.6.0",
        summary: "Counts the set bits of a string or of a part of it.",
        complexity: "O(N) with N bytes",
        arity: -2,
        flags: Flags::READONLY,
        acl: AclCategory::BITMAP,
        keys: &[KeySpec::one(1, KeyAccess::RO.with(KeyAccess::ACCESS))],
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new(
                "index",
                ArgKind::Block(&[
                    Arg::new("start", ArgKind::Integer),
                    Arg::new("end", ArgKind::Integer),
                    Arg::new(
                        "index_unit",
                        ArgKind::OneOf(&[
                            Arg::new("byte", ArgKind::PureToken).token("BYTE"),
                            Arg::new("bit", ArgKind::PureToken).token("BIT"),
                        ]),
                    )
                    .renamed("unit")
                    .flags(ArgFlags::OPTIONAL)
                    .since("7.0.0"),
                ]),
            )
            .renamed("range")
            .flags(ArgFlags::OPTIONAL),
        ],
        history: &[("7.0.0", "The unit of the range, `BYTE` or `BIT`.")],
        ..Spec::DEFAULT
    },
    run: bitcount,
};

fn bitcount(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if x.has(Change::BitArgumentsFirst) {
        count_range(a, 0)?;
        Unit::parse(a, 4)?;
    }
    let mut buffer = StringBuffer::default();
    let row = match x.get(&x.key(a.at(1))) {
        None => {
            r.integer(0);
            return Ok(());
        }
        value => Row::of(value, &mut buffer)?,
    };
    let count = match count_range(a, row.len())? {
        Some((first, last)) => row.count_ones(first, last),
        None => 0,
    };
    r.integer(count as i64);
    Ok(())
}

/// The first and the last bit of the range in BITCOUNT's arguments; `None` if the range is empty. As in Valkey, the end
/// may be left out.
fn count_range(a: Args<'_>, len: usize) -> Result<Option<(usize, usize)>, Error> {
    if a.len() == 2 {
        return Ok(Unit::Byte.clip(0, -1, len));
    }
    if a.len() > 5 {
        return Err(Error::Syntax);
    }
    let start = parse_i64(a.at(2)).ok_or(Error::NotInteger)?;
    let end = a.get(3).map_or(Some(-1), parse_i64).ok_or(Error::NotInteger)?;
    if start < 0 && end < 0 && start > end {
        return Ok(None);
    }
    Ok(Unit::parse(a, 4)?.clip(start, end, len))
}

pub(crate) static BITPOS: ShardCommand = Command {
    spec: Spec {
        name: "bitpos",
        group: Group::Bitmap,
        since: "2.8.7",
        summary: "Finds the first set or clear bit of a string or of a part of it.",
        complexity: "O(N) with N bytes",
        arity: -3,
        flags: Flags::READONLY,
        acl: AclCategory::BITMAP,
        keys: &[KeySpec::one(1, KeyAccess::RO.with(KeyAccess::ACCESS))],
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new("bit", ArgKind::Integer),
            Arg::new(
                "index",
                ArgKind::Block(&[
                    Arg::new("start", ArgKind::Integer),
                    Arg::new(
                        "end_index",
                        ArgKind::Block(&[
                            Arg::new("end", ArgKind::Integer),
                            Arg::new(
                                "index_unit",
                                ArgKind::OneOf(&[
                                    Arg::new("byte", ArgKind::PureToken).token("BYTE"),
                                    Arg::new("bit", ArgKind::PureToken).token("BIT"),
                                ]),
                            )
                            .renamed("unit")
                            .flags(ArgFlags::OPTIONAL)
                            .since("7.0.0"),
                        ]),
                    )
                    .renamed("end-unit-block")
                    .flags(ArgFlags::OPTIONAL),
                ]),
            )
            .renamed("range")
            .flags(ArgFlags::OPTIONAL),
        ],
        history: &[("7.0.0", "The unit of the range, `BYTE` or `BIT`.")],
        ..Spec::DEFAULT
    },
    run: bitpos,
};

fn bitpos(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let bit = match parse_i64(a.at(2)).ok_or(Error::NotInteger)? {
        0 => false,
        1 => true,
        _ => return Err(Error::Text("ERR The bit argument must be 1 or 0.")),
    };
    if x.has(Change::BitArgumentsFirst) {
        position_range(a)?;
    }
    let mut buffer = StringBuffer::default();
    let row = match x.get(&x.key(a.at(1))) {
        None => {
            r.integer(if bit { -1 } else { 0 });
            return Ok(());
        }
        value => Row::of(value, &mut buffer)?,
    };
    let (start, unit, end) = position_range(a)?;
    let found = match unit.clip(start, end.unwrap_or(-1), row.len()) {
        None => None,
        // If the client gave no end, zeros follow the string.
        Some((first, last)) => row.find(first, last, bit).or((!bit && end.is_none()).then_some(row.len() * 8)),
    };
    r.integer(found.map_or(-1, |at| at as i64));
    Ok(())
}

/// BITPOS's start, unit, and end if it is given.
fn position_range(a: Args<'_>) -> Result<(i64, Unit, Option<i64>), Error> {
    if a.len() == 3 {
        return Ok((0, Unit::Byte, None));
    }
    if a.len() > 6 {
        return Err(Error::Syntax);
    }
    let start = parse_i64(a.at(3)).ok_or(Error::NotInteger)?;
    let unit = Unit::parse(a, 5)?;
    let end = a.get(4).map(|end| parse_i64(end).ok_or(Error::NotInteger)).transpose()?;
    Ok((start, unit, end))
}

/// The unit of a range's positions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    Byte,
    Bit,
}

impl Unit {
    /// Reads the unit at argument `at`; bytes if there is none.
    pub(super) fn parse(a: Args<'_>, at: usize) -> Result<Unit, Error> {
        if a.len() <= at || a.is(at, "byte") {
            Ok(Unit::Byte)
        } else if a.is(at, "bit") {
            Ok(Unit::Bit)
        } else {
            Err(Error::Syntax)
        }
    }

    /// The first and the last bit of the range from `start` to `end` in a string of `len` bytes.
    pub(super) fn clip(self, start: i64, end: i64, len: usize) -> Option<(usize, usize)> {
        match self {
            Unit::Byte => clip_to(start, end, len).map(|(first, last)| (first * 8, last * 8 + 7)),
            Unit::Bit => clip_to(start, end, len * 8),
        }
    }
}
