//! Reading streams, which stand in RDB files as redis-server holds them: as a radix tree of listpacks.
//!
//! ```text
//! stream    number of listpacks, each with the 16 bytes of its first id in front
//!           number of entries, last id
//!           first id, greatest deleted id, entries ever added                          since 7.0 (type 19)
//!           number of groups
//! group     name, last id;  entries read                                               since 7.0
//!           number of pending entries: id (16 bytes), time (8), deliveries
//!           number of consumers: name, seen (8);  active (8), since 7.2 (type 21);  number of pending entries: id (16)
//!           number of released entries: id (16)                                        since 8.8 (type 27)
//! producers duration, greatest number of messages                                      since 8.6 (type 26)
//!           number of producers: name, number of messages: name, id
//!           messages, repetitions
//!
//! listpack  entries, deleted entries, number of fields, names, 0
//!           entry: flags, milliseconds and sequence number from the first id on; number of fields, names with values; or the values alone; number of elements
//! ```
//!
//! [`encode`](super::encode) writes type 19, which 7.0 and all later versions read: when a consumer was last active is not in it. A stream with producers
//! (XADD IDMP) needs type 26, one with released entries (XNACK) type 27.

use super::super::listpack::{DISPUTED_BYTES_MIN, Elements, is_disputed};
use super::write::write_length;
use super::{CodecError, Reader, STREAM_DELETED, STREAM_READ_UNKNOWN, STREAM_SAME_NAMES, kind};
use crate::value::Stream;
use crate::value::item::Item;
use crate::value::stream::{BlockLimits, Group, Log, Pending, Producers, StreamId, Window};
use kvguard::{Work, contain};
use kvheap::Account;
use std::ops::RangeInclusive;

const DAMAGED: CodecError = CodecError::Damaged("a damaged stream");

/// Some nodes of a stream, as a file has them. Each core can decode a part of a huge stream.
pub struct StreamNodes {
    bytes: Vec<u8>,
    /// Where the first node begins.
    start: usize,
    count: u64,
}

impl StreamNodes {
    /// Removes the complete nodes from the start of a record (type, key, value). `None`: there are none, or the record is not a
    /// stream.
    pub(super) fn take(record: &mut Vec<u8>) -> Option<StreamNodes> {
        let mut reader = Reader::new(record);
        reader.byte().ok().filter(|kind| kind::is_stream(*kind))?;
        reader.skip_string().ok()?;
        let (key_end, all, start) = (reader.position(), reader.length().ok()?, reader.position());
        let ends = (1..=all).map_while(|count| {
            reader.skip_string().and_then(|()| reader.skip_string()).ok().map(|()| (count, reader.position()))
        });
        let (count, end) = ends.last()?;
        let mut rest = Vec::with_capacity(record.len() + record.len() / 16);
        rest.extend_from_slice(&record[..key_end]);
        write_length(all - count, &mut rest);
        rest.extend_from_slice(&record[end..]);
        Some(StreamNodes { bytes: std::mem::replace(record, rest), start, count })
    }

    pub fn bytes_len(&self) -> usize {
        self.bytes.len()
    }

    pub fn decode(&self, limits: &BlockLimits) -> Result<Log, CodecError> {
        let _account = Account::Data.enter();
        contain(Work::Decoder, || read_nodes(self.count, &mut Reader::new(&self.bytes[self.start..]), limits))?
    }
}

fn read_nodes(count: u64, reader: &mut Reader<'_>, limits: &BlockLimits) -> Result<Log, CodecError> {
    let mut log = Log::default();
    for _ in 0..count {
        let id = reader.string()?.with_bytes(|bytes| bytes.try_into().map(StreamId::from_bytes)).map_err(|_| DAMAGED)?;
        let listpack = reader.string()?.into_bytes();
        read_entries(&mut log, id, &listpack, limits)?;
    }
    Ok(log)
}

