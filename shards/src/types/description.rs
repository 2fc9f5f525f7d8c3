//! An extension type as a whole: the item that [`TYPES`](super::TYPES) lists.

use super::{DataType, Identity};
use crate::codec::rdb::{CodecError, Reader};
use crate::exec::ShardCommand;
use crate::settings::Settings;
use ahash::RandomState;

pub struct Description {
    pub identity: &'static Identity,
    pub decode: Decode,
    /// Each has `group: Group::Extension(identity)`, which also puts it into the type's ACL category.
    pub commands: &'static [&'static ShardCommand],
    pub examples: Examples,
}

/// Reads what [`DataType::encode`] or redis-server has written, and leaves the reader behind it. A module type's id and final 0
/// are read by the caller.
///
/// The bytes may be damaged or hostile: the function never panics, and never allocates as much as a length merely claims. It
/// returns [`CodecError::Empty`] for a value that no key can have because it has no elements.
pub type Decode = fn(&mut Reader<'_>, &Decoding<'_>) -> Result<Box<dyn DataType>, CodecError>;

/// What a decoder may need beside the bytes.
pub struct Decoding<'a> {
    pub settings: &'a Settings,
    /// The shards' hash function for members and fields.
    pub hasher: &'a RandomState,
    /// The version in a module type's id; 0 for a plain type.
    pub version: u16,
}

/// Command lines from which the shared tests and the simulated node draw. Every command of the type occurs in one of them.
///
/// Words are separated by one space. A word of lower-case letters is a placeholder:
///
/// | word | stands for |
/// |---|---|
/// | `key` | a key, mostly one of this type |
/// | `n` | a number from 0 to 8 |
/// | `v` | a number from 0 to 29 |
/// | `i` | only in `grow`: how often the line has run before |
/// | `far` | only in `grow`: 100,000 times that |
///
/// Replies and changes must follow from the value and the arguments alone, as the simulation compares them with those of a model.
pub struct Examples {
    /// Run in order on a missing key, they succeed and build a value that uses every part of the encoding.
    pub build: &'static [&'static str],
    /// For a type whose size is chosen at creation: replaces the first line of `build` to reserve a weight of at least 1000.
    pub large: Option<&'static str>,
    /// Changes such a value each time it runs, and without `large` adds to its weight. The tests repeat it to get a large value.
    pub grow: &'static str,
    /// Writing commands, run in any order. They may fail, create the key or remove it.
    pub modify: &'static [&'static str],
    /// Reading commands. Together they show all of a small value.
    pub read: &'static [&'static str],
}

impl Examples {
    /// All lines but `large` and `grow`.
    pub fn lines(&self) -> impl Iterator<Item = &'static str> + use<> {
        [self.build, self.modify, self.read].into_iter().flatten().copied()
    }
}
