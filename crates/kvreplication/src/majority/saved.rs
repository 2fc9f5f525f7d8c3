//! `majority.conf`: what a member knows after a restart, and whether it is still the same member.
//!
//! ```text
//! acked <offset, 20 digits> <CRC-64>        overwritten in place, and not synced
//! files <name of the node's data files> <CRC-64>
//! <retention> <offset> <shard> <status> <CRC-64>
//! ```
//!
//! Each checksum covers its line up to the space before it. Formats up to 12 have only the last line.

use super::member::{Log, Status};
use super::wire::Words;
use crate::history::{Offset, Position, ReplId};
use kvshard::codec::crc64::crc64;

pub const FILE_NAME: &str = "majority.conf";

/// The guarantee that the node's data files hold every write that it has acknowledged.
#[derive(Clone, Default, PartialEq, Eq, Hash, Debug)]
pub enum Retention {
    /// There is no guarantee.
    #[default]
    None,
    /// The node acknowledges only positions that it can load from its files after a restart.
    Durable {
        /// The history in which the node has last acknowledged, and then those that the files may have gone on to.
        histories: Vec<ReplId>,
        /// The files hold the first history at least up to this offset, unless they are damaged or an older copy.
        acked: Offset,
    },
    /// The node was shut down cleanly, with its last write at this offset.
    Closed(Offset),
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Saved {
    pub retention: Retention,
    /// The name of the data files to which `retention` applies. Empty: any.
    pub files: String,
    pub shard: String,
    pub status: Status,
}

/// The position in the stream of the data files that the node finds at its start.
#[derive(Clone, Copy, Default, Debug)]
pub struct Found {
    pub exact: Option<Position>,
    /// Without an exact position: about where the data ends.
    pub estimate: Offset,
    pub is_append_only: bool,
}

impl Retention {
    /// Whether append-only files that end at `position` hold every write that the member has acknowledged. If so, the files may
    /// be cut there.
    pub fn is_met_at(&self, position: Position) -> bool {
        let Retention::Durable { histories, acked } = self else { return false };
        match histories.iter().position(|history| *history == position.id) {
            Some(0) => position.offset >= *acked,
            Some(_) => true,
            None => histories.is_empty(),
        }
    }
}

/// The file's first line, which always has the same length.
pub fn acked_line(offset: Offset) -> String {
    line(&format!("acked {:020}", offset.0))
}

pub(super) fn line(text: &str) -> String {
    format!("{text} {:016x}\n", crc64(0, text.as_bytes()))
}

pub(super) fn checked(line: &str) -> Option<&str> {
    let (text, sum) = line.trim_end().rsplit_once(' ')?;
    (u64::from_str_radix(sum, 16) == Ok(crc64(0, text.as_bytes()))).then_some(text)
}

impl Saved {
    pub fn text(&self) -> String {
        let (word, offset) = match &self.retention {
            Retention::None => ("none".to_owned(), Offset(0)),
            Retention::Durable { histories, acked } => {
                (histories.iter().fold("durable".to_owned(), |word, history| format!("{word}/{history}")), *acked)
            }
            Retention::Closed(offset) => ("closed".to_owned(), *offset),
        };
        let state = format!("{word} {offset} {} {}", self.shard, self.status);
        acked_line(offset) + &line(&format!("files {}", self.files)) + &line(&state)
    }

    pub fn parse(file: &[u8]) -> Option<Saved> {
        let lines: Vec<&str> = std::str::from_utf8(file).ok()?.trim_end().lines().map(checked).collect::<Option<_>>()?;
        let (acked, files, state) = match lines[..] {
            [state] => (0, "", state),
            [acked, files, state] => (acked.strip_prefix("acked ")?.parse().ok()?, files.strip_prefix("files ")?, state),
            _ => return None,
        };
        let words = &mut Words::of(state.as_bytes())?;
        let mut parts = words.word()?.split('/');
        let retention = match (parts.next()?, Offset(words.number()?.max(acked))) {
            ("none", _) => Retention::None,
            ("durable" | "checkpoints", acked) => {
                Retention::Durable { histories: parts.map(|id| ReplId::parse(id.as_bytes())).collect::<Option<_>>()?, acked }
            }
            ("closed", offset) => Retention::Closed(offset),
            // A leader of the formats up to 12. Its position is known only if no write follows its last checkpoint.
            ("below", _) => Retention::Closed(Offset(0)),
            _ => return None,
        };
        Some(Saved { retention, files: files.to_owned(), shard: words.name()?, status: words.status()? })
    }

