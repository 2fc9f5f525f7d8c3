//! Reading by index: ARGET, ARMGET, ARGETRANGE, ARSCAN, ARLEN, ARCOUNT.

use super::syntax::{
    END, INDEX, KEY, LIMIT, READING, READING_FAST, START, parse_index, parse_indexes, parse_limit, parse_range, write_element,
    write_index, write_value,
};
use super::value::Array;
use crate::command::{ArgFlags, Args, Command, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::reply::{Aggregate, Reply};

/// Most positions that ARGETRANGE returns. Its reply has a null for each empty one, so the elements do not bound its length.
const RANGE_MAX: u64 = 1_000_000;

pub(crate) static ARGET: ShardCommand = Command {
    spec: Spec { name: "arget", summary: "Reads an element of an array.", arity: 3, args: &[KEY, INDEX], ..READING_FAST },
    run: arget,
};

fn arget(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let array = x.extension::<Array>(&x.key(a.at(1)))?;
    let index = parse_index(a.at(2))?;
    write_value(array.and_then(|array| array.get(index)), r);
    Ok(())
}

pub(crate) static ARMGET: ShardCommand = Command {
    spec: Spec {
        name: "armget",
        summary: "Reads several elements of an array.",
        complexity: "O(N) in the number of indexes",
        arity: -3,
        args: &[KEY, INDEX.flags(ArgFlags::MULTIPLE)],
        ..READING_FAST
    },
    run: armget,
};

fn armget(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let mut repeats = x.repeats();
    let array = x.extension::<Array>(&x.key(a.at(1)))?;
    let indexes = parse_indexes(a.from(2).iter())?;
    r.array(indexes.len());
    for index in indexes {
        write_value(array.and_then(|array| array.get(index)), r);
        repeats.note(index, r)?;
    }
    Ok(())
}

pub(crate) static ARGETRANGE: ShardCommand = Command {
    spec: Spec {
        name: "argetrange",
        summary: "Reads a range of an array, with a null for each empty position.",
        complexity: "O(N) in the length of the range",
        arity: 4,
        args: &[KEY, START, END],
        ..READING
    },
    run: argetrange,
};

fn argetrange(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (from, to) = parse_range(a)?;
    let array = x.extension::<Array>(&x.key(a.at(1)))?;
    if from.abs_diff(to) >= RANGE_MAX {
        return Err(Error::Owned(format!("ERR range exceeds maximum of {RANGE_MAX} items")));
    }
    r.array(from.abs_diff(to) as usize + 1);
    write_positions(array.unwrap_or(&Array::default()), from, to, r);
    Ok(())
}

/// Writes a value or a null for each position from `from` to `to`, in either direction.
pub(crate) fn write_positions(array: &Array, from: u64, to: u64, r: &mut Reply<'_>) {
    let mut written = 0;
    for (index, value) in array.walk(from, to) {
        (written..index.abs_diff(from)).for_each(|_| r.null());
        r.bulk(value);
        written = index.abs_diff(from) + 1;
    }
    (written..=to.abs_diff(from)).for_each(|_| r.null());
}

pub(crate) static ARSCAN: ShardCommand = Command {
    spec: Spec {
        name: "arscan",
        summary: "Lists the elements in a range of an array with their indexes.",
        complexity: "O(N) in the number of elements returned",
        arity: -4,
        args: &[KEY, START, END, LIMIT.flags(ArgFlags::OPTIONAL)],
        ..READING
    },
    run: arscan,
};

fn arscan(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (from, to) = parse_range(a)?;
    let limit = match a.len() {
        4 => usize::MAX,
        6 if a.is(4, "limit") => parse_limit(a.at(5))?,
        6 => return Err(Error::Syntax),
        _ => return Err(Error::wrong_arity(x.spec.name)),
    };
    let array = x.extension::<Array>(&x.key(a.at(1)))?;
    let (header, mut count) = (r.deferred(), 0);
    for element in array.into_iter().flat_map(|array| array.walk(from, to)).take(limit) {
        write_element(element, r);
        count += 1;
    }
    r.finish(header, Aggregate::Array, count);
    Ok(())
}

pub(crate) static ARLEN: ShardCommand = Command {
    spec: Spec { name: "arlen", summary: "Returns an array's greatest index plus one.", arity: 2, ..READING_FAST },
    run: arlen,
};

fn arlen(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    write_index(x.extension(&x.key(a.at(1)))?.map_or(0, Array::length), r);
    Ok(())
}

pub(crate) static ARCOUNT: ShardCommand = Command {
    spec: Spec { name: "arcount", summary: "Counts the elements of an array.", arity: 2, ..READING_FAST },
    run: arcount,
};

fn arcount(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    r.integer(x.extension(&x.key(a.at(1)))?.map_or(0, Array::count) as i64);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::family::testing::Session;

    #[test]
    fn empty_positions_are_nulls_or_left_out() {
        Session::new().check(&[
            ("ARMSET a 1 x 3 y", ":2"),
            ("ARGET a 1", "$1 x"),
            ("ARGET a 2", "$-1"),
            ("ARMGET a 3 0 3", "*3 $1 y $-1 $1 y"),
            ("ARGETRANGE a 0 4", "*5 $-1 $1 x $-1 $1 y $-1"),
            ("ARGETRANGE a 3 0", "*4 $1 y $-1 $1 x $-1"),
            ("ARSCAN a 0 18446744073709551614", "*2 *2 :1 $1 x *2 :3 $1 y"),
            ("ARSCAN a 9 0 LIMIT 1", "*1 *2 :3 $1 y"),
            ("ARLEN a", ":4"),
            ("ARCOUNT a", ":2"),
            ("ARGETRANGE missing 1 0", "*2 $-1 $-1"),
            ("ARSCAN missing 0 9", "*0"),
            ("ARLEN missing", ":0"),
        ]);
    }

    #[test]
    fn huge_indexes_are_strings_or_big_numbers() {
        let mut s = Session::new();
        s.check(&[("ARSET a 18446744073709551614 x", ":1"), ("ARLEN a", "$20 18446744073709551615")]);
        s.resp3 = true;
        s.check(&[("ARLEN a", "(18446744073709551615")]);
    }

    #[test]
    fn a_range_has_at_most_a_million_positions() {
        let mut s = Session::new();
        s.check(&[("ARGETRANGE a 1000000 0", "-ERR range exceeds maximum of 1000000 items")]);
        assert!(cfg!(miri) || s.run("ARGETRANGE a 1 1000000").starts_with("*1000000 $-1"));
    }

    #[test]
    fn options_are_checked_before_the_key() {
        Session::new().check(&[
            ("SET s x", "+OK"),
            ("ARSCAN s 0 x", "-ERR invalid array index"),
            ("ARSCAN s 0 1 LIMIT", "-ERR wrong number of arguments for 'arscan' command"),
            ("ARSCAN s 0 1 LIMIT 0", "-ERR LIMIT must be positive"),
            ("ARSCAN s 0 1 COUNT 1", "-ERR syntax error"),
        ]);
    }
}
