//! BITOP: strings combined bit by bit.

use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::family::string::string_bytes;
use crate::keyspace::{Expiry, NewValue};
use crate::reply::Reply;
use crate::settings::NotifyFlags;
use crate::value::Object;

pub static BITOP: ShardCommand = Command {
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
            Arg::new("operation", ArgKind::String),
            Arg::new("destkey", ArgKind::Key(0)),
            Arg::new("key", ArgKind::Key(1)).flags(ArgFlags::MULTIPLE),
        ],
        ..Spec::DEFAULT
    },
    run: bitop,
};

#[derive(Clone, Copy, PartialEq, Eq)]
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

    /// Whether the operation is unknown to older servers.
    fn is_new(self) -> bool {
        matches!(self, Operation::Diff | Operation::Diff1 | Operation::AndOr | Operation::One)
    }
}

fn bitop(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let operation = Operation::parse(a)?;
    // `twice`: bits that more than one string has, for ONE.
    let (mut first, mut result, mut twice) = (Vec::new(), Vec::new(), Vec::new());
    let mut digits = itoa::Buffer::new();
    for (index, source) in a.from(3).iter().enumerate() {
        let bytes = match x.get(&x.key(source)) {
            None => &[],
            Some(value) => string_bytes(value, &mut digits)?,
        };
        if operation == Operation::One {
            let mut both = result.clone();
            combine(&mut both, bytes, Operation::And);
            combine(&mut twice, &both, Operation::Or);
            combine(&mut result, bytes, Operation::Or);
        } else if operation.is_new() && index == 0 {
            first.extend_from_slice(bytes);
        } else if index == 0 {
            result.extend_from_slice(bytes);
        } else {
            combine(&mut result, bytes, if operation.is_new() { Operation::Or } else { operation });
        }
    }
    match operation {
        Operation::Not => invert(&mut result),
        Operation::Diff => {
            // As long as the longest string, whichever that is.
            result.resize(result.len().max(first.len()), 0);
            invert(&mut result);
            combine(&mut result, &first, Operation::And);
        }
        Operation::Diff1 => {
            first.resize(result.len().max(first.len()), 0);
            invert(&mut first);
            combine(&mut result, &first, Operation::And);
        }
        Operation::AndOr => combine(&mut result, &first, Operation::And),
        Operation::One => {
            invert(&mut twice);
            combine(&mut result, &twice, Operation::And);
        }
        Operation::And | Operation::Or | Operation::Xor => {}
    }
    store(x, a, result, operation, r);
    Ok(())
}

fn invert(bytes: &mut [u8]) {
    bytes.iter_mut().for_each(|byte| *byte = !*byte);
}

fn store(x: &mut Exec<'_>, a: Args<'_>, result: Vec<u8>, operation: Operation, r: &mut Reply<'_>) {
    let (key, len) = (x.key(a.at(2)), result.len());
    if len > 0 {
        if operation.is_new() {
            x.effect_before_storing(&key, &[b"SET", key.bytes, &result]);
        }
        x.overwrite(&key, NewValue::Object(Object::String(result.into())), Expiry::Clear);
        x.changed(&key);
        x.event(NotifyFlags::STRING, "set", &key);
    } else if x.delete_even_expired(&key) {
        if operation.is_new() {
            x.effect(&[b"DEL", key.bytes]);
        }
        x.changed(&key);
        x.event(NotifyFlags::GENERIC, "del", &key);
    }
    r.integer(len as i64);
}

/// Combines `result` with `bytes`. The shorter of both is extended with zeros.
fn combine(result: &mut Vec<u8>, bytes: &[u8], operation: Operation) {
    if result.len() < bytes.len() {
        result.resize(bytes.len(), 0);
    }
    let (common, rest) = result.split_at_mut(bytes.len());
    let pairs = common.iter_mut().zip(bytes);
    match operation {
        Operation::And => {
            pairs.for_each(|(to, from)| *to &= from);
            rest.fill(0);
        }
        Operation::Or => pairs.for_each(|(to, from)| *to |= from),
        Operation::Xor => pairs.for_each(|(to, from)| *to ^= from),
        _ => unreachable!("the others are made of these"),
    }
}
