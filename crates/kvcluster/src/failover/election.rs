//! A replica takes the place of its primary, if that has failed and a majority of the primaries agrees.
//!
//! ```text
//! the primary has failed ─▶ a delay, longer for replicas that have less of its data ─▶ votes are asked for, in a new epoch ─▶ the primary's slots are its own
//!                                          ▲                                                 │ too few votes in time
//!                                          └─────────────────────────────────────────────────┘
//! ```

use super::Failover;
use crate::bus::Bus;
use crate::node::{Flags, NodeId};
use crate::output::{EventKind, Outbox, Output};
use crate::packet::{Body, Head, Kind, Packet};
use crate::topology::NodeKey;
use crate::transits::Transits;
use crate::view::{Mandate, View};
use kvconfig::values::NoFailover;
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
    /// When to request votes, milliseconds on the steady clock; 0: no election has been scheduled.
    begins_ms: i64,
    /// How many siblings go first.
    rank: usize,
    /// The epoch in which votes were requested; `None` before the request.
    epoch: Option<u64>,
    voters: BTreeSet<NodeId>,
    /// When votes were last asked for, milliseconds on the steady clock.
    asked_ms: i64,
    /// A replica of another primary has requested votes since `asked_ms`, and may have taken some.
    has_rival: bool,
    /// The delay is over, so the members of the shard are to elect this node.
    challenges: bool,
    told: Option<(Hindrance, i64)>,
}

impl Failover {
    pub(crate) fn challenges(&self) -> bool {
        self.election.challenges
    }

    /// `has_sent_end`: the outcome of a migration from this shard is open.
    pub(crate) fn go_on_electing(
        &mut self,
        view: &mut View,
        bus: &mut Bus,
        transits: &mut Transits,
        out: &mut Outbox,
        has_sent_end: bool,
    ) {
        self.election.challenges = false;
        let now = view.now();
        let own = view.topology.own();
        let Some(primary) = own.primary.filter(|_| own.is_replica()) else { return };
        let is_manual = self.is_ordered();
        let failing = view.topology.get(primary);
        let is_lost = failing.has_failed() || view.is_leaderless();
        let may_replace = is_manual || (is_lost && !declines(view));
        if !may_replace || failing.slots.is_empty() {
            self.election.told = None;
            return;
        }
        // The winner of a group fetches what it lacks.
        let needs_data = !is_manual && !view.is_in_group();
        if !view.is_in_group() && (failing.is_member || (view.config().commits_by_majority() && !is_manual)) {
            return self.tell_hindrance(view, out, Hindrance::NoMandate);
        }
        if needs_data && has_old_data(view) {
            return self.tell_hindrance(view, out, Hindrance::OldData);
        }
        if needs_data && view.lacks_data() {
            return self.tell_hindrance(view, out, Hindrance::NoData);
        }
        let votes_ms = votes_ms(view);
        let age_ms = now - self.election.begins_ms;
        if age_ms > votes_ms * 2 {
            self.schedule_election(view, bus, out, primary);
            if self.election.begins_ms == now {
                self.go_on_electing(view, bus, transits, out, has_sent_end);
            }
            return;
        }
        if self.election.epoch.is_none() && needs_data {
            self.wait_for_better_siblings(view, out, primary);
        }
        if now < self.election.begins_ms {
            return self.tell_hindrance(view, out, Hindrance::Delay);
        }
        if age_ms > votes_ms {
            return self.tell_hindrance(view, out, Hindrance::Expired);
        }
        self.election.challenges = view.is_in_group();
        if view.is_in_group() && (view.progress().mandate == Mandate::Lacking || has_sent_end) {
            self.election.begins_ms = now;
            self.election.epoch = None;
            return self.tell_hindrance(view, out, Hindrance::NoMandate);
        }
        match self.election.epoch {
            None if self.manual.needs_no_votes => {
                view.bump_epoch(out);
                self.replace_primary(view, bus, transits, out);
            }
            None => self.ask_for_votes(view, bus, out, primary),
            Some(epoch) if self.election.voters.len() >= view.quorum() => {
                out.log(Level::Warning, "Failover election won: I'm the new master.".to_owned());
                if view.topology.own().config_epoch < epoch {
                    view.topology.own_mut().config_epoch = epoch;
                    out.log(Level::Warning, format!("configEpoch set to {epoch} after successful failover"));
                }
                // This node inherits the vote of its former primary, which may have cast it in this epoch.
                view.note_vote();
                self.replace_primary(view, bus, transits, out);
            }
            // All votes should have arrived. Asking again is faster than waiting for the next election.
            Some(_) if self.lost_to_rival(view, primary) => self.ask_for_votes(view, bus, out, primary),
            Some(_) => self.tell_hindrance(view, out, Hindrance::TooFewVotes),
        }
    }

