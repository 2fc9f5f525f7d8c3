//! A failover: the Sentinel that is elected promotes a replica, has the others follow it, and tells the other Sentinels.
//!
//! ```text
//! none ─▶ wait_start ─▶ select_slave ─▶ send_slaveof_noone ─▶ wait_promotion ─▶ reconf_slaves ─▶ update_config ─▶ none
//!   ▲      (election)                                                │            (the new primary counts from here on)
//!   └──────────────────────── abort ◀────────────────────────────────┘
//! ```
//!
//! States, events and their order match redis-sentinel. redis-sentinel changes state on its timer, whereas this implementation
//! advances as soon as it can. It also requests INFO from the replicas when a failover starts and waits for the replies, so that
//! it compares their current offsets.

use super::address::Address;
use super::choice::{Candidate, PING_PERIODS};
use super::context::Context;
use super::election::DESYNC_MS;
use super::group::{Group, Reconfiguration, Replica};
use super::instance::{Instance, Member};
use super::link::Question;
use super::{Name, Output};
use kvmachine::Level;

/// Interval of the log warning that a primary is down and no replica can replace it, milliseconds.
const ALARM_PERIOD_MS: i64 = 60_000;
/// Maximum random delay before retrying after a split vote, milliseconds.
const AGAIN_MS: u64 = 400;
/// How long to wait for the replicas' INFO replies before selecting one, milliseconds.
const REPORT_WAIT_MS: i64 = 1000;

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum State {
    #[default]
    None,
    /// This Sentinel asks for votes.
    WaitStart,
    SelectReplica,
    SendReplicaOfNoOne,
    /// REPLICAOF NO ONE was sent; INFO has to show that the replica is a primary.
    WaitPromotion,
    ReconfigureReplicas,
    /// The promoted replica is about to become the group's primary in this Sentinel's configuration.
    UpdateConfig,
}

impl State {
    /// The state's name in SENTINEL MASTER.
    pub(crate) fn name(self) -> &'static str {
        match self {
            State::None => "none",
            State::WaitStart => "wait_start",
            State::SelectReplica => "select_slave",
            State::SendReplicaOfNoOne => "send_slaveof_noone",
            State::WaitPromotion => "wait_promotion",
            State::ReconfigureReplicas => "reconf_slaves",
            State::UpdateConfig => "update_config",
        }
    }
}

/// All times are milliseconds on the steady clock.
#[derive(Default)]
pub(crate) struct Failover {
    pub state: State,
    /// When `state` was entered.
    pub since_ms: i64,
    /// The epoch in which this Sentinel runs for leader.
    pub epoch: u64,
    /// When the last attempt began, of this Sentinel or of one that it has voted for. The next may not begin before twice the `failover-timeout` is
    /// over. 0: there was none.
    pub began_ms: i64,
    /// When the next attempt may begin after a split vote; `None`: see `began_ms`.
    pub again_ms: Option<i64>,
    /// The `began_ms` for which the delay until the next attempt was last logged.
    logged_ms: i64,
    /// When the replicas were asked for INFO.
    asked_ms: i64,
    /// When the log last said that no replica can be promoted.
    alarmed_ms: i64,
    /// The replica that is to be the primary.
    pub promoted: Option<Name>,
    /// Requested by SENTINEL FAILOVER: needs no votes, and the primary may be up.
    pub is_forced: bool,
    /// Requested by SENTINEL FAILOVER … COORDINATED: needs votes, and the primary hands over by itself.
    pub is_coordinated: bool,
    /// The nodes of a coordinated failover that have changed their roles, but have not confirmed that their clients are gone.
    pub unreleased: Vec<Member>,
}

