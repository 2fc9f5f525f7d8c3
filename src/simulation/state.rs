//! A key's value and expiry, in a form that can be compared between nodes and the oracle.

use crate::commands::debug::digest;
use kvshard::Settings;
use kvshard::codec::{Reader, ValueLimits, decode_value};
use kvshard::keyspace::Value;
use kvshard::value::Stream;
use kvshard::value::timed::is_past;
use std::hash::{DefaultHasher, Hash, Hasher};

/// The default is a key that does not exist.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct State {
    /// Digest and expiry time of each part that can expire separately: the fields of a hash or members of a set, sorted, or the whole of any other
    /// value.
    pub parts: Vec<(u64, Option<i64>)>,
    /// Milliseconds since 1970.
    pub expiry: Option<i64>,
}

impl State {
    pub(crate) fn of(value: Value<'_>, expiry: Option<i64>) -> State {
        let mut parts = match value {
            Value::Hash(hash) => {
                let fields = hash.iter().map(|(field, value)| (field.to_vec(), value.to_vec()));
                fields.map(|pair| (hashed(&pair), hash.time_of(&pair.0).flatten())).collect()
            }
            Value::Set(set) => set.iter().map(|member| (hashed(member.to_vec()), set.expiry_of(member))).collect(),
            Value::Stream(stream) => vec![(hashed((digest::of_value(value), positions(stream))), None)],
            // As in Redis, PFCOUNT on a replica notes its result in bytes 8 to 15 of the replica's own copy.
            Value::Short(bytes) if is_hyperloglog(bytes) => vec![(hashed(&bytes[16..]), None)],
            Value::Long(bytes) if is_hyperloglog(bytes) => vec![(hashed(&bytes[16..]), None)],
            _ => vec![(hashed(digest::of_value(value)), None)],
        };
        parts.sort_unstable();
        State { parts, expiry }
    }

    /// The function libraries with these codes, as if they were the value of a key.
    pub(crate) fn of_libraries<'a>(codes: impl IntoIterator<Item = &'a [u8]>) -> State {
        State { parts: codes.into_iter().map(|code| (hashed(code), None)).collect(), expiry: None }
    }

    /// Builds the state from a DUMP payload.
    pub(crate) fn of_dump(dump: &[u8], expiry: Option<i64>) -> State {
        let limits = ValueLimits::new(&Settings::default(), &ahash::RandomState::with_seed(1));
        let version = dump[dump.len() - 10..].first_chunk().expect("a version precedes the checksum");
        let dialect = kvshard::codec::rdb::Dialect::of_version(u16::from_le_bytes(*version));
        let decoded = decode_value(dump[0], dialect, &mut Reader::new(&dump[1..]), &limits).expect("DUMP gives a value");
        State::of(decoded.into_entry(b"", None).value(), expiry)
    }

    /// Whether `found` matches this expected state at the time `now`. An expired key or field may be present or absent.
    pub(crate) fn allows(&self, found: &State, now: i64) -> bool {
        self.living(now).eq(found.living(now))
    }

    /// The parts that clients see, each with the key's expiry.
    fn living(&self, now: i64) -> impl Iterator<Item = (&(u64, Option<i64>), Option<i64>)> {
        let living = self.parts.iter().filter(move |(_, time)| !is_past(*time, now) && !is_past(self.expiry, now));
        living.map(|part| (part, self.expiry))
    }
}

fn is_hyperloglog(bytes: &[u8]) -> bool {
    bytes.len() > 16 && bytes.starts_with(b"HYLL")
}

/// The last ids of a stream and its groups, and the consumer of each pending entry.
fn positions(stream: &Stream) -> impl Hash {
    let groups = stream.groups.iter().map(|(name, group)| {
        let pending = group.pending().iter().map(|entry| (entry.id.to_bytes(), group.owner(entry)));
        (name, group.last_id.to_bytes(), pending.collect::<Vec<_>>())
    });
    (stream.log.last_id.to_bytes(), groups.collect::<Vec<_>>())
}

fn hashed(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
