//! Writes a stream as the commands that create it, one at a time. As in redis-server 7.0's rewrite: XADD for each entry, XSETID,
//! then XGROUP for the groups and XCLAIM, or XNACK, for each pending entry. The producers' state follows as in Redis 8.6: XCFGSET and
//! XIDMPRECORD.
//!
//! An entry can be pending although it was removed, and XCLAIM ignores such an id. So a stand-in is added for it, and removed when the groups are complete.

use crate::effects::write_command;
use crate::value::Stream;
use crate::value::stream::{Entry, Group, StreamId};

/// The next command for a stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StreamPart {
    /// For the first entry that is not before this id.
    Entry(StreamId),
    Figures,
    /// Makes the group with this number, in the order of their names.
    Group(usize),
    /// For the group's consumer with this number, if it has no pending entries.
    Consumer(usize, usize),
    /// For the group's first pending entry that is not before this id.
    Pending(usize, StreamId),
    /// For the group's released entries.
    Released(usize),
    /// Removes the stand-ins before the first entry.
    Trimmed,
    /// Removes the first stand-in that is not before this id.
    Deleted(StreamId),
    /// A second XSETID, with the real values, once the stand-ins are removed.
    LastFigures,
    /// Sets how long messages of producers are remembered.
    Window,
    /// For one remembered message: the producer's number, then the message's number.
    Message(usize, usize),
}

impl StreamPart {
    pub const START: StreamPart = StreamPart::Entry(StreamId::MIN);
}

/// Appends the command for `part`, or for the first later part that needs one. Returns the next part; `None` at the end.
pub fn write_stream_part(key: &[u8], stream: &Stream, part: StreamPart, out: &mut Vec<u8>) -> Option<StreamPart> {
    let mut part = part;
    loop {
        let start = out.len();
        let next = match part {
            StreamPart::Entry(id) => write_entry(key, stream, id, out),
            StreamPart::Figures => {
                write_figures(key, stream, has_stand_ins(stream), out);
                StreamPart::Group(0)
            }
            StreamPart::Group(number) if number == stream.groups.len() && has_stand_ins(stream) => StreamPart::Trimmed,
            StreamPart::Group(number) if number == stream.groups.len() => StreamPart::Window,
            StreamPart::Trimmed => {
                let first = if stream.log.is_empty() { StreamId::MAX } else { stream.log.first() };
                write(out, &[b"XTRIM", key, b"MINID", &first.text()]);
                StreamPart::Deleted(first)
            }
            StreamPart::Deleted(from) => write_deletion(key, stream, from, out),
            StreamPart::LastFigures => {
                write_figures(key, stream, false, out);
                StreamPart::Window
            }
            StreamPart::Group(number) => {
                let (name, group) = stream.groups.iter().nth(number)?;
                let read = group.entries_read.map_or(b"-1".to_vec(), decimal);
                write(out, &[b"XGROUP", b"CREATE", key, name, &group.last_id.text(), b"ENTRIESREAD", &read]);
                StreamPart::Consumer(number, 0)
            }
            StreamPart::Consumer(number, at) => {
                let (name, group) = stream.groups.iter().nth(number)?;
                match group.consumers().enumerate().skip(at).find(|(_, (_, consumer))| consumer.pending() == 0) {
                    Some((at, (_, consumer))) => {
                        write(out, &[b"XGROUP", b"CREATECONSUMER", key, name, &consumer.name]);
                        StreamPart::Consumer(number, at + 1)
                    }
                    None => StreamPart::Pending(number, StreamId::MIN),
                }
            }
            StreamPart::Pending(number, id) => {
                let (name, group) = stream.groups.iter().nth(number)?;
                let next = write_pending(key, name, group, id, out).and_then(StreamId::next);
                next.map_or(StreamPart::Released(number), |next| StreamPart::Pending(number, next))
            }
            StreamPart::Released(number) => {
                let (name, group) = stream.groups.iter().nth(number)?;
                write_order_of_release(key, name, group, out);
                StreamPart::Group(number + 1)
            }
            StreamPart::Window => {
                let window = stream.producers.as_ref()?.window();
                let (seconds, messages) = (decimal(window.seconds.into()), decimal(window.messages.into()));
                write(out, &[b"XCFGSET", key, b"IDMP-DURATION", &seconds, b"IDMP-MAXSIZE", &messages]);
                StreamPart::Message(0, 0)
            }
            StreamPart::Message(number, at) => {
                let (name, producer) = stream.producers.as_ref()?.iter().nth(number)?;
                let (message, entry) = producer.message(at);
                write(out, &[b"XIDMPRECORD", key, name, message, &entry.text()]);
                let is_last = at + 1 == producer.messages();
                if is_last { StreamPart::Message(number + 1, 0) } else { StreamPart::Message(number, at + 1) }
            }
        };
        if out.len() > start {
            return Some(next);
        }
        part = next;
    }
}

