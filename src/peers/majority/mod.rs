//! The node as a member of a group (`replication-commit majority`). [`Group`] decides; this module brings the node's role and its
//! link in line with that, and sends its messages once they are stored.
//!
//! Only a leader's shards act as a primary's. Every other member is a replica, whatever `replicaof` says.

mod serving;
mod storage;
mod talk;

use super::checkpoints::Checkpoints;
use super::context::Context;
use super::member::Member;
use super::transport::Transport;
use super::{Asking, Peers};
use crate::observe::{events, log};
use kvcluster::{Cluster, Mandate};
use kvmachine::Address;
use kvreplication::history::ReplId;
use kvreplication::link::{Input, Trust};
use kvreplication::majority::channels::Channels;
use kvreplication::majority::group::{Group, Local, NO_SHARD, News};
use kvreplication::majority::member::{Phase, Status};
use kvreplication::majority::saved::{Found, Saved};
use kvreplication::replicator::Replicator;
use serving::Serving;
use std::sync::atomic::Ordering;
use storage::Storage;

pub(super) use serving::Waiter;

#[derive(Default)]
pub(super) struct Majority {
    /// `None`: the mode is off.
    group: Option<Group>,
    channels: Channels,
    storage: Storage,
    serving: Serving,
    /// What the others were last told, and the term and phase that the log last named.
    told: Option<News>,
    logged: Option<(u64, Phase)>,
    /// The term for whose victory the cluster has got the shard's slots.
    briefed: u64,
    /// The group has had the say over the node's role at the last step.
    is_in_charge: bool,
    /// The node has taken writes as a primary without the mode. No existing group may replace these.
    has_own_writes: bool,
    /// Steps of the group and of the cluster cause each other, but do not nest.
    is_stepping: bool,
}

impl Majority {
    pub(super) fn joined(&self) -> Option<&Group> {
        self.group.as_ref().filter(|group| group.status().has_group())
    }

    pub(super) fn is_in_group(&self) -> bool {
        self.joined().is_some()
    }

    pub(super) fn leaderless_ms(&self) -> i64 {
        self.joined().map_or(0, Group::leaderless_ms)
    }

    pub(super) fn mandate(&self) -> Mandate {
        match self.joined().map(Group::status) {
            None => Mandate::Unneeded,
            Some(status) if status.leads() || (status.phase == Phase::Elected && self.briefed == status.term) => Mandate::Held,
            Some(_) => Mandate::Lacking,
        }
    }

    fn local(&mut self, context: &Context, machine: &Replicator, checkpoints: &Checkpoints, member: Option<&Member>) -> Local {
        let endpoint = machine.endpoint();
        let link = endpoint.link();
        let history = endpoint.primary().history();
        let end = match endpoint.is_replica() {
            true => link.position().filter(|_| link.skipped_writes() == 0).map(|position| (position.id, position.offset)),
            false => Some((history.id(), history.offset())),
        };
        let kept = match endpoint.is_replica() {
            true if context.config.syncs_always() => checkpoints.on_disk(),
            true => Some(link.applied()),
            false => {
                let on_disk = self.serving.first_undurable().unwrap_or(history.offset());
                let must_retain = context.config.syncs_always() && context.node.persistence.is_appended();
                self.storage.bound().map(|bound| bound.min(on_disk)).or((!must_retain).then_some(on_disk))
            }
        };
        Local {
            size: context.config.commits_by_majority().then(|| context.config.members()),
            end,
            kept,
            is_primary: !endpoint.is_replica() && !machine.is_changing() && machine.position().is_some(),
            challenges: member.is_some_and(Member::challenges),
            successor: endpoint.successor(),
        }
    }

    pub(super) fn publish(&self, context: &Context) {
        let group = self.group.as_ref().filter(|_| context.config.commits_by_majority() || self.is_in_group());
        let info = group.map(|group| group.info(context.config.members(), self.serving.is_confirmed()));
        context.node.replication.set_group_info(info.unwrap_or_default());
        context
            .node
            .replication
            .lacks_seat
            .store(self.joined().is_some_and(|group| !group.status().is_voter()), Ordering::Relaxed);
    }
}

