//! BITOP: strings combined bit by bit.
//!
//! The result is made a block at a time, so that each source is read from memory once and the result is written once. If any
//! source is a Roaring bitmap, so is the result.

use super::row::{Row, makes_roaring};
use crate::codec::rdb::STRING_BYTES_MAX;
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::family::string::{StringBuffer, string_bytes};
use crate::keyspace::{Expiry, Key, NewValue, Value};
use crate::reply::Reply;
use crate::settings::NotifyFlags;
use crate::types::bitmap::Bitmap;
use crate::undo::reported;
use crate::value::Object;
use crate::vector::Level;
use crate::vector::bits::{self, Logic};
use roaring::RoaringBitmap;
use std::collections::BTreeMap;

/// Bytes of a block: few enough that the reads of all sources overlap.
const BLOCK: usize = 2 << 10;

const OPERATION: Arg = Arg::new(
    "operation",
    ArgKind::OneOf(&[
        Arg::new("and", ArgKind::PureToken).token("AND"),
        Arg::new("or", ArgKind::PureToken).token("OR"),
        Arg::new("xor", ArgKind::PureToken).token("XOR"),
        Arg::new("not", ArgKind::PureToken).token("NOT"),
        Arg::new("diff", ArgKind::PureToken).token("DIFF"),
        Arg::new("diff1", ArgKind::PureToken).token("DIFF1"),
        Arg::new("andor", ArgKind::PureToken).token("ANDOR"),
        Arg::new("one", ArgKind::PureToken).token("ONE"),
    ]),
);

pub(crate) static BITOP: ShardCommand = Command {
    spec: Spec {
        name: "bitop",
        group: Group::Bitmap,
        since: "2.6.0",
        summary: "Combines strings bit by bit and stores the result.",
        complexity: "O(N) with N bytes in the longest string",
        arity: -4,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        acl: AclCategory::BITMAP,
        keys: &[
            KeySpec::one(2, KeyAccess::OW.with(KeyAccess::UPDATE)),
            KeySpec::range(3, -1, 1, KeyAccess::RO.with(KeyAccess::ACCESS)),
        ],
        args: &[
            Arg::new("operation", ArgKind::String).old_form(),
            OPERATION.new_form(),
            Arg::new("destkey", ArgKind::Key(0)),
            Arg::new("key", ArgKind::Key(1)).flags(ArgFlags::MULTIPLE),
        ],
        before_image: Some(reported),
        ..Spec::DEFAULT
    },
    run: bitop,
};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Operation {
    And,
    Or,
    Xor,
    Not,
    // Since Redis 8.2, about the first string and all others together.
    /// In the first, and in none of the others.
    Diff,
    /// In any of the others, and not in the first.
    Diff1,
    /// In the first, and in any of the others.
    AndOr,
    /// In exactly one of all.
    One,
}

impl Operation {
    fn parse(a: Args<'_>) -> Result<Operation, Error> {
        let words = [
            ("and", Operation::And),
            ("or", Operation::Or),
            ("xor", Operation::Xor),
            ("not", Operation::Not),
            ("diff", Operation::Diff),
            ("diff1", Operation::Diff1),
            ("andor", Operation::AndOr),
            ("one", Operation::One),
        ];
        let (_, operation) = words.into_iter().find(|(word, _)| a.is(1, word)).ok_or(Error::Syntax)?;
        match operation {
            Operation::Not if a.len() != 4 => Err(Error::Text("ERR BITOP NOT must be called with a single source key.")),
            Operation::Diff | Operation::Diff1 | Operation::AndOr if a.len() < 5 => {
                let name = String::from_utf8_lossy(a.at(1)).to_uppercase();
                Err(Error::Owned(format!("ERR BITOP {name} must be called with at least two source keys.")))
            }
            _ => Ok(operation),
        }
    }

    /// How each further source changes the result so far, if the operation is that simple.
    fn logic(self) -> Option<Logic> {
        match self {
            Operation::And => Some(Logic::And),
            Operation::Or => Some(Logic::Or),
            Operation::Xor => Some(Logic::Xor),
            Operation::Diff => Some(Logic::Clear),
            Operation::Not | Operation::Diff1 | Operation::AndOr | Operation::One => None,
        }
    }

    /// Whether the operation is unknown to older servers.
    fn is_new(self) -> bool {
        matches!(self, Operation::Diff | Operation::Diff1 | Operation::AndOr | Operation::One)
    }
}

