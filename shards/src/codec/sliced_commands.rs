//! Writes a large value as [`commands`](super::commands), a slice at a time. The commands are short, so that loading them needs little
//! memory too, unless one element is long or the value needs a RESTORE.

use super::commands::{ITEMS_PER_COMMAND, PartStart, first_zero, write_part, write_value};
use super::crc64::crc64;
use super::rdb::{Compression, Dialect, Sliced, value_type, version_of};
use super::sink::{PART_BYTES, Sink};
use crate::command::ArgsBuf;
use crate::keyspace::Value;
use crate::number::write_f64;
use crate::reply::Reply;
use crate::table::Cursor;
use crate::types::{DataType, Position};
use crate::value::sorted_set::Direction;

/// A longer string is written as several SETRANGE.
const SET_BYTES_MAX: usize = 256 << 10;
/// The weight of a command of a stream, of an extension type, or for the times of subkeys.
const COMMAND_WEIGHT: usize = 32;
/// Bytes of a DUMP payload beside the value: type, version and checksum.
const PAYLOAD_FRAME_BYTES: usize = 11;

/// A rewrite in progress, without the key's expiry. Every call must be given the same key and the same, unchanged value.
pub struct SlicedCommands {
    slice_weight: usize,
    stage: Stage,
}

enum Stage {
    /// The bytes before `end` are left. A string is written backwards, so that the first command allocates all of it.
    String {
        end: usize,
    },
    /// `next`: a table's cursor, or else the number of a list's chunk or a rank in its position.
    Elements {
        next: Cursor,
        slice_len: usize,
    },
    Parts(PartStart),
    /// The first pass over the payload of a RESTORE, whose length precedes it.
    Measuring {
        sliced: Sliced,
        bytes: usize,
    },
    Restoring {
        sliced: Sliced,
        crc: u64,
    },
}

impl SlicedCommands {
    /// `slice_weight`: as for [`Sliced::new`].
    pub fn new(value: Value<'_>, slice_weight: usize) -> Self {
        let stage = match value {
            Value::Long(bytes) if bytes.len() > SET_BYTES_MAX => Stage::String { end: bytes.len() },
            Value::Extension(extension) if needs_restore(extension) => {
                Stage::Measuring { sliced: Sliced::new(value, Compression::Lzf, slice_weight), bytes: PAYLOAD_FRAME_BYTES }
            }
            Value::Stream(_) | Value::Extension(_) => Stage::Parts(PartStart::First),
            _ => {
                let len = if let Value::List(list) = value { list.chunks() } else { value.weight() };
                Stage::Elements { next: Cursor::START, slice_len: (len * slice_weight / value.encoding_weight().max(1)).max(1) }
            }
        };
        SlicedCommands { slice_weight, stage }
    }

    /// Writes the next slice, which may be empty or end within a command; true if more follow.
    pub fn advance(&mut self, key: &[u8], value: Value<'_>, out: &mut Sink<'_>) -> bool {
        match &mut self.stage {
            Stage::String { end } => {
                let Value::Long(bytes) = value else { unreachable!("the value does not change") };
                let start = end.saturating_sub(PART_BYTES);
                write_long_command(&[b"SETRANGE", key, start.to_string().as_bytes(), &bytes[start..*end]], out);
                *end = start;
                return start > 0;
            }
            Stage::Elements { next, slice_len } => match (write_elements(key, value, *next, *slice_len, out), value.timed()) {
                (Some(cursor), _) => *next = cursor,
                (None, Some(timed)) if timed.next().is_some() => self.stage = Stage::Parts(PartStart::Times(0)),
                (None, _) => {
                    let Value::SortedSet(zset) = value else { return false };
                    let Some(rank) = first_zero(zset) else { return false };
                    self.stage = Stage::Parts(PartStart::NegativeZeros(rank));
                }
            },
            Stage::Parts(next) => {
                for _ in 0..=self.slice_weight / COMMAND_WEIGHT {
                    let Some(part) = write_part(key, value, *next, out.buffer()) else { return false };
                    *next = part;
                    if out.buffer().len() >= PART_BYTES {
                        break;
                    }
                }
            }
            Stage::Measuring { sliced, bytes } => {
                if !pass_slice(sliced, value, |part| *bytes += part.len()) {
                    let kind = value_type(value, Dialect::Redis);
                    let mut head = Reply::new(out.buffer(), false);
                    head.array(4);
                    [b"RESTORE", key, b"0"].into_iter().for_each(|word| head.bulk(word));
                    out.write(format!("${bytes}\r\n").as_bytes());
                    out.write(&[kind]);
                    let sliced = Sliced::new(value, Compression::Lzf, self.slice_weight);
                    self.stage = Stage::Restoring { sliced, crc: crc64(0, &[kind]) };
                }
            }
            Stage::Restoring { sliced, crc } => {
                let mut write = |part: &[u8]| {
                    *crc = crc64(*crc, part);
                    out.write(part);
                };
                if !pass_slice(sliced, value, &mut write) {
                    write(&version_of(value).to_le_bytes());
                    out.write(&crc.to_le_bytes());
                    out.write(b"\r\n");
                    return false;
                }
            }
        }
        true
    }
}