fn write_entry(key: &[u8], stream: &Stream, id: StreamId, out: &mut Vec<u8>) -> StreamPart {
    let entry = stream.log.range(id, StreamId::MAX).next();
    if let Some(gone) = pending_from(stream, id).next().filter(|pending| entry.is_none_or(|entry| *pending < entry.id)) {
        write(out, &[b"XADD", key, &gone.text(), b"x", b"y"]);
        return gone.next().map_or(StreamPart::Figures, StreamPart::Entry);
    }
    let Some(entry) = entry else {
        if id == StreamId::MIN {
            write(out, &[b"XADD", key, b"MAXLEN", b"0", b"0-1", b"x", b"y"]);
        }
        return StreamPart::Figures;
    };
    let (id, fields) = (entry.id.text(), entry.fields());
    let mut words = vec![b"XADD".to_vec(), key.to_vec(), id.to_vec()];
    fields.for_each(|(name, value)| words.extend([name.to_vec(), value.to_vec()]));
    write_command(out, words.iter().map(Vec::as_slice));
    entry.id.next().map_or(StreamPart::Figures, StreamPart::Entry)
}

/// The ids that any group has pending, from `from` on, in order.
fn pending_from(stream: &Stream, from: StreamId) -> impl Iterator<Item = StreamId> {
    let first = |from| stream.groups.values().filter_map(|group| Some(group.pending_from(from, None).next()?.id)).min();
    std::iter::successors(first(from.max(StreamId::new(0, 1))), move |id| first(id.next()?))
}

/// The first pending id, from `from` on, whose entry was deleted.
fn first_stand_in(stream: &Stream, from: StreamId) -> Option<StreamId> {
    let mut entries = stream.log.range(from, StreamId::MAX).map(id_of);
    pending_from(stream, from).find(|id| {
        // Mostly it is the next entry, which costs no search.
        entries.next() != Some(*id) && {
            entries = stream.log.range(*id, StreamId::MAX).map(id_of);
            entries.next() != Some(*id)
        }
    })
}

fn id_of(entry: Entry<'_>) -> StreamId {
    entry.id
}

fn has_stand_ins(stream: &Stream) -> bool {
    first_stand_in(stream, StreamId::MIN).is_some()
}

/// Writes XSETID. `with_stand_ins`: uses the maximum last id and entries-added count, to allow for the stand-ins until they are
/// removed.
fn write_figures(key: &[u8], stream: &Stream, with_stand_ins: bool, out: &mut Vec<u8>) {
    let log = &stream.log;
    let (last, added) = if with_stand_ins { (StreamId::MAX, i64::MAX as u64) } else { (log.last_id, log.added) };
    write(out, &[b"XSETID", key, &last.text(), b"ENTRIESADDED", &decimal(added), b"MAXDELETEDID", &log.max_deleted_id.text()]);
}

fn write_deletion(key: &[u8], stream: &Stream, from: StreamId, out: &mut Vec<u8>) -> StreamPart {
    let Some(id) = first_stand_in(stream, from) else { return StreamPart::LastFigures };
    write(out, &[b"XDEL", key, &id.text()]);
    id.next().map_or(StreamPart::LastFigures, StreamPart::Deleted)
}

/// Returns the entry's id; `None`: there is none.
fn write_pending(key: &[u8], name: &[u8], group: &Group, from: StreamId, out: &mut Vec<u8>) -> Option<StreamId> {
    let pending = group.pending_from(from, None).next()?;
    if pending.is_released() {
        let count = decimal(pending.delivery_count() as u64);
        write(out, &[b"XNACK", key, name, b"FAIL", b"IDS", b"1", &pending.id.text(), b"RETRYCOUNT", &count, b"FORCE"]);
        return Some(pending.id);
    }
    let (consumer, id) = (&group.consumer(pending.consumer).name, pending.id.text());
    let (time, count) = (pending.delivered_ms.to_string(), pending.delivery_count().to_string());
    let (time, count) = (time.as_bytes(), count.as_bytes());
    write(out, &[b"XCLAIM", key, name, consumer, b"0", &id, b"TIME", time, b"RETRYCOUNT", count, b"JUSTID", b"FORCE"]);
    Some(pending.id)
}

/// Releases the released entries once more, in their order. A part must be one command, as its readers take it for one.
fn write_order_of_release(key: &[u8], name: &[u8], group: &Group, out: &mut Vec<u8>) {
    if group.released_count() > 1 {
        let (ids, count) = (group.released(), decimal(group.released_count() as u64));
        let ids: Vec<_> = ids.iter().map(|pending| pending.id.text()).collect();
        let head = [b"XNACK", key, name, b"FAIL", b"IDS", &count];
        write(out, &head.into_iter().chain(ids.iter().map(|id| &id[..])).collect::<Vec<_>>());
    }
}

fn write(out: &mut Vec<u8>, words: &[&[u8]]) {
    write_command(out, words.iter().copied());
}

fn decimal(number: u64) -> Vec<u8> {
    number.to_string().into_bytes()
}