/// `earlier`: the entries of the [`StreamNodes`] that were taken out of the value, in their order.
pub(crate) fn decode_stream(
    kind: u8,
    earlier: Vec<Log>,
    reader: &mut Reader<'_>,
    limits: &BlockLimits,
) -> Result<Stream, CodecError> {
    let mut stream = Stream::default();
    let last = read_nodes(reader.length()?, reader, limits)?;
    if !earlier.into_iter().chain([last]).all(|entries| stream.log.append(entries)) {
        return Err(DAMAGED);
    }
    let log = &mut stream.log;
    // As in redis-server, the stored entry count is not validated; the entries actually read have been counted instead.
    let _entries = reader.length()?;
    let last_id = read_id(reader)?;
    if last_id < log.newest() {
        return Err(DAMAGED);
    }
    log.last_id = last_id;
    if kind != kind::STREAM_LISTPACKS {
        // The first id is that of the first entry.
        read_id(reader)?;
        log.max_deleted_id = read_id(reader)?;
        log.added = reader.length()?;
    }
    for _ in 0..reader.length()? {
        let name = reader.string()?.into_bytes();
        let group = read_group(kind, reader, &stream)?;
        stream.may_have_released |= group.released_count() > 0;
        if stream.groups.insert(name.as_ref().into(), group).is_some() {
            return Err(CodecError::Damaged("a stream has a group twice"));
        }
    }
    if kind >= kind::STREAM_LISTPACKS_4 {
        stream.producers = read_producers(reader)?;
    }
    stream.last_disputed = last_disputed(&stream.log);
    stream.is_from_redis_8_8 = kind == kind::STREAM_LISTPACKS_5;
    Ok(stream)
}

fn last_disputed(log: &Log) -> StreamId {
    let entries = log.blocks().filter(|block| block.bytes() >= DISPUTED_BYTES_MIN).flat_map(|block| block.entries());
    let disputed = entries.filter(|entry| entry.fields().any(|(name, value)| is_disputed(name) || is_disputed(value)));
    disputed.last().map_or(StreamId::MIN, |entry| entry.id)
}

/// `None`: the stream has never had producers, so older servers can read it.
fn read_producers(reader: &mut Reader<'_>) -> Result<Option<Box<Producers>>, CodecError> {
    let mut limit =
        |bounds: RangeInclusive<u32>| u32::try_from(reader.length()?).ok().filter(|limit| bounds.contains(limit)).ok_or(DAMAGED);
    let window = Window { seconds: limit(Window::SECONDS)?, messages: limit(Window::MESSAGES)? };
    let mut producers = Producers::new(window);
    for _ in 0..reader.length()? {
        let producer = reader.string()?.into_bytes();
        for _ in 0..reader.length()? {
            let message = reader.string()?.into_bytes();
            if producer.is_empty() || message.is_empty() {
                return Err(DAMAGED);
            }
            producers.record(&producer, &message, read_id(reader)?);
        }
    }
    (producers.added, producers.repeated) = (reader.length()?, reader.length()?);
    Ok((producers.added > 0 || window != Window::DEFAULT).then(|| Box::new(producers)))
}

fn read_id(reader: &mut Reader<'_>) -> Result<StreamId, CodecError> {
    Ok(StreamId::new(reader.length()?, reader.length()?))
}

