//! A replica takes the place of its primary, if that has failed and a majority of the primaries agrees.
//!
//! ```text
//! the primary has failed ─▶ a delay, longer for replicas that have less of its data ─▶ votes are asked for, in a new epoch ─▶ the primary's slots are its own
//!                                          ▲                                                 │ too few votes in time
//!                                          └─────────────────────────────────────────────────┘
//! ```
//!
//! A primary votes once per epoch, and waits two node timeouts before voting for a different replica of the same primary.

use super::node::NodeId;
use super::packet::{Body, Head, Kind, Packet};
use super::topology::NodeKey;
use super::{Cluster, EventKind, Mandate, Output};
use kvmachine::Level;
use kvshard::keyspace::ClientId;
use std::collections::BTreeSet;

/// The delay before a replica with siblings requests votes: a fixed part, a random part, and a part per sibling that goes first.
const DELAY_MS: i64 = 500;
const DRAWN_DELAY_MS: u64 = 500;
const RANK_DELAY_MS: i64 = 1000;
/// In a group any member will do, and they try this far apart.
const MEMBER_DELAY_MS: i64 = 300;
/// If several primaries have failed, their replicas request votes this far apart.
const TURN_MS: i64 = 100;
/// Minimum wait for votes, which is otherwise two node timeouts. A new election starts after twice the wait.
const VOTES_MIN_MS: i64 = 2000;
/// After voting, a primary refuses other replicas of the same primary for this many node timeouts.
const VOTE_TIMEOUTS: i64 = 2;
/// Minimum interval between log lines that repeat why a failover cannot proceed.
const REASON_PAUSE_MS: i64 = 5 * 60 * 1000;
/// No such reason is logged until the primary has been failed for one node timeout plus this delay.
const REASON_DELAY_MS: i64 = 5000;

/// Why this replica cannot fail over. The messages match Redis's, where it has the reason.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Hindrance {
    NoMandate,
    NoData,
    OldData,
    Delay,
    Expired,
    TooFewVotes,
}

impl Hindrance {
    fn text(self) -> &'static str {
        match self {
            Hindrance::NoData => "This replica has none of the data of its master. CLUSTER FAILOVER FORCE promotes it anyway.",
            Hindrance::OldData => {
                "Disconnected from master for longer than allowed. Please check the 'cluster-replica-validity-factor' configuration option."
            }
            Hindrance::NoMandate => "Waiting for a majority of the members of this shard (replication-commit majority).",
            Hindrance::Delay => "Waiting the delay before I can start a new failover.",
            Hindrance::Expired => "Failover attempt expired.",
            Hindrance::TooFewVotes => "Waiting for votes, but majority still not reached.",
        }
    }
}

/// The last election in which this replica was a candidate, or the next one.
#[derive(Default)]
pub(super) struct Election {
    /// When to request votes, milliseconds since 1970; 0: no election has been scheduled.
    begins_ms: i64,
    /// How many siblings go first.
    rank: usize,
    /// The epoch in which votes were requested; `None` before the request.
    epoch: Option<u64>,
    voters: BTreeSet<NodeId>,
    /// When votes were last asked for, milliseconds since 1970.
    asked_ms: i64,
    /// A replica of another primary has requested votes since `asked_ms`, and may have taken some.
    has_rival: bool,
    /// The delay is over, so the members of the shard are to elect this node.
    challenges: bool,
    told: Option<(Hindrance, i64)>,
}

impl Cluster {
    pub fn challenges(&self) -> bool {
        self.election.challenges
    }

