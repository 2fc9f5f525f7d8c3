//! The node as a member of a group (`replication-commit majority`). [`Consensus`] decides. This module tells it the facts, and carries
//! out its outputs.
//!
//! [`Peers::step_group`] is called once at the end of each event, and by nothing that it calls.

mod logged;
mod state_file;
mod talk;
mod waiters;

use super::context::Context;
use super::member::Member;
use super::transport::Transport;
use super::{Asking, Peers};
use crate::exchange::coordinator::ToCore;
use crate::observe::{events, log};
use kvcluster::{Cluster, Mandate};
use kvconfig::values::NoFailover;
use kvheap::{Account, budget};
use kvmachine::Address;
use kvreplication::history::{Offset, ReplId};
use kvreplication::link::{Input, Trust};
use kvreplication::majority::channels::Channels;
use kvreplication::majority::consensus::{Consensus, Facts, Output};
use kvreplication::majority::group::{Group, NO_SHARD, News};
use kvreplication::majority::member::{Phase, Status};
use kvreplication::majority::progress::{self, Tracker};
use kvreplication::majority::roster::MemberId;
use kvreplication::majority::saved::{Found, Saved};
use kvreplication::majority::storage::{Data, Write};
use logged::Logged;
use state_file::StateFile;
use std::sync::atomic::Ordering;
use waiters::RoleOrder;

pub(super) use waiters::Waiter;

/// Commands wait while more than this many bytes of the stream are not committed.
const UNCOMMITTED_BYTES_MAX: u64 = 16 << 20;

#[derive(Default)]
pub(super) struct Majority {
    consensus: Consensus<Waiter>,
    channels: Channels,
    state_file: StateFile,
    logged: Logged,
    /// The member's state when the other members were last notified of a change.
    told: Option<News>,
    askers: Vec<talk::Asker>,
    orders: Vec<RoleOrder>,
    /// The node has taken writes as a primary without majority commit. No existing group's data may replace them.
    has_own_writes: bool,
    /// Majority commit has been on at some time in this process.
    has_begun: bool,
    /// The next output, which a core has left to the peers thread.
    left: Option<Output<Waiter>>,
}

impl Majority {
    pub(super) fn is_in_group(&self) -> bool {
        self.consensus.joined().is_some()
    }

    pub(super) fn is_off(&self, context: &Context) -> bool {
        self.wanted_group(context).is_none() && !context.config.commits_by_majority()
    }

    pub(super) fn awaits_thread(&self) -> bool {
        self.left.is_some()
    }

    pub(super) fn serves(&self) -> bool {
        self.consensus.serves()
    }

    /// The commit offset, while this node leads and serves.
    pub(super) fn commit(&self) -> Option<Offset> {
        self.consensus.joined().filter(|_| self.serves())?.member().commit()
    }

    pub(super) fn leaderless_ms(&self) -> i64 {
        self.consensus.joined().map_or(0, Group::leaderless_ms)
    }

    pub(super) fn mandate(&self) -> Mandate {
        match self.is_in_group() {
            false => Mandate::Unneeded,
            true if self.consensus.has_mandate() => Mandate::Held,
            true => Mandate::Lacking,
        }
    }

    /// The group, unless the mode was turned off and the group has ended.
    fn wanted_group(&self, context: &Context) -> Option<&Group> {
        self.consensus.group().filter(|_| context.config.commits_by_majority() || self.is_in_group())
    }

    pub(super) fn publish(&self, context: &Context) {
        let replication = &context.node.replication;
        let is_ready = self.consensus.is_ready();
        let info = self.wanted_group(context).map(|group| group.info(context.config.members(), self.serves(), is_ready));
        replication.set_group_info(info.unwrap_or_default());
        replication.lacks_seat.store(self.is_in_group() && !is_ready, Ordering::Relaxed);
    }

    fn publish_service(&self, context: &Context) {
        context.node.replication.set_service(self.consensus.service(), self.consensus.lease_until_ms());
    }
}

impl<T: Transport> Peers<T> {
    /// Lets the machine take note of an event, and carries out what follows from it.
    pub(super) fn step_group(&mut self) {
        if !self.context.node.replication.has_started.load(Ordering::Acquire) || self.following.is_starting() {
            return;
        }
        let mut has_changed = self.majority.awaits_thread() && self.perform_group_outputs();
        self.begin_if_wanted();
        if !has_changed && self.majority.consensus.is_off() && self.majority.orders.is_empty() {
            return self.majority.publish_service(&self.context);
        }
        while !self.majority.awaits_thread() && self.step_consensus() {
            has_changed = true;
        }
        if self.majority.awaits_thread() {
            return;
        } else if has_changed {
            self.settle();
        }
        self.talk();
        self.answer_orders();
    }

