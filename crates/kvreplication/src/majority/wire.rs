//! What members tell each other and what they store, as words with single spaces between them.
//!
//! ```text
//! message  1 <shard> <host> <port> <has a leader> <successor> <commit> <status>
//!        | 2 <seats> <shard> …, as above
//! seats    <count> {<id> <generation> <term> <log term> <history> <offset>}
//! status   <id> <term> <vote> <phase> <log term> <offset> <history> <is unfit> <roster>
//! roster   <group> <term> <version> <size> <seats> {<id> <host> <port>} <the rest: slots>
//! ```
//!
//! `-` stands for a missing value. A leader's phase is the offset at which it began. Release 0.3 reads only the first form of a message.

use super::member::{Log, Phase, Status};
use super::progress::Progress;
use super::roster::{MemberId, Roster};
use crate::history::{Offset, ReplId};
use kvmachine::Address;
use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};

/// Enough for a shard in which every slot moves.
const MESSAGE_BYTES_MAX: usize = 4 << 20;
const SEATS_MAX: u64 = 5;
/// A roster with a member that is being replaced, and a sender without a seat.
const REPORTED_MAX: u64 = SEATS_MAX + 2;
const NAME_BYTES_MAX: usize = 255;
/// The limit for numbers in a message, low enough that incrementing one cannot overflow.
const NUMBER_MAX: u64 = 1 << 62;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Message {
    /// The id of the sender's shard; `-` outside a cluster.
    pub shard: String,
    pub address: Address,
    /// The sender knows of a leader, or of an election's winner that is making progress, so an election would only disturb.
    pub has_leader: bool,
    /// FAILOVER: the leader asks this member to take over.
    pub successor: Option<MemberId>,
    /// The sender's commit offset; 0 unless it leads. INFO shows it, and a follower compares its own offset with it.
    pub commit: Offset,
    pub status: Status,
    /// See [`Tracker::report`](super::progress::Tracker::report). Empty in the first form.
    pub progress: BTreeMap<MemberId, Progress>,
}

impl Message {
    pub fn parse(text: &[u8]) -> Option<Message> {
        let words = &mut Words::of(text)?;
        Some(Message {
            progress: match words.word()? {
                "1" => BTreeMap::new(),
                "2" => words.seats()?,
                _ => return None,
            },
            shard: words.name()?,
            address: words.address()?,
            has_leader: words.number()? == 1,
            successor: words.optional(Words::number)?.map(MemberId),
            commit: Offset(words.number()?),
            status: words.status()?,
        })
    }
}

impl Display for Message {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Message { shard, address: Address { host, port }, commit, status, .. } = self;
        let successor = Optional(self.successor.map(|id| id.0));
        if self.progress.is_empty() { f.write_str("1 ") } else { write!(f, "2 {}", Seats(&self.progress)) }?;
        write!(f, "{shard} {host} {port} {} {successor} {commit} {status}", u8::from(self.has_leader))
    }
}

/// Shows the progress of seats, with a space after each word.
pub(super) struct Seats<'a>(pub &'a BTreeMap<MemberId, Progress>);

impl Display for Seats<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{} ", self.0.len())?;
        for (id, Progress { generation, term, log_term, durable }) in self.0 {
            let (offset, history) = durable.unzip();
            write!(f, "{} {generation} {term} {log_term} {} {} ", id.0, Optional(history), offset.unwrap_or_default())?;
        }
        Ok(())
    }
}

impl Display for Status {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Status { id, term, vote, phase, log, roster } = self;
        write!(f, "{} {term} {} ", id.0, Optional(vote.map(|id| id.0)))?;
        match phase {
            Phase::Follower => f.write_str("follower"),
            Phase::Candidate => f.write_str("candidate"),
            Phase::Fetching => f.write_str("fetching"),
            Phase::Elected => f.write_str("elected"),
            Phase::Leader { start } => start.fmt(f),
        }?;
        write!(f, " {} {} {} {}", log.term, log.offset, Optional(log.history), u8::from(log.is_unfit))?;
        write!(f, " {} {} {} {} {}", roster.group, roster.term, roster.version, roster.size, roster.seats.len())?;
        roster.seats.iter().try_for_each(|(id, address)| write!(f, " {} {} {}", id.0, address.host, address.port))?;
        write!(f, " {}", roster.slots)
    }
}

struct Optional<T>(Option<T>);

impl<T: Display> Display for Optional<T> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some(value) => value.fmt(f),
            None => f.write_str("-"),
        }
    }
}

