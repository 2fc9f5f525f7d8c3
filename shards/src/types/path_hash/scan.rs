//! PHSCAN over the fields of a path, and PHPATHSCAN over the paths.

use super::syntax::{COUNT, KEY, PATH, PREFIX, READING, at_least};
use super::value::PathHash;
use crate::command::{Arg, ArgKind, Args, Command, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::family::scan::{ScanOptions, ScanReply, parse_cursor};
use crate::reply::Reply;

const COUNT_DEFAULT: usize = 10;
const OF_A_CALL: &str = "O(log N + COUNT) for each call";

/// The options from `at` on: the word behind `filter`, and COUNT.
fn options<'a>(a: Args<'a>, at: usize, filter: &str) -> Result<(Option<&'a [u8]>, usize), Error> {
    let mut word = None;
    let mut count = None;
    for at in (at..a.len()).step_by(2) {
        if a.is(at, "count") && count.is_none() {
            count = Some(at_least(a, at + 1, 1)?);
        } else if a.is(at, filter) && word.is_none() {
            word = Some(a.get(at + 1).ok_or(Error::Syntax)?);
        } else {
            return Err(Error::Syntax);
        }
    }
    Ok((word, count.unwrap_or(COUNT_DEFAULT)))
}

pub(super) static PHSCAN: ShardCommand = Command {
    spec: Spec {
        name: "phscan",
        summary: "Goes through the fields of a path in a path hash.",
        complexity: OF_A_CALL,
        arity: -4,
        args: &[KEY, PATH, Arg::new("cursor", ArgKind::Integer), Arg::option("pattern", "MATCH", ArgKind::Pattern), COUNT],
        ..READING
    },
    run: phscan,
};

fn phscan(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let cursor = parse_cursor(a.at(3))?;
    let (pattern, count) = options(a, 4, "match")?;
    let small_len_max = x.settings().hash_max_listpack_entries;
    let Some(path) = x.extension::<PathHash>(&x.key(a.at(1)))?.and_then(|value| value.get(a.at(2))) else {
        ScanReply::empty(r);
        return Ok(());
    };
    let fields = path.fields();
    // As a small hash, a path with few fields is returned at once.
    let count = if fields.len() <= small_len_max { usize::MAX } else { count };
    let pattern = pattern.filter(|pattern| *pattern != b"*");
    let mut reply = ScanReply::new(ScanOptions { pattern, count, type_name: None, no_values: false }, r);
    let mut last_hash = 0;
    let mut next = 0;
    for (seen, field) in fields.iter_from(fields.seek(|field| u64::from(field.hash()) < cursor)).enumerate() {
        if seen >= count && field.hash() > last_hash {
            next = field.hash();
            break;
        }
        last_hash = field.hash();
        reply.offer_pair(field.name(), field.value());
    }
    reply.finish(next.into(), r);
    Ok(())
}

pub(super) static PHPATHSCAN: ShardCommand = Command {
    spec: Spec {
        name: "phpathscan",
        summary: "Goes through the paths of a path hash in their order.",
        complexity: OF_A_CALL,
        arity: -3,
        args: &[KEY, Arg::new("cursor", ArgKind::String), PREFIX, COUNT],
        ..READING
    },
    run: phpathscan,
};

/// A cursor is `0`, or this and the last path that was returned, in hexadecimal digits.
const CURSOR_START: &str = "1:";

fn phpathscan(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (prefix, count) = options(a, 3, "prefix")?;
    let prefix = prefix.unwrap_or_default();
    let last = match a.at(2) {
        b"0" => None,
        cursor => {
            let last = cursor.strip_prefix(CURSOR_START.as_bytes()).and_then(|digits| hex::decode(digits).ok());
            Some(last.ok_or(Error::Text("ERR invalid cursor"))?)
        }
    };
    if last.as_ref().is_some_and(|last| !last.starts_with(prefix)) {
        return Err(Error::Text("ERR cursor does not belong to the requested prefix"));
    }
    let Some(paths) = x.extension::<PathHash>(&x.key(a.at(1)))?.map(PathHash::paths) else {
        ScanReply::empty(r);
        return Ok(());
    };
    let from = paths.seek(|path| last.as_deref().map_or(path.name() < prefix, |last| path.name() <= last));
    let mut names = paths.iter_from(from).map(|path| path.name()).take_while(|name| name.starts_with(prefix));
    let found: Vec<_> = names.by_ref().take(count).collect();
    let last = found.last().filter(|_| found.len() == count && names.next().is_some());
    r.array(2);
    r.bulk(last.map_or_else(|| "0".to_owned(), |last| format!("{CURSOR_START}{}", hex::encode(last))).as_bytes());
    r.array(found.len());
    found.iter().for_each(|name| r.bulk(name));
    Ok(())
}