    fn schedule_election(&mut self, view: &mut View, bus: &mut Bus, out: &mut Outbox, primary: NodeKey) {
        let rank = if self.is_ordered() { 0 } else { rank(view, primary) };
        // Stagger the elections of different shards: primaries vote once per epoch, so they would compete for votes.
        let turn = failed_before(view, primary);
        let is_alone = view.topology.replicas(primary).filter(|(_, node)| !node.has_failed()).count() <= 1;
        // The delay lets the best replica be the first. Without siblings there is nobody to wait for.
        let delay_ms = match is_alone || self.is_ordered() {
            true => 0,
            false if view.is_in_group() => {
                view.topology.replicas(primary).filter(|(_, node)| !node.has_failed() && node.id < view.own_id()).count() as i64
                    * MEMBER_DELAY_MS
            }
            false => DELAY_MS + view.random.below(DRAWN_DELAY_MS) as i64 + rank as i64 * RANK_DELAY_MS,
        } + turn as i64 * TURN_MS;
        let told = self.election.told;
        self.election = Election { begins_ms: view.now() + delay_ms, rank, told, ..Election::default() };
        let offset = view.progress().offset;
        out.log(
            Level::Warning,
            format!("Start of election delayed for {delay_ms} milliseconds (rank #{rank}, offset {offset})."),
        );
        // The siblings compare their offsets with this one.
        bus.broadcast_pong(view, out, true);
    }

    fn lost_to_rival(&self, view: &View, primary: NodeKey) -> bool {
        self.election.has_rival && view.now() - self.election.asked_ms > (1 + failed_before(view, primary)) as i64 * TURN_MS
    }

    fn wait_for_better_siblings(&mut self, view: &View, out: &mut Outbox, primary: NodeKey) {
        let rank = rank(view, primary);
        if rank > self.election.rank {
            let added_ms = (rank - self.election.rank) as i64 * RANK_DELAY_MS;
            self.election.begins_ms += added_ms;
            self.election.rank = rank;
            let text = format!("Replica rank updated to #{rank}, added {added_ms} milliseconds of delay.");
            out.log(Level::Warning, text);
        }
    }

    fn ask_for_votes(&mut self, view: &mut View, bus: &mut Bus, out: &mut Outbox, primary: NodeKey) {
        self.election.epoch = Some(view.next_epoch(out));
        self.election.voters.clear();
        self.election.asked_ms = view.now();
        self.election.has_rival = false;
        out.log(Level::Warning, format!("Starting a failover election for epoch {}.", view.current_epoch()));
        let failed = view.topology.get(primary);
        if failed.has_failed() {
            // Primaries that do not know of the failure would refuse to vote. FAIL precedes the request on the same link.
            bus.tell_failure(view, out, failed.id);
        }
        let head = Head { is_forced: self.is_manual() || view.is_leaderless(), ..bus.head(view) };
        bus.broadcast(view, out, Kind::VoteRequest, head, Body::Nothing);
        view.changed(out);
    }

    /// Repeats the request of a manual failover on a new link. A replica that has just started gets the order to take over before
    /// it is connected to the voters, and the next election would come after the manual failover has timed out.
    pub(crate) fn ask_late_voter(&self, view: &View, bus: &mut Bus, out: &mut Outbox, connection: ClientId) {
        if self.is_ordered() && self.election.epoch == Some(view.current_epoch()) {
            let request =
                Packet { kind: Some(Kind::VoteRequest), head: Head { is_forced: true, ..bus.head(view) }, body: Body::Nothing };
            bus.send_bytes(out, connection, Kind::VoteRequest, request.write());
        }
    }

    pub(crate) fn take_vote(&mut self, view: &View, sender: NodeKey, head: &Head) {
        let voter = view.topology.get(sender);
        if voter.is_voter() && self.election.epoch.is_some_and(|epoch| head.current_epoch >= epoch) {
            self.election.voters.insert(voter.id);
        }
    }

    /// Promotes this replica and takes over all slots of its former primary.
    pub(crate) fn replace_primary(&mut self, view: &mut View, bus: &mut Bus, transits: &mut Transits, out: &mut Outbox) {
        let own = view.topology.own_key();
        let Some(old) = view.topology.own().primary else { return };
        view.topology.promote(own);
        out.push(Output::Follow(None));
        let text = format!("Failover: this node has taken over the slots of {}.", view.topology.get(old).address());
        out.push(Output::Event(EventKind::Change, text));
        let slots: Vec<_> = view.topology.get(old).slots.iter().collect();
        slots.into_iter().for_each(|slot| view.topology.assign(slot, Some(own)));
        transits.inherit(view, out);
        view.changed(out);
        view.update_health(out);
        bus.broadcast_pong(view, out, false);
        self.end_manually(bus, out);
        self.election = Election::default();
    }

    fn tell_hindrance(&mut self, view: &View, out: &mut Outbox, why: Hindrance) {
        let now = view.now();
        let is_told = self.election.told.is_some_and(|(told, at)| told == why && now - at < REASON_PAUSE_MS);
        let failed_ms = view.topology.own().primary.map_or(0, |primary| view.topology.get(primary).failed_ms);
        if !is_told && now - failed_ms >= view.timeout_ms() + REASON_DELAY_MS {
            self.election.told = Some((why, now));
            out.log(Level::Warning, format!("Currently unable to failover: {}", why.text()));
        }
    }

