//! Finds a member whose directory was set back, as by a volume's snapshot.
//!
//! Such a member's files agree with each other, so its start finds nothing wrong. But it has forgotten votes and
//! acknowledgements. So each message has the sender's own [`Progress`], which is on its disk and never goes back, and the
//! furthest that the sender has heard of each other seat. If a message reports more progress for its receiver than the receiver
//! has, the receiver gives up its id. It does so before it takes the rest of the message, which may be a vote or the request for
//! one.
//!
//! `majority.progress` keeps this over a restart:
//!
//! ```text
//! generation <20 digits> <CRC-64>           synced before any other node hears of it
//! seats <progress of the seats> <CRC-64>    overwritten in place, and not synced; any rest of the file is ignored
//! ```
//!
//! A lost or outdated second line only makes the check weaker.

use super::member::Status;
use super::roster::{MemberId, Roster};
use super::saved::{Retention, checked, line};
use super::wire::{Seats, Words};
use crate::history::{Offset, ReplId};
use std::collections::BTreeMap;

pub const FILE_NAME: &str = "majority.progress";

/// How far a member has come. A member's later progress is greater.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Progress {
    /// The number of the member's starts after which it has led, or caught up with a leader. Other starts do not count, so that
    /// restarts alone cannot bring a member that was set back up to its former number.
    pub generation: u64,
    pub term: u64,
    pub log_term: u64,
    /// The offset and history that the member's files have at least. `None` without `appendfsync always`.
    pub durable: Option<(Offset, ReplId)>,
}

impl Progress {
    /// Whether a member with this status and generation has lost some of this progress.
    pub fn is_lost_by(&self, status: &Status, generation: u64) -> bool {
        let Status { term, log, .. } = status;
        let lacks_writes = self.durable.is_some_and(|(offset, history)| log.history == Some(history) && log.offset < offset);
        generation < self.generation || *term < self.term || log.term < self.log_term || lacks_writes
    }
}

/// A member's own progress, and what it knows of the others'.
#[derive(Default, Debug)]
pub struct Tracker {
    generation: u64,
    /// This process has stored its generation.
    has_own_generation: bool,
    durable: Option<(Offset, ReplId)>,
    others: BTreeMap<MemberId, Progress>,
    /// The file lacks a change of `others`.
    has_news: bool,
    /// This process has written the file.
    is_written: bool,
}

/// The next change of the file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Write {
    /// Replace it, and wait until that is on disk.
    Whole(String),
    /// Overwrite it from this byte on.
    At(u64, String),
}

impl Tracker {
    /// Reads `majority.progress` after a restart. Lines that are missing or damaged count as empty.
    pub fn parse(file: &[u8]) -> Tracker {
        let text = String::from_utf8_lossy(file);
        let field = |index: usize, name: &str| checked(text.lines().nth(index)?)?.strip_prefix(name);
        let seats = field(1, "seats ").and_then(|seats| Words::of(seats.as_bytes())?.seats());
        Tracker {
            generation: field(0, "generation ").and_then(|number| Words::of(number.as_bytes())?.number()).unwrap_or(0),
            others: seats.unwrap_or_default(),
            ..Tracker::default()
        }
    }

    /// Updates the member's own durable position. Call this with the retention that is about to be written to `majority.conf`.
    pub fn note_retention(&mut self, retention: &Retention) {
        self.durable = match retention {
            Retention::Durable { histories, acked } => histories.first().map(|history| (*acked, *history)),
            Retention::None | Retention::Closed(_) => None,
        };
    }

    /// The progress of all seats, for the message of the member with this status.
    pub fn report(&self, own: &Status) -> BTreeMap<MemberId, Progress> {
        let progress = Progress { generation: self.generation, term: own.term, log_term: own.log.term, durable: self.durable };
        let seated = self.others.iter().filter(|(id, _)| own.roster.seats.contains_key(id));
        seated.map(|(id, progress)| (*id, *progress)).chain([(own.id, progress)]).collect()
    }

    /// Whether another member's report shows that this one was set back.
    pub fn is_set_back(&self, own: &Status, report: &BTreeMap<MemberId, Progress>) -> bool {
        report.get(&own.id).is_some_and(|progress| progress.is_lost_by(own, self.generation))
    }

    /// Whether the sender of this status and report was set back. Also true for a message that arrives after a newer one.
    pub fn is_behind(&self, sender: &Status, report: &BTreeMap<MemberId, Progress>) -> bool {
        let known = self.others.get(&sender.id).zip(report.get(&sender.id));
        known.is_some_and(|(known, reported)| known.is_lost_by(sender, reported.generation))
    }

    /// Takes another member's report.
    pub fn merge(&mut self, own: MemberId, roster: &Roster, report: &BTreeMap<MemberId, Progress>) {
        self.others.retain(|id, _| roster.seats.contains_key(id));
        for (id, progress) in report.iter().filter(|(id, _)| **id != own && roster.seats.contains_key(id)) {
            if self.others.get(id) < Some(progress) {
                self.others.insert(*id, *progress);
                self.has_news = true;
            }
        }
    }

