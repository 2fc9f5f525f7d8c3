//! A value as the payload of a record: a [`Form`], and then a string's bytes or an RDB type and value.
//!
//! Unlike a file, a record keeps what OBJECT ENCODING and XINFO CONSUMERS show. It never outlives the process, so it has no version.

use super::Stored;
use crate::codec::rdb::{Compression, Dialect, Encoding, Reader, ValueLimits, decode_value, encode_value, value_type};
use crate::error::Error;
use crate::keyspace::{NewValue, OwnedEntry, Value, ValueMut};
use crate::settings::Settings;
use crate::types;
use crate::value::stream::ConsumerId;
use crate::value::{Hash, LongString, Object, Set, Stream};
use ahash::RandomState;

/// A shorter value would gain less than its reference and its slot take.
const BYTES_MIN: usize = 64;
/// A core encodes and decodes a value in one piece, which at these limits takes some milliseconds.
const BYTES_MAX: usize = 16 << 20;
const ELEMENTS_MAX: usize = 32 << 10;
/// Stands for no limit on a compact form.
const UNLIMITED: usize = 1 << 30;
const DIALECT: Dialect = Dialect::Redis88;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    ShortString,
    LongString,
    Compact,
    Large,
    /// A hash that counts as large, and shares its names.
    SharedNames,
}

const FORMS: [Form; 5] = [Form::ShortString, Form::LongString, Form::Compact, Form::Large, Form::SharedNames];

/// The bytes that storing the value would free. `None`: it stays in memory. `takes_short`: also if the gain is nothing.
pub(crate) fn fits(value: Value<'_>, takes_short: bool) -> Option<usize> {
    match value {
        Value::Integer(_) | Value::Stored(_) => return None,
        // Their databases list them by what they hold.
        Value::Stream(stream) if stream.producers.is_some() || stream.may_need_version_14() => return None,
        Value::Extension(extension) if value.heap_bytes() > BYTES_MAX || extension.without_links().is_some() => return None,
        // Their weight counts bytes, or elements that are decoded many at a time.
        Value::Short(_) | Value::Long(_) | Value::Compressed(_) | Value::Extension(_) => {}
        _ if value.weight() > ELEMENTS_MAX => return None,
        _ => {}
    }
    let bytes = if let Value::Short(bytes) = value { bytes.len() } else { value.heap_bytes() };
    (estimated_bytes(value) <= BYTES_MAX && (takes_short || bytes >= BYTES_MIN)).then_some(bytes)
}

/// About the length of the payload, in which nothing is compressed.
pub(super) fn estimated_bytes(value: Value<'_>) -> usize {
    match value {
        Value::Short(bytes) => bytes.len(),
        Value::Long(bytes) => bytes.len(),
        Value::Compressed(string) => string.plain_len(),
        Value::List(list) => list.uncompressed_bytes(),
        value => value.heap_bytes(),
    }
}

pub(super) fn encode(value: Value<'_>, out: &mut Vec<u8>) {
    let form = match value {
        Value::Short(bytes) => return string(Form::ShortString, bytes, out),
        Value::Long(bytes) => return string(Form::LongString, bytes, out),
        Value::Compressed(compressed) => return string(Form::ShortString, &compressed.to_vec(), out),
        Value::Hash(hash @ Hash::Shared(..)) if !hash.is_small() => Form::SharedNames,
        Value::Hash(hash) if !hash.is_small() => Form::Large,
        Value::Set(set) if !matches!(set.plain(), Set::Ints(_)) => Form::Large,
        Value::SortedSet(set) if set.encoding() != "listpack" => Form::Large,
        Value::List(list) if !list.is_listpack() => Form::Large,
        _ => Form::Compact,
    };
    out.extend([form as u8, value_type(value, DIALECT)]);
    encode_value(value, Encoding { compression: Compression::None, dialect: DIALECT }, out);
    if let Value::Stream(stream) = value {
        let consumers = stream.groups.values().flat_map(|group| group.consumers());
        out.extend(consumers.flat_map(|(_, consumer)| consumer.active_ms.unwrap_or(i64::MIN).to_le_bytes()));
    }
}

