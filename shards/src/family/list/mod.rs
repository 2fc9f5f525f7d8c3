//! The commands on lists.
//!
//! `push` has the commands that add elements at an end, `pop` those that remove them (also the blocking ones), `shift` those that
//! move an element to another list, `batch` those that move several, and `inside` those that read and edit by index and value.
//! [`value::list`](crate::value::list) stores lists.

mod batch;
mod inside;
mod pop;
mod push;
mod shift;
#[cfg(test)]
mod tests;

pub(crate) use batch::awaited_len;

use crate::command::{Arg, ArgKind, Args};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::keyspace::Key;
use crate::number::parse_i64;
use crate::reply::Reply;
use crate::settings::NotifyFlags;
use crate::value::chunk::End;
use crate::value::item::Item;
use crate::value::list::ListLimit;

pub(crate) static COMMANDS: &[&ShardCommand] = &[
    &push::LPUSH,
    &push::RPUSH,
    &push::LPUSHX,
    &push::RPUSHX,
    &pop::LPOP,
    &pop::RPOP,
    &pop::LMPOP,
    &pop::BLPOP,
    &pop::BRPOP,
    &pop::BLMPOP,
    &shift::LMOVE,
    &shift::RPOPLPUSH,
    &shift::BLMOVE,
    &shift::BRPOPLPUSH,
    &batch::LMOVEM,
    &batch::BLMOVEM,
    &inside::LLEN,
    &inside::LINDEX,
    &inside::LRANGE,
    &inside::LPOS,
    &inside::LSET,
    &inside::LINSERT,
    &inside::LREM,
    &inside::LTRIM,
];

/// Longest element, in bytes: two of them and a whole chunk must fit into the buffer of an edit.
const ELEMENT_MAX: usize = (u32::MAX as usize - CHUNK_MAX) / 2;
/// Upper bound on the bytes of a multi-element chunk, including the size suffixes, under any `list-max-listpack-size`.
const CHUNK_MAX: usize = 1 << 17;

/// The argument LEFT or RIGHT, for COMMAND DOCS.
const ENDS: ArgKind =
    ArgKind::OneOf(&[Arg::new("left", ArgKind::PureToken).token("LEFT"), Arg::new("right", ArgKind::PureToken).token("RIGHT")]);

fn limit(x: &Exec<'_>) -> ListLimit {
    ListLimit::new(x.settings())
}

/// Refuses elements that are too long for a list.
fn check_elements(elements: Args<'_>) -> CommandResult {
    if elements.iter().any(|element| element.len() > ELEMENT_MAX) { Err(Error::StringTooLong) } else { Ok(()) }
}

fn integer(text: &[u8]) -> Result<i64, Error> {
    parse_i64(text).ok_or(Error::NotInteger)
}

/// Reads a number of at least `min`. For anything else the reply is `error`.
fn number_from(min: i64, text: &[u8], error: &'static str) -> Result<usize, Error> {
    let number = parse_i64(text).filter(|&number| number >= min);
    number.and_then(|number| usize::try_from(number).ok()).ok_or(Error::Text(error))
}

/// The end that the argument at `index` names.
fn end_of(a: Args<'_>, index: usize) -> Result<End, Error> {
    if a.is(index, "left") {
        Ok(End::Front)
    } else if a.is(index, "right") {
        Ok(End::Back)
    } else {
        Err(Error::Syntax)
    }
}

#[inline]
fn write_item(r: &mut Reply<'_>, item: Item<'_>) {
    match item {
        Item::Bytes(bytes) => r.bulk(bytes),
        Item::Int(number) => r.bulk_integer(number),
    }
}

fn push_event(x: &mut Exec<'_>, end: End, key: &Key<'_>) {
    x.event(NotifyFlags::LIST, if end == End::Front { "lpush" } else { "rpush" }, key);
}

/// Publishes the event for elements removed from `end`. If the list is now empty, removes the key.
fn taken(x: &mut Exec<'_>, end: End, key: &Key<'_>, emptied: bool) {
    x.event(NotifyFlags::LIST, if end == End::Front { "lpop" } else { "rpop" }, key);
    if emptied {
        x.delete_emptied(key);
    }
}