    pub(super) fn go_on_electing(&mut self) {
        self.election.challenges = false;
        let (now, own) = (self.now, self.topology.own());
        let Some(primary) = own.primary.filter(|_| own.is_replica()) else { return };
        let (is_manual, failing) = (self.manual.can_start, self.topology.get(primary));
        let is_lost = failing.has_failed() || self.is_leaderless();
        let may_replace = is_manual || (is_lost && !self.config.cluster_replica_no_failover);
        if !may_replace || failing.slots.is_empty() {
            self.election.told = None;
            return;
        }
        // The winner of a group fetches what it lacks.
        let needs_data = !is_manual && !self.is_in_group();
        if !self.is_in_group() && (failing.is_member || (self.config.commits_by_majority() && !is_manual)) {
            return self.tell_hindrance(Hindrance::NoMandate);
        }
        if needs_data && self.has_old_data() {
            return self.tell_hindrance(Hindrance::OldData);
        }
        if needs_data && self.lacks_data() {
            return self.tell_hindrance(Hindrance::NoData);
        }
        let votes_ms = (self.timeout_ms() * 2).max(VOTES_MIN_MS);
        let age_ms = now - self.election.begins_ms;
        if age_ms > votes_ms * 2 {
            return self.schedule_election(primary);
        }
        if self.election.epoch.is_none() && needs_data {
            self.wait_for_better_siblings(primary);
        }
        if now < self.election.begins_ms {
            return self.tell_hindrance(Hindrance::Delay);
        }
        if age_ms > votes_ms {
            return self.tell_hindrance(Hindrance::Expired);
        }
        self.election.challenges = self.is_in_group();
        if self.is_in_group() && (self.progress.mandate == Mandate::Lacking || self.exports.has_sent_end()) {
            self.election.begins_ms = now;
            self.election.epoch = None;
            return self.tell_hindrance(Hindrance::NoMandate);
        }
        match self.election.epoch {
            None if self.manual.needs_no_votes => {
                self.bump_epoch();
                self.replace_primary();
            }
            None => self.ask_for_votes(primary),
            Some(epoch) if self.election.voters.len() >= self.quorum() => {
                self.log(Level::Warning, "Failover election won: I'm the new master.".to_owned());
                if self.topology.own().config_epoch < epoch {
                    self.topology.own_mut().config_epoch = epoch;
                    self.log(Level::Warning, format!("configEpoch set to {epoch} after successful failover"));
                }
                // This node inherits the vote of its former primary, which may have cast it in this epoch.
                self.last_vote_epoch = self.current_epoch;
                self.replace_primary();
            }
            // All votes should have arrived. Asking again is faster than waiting for the next election.
            Some(_) if self.lost_to_rival(primary) => self.ask_for_votes(primary),
            Some(_) => self.tell_hindrance(Hindrance::TooFewVotes),
        }
    }

    /// Whether this replica has not heard its primary for longer than `cluster-replica-validity-factor` allows.
    fn has_old_data(&self) -> bool {
        let (factor, timeout_ms) = (i64::from(self.config.cluster_replica_validity_factor), self.timeout_ms());
        // Discount the node timeout that it took to detect the primary's failure.
        let age_ms = self.progress.silence_ms - if self.progress.silence_ms > timeout_ms { timeout_ms } else { 0 };
        factor > 0 && age_ms > i64::from(self.config.repl_ping_replica_period) * 1000 + timeout_ms.saturating_mul(factor)
    }

    /// The offset by which siblings of any make rank this node. One that has skipped writes is ahead only of those without data.
    pub(super) fn announced_offset(&self) -> u64 {
        if self.lacks_data() {
            0
        } else if self.progress.has_skipped_writes {
            self.progress.offset.min(1)
        } else {
            self.progress.offset
        }
    }

    /// How many replicas of the same primary go first: those with more of its data, and among equals those with smaller ids.
    /// Siblings that ask together split the votes, and the next election is four node timeouts later.
    fn rank(&self, primary: NodeKey) -> usize {
        if self.progress.has_skipped_writes {
            // Behind the worst rank of a sibling, which may still count this node by an earlier offset.
            return self.topology.replicas(primary).count();
        }
        let is_better = |key: NodeKey| {
            let node = self.topology.get(key);
            let stands_back = node.flags.any(super::node::Flags::NO_FAILOVER);
            let wins_tie = node.offset == self.progress.offset && node.id < self.own_id() && !node.has_failed();
            key != self.topology.own_key() && !stands_back && (node.offset > self.progress.offset || wins_tie)
        };
        self.topology.replicas(primary).filter(|(key, _)| is_better(*key)).count()
    }