    fn begin_if_wanted(&mut self) {
        if self.context.config.commits_by_majority() && self.majority.consensus.group().is_none() && !self.machine.is_changing() {
            let status = Status::new(self.new_id().into());
            let group = Group::new(self.context.node.steady_ms(), status, self.shard(), self.context.configured_primary());
            let is_first = !std::mem::replace(&mut self.majority.has_begun, true);
            self.majority.consensus.begin(group, is_first && !self.context.node.replication.started_async);
        }
    }

    /// Runs one step of the machine. Returns true if an output has changed the facts.
    fn step_consensus(&mut self) -> bool {
        if self.context.config.commits_by_majority() && self.majority.consensus.group().is_some() {
            self.machine.keep_backlog(self.context.now, &mut self.outputs);
            self.perform();
        }
        self.look_at_disk();
        let facts = self.facts();
        self.majority.consensus.step(self.context.node.steady_ms(), &self.machine, &facts);
        self.majority.publish_service(&self.context);
        self.perform_group_outputs()
    }

    /// Carries out the machine's outputs. Returns true if one has changed the facts. On a core, stops before an output that may
    /// wait for the disk.
    fn perform_group_outputs(&mut self) -> bool {
        let mut has_changed = false;
        while let Some(output) = self.majority.left.take().or_else(|| self.majority.consensus.next_output()) {
            let is_quick = matches!(
                output,
                Output::Vouch(_)
                    | Output::Release(..)
                    | Output::Store(Write::Acked(_))
                    | Output::StoreProgress(progress::Write::At(..))
            );
            if !is_quick && self.context.to_cores.is_on_core() {
                self.majority.left = Some(output);
                break;
            }
            has_changed |= self.perform_for_group(output);
        }
        has_changed
    }

    fn facts(&mut self) -> Facts {
        let data = self.data();
        let Context { config, node, .. } = &self.context;
        Facts {
            size: config.commits_by_majority().then(|| config.members()),
            has_leases: config.reads_under_lease(),
            data,
            has_disk_error: node.persistence.save_stops_writes(config)
                || (config.appendonly && node.persistence.aof_error().is_some()),
            may_stand: if self.cluster.is_some() {
                config.cluster_replica_no_failover != NoFailover::Yes
            } else {
                config.replica_priority > 0
            },
            challenges: self.cluster.as_ref().is_some_and(Member::challenges),
            is_slotless: self.cluster.as_ref().is_some_and(|member| member.machine().is_slotless()),
            uncommitted_bytes_max: UNCOMMITTED_BYTES_MAX.min(budget::share(Account::Replication) / 4),
        }
    }

    fn data(&mut self) -> Data {
        let syncs = self.context.config.syncs_always();
        let checkpoint = self.checkpoints.durable();
        let endpoint = self.machine.endpoint();
        if !endpoint.is_replica() {
            // Writes wait until the log has a base. Reads need not.
            let syncs = syncs && self.context.node.persistence.is_appended();
            return self.majority.logged.data(endpoint.primary().history(), syncs, checkpoint);
        }
        self.majority.logged.end_lead();
        let link = endpoint.link();
        let end = link.position().filter(|_| link.skipped_writes() == 0).map(|position| (position.id, position.offset));
        Data {
            end,
            last_write: end.map(|(_, offset)| offset).unwrap_or_default(),
            logged: link.applied(),
            syncs,
            durable: checkpoint,
        }
    }