/// The unread rest of a text. Each method returns `None` if the text is malformed.
pub(super) struct Words<'a>(&'a str);

impl<'a> Words<'a> {
    pub(crate) fn of(text: &'a [u8]) -> Option<Words<'a>> {
        let is_plain = text.len() <= MESSAGE_BYTES_MAX && text.iter().all(|byte| (b' '..=b'~').contains(byte));
        std::str::from_utf8(text).ok().filter(|_| is_plain).map(Words)
    }

    pub(crate) fn word(&mut self) -> Option<&'a str> {
        let (word, rest) = self.0.split_once(' ')?;
        self.0 = rest;
        Some(word)
    }

    pub(crate) fn number(&mut self) -> Option<u64> {
        self.word()?.parse().ok().filter(|number| *number < NUMBER_MAX)
    }

    /// A word that can stand in a field of INFO.
    pub(crate) fn name(&mut self) -> Option<String> {
        self.word().filter(|word| (1..=NAME_BYTES_MAX).contains(&word.len()) && !word.contains([',', '='])).map(str::to_owned)
    }

    fn address(&mut self) -> Option<Address> {
        Some(Address { host: self.name()?, port: self.word()?.parse().ok()? })
    }

    fn optional<T>(&mut self, read: impl Fn(&mut Self) -> Option<T>) -> Option<Option<T>> {
        if self.0.starts_with("- ") { self.word().map(|_| None) } else { read(self).map(Some) }
    }

    pub(crate) fn status(&mut self) -> Option<Status> {
        Some(Status {
            id: MemberId(self.number()?),
            term: self.number()?,
            vote: self.optional(Words::number)?.map(MemberId),
            phase: match self.word()? {
                "follower" => Phase::Follower,
                "candidate" => Phase::Candidate,
                "fetching" => Phase::Fetching,
                "elected" => Phase::Elected,
                start => Phase::Leader { start: Offset(start.parse().ok()?) },
            },
            log: Log {
                term: self.number()?,
                offset: Offset(self.number()?),
                history: self.optional(|words| ReplId::parse(words.word()?.as_bytes()))?,
                is_unfit: self.number()? == 1,
            },
            roster: self.roster()?,
        })
    }

    pub(crate) fn seats(&mut self) -> Option<BTreeMap<MemberId, Progress>> {
        let count = self.number().filter(|count| *count <= REPORTED_MAX)?;
        (0..count).map(|_| Some((MemberId(self.number()?), self.progress()?))).collect()
    }

    fn progress(&mut self) -> Option<Progress> {
        let generation = self.number()?;
        let term = self.number()?;
        let log_term = self.number()?;
        let history = self.optional(|words| ReplId::parse(words.word()?.as_bytes()))?;
        let offset = Offset(self.number()?);
        Some(Progress { generation, term, log_term, durable: history.map(|history| (offset, history)) })
    }

    fn roster(&mut self) -> Option<Roster> {
        let group = self.number()?;
        let term = self.number()?;
        let version = self.number()?;
        let size = self.number().filter(|size| *size <= SEATS_MAX)?;
        let taken = self.number().filter(|taken| *taken <= size + 1)?;
        let seats = (0..taken).map(|_| Some((MemberId(self.number()?), self.address()?))).collect::<Option<_>>()?;
        Some(Roster { group, term, version, size: size as usize, seats, slots: self.0.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "1 - ::1 7001 1 - 90 11 4 11 70 4 95 - 0 11 4 2 3 2 11 ::1 7001 12 node-b 7002 some slots";

    #[test]
    fn a_message_is_written_as_it_was_read() {
        let message = Message::parse(TEXT.as_bytes()).unwrap();
        assert_eq!(message.status.phase, Phase::Leader { start: Offset(70) });
        assert_eq!(message.to_string(), TEXT);
        let text = format!("2 2 11 1 4 4 {} 90 12 3 4 2 - 0{}", "a".repeat(40), &TEXT[1..]);
        assert_eq!(Message::parse(text.as_bytes()).unwrap().to_string(), text);
    }

    #[test]
    fn malformed_messages_are_refused() {
        for end in 0..TEXT.len() - "some slots".len() {
            assert_eq!(Message::parse(&TEXT.as_bytes()[..end]), None);
        }
        for (good, bad) in
            [("node-b", "a,b"), ("node-b", "a\r\nb"), (" 3 2 ", " 0 2 "), ("11 4 11", "11 18446744073709551615 11")]
        {
            assert_eq!(Message::parse(TEXT.replace(good, bad).as_bytes()), None, "{bad}");
        }
    }
}