fn string(form: Form, bytes: &[u8], out: &mut Vec<u8>) {
    out.push(form as u8);
    out.extend_from_slice(bytes);
}

/// Whether the value is a hash that may share its names once it is decoded.
pub(crate) fn may_share_names(payload: &[u8]) -> bool {
    payload.first() != Some(&(Form::Large as u8))
}

impl Stored {
    /// An entry with the value. Blocks for the read, unless somebody holds a fetch that is done.
    pub fn read(&self, key: &[u8], expiry: Option<i64>, settings: &Settings, hasher: &RandomState) -> Result<OwnedEntry, Error> {
        self.read_with(false, |payload| decode(payload, key, expiry, settings, hasher))
    }
}

pub(crate) fn decode(
    payload: &[u8],
    key: &[u8],
    expiry: Option<i64>,
    settings: &Settings,
    hasher: &RandomState,
) -> Option<OwnedEntry> {
    let (&form, rest) = payload.split_first()?;
    let compact_max = match *FORMS.get(usize::from(form))? {
        Form::ShortString => return Some(OwnedEntry::new(key, NewValue::Bytes(rest), expiry)),
        Form::LongString => {
            return Some(OwnedEntry::new(key, NewValue::Object(Object::String(Box::new(LongString::copy_of(rest)))), expiry));
        }
        Form::Compact => UNLIMITED,
        Form::Large | Form::SharedNames => 0,
    };
    let settings = Settings {
        hash_max_listpack_entries: compact_max,
        hash_max_listpack_value: compact_max,
        set_max_intset_entries: compact_max,
        zset_max_listpack_entries: compact_max,
        zset_max_listpack_value: compact_max,
        ..settings.clone()
    };
    let (&kind, rest) = rest.split_first()?;
    let mut reader = Reader::new(rest);
    // In Redis's dialect the number of path hashes stands for another type.
    let dialect = if types::of_value_type(kind).is_some() { Dialect::Valkey } else { DIALECT };
    let mut entry = decode_value(kind, dialect, &mut reader, &ValueLimits::new(&settings, hasher)).ok()?.into_entry(key, expiry);
    match entry.value_mut() {
        ValueMut::Stream(stream) => restore_active_times(stream, &mut reader)?,
        ValueMut::List(list) => list.set_listpack(form == Form::Compact as u8),
        _ => {}
    }
    Some(entry)
}

fn restore_active_times(stream: &mut Stream, reader: &mut Reader<'_>) -> Option<()> {
    for group in stream.groups.values_mut() {
        let consumers: Vec<ConsumerId> = group.consumers().map(|(id, _)| id).collect();
        for id in consumers {
            group.consumer_mut(id).active_ms = Some(i64::from_le_bytes(reader.array().ok()?)).filter(|at_ms| *at_ms != i64::MIN);
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::family::testing::Session;

    #[test]
    fn a_list_keeps_its_encoding() {
        let mut s = Session::new();
        s.shard.settings.list_max_listpack_size = 4;
        s.check(&[("RPUSH small a b c", ":3"), ("RPUSH shrunk a b c d e", ":5"), ("LTRIM shrunk 0 2", "+OK")]);
        for (name, is_listpack) in [(&b"small"[..], true), (b"shrunk", false)] {
            let mut payload = Vec::new();
            encode(s.shard.dbs[0].value(&s.shard.hasher.key(name)).unwrap(), &mut payload);
            let entry = decode(&payload, name, None, &s.shard.settings, s.shard.hasher.state()).unwrap();
            assert!(matches!(entry.value(), Value::List(list) if list.is_listpack() == is_listpack));
        }
    }
}