impl<T: Transport> Peers<T> {
    /// The node has loaded its data, and was a member before.
    pub(super) fn rejoin(&mut self, saved: Saved, found: Found) {
        let id = saved.status.id;
        self.majority.storage = Storage::of(saved.clone());
        let (saved, position) = saved.resume(found, self.new_id());
        log::notice(match saved.status.id == id {
            true => "The files have all that this member has acknowledged, so it keeps its vote.",
            false => "The files may lack writes that this member has acknowledged. It votes again once it has caught up.",
        });
        self.majority.storage.resume(saved.retention);
        let group = Group::new(self.context.node.steady_ms(), saved.status, saved.shard, self.context.configured_primary());
        self.machine.step_link(self.context.now, Input::Restrict(Trust::Nobody), &mut self.outputs);
        self.machine.start_as_replica(self.context.now, stand_in(&group), Some(position), &mut self.outputs);
        self.majority.group = Some(group);
        self.majority.is_in_charge = true;
        self.following.note_started();
        self.context.node.replication.has_started.store(true, Ordering::Release);
        self.settle();
    }

    fn new_id(&mut self) -> ReplId {
        self.machine.endpoint_mut().primary_mut().new_id()
    }

    fn shard(&self) -> String {
        self.cluster.as_ref().map_or_else(|| NO_SHARD.to_owned(), Member::shard)
    }

    /// Takes REPLICAOF, or the cluster's decision. False: the node is in no group, and changes its role by itself.
    pub(super) fn designate(&mut self, primary: Option<Address>) -> bool {
        if !self.context.config.commits_by_majority() && self.majority.is_in_group() {
            self.leave_group();
        }
        let Some(group) = &mut self.majority.group else { return false };
        group.designate(self.context.node.steady_ms(), primary.clone());
        if self.majority.is_in_group() {
            self.context.remember(primary);
        }
        self.majority.is_in_group()
    }

    /// Notes a role that the node has taken by itself.
    pub(super) fn follows(&mut self, primary: Option<Address>) {
        if !self.majority.is_in_group() {
            if !self.machine.is_changing() {
                self.designate(primary.clone());
            }
            self.context.remember(primary);
        }
    }

    /// A node that moves to another shard gives up its data.
    pub(super) fn leave_former_shard(&mut self) {
        if self.majority.group.as_ref().is_some_and(|group| group.shard() != self.shard()) {
            self.leave_group();
        }
    }

    fn leave_group(&mut self) {
        self.end_tenure();
        self.majority.group = None;
        self.majority.keep_channels(&self.context, &mut self.transport);
        self.release_role();
    }

    /// Lets the node take the role that it was told.
    fn release_role(&mut self) {
        if std::mem::take(&mut self.majority.is_in_charge) {
            log::notice("This node is in no group any more.");
            self.majority.briefed = 0;
            self.majority.has_own_writes |= !self.context.config.commits_by_majority();
            self.majority.storage.remove(self.disk.as_mut());
            self.change_role(self.context.configured_primary());
            self.trust(Trust::Any);
        }
    }

    /// Call this after every event.
    pub(super) fn step_group(&mut self) {
        let is_wanted =
            self.context.config.commits_by_majority() && self.context.node.replication.has_started.load(Ordering::Acquire);
        if self.majority.is_stepping || (self.majority.group.is_none() && !is_wanted && self.majority.serving.is_off()) {
            return;
        }
        self.majority.is_stepping = true;
        let is_astray =
            |group: &Group| !group.status().leads() && (group.primary().is_none() || !self.machine.endpoint().link().is_up());
        if !is_wanted && self.majority.joined().is_some_and(is_astray) {
            self.leave_group();
        }
        if is_wanted && self.majority.group.is_none() && !self.following.is_starting() && !self.machine.is_changing() {
            let status = Status::new(self.new_id().into());
            self.majority.group =
                Some(Group::new(self.context.node.steady_ms(), status, self.shard(), self.context.configured_primary()));
        }
        self.decide();
        self.serve();
        self.assume_role();
        self.look_at_disk();
        self.talk();
        self.majority.is_stepping = false;
    }

