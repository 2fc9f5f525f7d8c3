//! What Count-Min sketches, Top-K lists and t-digests share: parts of their commands, and the hashing into rows.
//!
//! As in Redis, their writing commands publish no keyspace events of their own.

use super::{DataType, Identity};
use crate::command::{Arg, ArgFlags, ArgKind, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::Error;
use crate::exec::Exec;
use crate::keyspace::Value;
use crate::murmur::murmur_32;

/// Most rows of a Count-Min sketch or a Top-K list. Each item is hashed once for each row.
pub(crate) const DEPTH_MAX: u64 = 65_536;

/// `destination numkeys source…`
pub(crate) const MERGED_KEYS: &[KeySpec] =
    &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::UPDATE)), KeySpec::count(2, KeyAccess::RO.with(KeyAccess::ACCESS))];

pub(crate) const KEY: Arg = Arg::new("key", ArgKind::Key(0));
pub(crate) const ITEMS: Arg = several("item", ArgKind::String);
pub(crate) const INCREMENTS: Arg =
    several("items", ArgKind::Block(&[Arg::new("item", ArgKind::String), Arg::new("increment", ArgKind::Integer)]));

pub(crate) const fn several(name: &'static str, kind: ArgKind) -> Arg {
    Arg::new(name, kind).flags(ArgFlags::MULTIPLE)
}

/// A command that reads a key, and has no other argument.
pub(crate) const fn reading(identity: &'static Identity) -> Spec {
    Spec {
        group: Group::Extension(identity),
        since: "2.0.0",
        arity: 2,
        flags: Flags::READONLY.with(Flags::MODULE),
        keys: const { &[KeySpec::one(1, KeyAccess::RO.with(KeyAccess::ACCESS))] },
        args: &[KEY],
        ..Spec::DEFAULT
    }
}

/// A command that changes a key, and has no other argument.
pub(crate) const fn writing(identity: &'static Identity) -> Spec {
    let flags = Flags::WRITE.with(Flags::DENYOOM).with(Flags::MODULE);
    Spec { flags, keys: const { &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::UPDATE))] }, ..reading(identity) }
}

/// Checks a parameter against a limit that Redis does not have.
pub(crate) fn check_limit(name: &str, value: u64, max: u64) -> Result<(), Error> {
    if value <= max { Ok(()) } else { Err(Error::Owned(format!("ERR {name} must be at most {max}"))) }
}

/// A source of a merge, which [`Exec::extension`] has found before. Several can be borrowed at once.
pub(crate) fn looked_up<'x, T: DataType>(x: &'x Exec<'_>, key: &[u8]) -> Option<&'x T> {
    if let Value::Extension(value) = x.looked_up(&x.key(key))? { value.downcast() } else { None }
}

/// The index of an item's cell in each row of a table that is stored row after row.
#[inline]
pub(crate) fn cells(item: &[u8], width: u32, depth: u32) -> impl Iterator<Item = usize> {
    (0..depth).map(move |row| row as usize * width as usize + (murmur_32(item, row) % width) as usize)
}
