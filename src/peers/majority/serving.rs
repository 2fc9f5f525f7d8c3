//! What clients get from a member: their replies once a majority has confirmed them, or a refusal while there is no majority.

use super::Majority;
use crate::exchange::coordinator::ToCore;
use crate::exchange::durability::Until;
use crate::exchange::peers::{Barrier, Transfer};
use crate::exchange::replication::{NO_MAJORITY, Service, Tenure};
use crate::observe::{events, log};
use crate::peers::context::Context;
use crate::peers::transport::Transport;
use crate::peers::{Asking, Peers};
use kvheap::{Account, budget};
use kvreplication::history::Offset;
use kvreplication::majority::barriers::{Barriers, Watermark};
use kvreplication::majority::group::CHALLENGE_MS;
use kvreplication::majority::member::Phase;
use kvreplication::replicator::Replicator;
use kvshard::ShardId;
use std::collections::VecDeque;
use std::sync::Arc;

/// Clients wait so long for a majority; or so long for one that is online, and busy with a huge command.
const PATIENCE_MS: i64 = 3000;
const BUSY_PATIENCE_MS: i64 = 15_000;
/// After so long without progress new commands wait. They can still be refused, unlike those that have run.
const STALL_MS: i64 = 500;
/// Commands also wait while so many bytes are not committed.
const UNCOMMITTED_BYTES_MAX: u64 = 16 << 20;
/// A primary that finds itself replaced shows no data for so long, as its Sentinels may still name it.
const REPLACED_MS: i64 = 2000;
const UNDECIDED: &[u8] = b"-TRYAGAIN The shard has lost its majority before the change was committed\r\n";

pub(in crate::peers) enum Waiter {
    Core(Barrier),
    /// The reply to a command that has changed the shard's slots.
    Reply(Asking, Vec<u8>),
    /// The keys of a MIGRATE.
    Transfer(Box<Transfer>, Asking),
    /// Shows whether an idle leader has a majority.
    Heartbeat,
}

#[derive(Default)]
pub(super) struct Serving {
    service: Service,
    tenure: Tenure,
    /// The term of the present tenure; `None`: there is none, and replies wait for nothing.
    term: Option<u64>,
    barriers: Barriers<Waiter>,
    /// A barrier of this tenure was passed.
    is_confirmed: bool,
    /// When the majority last got on, or nothing waited for it; and its offset then.
    progress_ms: i64,
    commit: Option<Offset>,
    hides_data_until: i64,
    /// Parts of the stream that are not on this node's disk yet, each with an offset before it.
    undurable: VecDeque<(Offset, Until)>,
    /// The shard's slots, if they are not committed; with the stream's end when they changed.
    new_slots: Option<(Arc<str>, Offset)>,
    slot_changes: u64,
    committed_slot_changes: u64,
    /// REPLICAOF commands, each with whether it is NO ONE, and its deadline.
    orders: Vec<(Asking, bool, i64)>,
}

impl Serving {
    pub(crate) fn is_off(&self) -> bool {
        self.service == Service::Async && self.term.is_none() && self.orders.is_empty()
    }

    pub(crate) fn is_confirmed(&self) -> bool {
        self.is_confirmed
    }

    pub(crate) fn note_replaced(&mut self, now: i64) {
        self.hides_data_until = now + REPLACED_MS;
    }

    pub(crate) fn first_undurable(&mut self) -> Option<Offset> {
        while self.undurable.front().is_some_and(|(_, until)| until.is_over()) {
            self.undurable.pop_front();
        }
        self.undurable.front().map(|(offset, _)| *offset)
    }
}

impl Majority {
    /// Notes commands that go to the others while this node's own disk writes them.
    pub(in crate::peers) fn note_undurable(&mut self, machine: &Replicator, until: Until) {
        if self.is_in_group() && !until.is_over() {
            self.serving.undurable.push_back((machine.endpoint().offset(), until));
        }
    }

    /// Answers REPLICAOF once the node has its role.
    pub(in crate::peers) fn await_role(&mut self, context: &Context, asking: Asking, leads: bool) {
        self.serving.orders.push((asking, leads, context.node.steady_ms() + CHALLENGE_MS));
    }

    pub(in crate::peers) fn serves(&self) -> bool {
        self.serving.is_confirmed
    }

    /// The last round that a majority has answered; `None`: no majority is attached.
    fn agreed_round(&self, machine: &Replicator) -> Option<u64> {
        let status = self.joined()?.status();
        let acks = || machine.endpoint().primary().member_acks().filter(|(ack, _)| ack.term == status.term);
        let round_of = |id| acks().filter(|(ack, _)| ack.id == id).map(|(_, round)| round).max();
        status.roster.agreed(|id| if id == status.id { Some(u64::MAX) } else { round_of(id) })
    }

