//! The rules by which a member votes, takes over and commits.
//!
//! ```text
//! follower ─▶ candidate ─ a quorum has voted ─▶ fetching ─ it has their newest log ─▶ elected ─▶ leader
//!    ▲                                                                                            │
//!    └─────────────────────────────── a higher term, from any state ──────────────────────────────┘
//! ```
//!
//! Members exchange one kind of message, their [`Status`]. It may be lost, late or repeated. The caller stores the status before it
//! sends it or an [`Ack`], and takes data only from [`Member::source`].

use super::roster::{Change, MemberId, Roster};
use crate::history::{Offset, ReplId};
use kvmachine::Address;
use std::collections::BTreeMap;

/// A recovery skips this many terms, to outrank the members that it cannot reach.
const RECOVERY_TERMS: u64 = 1_000_000;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Phase {
    Follower,
    Candidate,
    Fetching,
    /// The member has every committed write, and may lead.
    Elected,
    /// `start`: the end of its log when it began to lead.
    Leader {
        start: Offset,
    },
}

/// How new and how complete a member's data is. Elections compare members by this.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Debug)]
pub struct Log {
    /// The last term in which the member caught up with the offset at which that term's leader began; 0: it has never had the
    /// group's data.
    pub term: u64,
    pub offset: Offset,
    /// `None`: the data is incomplete. The member still votes, but nobody can fetch from it.
    pub history: Option<ReplId>,
    /// The member's disk fails, or its configuration keeps it from leading. Safety does not depend on this.
    pub is_unfit: bool,
}

impl Log {
    /// A log has all committed writes of the logs that do not outrank it.
    pub fn rank(&self) -> (u64, Offset) {
        (self.term, self.offset)
    }
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Status {
    pub id: MemberId,
    pub term: u64,
    pub vote: Option<MemberId>,
    pub phase: Phase,
    pub log: Log,
    pub roster: Roster,
}

impl Status {
    /// A node in no group.
    pub fn new(id: MemberId) -> Status {
        Status { id, term: 0, vote: None, phase: Phase::Follower, log: Log::default(), roster: Roster::default() }
    }

    pub fn has_group(&self) -> bool {
        !self.roster.seats.is_empty()
    }

    /// Whether the node has a seat, and has had the group's data.
    pub fn is_voter(&self) -> bool {
        self.roster.seats.contains_key(&self.id) && self.log.term > 0
    }

    pub fn leads(&self) -> bool {
        matches!(self.phase, Phase::Leader { .. })
    }
}

/// The member whose data another one copies. Until the copy has reached `offset`, committed writes may be missing.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Source {
    pub id: MemberId,
    pub history: ReplId,
    pub offset: Offset,
}

/// A member's acknowledgement that it is still in `term`, and keeps the stream of that term's leader up to `offset`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Ack {
    pub id: MemberId,
    pub term: u64,
    pub offset: Offset,
    /// The member has just made a [`Promise`].
    pub promises: bool,
}

/// A follower's promise to elect no other leader for a while, on which its leader's [lease](super::lease) rests.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Promise {
    /// The leader that has got the promise, and its term. `None`: the member has restarted, and does not know which leader that
    /// was.
    pub leader: Option<(MemberId, u64)>,
}

impl Promise {
    fn is_released_by(self, other: &Status) -> bool {
        let has_resigned = |term| other.term == term && other.log.term == term && other.phase == Phase::Follower;
        self.leader.is_some_and(|(id, term)| other.id == id && (other.term > term || has_resigned(term)))
    }
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Member {
    status: Status,
    /// The offset up to which the member may acknowledge the stream; `None`: it may acknowledge nothing.
    kept: Option<Offset>,
    source: Option<Source>,
    promise: Option<Promise>,
    /// As a candidate: the logs of the others that have voted for it.
    votes: BTreeMap<MemberId, Log>,
    /// As a leader: the offsets that the other members have acknowledged in this term, and the ranks of their rosters.
    acked: BTreeMap<MemberId, Offset>,
    rosters: BTreeMap<MemberId, (u64, u64)>,
    commit: Option<Offset>,
    /// The end of the writes that earlier rosters may have committed.
    inherited: Offset,
}

impl Member {
    /// A follower, whatever it was before.
    pub fn new(status: Status) -> Member {
        Member {
            status: Status { phase: Phase::Follower, ..status },
            kept: None,
            source: None,
            promise: None,
            votes: BTreeMap::new(),
            acked: BTreeMap::new(),
            rosters: BTreeMap::new(),
            commit: None,
            inherited: Offset(0),
        }
    }