    fn decide(&mut self) {
        if self.context.config.commits_by_majority() && self.majority.group.is_some() {
            self.machine.keep_backlog(self.context.now, &mut self.outputs);
            self.perform();
        }
        let local = self.majority.local(&self.context, &self.machine, &self.checkpoints, self.cluster.as_ref());
        let now = self.context.node.steady_ms();
        let Some(group) = &mut self.majority.group else { return };
        self.machine.endpoint().primary().member_acks().for_each(|(ack, _)| group.take_ack(ack));
        group.step(now, local);
        if !group.status().has_group() {
            return self.release_role();
        }
        self.majority.is_in_charge = true;
        let primary = group.primary().cloned();
        let Status { term, phase, .. } = *group.status();
        if self.majority.logged.replace((term, phase)) != Some((term, phase)) {
            log_phase(term, phase);
        }
        if (phase == Phase::Elected || group.status().leads()) && std::mem::replace(&mut self.majority.briefed, term) != term {
            let slots = group.status().roster.slots.clone();
            self.step_cluster(|cluster, now| cluster.take_mandate(now, &slots));
        } else if primary != self.context.configured_primary() {
            if self.context.configured_primary().is_none() {
                self.majority.serving.note_replaced(now);
            }
            self.context.remember(primary);
        }
    }

    fn assume_role(&mut self) {
        let Some(group) = self.majority.joined() else { return };
        let status = group.status();
        let link = self.machine.endpoint().link();
        let source = group.member().source().filter(|source| source.id != status.id);
        let is_elected = status.phase == Phase::Elected && group.primary().is_none() && self.machine.is_data_settled();
        let wanted = (!is_elected && !status.leads()).then(|| {
            let of_source = source.and_then(|source| group.address_of(source.id));
            of_source.or(group.primary()).or(link.primary()).cloned().unwrap_or_else(|| stand_in(group))
        });
        // A former leader's files must end with a checkpoint before they take another's stream.
        let may_copy = self.majority.storage.bound().is_none();
        let source = source.filter(|source| may_copy && (group.is_online(source.id) || !link.is_idle()));
        if link.primary() != wanted.as_ref() {
            self.trust(Trust::Nobody);
            if !self.machine.is_changing() {
                self.change_role(wanted.clone());
            }
        }
        let is_in_place = self.machine.endpoint().link().primary() == wanted.as_ref() && !self.machine.is_changing();
        self.trust(source.filter(|_| is_in_place).map_or(Trust::Nobody, Trust::Only));
    }

    fn trust(&mut self, trust: Trust) {
        if self.machine.endpoint().link().trust() != trust {
            self.machine.step_link(self.context.now, Input::Restrict(trust), &mut self.outputs);
            self.perform();
        }
    }

    /// FAILOVER RECOVER.
    pub(super) fn recover(&mut self, local_ip: String, asking: Asking) {
        let address = self.majority.own_address(&self.context, local_ip);
        let outcome = match self.majority.group.as_mut().filter(|group| group.status().has_group()) {
            Some(group) => group.recover(self.context.node.steady_ms(), address),
            None => Err("This node is in no group of replication-commit majority".to_owned()),
        };
        if let Ok(text) = &outcome {
            log::warning(&format!("FAILOVER RECOVER: {text}"));
            self.step_cluster(Cluster::recover);
        }
        self.settle();
        self.context
            .reply(asking, outcome.map_or_else(|why| format!("-ERR {why}\r\n"), |text| format!("+{text}\r\n")).into_bytes());
    }

    pub(super) fn tick_group(&mut self) {
        if self.majority.group.is_some() {
            self.check_majority();
        }
        self.majority.keep_channels(&self.context, &mut self.transport);
        self.majority.publish(&self.context);
    }
}

/// The primary that a member shows while it has none.
fn stand_in(group: &Group) -> Address {
    let Status { id, vote, roster, .. } = group.status();
    let seat = roster.seats.iter().max_by_key(|(other, at)| (*other != id, Some(*at) != group.address(), Some(**other) == *vote));
    group.primary().unwrap_or_else(|| seat.expect("a group has a seat").1).clone()
}

fn log_phase(term: u64, phase: Phase) {
    let what = match phase {
        Phase::Follower => "follows",
        Phase::Candidate => "asks for votes",
        Phase::Fetching => "has won, and fetches the newest log",
        Phase::Elected => "has won, and has the newest log",
        Phase::Leader { .. } => "leads its group",
    };
    let text = format!("In term {term} this member {what}.");
    log::notice(&text);
    if matches!(phase, Phase::Leader { .. }) {
        events::note(events::Kind::Change, text);
    }
}
