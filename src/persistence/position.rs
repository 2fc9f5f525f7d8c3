//! The position file, by which a primary that has crashed under writes finds its position in the replication stream.
//!
//! The peers thread writes a record before it sends anything to replicas. The record has the stream's position, where that is in
//! each segment, and the bytes that are about to be sent. No replica is thus ahead of the last record. A start takes the record's
//! position, and continues the stream with the commands that the segments have behind it.
//!
//! The file is never synced, and no data depends on it. An old record is still true: replicas that are ahead of it get a full
//! synchronization. Records take turns in two slots, so a torn one leaves its predecessor.
//!
//! The leader of a majority keeps the file in another way (`src/peers/majority/logged.rs`), and a start returns to its record.
//!
//! ```text
//! slot    <CRC-64 of the rest> <length of the rest>    8 bytes each, little-endian
//!         <count> <id> <offset> <db> <base seq> <base digest>{ <seq>:<bytes>:<digest>:<db>}\n<the stream's last bytes>
//! ```

use super::aof_reader::AofItem;
use super::checkpoint::Latest;
use super::digests::BaseDigest;
use super::interleave::{Span, read_in_order, read_with_databases};
use super::recovery::Contents;
use super::segment::SegmentSeq;
use kvreplication::history::{Offset, Position, ReplId};
use kvshard::codec::crc64::crc64;
use kvshard::{Args, Effects};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

const SLOT_BYTES: u64 = 1 << 20;
const HEAD_BYTES: usize = 16;
/// More of the stream than this is not kept. A replica that has missed it gets a full synchronization.
pub(crate) const RECENT_BYTES_MAX: u64 = 256 << 10;

/// The end of a core's log after a window.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LogEnd {
    pub segment: SegmentSeq,
    pub bytes: u64,
    /// See [`digests`](super::digests).
    pub digest: u64,
    /// The database that is selected there.
    pub db: usize,
}

#[derive(PartialEq, Eq, Debug)]
pub(crate) struct PositionRecord {
    /// Rises with each record of a file.
    pub count: u64,
    pub position: Position,
    pub base: BaseDigest,
    /// For each core, the end of its log at `position`.
    pub ends: Vec<LogEnd>,
    /// The stream's bytes before the position.
    pub recent: Vec<u8>,
}

pub(crate) fn path_in(directory: &Path, stem: &str) -> PathBuf {
    directory.join(format!("{stem}.position"))
}