    /// A member after a restart. Its last process may have made a promise.
    pub fn restarted(status: Status) -> Member {
        Member { promise: status.is_voter().then_some(Promise { leader: None }), ..Member::new(status) }
    }

    pub fn status(&self) -> &Status {
        &self.status
    }

    /// The leader of this term, or the voter from which this member fetches.
    pub fn source(&self) -> Option<Source> {
        self.source
    }

    /// The acknowledgement for the leader. `None` unless the member is a follower that has caught up.
    pub fn ack(&self) -> Option<Ack> {
        let Status { id, term, phase, .. } = self.status;
        let offset = self.kept.filter(|_| phase == Phase::Follower && self.has_caught_up())?;
        Some(Ack { id, term, offset, promises: false })
    }

    /// Promises the leader to elect no other, until [`Member::end_promise`] or until that leader has stepped down.
    pub fn promise(&mut self) {
        let leader = self.source.filter(|_| self.ack().is_some()).expect("a promise goes with an acknowledgement");
        self.promise = Some(Promise { leader: Some((leader.id, self.status.term)) });
    }

    pub fn has_promised(&self) -> bool {
        self.promise.is_some()
    }

    pub fn end_promise(&mut self) {
        self.promise = None;
    }

    pub fn note_unfit(&mut self, is_unfit: bool) {
        self.status.log.is_unfit = is_unfit;
    }

    fn has_caught_up(&self) -> bool {
        self.source.is_some_and(|source| self.status.log.history == Some(source.history) && self.kept >= Some(source.offset))
    }

    /// Records the state of the node's data. `end`: where the data ends; `None` if it is incomplete. `kept`: the offset up to
    /// which the data is as safe as the node can make it.
    pub fn observe(&mut self, end: Option<(ReplId, Offset)>, kept: Option<Offset>) {
        let log = &mut self.status.log;
        match end {
            Some((history, offset)) => {
                log.history = Some(history);
                log.offset = offset;
            }
            None => log.history = None,
        }
        self.kept = kept;
        self.advance();
    }

    pub fn hear(&mut self, other: &Status) {
        if other.roster.group != self.status.roster.group {
            if self.status.has_group() || !other.has_group() {
                return;
            }
            self.status = Status { log: Log { term: 0, ..self.status.log }, ..Status::new(self.status.id) };
        }
        self.promise.take_if(|promise| promise.is_released_by(other));
        if other.roster.rank() > self.status.roster.rank() {
            self.status.roster = other.roster.clone();
            if self.status.phase != Phase::Follower || !other.has_group() {
                self.resign();
            }
        }
        if other.term > self.status.term {
            self.enter(other.term);
        }
        if other.term < self.status.term || !self.status.has_group() {
            return;
        }
        match (self.status.phase, other.phase) {
            (Phase::Leader { .. }, _) => {
                let known = self.rosters.entry(other.id).or_default();
                *known = other.roster.rank().max(*known);
            }
            (_, Phase::Leader { start }) => {
                self.resign();
                self.source = other.log.history.map(|history| Source { id: other.id, history, offset: start });
            }
            (Phase::Follower, Phase::Candidate) if other.roster.rank() == self.status.roster.rank() && !self.has_promised() => {
                self.status.vote.get_or_insert(other.id);
            }
            (Phase::Candidate, _) if other.vote == Some(self.status.id) => _ = self.votes.insert(other.id, other.log),
            _ => {}
        }
        self.advance();
    }

    /// Enters a higher term. From here on the member acknowledges nothing to earlier leaders.
    fn enter(&mut self, term: u64) {
        assert!(term > self.status.term, "terms only rise");
        self.resign();
        self.status.term = term;
        self.status.vote = None;
    }

    /// Becomes a follower without a leader.
    pub fn resign(&mut self) {
        *self = Member { kept: self.kept, promise: self.promise, ..Member::new(self.status.clone()) };
    }

    pub fn campaign(&mut self) {
        self.enter(self.status.term + 1);
        self.status.vote = Some(self.status.id);
        self.status.phase = Phase::Candidate;
    }

