//! Values as an RDB file holds them: a type, then lengths, strings and packed collections.
//!
//! ```text
//! length   00llllll   01llllll l   80 u32   81 u64 (big-endian)
//! string   length, bytes
//!          c0 c1 c2: integer of 1, 2, 4 bytes (little-endian)
//!          c3: compressed length, length, LZF data
//! ```
//!
//! Only values: [`mod@file`] handles the rest of an RDB file. Writes the format of redis-server 7.0,
//! except for hashes with expiring fields (7.4, or Valkey 9), streams with producers (8.6), streams with released entries (8.8)
//! and sets with expiring members (8.12).
//! Reads the formats of any Redis up to 8.12 and of Valkey 9. Of arrays, bitmaps and the types of modules it reads and writes those
//! that [`TYPES`](crate::types::TYPES) lists.

mod decode;
mod dump;
mod encode;
mod expansion;
pub mod file;
mod functions;
pub mod module;
mod read;
mod sliced;
mod stream;
mod string_field;
mod template;
mod write;

pub use decode::{Decoded, ListGrown, ValueLimits, decode_value, unsupported};
pub use dump::{dump_into, dump_payload};
pub use encode::{Encoding, encode_value, value_type, version_of};
pub use expansion::admit_payload;
pub use functions::{PayloadError, libraries_payload, read_payload, write_library};
pub use read::{LongText, Reader, Text};
pub use sliced::Sliced;
pub use stream::StreamNodes;
pub use write::{Compression, ValueWriter, write_length, write_string};

use crate::value::Stream;

/// The version of the format that is written.
pub const RDB_VERSION: u16 = 10;
/// The version that is written where there is a hash with fields that expire: that of Redis 7.4.
pub const TIMED_VERSION: u16 = 12;
/// The version that is written where a stream remembers messages of producers: that of Redis 8.6.
pub const PRODUCERS_VERSION: u16 = 13;
/// The version that is written where a stream has released entries: that of Redis 8.8.
pub const RELEASED_VERSION: u16 = 14;
/// The version of Redis 8.10, which brought hash templates, and payloads without a checksum. Never written for these.
pub const TEMPLATES_VERSION: u16 = 15;
/// The version that is written where there is a set with members that expire: that of Redis 8.12.
pub const TIMED_SET_VERSION: u16 = 17;
/// The first version of Valkey's own, which Valkey 9 writes.
pub const VALKEY_VERSION: u16 = 80;
/// The version that is written where there is a path hash: that of Valkey 9.2.
pub const PATH_HASH_VERSION: u16 = 81;
/// The newest release of Valkey whose data is read. A Valkey primary takes a replica that names no release for one of 7.2.
pub const VALKEY_READ: &str = "9.2.0";

/// Redis and Valkey share the format up to version 11. From there on they give the same numbers to different things.
/// Their releases also differ in the [back length](super::listpack::Backlen) of listpacks. Readers take both forms, and so use only
/// `Redis` and `Valkey`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Dialect {
    /// As `Redis88` for a stream that came from such a server, and otherwise as `Redis86`.
    #[default]
    Redis,
    /// Up to 8.6.
    Redis86,
    /// From 8.8 on.
    Redis88,
    /// Up to 9.0.
    Valkey90,
    Valkey,
}

impl Dialect {
    /// The dialect of a DUMP payload. No version is refused: what is unknown is found by its type.
    pub fn of_version(version: u16) -> Dialect {
        if version >= VALKEY_VERSION { Dialect::Valkey } else { Dialect::Redis }
    }

    pub fn is_valkey(self) -> bool {
        matches!(self, Dialect::Valkey90 | Dialect::Valkey)
    }

    /// Whether the stream needs [`RELEASED_VERSION`] for a disputed string. In that version all releases from Redis 8.8 on read the
    /// shortest back length, and earlier ones refuse the data instead of crashing.
    pub fn needs_shortest_backlen(self, stream: &Stream) -> bool {
        (self == Dialect::Redis88 || (self == Dialect::Redis && stream.is_from_redis_8_8)) && stream.has_disputed()
    }

    /// The dialect in which data is encoded that needs version `needed` of Redis's format. For Redis, the version decides the
    /// back length.
    pub fn for_data(self, needed: u16) -> Dialect {
        match needed {
            _ if needed > VALKEY_VERSION => Dialect::Valkey,
            _ if self.is_valkey() => self,
            RELEASED_VERSION | TEMPLATES_VERSION => Dialect::Redis88,
            _ => Dialect::Redis86,
        }
    }

    /// The version to write for data that needs version `needed` of Redis's format.
    pub fn version(self, needed: u16) -> u16 {
        if self.is_valkey() && needed > RDB_VERSION { needed.max(VALKEY_VERSION) } else { needed }
    }
}

/// Whether a DUMP payload of this value type is a hash in one of the forms of Redis 8.10, which kvcore does not pass on.
pub fn is_named_hash(value_type: u8) -> bool {
    matches!(value_type, kind::HASH_NAMED_LISTPACK | kind::HASH_NAMED_ARRAY)
}

/// The value type of all module types.
pub const MODULE_VALUE_TYPE: u8 = kind::MODULE;
/// The characters of a module type's name, by their six bits.
pub const MODULE_LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
/// How many low bits of a module type's id are the version of its encoding.
pub const MODULE_VERSION_BITS: u32 = 10;

/// The name of a module's type from its id: nine characters of six bits each, followed by ten bits of version.
fn module_name(id: u64) -> String {
    (0..9).rev().map(|at| char::from(MODULE_LETTERS[(id >> (MODULE_VERSION_BITS + 6 * at) & 63) as usize])).collect()
}

