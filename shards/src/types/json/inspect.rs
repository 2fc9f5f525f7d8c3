//! The commands that tell something about each match: its type, length, names, memory or form in RESP, or where it has an element.

use super::reading::Reading;
use super::replies::{write_count, write_each, write_or_null, write_resp};
use super::syntax::{EXPECTED_STRING, KEY, NO_ARRAY, NO_KEY, NO_PATH, OPTIONAL_PATH, PATH, READS, VALUE};
use super::syntax::{from_either_end, integer, operand, path_at, word};
use crate::command::{Arg, ArgFlags, ArgKind, Args, Command, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::reply::Reply;
use kvjson::{Array, Node, Nodes, Object, Path, Query, View};

const NO_OBJECT: Error = Error::Text("ERR Path does not exist or not an object");

pub(crate) static TYPE: ShardCommand = Command {
    spec: Spec { name: "json.type", summary: "Returns the types of the JSON values at a path.", ..READS },
    run: type_of,
};

fn type_of(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let path = path_at(a, 2);
    let nodes = Reading::of(x, a.at(1))?.map(|mut reading| select_leniently(path, &mut reading)).transpose()?;
    let write = |node: Node<'_>, r: &mut Reply<'_>| {
        r.bulk(match node.view() {
            View::Null => b"null",
            View::Bool(_) => b"boolean",
            View::Int(_) | View::Uint(_) => b"integer",
            View::Float(_) => b"number",
            View::Str(_) => b"string",
            View::Array(_) => b"array",
            View::Object(_) => b"object",
        });
    };
    if r.resp3 {
        r.array(1);
    }
    match nodes {
        Some(nodes) if !Path::is_legacy_text(path) => write_each(nodes.into_iter().map(Some), r, write),
        nodes => write_or_null(nodes.and_then(|nodes| nodes.first().copied()), r, write),
    }
    Ok(())
}

pub(crate) static STRLEN: ShardCommand = Command {
    spec: Spec { name: "json.strlen", summary: "Returns the lengths in bytes of the JSON strings at a path.", ..READS },
    run: strlen,
};

fn strlen(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let len = |node: Node<'_>| if let View::Str(string) = node.view() { Some(string.len()) } else { None };
    Question { other_type: EXPECTED_STRING, ..Question::of(x, a)? }.answer(r, len, write_count)
}

pub(crate) static ARRLEN: ShardCommand = Command {
    spec: Spec { name: "json.arrlen", summary: "Returns the lengths of the JSON arrays at a path.", ..READS },
    run: arrlen,
};

fn arrlen(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    Question { other_type: NO_ARRAY, ..Question::of(x, a)? }.answer(r, |node| array(node).map(Array::len), write_count)
}

pub(crate) static OBJLEN: ShardCommand = Command {
    spec: Spec { name: "json.objlen", summary: "Counts the members of the JSON objects at a path.", ..READS },
    run: objlen,
};

fn objlen(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let other_type = Error::Text("WRONGTYPE wrong type of path value - expected object");
    let question = Question { no_key: Err(NO_OBJECT), no_match: Ok(()), other_type, ..Question::of(x, a)? };
    question.answer(r, |node| object(node).map(Object::len), write_count)
}

pub(crate) static OBJKEYS: ShardCommand = Command {
    spec: Spec { name: "json.objkeys", summary: "Returns the names in the JSON objects at a path.", ..READS },
    run: objkeys,
};

fn objkeys(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    Question { no_match: Ok(()), other_type: NO_OBJECT, ..Question::of(x, a)? }.answer(r, object, |object, r| {
        r.array(object.len());
        object.iter().for_each(|(name, _)| r.bulk(name));
    })
}

pub(crate) static RESP: ShardCommand = Command {
    spec: Spec { name: "json.resp", summary: "Returns the JSON values at a path as nested replies.", ..READS },
    run: resp,
};

fn resp(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let Some(mut reading) = Reading::of(x, a.at(1))? else {
        r.null();
        return Ok(());
    };
    let selection = reading.query(&Query::from_bytes(path_at(a, 2))?)?;
    match (&selection.nodes()[..], selection.is_legacy()) {
        ([], true) => return Err(NO_PATH),
        ([first, ..], true) => write_resp(*first, r),
        (nodes, false) => reading.write_each(nodes, r, write_resp)?,
    }
    Ok(())
}

const RANGE: &[Arg] = &[Arg::new("start", ArgKind::Integer), Arg::new("stop", ArgKind::Integer).flags(ArgFlags::OPTIONAL)];

pub(crate) static ARRINDEX: ShardCommand = Command {
    spec: Spec {
        name: "json.arrindex",
        summary: "Finds a value in the JSON arrays at a path.",
        arity: -4,
        args: &[KEY, PATH, VALUE, Arg::new("range", ArgKind::Block(RANGE)).flags(ArgFlags::OPTIONAL)],
        ..READS
    },
    run: arrindex,
};

fn arrindex(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (start, stop) = (a.get(4).map_or(Ok(0), integer)?, a.get(5).map_or(Ok(0), integer)?);
    if a.len() > 6 {
        return Err(Error::wrong_arity(x.spec.name));
    }
    let (sought, other_type) = (operand(a.at(3))?, Error::Text("WRONGTYPE wrong type of path value - expected array"));
    let question = Question { other_type, ..Question::of(x, a)? };
    question.reading.as_ref().ok_or(NO_PATH)?;
    question.answer(r, array, |array, r| {
        let len = array.len();
        let start = from_either_end(start, len).min(len.saturating_sub(1));
        let end = if stop == 0 { len } else { from_either_end(stop, len) };
        let found = (start..end).zip(array.iter_from(start)).find(|(_, element)| *element == sought.root());
        r.integer(found.map_or(-1, |(index, _)| index as i64));
    })
}

const MEMORY: Arg = Arg::new("memory", ArgKind::Block(&[KEY, OPTIONAL_PATH])).token("MEMORY");

pub(crate) static DEBUG: ShardCommand = Command {
    spec: Spec {
        name: "json.debug",
        summary: "Returns the memory of the JSON values at a path.",
        keys: &[KeySpec::after("MEMORY", 1, KeyAccess::RO)],
        args: &[Arg::new("subcommand", ArgKind::OneOf(&[MEMORY, word("help", "HELP")]))],
        ..READS
    },
    run: debug,
};

fn debug(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if a.is(1, "help") {
        r.array(2);
        r.bulk(b"MEMORY <key> [path] - reports memory usage");
        r.bulk(b"HELP                - this message");
        return Ok(());
    } else if !a.is(1, "memory") {
        return Err(Error::Text("ERR unknown subcommand - try `JSON.DEBUG HELP`"));
    } else if a.len() < 3 {
        return Err(Error::wrong_arity(x.spec.name));
    }
    match Question::of(x, a.from(1))? {
        Question { reading: None, path, .. } if Path::is_legacy_text(path) => r.integer(0),
        Question { reading: None, .. } => r.array(0),
        question => question.answer(r, |node| Some(node.heap_bytes()), write_count)?,
    }
    Ok(())
}

/// A key and a path, and the replies in which Redis's commands differ. `Ok` stands for a null.
struct Question<'a> {
    reading: Option<Reading<'a>>,
    path: &'a [u8],
    /// For JSONPath. With a legacy path a missing key gives a null.
    no_key: CommandResult,
    /// These two are for a legacy path.
    no_match: CommandResult,
    other_type: Error,
}

