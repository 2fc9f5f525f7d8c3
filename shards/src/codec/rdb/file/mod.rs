//! RDB files: everything around the values.
//!
//! ```text
//! REDIS vvvv                          magic and version, 9 bytes; of Valkey since 9.0: VALKEY vvv
//! fa name value                       something about the file
//! fe db    fb keys expiring           the database of what follows, and how large it is
//! [fc ms:8 | fd s:4] [f8 idle | f9 frequency:1] type key value
//! f5 code    f7 module's data    f4 slot keys expiring
//! f3 …                                Redis: modules' data about the next key; Valkey: slots that are being imported
//! f2 id count name…    f1             Redis: a hash template; the next key must not be evicted
//! ff crc:8                            the end; since version 5 the CRC of everything before it (0: not computed)
//! ```
//!
//! There is no input or output here: [`FileWriter`] appends to the caller's buffer, [`FileReader`] takes chunks of any size. The
//! reader finds where each [`Record`] ends without decoding it, so that other threads can decode the records (see [`Records`]).

mod continued;
mod reader;
mod skip;
mod writer;

pub use continued::MoreBytes;
pub use reader::{End, Event, FileReader, Record, Records};
pub(super) use skip::inflated_bytes;
pub use writer::{
    Access, FileWriter, Preamble, Replication, begin_record, encode_aux, encode_module_aux, encode_record, select_db,
};

use super::CodecError;

/// From this version on a file ends with a checksum.
const CHECKSUM_SINCE: u16 = 5;

const MAGIC: &[u8; 5] = b"REDIS";
/// With a version of three digits.
const VALKEY_MAGIC: &[u8; 6] = b"VALKEY";
const HEADER_BYTES: usize = 9;
const CHECKSUM_BYTES: usize = 8;

pub(super) mod opcode {
    /// Since Redis 8.12 (BLESS). The lowest opcode.
    pub(crate) const NO_EVICTION: u8 = 0xF1;
    /// Since Redis 8.10.
    pub(crate) const HASH_TEMPLATE: u8 = 0xF2;
    /// Since Redis 8.6.
    pub(crate) const KEY_METADATA: u8 = 0xF3;
    /// The same number since Valkey 9.
    pub(crate) const SLOT_IMPORT: u8 = 0xF3;
    /// Since Valkey 9.2, for replicas that ask for it: a write that happened during a forkless synchronization.
    pub(crate) const INLINE_COMMAND: u8 = 0xF2;
    /// Only in files of clusters, since version 12.
    pub(crate) const SLOT_INFO: u8 = 0xF4;
    pub(crate) const FUNCTION: u8 = 0xF5;
    pub(crate) const FUNCTION_BEFORE_RELEASE: u8 = 0xF6;
    pub(crate) const MODULE_AUX: u8 = 0xF7;
    pub(crate) const IDLE: u8 = 0xF8;
    pub(crate) const FREQUENCY: u8 = 0xF9;
    pub(crate) const AUX: u8 = 0xFA;
    pub(crate) const RESIZE_DB: u8 = 0xFB;
    pub(crate) const EXPIRY_MS: u8 = 0xFC;
    pub(crate) const EXPIRY_S: u8 = 0xFD;
    pub(crate) const SELECT_DB: u8 = 0xFE;
    pub(crate) const END: u8 = 0xFF;
}

/// Whether the checksum is computed (`rdbchecksum`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Checksum {
    On,
    Off,
}

/// What was being read when an error was found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reading {
    Header,
    /// A type, an opcode, or the expiry and access clock before a key.
    Type,
    Expiry,
    /// A database's number or size.
    Length,
    Aux,
    ModuleAux,
    Function,
    Template,
    Key,
    Value,
    Checksum,
}

impl Reading {
    fn words(self) -> &'static str {
        match self {
            Reading::Header => "the header",
            Reading::Type => "a type",
            Reading::Expiry => "an expiry",
            Reading::Length => "a database's number or size",
            Reading::Aux => "an auxiliary field",
            Reading::ModuleAux => "a module's data",
            Reading::Function => "a function library",
            Reading::Template => "a hash template",
            Reading::Key => "a key",
            Reading::Value => "a value",
            Reading::Checksum => "the checksum",
        }
    }
}

/// What is wrong with a file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Cause {
    /// The file ends too early.
    Incomplete,
    Signature,
    Version(i64),
    Value(CodecError),
    /// The file has a function in the form of a release candidate of Redis 7.0 (opcode f6).
    FunctionBeforeRelease,
    /// The file has a command between its keys (opcode f2 of Valkey).
    InlineCommand,
    /// The file is valid, but the key is something that kvcore cannot hold, such as "an array".
    Unsupported(String),
}

impl std::fmt::Display for Cause {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Cause::Incomplete => f.write_str("Unexpected EOF reading RDB file"),
            Cause::Signature => f.write_str("Wrong signature trying to load DB from file"),
            Cause::Version(version) => write!(f, "Can't handle RDB format version {version}"),
            Cause::Value(CodecError::UnknownType(kind)) => write!(f, "Invalid object type: {kind}"),
            Cause::Value(error) => write!(f, "{error}"),
            Cause::FunctionBeforeRelease => f.write_str("Pre-release function format not supported"),
            Cause::InlineCommand => {
                f.write_str("Commands of a forkless synchronization (opcode 242) are not supported; SAVE on Valkey removes them")
            }
            Cause::Unsupported(what) => write!(f, "kvcore cannot hold {what}"),
        }
    }
}

/// What to do about keys that kvcore cannot hold.
pub const REMEDY: &str =
    "Delete such keys on the server that has them, or keep them on another; `kvcore --check-rdb FILE` lists them all";

/// The warning about a file that protects `count` keys from eviction.
pub fn lost_protection(count: u64) -> String {
    format!(
        "The file protects {count} of its keys from eviction (BLESS). kvcore loads them as ordinary keys, which can be evicted."
    )
}

/// Where and why reading a file failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileError {
    /// Position in the file, in bytes.
    pub offset: u64,
    pub reading: Reading,
    pub cause: Cause,
    /// The type number of the value that was being read, or of the last one before. `None` before the first key.
    pub value_type: Option<u8>,
    /// The key whose value was being read; `None` outside of values.
    pub key: Option<Vec<u8>>,
}

impl FileError {
    fn new(offset: u64, reading: Reading, cause: Cause) -> Self {
        FileError { offset, reading, cause, value_type: None, key: None }
    }
}

impl std::fmt::Display for FileError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.cause)?;
        if let Some(key) = &self.key {
            write!(f, ": key '{}'", key.escape_ascii())?;
        }
        write!(f, " (offset {}, while reading {})", self.offset, self.reading.words())?;
        match self.cause {
            Cause::Unsupported(_) => write!(f, ". {REMEDY}"),
            Cause::Value(CodecError::UnknownType(_)) => f.write_str(". The data is damaged, or has a type of a later server"),
            _ => Ok(()),
        }
    }
}

impl std::error::Error for FileError {}

#[cfg(test)]
mod tests;