    /// Whether the data that the node has `found` at its start holds every write that the member has acknowledged.
    pub fn is_met_by(&self, found: Found) -> bool {
        found.exact.is_some_and(|at| match self.retention {
            Retention::None => false,
            Retention::Durable { .. } => found.is_append_only && self.retention.is_met_at(at),
            Retention::Closed(end) => Some(at.id) == self.status.log.history && at.offset >= end,
        })
    }

    /// The state with which a restarted node goes on, and the position of its data. Data at no known position begins a history
    /// of its own.
    pub fn resume(mut self, found: Found, random: ReplId) -> (Saved, Position) {
        if !self.is_met_by(found) {
            self.status.id = random.into();
            self.retention = Retention::None;
        }
        let position = found.exact.unwrap_or(Position { id: random, offset: found.estimate, db: 0 });
        self.status.log = Log { offset: position.offset, history: Some(position.id), ..self.status.log };
        (self, position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::majority::roster::MemberId;

    fn fixture(format: u32) -> Saved {
        let path = format!("{}/../../tests/fixtures/format-{format}/data/{FILE_NAME}", env!("CARGO_MANIFEST_DIR"));
        Saved::parse(&std::fs::read(path).unwrap()).unwrap()
    }

    #[test]
    fn the_files_of_earlier_formats_open() {
        let Saved { retention, status, .. } = fixture(9);
        assert!(retention == Retention::Closed(Offset(0)) && status.is_voter());
        assert_eq!((status.term, status.vote, status.roster.seats.len()), (2, Some(status.id), 3));
        let Saved { retention, status, files, .. } = fixture(13);
        assert!(matches!(retention, Retention::Durable { acked, .. } if acked > status.log.offset) && status.is_voter());
        assert_eq!(files, "appendonlydir/appendonly.aof");
    }

    #[test]
    fn a_member_stays_itself_only_with_all_that_it_has_acknowledged() {
        let [older, id, later] = [0, 1, 2].map(|number| ReplId::from_random([number; 20]));
        let durable = || Retention::Durable { histories: vec![id, later], acked: Offset(9) };
        for (retention, exact, is_append_only, stays) in [
            (Retention::None, Some((id, 9)), true, false),
            (durable(), Some((id, 9)), true, true),
            (durable(), Some((id, 8)), true, false),
            (durable(), Some((later, 8)), true, true),
            (durable(), Some((older, 99)), true, false),
            (durable(), None, true, false),
            (durable(), Some((id, 9)), false, false),
            (Retention::Closed(Offset(9)), Some((id, 9)), false, true),
            (Retention::Closed(Offset(9)), Some((id, 8)), false, false),
        ] {
            let mut saved = Saved { retention, files: "a b".to_owned(), shard: "-".to_owned(), status: Status::new(MemberId(7)) };
            saved.status.log.history = Some(id);
            assert_eq!(Saved::parse(saved.text().replace('\n', "\r\n").as_bytes()).as_ref(), Some(&saved));
            assert_eq!(Saved::parse(saved.text().replace(" 7 ", " 8 ").as_bytes()), None);
            let exact = exact.map(|(id, offset)| Position { id, offset: Offset(offset), db: 0 });
            let found = Found { exact, is_append_only, ..Found::default() };
            let (resumed, _) = saved.clone().resume(found, ReplId::from_random([3; 20]));
            assert_eq!(resumed.status.id == MemberId(7), stays, "{:?} {exact:?}", saved.retention);
        }
    }
}
