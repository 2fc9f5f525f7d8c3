//! Which replies may leave a leader.
//!
//! A *tenure* is a time in which the node leads and has a majority. Its replies wait at [`barriers`](super::barriers). A command
//! whose tenure ends before its commit may or may not survive, so its reply never leaves.

use super::barriers::{Barriers, Watermark};
use super::lease::agreed_round;
use super::member::{Ack, Member, Phase, Status};
use super::roster::Change;
use super::storage::Storage;
use crate::history::Offset;
use std::sync::Arc;

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Tenure(pub u32);

/// The current tenure and its barriers. `W` is the caller's token for replies that wait for a majority.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Tenures<W> {
    current: Tenure,
    /// `None`: the node does not lead.
    term: Option<u64>,
    /// A waiter that is `None` is a heartbeat, which shows whether an idle leader has a majority.
    barriers: Barriers<Option<W>>,
    /// A barrier of this tenure was passed.
    is_confirmed: bool,
    /// The shard's slots, if they are not committed; with the stream's end when they changed.
    new_slots: Option<(Arc<str>, Offset)>,
    slot_changes: u64,
    committed_slot_changes: u64,
}

impl<W> Default for Tenures<W> {
    fn default() -> Self {
        Tenures {
            current: Tenure::default(),
            term: None,
            barriers: Barriers::default(),
            is_confirmed: false,
            new_slots: None,
            slot_changes: 0,
            committed_slot_changes: 0,
        }
    }
}

/// The term in which a nominee with this status has a tenure. Its shards become a primary's as soon as it is elected.
pub fn term_of(status: &Status) -> Option<u64> {
    (status.leads() || status.phase == Phase::Elected).then_some(status.term)
}

impl<W> Tenures<W> {
    pub fn current(&self) -> Tenure {
        self.current
    }

    pub fn term(&self) -> Option<u64> {
        self.term
    }

    pub fn is_confirmed(&self) -> bool {
        self.is_confirmed
    }

    pub fn has_waiters(&self) -> bool {
        !self.barriers.is_empty()
    }

    pub fn has_new_slots(&self) -> bool {
        self.new_slots.is_some()
    }

    pub fn begin(&mut self, term: u64) {
        assert!(self.term.is_none() && !self.has_waiters(), "the last tenure has ended");
        self.term = Some(term);
        self.add(None);
    }

    /// Ends the tenure, and returns its waiters. They are not confirmed.
    pub fn end(&mut self) -> Vec<W> {
        self.current.0 += 1;
        self.suspend()
    }

    /// Like [`Tenures::end`], when the mode is turned off: the tenure's replies may leave as they are.
    pub fn suspend(&mut self) -> Vec<W> {
        self.term = None;
        self.is_confirmed = false;
        self.barriers.take_all().into_iter().flatten().collect()
    }

    pub fn add(&mut self, waiter: Option<W>) {
        assert!(self.term.is_some(), "only a leader waits for a majority");
        self.barriers.add(waiter);
    }

    pub fn has_arrivals(&self) -> bool {
        self.barriers.has_arrivals()
    }

    /// See [`Barriers::place`].
    pub fn place(&mut self, offset: Offset, round: u64) {
        self.barriers.place(Watermark { offset, round, slots: self.slot_changes });
    }

    /// Returns the waiters that a majority has confirmed, in their order. `None`: no barrier is passed.
    pub fn pass(&mut self, member: &Member, storage: &Storage, acks: &[(Ack, u64)]) -> Option<Vec<W>> {
        let status = member.status();
        let offset = member.commit().filter(|_| self.term == Some(status.term) && storage.covers(status))?;
        let agreed =
            Watermark { offset, round: agreed_round(status, acks.iter()).unwrap_or(0), slots: self.committed_slot_changes };
        let first = self.barriers.next_passed(agreed)?;
        self.is_confirmed = true;
        Some(first.into_iter().chain(std::iter::from_fn(|| self.barriers.next_passed(agreed)).flatten()).collect())
    }

    /// Whether later replies would have to wait until these slots are committed.
    pub fn are_new_slots(&self, status: &Status, slots: &Arc<str>) -> bool {
        let known = self.new_slots.as_ref().map(|(slots, _)| slots).or(self.is_confirmed.then_some(&status.roster.slots));
        self.term.is_some() && known != Some(slots)
    }

    /// Records the shard's new slots, which later barriers wait for. `end`: the end of the stream.
    pub fn change_slots(&mut self, slots: Arc<str>, end: Offset) {
        self.new_slots = Some((slots, end));
        self.slot_changes += 1;
    }

    pub fn forget_slots(&mut self) {
        self.new_slots = None;
    }

    /// Puts the new slots into the roster once the stream before their change is committed, so that a successor that gets a slot
    /// also has its keys. Returns true if the slots are committed now.
    pub fn commit_slots(&mut self, member: &mut Member, storage: &Storage) -> bool {
        let Some((slots, _)) = self.new_slots.as_ref().filter(|(_, end)| member.commit() >= Some(*end)) else { return false };
        if member.status().roster.slots != *slots {
            member.change_roster(Change::Slots(slots.clone()));
        }
        let is_committed =
            member.status().roster.slots == *slots && member.is_roster_committed() && storage.covers(member.status());
        if is_committed {
            self.new_slots = None;
            self.committed_slot_changes = self.slot_changes;
        }
        is_committed
    }
}
