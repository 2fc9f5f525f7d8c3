//! A node's part in `replication-commit majority`, as one state machine.
//!
//! The caller reports events, calls [`Consensus::step`], makes [`Consensus::service`] and [`Consensus::lease_until_ms`] known to
//! the cores, and only then carries out the [`Output`]s. The machine never calls back. Time is in milliseconds of a steady clock.
//!
//! Only a leader's shards act as a primary's. Every other member is a replica, whatever `replicaof` says.

use super::group::{Group, Local, NO_SHARD};
use super::lease::{Lease, agreed_round};
use super::member::{Ack, Phase, Status};
use super::progress::{self, Tracker};
use super::saved::{Retention, Saved};
use super::service::{Hiding, Patience, Service};
use super::storage::{Data, Storage, Write};
use super::tenure::{self, Tenure, Tenures};
use super::wire::Message;
use crate::history::Offset;
use crate::link::Trust;
use crate::replicator::Replicator;
use kvmachine::Address;
use std::collections::VecDeque;
use std::sync::Arc;

/// The pause after a write of `majority.conf` or `majority.progress` has failed.
const RETRY_MS: i64 = 1000;

/// The configuration and state of the node, as input to [`Consensus::step`].
#[derive(Clone, Copy)]
pub struct Facts {
    /// `replication-members`; `None`: `replication-commit` is `async`.
    pub size: Option<usize>,
    /// `replication-reads lease`.
    pub has_leases: bool,
    pub data: Data,
    /// The node refuses writes because of its disk.
    pub has_disk_error: bool,
    /// See [`Local`].
    pub may_stand: bool,
    pub challenges: bool,
    /// The node is a cluster's primary without slots.
    pub is_slotless: bool,
    /// Commands wait while the uncommitted part of the stream is longer than this.
    pub uncommitted_bytes_max: u64,
}

/// An action for the caller, which must carry out the outputs in their order. `W` is the caller's token for replies that wait for
/// a majority.
pub enum Output<W> {
    /// Change `majority.conf`, and call [`Consensus::stored`] at once.
    Store(Write),
    /// Change `majority.progress`, and call [`Consensus::progress_stored`] at once.
    StoreProgress(progress::Write),
    /// See [`link::Input`](crate::link::Input).
    Vouch(Ack),
    Trust(Trust),
    /// Follow this node, or become a primary.
    ChangeRole(Option<Address>),
    /// Set the directive `replicaof`.
    Remember(Option<Address>),
    /// The group has ended. Remove `majority.conf`, and take the role that the node was told.
    Leave,
    /// The node is elected: give the cluster the shard's slots.
    TakeMandate(Arc<str>),
    /// The roster with the shard's new slots is committed.
    SlotsCommitted,
    /// Commands that are under way belong to this tenure. Report the slots, and place the barriers.
    TenureBegins(Tenure),
    /// Close the clients that wait for replies of this tenure, and give up these waiters.
    TenureEnds(Tenure, Vec<W>),
    /// Send the replies that these waiters have held back in this tenure.
    Release(Tenure, Vec<W>),
    /// Another member leads, so subscribers have to look for the primary again.
    CloseSubscribers,
    /// For the log: the node's new term or phase.
    Phase(u64, Phase),
    /// For the log: another member knows that this one's directory was set back.
    SetBack,
    /// For the log: a majority has confirmed the tenure.
    Confirmed,
    /// For the log: commands on data are refused from now on.
    Refuses,
}

pub struct Consensus<W> {
    /// `None`: the mode is off.
    group: Option<Group>,
    storage: Storage,
    /// When to try writing `majority.conf` again; `None`: the last write has succeeded.
    retry_ms: Option<i64>,
    /// Likewise for `majority.progress`.
    progress_retry_ms: Option<i64>,
    tenures: Tenures<W>,
    lease: Lease,
    lease_until_ms: Option<i64>,
    is_renewal_due: bool,
    service: Service,
    patience: Patience,
    hiding: Hiding,
    /// At the last step the group, not `replicaof`, decided the node's role.
    is_in_charge: bool,
    /// The present value of `replicaof`.
    remembered: Option<Address>,
    /// The term and phase that the log last named.
    logged: Option<(u64, Phase)>,
    /// The last term for which [`Output::TakeMandate`] was emitted; 0: none.
    briefed: u64,
    outputs: VecDeque<Output<W>>,
}

