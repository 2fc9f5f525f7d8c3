//! Takes a base: a snapshot on a connection of its own, so that the stream never waits behind it.

use crate::Trouble;
use crate::archiver::Archiver;
use crate::catalog::Object;
use crate::object::{self, Kind, Name, PAYLOAD_BYTES, Start};
use crate::report;
use crate::source::{self, Report, SILENCE_MAX, ask};
use indicatif::HumanBytes;
use kvops::address::Endpoint;
use kvops::client::within;
use std::hash::BuildHasher;
use std::rc::Rc;
use tokio::io::AsyncReadExt;

/// The length of the mark that ends a streamed snapshot.
const MARK_BYTES: usize = 40;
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

    let head = source::line(&mut stream).await?;
    let mark = head.strip_prefix("$EOF:").filter(|mark| mark.len() == MARK_BYTES).map(str::as_bytes);
    let length = head.strip_prefix('$').and_then(|length| length.parse::<usize>().ok());
    if mark.is_none() && length.is_none() {
        return Err(format!("the primary's snapshot begins with {head}"));
    }
    let mut parts: Vec<Object> = Vec::new();
    let mut bytes = Vec::with_capacity(PAYLOAD_BYTES + 2 * MARK_BYTES);
    loop {
        let is_whole =
            mark.is_some_and(|mark| bytes.ends_with(mark)) || length == Some(parts.len() * PAYLOAD_BYTES + bytes.len());
        let payload_bytes = bytes.len() - if is_whole { mark.map_or(0, <[u8]>::len) } else { 0 };
        let is_last = is_whole && payload_bytes <= PAYLOAD_BYTES;
        if !is_whole && bytes.len() <= PAYLOAD_BYTES + MARK_BYTES {
            if within(SILENCE_MAX, stream.read_buf(&mut bytes)).await.map_err(|error| error.to_string())? == 0 {
                return Err("the primary has closed the connection".to_owned());
            }
            continue;
        }
        let payload_bytes = payload_bytes.min(PAYLOAD_BYTES);
        let name = Name { shard: shard.clone(), id: id.clone(), kind: Kind::Base { start, index: parts.len() as u64, is_last } };
        let frame = object::encode(&name, None, &bytes[..payload_bytes]);
        bytes.drain(..payload_bytes);
        let stored_bytes = frame.len();
        archiver.store.put(&name, frame).await;
        archiver.metrics.note_upload(&shard, stored_bytes, None);
        parts.push(Object { name, bytes: stored_bytes as u64 });
        if is_last || parts.len().is_multiple_of(PARTS_PER_LINE) {
            let stored = HumanBytes(parts.iter().map(|part| part.bytes).sum());
            let state = if is_last { "is complete, with" } else { "has so far" };
            report::log(&format!("Shard {shard}: the base of {} {state} {stored}.", report::time(second)));
        }
        if is_last {
            return Ok((start, parts));
        }
    }
}