impl Failover {
    fn enter(&mut self, state: State, now: i64) {
        use State::*;
        let is_next = match state {
            // Replicas that follow a promoted one must not be left to the old primary.
            None => !matches!(self.state, ReconfigureReplicas | UpdateConfig),
            WaitStart => self.state == None,
            SelectReplica => self.state == WaitStart,
            SendReplicaOfNoOne => self.state == SelectReplica && self.promoted.is_some(),
            WaitPromotion => self.state == SendReplicaOfNoOne,
            ReconfigureReplicas => self.state == WaitPromotion,
            UpdateConfig => self.state == ReconfigureReplicas,
        };
        assert!(is_next, "a failover does not go from {:?} to {state:?}", self.state);
        (self.state, self.since_ms) = (state, now);
    }
}

impl Group {
    /// The replica that is to be the primary, or already is.
    pub(crate) fn promoted(&self) -> Option<&Instance> {
        let name = self.failover.promoted.as_ref()?;
        self.replicas.get(name).map(|replica| &replica.instance)
    }

    fn promoted_member(&self) -> Option<Member> {
        self.failover.promoted.clone().map(Member::Replica)
    }

    /// Updates the objectively down state, then starts or advances a failover as far as possible.
    pub(crate) fn conclude(&mut self, context: &mut Context) {
        self.look_whether_agreed(context);
        if self.may_begin(context) {
            self.begin_failover(context);
        }
        let mut last = State::None;
        while self.failover.state != last {
            last = self.failover.state;
            self.go_on(context);
        }
        self.alarm(context);
        self.ask_others(false, context);
    }

    /// The primary is down, and no replica may be promoted: clients are still given its address.
    pub(crate) fn lacks_successor(&self, context: &Context) -> bool {
        // Wait until the replicas have been polled since the primary went down.
        let is_known = self.down.is_down && context.now - self.down.since_ms > context.timing.ping_period * PING_PERIODS;
        is_known && self.failover.state == State::None && self.best_replica(context).is_none()
    }

    fn alarm(&mut self, context: &mut Context) {
        let is_due = context.now - self.failover.alarmed_ms >= ALARM_PERIOD_MS;
        if is_due && self.lacks_successor(context) {
            self.failover.alarmed_ms = context.now;
            let line = format!("{} is down, and no replica can take its place. Clients are still given its address.", self.name);
            context.log(Level::Warning, line);
        }
    }

    fn may_begin(&mut self, context: &mut Context) -> bool {
        if !self.down.is_down || self.failover.state != State::None {
            return false;
        }
        if let Some(again_ms) = self.failover.again_ms {
            return context.now >= again_ms;
        }
        let next_ms = self.failover.began_ms + self.options.failover_timeout_ms * 2;
        if context.now < next_ms && self.failover.logged_ms != self.failover.began_ms {
            self.failover.logged_ms = self.failover.began_ms;
            context.out.push(Output::LogDelay { until_ms: next_ms });
        }
        context.now >= next_ms
    }

    /// Starts a failover: requests votes from the other Sentinels and INFO from the replicas.
    pub(crate) fn begin_failover(&mut self, context: &mut Context) {
        let now = context.now;
        context.epoch += 1;
        self.failover.enter(State::WaitStart, now);
        (self.failover.epoch, self.failover.again_ms) = (context.epoch, None);
        self.failover.asked_ms = now;
        self.plain_event(Level::Warning, "+new-epoch", context.epoch.to_string(), context);
        self.event(Level::Warning, "+try-failover", &Member::Primary, "", context);
        self.failover.began_ms = now + context.random.below(DESYNC_MS) as i64;
        for member in self.replicas.keys().cloned().map(Member::Replica).collect::<Vec<_>>() {
            self.ask(&member, &[b"INFO"], Question::Info, context);
        }
        self.ask_others(true, context);
    }

    fn go_on(&mut self, context: &mut Context) {
        match self.failover.state {
            State::None => {}
            State::WaitStart => self.wait_for_election(context),
            State::SelectReplica => self.select_replica(context),
            State::SendReplicaOfNoOne => self.promote(context),
            State::WaitPromotion if self.failover.is_coordinated => self.watch_handover(context),
            State::WaitPromotion => self.abort_if_late(context),
            State::ReconfigureReplicas => self.reconfigure_replicas(context),
            State::UpdateConfig => self.switch_to_promoted(context),
        }
    }