fn bitop(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if makes_roaring(x) {
        bitroarop(x, a, r)?;
        if x.changes() > 0 {
            let effect: Vec<&[u8]> = [&b"BITROAROP"[..]].into_iter().chain(a.from(1).iter()).collect();
            x.effect_of(&BITROAROP.spec, &effect);
        }
        return Ok(());
    }
    let operation = Operation::parse(a)?;
    let (keys, mut buffers) = (a.from(3), vec![StringBuffer::default(); a.len() - 3]);
    // A key that is named many times must not take memory for each.
    let mut decompressed = BTreeMap::new();
    let mut has_roaring = false;
    for key in keys.iter() {
        match x.get(&x.key(key)) {
            Some(Value::Compressed(string)) => _ = decompressed.entry(key).or_insert_with(|| string.to_vec()),
            value => has_roaring |= matches!(Row::of(value, &mut buffers[0])?, Row::Roaring(_)),
        }
    }
    if has_roaring {
        return store_roaring(x, a, operation, r);
    }
    let read = |(key, buffer)| match x.looked_up(&x.key(key)) {
        Some(Value::Compressed(_)) => Ok(&decompressed[key][..]),
        Some(value) => string_bytes(value, buffer),
        None => Ok(&[][..]),
    };
    let sources = keys.iter().zip(&mut buffers).map(read).collect::<Result<Vec<_>, Error>>()?;
    let result = combine_all(operation, sources);
    let key = x.key(a.at(2));
    let len = result.len();
    if operation.is_new() && len > 0 {
        x.effect_before_storing(&key, &[b"SET", key.bytes, &result]);
    }
    store(x, &key, Object::String(result.into()), len, r);
    if operation.is_new() && len == 0 && x.changes() > 0 {
        x.effect(&[b"DEL", key.bytes]);
    }
    Ok(())
}

/// The result, which is as long as the longest source. Shorter sources are extended with zeros.
fn combine_all(operation: Operation, mut others: Vec<&[u8]>) -> Vec<u8> {
    let lens = others.iter().map(|source| source.len());
    let len = lens.clone().max().unwrap_or(0);
    let zeros_from = if operation == Operation::And { lens.min().unwrap_or(0) } else { len };
    let (first, mut result, mut scratch) = (others.remove(0), Vec::with_capacity(len), Vec::new());
    for start in (0..zeros_from).step_by(BLOCK) {
        let end = zeros_from.min(start + BLOCK);
        others.retain(|source| source.len() > start);
        let head = &first[start.min(first.len())..end.min(first.len())];
        let mut blocks = others.iter().map(|source| &source[start..end.min(source.len())]).peekable();
        if let Some(logic) = operation.logic()
            && let Some(second) = blocks.next_if(|second| second.len() == head.len())
        {
            bits::append_combined(Level::new(), logic, head, second, &mut result);
        } else {
            result.extend_from_slice(head);
        }
        result.resize(end, 0);
        combine_block(operation, &mut result[start..], blocks, &mut scratch);
    }
    result.resize(len, 0);
    result
}

/// Turns a block of the first source into that of the result. The blocks of the others may be shorter, except for AND.
fn combine_block<'a>(operation: Operation, block: &mut [u8], others: impl Iterator<Item = &'a [u8]>, scratch: &mut Vec<u8>) {
    let apply = |logic, to: &mut [u8], from: &[u8]| bits::combine(Level::new(), logic, &mut to[..from.len()], from);
    if let Some(logic) = operation.logic() {
        return others.for_each(|other| apply(logic, block, other));
    }
    match operation {
        Operation::And | Operation::Or | Operation::Xor | Operation::Diff => unreachable!("these have a logic"),
        Operation::Not => invert(block),
        Operation::Diff1 | Operation::AndOr => {
            scratch.clear();
            scratch.resize(block.len(), 0);
            others.for_each(|other| apply(Logic::Or, scratch, other));
            if operation == Operation::Diff1 {
                invert(block);
            }
            apply(Logic::And, block, scratch);
        }
        Operation::One => {
            scratch.clear();
            scratch.resize(2 * block.len(), 0);
            // `twice`: bits that more than one source has.
            let (twice, both) = scratch.split_at_mut(block.len());
            for other in others {
                let both = &mut both[..other.len()];
                both.copy_from_slice(other);
                apply(Logic::And, both, &block[..other.len()]);
                apply(Logic::Or, twice, both);
                apply(Logic::Or, block, other);
            }
            apply(Logic::Clear, block, twice);
        }
    }
}

fn invert(bytes: &mut [u8]) {
    bytes.iter_mut().for_each(|byte| *byte = !*byte);
}

pub(crate) static BITROAROP: ShardCommand = Command {
    spec: Spec {
        name: "bitroarop",
        since: "8.12.0",
        summary: "BITOP with a Roaring bitmap as its result.",
        flags: BITOP.spec.flags.with(Flags::SYSTEM),
        args: &[OPERATION, Arg::new("destkey", ArgKind::Key(0)), Arg::new("key", ArgKind::Key(1)).flags(ArgFlags::MULTIPLE)],
        ..BITOP.spec
    },
    run: bitroarop,
};

fn bitroarop(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let operation = Operation::parse(a)?;
    a.from(3).iter().for_each(|key| _ = x.get(&x.key(key)));
    store_roaring(x, a, operation, r)
}