    /// Another replica asks for votes.
    pub(crate) fn note_candidate(&mut self, view: &View, candidate: NodeKey, head: &Head) {
        let own = view.topology.own();
        let is_sibling = own.primary == view.topology.get(candidate).primary;
        self.election.has_rival |= !is_sibling && self.election.epoch.is_some_and(|epoch| head.current_epoch >= epoch);
        // Voters may now be bound to either member. If the two went on deposing each other, each voter would stay with its own.
        if is_sibling && view.progress().mandate == Mandate::Lacking && view.now() - self.election.asked_ms < votes_ms(view) {
            self.election.begins_ms = view.now() + votes_ms(view) + DELAY_MS;
            self.election.epoch = None;
        }
    }

    pub(crate) fn forget_election(&mut self) {
        self.election = Election::default();
    }
}

/// For so long an election may take. No voter stays bound to a candidate for longer.
fn votes_ms(view: &View) -> i64 {
    (view.timeout_ms() * 2).max(VOTES_MIN_MS)
}

/// Whether this replica has not heard its primary for longer than `cluster-replica-validity-factor` allows.
fn has_old_data(view: &View) -> bool {
    let factor = i64::from(view.config().cluster_replica_validity_factor);
    let timeout_ms = view.timeout_ms();
    // Discount the node timeout that it took to detect the primary's failure.
    let age_ms = view.progress().silence_ms - if view.progress().silence_ms > timeout_ms { timeout_ms } else { 0 };
    factor > 0 && age_ms > i64::from(view.config().repl_ping_replica_period) * 1000 + timeout_ms.saturating_mul(factor)
}

/// Whether `cluster-replica-no-failover` keeps this replica from an automatic failover.
fn declines(view: &View) -> bool {
    match view.config().cluster_replica_no_failover {
        NoFailover::Yes => true,
        NoFailover::No => false,
        NoFailover::IfEmpty => view.progress().offset == 0,
    }
}

/// How many replicas of the same primary go first: those with more of its data, and among equals those with smaller ids.
/// Siblings that ask together split the votes, and the next election is four node timeouts later.
fn rank(view: &View, primary: NodeKey) -> usize {
    if view.progress().has_skipped_writes {
        // Behind the worst rank of a sibling, which may still count this node by an earlier offset.
        return view.topology.replicas(primary).count();
    }
    let is_better = |key: NodeKey| {
        let node = view.topology.get(key);
        let stands_back = node.flags.any(Flags::NO_FAILOVER);
        let wins_tie = node.offset == view.progress().offset && node.id < view.own_id() && !node.has_failed();
        key != view.topology.own_key() && !stands_back && (node.offset > view.progress().offset || wins_tie)
    };
    view.topology.replicas(primary).filter(|(key, _)| is_better(*key)).count()
}

/// Number of failed primaries with slots whose ids sort before that of `primary`.
fn failed_before(view: &View, primary: NodeKey) -> usize {
    let others = view.topology.iter().take_while(|(key, _)| *key != primary);
    others.filter(|(_, node)| node.has_failed() && !node.slots.is_empty()).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config_file;
    use crate::view::Progress;

    /// A member whose primary has failed hears its sibling ask for votes. Returns the milliseconds until it challenges that one.
    fn pause_after_a_sibling_has_asked(earlier_mandate: Mandate) -> i64 {
        let [own, sibling, failed] = [0, 1, 2].map(|number| format!("{number:040}"));
        let file = [
            format!("{own} 10.0.0.1:1 myself,slave {failed} 0 0 1 connected"),
            format!("{sibling} 10.0.0.2:1 slave {failed} 0 0 1 connected"),
            format!("{failed} 10.0.0.3:1 master,fail - 0 0 1 connected 0"),
        ];
        let now = 1_000_000;
        let out = &mut Outbox::default();
        let bus = &mut Bus::default();
        let view = &mut View::new(out, now, 1, Default::default(), config_file::read(now, &file.join("\n")).unwrap());
        let sibling = view.topology.others()[0];
        let mut failover = Failover::default();
        for mandate in [earlier_mandate, Mandate::Lacking] {
            view.set_progress(out, Progress { mandate, ..Progress::default() });
            failover.go_on_electing(view, bus, &mut Transits::default(), out, false);
        }
        failover.note_candidate(view, sibling, &bus.head(view));
        let pause_ms = (0..100_000).step_by(100).find(|ms| {
            view.set_time(now + ms);
            failover.go_on_electing(view, bus, &mut Transits::default(), out, false);
            failover.challenges()
        });
        pause_ms.expect("it never challenges")
    }

    #[test]
    fn a_deposed_candidate_waits_until_no_voter_is_bound() {
        assert_eq!(pause_after_a_sibling_has_asked(Mandate::Held), 30_500);
        assert_eq!(pause_after_a_sibling_has_asked(Mandate::Lacking), 0);
    }
}