    /// Returns the waiters that a majority has confirmed, the latest first.
    fn pass_barriers(&mut self, machine: &Replicator, now: i64) -> Vec<Waiter> {
        let Some(offset) = self.joined().and_then(|group| group.member().commit()) else { return Vec::new() };
        let round = self.agreed_round(machine).unwrap_or(0);
        let serving = &mut self.serving;
        let agreed = Watermark { offset, round, slots: serving.committed_slot_changes };
        if serving.commit.replace(offset) < Some(offset) && serving.is_confirmed && serving.new_slots.is_none() {
            serving.progress_ms = now;
        }
        let passed: Vec<Waiter> = std::iter::from_fn(|| serving.barriers.next_passed(agreed)).collect();
        if !passed.is_empty() {
            serving.progress_ms = now;
            if !std::mem::replace(&mut serving.is_confirmed, true) {
                let text = "A majority of the members confirms that this node is the master.";
                log::notice(text);
                events::note(events::Kind::Success, text);
            }
        }
        // A core's last ticket stands for its earlier ones.
        let mut woken = Vec::new();
        let mut released = Vec::new();
        for waiter in passed.into_iter().rev() {
            match &waiter {
                Waiter::Core(barrier) if woken.contains(&barrier.core) => continue,
                Waiter::Core(barrier) => woken.push(barrier.core),
                Waiter::Reply(..) | Waiter::Transfer(..) | Waiter::Heartbeat => {}
            }
            released.push(waiter);
        }
        released
    }

    fn service(&self, context: &Context, machine: &Replicator, now: i64) -> Service {
        let serving = &self.serving;
        let Some(group) = self.group.as_ref().filter(|_| context.config.commits_by_majority() || self.is_in_group()) else {
            return Service::Async;
        };
        if group.primary().is_some() && machine.endpoint().is_replica() {
            return if now < serving.hides_data_until { Service::Refusing } else { Service::Async };
        }
        let is_attached = serving.is_confirmed && self.agreed_round(machine).is_some();
        let patience_ms = if is_attached && group.reaches_quorum() { BUSY_PATIENCE_MS } else { PATIENCE_MS };
        let uncommitted = machine.endpoint().offset().since(serving.commit.unwrap_or_default());
        let has_room = uncommitted <= UNCOMMITTED_BYTES_MAX.min(budget::share(Account::Replication) / 4);
        match now - serving.progress_ms {
            ..STALL_MS if is_attached && has_room => Service::Open(serving.tenure),
            waited_ms if waited_ms < patience_ms => Service::Waiting,
            _ => Service::Refusing,
        }
    }
}

impl<T: Transport> Peers<T> {
    pub(in crate::peers) fn await_majority(&mut self, waiter: Waiter) {
        match self.majority.serving.term {
            Some(_) => self.majority.serving.barriers.add(waiter),
            None => self.release_waiter(waiter),
        }
    }

    /// Call this when all that was fed is in the stream. `has_grown`: some of that has not been sent yet.
    pub(in crate::peers) fn place_barriers(&mut self, has_grown: bool) {
        let serving = &mut self.majority.serving;
        if serving.barriers.has_arrivals() {
            let round = if has_grown { 0 } else { self.machine.begin_round(self.context.now, &mut self.outputs) };
            serving.barriers.place(Watermark { offset: self.machine.endpoint().offset(), round, slots: serving.slot_changes });
            self.perform();
            self.step_group();
        }
    }

    pub(super) fn check_majority(&mut self) {
        if self.majority.serving.barriers.is_empty() {
            self.await_majority(Waiter::Heartbeat);
            self.stream_on();
        }
    }

    /// Call this before the cores learn of a change of the shard's slots. Later replies wait until it is committed.
    pub(in crate::peers) fn note_slots(&mut self) {
        let serving = &mut self.majority.serving;
        let Some((cluster, group)) = self.cluster.as_ref().zip(self.majority.group.as_ref()).filter(|_| serving.term.is_some())
        else {
            return;
        };
        let slots: Arc<str> = cluster.slot_record().into();
        let known =
            serving.new_slots.as_ref().map(|(slots, _)| slots).or(serving.is_confirmed.then_some(&group.status().roster.slots));
        if known != Some(&slots) {
            self.machine.stream_on(self.context.now, &mut self.outputs);
            serving.new_slots = Some((slots, self.machine.endpoint().offset()));
            serving.slot_changes += 1;
            self.perform();
        }
    }

