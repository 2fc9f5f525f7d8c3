//! Writing a large value a slice at a time, so that its core can serve clients in between.

use super::super::lzf;
use super::encode::{Encoder, Encoding, encode_extension, encode_value, value_type};
use super::string_field::StringField;
use super::write::{Compression, write_length};
use super::{Dialect, STRING_LZF, kind};
use crate::keyspace::Value;
use crate::table::Cursor;
use crate::types::Position;
use crate::value::Hash;

/// An encoding in progress, equivalent to that of [`encode_value`]. Every call must be given the same, unchanged value.
pub struct Sliced {
    compression: Compression,
    dialect: Dialect,
    /// Elements, or bytes of a string, in the value and in one slice.
    len: usize,
    slice_len: usize,
    /// A table's cursor, or else an index in its position. `None`: all is encoded.
    next: Option<Cursor>,
    /// Where the next slice of an extension type's value begins. For these `next` only says whether there is one.
    position: Position,
    /// Only for an extension type's value that is one string.
    field: StringField,
    slices: Vec<Vec<u8>>,
    /// A list's nodes so far.
    nodes: usize,
}

impl Sliced {
    /// A slice has about `slice_weight` of the value's [`Value::encoding_weight`], and at least one element.
    pub fn new(value: Value<'_>, encoding: impl Into<Encoding>, slice_weight: usize) -> Sliced {
        let Encoding { compression, dialect } = encoding.into();
        let len = if let Value::Long(bytes) = value { bytes.len() } else { value.weight() };
        let slice_len = (len * slice_weight / value.encoding_weight().max(1)).max(1);
        let (next, position) = (Some(Cursor::START), Position::START);
        Sliced {
            compression,
            dialect,
            len,
            slice_len,
            next,
            position,
            field: StringField::new(compression),
            slices: Vec::new(),
            nodes: 0,
        }
    }

    /// Encodes the next slice; true if more follow.
    pub fn advance(&mut self, value: Value<'_>) -> bool {
        let (Some(from), mut slice) = (self.next, Vec::new()) else { return false };
        let (want, start, mut encoder) = (self.slice_len, from.position as usize, Encoder::new(&mut slice, self.compression));
        let end = self.len.min(start.saturating_add(want));
        self.next = (end < self.len).then_some(Cursor::at(end as u64));
        match (value, value_type(value, self.dialect)) {
            // Pieces of LZF data may be joined: a match only refers to the bytes just before it.
            (Value::Long(bytes), _) if self.compression == Compression::Lzf => {
                lzf::compress(&bytes[start..end], usize::MAX, &mut slice);
            }
            (Value::Long(bytes), _) => slice.extend_from_slice(&bytes[start..end]),
            (Value::List(list), _) => self.nodes += encoder.list_nodes(list, start..end),
            (Value::SortedSet(zset), kind::ZSET_2) => encoder.scored_members(zset, self.len - end..self.len - start),
            (Value::Set(set), kind::SET) => self.next = set.scan(from, want, &mut |member| encoder.item(member)),
            (Value::Hash(hash), kind::HASH) => self.next = hash.scan(from, want, &mut |field, value| encoder.pair(field, value)),
            (Value::Hash(Hash::Timed(timed)), kind::HASH_TIMED) => {
                let first_ms = timed.next().unwrap_or_default();
                self.next = timed.scan(from, want, &mut |field| encoder.timed_field(field, first_ms));
            }
            (Value::Hash(Hash::Timed(timed)), kind::HASH_TIMED_EARLY) => {
                self.next = timed.scan(from, want, &mut |field| encoder.valkey_field(field));
            }
            (Value::Extension(value), _) => {
                let next = if value.is_one_string() {
                    self.field.advance(value, self.position, want, &mut slice)
                } else {
                    encode_extension(value, self.position, want, self.compression, &mut slice)
                };
                (self.next, self.position) = (next.map(|_| Cursor::START), next.unwrap_or(self.position));
            }
            // The other forms are left to `finish`.
            _ => self.next = None,
        }
        slice.shrink_to_fit();
        self.slices.push(slice);
        let is_compressed = self.next.is_none() && matches!(value, Value::Long(_)) && self.compression == Compression::Lzf;
        if is_compressed && self.bytes() >= self.len {
            (self.compression, self.next, self.slices) = (Compression::None, Some(Cursor::START), Vec::new());
        }
        self.next.is_some()
    }