    fn wait_for_election(&mut self, context: &mut Context) {
        let is_leader = self.is_leader(self.failover.epoch, context);
        if !is_leader && !self.failover.is_forced {
            if self.is_vote_split(self.failover.epoch) {
                self.abort("-failover-abort-not-elected", context);
                self.failover.again_ms = Some(context.now + context.random.below(AGAIN_MS) as i64);
                return;
            }
            let timeout_ms = context.timing.election_timeout.min(self.options.failover_timeout_ms);
            if context.now - self.failover.began_ms > timeout_ms {
                self.abort("-failover-abort-not-elected", context);
            }
            return;
        }
        self.event(Level::Warning, "+elected-leader", &Member::Primary, "", context);
        if context.crashes.after_election {
            context.out.push(Output::Crash);
        }
        assert!(self.failover.epoch <= context.epoch, "a failover's epoch is one that this Sentinel has stored");
        self.failover.enter(State::SelectReplica, context.now);
        self.event(Level::Warning, "+failover-state-select-slave", &Member::Primary, "", context);
    }

    fn select_replica(&mut self, context: &mut Context) {
        let is_asked = |replica: &Replica| {
            let Instance { link, down, report, .. } = &replica.instance;
            !down.is_down && !context.links.of(*link).is_disconnected && report.at_ms < self.failover.asked_ms
        };
        let has_time = context.now - self.failover.since_ms < REPORT_WAIT_MS;
        if has_time && self.replicas.values().any(is_asked) {
            return;
        }
        let Some(name) = self.best_replica(context) else {
            return self.abort("-failover-abort-no-good-slave", context);
        };
        let member = Member::Replica(name.clone());
        self.event(Level::Warning, "+selected-slave", &member, "", context);
        self.failover.promoted = Some(name);
        self.failover.enter(State::SendReplicaOfNoOne, context.now);
        self.event(Level::Notice, "+failover-state-send-slaveof-noone", &member, "", context);
    }

    /// The replica to promote; `None`: there is none that may be.
    pub(crate) fn best_replica(&self, context: &Context) -> Option<Name> {
        let candidates = self.replicas.values().filter_map(|replica| Candidate::of(replica, self, context));
        candidates.min().map(|best| best.name().clone())
    }

    fn promote(&mut self, context: &mut Context) {
        let Some(member) = self.promoted_member() else { return };
        let is_sent = match self.failover.is_coordinated {
            true => self.order_handover(context),
            false => self.send_replica_of(&member, None, context),
        };
        if !is_sent {
            return self.abort_if_late(context);
        }
        self.event(Level::Notice, "+failover-state-wait-promotion", &member, "", context);
        self.failover.enter(State::WaitPromotion, context.now);
    }

    fn abort_if_late(&mut self, context: &mut Context) {
        if context.now - self.failover.since_ms > self.options.failover_timeout_ms {
            self.abort("-failover-abort-slave-timeout", context);
        }
    }

    /// Aborts the failover. Not allowed once the replica's promotion has been confirmed.
    pub(crate) fn abort(&mut self, event: &'static str, context: &mut Context) {
        self.event(Level::Warning, event, &Member::Primary, "", context);
        self.failover.enter(State::None, context.now);
        (self.failover.promoted, self.failover.is_forced, self.failover.is_coordinated) = (None, false, false);
    }