    /// Chooses a log that is as new as those of a quorum of voters, if there is one.
    pub fn count_votes(&mut self) {
        let (Status { id: own, phase: Phase::Candidate, roster, .. }, None) = (&self.status, self.promise) else { return };
        let log_of = |id| if id == *own { Some(&self.status.log) } else { self.votes.get(&id) };
        let is_usable = |log: &Log| log.term > 0 && log.history.is_some();
        let is_complete = |log: &Log| roster.has_quorum(|id| log_of(id).is_some_and(|other| other.rank() <= log.rank()));
        let logs = roster.seats.keys().filter_map(|id| Some((*id, log_of(*id)?)));
        let best = logs.filter(|(_, log)| is_usable(log) && is_complete(log)).max_by_key(|(id, log)| (log.rank(), id == own));
        if let Some((id, &Log { history: Some(history), offset, .. })) = best {
            self.source = Some(Source { id, history, offset });
            self.status.phase = Phase::Fetching;
            self.votes.clear();
            self.advance();
        }
    }

    /// Begins the term for which the member is elected.
    pub fn lead(&mut self) {
        let status = &mut self.status;
        assert!(status.phase == Phase::Elected && status.log.history.is_some(), "a leader has all committed writes");
        status.phase = Phase::Leader { start: status.log.offset };
        status.log.term = status.term;
        status.roster.term = status.term;
        self.inherited = status.log.offset;
    }

    fn advance(&mut self) {
        match self.status.phase {
            Phase::Follower if self.has_caught_up() => self.status.log.term = self.status.term,
            Phase::Fetching if self.has_caught_up() => {
                self.status.phase = Phase::Elected;
                self.source = None;
            }
            // `appendfsync` holds on the leader too, so it must be in the quorum.
            Phase::Leader { .. } => {
                self.commit = self.commit.max(self.status.roster.agreed(|id| self.acked_by(id)).min(self.kept));
                assert!(self.commit <= Some(self.status.log.offset), "a leader commits only its own log");
            }
            _ => {}
        }
    }

    /// As a candidate: forgets a member's vote, which counts only if that member sends it again.
    pub fn discard_vote(&mut self, id: MemberId) {
        self.votes.remove(&id);
    }

    // ---- as a leader ----

    pub fn take_ack(&mut self, ack: Ack) {
        if self.status.leads() && ack.term == self.status.term && self.acked_by(ack.id) < Some(ack.offset) {
            self.acked.insert(ack.id, ack.offset);
            self.advance();
        }
    }

    pub fn acked_by(&self, id: MemberId) -> Option<Offset> {
        if id == self.status.id { self.kept } else { self.acked.get(&id).copied() }
    }

    /// Drops what a node that is gone has reported, unless it has a seat.
    pub fn forget(&mut self, id: MemberId) {
        if !self.status.roster.seats.contains_key(&id) {
            self.acked.remove(&id);
            self.rosters.remove(&id);
        }
    }

    /// The commit offset: every later leader has the stream up to here. `None` until a majority has caught up with this leader.
    pub fn commit(&self) -> Option<Offset> {
        self.commit
    }

    /// Whether every later leader has this roster, and this roster's members have all that earlier ones have committed.
    pub fn is_roster_committed(&self) -> bool {
        let roster = &self.status.roster;
        self.status.leads()
            && roster.has_quorum(|id| id == self.status.id || self.rosters.get(&id) == Some(&roster.rank()))
            && roster.has_quorum(|id| self.acked_by(id) >= Some(self.inherited))
    }

    /// Applies `change` to the roster. Does nothing until the previous change is committed, or if the new quorums would not
    /// overlap the old.
    pub fn change_roster(&mut self, change: Change) {
        if self.is_roster_committed()
            && let Some(next) = self.status.roster.after(change)
        {
            self.status.roster = next;
            self.inherited = self.inherited.max(self.commit.unwrap_or_default());
            self.advance();
        }
    }

    // ---- without an election ----

    /// Begins a group whose data is this node's.
    pub fn found(&mut self, size: usize, seats: BTreeMap<MemberId, Address>) {
        assert!(!self.status.has_group() && seats.len() <= size, "a node is in one group");
        let group = self.status.id.0 + self.status.term;
        self.impose(self.status.term + 1, Roster { group, size, seats, ..Roster::default() });
    }

    /// Declares this node's data the group's, and unseats all others.
    pub fn recover(&mut self, address: Address) {
        let seats = BTreeMap::from([(self.status.id, address)]);
        self.impose(self.status.term + RECOVERY_TERMS, Roster { seats, ..self.status.roster.clone() });
        self.resign();
    }

    fn impose(&mut self, term: u64, roster: Roster) {
        self.enter(term);
        self.status.roster = Roster { term, version: 1, ..roster };
        self.status.vote = Some(self.status.id);
        self.status.log.term = term;
        self.status.phase = Phase::Elected;
    }

    /// Ends the group that this member leads.
    pub fn dissolve(&mut self) {
        self.status.roster.seats.clear();
        self.status.roster.version += 1;
        self.resign();
    }
}