impl<W> Default for Consensus<W> {
    fn default() -> Self {
        Consensus {
            group: None,
            storage: Storage::default(),
            retry_ms: None,
            progress_retry_ms: None,
            tenures: Tenures::default(),
            lease: Lease::default(),
            lease_until_ms: None,
            is_renewal_due: false,
            service: Service::Async,
            patience: Patience::default(),
            hiding: Hiding::default(),
            is_in_charge: false,
            remembered: None,
            logged: None,
            briefed: 0,
            outputs: VecDeque::new(),
        }
    }
}

impl<W> Consensus<W> {
    // ---- the state ----

    /// `None`: the mode is off.
    pub fn group(&self) -> Option<&Group> {
        self.group.as_ref()
    }

    /// The node's group. `None`: the mode is off, or the group has not formed yet.
    pub fn joined(&self) -> Option<&Group> {
        self.group.as_ref().filter(|group| group.status().has_group())
    }

    /// Whether a step would do nothing.
    pub fn is_off(&self) -> bool {
        self.group.is_none() && self.service == Service::Async && self.outputs.is_empty()
    }

    pub fn service(&self) -> Service {
        self.service
    }

    /// The end of the leader's lease; `None`: it has none. Until that time, replies of the open tenure need no barrier if they
    /// show only what is committed.
    pub fn lease_until_ms(&self) -> Option<i64> {
        self.lease_until_ms
    }

    /// Whether a majority confirms that this node leads.
    pub fn serves(&self) -> bool {
        self.tenures.is_confirmed()
    }

    /// Whether the node is a voter on which the group can rely, so that another member may be stopped.
    pub fn is_ready(&self) -> bool {
        self.joined().is_some_and(|group| group.is_ready(self.hiding.is_on()))
    }

    /// Whether the node is elected, and the cluster has the shard's slots.
    pub fn has_mandate(&self) -> bool {
        self.joined().is_some_and(|group| tenure::term_of(group.status()) == Some(self.briefed))
    }

    /// The group, if its status may be sent to others.
    pub fn speaking(&self) -> Option<&Group> {
        self.group.as_ref().filter(|group| !group.status().has_group() || self.storage.covers(group.status()))
    }

    /// The contents of `majority.conf`, for [`Write::Whole`].
    pub fn saved(&self, files: String) -> Option<Saved> {
        let group = self.joined()?;
        Some(Saved {
            retention: self.storage.retention().clone(),
            files,
            shard: group.shard().to_owned(),
            status: group.status().clone(),
        })
    }

    pub fn next_output(&mut self) -> Option<Output<W>> {
        self.outputs.pop_front()
    }

    // ---- inputs ----

    /// Turns the mode on. `is_start`: the process has just begun, and may have been the primary.
    pub fn begin(&mut self, group: Group, is_start: bool) {
        assert!(self.group.is_none(), "a node is in one group");
        self.hiding = Hiding::default();
        if is_start && group.shard() == NO_SHARD {
            self.hiding.begin();
        }
        self.remembered = group.primary().cloned();
        self.group = Some(group);
    }

    /// Goes on as the member that `file` describes. `resumed`: the result of [`Saved::resume`] for that file. See also
    /// [`Group::restarted`].
    pub fn rejoin(&mut self, now: i64, file: &Saved, resumed: Saved, primary: Option<Address>, tracker: Tracker, seed: u64) {
        self.storage = Storage::resume(file, &resumed);
        let has_followed = resumed.retention != Retention::None && file.status.vote != Some(file.status.id);
        self.begin(Group::restarted(now, resumed.status, resumed.shard, primary, tracker, seed), !has_followed);
        self.is_in_charge = true;
    }

    /// Ends the node's membership. True if the caller has to do at once what [`Output::Leave`] says.
    pub fn leave(&mut self) -> bool {
        self.end_tenure();
        self.group = None;
        self.outputs.retain(|output| matches!(output, Output::TenureEnds(..) | Output::Release(..)));
        self.release_role()
    }

    /// Names the primary to follow, after REPLICAOF or a decision of the cluster; `None` nominates this node. The caller sets the
    /// directive.
    pub fn designate(&mut self, now: i64, primary: Option<Address>) {
        if let Some(group) = &mut self.group {
            self.remembered = primary.clone();
            group.designate(now, primary);
        }
    }

