//! What the JSON commands share: parts of their specs, their arguments, and their errors. As in Redis, some errors have no code.

use super::IDENTITY;
use crate::command::{Arg, ArgFlags, ArgKind, Args, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::Error;
use crate::exec::Exec;
use crate::number::parse_i64;
use crate::undo::reported;
use kvjson::{Document, Limits, Node};

pub(crate) const KEY: Arg = Arg::new("key", ArgKind::Key(0));
pub(crate) const PATH: Arg = Arg::new("path", ArgKind::String);
pub(crate) const OPTIONAL_PATH: Arg = PATH.flags(ArgFlags::OPTIONAL);
pub(crate) const VALUE: Arg = Arg::new("value", ArgKind::String);

pub(crate) const READ: KeyAccess = KeyAccess::RO.with(KeyAccess::ACCESS);
pub(crate) const UPDATE: KeyAccess = KeyAccess::RW.with(KeyAccess::UPDATE);

pub(crate) const READS: Spec = Spec {
    group: Group::Extension(&IDENTITY),
    complexity: "O(N) where N is the size of the values that the path visits, and of the arguments",
    arity: -2,
    flags: Flags::READONLY.with(Flags::MODULE),
    keys: &[KeySpec::one(1, READ)],
    args: &[KEY, OPTIONAL_PATH],
    ..Spec::DEFAULT
};
pub(crate) const WRITES: Spec =
    Spec { flags: Flags::WRITE.with(Flags::MODULE), keys: &[KeySpec::one(1, UPDATE)], before_image: Some(reported), ..READS };
pub(crate) const GROWS: Spec = Spec { flags: WRITES.flags.with(Flags::DENYOOM), ..WRITES };
/// For a write whose reply shows a part of the document.
pub(crate) const WRITES_AND_SHOWS: Spec = Spec { keys: &[KeySpec::one(1, UPDATE.with(KeyAccess::ACCESS))], ..WRITES };

pub(crate) const OTHER_TYPE: Error = Error::Text("Existing key has wrong Redis type");
pub(crate) const NO_KEY: Error = Error::Text("ERR could not perform this operation on a key that doesn't exist");
pub(crate) const NO_PATH: Error = Error::Text("ERR Path does not exist");
pub(crate) const NO_ARRAY: Error = Error::Text("ERR Path does not exist or not an array");
pub(crate) const EXPECTED_STRING: Error = Error::Text("WRONGTYPE wrong type of path value - expected string");

impl From<kvjson::Error> for Error {
    #[cold]
    fn from(error: kvjson::Error) -> Error {
        use kvjson::Error::{NotUtf8, PathSyntax, Syntax};
        let code = if matches!(error, NotUtf8 | Syntax(_) | PathSyntax { .. }) { "" } else { "ERR " };
        Error::Owned(format!("{code}{error}"))
    }
}

pub(crate) const fn word(name: &'static str, token: &'static str) -> Arg {
    Arg::new(name, ArgKind::PureToken).token(token)
}

pub(crate) fn limits(x: &Exec<'_>) -> &'static Limits {
    if x.is_replayed() { &Limits::REPLAY } else { &Limits::CLIENT }
}

/// The root of a key's document, for reading.
#[inline]
pub(crate) fn root_of<'a>(x: &'a mut Exec<'_>, key: &[u8]) -> Result<Option<Node<'a>>, Error> {
    Ok(x.extension(&x.key(key)).map_err(|_| OTHER_TYPE)?.map(Document::root))
}

/// The argument at a position, or the legacy path of the root.
pub(crate) fn path_at(a: Args<'_>, at: usize) -> &[u8] {
    a.get(at).unwrap_or(b".")
}

pub(crate) fn integer(text: &[u8]) -> Result<i64, Error> {
    parse_i64(text).ok_or(Error::Text("Couldn't parse as integer"))
}

/// A value that is used, but not stored.
pub(crate) fn operand(text: &[u8]) -> Result<Document, Error> {
    Document::parse(text).map_err(|error| match error {
        kvjson::Error::Syntax(message) => Error::Owned(format!("ERR {message}")),
        error => error.into(),
    })
}

/// An index that counts from the end if it is negative, and stops at the first element.
pub(crate) fn from_either_end(index: i64, len: usize) -> usize {
    usize::try_from(index).unwrap_or(len.saturating_sub(index.unsigned_abs() as usize))
}