/// Stores the result as a Roaring bitmap. The sources have been looked up.
fn store_roaring(x: &mut Exec<'_>, a: Args<'_>, operation: Operation, r: &mut Reply<'_>) -> CommandResult {
    let keys = a.from(3);
    let mut converted = BTreeMap::new();
    for key in keys.iter() {
        if !converted.contains_key(key)
            && let Row::String(bytes) = Row::of(x.looked_up(&x.key(key)), &mut StringBuffer::default())?
        {
            converted.insert(key, Bitmap::of_string(bytes));
        }
    }
    let stored = |key| if let Some(Value::Extension(value)) = x.looked_up(&x.key(key)) { value.downcast() } else { None };
    let sources: Vec<&Bitmap> = keys.iter().filter_map(|key| converted.get(key).or_else(|| stored(key))).collect();
    let result = if operation == Operation::Not {
        if sources[0].len() as u64 > STRING_BYTES_MAX {
            return Err(Error::Text("ERR BITOP NOT cannot invert a bitmap that is longer than 4 GiB"));
        }
        x.allowance().admit_expansion(0, sources[0].inverting_bytes())?;
        sources[0].inverted()
    } else {
        Bitmap::combined(&sources, |parts| combine_containers(operation, parts[0], &parts[1..]))
    };
    let len = result.len();
    store(x, &x.key(a.at(2)), Object::Extension(Box::new(result)), len, r);
    Ok(())
}

/// As [`combine_block`], for containers of Roaring bitmaps.
fn combine_containers(operation: Operation, first: &RoaringBitmap, others: &[&RoaringBitmap]) -> RoaringBitmap {
    let others = others.iter().copied();
    let any_other = || others.clone().fold(RoaringBitmap::new(), |any, other| any | other);
    match operation {
        Operation::And => others.fold(first.clone(), |all, other| all & other),
        Operation::Or => any_other() | first,
        Operation::Xor => others.fold(first.clone(), |odd, other| odd ^ other),
        Operation::Not => unreachable!("the whole bitmap is inverted"),
        Operation::Diff => first - any_other(),
        Operation::Diff1 => any_other() - first,
        Operation::AndOr => any_other() & first,
        Operation::One => {
            let mut any = first.clone();
            let mut twice = RoaringBitmap::new();
            for other in others {
                twice |= &any & other;
                any |= other;
            }
            any - twice
        }
    }
}

/// Stores a result of `len` bytes. An empty one removes the key.
fn store(x: &mut Exec<'_>, key: &Key<'_>, result: Object, len: usize, r: &mut Reply<'_>) {
    if len > 0 {
        x.overwrite(key, NewValue::Object(result), Expiry::Clear);
        x.changed(key);
        x.event(NotifyFlags::STRING, "set", key);
    } else if x.delete_even_expired(key) {
        x.changed(key);
        x.event(NotifyFlags::GENERIC, "del", key);
    }
    r.integer(len as i64);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    fn byte_of(operation: Operation, first: u8, others: &[u8]) -> u8 {
        let any = others.iter().fold(0, |any, byte| any | byte);
        let is_once = |bit: &u8| others.iter().chain([&first]).filter(|byte| *byte & bit != 0).count() == 1;
        match operation {
            Operation::And => others.iter().fold(first, |all, byte| all & byte),
            Operation::Or => first | any,
            Operation::Xor => others.iter().fold(first, |odd, byte| odd ^ byte),
            Operation::Not => !first,
            Operation::Diff => first & !any,
            Operation::Diff1 => !first & any,
            Operation::AndOr => first & any,
            Operation::One => (0..8).map(|bit| 1 << bit).filter(is_once).sum(),
        }
    }

    #[test]
    fn sources_may_end_anywhere_in_a_block() {
        use Operation::*;
        let mut random = Random::new(1);
        for lens in [[BLOCK + 70, 2 * BLOCK + 1, BLOCK + 3], [2 * BLOCK, 5, BLOCK], [0, BLOCK + 1, 100], [BLOCK + 9, 0, 0]] {
            let sources = lens.map(|len| (0..len).map(|_| random.next() as u8).collect::<Vec<u8>>());
            for operation in [And, Or, Xor, Not, Diff, Diff1, AndOr, One] {
                let sources: Vec<&[u8]> = sources.iter().map(Vec::as_slice).take(if operation == Not { 1 } else { 3 }).collect();
                let expected = (0..sources.iter().map(|source| source.len()).max().unwrap()).map(|at| {
                    let bytes: Vec<u8> = sources.iter().map(|source| source.get(at).copied().unwrap_or(0)).collect();
                    byte_of(operation, bytes[0], &bytes[1..])
                });
                assert!(combine_all(operation, sources.clone()).into_iter().eq(expected), "{operation:?} {lens:?}");
            }
        }
    }
}
