//! Writing a large value a slice at a time, so that its core can serve clients in between, and nothing holds the whole encoding.
//!
//! The bytes come in the order of the file. Where a length precedes bytes from which it follows (a compressed string, a document's
//! text), a first pass measures them. A list's nodes follow its chunks, so counting them mostly reads no element.

use super::super::lzf;
use super::super::sink::Sink;
use super::encode::{Encoder, Encoding, encode_extension, encode_value, nodes_of_chunk, value_type};
use super::kind;
use super::string_field::StringField;
use super::write::{Compression, write_length, write_string_head};
use crate::keyspace::Value;
use crate::table::Cursor;
use crate::types::Position;
use crate::value::Hash;
use crate::value::stream::StreamId;

/// A first pass keeps up to so many bytes, which saves most values the second one.
const KEPT_BYTES_MAX: usize = 256 << 10;
/// The nodes of so many slices are counted in one step.
const COUNTED_SLICES: usize = 8;

/// An encoding in progress, equivalent to that of [`encode_value`]. Every call must be given the same, unchanged value.
pub struct Sliced {
    encoding: Encoding,
    value_type: u8,
    stage: Stage,
    /// Elements in the value and in one slice. Of a string: bytes; of a list: chunks; of a stream: blocks.
    len: usize,
    slice_len: usize,
    /// A table's cursor, or else an index in its position.
    next: Cursor,
    /// Where the next slice of a stream begins.
    block: StreamId,
    /// Where the next slice of an extension type's value begins.
    position: Position,
    /// Only for an extension type's value that is one string.
    field: StringField,
}

enum Stage {
    Head,
    /// So many chunks of a list give so many nodes.
    Counting {
        chunks: usize,
        nodes: usize,
    },
    /// The first pass has given `bytes` so far. `kept` has them, unless they are too many.
    Measuring {
        bytes: usize,
        kept: Vec<u8>,
    },
    Body,
}

impl Sliced {
    /// A slice has about `slice_weight` of the value's [`Value::encoding_weight`], and at least one element.
    pub fn new(value: Value<'_>, encoding: impl Into<Encoding>, slice_weight: usize) -> Sliced {
        let encoding = encoding.into();
        let len = match value {
            Value::Long(bytes) => bytes.len(),
            Value::List(list) => list.chunks(),
            Value::Stream(stream) => stream.log.block_count(),
            _ => value.weight(),
        };
        let measuring = Stage::Measuring { bytes: 0, kept: Vec::new() };
        let stage = match value {
            Value::Long(_) if encoding.compression == Compression::Lzf => measuring,
            Value::Extension(value) if value.is_one_string() => measuring,
            Value::List(_) => Stage::Counting { chunks: 0, nodes: 0 },
            _ => Stage::Head,
        };
        Sliced {
            encoding,
            value_type: value_type(value, encoding.dialect),
            stage,
            len,
            slice_len: (len * slice_weight / value.encoding_weight().max(1)).max(1),
            next: Cursor::START,
            block: StreamId::MIN,
            position: Position::START,
            field: StringField::new(encoding.compression),
        }
    }

    /// Encodes the next slice, which may give no bytes; true if more follow.
    pub fn advance(&mut self, value: Value<'_>, out: &mut Sink<'_>) -> bool {
        match std::mem::replace(&mut self.stage, Stage::Body) {
            Stage::Measuring { bytes, kept } => return self.measure(value, bytes, kept, out),
            Stage::Counting { chunks, nodes } => {
                let Value::List(list) = value else { unreachable!("the value does not change") };
                let end = self.len.min(chunks + COUNTED_SLICES * self.slice_len);
                let nodes = nodes + (chunks..end).map(|index| nodes_of_chunk(list, index)).sum::<usize>();
                if end < self.len {
                    self.stage = Stage::Counting { chunks: end, nodes };
                    return true;
                }
                write_length(nodes as u64, out.buffer());
            }
            Stage::Head => self.head(value, out.buffer()),
            Stage::Body => {}
        }
        self.body(value, out)
    }

    /// Does a slice of the first pass. The last one writes the head.
    fn measure(&mut self, value: Value<'_>, mut bytes: usize, mut kept: Vec<u8>, out: &mut Sink<'_>) -> bool {
        let before = kept.len();
        let has_more = self.body(value, &mut Sink::new(&mut kept, &mut |_| {}));
        bytes += kept.len() - before;
        if bytes > KEPT_BYTES_MAX {
            kept.clear();
        }
        if has_more {
            self.stage = Stage::Measuring { bytes, kept };
            return true;
        }
        let mut is_kept = kept.len() == bytes;
        match value {
            Value::Extension(value) => self.field.head(value, out.buffer()),
            _ if bytes < self.len => write_string_head(self.len, Some(bytes), out.buffer()),
            _ => {
                write_string_head(self.len, None, out.buffer());
                self.encoding.compression = Compression::None;
                is_kept = false;
            }
        }
        if is_kept {
            out.write(&kept);
        }
        self.next = Cursor::START;
        self.position = Position::START;
        self.field = StringField::new(self.encoding.compression);
        !is_kept
    }