    fn schedule_election(&mut self, primary: NodeKey) {
        let rank = if self.manual.can_start { 0 } else { self.rank(primary) };
        // Stagger the elections of different shards: primaries vote once per epoch, so they would compete for votes.
        let turn = self.failed_before(primary);
        let is_alone = self.topology.replicas(primary).filter(|(_, node)| !node.has_failed()).count() <= 1;
        // The delay lets the best replica be the first. Without siblings there is nobody to wait for.
        let delay_ms = match is_alone || self.manual.can_start {
            true => 0,
            false if self.is_in_group() => {
                self.topology.replicas(primary).filter(|(_, node)| !node.has_failed() && node.id < self.own_id()).count() as i64
                    * MEMBER_DELAY_MS
            }
            false => DELAY_MS + self.random.below(DRAWN_DELAY_MS) as i64 + rank as i64 * RANK_DELAY_MS,
        } + turn as i64 * TURN_MS;
        let told = self.election.told;
        self.election = Election { begins_ms: self.now + delay_ms, rank, told, ..Election::default() };
        let offset = self.progress.offset;
        self.log(
            Level::Warning,
            format!("Start of election delayed for {delay_ms} milliseconds (rank #{rank}, offset {offset})."),
        );
        // The siblings compare their offsets with this one.
        self.broadcast_pong(true);
        if delay_ms == 0 {
            self.go_on_electing();
        }
    }

    fn lost_to_rival(&self, primary: NodeKey) -> bool {
        self.election.has_rival && self.now - self.election.asked_ms > (1 + self.failed_before(primary)) as i64 * TURN_MS
    }

    /// Number of failed primaries with slots whose ids sort before that of `primary`.
    fn failed_before(&self, primary: NodeKey) -> usize {
        let others = self.topology.iter().take_while(|(key, _)| *key != primary);
        others.filter(|(_, node)| node.has_failed() && !node.slots.is_empty()).count()
    }

    fn wait_for_better_siblings(&mut self, primary: NodeKey) {
        let rank = self.rank(primary);
        if rank > self.election.rank {
            let added_ms = (rank - self.election.rank) as i64 * RANK_DELAY_MS;
            self.election.begins_ms += added_ms;
            self.election.rank = rank;
            let text = format!("Replica rank updated to #{rank}, added {added_ms} milliseconds of delay.");
            self.log(Level::Warning, text);
        }
    }

    fn ask_for_votes(&mut self, primary: NodeKey) {
        self.current_epoch += 1;
        self.election.epoch = Some(self.current_epoch);
        self.election.voters.clear();
        (self.election.asked_ms, self.election.has_rival) = (self.now, false);
        self.log(Level::Warning, format!("Starting a failover election for epoch {}.", self.current_epoch));
        let failed = self.topology.get(primary);
        if failed.has_failed() {
            // Primaries that do not know of the failure would refuse to vote. FAIL precedes the request on the same link.
            self.tell_failure(failed.id);
        }
        let head = Head { is_forced: self.manual.ends_ms != 0 || self.is_leaderless(), ..self.head() };
        self.broadcast(Kind::VoteRequest, head, Body::Nothing);
        self.changed();
    }

    /// Repeats the request of a manual failover on a new link. A replica that has just started gets the order to take over before
    /// it is connected to the voters, and the next election would come after the manual failover has timed out.
    pub(super) fn ask_late_voter(&mut self, connection: ClientId) {
        if self.manual.can_start && self.election.epoch == Some(self.current_epoch) {
            let request =
                Packet { kind: Some(Kind::VoteRequest), head: Head { is_forced: true, ..self.head() }, body: Body::Nothing };
            self.send_bytes(connection, Kind::VoteRequest, request.write());
        }
    }

    pub(super) fn take_vote(&mut self, sender: NodeKey, head: &Head) {
        let voter = self.topology.get(sender);
        if voter.is_voter() && self.election.epoch.is_some_and(|epoch| head.current_epoch >= epoch) {
            self.election.voters.insert(voter.id);
        }
    }