    /// Carries out one output. Returns true if the facts may have changed, so that the machine needs another step.
    fn perform_for_group(&mut self, output: Output<Waiter>) -> bool {
        match output {
            Output::Store(write) => self.store(write),
            Output::StoreProgress(write) => self.store_progress(write),
            Output::SetBack => {
                let text = "This member's directory was set back: another member knows of later progress. It votes again once it \
                            has caught up.";
                log::warning(text);
                events::note(events::Kind::Trouble, text);
            }
            Output::Trust(trust) => self.trust(trust),
            Output::ChangeRole(primary) => return self.change_role(primary),
            Output::Remember(primary) => self.context.remember(primary),
            Output::Leave => self.take_own_role(),
            Output::TakeMandate(slots) => self.step_cluster(|cluster, now| cluster.take_mandate(now, &slots)),
            Output::SlotsCommitted => self.step_cluster(|cluster, _| cluster.slots_are_committed()),
            Output::TenureBegins(tenure) => {
                self.context.to_cores.tell_all(|| ToCore::TenureBegins(tenure));
                self.note_slots();
                self.stream_on();
            }
            Output::TenureEnds(tenure, waiters) => self.abandon(tenure, waiters),
            Output::CloseSubscribers => self.context.to_cores.tell_all(|| ToCore::CloseSubscribers),
            Output::Phase(term, phase) => log_phase(term, phase),
            Output::Confirmed => {
                let text = "A majority of the members confirms that this node is the master.";
                log::notice(text);
                events::note(events::Kind::Success, text);
            }
            Output::Refuses => {
                let text = "Commands on data are refused: no majority of the members confirms that this node is the master.";
                log::warning(text);
                events::note(events::Kind::Trouble, text);
            }
            Output::Vouch(ack) => {
                self.machine.step_link(self.context.now, Input::Vouch(ack), &mut self.outputs);
                self.perform();
                return false;
            }
            Output::Release(tenure, waiters) => {
                self.release_waiters(tenure, waiters);
                return false;
            }
        }
        true
    }

    fn trust(&mut self, trust: Trust) {
        self.machine.step_link(self.context.now, Input::Restrict(trust), &mut self.outputs);
        self.perform();
    }

    /// The node has loaded its data, and was a member before.
    pub(super) fn rejoin(&mut self, saved: Saved, found: Found) {
        log::notice(match saved.is_met_by(found) {
            true => "The files have all that this member has acknowledged, so it keeps its vote.",
            false => "The files may lack writes that this member has acknowledged. It votes again once it has caught up.",
        });
        let random = self.new_id();
        let (resumed, position) = saved.clone().resume(found, random);
        let tracker = Tracker::parse(&std::fs::read(progress::FILE_NAME).unwrap_or_default());
        let consensus = &mut self.majority.consensus;
        consensus.rejoin(
            self.context.node.steady_ms(),
            &saved,
            resumed,
            self.context.configured_primary(),
            tracker,
            MemberId::from(random).0,
        );
        let primary = consensus.group().expect("the node has rejoined").stand_in().clone();
        self.machine.step_link(self.context.now, Input::Restrict(Trust::Nobody), &mut self.outputs);
        self.machine.start_as_replica(self.context.now, primary, Some(position), &mut self.outputs);
        self.majority.has_begun = true;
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
        self.majority.consensus.designate(self.context.node.steady_ms(), primary.clone());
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
        if self.majority.consensus.group().is_some_and(|group| group.shard() != self.shard()) {
            self.leave_group();
        }
    }

    fn leave_group(&mut self) {
        let was_in_charge = self.majority.consensus.leave();
        self.majority.publish_service(&self.context);
        self.majority.keep_channels(&self.context, &mut self.transport);
        if was_in_charge {
            self.take_own_role();
        }
    }

    /// After the node has left its group, gives it the role that `replicaof` names.
    fn take_own_role(&mut self) {
        log::notice("This node is in no group any more.");
        self.majority.has_own_writes |= !self.context.config.commits_by_majority();
        self.majority.state_file.remove(&self.context, self.disk.as_mut());
        self.change_role(self.context.configured_primary());
        self.trust(Trust::Any);
    }

    /// FAILOVER RECOVER.
    pub(super) fn recover(&mut self, local_ip: String, asking: Asking) {
        let address = self.majority.own_address(&self.context, local_ip);
        let outcome = match self.majority.channels.starting() {
            Some(other) => Err(format!("{other} is still loading, and may have newer data. Wait for it, or stop it")),
            None => self.majority.consensus.recover(self.context.node.steady_ms(), address),
        };
        if let Ok(text) = &outcome {
            log::warning(&format!("FAILOVER RECOVER: {text}"));
            self.step_cluster(Cluster::recover);
        }
        self.context
            .reply(asking, outcome.map_or_else(|why| format!("-ERR {why}\r\n"), |text| format!("+{text}\r\n")).into_bytes());
    }

    pub(super) fn tick_group(&mut self) {
        if self.majority.state_file.names_other_files(&self.context.config) {
            self.majority.consensus.outdate_file();
        }
        self.majority.consensus.tick(self.context.config.reads_under_lease());
        self.stream_on();
        self.majority.keep_channels(&self.context, &mut self.transport);
        self.majority.publish(&self.context);
    }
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
