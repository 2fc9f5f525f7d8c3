//! What an undo knows of queues: a consumer has taken the element that it got, and waiting elements can return beside new ones.

use crate::moment::Position;
use crate::writes::Write;
use kvops::client::Value;

/// Elements in one command.
const CHUNK_ELEMENTS: usize = 1000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum End {
    Left,
    Right,
}

/// Elements that a list lacks at one end, in the list's order.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Missing<'a> {
    end: End,
    pub elements: &'a [Value],
}

pub(crate) fn push_of<'a>(write: &'a Write<'_>) -> Option<(&'a [u8], End)> {
    let words = write.words();
    match write.meaning.name {
        "lpush" | "lpushx" => Some((words.get(1)?, End::Left)),
        "rpush" | "rpushx" => Some((words.get(1)?, End::Right)),
        _ => None,
    }
}

pub(crate) fn is_pop(write: &Write<'_>) -> bool {
    matches!(write.meaning.name, "lpop" | "rpop" | "lmove" | "rpoplpush" | "zpopmin" | "zpopmax")
}

/// Commands that do what a pop with this reply has done, whatever else the key has. `None`: it has taken nothing.
pub(crate) fn by_element<'a>(write: &'a Write<'_>, reply: &'a Value) -> Option<Vec<Vec<&'a [u8]>>> {
    let words = write.words();
    let key = words.get(1)?;
    let taken = match reply {
        Value::Bytes(_) => std::slice::from_ref(reply),
        Value::Array(items) => items,
        _ => return None,
    };
    let name = write.meaning.name;
    if name.starts_with('z') {
        return Some(taken.iter().step_by(2).map(|member| vec![b"ZREM", key, member.bytes()]).collect());
    }
    let is_from_left = name == "lpop" || (name == "lmove" && words.is(3, "left"));
    let count: &[u8] = if is_from_left { b"1" } else { b"-1" };
    let mut commands: Vec<_> = taken.iter().map(|element| vec![b"LREM", key, count, element.bytes()]).collect();
    if matches!(name, "lmove" | "rpoplpush") {
        commands.push(vec![if words.is(4, "right") { b"RPUSH" } else { b"LPUSH" }, words.get(2)?, reply.bytes()]);
    }
    Some(commands)
}

/// An element that stands in the stream for a moment, and says which mistake a push undoes.
pub(crate) fn marker(mistake: &Position) -> Vec<u8> {
    format!("kvcore-undo {mistake}").into_bytes()
}

/// Whether an earlier undo of one of these mistakes has made the write. Without the mistake there was nothing to return.
pub(crate) fn is_return(write: &Write<'_>, markers: &[Vec<u8>]) -> bool {
    push_of(write).is_some() && write.words().iter().next_back().is_some_and(|last| markers.iter().any(|marker| marker == last))
}

impl<'a> Missing<'a> {
    /// `None`: the lists differ in another way. `pushed`: where the list's clients add; the older elements are at the other end.
    pub(crate) fn between(wanted: &'a [Value], actual: &[Value], pushed: Option<End>) -> Option<Missing<'a>> {
        let left = wanted.strip_suffix(actual).map(|elements| Missing { end: End::Left, elements });
        let right = wanted.strip_prefix(actual).map(|elements| Missing { end: End::Right, elements });
        let missing = if pushed == Some(End::Left) { right.or(left) } else { left.or(right) };
        missing.filter(|missing| !missing.elements.is_empty())
    }

    /// For one transaction. Each push ends with the marker, which a pop removes again.
    pub(crate) fn commands<'k>(&'k self, key: &'k [u8], marker: &'k [u8]) -> Vec<Vec<&'k [u8]>> {
        let mut elements: Vec<&[u8]> = self.elements.iter().map(Value::bytes).collect();
        let [push, pop]: [&[u8]; 2] = match self.end {
            End::Left => [b"LPUSH", b"LPOP"],
            End::Right => [b"RPUSH", b"RPOP"],
        };
        if self.end == End::Left {
            elements.reverse();
        }
        elements.chunks(CHUNK_ELEMENTS).flat_map(|chunk| [[&[push, key], chunk, &[marker]].concat(), vec![pop, key]]).collect()
    }
}