    /// A replica asks for this node's vote.
    pub(super) fn answer_vote_request(&mut self, candidate: NodeKey, head: &Head) {
        let own = self.topology.own();
        let is_sibling = own.primary == self.topology.get(candidate).primary;
        self.election.has_rival |= !is_sibling && self.election.epoch.is_some_and(|epoch| head.current_epoch >= epoch);
        if !own.is_voter() {
            return;
        }
        let (id, name) = (self.topology.get(candidate).id, self.topology.get(candidate).label());
        match self.objection(candidate, head) {
            Some(why) => {
                self.log(Level::Warning, format!("Failover auth denied to {name}: {why}"));
                // A primary that has failed cannot tell its last epoch itself.
                if let Some(((_, owner), link)) = self.newer_owner(candidate, head).zip(self.topology.get(candidate).link) {
                    self.send_update(link, owner);
                }
            }
            None => {
                self.last_vote_epoch = self.current_epoch;
                if let Some(primary) = self.topology.get(candidate).primary {
                    let node = self.topology.get_mut(primary);
                    (node.voted_ms, node.voted_for) = (self.now, Some(id));
                }
                self.changed();
                self.log(Level::Warning, format!("Failover auth granted to {name} for epoch {}", self.current_epoch));
                if let Some(link) = self.topology.get(candidate).link {
                    self.send(link, Kind::Vote, Body::Nothing);
                }
            }
        }
    }

    fn objection(&self, candidate: NodeKey, head: &Head) -> Option<String> {
        let epoch = self.current_epoch;
        if head.current_epoch < epoch {
            return Some(format!("reqEpoch ({}) < curEpoch({epoch})", head.current_epoch));
        }
        if self.last_vote_epoch == epoch {
            return Some(format!("already voted for epoch {epoch}"));
        }
        let node = self.topology.get(candidate);
        if node.is_primary() {
            return Some("it is a master node".to_owned());
        }
        let Some(primary) = node.primary.map(|primary| self.topology.get(primary)) else {
            return Some("I don't know its master".to_owned());
        };
        if (primary.is_member || (primary.id == self.own_id() && self.is_in_group())) && !head.is_of_member {
            return Some("it is no member (replication-commit majority)".to_owned());
        }
        if !primary.has_failed() && !head.is_forced {
            return Some("its master is up".to_owned());
        }
        let pause_ms = self.timeout_ms() * VOTE_TIMEOUTS - (self.now - primary.voted_ms);
        if pause_ms > 0 && primary.voted_for != Some(node.id) {
            return Some(format!("can't vote about this master before {pause_ms} milliseconds"));
        }
        let (slot, owner) = self.newer_owner(candidate, head)?;
        Some(format!("slot {} epoch ({}) > reqEpoch ({})", slot.0, self.topology.get(owner).config_epoch, head.config_epoch))
    }

    /// Promotes this replica and takes over all slots of its former primary.
    pub(super) fn replace_primary(&mut self) {
        let own = self.topology.own_key();
        let Some(old) = self.topology.own().primary else { return };
        self.topology.promote(own);
        self.out.push(Output::Follow(None));
        let text = format!("Failover: this node has taken over the slots of {}.", self.topology.get(old).address());
        self.out.push(Output::Event(EventKind::Change, text));
        let slots: Vec<_> = self.topology.get(old).slots.iter().collect();
        slots.into_iter().for_each(|slot| self.topology.assign(slot, Some(own)));
        self.inherit_transits();
        self.changed();
        self.update_health();
        self.broadcast_pong(false);
        self.manual.reset(&mut self.out);
        self.election = Election::default();
    }

    fn tell_hindrance(&mut self, why: Hindrance) {
        let now = self.now;
        let is_told = self.election.told.is_some_and(|(told, at)| told == why && now - at < REASON_PAUSE_MS);
        let failed_ms = self.topology.own().primary.map_or(0, |primary| self.topology.get(primary).failed_ms);
        if !is_told && now - failed_ms >= self.timeout_ms() + REASON_DELAY_MS {
            self.election.told = Some((why, now));
            self.log(Level::Warning, format!("Currently unable to failover: {}", why.text()));
        }
    }
}