    /// The next change of the file; `None`: the file is up to date. `is_in_step`: the member leads, or has caught up with a
    /// leader.
    pub fn next_write(&self, is_in_step: bool) -> Option<Write> {
        let head = |generation: u64| line(&format!("generation {generation:020} "));
        let seats = || line(&format!("seats {}", Seats(&self.others)));
        if is_in_step && !self.has_own_generation {
            return Some(Write::Whole(head(self.generation + 1) + &seats()));
        }
        self.has_news.then(|| match self.is_written {
            true => Write::At(head(self.generation).len() as u64, seats()),
            false => Write::Whole(head(self.generation) + &seats()),
        })
    }

    /// The [next write](Tracker::next_write) has succeeded.
    pub fn written(&mut self, is_in_step: bool) {
        self.has_news = false;
        self.is_written = true;
        if is_in_step && !self.has_own_generation {
            self.has_own_generation = true;
            self.generation += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::group::{Group, NO_SHARD};
    use super::super::member::{Log, Phase};
    use super::super::wire::Message;
    use super::*;
    use kvmachine::Address;

    fn history() -> ReplId {
        ReplId::from_random([1; 20])
    }

    fn address(id: u64) -> Address {
        Address { host: "h".to_owned(), port: id as u16 }
    }

    /// What every member has after its restart.
    fn restored() -> Progress {
        Progress { generation: 1, term: 2, log_term: 2, durable: Some((Offset(50), history())) }
    }

    /// A restarted member of five, which knows this progress of member 1.
    fn member(id: u64, of_first: Progress) -> Group {
        let seats = (1..=5).map(|id| (MemberId(id), address(id))).collect();
        let status = Status {
            term: 2,
            log: Log { term: 2, offset: Offset(50), history: Some(history()), is_unfit: false },
            roster: Roster { group: 1, size: 5, seats, ..Roster::default() },
            ..Status::new(MemberId(id))
        };
        let tracker = Tracker { generation: 1, others: BTreeMap::from([(MemberId(1), of_first)]), ..Tracker::default() };
        let mut group = Group::restarted(0, status, NO_SHARD.to_owned(), None, tracker, 7);
        group.set_address(address(id));
        group.member_mut().end_promise();
        group
    }

    fn tell(from: &Group, to: &mut Group) {
        let text = from.message().unwrap().to_string();
        to.hear(0, Message::parse(text.as_bytes()).unwrap(), None).unwrap();
    }

    #[test]
    fn a_member_that_hears_of_lost_progress_gives_up_its_seat() {
        for (known, stays) in [
            (restored(), true),
            (Progress::default(), true),
            (Progress { durable: Some((Offset(51), ReplId::from_random([2; 20]))), ..restored() }, true),
            (Progress { durable: Some((Offset(51), history())), ..restored() }, false),
            (Progress { generation: 2, ..restored() }, false),
            (Progress { term: 3, ..restored() }, false),
            (Progress { log_term: 3, ..restored() }, false),
        ] {
            let mut first = member(1, Progress::default());
            let mut second = member(2, Progress::default());
            tell(&member(3, known), &mut second);
            tell(&second, &mut first);
            assert_eq!(first.status().is_voter(), stays, "{known:?}");
        }
    }

    #[test]
    fn a_candidate_drops_a_vote_that_another_voter_shows_to_be_void() {
        for (known, phase) in [(restored(), Phase::Elected), (Progress { generation: 2, ..restored() }, Phase::Candidate)] {
            let mut candidate = member(2, restored());
            candidate.member_mut().campaign();
            for mut voter in [member(1, restored()), member(3, known)] {
                tell(&candidate, &mut voter);
                tell(&voter, &mut candidate);
            }
            candidate.member_mut().observe(Some((history(), Offset(50))), Some(Offset(50)));
            candidate.member_mut().count_votes();
            assert_eq!(candidate.status().phase, phase);
        }
    }

    #[test]
    fn a_stored_file_opens() {
        let path = format!("{}/../../tests/fixtures/peers-1/{FILE_NAME}", env!("CARGO_MANIFEST_DIR"));
        let tracker = Tracker::parse(&std::fs::read(path).unwrap());
        let others: Vec<_> =
            tracker.others.values().map(|other| (other.generation, other.term, other.durable.unwrap().0)).collect();
        assert_eq!((tracker.generation, others), (3, vec![(3, 5, Offset(344)); 2]));
    }

    #[test]
    fn a_torn_second_line_leaves_the_generation() {
        let others = BTreeMap::from([(MemberId(1), restored())]);
        let Some(Write::Whole(text)) = (Tracker { others: others.clone(), ..Tracker::default() }).next_write(true) else {
            panic!()
        };
        let whole = Tracker::parse(format!("{text}rest of a longer line\n").as_bytes());
        assert_eq!((whole.generation, whole.others), (1, others));
        let torn = Tracker::parse(text.replace(" 50 ", " \0\0 ").as_bytes());
        assert_eq!((torn.generation, torn.others.len()), (1, 0));
    }
}