fn read_entries(log: &mut Log, first: StreamId, listpack: &[u8], limits: &BlockLimits) -> Result<(), CodecError> {
    let mut elements = Elements::new(listpack).ok_or(DAMAGED)?;
    let (_living, _deleted) = (number(&mut elements)?, number(&mut elements)?);
    let mut names = Vec::new();
    for _ in 0..number(&mut elements)? {
        names.push(elements.next()?.ok_or(DAMAGED)?);
    }
    if number(&mut elements)? != 0 {
        return Err(DAMAGED);
    }
    let (mut own_names, mut values) = (Vec::new(), Vec::new());
    // Whether the stream's newest entry has the names of this listpack.
    let mut follows_same = false;
    while let Some(flags) = elements.next()? {
        let Item::Int(flags) = flags else { return Err(DAMAGED) };
        let id = StreamId::new(
            first.ms.wrapping_add(number(&mut elements)? as u64),
            first.seq.wrapping_add(number(&mut elements)? as u64),
        );
        let has_names = flags & STREAM_SAME_NAMES == 0;
        let count = if has_names { number(&mut elements)? } else { names.len() as i64 };
        own_names.clear();
        values.clear();
        for _ in 0..count {
            if has_names {
                own_names.push(elements.next()?.ok_or(DAMAGED)?);
            }
            values.push(elements.next()?.ok_or(DAMAGED)?);
        }
        let _elements = number(&mut elements)?;
        if flags & STREAM_DELETED != 0 {
            continue;
        }
        if id <= log.last_id || values.is_empty() {
            return Err(DAMAGED);
        }
        if has_names || !follows_same || !log.push_like(id, &values, limits) {
            let names = if has_names { &own_names } else { &names };
            log.push(id, names.iter().copied().zip(values.iter().copied()), limits);
        }
        follows_same = !has_names;
    }
    Ok(())
}

#[inline(always)]
fn number(elements: &mut Elements<'_>) -> Result<i64, CodecError> {
    match elements.next()? {
        Some(Item::Int(number)) => Ok(number),
        _ => Err(DAMAGED),
    }
}

fn read_group(kind: u8, reader: &mut Reader<'_>, stream: &Stream) -> Result<Group, CodecError> {
    let last_id = read_id(reader)?;
    let entries_read = match kind {
        kind::STREAM_LISTPACKS => stream.log.added_up_to(last_id, crate::Version::BASE),
        _ => Some(reader.length()?).filter(|read| *read != STREAM_READ_UNKNOWN),
    };
    let mut group = Group::new(last_id, entries_read);
    // The file lists the consumers after the pending entries.
    let mut unowned = Vec::new();
    for _ in 0..reader.length()? {
        let (id, delivered_ms) = (StreamId::from_bytes(reader.array()?), i64::from_le_bytes(reader.array()?));
        let deliveries = u32::try_from(reader.length()?).unwrap_or(u32::MAX);
        unowned.push((id, delivered_ms, deliveries, None));
    }
    unowned.sort_unstable_by_key(|(id, ..)| *id);
    for _ in 0..reader.length()? {
        let name = reader.string()?.into_bytes();
        let seen_ms = i64::from_le_bytes(reader.array()?);
        let consumer = group.add_consumer(&name, seen_ms).ok_or(CodecError::Damaged("a stream's group has a consumer twice"))?;
        let has_active = kind >= kind::STREAM_LISTPACKS_3;
        let active_ms = if has_active { i64::from_le_bytes(reader.array()?) } else { seen_ms };
        group.consumer_mut(consumer).active_ms = Some(active_ms).filter(|at| *at >= 0);
        for _ in 0..reader.length()? {
            let id = StreamId::from_bytes(reader.array()?);
            let at = unowned.binary_search_by_key(&id, |(id, ..)| *id).map_err(|_| DAMAGED)?;
            if unowned[at].3.replace(consumer).is_some() {
                return Err(CodecError::Damaged("two consumers have the same pending entry"));
            }
        }
    }
    for _ in 0..if kind == kind::STREAM_LISTPACKS_5 { reader.length()? } else { 0 } {
        let id = StreamId::from_bytes(reader.array()?);
        let found = unowned.binary_search_by_key(&id, |(id, ..)| *id).map(|at| unowned[at]);
        let Ok((_, _, deliveries, None)) = found else { return Err(DAMAGED) };
        group.release(id, deliveries);
    }
    for (id, delivered_ms, deliveries, consumer) in unowned {
        if consumer.is_none() && group.pending().get(id).is_some() {
            continue;
        }
        group.set_pending(Pending { id, delivered_ms, deliveries, consumer: consumer.ok_or(DAMAGED)? });
    }
    Ok(group)
}
