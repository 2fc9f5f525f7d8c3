//! Checkpoints: the lines by which the append-only files know their position in the replication stream.
//!
//! ```text
//! #KVPOS:<the line's offset in its file> <primary|replica> <replication id> <offset> <database> <digest> <base> <its digest>
//! #KVPROMOTED
//! ```
//!
//! A checkpoint counts if every core's segments have it. All commands before these lines then make exactly the data set of that
//! position. What follows a replica's checkpoint can be fetched again, unless the node was promoted. A line that has moved, or whose
//! [`digests`] are wrong, shows that somebody has changed the files, and then no position holds. Formats up to 11 have no
//! digests.

use super::digests::{self, BaseDigest, DigestSum};
use super::recovery::{Contents, Recovery};
use super::segment::Line;
use super::segment::SegmentSeq;
use kvreplication::history::{Offset, Position, ReplId};
use kvshard::codec::crc64::crc64;
use std::collections::BTreeMap;

const PREFIX: &str = "#KVPOS:";
pub(crate) const PROMOTED: &[u8] = b"#KVPROMOTED\r\n";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Checkpoint {
    pub position: Position,
    pub is_of_replica: bool,
    pub base: BaseDigest,
}

impl Checkpoint {
    /// The checkpoint's line, for a segment that has `bytes` bytes and this `digest` so far.
    pub(crate) fn line(self, bytes: u64, digest: u64) -> Vec<u8> {
        let Position { id, offset, db } = self.position;
        let role = if self.is_of_replica { "replica" } else { "primary" };
        format!("{PREFIX}{bytes} {role} {id} {offset} {db} {digest} {} {}\r\n", self.base.seq, self.base.digest).into_bytes()
    }

    /// `None`: the line is damaged, or was not written behind `at` bytes with this digest.
    fn parse(text: &[u8], at: u64, digest: u64) -> Option<Checkpoint> {
        let words: Vec<&str> = std::str::from_utf8(text).ok()?.split(' ').collect();
        let [bytes, role, id, offset, db, digests @ ..] = &words[..] else { return None };
        let base = match digests {
            [] => BaseDigest::default(),
            [own, seq, of_base] if own.parse() == Ok(digest) => {
                BaseDigest { seq: seq.parse().ok()?, digest: of_base.parse().ok()? }
            }
            _ => return None,
        };
        let offset = Offset(offset.parse::<i64>().ok()?.try_into().ok()?);
        let position = Position { id: ReplId::parse(id.as_bytes())?, offset, db: db.parse().ok()? };
        (bytes.parse() == Ok(at)).then_some(Checkpoint { position, is_of_replica: *role == "replica", base })
    }
}

/// What one segment says about positions. All offsets are those of the ends of lines and commands.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct Trail {
    checkpoints: Vec<(u64, Checkpoint)>,
    last_write: u64,
    last_promotion: u64,
    is_edited: bool,
    sums: Vec<DigestSum>,
    /// The digest of all commands, and the digest of those up to the end of the last whole block.
    running_digest: u64,
    digest: u64,
}

impl Trail {
    pub(crate) fn note_line(&mut self, line: &[u8], at: u64, end: u64) {
        if let Some(text) = line.strip_prefix(PREFIX.as_bytes()) {
            match Checkpoint::parse(text, at, self.digest) {
                Some(checkpoint) => self.checkpoints.push((end, checkpoint)),
                None => self.is_edited = true,
            }
        } else if line == PROMOTED.trim_ascii_end() {
            self.last_promotion = end;
        } else {
            self.sums.extend(DigestSum::parse(line));
        }
    }

    pub(crate) fn note_write(&mut self, end: u64) {
        self.last_write = end;
    }

    pub(crate) fn note_command(&mut self, raw: &[u8], ends_block: bool) {
        self.running_digest = crc64(self.running_digest, raw);
        if ends_block {
            self.digest = self.running_digest;
        }
    }

    pub(crate) fn digest(&self) -> u64 {
        self.digest
    }

    pub(crate) fn sums(&self) -> &[DigestSum] {
        &self.sums
    }

    pub(crate) fn is_edited(&self) -> bool {
        self.is_edited
    }
}

/// The newest checkpoint that every core's segments have.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Latest {
    pub position: Position,
    /// No write follows the checkpoint, so the files hold exactly the data set of `position`.
    pub is_exact: bool,
    /// Only commands from a primary's stream follow the checkpoint, so the node can fetch them again.
    pub is_refetchable: bool,
    /// The offsets at which the segments must be cut to return to the checkpoint.
    pub cuts: BTreeMap<SegmentSeq, u64>,
}