    fn head(&self, value: Value<'_>, out: &mut Vec<u8>) {
        match (value, self.value_type) {
            (_, kind::HASH_TIMED | kind::SET_TIMED) => out.extend_from_slice(&first_ms(value).to_le_bytes()),
            (Value::Long(_) | Value::Stream(_), _) => {}
            (_, kind::ZSET_2 | kind::SET | kind::HASH | kind::HASH_TIMED_EARLY) => {}
            // The first slice has the head.
            _ => return,
        }
        write_length(self.len as u64, out);
    }

    fn body(&mut self, value: Value<'_>, out: &mut Sink<'_>) -> bool {
        let Sliced { next: from, slice_len: want, encoding: Encoding { compression, .. }, .. } = *self;
        let start = from.position as usize;
        let end = self.len.min(start.saturating_add(want));
        let mut next = (end < self.len).then_some(Cursor::at(end as u64));
        let mut encoder = Encoder::draining(out, compression);
        match (value, self.value_type) {
            // Pieces of LZF data may be joined: a match only refers to the bytes just before it.
            (Value::Long(bytes), _) if compression == Compression::Lzf => {
                lzf::compress(&bytes[start..end], usize::MAX, out.buffer());
            }
            (Value::Long(bytes), _) => out.write(&bytes[start..end]),
            (Value::List(list), _) => (start..end).for_each(|index| encoder.list_chunk(list, index)),
            (Value::SortedSet(zset), kind::ZSET_2) => encoder.scored_members(zset, self.len - end..self.len - start),
            (Value::Set(set), kind::SET) => next = set.scan(from, want, &mut |member| encoder.item(member)),
            (Value::Set(set), kind::SET_TIMED) => {
                let first_ms = first_ms(value);
                next = set.scan(from, want, &mut |member| encoder.timed_member(set, member, first_ms));
            }
            (Value::Hash(hash), kind::HASH) => next = hash.scan(from, want, &mut |field, value| encoder.pair(field, value)),
            (Value::Hash(Hash::Timed(timed)), kind::HASH_TIMED) => {
                let first_ms = first_ms(value);
                next = timed.scan(from, want, &mut |field| encoder.timed_field(field, first_ms));
            }
            (Value::Hash(Hash::Timed(timed)), kind::HASH_TIMED_EARLY) => {
                next = timed.scan(from, want, &mut |field| encoder.valkey_field(field));
            }
            (Value::Stream(stream), _) => {
                let mut blocks = stream.log.blocks_from(self.block);
                blocks.by_ref().take(want).for_each(|(_, block)| encoder.stream_block(block, self.encoding.dialect));
                match blocks.next() {
                    Some((position, _)) => self.block = position,
                    None => encoder.behind_entries(stream, self.encoding.dialect),
                }
            }
            (Value::Extension(value), _) => {
                let position = if value.is_one_string() {
                    self.field.advance(value, self.position, want, out.buffer())
                } else {
                    encode_extension(value, self.position, want, compression, out.buffer())
                };
                return position.inspect(|position| self.position = *position).is_some();
            }
            // The packed forms are one string.
            _ => {
                encode_value(value, self.encoding, out.buffer());
                return false;
            }
        }
        next.inspect(|next| self.next = *next).is_some()
    }
}

/// The earliest expiry of a hash's fields or a set's members.
fn first_ms(value: Value<'_>) -> i64 {
    value.timed().and_then(|timed| timed.next()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::super::{Dialect, Reader, ValueLimits, decode_value};
    use super::*;
    use crate::codec::sink::parts_of;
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
            Value::Set(set) => set.for_each(&mut |member| elements.push(format!("{member:?} {:?}", set.expiry_of(member)))),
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
                let mut whole = Vec::new();
                let kind = value_type(value, Dialect::Redis);
                encode_value(value, compression, &mut whole);
                let mut sliced = Sliced::new(value, compression, slice_weight);
                let slices = parts_of(|out| sliced.advance(value, out));
                assert!(slices.len() > 5 || count == 3 || more[2..].contains(line), "{line}");
                let bytes = slices.concat();
                assert!(normalized(&s, kind, &bytes) == normalized(&s, kind, &whole), "{count} times {line}");
            }
        }
    }

    #[test]
    fn long_elements_come_in_short_parts() {
        let mut random = Random::new(1);
        let noise: String = (0..600_000).map(|_| char::from(b'0' + random.below(43) as u8)).collect();
        let halves: String = (0..6000).map(|at| noise[at * 100..][..100].repeat(2)).collect();
        let texts = [&noise[..], &halves, &noise[..16_378]];
        for (line, text) in ["SET k ?", "RPUSH k a ? b", "HSET k a b c ?"].iter().flat_map(|line| texts.map(|text| (line, text)))
        {
            let mut s = Session::new();
            s.shard.settings.list_max_listpack_size = -5;
            s.run(&line.replace('?', text));
            let value = s.shard.dbs[0].value(&s.shard.hasher.key(b"k")).expect("it was made");
            let kind = value_type(value, Dialect::Redis);
            let mut whole = Vec::new();
            encode_value(value, Compression::None, &mut whole);
            let mut sliced = Sliced::new(value, Compression::Lzf, 1024);
            let parts = parts_of(|out| sliced.advance(value, out));
            assert!(parts.iter().all(|part| part.len() < 140_000), "{line}");
            assert!(normalized(&s, kind, &parts.concat()) == normalized(&s, kind, &whole), "{line}");
        }
    }
}