fn needs_restore(value: &dyn DataType) -> bool {
    let mut command = ArgsBuf::default();
    value.rewrite(b"", Position::START, &mut command).is_none() && command.args().is_empty()
}

/// Gives the bytes of the next slice to `take`; true if more follow.
fn pass_slice(sliced: &mut Sliced, value: Value<'_>, mut take: impl FnMut(&[u8])) -> bool {
    let mut buffer = Vec::new();
    let has_more = sliced.advance(value, &mut Sink::new(&mut buffer, &mut |part| take(part.drain(..).as_slice())));
    take(&buffer);
    has_more
}

/// Writes about `want` elements or chunks of a collection, or all of a string. Returns where the next ones begin.
fn write_elements(key: &[u8], value: Value<'_>, from: Cursor, want: usize, out: &mut Sink<'_>) -> Option<Cursor> {
    let start = from.position as usize;
    let range_in = |len: usize| start..len.min(start + want);
    let next_in = |len: usize| (start + want < len).then(|| Cursor::at((start + want) as u64));
    let mut batch = Batch { key, out, command: ArgsBuf::default(), items: 0 };
    let next = match value {
        Value::List(list) => {
            for index in range_in(list.chunks()) {
                list.chunk_elements(index).for_each(|item| item.with_bytes(|item| batch.add(b"RPUSH", &[item])));
            }
            next_in(list.chunks())
        }
        Value::Set(set) => set.scan(from, want, &mut |member| member.with_bytes(|member| batch.add(b"SADD", &[member]))),
        Value::Hash(hash) => hash.scan(from, want, &mut |field, value| {
            field.with_bytes(|field| value.with_bytes(|value| batch.add(b"HMSET", &[field, value])));
        }),
        Value::SortedSet(zset) => {
            let mut text = Vec::new();
            for (member, score) in zset.range(range_in(zset.len()), Direction::Ascending) {
                text.clear();
                write_f64(&mut text, score);
                member.with_bytes(|member| batch.add(b"ZADD", &[&text, member]));
            }
            next_in(zset.len())
        }
        _ => {
            write_value(key, value, None, batch.out.buffer(), &mut |_| {});
            None
        }
    };
    batch.flush();
    next
}

/// Joins items to commands with a limited number of items and bytes.
struct Batch<'a, 's> {
    key: &'a [u8],
    out: &'a mut Sink<'s>,
    command: ArgsBuf,
    items: usize,
}

impl Batch<'_, '_> {
    fn add(&mut self, name: &[u8], item: &[&[u8]]) {
        if item.iter().any(|word| word.len() >= PART_BYTES) {
            self.flush();
            return write_long_command(&[&[name, self.key], item].concat(), self.out);
        }
        if self.items == 0 {
            self.command.push(name);
            self.command.push(self.key);
        }
        item.iter().for_each(|word| self.command.push(word));
        self.items += 1;
        if self.items == ITEMS_PER_COMMAND || self.command.bytes_len() >= PART_BYTES {
            self.flush();
        }
    }

    fn flush(&mut self) {
        if std::mem::take(&mut self.items) > 0 {
            self.out.drain_if_full();
            crate::effects::write_command(self.out.buffer(), self.command.args().iter());
            self.command.clear();
        }
    }
}

fn write_long_command(words: &[&[u8]], out: &mut Sink<'_>) {
    Reply::new(out.buffer(), false).array(words.len());
    for word in words {
        out.write(format!("${}\r\n", word.len()).as_bytes());
        out.write(word);
        out.buffer().extend_from_slice(b"\r\n");
    }
}
