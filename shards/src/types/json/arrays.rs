//! The commands that add and remove elements of arrays.

use super::change::{Growth, Update};
use super::replies::{Format, write_count, write_or_null};
use super::syntax::{GROWS, KEY, NO_ARRAY, PATH, VALUE, WRITES, WRITES_AND_SHOWS, from_either_end, integer, limits, path_at};
use crate::command::{Arg, ArgFlags, ArgKind, Args, Command, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::number::parse_i64;
use crate::reply::Reply;
use kvjson::{Document, Edit, Node, Path, View};

const INDEX: Arg = Arg::new("index", ArgKind::Integer);
const VALUES: Arg = VALUE.flags(ArgFlags::MULTIPLE);

pub(crate) static ARRAPPEND: ShardCommand = Command {
    spec: Spec {
        name: "json.arrappend",
        summary: "Appends values to the JSON arrays at a path.",
        arity: -3,
        args: &[KEY, PATH, VALUES],
        ..GROWS
    },
    run: |x, a, r| if a.len() > 3 { insert(x, a, r, None) } else { Err(Error::wrong_arity(x.spec.name)) },
};

pub(crate) static ARRINSERT: ShardCommand = Command {
    spec: Spec {
        name: "json.arrinsert",
        summary: "Inserts values into the JSON arrays at a path.",
        arity: -5,
        args: &[KEY, PATH, INDEX, VALUES],
        ..GROWS
    },
    run: |x, a, r| insert(x, a, r, Some(integer(a.at(3))?)),
};

/// Without an index, appends.
fn insert(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>, index: Option<i64>) -> CommandResult {
    let (event, texts) = if index.is_some() { ("json.arrinsert", a.from(4)) } else { ("json.arrappend", a.from(3)) };
    let values = texts.iter().map(|text| Document::parse_with(text, limits(x), None)).collect::<Result<Vec<_>, _>>()?;
    let depth = 1 + values.iter().map(|value| value.root().depth()).max().unwrap_or(0);
    let growth = Growth { size: values.iter().map(Document::size).sum(), depth };
    let results = Update { key: a.at(1), path: a.at(2), event, growth }.run(x, |value| {
        let View::Array(array) = value else { return Ok(None) };
        let len = array.len();
        if index.is_some_and(|index| index.unsigned_abs() > len as u64) {
            return Err(Error::Text("ERR index out of bounds"));
        }
        Ok(Some((Edit::Insert(index.map_or(len, |index| from_either_end(index, len)), &values), len + values.len())))
    })?;
    results.write(r, NO_ARRAY, write_count)
}

pub(crate) static ARRPOP: ShardCommand = Command {
    spec: Spec {
        name: "json.arrpop",
        summary: "Removes and returns an element of the JSON arrays at a path.",
        args: &[KEY, Arg::new("place", ArgKind::Block(&[PATH, INDEX.flags(ArgFlags::OPTIONAL)])).flags(ArgFlags::OPTIONAL)],
        ..WRITES_AND_SHOWS
    },
    run: arrpop,
};

fn arrpop(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let has_format = a.len() > 3 && a.is(2, "format");
    let (format, rest) = if has_format { (Format::parse(a.at(3), "STRINGS", r)?, a.from(4)) } else { (Format::Text, a.from(2)) };
    // As in Redis, an index that is no integer means the last element.
    let (path, index) = (path_at(rest, 0), rest.get(1).and_then(parse_i64).unwrap_or(-1));
    if format != Format::Text && Path::is_legacy_text(path) {
        return Err(Error::Text("Legacy paths are supported only with FORMAT STRINGS"));
    }
    let results = Update { key: a.at(1), path, event: "json.arrpop", growth: Growth::default() }.run(x, |value| {
        let View::Array(array) = value else { return Ok(None) };
        let len = array.len();
        let index = from_either_end(index, len).min(len.saturating_sub(1));
        Ok(Some((Edit::Remove(index..len.min(index + 1)), array.get(index).map(Node::to_document))))
    })?;
    if has_format {
        // A replica and the log read commands in RESP2, which has no FORMAT.
        x.effect_is_not_own_text();
        if x.changes() > 0 {
            x.effect(&[b"JSON.ARRPOP", a.at(1), path, index.to_string().as_bytes()]);
        }
    }
    results.write(r, NO_ARRAY, |popped, r| write_or_null(popped, r, |popped, r| format.write(popped.root(), r)))
}

pub(crate) static ARRTRIM: ShardCommand = Command {
    spec: Spec {
        name: "json.arrtrim",
        summary: "Keeps only a range of the JSON arrays at a path.",
        arity: 5,
        args: &[KEY, PATH, Arg::new("start", ArgKind::Integer), Arg::new("stop", ArgKind::Integer)],
        ..WRITES
    },
    run: arrtrim,
};

fn arrtrim(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (start, stop) = (integer(a.at(3))?, integer(a.at(4))?);
    let results = Update { key: a.at(1), path: a.at(2), event: "json.arrtrim", growth: Growth::default() }.run(x, |value| {
        let View::Array(array) = value else { return Ok(None) };
        let len = array.len();
        let end = len.min(from_either_end(stop, len) + 1);
        let kept = from_either_end(start, len).min(end)..end;
        Ok(Some((Edit::Keep(kept.clone()), kept.len())))
    })?;
    results.write(r, NO_ARRAY, write_count)
}
