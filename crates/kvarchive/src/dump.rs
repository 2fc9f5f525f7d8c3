//! A key's value as DUMP gives it, with its expiry: whether two have the same content, and the commands that build one.

use crate::expiries::hash_of;
use kvops::client::Value;
use kvshard::Settings;
use kvshard::codec::commands::write_value;
use kvshard::codec::rdb::Dialect;
use kvshard::codec::{Reader, ValueLimits, decode_value};
use kvshard::family::generic::canonical_payload;

/// The version and the checksum at the end of a payload.
const FOOTER_BYTES: usize = 10;
/// A command that builds a value ends after so many bytes, unless one element is longer.
const COMMAND_BYTES: usize = 256 << 10;
/// These set the expiries of fields and members: `NAME KEY TIME KEYWORD COUNT FIELD…`.
pub(crate) const FIELD_EXPIRIES: [&[u8]; 2] = [b"HPEXPIREAT", b"SPEXPIREAT"];

pub(crate) type Words = Vec<Vec<u8>>;

#[derive(Clone)]
pub(crate) struct Dump {
    pub payload: Vec<u8>,
    /// In Unix milliseconds.
    pub expiry: Option<i64>,
}

impl Dump {
    pub(crate) fn questions(key: &[u8]) -> [[&[u8]; 2]; 2] {
        [[b"DUMP", key], [b"PEXPIRETIME", key]]
    }

    /// From the replies to [`Dump::questions`]. A key may go between the two.
    pub(crate) fn of_replies(payload: Value, expiry: &Value) -> Option<Dump> {
        let (Value::Bytes(payload), Value::Integer(expiry @ -1..)) = (payload, expiry) else { return None };
        Some(Dump { payload, expiry: Some(*expiry).filter(|expiry| *expiry >= 0) })
    }

    pub(crate) fn has_expired(&self) -> bool {
        let now = std::time::SystemTime::UNIX_EPOCH.elapsed().map_or(0, |passed| passed.as_millis() as i64);
        self.expiry.is_some_and(|expiry| expiry <= now)
    }

    pub(crate) fn restore(&self, key: &[u8], replaces: bool) -> Words {
        let expiry = self.expiry.unwrap_or(0).to_string().into_bytes();
        let mut words = vec![b"RESTORE".to_vec(), key.to_vec(), expiry, self.payload.clone(), b"ABSTTL".to_vec()];
        words.extend(replaces.then(|| b"REPLACE".to_vec()));
        words
    }

    /// Whatever the encoding, and the order of a set or a hash.
    pub(crate) fn has_content_of(&self, other: &Dump) -> bool {
        self.payload == other.payload || self.content().is_some_and(|content| other.content() == Some(content))
    }

    /// The hashes of the parts of the value: first those whose order counts, and then the others, sorted.
    fn content(&self) -> Option<[Vec<u64>; 2]> {
        let canonical = Dump { payload: canonical_payload(&self.payload)?, expiry: None };
        let hash = |words: &[Vec<u8>]| words.iter().fold(0, |sum: u64, word| hash_of(&[&sum.to_le_bytes(), &word[..]].concat()));
        let mut ordered = Vec::new();
        let mut unordered = Vec::new();
        for words in canonical.commands(b"")? {
            match &words[0][..] {
                b"SADD" => unordered.extend(words[2..].chunks(1).map(hash)),
                b"HMSET" => unordered.extend(words[2..].chunks(2).map(hash)),
                name if FIELD_EXPIRIES.contains(&name) => {
                    unordered.extend(words[5..].iter().map(|field| hash(&[name.to_vec(), words[2].clone(), field.clone()])));
                }
                _ => ordered.push(hash(&words)),
            }
        }
        unordered.sort_unstable();
        Some([ordered, unordered])
    }

    /// Short commands that build the value under this key, without the key's expiry. A type that has none gives one RESTORE.
    /// `None`: the payload cannot be decoded.
    pub(crate) fn commands(&self, key: &[u8]) -> Option<Vec<Words>> {
        let (body, [low, high, ..]) = self.payload.split_last_chunk::<FOOTER_BYTES>()?;
        let (kind, encoded) = body.split_first()?;
        let limits = ValueLimits::new(&Settings::default(), &ahash::RandomState::new());
        let dialect = Dialect::of_version(u16::from_le_bytes([*low, *high]));
        let entry = decode_value(*kind, dialect, &mut Reader::new(encoded), &limits).ok()?.into_entry(key, None);
        let mut bytes = Vec::new();
        write_value(key, entry.value(), None, &mut bytes, &mut |_| {});
        let mut commands = Vec::new();
        let divided = crate::commands::Commands::starting_at(0).read(&bytes, |command| {
            divide(&command.words().iter().collect::<Vec<_>>(), &mut commands);
            Ok(())
        });
        divided.ok().map(|()| commands)
    }
}

/// Adds commands of about [`COMMAND_BYTES`] that do what this one does.
fn divide(words: &[&[u8]], commands: &mut Vec<Words>) {
    let owned = |words: &[&[u8]]| words.iter().map(|word| word.to_vec()).collect::<Words>();
    match *words {
        [b"SET", key, value] if value.len() > COMMAND_BYTES => {
            commands.extend(value.chunks(COMMAND_BYTES).map(|piece| owned(&[b"APPEND", key, piece])));
        }
        [name @ (b"RPUSH" | b"SADD" | b"HMSET" | b"ZADD"), key, ref items @ ..] => {
            let mut bytes = 0;
            let mut command = owned(&[name, key]);
            for item in items.chunks(if matches!(name, b"RPUSH" | b"SADD") { 1 } else { 2 }) {
                let length: usize = item.iter().map(|word| word.len()).sum();
                if bytes > 0 && bytes + length > COMMAND_BYTES {
                    commands.push(std::mem::replace(&mut command, owned(&[name, key])));
                    bytes = 0;
                }
                bytes += length;
                command.extend(owned(item));
            }
            commands.push(command);
        }
        _ => commands.push(owned(words)),
    }
}