impl PositionRecord {
    /// Fills `out` with the record, whose `recent` bytes are given in pieces instead. Returns its offset in the file.
    pub(crate) fn encode<'a>(&self, recent: impl Iterator<Item = &'a [u8]>, out: &mut Vec<u8>) -> u64 {
        let Position { id, offset, db } = self.position;
        out.clear();
        out.resize(HEAD_BYTES, 0);
        let _infallible = write!(out, "{} {id} {offset} {db} {} {}", self.count, self.base.seq, self.base.digest);
        for LogEnd { segment, bytes, digest, db } in &self.ends {
            let _infallible = write!(out, " {}:{bytes}:{digest}:{db}", segment.0);
        }
        out.push(b'\n');
        for piece in recent {
            out.extend_from_slice(piece);
        }
        let (head, rest) = out.split_at_mut(HEAD_BYTES);
        head.copy_from_slice([crc64(0, rest), rest.len() as u64].map(u64::to_le_bytes).as_flattened());
        self.count % 2 * SLOT_BYTES
    }

    /// The whole records of a file, the newest first.
    pub(crate) fn read_all(path: &Path) -> Vec<PositionRecord> {
        let mut bytes = Vec::new();
        let _then_none = File::open(path).and_then(|file| file.take(2 * SLOT_BYTES).read_to_end(&mut bytes));
        let mut records: Vec<_> = bytes.chunks(SLOT_BYTES as usize).filter_map(PositionRecord::decode).collect();
        records.sort_by_key(|record| std::cmp::Reverse(record.count));
        records
    }

    fn decode(slot: &[u8]) -> Option<PositionRecord> {
        let (sum, rest) = slot.split_first_chunk()?;
        let (len, rest) = rest.split_first_chunk()?;
        let rest =
            rest.get(..u64::from_le_bytes(*len).try_into().ok()?).filter(|rest| crc64(0, rest) == u64::from_le_bytes(*sum))?;
        let (line, recent) = rest.split_at(memchr::memchr(b'\n', rest)?);
        let words: Vec<&str> = std::str::from_utf8(line).ok()?.split(' ').collect();
        let [count, id, offset, db, seq, digest, ends @ ..] = &words[..] else { return None };
        let end = |word: &&str| {
            let [segment, bytes, digest, db] = word.split(':').collect::<Vec<_>>()[..] else { return None };
            let segment = SegmentSeq(segment.parse().ok()?);
            Some(LogEnd { segment, bytes: bytes.parse().ok()?, digest: digest.parse().ok()?, db: db.parse().ok()? })
        };
        let recent = recent[1..].to_vec();
        let offset = u64::try_from(offset.parse::<i64>().ok()?).ok().filter(|offset| *offset >= recent.len() as u64)?;
        Some(PositionRecord {
            count: count.parse().ok()?,
            position: Position { id: ReplId::parse(id.as_bytes())?, offset: Offset(offset), db: db.parse().ok()? },
            base: BaseDigest { seq: seq.parse().ok()?, digest: digest.parse().ok()? },
            ends: ends.iter().map(end).collect::<Option<_>>()?,
            recent,
        })
    }

    /// The commands that the repaired `segments` have behind the record, as one group. `None`: the segments do not continue the record,
    /// or have more than `bytes_max` behind it.
    pub(crate) fn commands_behind(&self, segments: &[(&Contents, &Path)], bytes_max: u64) -> Option<Effects> {
        let tails = self
            .tails(segments)
            .filter(|tails| tails.iter().map(|tail| tail.own.bytes - tail.from.bytes).sum::<u64>() <= bytes_max)?;
        for tail in &tails {
            tail.has_commands()?;
        }
        let span = |tail: &Tail<'_>| Span { path: tail.path.to_owned(), range: tail.from.bytes..tail.own.bytes };
        let spans: Vec<Span> = tails.iter().map(span).collect();
        let mut commands = Effects::default();
        commands.begin();
        read_with_databases(&spans, tails.iter().map(|tail| tail.from.db).collect(), |db, item| {
            if let AofItem::Command(command) = item
                && is_change(command.args)
            {
                commands.push(db, None, command.args.iter());
            }
            Ok(())
        })
        .ok()?;
        commands.end();
        Some(commands)
    }

    /// The cuts by which a start can return to the record's position. `None`: the segments do not continue it.
    pub(crate) fn latest(&self, segments: &[(&Contents, &Path)]) -> Option<Latest> {
        let mut latest = Latest { position: self.position, is_exact: true, is_refetchable: false, cuts: BTreeMap::new() };
        for tail in self.tails(segments)? {
            latest.is_exact &= !tail.has_commands()?;
            let end = tail.from.bytes.max(tail.own.head_bytes);
            latest.cuts.extend((end < tail.own.bytes).then_some((tail.own.segment, end)));
        }
        Some(latest)
    }

    /// `None`: a segment is missing, or ends before the record.
    fn tails<'a>(&self, segments: &[(&'a Contents, &'a Path)]) -> Option<Vec<Tail<'a>>> {
        let first = self.ends.iter().map(|end| end.segment).min()?;
        let is_listed = |end: &LogEnd| segments.iter().any(|(own, _)| own.segment == end.segment);
        self.ends.iter().all(is_listed).then_some(())?;
        let last = self.ends.iter().map(|end| end.segment).max()?;
        let mut tails = Vec::new();
        for &(own, path) in segments.iter().filter(|(own, _)| own.segment >= first) {
            // A later start may have had other cores.
            let end = if own.segment > last { None } else { Some(*self.ends.get(own.line?.core)?) };
            let from = match end {
                Some(end) if own.segment < end.segment => continue,
                Some(end) if own.segment == end.segment => Some(end).filter(|end| end.bytes <= own.bytes)?,
                _ => LogEnd { segment: own.segment, bytes: 0, digest: 0, db: 0 },
            };
            tails.push(Tail { own, path, from });
        }
        Some(tails)
    }
}

/// The part of a segment that follows a record's position.
struct Tail<'a> {
    own: &'a Contents,
    path: &'a Path,
    from: LogEnd,
}

impl Tail<'_> {
    /// Whether the tail has commands that change data. `None`: the digests show that the segment's earlier bytes are not those
    /// that the record describes.
    fn has_commands(&self) -> Option<bool> {
        let mut digest = self.from.digest;
        let mut has_any = false;
        read_in_order(&[Span { path: self.path.to_owned(), range: self.from.bytes..self.own.bytes }], |_, item| {
            if let AofItem::Command(command) = item {
                digest = crc64(digest, command.raw);
                has_any |= is_change(command.args);
            }
            Ok(())
        })
        .ok()?;
        (digest == self.own.trail.digest()).then_some(has_any)
    }
}

fn is_change(args: Args<'_>) -> bool {
    !["multi", "exec", "select"].iter().any(|name| args.is(0, name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::FileExt;

    fn record(count: u64, recent: &[u8]) -> PositionRecord {
        PositionRecord {
            count,
            position: Position { id: ReplId::from_random([7; 20]), offset: Offset(100 + count), db: 3 },
            base: BaseDigest { seq: 2, digest: u64::MAX },
            ends: vec![LogEnd { segment: SegmentSeq(5), bytes: 70, digest: 9, db: 1 }],
            recent: recent.to_vec(),
        }
    }

    #[test]
    fn a_torn_record_leaves_its_predecessor() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        let mut bytes = Vec::new();
        for (count, lost_bytes, found) in [(1, 0, 1), (2, 0, 2), (3, 1, 2)] {
            let offset = record(count, b"").encode([&b"a\nb"[..], &[count as u8]].into_iter(), &mut bytes);
            file.as_file().write_all_at(&bytes[..bytes.len() - lost_bytes], offset).expect("a write");
            assert_eq!(PositionRecord::read_all(file.path())[0], record(found, &[b'a', b'\n', b'b', found as u8]));
        }
    }
}
