//! The names and numbers by which clients and files know an extension type.

use crate::codec::rdb::{MODULE_LETTERS, MODULE_VALUE_TYPE, MODULE_VERSION_BITS};
use crate::settings::NotifyFlags;
use std::cmp::Ordering;

/// One static item for each type. Identities are compared by `name`.
#[derive(Debug)]
pub struct Identity {
    /// What TYPE returns and SCAN's option TYPE takes: `array`.
    pub name: &'static str,
    /// The group that COMMAND DOCS shows for the type's commands, whose specs say `group: Group::Extension(&IDENTITY)`.
    pub group: &'static str,
    /// The ACL category of all commands of that group, without `@`. `None`: the type has no category of its own.
    pub acl_category: Option<&'static str>,
    /// The class of the keyspace events that the type's commands publish.
    pub event_class: NotifyFlags,
    pub rdb_id: RdbId,
    /// The oldest RDB version that holds the type. DUMP payloads, and files with such a value, get at least this version.
    pub rdb_version: u16,
    /// Tells the log which servers can read such a value: "an array, which needs Redis 8.8".
    pub requirement: &'static str,
    /// The number with which DEBUG DIGEST begins a value's digest: that of Redis's object type.
    pub digest_number: u32,
}

/// How RDB files and DUMP payloads mark a value of the type.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RdbId {
    /// A value type of its own. The file reader finds the end of such a value by its form in `codec/rdb/file/skip.rs`.
    Plain(u8),
    /// A module's type. The codec writes and reads the id and the final 0; the type's own code handles the fields.
    ///
    /// ```text
    /// 07   id: length of 64 bits (name: 9 × 6 bits, version: 10 bits)   tagged fields   00
    /// ```
    Module {
        /// Nine characters of `A-Z a-z 0-9 - _`.
        name: &'static [u8; 9],
        /// The version of the encoding that is written.
        written: u16,
        /// The versions that the decoder reads. A value of any other version is refused as one that kvcore cannot hold.
        read: &'static [u16],
    },
}

impl RdbId {
    /// The byte that precedes the key in a file, and the value in a DUMP payload.
    pub fn value_type(self) -> u8 {
        match self {
            RdbId::Plain(value_type) => value_type,
            RdbId::Module { .. } => MODULE_VALUE_TYPE,
        }
    }

    /// The module id that is written; `None` for a plain type.
    pub fn module_id(self) -> Option<u64> {
        let RdbId::Module { name, written, .. } = self else { return None };
        let digit = |letter| MODULE_LETTERS.iter().position(|known| known == letter).expect("a letter of module names") as u64;
        Some(name.iter().fold(0, |id, letter| id << 6 | digit(letter)) << MODULE_VERSION_BITS | u64::from(written))
    }

    /// The version of the encoding in a module id, if the id names this type and the decoder reads that version.
    pub(super) fn version_in(self, id: u64) -> Option<u16> {
        let RdbId::Module { read, .. } = self else { return None };
        let version = (id & ((1 << MODULE_VERSION_BITS) - 1)) as u16;
        (self.module_id()? >> MODULE_VERSION_BITS == id >> MODULE_VERSION_BITS && read.contains(&version)).then_some(version)
    }
}

impl PartialEq for Identity {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for Identity {}

impl PartialOrd for Identity {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Identity {
    fn cmp(&self, other: &Self) -> Ordering {
        self.name.cmp(other.name)
    }
}