    /// Encodes what is left. Appends the encoding's first bytes to `head`, and returns the others.
    pub fn finish(mut self, value: Value<'_>, head: &mut Vec<u8>) -> Vec<Vec<u8>> {
        while self.advance(value) {}
        match (value, value_type(value, self.dialect)) {
            (Value::Long(_), _) if self.compression == Compression::Lzf => {
                head.push(STRING_LZF);
                [self.bytes(), self.len].into_iter().for_each(|len| write_length(len as u64, head));
            }
            (Value::Extension(value), _) if value.is_one_string() => self.field.head(value, head),
            // The first slice has the header.
            (Value::Extension(_), _) => {}
            (Value::List(_), _) => write_length(self.nodes as u64, head),
            (Value::Hash(Hash::Timed(timed)), kind::HASH_TIMED) => {
                head.extend_from_slice(&timed.next().unwrap_or_default().to_le_bytes());
                write_length(self.len as u64, head);
            }
            (Value::Long(_), _) | (_, kind::ZSET_2 | kind::SET | kind::HASH | kind::HASH_TIMED_EARLY) => {
                write_length(self.len as u64, head)
            }
            _ => encode_value(value, Encoding { compression: self.compression, dialect: self.dialect }, head),
        }
        self.slices
    }

    fn bytes(&self) -> usize {
        self.slices.iter().map(Vec::len).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Reader, ValueLimits, decode_value};
    use super::*;
    use crate::family::testing::Session;
    use crate::random::Random;

    /// Decodes a value and encodes it in one step. Both sides of a comparison need this, as a table's order depends on its past.
    fn normalized(s: &Session, kind: u8, bytes: &[u8]) -> Vec<u8> {
        let (limits, mut out) = (ValueLimits::new(&s.shard.settings, s.shard.hasher.state()), Vec::new());
        let with_end = [bytes, b"!"].concat();
        let mut reader = Reader::new(&with_end);
        let entry = decode_value(kind, Dialect::Redis, &mut reader, &limits).expect("a value").into_entry(b"k", None);
        assert_eq!(reader.byte().ok(), Some(b'!'));
        let mut elements = Vec::new();
        match entry.value() {
            Value::Hash(Hash::Timed(timed)) => elements.extend(timed.iter().map(|field| format!("{field:?}"))),
            Value::Hash(hash) => hash.for_each(&mut |field, value| elements.push(format!("{field:?} {value:?}"))),
            Value::Set(set) => set.for_each(&mut |member| elements.push(format!("{member:?}"))),
            ordered => encode_value(ordered, Compression::None, &mut out),
        }
        elements.sort();
        [out, elements.concat().into_bytes()].concat()
    }

    #[test]
    fn slices_hold_the_same_value_as_one_step() {
        let lines = ["APPEND k ?", "APPEND k same#", "RPUSH k ?", "SADD k #", "SADD k ?", "HSET k # ?", "ZADD k # ?"];
        let more = ["HSETEX k PX 9# FIELDS 1 # ?", "XADD k * # ?", "SET k #"];
        for (line, count) in lines.iter().chain(&more).flat_map(|line| [(line, 3), (line, 3000)]) {
            let (mut s, mut random) = (Session::new(), Random::new(1));
            for number in 0..count {
                let noise: String = (0..30).map(|_| char::from(b'0' + random.below(43) as u8)).collect();
                s.run(&line.replace('#', &number.to_string()).replace('?', &noise));
            }
            let value = s.shard.dbs[0].value(&s.shard.hasher.key(b"k")).expect("it was made");
            for (compression, slice_weight) in [(Compression::Lzf, 1), (Compression::Lzf, 70), (Compression::None, 70)] {
                let (mut whole, mut bytes, kind) = (Vec::new(), Vec::new(), value_type(value, Dialect::Redis));
                encode_value(value, compression, &mut whole);
                let slices = Sliced::new(value, compression, slice_weight).finish(value, &mut bytes);
                assert!(slices.len() > 5 || count == 3 || more[1..].contains(line), "{line}");
                bytes.extend(slices.concat());
                assert!(normalized(&s, kind, &bytes) == normalized(&s, kind, &whole), "{count} times {line}");
            }
        }
    }
}