    /// INFO shows that the promoted replica is a primary.
    pub(crate) fn promotion_seen(&mut self, member: &Member, context: &mut Context) {
        if self.failover.state != State::WaitPromotion {
            return;
        }
        // The other Sentinels adopt the configuration with the higher epoch.
        self.config_epoch = self.failover.epoch;
        self.failover.enter(State::ReconfigureReplicas, context.now);
        context.save();
        self.event(Level::Warning, "+promoted-slave", member, "", context);
        if context.crashes.after_promotion {
            context.out.push(Output::Crash);
        }
        self.event(Level::Warning, "+failover-state-reconf-slaves", &Member::Primary, "", context);
        if let Some(new) = self.promoted().map(|new| new.address.clone()) {
            self.call_reconfiguration_script("leader", &self.primary.address.clone(), &new, context);
        }
        if self.failover.is_coordinated {
            self.failover.unreleased = vec![Member::Primary, member.clone()];
        }
        self.greet_all(context);
    }

    /// Runs the script that tells clients of the new primary.
    pub(crate) fn call_reconfiguration_script(&self, role: &str, from: &Address, to: &Address, context: &mut Context) {
        let path = &self.options.client_reconfig_script;
        if path.is_empty() {
            return;
        }
        let by_name = context.options.announce_hostnames;
        let (from_port, to_port) = (from.port.to_string(), to.port.to_string());
        let words = [path, &*self.name, role, "start", from.shown(by_name), &from_port, to.shown(by_name), &to_port];
        context.scripts.add(words.map(str::to_owned).to_vec());
    }

    // ---- the other replicas ----

    fn reconfigure_replicas(&mut self, context: &mut Context) {
        let Some(new) = self.promoted().map(|new| new.address.clone()) else { return };
        self.release_clients(context);
        let is_moving = |replica: &&Replica| matches!(replica.step, Reconfiguration::Sent(_) | Reconfiguration::InProgress);
        let mut moving = self.replicas.values().filter(is_moving).count() as i64;
        for name in self.replicas.keys().cloned().collect::<Vec<_>>() {
            if moving >= self.options.parallel_syncs {
                break;
            }
            if self.failover.promoted.as_ref() != Some(&name) && self.reconfigure(&name, &new, context) {
                moving += 1;
            }
        }
        self.end_failover(&new, context);
    }

    /// Tells a replica to follow the new primary, unless it was already told or is unreachable. A replica that times out is
    /// corrected later.
    fn reconfigure(&mut self, name: &Name, new: &Address, context: &mut Context) -> bool {
        let (now, patience_ms) = (context.now, context.timing.slave_reconf_timeout);
        let Some(step) = self.replicas.get(name).map(|replica| replica.step) else { return false };
        let member = Member::Replica(name.clone());
        match step {
            Reconfiguration::Sent(at_ms) if now - at_ms > patience_ms => {
                self.set_step(name, Reconfiguration::Done);
                self.event(Level::Notice, "-slave-reconf-sent-timeout", &member, "", context);
                false
            }
            Reconfiguration::Waiting if self.send_replica_of(&member, Some(new), context) => {
                self.set_step(name, Reconfiguration::Sent(now));
                self.event(Level::Notice, "+slave-reconf-sent", &member, "", context);
                true
            }
            _ => false,
        }
    }

    fn set_step(&mut self, name: &str, step: Reconfiguration) {
        if let Some(replica) = self.replicas.get_mut(name) {
            replica.step = step;
        }
    }

    /// Advances a replica's reconfiguration step according to its latest INFO.
    pub(crate) fn replica_has_moved(
        &mut self,
        member: &Member,
        name: &str,
        follows_new: bool,
        is_link_up: bool,
        context: &mut Context,
    ) {
        let is_sent = self.replicas.get(name).is_some_and(|replica| matches!(replica.step, Reconfiguration::Sent(_)));
        if is_sent && !follows_new {
            return;
        }
        if is_sent {
            self.set_step(name, Reconfiguration::InProgress);
            self.event(Level::Notice, "+slave-reconf-inprog", member, "", context);
        }
        if is_link_up {
            self.set_step(name, Reconfiguration::Done);
            self.event(Level::Notice, "+slave-reconf-done", member, "", context);
        }
    }