    /// See [`Group::hear`].
    pub fn hear(&mut self, now: i64, message: Message, dialed: Option<&Address>) -> Result<(), &'static str> {
        self.group.as_mut().map_or(Ok(()), |group| group.hear(now, message, dialed))
    }

    pub fn set_address(&mut self, address: Address) {
        if let Some(group) = &mut self.group {
            group.set_address(address);
        }
    }

    /// Reports that a connection to this address was refused.
    pub fn note_refused(&mut self, address: &Address) {
        if let Some(group) = &mut self.group {
            group.note_refused(address);
        }
    }

    /// See [`Group::recover`].
    pub fn recover(&mut self, now: i64, address: Address) -> Result<String, String> {
        let group = self.group.as_mut().filter(|group| group.status().has_group());
        group.ok_or("This node is in no group of replication-commit majority")?.recover(now, address)
    }

    /// Reports the outcome of [`Output::Store`]. Returns true if this write has failed and the previous one had not.
    pub fn stored(&mut self, now: i64, is_ok: bool) -> bool {
        if let Some(group) = &self.group {
            self.storage.written(group.status(), is_ok);
        }
        std::mem::replace(&mut self.retry_ms, (!is_ok).then_some(now + RETRY_MS)).is_none() && !is_ok
    }

    /// Reports the outcome of [`Output::StoreProgress`]. Returns true if this write has failed and the previous one had not.
    pub fn progress_stored(&mut self, now: i64, is_ok: bool) -> bool {
        if let Some(group) = self.group.as_mut().filter(|_| is_ok) {
            let is_in_step = group.is_in_step();
            group.tracker_mut().written(is_in_step);
        }
        std::mem::replace(&mut self.progress_retry_ms, (!is_ok).then_some(now + RETRY_MS)).is_none() && !is_ok
    }

    /// Makes the next write replace `majority.conf`. Call this when the names of the data files have changed.
    pub fn outdate_file(&mut self) {
        self.storage.outdate();
    }

    /// The node shuts down with all writes up to `end` in its files. Returns the last change of `majority.conf`.
    pub fn close(&mut self, end: Offset) -> Option<Write> {
        self.storage.close(end);
        self.storage.next_write(self.joined()?.status())
    }

    /// Holds `waiter` until a majority has all commands that were fed to the stream so far. Without a tenure it is released at
    /// once.
    pub fn await_majority(&mut self, waiter: W) {
        match self.tenures.term() {
            Some(_) => self.tenures.add(Some(waiter)),
            None => self.outputs.push_back(Output::Release(self.tenures.current(), vec![waiter])),
        }
    }

    /// Call this several times a second, and then [`Consensus::place_barriers`].
    pub fn tick(&mut self, has_leases: bool) {
        self.is_renewal_due = has_leases && self.tenures.term().is_some();
        if self.tenures.term().is_some() && !self.tenures.has_waiters() {
            self.tenures.add(None);
        }
    }

    /// Sets the offset and round that new barriers wait for. Call this when all fed commands are in the stream, which ends at
    /// `offset`. `has_grown`: some of the stream's bytes have not been sent yet.
    pub fn place_barriers(&mut self, now: i64, offset: Offset, has_grown: bool, begin_round: impl FnOnce() -> u64) {
        let renews = std::mem::take(&mut self.is_renewal_due);
        let round = if renews || (self.tenures.has_arrivals() && !has_grown) { begin_round() } else { 0 };
        if renews {
            self.lease.begin_round(round, now);
        }
        if self.tenures.has_arrivals() {
            self.tenures.place(offset, if has_grown { 0 } else { round });
        }
    }

    /// See [`Tenures::are_new_slots`].
    pub fn are_new_slots(&self, slots: &Arc<str>) -> bool {
        self.group.as_ref().is_some_and(|group| self.tenures.are_new_slots(group.status(), slots))
    }

    /// Call this, and make the lease known, before the cores learn of new slots. `end`: the end of the stream.
    pub fn change_slots(&mut self, slots: Arc<str>, end: Offset) {
        self.tenures.change_slots(slots, end);
        self.lease_until_ms = None;
    }

    /// Call this after every event, when all outputs are carried out.
    pub fn step(&mut self, now: i64, replicator: &Replicator, facts: &Facts) {
        let endpoint = replicator.endpoint();
        let is_astray = |group: &Group| !group.status().leads() && (group.primary().is_none() || !endpoint.link().is_up());
        if facts.size.is_none() && self.joined().is_some_and(is_astray) && self.leave() {
            self.outputs.push_back(Output::Leave);
        }
        let acks: Vec<(Ack, u64)> = endpoint.primary().member_acks().collect();
        self.decide(now, replicator, facts, &acks);
        self.follow_term(now, facts);
        self.pass_barriers(now, &acks);
        self.serve(now, replicator, facts, &acks);
        self.store(now);
        self.assume_role(replicator);
        self.vouch(now, replicator, facts);
    }

    // ---- the parts of a step ----

    fn decide(&mut self, now: i64, replicator: &Replicator, facts: &Facts, acks: &[(Ack, u64)]) {
        let Some(group) = &mut self.group else { return };
        let endpoint = replicator.endpoint();
        for (ack, _) in acks {
            group.take_ack(*ack);
        }
        let Facts { size, data, has_disk_error, may_stand, challenges, .. } = *facts;
        let local = Local {
            size,
            end: data.end,
            kept: data.kept(),
            has_disk_error,
            is_linked: endpoint.link().is_up(),
            is_primary: !endpoint.is_replica() && !replicator.is_changing() && replicator.position().is_some(),
            may_stand,
            challenges,
            successor: endpoint.successor(),
        };
        group.step(now, local);
        if !group.status().has_group() {
            let has_left = self.release_role();
            return self.outputs.extend(has_left.then_some(Output::Leave));
        }
        self.is_in_charge = true;
        self.storage.update(group.member(), &data);
        group.tracker_mut().note_retention(self.storage.retention());
        self.outputs.extend(group.take_setback().then_some(Output::SetBack));
        let Status { term, phase, roster, .. } = group.status();
        if self.logged.replace((*term, *phase)) != Some((*term, *phase)) {
            self.outputs.push_back(Output::Phase(*term, *phase));
        }
        if group.primary() != self.remembered.as_ref() {
            self.remembered = group.primary().cloned();
            self.outputs.push_back(Output::Remember(self.remembered.clone()));
        }
        if tenure::term_of(group.status()).is_some() && std::mem::replace(&mut self.briefed, *term) != *term {
            self.outputs.push_back(Output::TakeMandate(roster.slots.clone()));
        }
    }

    /// Ends the group's control of the node's role. Returns true if the group had that control.
    fn release_role(&mut self) -> bool {
        self.briefed = 0;
        self.storage = Storage::default();
        self.retry_ms = None;
        std::mem::take(&mut self.is_in_charge)
    }

    fn follow_term(&mut self, now: i64, facts: &Facts) {
        let term = self.joined().filter(|group| group.primary().is_none()).and_then(|group| tenure::term_of(group.status()));
        if self.tenures.term() == term {
            return;
        }
        if self.joined().is_some() || facts.size.is_some() {
            self.end_tenure();
        } else {
            self.outputs.push_back(Output::Release(self.tenures.current(), self.tenures.suspend()));
        }
        self.tenures.forget_slots();
        if let Some(term) = term {
            self.tenures.begin(term);
            self.lease = Lease::default();
            self.patience.note_progress(now);
            self.hiding.begin();
            self.outputs.push_back(Output::TenureBegins(self.tenures.current()));
        }
    }

    fn end_tenure(&mut self) {
        if self.tenures.term().is_some() {
            self.lease_until_ms = None;
            if matches!(self.service, Service::Open(_)) {
                self.service = Service::Waiting;
            }
            self.outputs.push_back(Output::TenureEnds(self.tenures.current(), self.tenures.end()));
        }
    }

    fn pass_barriers(&mut self, now: i64, acks: &[(Ack, u64)]) {
        let Some(group) = self.group.as_mut().filter(|_| self.tenures.term().is_some()) else { return };
        if self.tenures.commit_slots(group.member_mut(), &self.storage) {
            self.outputs.push_back(Output::SlotsCommitted);
        }
        let was_confirmed = self.tenures.is_confirmed();
        if self.patience.note_commit(group.member().commit()) && was_confirmed && !self.tenures.has_new_slots() {
            self.patience.note_progress(now);
        }
        if let Some(passed) = self.tenures.pass(group.member(), &self.storage, acks) {
            self.patience.note_progress(now);
            self.outputs.extend((!was_confirmed).then_some(Output::Confirmed));
            self.outputs.push_back(Output::Release(self.tenures.current(), passed));
        }
    }

    fn serve(&mut self, now: i64, replicator: &Replicator, facts: &Facts, acks: &[(Ack, u64)]) {
        let endpoint = replicator.endpoint();
        self.lease_until_ms = None;
        if matches!(self.service, Service::Async | Service::Slotless) || (self.serves() && !self.tenures.has_waiters()) {
            self.patience.note_progress(now);
        }
        let Some(group) = self.group.as_ref().filter(|group| facts.size.is_some() || group.status().has_group()) else {
            self.service = Service::Async;
            return;
        };
        let status = group.status();
        let is_current = if status.has_group() { group.is_current() } else { endpoint.link().is_up() };
        let is_named = status.has_group() && (group.primary().is_none() || group.is_leaderless());
        if self.hiding.step(now, is_named, is_current) && group.shard() == NO_SHARD {
            self.outputs.push_back(Output::CloseSubscribers);
        }
        if group.primary().is_some() && endpoint.is_replica() {
            self.service = if self.hiding.is_on() { Service::Refusing } else { Service::Async };
            return;
        }
        if facts.is_slotless && !status.has_group() {
            self.service = Service::Slotless;
            return;
        }
        let is_attached = self.serves() && agreed_round(status, acks.iter()).is_some();
        let has_room = endpoint.offset().since(group.member().commit().unwrap_or_default()) <= facts.uncommitted_bytes_max;
        let open = (is_attached && has_room).then_some(self.tenures.current());
        let service = self.patience.service(now, open, is_attached && group.reaches_quorum());
        if facts.has_leases && matches!(service, Service::Open(_)) && !self.tenures.has_new_slots() {
            self.lease_until_ms = self.lease.until_ms(status, acks);
        }
        if std::mem::replace(&mut self.service, service) != service && service == Service::Refusing {
            self.outputs.push_back(Output::Refuses);
            if let Some(term) = self.tenures.term() {
                self.end_tenure();
                self.tenures.begin(term);
            }
        }
    }

    /// The outputs that write files go to the front of the queue, because the other outputs may change the status.
    fn store(&mut self, now: i64) {
        let is_due = self.progress_retry_ms.is_none_or(|retry_ms| now >= retry_ms);
        if let Some(group) = self.group.as_mut().filter(|group| is_due && group.status().has_group()) {
            let is_in_step = group.is_in_step();
            if let Some(write) = group.tracker_mut().next_write(is_in_step) {
                self.outputs.push_front(Output::StoreProgress(write));
            }
        }
        let write = self.joined().and_then(|group| self.storage.next_write(group.status()));
        if let Some(write) = write.filter(|_| self.retry_ms.is_none_or(|retry_ms| now >= retry_ms)) {
            self.outputs.push_front(Output::Store(write));
        }
    }

    fn assume_role(&mut self, replicator: &Replicator) {
        let Some(group) = self.joined() else { return };
        let status = group.status();
        let link = replicator.endpoint().link();
        let source = group.member().source().filter(|source| source.id != status.id);
        let is_elected = status.phase == Phase::Elected && group.primary().is_none() && replicator.is_data_settled();
        let wanted = (!is_elected && !status.leads()).then(|| {
            let of_source = source.and_then(|source| group.address_of(source.id));
            of_source.or(group.primary()).or(link.primary()).unwrap_or_else(|| group.stand_in())
        });
        let is_in_place = link.primary() == wanted;
        let source = source.filter(|source| group.is_online(source.id) || !link.is_idle());
        let trust = source.filter(|_| is_in_place && !replicator.is_changing()).map_or(Trust::Nobody, Trust::Only);
        let change = (!is_in_place && !replicator.is_changing()).then(|| Output::ChangeRole(wanted.cloned()));
        self.outputs.extend((link.trust() != trust).then_some(Output::Trust(trust)));
        self.outputs.extend(change);
    }

    fn vouch(&mut self, now: i64, replicator: &Replicator, facts: &Facts) {
        let Some(group) = self.group.as_mut().filter(|group| self.storage.covers(group.status())) else { return };
        let ack = group.member().ack().map(|ack| Ack { promises: facts.has_leases, ..ack });
        if let Some(ack) = ack.filter(|ack| replicator.endpoint().link().owes(*ack)) {
            if ack.promises {
                group.promise(now);
            }
            self.outputs.push_back(Output::Vouch(ack));
        }
    }
}
