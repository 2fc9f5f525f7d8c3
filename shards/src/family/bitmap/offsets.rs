//! BITRANGEINTARRAY: the positions of the set or the clear bits in a range.

use super::row::Row;
use super::scan::Unit;
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::expansion::UNCHECKED_BYTES;
use crate::family::string::StringBuffer;
use crate::number::parse_i64;
use crate::reply::Reply;

/// The memory for one position: in the list that is collected, and in the reply.
const POSITION_BYTES: usize = 24;

pub(crate) static BITRANGEINTARRAY: ShardCommand = Command {
    spec: Spec {
        name: "bitrangeintarray",
        group: Group::Bitmap,
        since: "8.12.0",
        summary: "Lists the positions of the set or the clear bits in a range.",
        complexity: "O(N + M) with N bytes or containers in the range, and M positions",
        arity: -4,
        flags: Flags::READONLY,
        acl: AclCategory::BITMAP,
        keys: &[KeySpec::one(1, KeyAccess::RO.with(KeyAccess::ACCESS))],
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new("start", ArgKind::Integer),
            Arg::new("end", ArgKind::Integer),
            Arg::new(
                "unit",
                ArgKind::OneOf(&[
                    Arg::new("byte", ArgKind::PureToken).token("BYTE"),
                    Arg::new("bit", ArgKind::PureToken).token("BIT"),
                ]),
            )
            .flags(ArgFlags::OPTIONAL),
            Arg::option("count", "LIMIT", ArgKind::Integer),
            Arg::option("zeros", "ZEROS", ArgKind::PureToken),
        ],
        ..Spec::DEFAULT
    },
    run: bitrangeintarray,
};

fn bitrangeintarray(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let query = Query::parse(a)?;
    let allowance = x.allowance();
    let mut buffer = StringBuffer::default();
    let row = Row::of(x.get(&x.key(a.at(1))), &mut buffer)?;
    let mut found = Vec::new();
    if let Some((mut from, mut last)) = query.range(row.len()) {
        let span = last - from + 1;
        if query.limit.min(span) > UNCHECKED_BYTES / POSITION_BYTES {
            let ones = row.count_ones(from, last) as usize;
            let bytes = query.limit.min(if query.bit { ones } else { span - ones }).saturating_mul(POSITION_BYTES);
            if bytes > UNCHECKED_BYTES {
                allowance.admit(0, bytes as u64)?;
            }
        }
        while from <= last
            && let Some(at) = row.find(from, last, query.bit)
        {
            found.push(at);
            from = at + 1;
            if found.len() == query.limit {
                // A page of bytes ends with a whole byte.
                last = if query.unit == Unit::Byte { at | 7 } else { at };
            }
        }
    }
    r.array(found.len());
    found.into_iter().for_each(|at| r.integer(at as i64));
    Ok(())
}

struct Query {
    start: i64,
    end: i64,
    unit: Unit,
    limit: usize,
    bit: bool,
}

impl Query {
    fn parse(a: Args<'_>) -> Result<Query, Error> {
        let integer = |at| parse_i64(a.at(at)).ok_or(Error::NotInteger);
        let mut query = Query { start: integer(2)?, end: integer(3)?, unit: Unit::Byte, limit: usize::MAX, bit: true };
        let mut at = 4;
        while at < a.len() {
            if a.is(at, "zeros") {
                query.bit = false;
            } else if a.is(at, "limit") && at + 1 < a.len() {
                at += 1;
                query.limit = usize::try_from(integer(at)?).map_err(|_| Error::Text("ERR LIMIT can't be negative"))?;
            } else {
                query.unit = Unit::parse(a, at)?;
            }
            at += 1;
        }
        Ok(query)
    }

    /// The first and the last bit to look at in a row of `len` bytes; `None` if there is none.
    fn range(&self, len: usize) -> Option<(usize, usize)> {
        let is_reversed = self.end < self.start && self.start < 0;
        self.unit.clip(self.start, self.end, len).filter(|_| self.limit > 0 && !is_reversed)
    }
}