    /// Ends the failover once all reachable replicas follow the new primary, or on timeout.
    fn end_failover(&mut self, new: &Address, context: &mut Context) {
        if self.promoted().is_none_or(|promoted| promoted.down.is_down) {
            return;
        }
        let promoted = self.failover.promoted.clone();
        let is_left = |(name, replica): &(&Name, &Replica)| {
            promoted.as_ref() != Some(*name) && replica.step != Reconfiguration::Done && !replica.instance.down.is_down
        };
        let left: Vec<Name> = self.replicas.iter().filter(is_left).map(|(name, _)| name.clone()).collect();
        let is_late = context.now - self.failover.since_ms > self.options.failover_timeout_ms;
        let is_done = left.is_empty() && self.failover.unreleased.is_empty();
        if !is_done && !is_late {
            return;
        }
        if is_late {
            self.event(Level::Warning, "+failover-end-for-timeout", &Member::Primary, "", context);
        }
        self.event(Level::Warning, "+failover-end", &Member::Primary, "", context);
        self.failover.enter(State::UpdateConfig, context.now);
        for name in left {
            let member = Member::Replica(name.clone());
            let is_told = self.replicas.get(&name).is_none_or(|replica| replica.step != Reconfiguration::Waiting);
            if !is_told && self.send_replica_of(&member, Some(new), context) {
                self.event(Level::Notice, "+slave-reconf-sent-be", &member, "", context);
            }
        }
    }

    fn switch_to_promoted(&mut self, context: &mut Context) {
        let new = self.promoted().map_or_else(|| self.primary.address.clone(), |promoted| promoted.address.clone());
        self.announce_switch(&new, context);
        self.switch_to(new, context);
    }

    pub(crate) fn announce_switch(&self, new: &Address, context: &mut Context) {
        let (by_name, old) = (context.options.announce_hostnames, &self.primary.address);
        let text = format!("{} {} {} {} {}", self.name, old.shown(by_name), old.port, new.shown(by_name), new.port);
        self.plain_event(Level::Warning, "+switch-master", text, context);
    }

    // ---- orders ----

    /// Tells an instance to follow `primary` (`None`: to become a primary), rewrite its configuration, and disconnect its clients
    /// so that they look up the primary again. Returns false if the instance is disconnected.
    pub(crate) fn send_replica_of(&mut self, member: &Member, primary: Option<&Address>, context: &mut Context) -> bool {
        let by_name = context.options.announce_hostnames;
        let (host, port) = match primary {
            Some(address) => (address.shown(by_name).to_owned(), address.port.to_string()),
            None => ("NO".to_owned(), "ONE".to_owned()),
        };
        if self.instance(member).is_some_and(|instance| instance.report.is_failing_over == Some(true)) {
            // A node refuses REPLICAOF during a FAILOVER, which never ends if its target has become unreachable.
            self.ask(member, &[b"FAILOVER", b"ABORT"], Question::Order, context);
        }
        let commands: [&[&[u8]]; 4] = [
            &[b"SLAVEOF", host.as_bytes(), port.as_bytes()],
            &[b"CONFIG", b"REWRITE"],
            &[b"CLIENT", b"KILL", b"TYPE", b"normal"],
            &[b"CLIENT", b"KILL", b"TYPE", b"pubsub"],
        ];
        let is_sent = self.transact(member, &commands, Question::Order, context);
        // Request INFO to see the effect immediately.
        is_sent && self.ask(member, &[b"INFO"], Question::Info, context)
    }

    /// Sends commands in MULTI and EXEC; `question` stands for the reply to EXEC. Returns false if the instance is disconnected.
    pub(crate) fn transact(&self, member: &Member, commands: &[&[&[u8]]], question: Question, context: &mut Context) -> bool {
        self.instance(member).is_some_and(|instance| !context.links.of(instance.link).is_disconnected)
            && self.ask(member, &[b"MULTI"], Question::Order, context)
            && commands.iter().all(|words| self.ask(member, words, Question::Order, context))
            && self.ask(member, &[b"EXEC"], question, context)
    }
}
