//! Subkeys: the fields of a hash and the members of a set, each of which can expire by itself.
//!
//! Expiry works alike for both, and differs only in the names of commands, events and errors.

use super::hash::Hash;
use super::set::Set;
use crate::settings::NotifyFlags;
use ahash::RandomState;

/// The names that one type uses for the expiry of its subkeys.
pub struct Vocabulary {
    /// The class of the events. It also identifies the type.
    pub class: NotifyFlags,
    /// The word in front of the number of subkeys in a command.
    pub keyword: &'static str,
    pub remove_command: &'static [u8],
    /// The command that takes a time in milliseconds since 1970.
    pub expire_command: &'static [u8],
    pub remove_event: &'static str,
    pub expire_event: &'static str,
    pub persist_event: &'static str,
    pub expired_event: &'static str,
    pub no_keyword_error: &'static str,
    /// The errors for an invalid number of subkeys: of the commands that set a time, and of the others.
    pub no_count_to_expire_error: &'static str,
    pub no_count_error: &'static str,
    pub wrong_count_error: &'static str,
}

pub static OF_HASHES: Vocabulary = Vocabulary {
    class: NotifyFlags::HASH,
    keyword: "FIELDS",
    remove_command: b"HDEL",
    expire_command: b"HPEXPIREAT",
    remove_event: "hdel",
    expire_event: "hexpire",
    persist_event: "hpersist",
    expired_event: "hexpired",
    no_keyword_error: "ERR Mandatory argument FIELDS is missing or not at the right position",
    no_count_to_expire_error: "ERR Parameter `numFields` should be greater than 0",
    no_count_error: "ERR Number of fields must be a positive integer",
    wrong_count_error: "ERR The `numfields` parameter must match the number of arguments",
};

pub static OF_SETS: Vocabulary = Vocabulary {
    class: NotifyFlags::SET,
    keyword: "MEMBERS",
    remove_command: b"SREM",
    expire_command: b"SPEXPIREAT",
    remove_event: "srem",
    expire_event: "sexpire",
    persist_event: "spersist",
    expired_event: "sexpired",
    no_keyword_error: "ERR Mandatory argument MEMBERS is missing or not at the right position",
    no_count_to_expire_error: "ERR Parameter `numMembers` should be greater than 0",
    no_count_error: "ERR Number of members must be a positive integer",
    wrong_count_error: "ERR The `nummembers` parameter must match the number of arguments",
};

/// A hash or a set, including the subkeys that have expired. Times are milliseconds since 1970.
pub trait Subkeys {
    fn vocabulary(&self) -> &'static Vocabulary;

    fn is_empty(&self) -> bool;

    /// `None`: there is no such subkey; `Some(None)`: it does not expire.
    fn time_of(&self, name: &[u8]) -> Option<Option<i64>>;

    /// `None`: never. False if there is no such subkey.
    fn set_time(&mut self, name: &[u8], at_ms: Option<i64>, hasher: &RandomState) -> bool;

    /// True if the subkey was there.
    fn remove(&mut self, name: &[u8]) -> bool;
}

impl Subkeys for Hash {
    fn vocabulary(&self) -> &'static Vocabulary {
        &OF_HASHES
    }

    fn is_empty(&self) -> bool {
        Hash::is_empty(self)
    }

    fn time_of(&self, name: &[u8]) -> Option<Option<i64>> {
        Hash::time_of(self, name)
    }

    fn set_time(&mut self, name: &[u8], at_ms: Option<i64>, _: &RandomState) -> bool {
        Hash::set_time(self, name, at_ms)
    }

    fn remove(&mut self, name: &[u8]) -> bool {
        Hash::remove(self, name)
    }
}

impl Subkeys for Set {
    fn vocabulary(&self) -> &'static Vocabulary {
        &OF_SETS
    }

    fn is_empty(&self) -> bool {
        Set::is_empty(self)
    }

    fn time_of(&self, name: &[u8]) -> Option<Option<i64>> {
        Set::time_of(self, name)
    }

    fn set_time(&mut self, name: &[u8], at_ms: Option<i64>, hasher: &RandomState) -> bool {
        Set::set_time(self, name, at_ms, hasher)
    }

    fn remove(&mut self, name: &[u8]) -> bool {
        Set::remove(self, name)
    }
}