    pub(super) fn serve(&mut self) {
        let now = self.context.node.steady_ms();
        let nominee = self.majority.joined().filter(|group| group.primary().is_none()).map(|group| group.status());
        let term = nominee.filter(|status| status.leads() || status.phase == Phase::Elected).map(|status| status.term);
        if self.majority.serving.term != term {
            self.change_tenure(now, term);
        }
        if term.is_some() && self.majority.store_status(&self.context, self.disk.as_mut(), &self.machine, &self.checkpoints) {
            self.commit_slots();
            self.majority.pass_barriers(&self.machine, now).into_iter().for_each(|waiter| self.release_waiter(waiter));
        }
        let serving = &mut self.majority.serving;
        if serving.service == Service::Async || (serving.is_confirmed && serving.barriers.is_empty()) {
            serving.progress_ms = now;
        }
        let service = self.majority.service(&self.context, &self.machine, now);
        let before = std::mem::replace(&mut self.majority.serving.service, service);
        self.context.node.replication.set_service(service);
        if service == Service::Refusing && before != service && now >= self.majority.serving.hides_data_until {
            let text = "Commands on data are refused: no majority of the members confirms that this node is the master.";
            log::warning(text);
            events::note(events::Kind::Trouble, text);
            self.end_tenure();
            self.majority.serving.term = term;
        }
        self.answer_orders(now);
    }

    fn change_tenure(&mut self, now: i64, term: Option<u64>) {
        if self.majority.is_in_group() || self.context.config.commits_by_majority() {
            self.end_tenure();
        } else {
            self.majority.serving.barriers.take_all().into_iter().for_each(|waiter| self.release_waiter(waiter));
        }
        let serving = &mut self.majority.serving;
        serving.term = term;
        serving.is_confirmed = false;
        serving.new_slots = None;
        if term.is_some() {
            serving.progress_ms = now;
            serving.barriers.add(Waiter::Heartbeat);
            ShardId::all(self.context.node.cores)
                .for_each(|core| self.context.to_cores.tell(core, ToCore::TenureBegins(serving.tenure)));
            self.note_slots();
            self.stream_on();
        }
    }

    /// Gives up all replies that wait.
    pub(super) fn end_tenure(&mut self) {
        let serving = &mut self.majority.serving;
        if serving.term.take().is_none() {
            return;
        }
        if matches!(serving.service, Service::Open(_)) {
            self.context.node.replication.set_service(Service::Waiting);
        }
        ShardId::all(self.context.node.cores)
            .for_each(|core| self.context.to_cores.tell(core, ToCore::TenureEnds(serving.tenure)));
        serving.tenure.0 += 1;
        serving.is_confirmed = false;
        for waiter in serving.barriers.take_all() {
            match waiter {
                Waiter::Reply(asking, _) => self.context.reply(asking, UNDECIDED.into()),
                Waiter::Transfer(transfer, asking) => self.refuse_transfer(*transfer, asking, NO_MAJORITY),
                waiter => self.release_waiter(waiter),
            }
        }
        self.migrations.give_up_all();
        self.perform_for_migrations();
    }

    fn release_waiter(&mut self, waiter: Waiter) {
        match waiter {
            Waiter::Core(Barrier { core, ticket }) => {
                self.context.to_cores.tell(core, ToCore::Committed { ticket, tenure: self.majority.serving.tenure });
            }
            Waiter::Reply(asking, reply) => self.context.reply(asking, reply),
            Waiter::Transfer(transfer, asking) => self.begin_transfer(*transfer, asking),
            Waiter::Heartbeat => {}
        }
    }

    /// The slots go into the roster after the stream before them is committed: a successor that gets a slot has its keys.
    fn commit_slots(&mut self) {
        while let Some(((slots, offset), group)) = self.majority.serving.new_slots.as_ref().zip(self.majority.group.as_mut())
            && group.member().commit() >= Some(*offset)
        {
            group.record_slots(slots);
            if group.status().roster.slots != *slots || !group.member().is_roster_committed() {
                return;
            }
            let serving = &mut self.majority.serving;
            serving.new_slots = None;
            serving.committed_slot_changes = serving.slot_changes;
            self.step_cluster(|cluster, _| cluster.slots_are_committed());
        }
    }

    fn answer_orders(&mut self, now: i64) {
        for (asking, leads, until) in std::mem::take(&mut self.majority.serving.orders) {
            let is_done =
                !self.majority.is_in_group() || if leads { self.majority.serves() } else { self.machine.endpoint().is_replica() };
            if is_done || now >= until {
                self.publish();
                self.context
                    .reply(asking, if is_done { "+OK\r\n".to_owned() } else { format!("-{NO_MAJORITY}\r\n") }.into_bytes());
            } else {
                self.majority.serving.orders.push((asking, leads, until));
            }
        }
    }
}
