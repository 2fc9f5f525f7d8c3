//! Follows the keys' expiries through a base and the stream. The stream has a DEL for an expiry too, and only this tells them apart.

use crate::Trouble;
use crate::writes::{Write, number};
use kvshard::Args;
use kvshard::codec::rdb::file::{Checksum, Event, FileReader};
use kvshard::command::KeyAccess;
use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

/// What a write does to the life of its keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Effect {
    /// A DEL of a key whose time has come.
    Expiry,
    Deletion,
    /// A key gets its first expiry, or an earlier one, and was not written in the same second.
    Shortening,
    Other,
}

#[derive(Clone, Default)]
pub(crate) struct Expiries {
    /// In Unix milliseconds, by database and the hash of the key.
    times: HashMap<u32, HashMap<u64, i64>>,
    /// The hashes of the keys that were written in `second`.
    written: HashSet<u64>,
    second: i64,
}

/// Reads the expiries of a base that comes in parts.
pub(crate) struct BaseReader {
    /// `None` at the end.
    reader: Option<FileReader>,
    database: u32,
    pub expiries: Expiries,
}

pub(crate) fn hash_of(key: &[u8]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(key)
}

impl BaseReader {
    pub(crate) fn new() -> BaseReader {
        BaseReader { reader: Some(FileReader::new(Checksum::Off)), database: 0, expiries: Expiries::default() }
    }

    pub(crate) fn read(&mut self, part: &[u8]) -> Result<(), Trouble> {
        while let Some(reader) = &mut self.reader {
            match reader.next(part).map_err(|error| format!("A snapshot cannot be read: {error}."))? {
                None => break,
                Some(Event::SelectDb(database)) => self.database = database as u32,
                Some(Event::Key(record)) => self.expiries.set(self.database, &record.key, record.expiry_ms),
                Some(Event::End(_)) => self.reader = None,
                Some(_) => {}
            }
        }
        Ok(())
    }
}

impl Expiries {
    pub(crate) fn get(&self, database: u32, key: &[u8]) -> Option<i64> {
        self.times.get(&database)?.get(&hash_of(key)).copied()
    }

    pub(crate) fn set(&mut self, database: u32, key: &[u8], time: Option<i64>) {
        let times = self.times.entry(database).or_default();
        match time {
            Some(time) => times.insert(hash_of(key), time),
            None => times.remove(&hash_of(key)),
        };
    }

    /// Whether the key expires before this second begins.
    pub(crate) fn is_past(&self, database: u32, key: &[u8], second: i64) -> bool {
        self.get(database, key).is_some_and(|time| time / 1000 < second)
    }

    /// Takes the next write.
    pub(crate) fn note(&mut self, write: &Write<'_>) -> Effect {
        if std::mem::replace(&mut self.second, write.second) != write.second {
            self.written.clear();
        }
        let words = write.words();
        let database = write.database();
        let key = words.get(1).unwrap_or_default();
        let before = self.get(database, key);
        let given = expiry_in(write);
        let effect = match write.meaning.name {
            "del" | "unlink" if words.len() == 2 && self.is_past(database, key, write.latest + 1) => Effect::Expiry,
            "del" | "unlink" => Effect::Deletion,
            "expire" | "pexpire" | "expireat" | "pexpireat"
                if before.is_none_or(|before| given < Some(before)) && !self.written.contains(&hash_of(key)) =>
            {
                Effect::Shortening
            }
            _ => Effect::Other,
        };
        let keeps = words.from(words.len().min(3)).iter().any(|word| word.eq_ignore_ascii_case(b"keepttl"));
        for (key, access) in write.keys() {
            self.written.insert(hash_of(key));
            let replaces = access.has(KeyAccess::OW) || matches!(write.meaning.name, "set" | "getset" | "persist");
            if given.is_some() || access.has(KeyAccess::RM) || (replaces && !keeps) {
                self.set(database, key, given);
            }
        }
        self.follow_keys(write, before);
        effect
    }

    /// For the commands that move or remove keys together with their expiries. `expiry`: that of the first key.
    fn follow_keys(&mut self, write: &Write<'_>, expiry: Option<i64>) {
        let words = write.words();
        let database = write.database();
        let word = |index| words.get(index).unwrap_or_default();
        match write.meaning.name {
            "flushall" => self.times.clear(),
            "flushdb" => drop(self.times.remove(&database)),
            "swapdb" => {
                if let (Some(one), Some(other)) = (number(word(1)), number(word(2))) {
                    let swapped = [(other, self.times.remove(&one)), (one, self.times.remove(&other))];
                    self.times.extend(swapped.map(|(database, times)| (database, times.unwrap_or_default())));
                }
            }
            "rename" | "renamenx" => {
                self.set(database, word(1), None);
                self.set(database, word(2), expiry);
            }
            "move" => {
                self.set(database, word(1), None);
                self.set(number(word(2)).unwrap_or(database), word(1), expiry);
            }
            "copy" => self.set(after(words, "db").and_then(number).unwrap_or(database), word(2), expiry),
            _ => {}
        }
    }
}

/// The expiry that a write gives to its keys. Redis 7 and kvcore put only absolute times into the stream.
fn expiry_in(write: &Write<'_>) -> Option<i64> {
    let words = write.words();
    let amount = || number::<i64>(words.get(2)?);
    let from_now = |milliseconds: i64| milliseconds.saturating_add(write.second * 1000);
    match write.meaning.name {
        "pexpireat" => amount(),
        "expireat" => Some(amount()?.saturating_mul(1000)),
        "pexpire" | "psetex" => amount().map(from_now),
        "expire" | "setex" => Some(from_now(amount()?.saturating_mul(1000))),
        "restore" | "restore-asking" => amount().filter(|time| *time > 0),
        "set" | "msetex" | "increx" => number(after(words, "pxat")?),
        _ => None,
    }
}

/// The word that follows an option behind the first two arguments.
fn after<'a>(words: Args<'a>, option: &str) -> Option<&'a [u8]> {
    words.get((3..words.len()).rfind(|index| words.is(*index, option))? + 1)
}
