//! `majority.conf`: what a member knows after a restart, and whether it is still the same member.
//!
//! ```text
//! <retention> <offset> <shard> <status> <CRC-64 of all before its space>
//! ```

use super::member::{Log, Status};
use super::wire::Words;
use crate::history::{Offset, Position, ReplId};
use kvshard::codec::crc64::crc64;

pub const FILE_NAME: &str = "majority.conf";

/// Why the node's files have all that it has acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Retention {
    /// They may not.
    None,
    /// It acknowledges only checkpoints that are on its disk.
    Checkpoints,
    /// It leads, and commits only what is on its disk. A busy leader's files have no checkpoints, so it stores a bound instead: it
    /// commits nothing beyond this offset.
    Below(Offset),
    /// It was shut down with its last write at this offset.
    Closed(Offset),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Saved {
    pub retention: Retention,
    pub shard: String,
    pub status: Status,
}

/// What the data files of a start say about their place in the stream.
#[derive(Clone, Copy, Default, Debug)]
pub struct Found {
    pub exact: Option<Position>,
    /// The last offset that they name. Writes may follow it.
    pub last_offset: Offset,
    pub is_append_only: bool,
}

impl Saved {
    pub fn text(&self) -> String {
        let (word, offset) = match self.retention {
            Retention::None => ("none", Offset(0)),
            Retention::Checkpoints => ("checkpoints", Offset(0)),
            Retention::Below(offset) => ("below", offset),
            Retention::Closed(offset) => ("closed", offset),
        };
        let text = format!("{word} {offset} {} {}", self.shard, self.status);
        format!("{text} {:016x}\n", crc64(0, text.as_bytes()))
    }

    pub fn parse(file: &[u8]) -> Option<Saved> {
        let (text, sum) = std::str::from_utf8(file).ok()?.trim_end().rsplit_once(' ')?;
        let words = &mut Words::of(text.as_bytes()).filter(|_| u64::from_str_radix(sum, 16) == Ok(crc64(0, text.as_bytes())))?;
        let retention = match (words.word()?, Offset(words.number()?)) {
            ("none", _) => Retention::None,
            ("checkpoints", _) => Retention::Checkpoints,
            ("below", offset) => Retention::Below(offset),
            ("closed", offset) => Retention::Closed(offset),
            _ => return None,
        };
        Some(Saved { retention, shard: words.name()?, status: words.status()? })
    }

    /// The state with which a restarted node goes on, and the position of its data. Data at no known position begins a history
    /// of its own.
    pub fn resume(mut self, found: Found, random: ReplId) -> (Saved, Position) {
        let is_same_member = match self.retention {
            Retention::None => false,
            Retention::Checkpoints => found.is_append_only && found.exact.is_some(),
            Retention::Below(_) => found.is_append_only,
            Retention::Closed(end) => found.exact.is_some_and(|at| Some(at.id) == self.status.log.history && at.offset >= end),
        };
        if !is_same_member {
            self.status.id = random.into();
            self.retention = Retention::None;
        }
        let offset = if let Retention::Below(bound) = self.retention { bound } else { found.last_offset };
        let position = found.exact.unwrap_or(Position { id: random, offset, db: 0 });
        let was_estimate = self.status.log.is_estimate && self.status.log.history == Some(position.id);
        let is_estimate = was_estimate || found.exact.is_none();
        self.status.log = Log { offset: position.offset, history: Some(position.id), is_estimate, ..self.status.log };
        (self, position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::majority::roster::MemberId;

    #[test]
    fn the_file_of_format_9_opens() {
        let file =
            std::fs::read(concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fixtures/format-9/data/majority.conf")).unwrap();
        let Saved { retention, status, .. } = Saved::parse(&file).unwrap();
        assert!(matches!(retention, Retention::Below(_)) && status.is_voter());
        assert_eq!((status.term, status.vote, status.roster.seats.len()), (2, Some(status.id), 3));
    }

    #[test]
    fn a_member_stays_itself_only_with_all_that_it_has_acknowledged() {
        let id = ReplId::from_random([1; 20]);
        for (retention, exact, is_append_only, stays) in [
            (Retention::None, Some(9), true, false),
            (Retention::Checkpoints, Some(9), true, true),
            (Retention::Checkpoints, None, true, false),
            (Retention::Checkpoints, Some(9), false, false),
            (Retention::Below(Offset(99)), None, true, true),
            (Retention::Below(Offset(99)), Some(9), false, false),
            (Retention::Closed(Offset(9)), Some(9), false, true),
            (Retention::Closed(Offset(9)), Some(8), false, false),
        ] {
            let mut saved = Saved { retention, shard: "-".to_owned(), status: Status::new(MemberId(7)) };
            saved.status.log.history = Some(id);
            assert_eq!(Saved::parse(saved.text().replace('\n', "\r\n").as_bytes()).as_ref(), Some(&saved));
            assert_eq!(Saved::parse(saved.text().replace(" 7 ", " 8 ").as_bytes()), None);
            let exact = exact.map(|offset| Position { id, offset: Offset(offset), db: 0 });
            let (resumed, _) = saved.resume(Found { exact, is_append_only, ..Found::default() }, ReplId::from_random([2; 20]));
            assert_eq!(resumed.status.id == MemberId(7), stays, "{retention:?} {exact:?}");
        }
    }
}