/// Finds the newest valid checkpoint; `None`: there is none. `base`: the position of the base file, which stands before all
/// `segments`, and its digest.
pub(crate) fn latest(base: (Option<Position>, BaseDigest), segments: &[Contents], recovery: &Recovery) -> Option<Latest> {
    let first = digests::first_unedited(segments)?;
    let (of_base, base) = base;
    let segments = &segments[first..];
    if segments.iter().any(|segment| segment.line.is_none() && !segment.is_empty()) {
        return None;
    }
    let (checkpoint, locations) = match newest_complete(segments, recovery) {
        Some(found) => Some(found).filter(|(checkpoint, _)| checkpoint.base.admits(base))?,
        None => (Checkpoint { position: of_base.filter(|_| first == 0)?, is_of_replica: false, base }, Vec::new()),
    };
    let mut latest =
        Latest { position: checkpoint.position, is_exact: true, is_refetchable: checkpoint.is_of_replica, cuts: BTreeMap::new() };
    for (index, segment) in segments.iter().enumerate() {
        let location = locations.iter().find(|(at, _)| segments[*at].line == segment.line).or(locations.first());
        let end = match location {
            Some(&(at, _)) if index < at => continue,
            Some(&(at, end)) if index == at => end,
            _ => segment.head_bytes,
        };
        latest.is_exact &= segment.trail.last_write <= end && recovery.completions_of(segment.segment).is_empty();
        latest.is_refetchable &= segment.trail.last_promotion <= end;
        latest.cuts.extend((end < segment.bytes).then_some((segment.segment, end)));
    }
    Some(latest)
}

/// The newest checkpoint that all cores have. Also returns, for each core, the index of the segment that has it, and the offset
/// at which its line ends.
fn newest_complete(segments: &[Contents], recovery: &Recovery) -> Option<(Checkpoint, Vec<(usize, u64)>)> {
    let mut locations: BTreeMap<_, BTreeMap<usize, (usize, u64)>> = BTreeMap::new();
    for (index, segment) in segments.iter().enumerate().rev() {
        let Some(Line { core, cores }) = segment.line else { continue };
        let kept = recovery.cuts.get(&segment.segment).unwrap_or(&segment.bytes);
        for &(end, checkpoint) in segment.trail.checkpoints.iter().rev().filter(|(end, _)| end <= kept) {
            let Position { id, offset, .. } = checkpoint.position;
            let found = locations.entry((cores, id, offset, checkpoint.is_of_replica)).or_default();
            found.entry(core).or_insert((index, end));
            if found.len() == cores {
                return Some((checkpoint, found.values().copied().collect()));
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::persistence::recovery::Survey;

    /// Each letter takes one byte: a digit is a checkpoint at that offset, `w` a write, `p` a promotion, `x` a line that has moved.
    fn latest_of(files: &[&str]) -> Option<(u64, bool, bool, Vec<u64>)> {
        let position = |offset| Position { id: ReplId::from_random([1; 20]), offset: Offset(offset), db: 0 };
        let line =
            |offset, at| Checkpoint { position: position(offset), is_of_replica: true, base: BaseDigest::default() }.line(at, 0);
        let segment = |(index, text): (usize, &&str)| {
            let mut contents = Survey::new(SegmentSeq(index as i64)).finish(text.len() as u64);
            contents.line = Some(Line { core: index % 2, cores: 2 });
            for (at, letter) in (0..).zip(text.bytes()) {
                match letter {
                    b'w' => contents.trail.note_write(at + 1),
                    b'p' => contents.trail.note_line(PROMOTED.trim_ascii_end(), at, at + 1),
                    b'x' => contents.trail.note_line(line(9, at + 1).trim_ascii_end(), at, at + 1),
                    digit => contents.trail.note_line(line((digit - b'0').into(), at).trim_ascii_end(), at, at + 1),
                }
            }
            contents
        };
        let segments: Vec<_> = files.iter().enumerate().map(segment).collect();
        let found = latest((Some(position(0)), BaseDigest::default()), &segments, &Recovery::default())?;
        Some((found.position.offset.0, found.is_exact, found.is_refetchable, found.cuts.into_values().collect()))
    }

    #[test]
    fn the_newest_checkpoint_of_all_cores_counts() {
        assert_eq!(latest_of(&["", ""]), Some((0, true, false, vec![])));
        assert_eq!(latest_of(&["w1w2", "1w2"]), Some((2, true, true, vec![])));
        assert_eq!(latest_of(&["w1w2", "1w"]), Some((1, false, true, vec![2, 1])));
        assert_eq!(latest_of(&["w1", "w", "w", "1"]), Some((1, false, true, vec![0])));
        assert_eq!(latest_of(&["1p", "1w"]), Some((1, false, false, vec![1, 1])));
        assert_eq!(latest_of(&["x", "", "1", "1"]), None);
    }
}
