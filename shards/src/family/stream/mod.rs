//! The commands on streams.
//!
//! `write` has those that add and remove entries, `remove` those that remove them with regard to groups, `read` those that read them without a group (also waiting), `consume` those of a group's consumers, `group`
//! XGROUP, `release` XNACK, `produce` what adds a message at most once, and `info` XINFO. [`value::stream`](crate::value::stream) stores streams.

mod allowance;
mod consume;
mod group;
mod info;
mod produce;
mod read;
mod release;
mod remove;
#[cfg(test)]
mod tests;
mod write;

pub(super) use group::XGROUP_CREATE;
pub use read::{args_to_repeat, has_news, is_to_block};

use crate::command::Args;
use crate::error::{Error, until_nul};
use crate::exec::{Exec, ShardCommand};
use crate::family::elements::bulk_item;
use crate::number::parse_i64;
use crate::reply::Reply;
use crate::value::stream::{Entry, StreamId};

pub static COMMANDS: &[&ShardCommand] = &[
    &write::XADD,
    &write::XTRIM,
    &write::XDEL,
    &write::XSETID,
    &produce::XCFGSET,
    &produce::XIDMPRECORD,
    &remove::XDELEX,
    &remove::XACKDEL,
    &read::XLEN,
    &read::XRANGE,
    &read::XREVRANGE,
    &read::XREAD,
    &group::XGROUP,
    &group::XGROUP_CREATE,
    &group::XGROUP_CREATECONSUMER,
    &group::XGROUP_DELCONSUMER,
    &group::XGROUP_DESTROY,
    &group::XGROUP_SETID,
    &group::XGROUP_HELP,
    &consume::XREADGROUP,
    &consume::XACK,
    &release::XNACK,
    &consume::XPENDING,
    &consume::XCLAIM,
    &consume::XAUTOCLAIM,
    &info::XINFO,
    &info::XINFO_STREAM,
    &info::XINFO_GROUPS,
    &info::XINFO_CONSUMERS,
    &info::XINFO_HELP,
];

const INVALID_ID: Error = Error::Text("ERR Invalid stream ID specified as stream command argument");
/// Longest text that is read as an id.
const ID_TEXT_MAX: usize = 127;

/// Reads an id whose second part may be missing: then it is `missing_seq`.
fn parse_id(text: &[u8], missing_seq: u64) -> Result<StreamId, Error> {
    if text.len() > ID_TEXT_MAX {
        return Err(INVALID_ID);
    }
    let text = until_nul(text);
    let (ms, seq) = match text.iter().position(|&byte| byte == b'-') {
        Some(at) => (&text[..at], parse_part(&text[at + 1..])),
        None => (text, Some(missing_seq)),
    };
    parse_part(ms).zip(seq).map(|(ms, seq)| StreamId::new(ms, seq)).ok_or(INVALID_ID)
}

/// As strtoull reads a number without a minus.
fn parse_part(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text.trim_ascii_start()).ok()?.parse().ok()
}

/// As [`parse_id`], or one of the words `-` and `+` for the least and the greatest id.
fn parse_id_or_end(text: &[u8], missing_seq: u64) -> Result<StreamId, Error> {
    match text {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        _ => parse_id(text, missing_seq),
    }
}

/// Parses the start of an interval. A leading `(` makes it exclusive: the result is the next id.
fn parse_start(text: &[u8]) -> Result<StreamId, Error> {
    match text {
        [b'(', id @ ..] if !id.is_empty() => parse_id(id, 0)?.next().ok_or(Error::Text("ERR invalid start ID for the interval")),
        _ => parse_id_or_end(text, 0),
    }
}

/// Parses the end of an interval. A leading `(` makes it exclusive: the result is the previous id.
fn parse_end(text: &[u8]) -> Result<StreamId, Error> {
    match text {
        [b'(', id @ ..] if !id.is_empty() => {
            parse_id(id, u64::MAX)?.previous().ok_or(Error::Text("ERR invalid end ID for the interval"))
        }
        _ => parse_id_or_end(text, u64::MAX),
    }
}

fn integer(text: &[u8]) -> Result<i64, Error> {
    parse_i64(text).ok_or(Error::NotInteger)
}

/// Reads a count for which 0 and less mean the same.
fn count(text: &[u8]) -> Result<usize, Error> {
    Ok(usize::try_from(integer(text)?).unwrap_or(0))
}

/// How many entries a count stands for; 0: all.
fn at_most(count: usize) -> usize {
    if count == 0 { usize::MAX } else { count }
}

/// An error that quotes two of the client's arguments.
fn no_group(before: &str, first: &[u8], between: &str, second: &[u8], after: &str) -> Error {
    let [first, second] = [first, second].map(until_nul);
    Error::Bytes([before.as_bytes(), first, between.as_bytes(), second, after.as_bytes()].concat())
}

fn write_id(r: &mut Reply<'_>, id: StreamId) {
    r.bulk(&id.text());
}

fn write_entry(r: &mut Reply<'_>, entry: &Entry<'_>) {
    r.array(2);
    write_content(r, entry);
}

/// The id and the fields of an entry: two elements of an array.
fn write_content(r: &mut Reply<'_>, entry: &Entry<'_>) {
    let fields = entry.fields();
    write_id(r, entry.id);
    r.array(2 * fields.len());
    fields.for_each(|(name, value)| {
        bulk_item(r, name);
        bulk_item(r, value);
    });
}

/// Handler of a container. Never runs: the node refuses a missing or an unknown subcommand.
fn container(_: &mut Exec<'_>, _: Args<'_>, _: &mut Reply<'_>) -> Result<(), Error> {
    Err(Error::Syntax)
}