impl<'a> Question<'a> {
    fn of(x: &'a mut Exec<'_>, a: Args<'a>) -> Result<Self, Error> {
        Ok(Question {
            reading: Reading::of(x, a.at(1))?,
            path: path_at(a, 2),
            no_key: Err(NO_KEY),
            no_match: Err(NO_PATH),
            other_type: NO_PATH,
        })
    }

    /// `ask` returns `None` for a match of another type. A legacy path gets the answer for its first match.
    fn answer<T>(
        self,
        r: &mut Reply<'_>,
        ask: impl Fn(Node<'a>) -> Option<T>,
        write: impl Fn(T, &mut Reply<'_>),
    ) -> CommandResult {
        let select = if self.no_match.is_ok() { select_leniently } else { select };
        let is_legacy = Path::is_legacy_text(self.path);
        let Some(mut reading) = self.reading else {
            let outcome = if is_legacy { Ok(()) } else { self.no_key };
            return outcome.map(|()| r.null());
        };
        match (&select(self.path, &mut reading)?[..], is_legacy) {
            ([], true) => self.no_match.map(|()| r.null())?,
            ([first, ..], true) => write(ask(*first).ok_or(self.other_type)?, r),
            (nodes, false) => reading.write_each(nodes, r, |node, r| write_or_null(ask(node), r, &write))?,
        }
        Ok(())
    }
}

fn select<'a>(path: &[u8], reading: &mut Reading<'a>) -> Result<Nodes<'a>, kvjson::Error> {
    reading.select(&Path::from_bytes(path)?)
}

/// Where a legacy path without a match gives a null, one with a syntax error does too.
fn select_leniently<'a>(path: &[u8], reading: &mut Reading<'a>) -> Result<Nodes<'a>, kvjson::Error> {
    match select(path, reading) {
        Err(kvjson::Error::PathSyntax { .. }) if Path::is_legacy_text(path) => Ok(Nodes::new()),
        selected => selected,
    }
}

fn array(node: Node<'_>) -> Option<Array<'_>> {
    if let View::Array(array) = node.view() { Some(array) } else { None }
}

fn object(node: Node<'_>) -> Option<Object<'_>> {
    if let View::Object(object) = node.view() { Some(object) } else { None }
}
