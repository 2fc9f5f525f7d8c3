//! The members of a group that vote, and how many of them make a quorum.

use crate::history::ReplId;
use kvmachine::Address;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A node keeps its id as long as it has forgotten neither a vote nor a write that it has acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct MemberId(pub u64);

impl From<ReplId> for MemberId {
    fn from(random: ReplId) -> MemberId {
        MemberId(u64::from_str_radix(&random.as_str()[..15], 16).expect("an id has hexadecimal digits"))
    }
}

/// The group's configuration. Only a leader makes a new one, and any member passes the newest on.
#[derive(Clone, Default, PartialEq, Eq, Hash, Debug)]
pub struct Roster {
    /// Tells unrelated groups apart.
    pub group: u64,
    /// The term of the leader that has made this roster.
    pub term: u64,
    pub version: u64,
    /// The number of seats, with the vacant ones. There is one more while a member is replaced.
    pub size: usize,
    /// Empty: there is no group, or it was dissolved.
    pub seats: BTreeMap<MemberId, Address>,
    /// In a cluster, the shard's slots and their moves. Replication does not read the text.
    pub slots: Arc<str>,
}

impl Roster {
    /// Orders the rosters of one group.
    pub fn rank(&self) -> (u64, u64) {
        (self.term, self.version)
    }

    /// The number of members that must have a write before it is committed. Vacant seats count as members that lack it.
    pub fn write_quorum(&self) -> usize {
        self.size.max(self.seats.len()) / 2 + 1
    }

    /// The number of members that it takes to elect a leader or accept a roster. Only after a recovery is it below the write
    /// quorum.
    pub fn quorum(&self) -> usize {
        self.write_quorum().min(self.seats.len())
    }

    pub fn has_quorum(&self, agrees: impl Fn(MemberId) -> bool) -> bool {
        self.seats.keys().filter(|id| agrees(**id)).count() >= self.quorum()
    }

    /// The highest value that a write quorum has reached.
    pub fn agreed<T: Ord + Copy>(&self, value_of: impl Fn(MemberId) -> Option<T>) -> Option<T> {
        let mut values: Vec<T> = self.seats.keys().filter_map(|id| value_of(*id)).collect();
        values.sort_unstable();
        values.into_iter().nth_back(self.write_quorum() - 1)
    }

    /// The next roster; `None` unless each of its quorums would overlap each of this one's.
    pub fn after(&self, change: Change) -> Option<Roster> {
        let mut next = Roster { version: self.version + 1, ..self.clone() };
        match change {
            Change::Seat(id, address) => _ = next.seats.insert(id, address),
            Change::Unseat(id) => _ = next.seats.remove(&id),
            Change::Resize(size) => next.size = size,
            Change::Slots(slots) => next.slots = slots,
        }
        let overlaps = self.quorum() + next.quorum() > self.seats.len().max(next.seats.len());
        (overlaps && next.seats.len() <= next.size + 1).then_some(next)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// Gives a node a seat, or a seated member a new address.
    Seat(MemberId, Address),
    Unseat(MemberId),
    Resize(usize),
    Slots(Arc<str>),
}