/// The value types that RDB files number.
mod kind {
    pub(crate) const STRING: u8 = 0;
    pub(crate) const LIST: u8 = 1;
    pub(crate) const SET: u8 = 2;
    pub(crate) const ZSET: u8 = 3;
    pub(crate) const HASH: u8 = 4;
    pub(crate) const ZSET_2: u8 = 5;
    pub(crate) const MODULE_BEFORE_RELEASE: u8 = 6;
    pub(crate) const MODULE: u8 = 7;
    pub(crate) const HASH_ZIPMAP: u8 = 9;
    pub(crate) const LIST_ZIPLIST: u8 = 10;
    pub(crate) const SET_INTSET: u8 = 11;
    pub(crate) const ZSET_ZIPLIST: u8 = 12;
    pub(crate) const HASH_ZIPLIST: u8 = 13;
    pub(crate) const LIST_QUICKLIST: u8 = 14;
    pub(crate) const STREAM_LISTPACKS: u8 = 15;
    pub(crate) const HASH_LISTPACK: u8 = 16;
    pub(crate) const ZSET_LISTPACK: u8 = 17;
    pub(crate) const LIST_QUICKLIST_2: u8 = 18;
    pub(crate) const STREAM_LISTPACKS_2: u8 = 19;
    /// Since Redis 7.2; only read, as the next two.
    pub(crate) const SET_LISTPACK: u8 = 20;
    pub(crate) const STREAM_LISTPACKS_3: u8 = 21;
    /// A hash with fields that expire: in Valkey 9 and, in another form, in the release candidates of Redis 7.4.
    pub(crate) const HASH_TIMED_EARLY: u8 = 22;
    pub(crate) const HASH_LISTPACK_TIMED_EARLY: u8 = 23;
    /// The same number since Valkey 9.2.
    pub(crate) const PATH_HASH: u8 = 23;
    /// The same since Redis 7.4.
    pub(crate) const HASH_TIMED: u8 = 24;
    pub(crate) const HASH_LISTPACK_TIMED: u8 = 25;
    /// A set with members that expire, since Redis 8.12. The listpack is only read.
    pub(crate) const SET_LISTPACK_TIMED: u8 = 34;
    pub(crate) const SET_TIMED: u8 = 35;
    /// Since Redis 8.6.
    pub(crate) const STREAM_LISTPACKS_4: u8 = 26;
    /// Since Redis 8.8.
    pub(crate) const STREAM_LISTPACKS_5: u8 = 27;
    pub(crate) const ARRAY: u8 = 28;
    /// Since Redis 8.10; only read. A hash with its field names before its values, or with the id of a template that has them.
    pub(crate) const HASH_NAMED_LISTPACK: u8 = 29;
    pub(crate) const HASH_TEMPLATE_LISTPACK: u8 = 30;
    pub(crate) const HASH_NAMED_ARRAY: u8 = 31;
    pub(crate) const HASH_TEMPLATE_ARRAY: u8 = 32;
    /// The state of a rate limiter, in some builds of Redis 8.12. Refused by name.
    pub(crate) const GCRA: u8 = 36;

    pub(crate) const fn is_stream(kind: u8) -> bool {
        matches!(kind, STREAM_LISTPACKS | STREAM_LISTPACKS_2 | STREAM_LISTPACKS_3 | STREAM_LISTPACKS_4 | STREAM_LISTPACKS_5)
    }
}

/// The tags in front of the fields of a module type's value.
mod module_field {
    pub(crate) const END: u64 = 0;
    pub(crate) const SIGNED: u64 = 1;
    pub(crate) const UNSIGNED: u64 = 2;
    pub(crate) const FLOAT: u64 = 3;
    pub(crate) const DOUBLE: u64 = 4;
    pub(crate) const STRING: u64 = 5;
}

/// The kinds of nodes of a quicklist: a single element, or a listpack of elements.
const NODE_PLAIN: u64 = 1;
const NODE_PACKED: u64 = 2;

/// Flags of an entry in a stream's listpack: it was deleted; it has the field names of the first.
const STREAM_DELETED: i64 = 1;
const STREAM_SAME_NAMES: i64 = 2;
/// The value stored for a group's entries-read counter when it is unknown.
const STREAM_READ_UNKNOWN: u64 = u64::MAX;

const LENGTH_32: u8 = 0x80;
const LENGTH_64: u8 = 0x81;
const STRING_INT8: u8 = 0xC0;
const STRING_INT16: u8 = 0xC1;
const STRING_INT32: u8 = 0xC2;
const STRING_LZF: u8 = 0xC3;

/// Longest string, before and after decompression. Lengths in memory have 32 bits, and with a damaged length a reader must not
/// wait for an exabyte of data.
pub const STRING_BYTES_MAX: u64 = u32::MAX as u64;
const TOO_LONG: &str = "a string is longer than 4 GiB";

/// Why a value cannot be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CodecError {
    /// The bytes end within the value.
    Truncated,
    Damaged(&'static str),
    /// The value is a collection without elements, which a key cannot have.
    Empty,
    UnknownType(u8),
}

impl From<kvguard::Panicked> for CodecError {
    fn from(_: kvguard::Panicked) -> Self {
        CodecError::Damaged(kvguard::Panicked::TEXT)
    }
}

impl std::fmt::Display for CodecError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            CodecError::Truncated => f.write_str("unexpected end of the data"),
            CodecError::Damaged(what) => f.write_str(what),
            CodecError::Empty => f.write_str("a collection without elements"),
            CodecError::UnknownType(kind) => write!(f, "unknown value type {kind}"),
        }
    }
}

#[cfg(test)]
mod tests;
