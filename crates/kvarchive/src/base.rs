//! Takes a base: a snapshot on a connection of its own, so that the stream never waits behind it.
//!
//! A primary makes one snapshot at a time, so this one is read at the primary's pace and not at the store's.

use crate::Trouble;
use crate::archiver::Archiver;
use crate::catalog::Object;
use crate::object::{self, Kind, Name, PAYLOAD_BYTES, Start};
use crate::report;
use crate::source::{self, Raw, Report, SILENCE_MAX, ask};
use crate::spill::{Spill, Waiting};
use futures_util::{StreamExt, stream};
use indicatif::HumanBytes;
use kvops::address::Endpoint;
use kvops::client::within;
use std::hash::BuildHasher;
use std::rc::Rc;
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

/// The length of the mark that ends a streamed snapshot.
const MARK_BYTES: usize = 40;
/// So many parts are uploaded at once, and so many more may wait in memory.
const PARTS_AT_ONCE: usize = 4;
/// The log says how far a base is after so many parts.
const PARTS_PER_LINE: usize = 256;

/// Returns when the store has all parts. `id`: the history that the primary must still have.
pub(crate) async fn take(
    archiver: Rc<Archiver>,
    shard: String,
    id: String,
    primary: Endpoint,
) -> Result<(Start, Vec<Object>), Trouble> {
    let mut control = archiver.source.introduce(&primary).await?;
    let mut client = archiver.source.introduce(&primary).await?;
    ask(&mut client, &["REPLCONF", "rdb-only", "1"]).await?;
    client.queue(&["PSYNC", "?", "-1"]);
    let mut stream = client.into_stream().await.map_err(|error| error.to_string())?;
    let reply = source::line(&mut stream).await?;
    let offset = reply.strip_prefix(&format!("+FULLRESYNC {id} ")).and_then(|offset| offset.parse().ok());
    let offset = offset.ok_or_else(|| format!("the primary answers PSYNC with {reply}"))?;
    let second = Report::fetch(&mut control, i64::MAX).await?.second;
    let start = Start { offset, second, tag: std::hash::RandomState::new().hash_one(offset) >> 32 };
    drop(control);

    let name = |index, is_last| Name { shard: shard.clone(), id: id.clone(), kind: Kind::Base { start, index, is_last } };
    let put = async |name: Name, frame: Vec<u8>| {
        let bytes = frame.len();
        archiver.store.put(&name, frame).await;
        archiver.metrics.note_upload(&shard, bytes, None);
        Object { name, bytes: bytes as u64 }
    };
    let tell = |state: &str, parts: &[Object]| {
        let stored = HumanBytes(parts.iter().map(|part| part.bytes).sum());
        report::log(&format!("Shard {shard}: the snapshot of {} {state} {stored}.", report::time(second)));
    };
    let spill = Spill::new(PARTS_AT_ONCE);
    let (queue, mut queued) = unbounded_channel::<(Name, Waiting<'_>)>();
    let upload = async {
        let put_waiting = async |(name, waiting)| {
            let (frame, _room) = spill.take(waiting).await.map_err(|error| format!("its file in TMPDIR fails: {error}"))?;
            Ok::<_, Trouble>(put(name, frame).await)
        };
        let mut stored = stream::poll_fn(|context| queued.poll_recv(context)).map(&put_waiting).buffered(PARTS_AT_ONCE);
        let mut parts = Vec::new();
        while let Some(part) = stored.next().await {
            parts.push(part?);
            if parts.len().is_multiple_of(PARTS_PER_LINE) {
                tell("has so far", &parts);
            }
        }
        Ok(parts)
    };
    let ((last, frame), mut parts) = tokio::try_join!(receive(stream, name, &spill, queue), upload)?;
    parts.push(put(last, frame).await);
    tell("is complete, with", &parts);
    Ok((start, parts))
}

/// Cuts the snapshot into parts, and queues them. It returns the last one instead, which must be stored after the others.
async fn receive<'a>(
    mut stream: Raw,
    name: impl Fn(u64, bool) -> Name,
    spill: &'a Spill,
    queue: UnboundedSender<(Name, Waiting<'a>)>,
) -> Result<(Name, Vec<u8>), Trouble> {
    let head = source::line(&mut stream).await?;
    let mark = head.strip_prefix("$EOF:").filter(|mark| mark.len() == MARK_BYTES).map(str::as_bytes);
    let length = head.strip_prefix('$').and_then(|length| length.parse::<usize>().ok());
    if mark.is_none() && length.is_none() {
        return Err(format!("the primary's snapshot begins with {head}"));
    }
    let mut index = 0;
    let mut bytes = Vec::with_capacity(PAYLOAD_BYTES + 2 * MARK_BYTES);
    loop {
        let is_whole = mark.is_some_and(|mark| bytes.ends_with(mark)) || length == Some(index * PAYLOAD_BYTES + bytes.len());
        let payload_bytes = bytes.len() - if is_whole { mark.map_or(0, <[u8]>::len) } else { 0 };
        let is_last = is_whole && payload_bytes <= PAYLOAD_BYTES;
        if !is_whole && bytes.len() <= PAYLOAD_BYTES + MARK_BYTES {
            if within(SILENCE_MAX, stream.read_buf(&mut bytes)).await.map_err(|error| error.to_string())? == 0 {
                return Err("the primary has closed the connection".to_owned());
            }
            continue;
        }
        let payload_bytes = payload_bytes.min(PAYLOAD_BYTES);
        let name = name(index as u64, is_last);
        let frame = object::encode(&name, None, &bytes[..payload_bytes]);
        if is_last {
            return Ok((name, frame));
        }
        bytes.drain(..payload_bytes);
        index += 1;
        queue.send((name, spill.hold(frame).await)).map_err(|error| error.to_string())?;
    }
}
