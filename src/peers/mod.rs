//! Connections to other nodes: the replicas of this node, and its primary.
//!
//! [`Peers`] drives the state machine [`Replicator`], which makes all decisions, and carries out its outputs: it sends bytes to other nodes, stores
//! a primary's data set, and gives orders to the cores. Cores and coordinator send it messages through one queue, whose order is the order of the
//! replication stream. It answers into their inboxes, or through [`Replication`](crate::exchange::replication::Replication), which the first core checks every turn.
//!
//! `Peers` has no thread, clock or sockets of its own, and never waits for another thread. Its caller (in the node the
//! [`executor`], in a simulation the scheduler) calls
//!
//! - [`Peers::take`] for each message of the queue, and [`Peers::stream_on`] when the queue is empty;
//! - [`Peers::tick`] several times a second;
//! - the methods of [`Owner`] when something happens to a connection of its [`Transport`].
//!
//! In a Sentinel, which has no data to replicate, [`sentinel::Driver`] takes its place.

mod checkpoints;
pub(crate) mod cluster;
mod events;
pub(crate) mod executor;
mod fencing;
mod following;
mod imports;
mod majority;
pub(crate) mod migration;
mod replicas;
pub(crate) mod sentinel;
mod sockets;
mod tasks;
#[cfg(test)]
mod tests;
mod transfers;
pub(crate) mod transport;

use crate::core::shared::Node;
use crate::exchange::Asker;
use crate::exchange::coordinator::{ToCore, ToCores};
use crate::exchange::peers::{PeerConnection, Question, ToPeers};
use crate::persistence::disk::FileLayer;
use checkpoints::Checkpoints;
use cluster::Member;
use following::Following;
use imports::AckWait;
use kvconfig::Config;
use kvreplication::applying::StreamPart;
use kvreplication::endpoint::Endpoint;
use kvreplication::history::{Offset, ReplId};
use kvreplication::link::{Input, Link};
use kvreplication::primary::{self, Counts, Primary};
use kvreplication::replicator::{Output, Replicator};
use kvsentinel::lease::Holder;
use kvshard::ShardId;
use kvshard::keyspace::ClientId;
use majority::{Majority, Waiter};
use migration::Migrations;
use replicas::Replicas;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use transport::{Ends, Owner, Transport};

/// The node's side of replication; see the [module](self).
pub(crate) struct Peers<T> {
    node: Arc<Node>,
    to_cores: ToCores,
    config: Arc<Config>,
    transport: T,
    /// For the data set that a primary sends.
    disk: Box<dyn FileLayer>,
    /// The time of the event that is being handled, milliseconds since 1970.
    now: i64,
    machine: Replicator,
    /// Outputs of `machine` that are not carried out yet. Empty between events.
    outputs: Vec<Output>,
    /// Deferred messages: the first has commands that are not on disk yet, which replicas must not see, and the others arrived
    /// after it.
    not_durable: VecDeque<ToPeers>,
    /// Established connections to replicas and to the primary.
    connections: BTreeMap<ClientId, Arc<PeerConnection>>,
    replicas: Replicas,
    following: Following,
    checkpoints: Checkpoints,
    majority: Majority,
    /// Obtains this node's lease from its Sentinels (`sentinel-fencing`).
    holder: Holder,
    /// Whether writes were refused for lack of a lease at the last check. Used to log only the changes.
    is_fenced: bool,
    /// `None`: the node is not in a cluster.
    cluster: Option<Member>,
    migrations: Migrations,
    ack_waits: Vec<AckWait>,
    /// Operations that have asked [`Question::Settled`].
    awaiting_role: Vec<Asking>,
}

/// A core's gathering that waits for the answer to a [`Question`].
#[derive(Clone, Copy)]
struct Asking {
    core: ShardId,
    /// The gathering's index and generation.
    gathering_id: (u32, u32),
}

impl<T: Transport> Peers<T> {
    /// `new_id` makes replication ids; the node's first one is in [`Node::replication`] already.
    pub(crate) fn new(
        now: i64,
        node: Arc<Node>,
        to_cores: ToCores,
        mut new_id: impl FnMut() -> ReplId + Send + 'static,
        transport: T,
        disk: Box<dyn FileLayer>,
        cluster: Option<Member>,
    ) -> Peers<T> {
        let config = node.current_config();
        let mut first = Some(node.replication.facts().id);
        let ids = Box::new(move || first.take().unwrap_or_else(&mut new_id));
        let primary = Primary::new(replicas::directives(&config), ids, now);
        let following = Following::new(node.replication.is_replica());
        let link = Link::new(following::directives(&node, &following, cluster.as_ref()));
        let holder = Holder::new(node.run_id.clone());
        Peers {
            node,
            to_cores,
            config,
            transport,
            disk,
            now,
            machine: Replicator::new(Endpoint::new(primary, link)),
            outputs: Vec::new(),
            not_durable: VecDeque::new(),
            connections: BTreeMap::new(),
            holder,
            is_fenced: true,
            replicas: Replicas::default(),
            checkpoints: Checkpoints::default(),
            majority: Majority::default(),
            following,
            cluster,
            migrations: Migrations::default(),
            ack_waits: Vec::new(),
            awaiting_role: Vec::new(),
        }
    }

    // ---- events ----

    /// Takes the next message of the queue. It is handled at once, unless it or an earlier one has commands that are not on disk yet.
    pub(crate) fn take(&mut self, now: i64, message: ToPeers) {
        self.now = now;
        self.not_durable.push_back(message);
        self.take_durable();
    }

    /// Sends the commands fed so far to the replicas. To be called when the queue is empty, so that many commands leave at once.
    pub(crate) fn stream_on(&mut self) {
        let has_grown = self.machine.stream_on(self.now, &mut self.outputs);
        if has_grown {
            self.fit_memory();
            self.perform();
            self.replicas.move_ending(self.machine.written());
            self.node.replication.publish_offset(&self.machine);
        }
        self.place_barriers(has_grown);
    }

    /// Performs periodic work. To be called several times a second.
    pub(crate) fn tick(&mut self, now: i64) {
        self.now = now;
        self.take_durable();
        self.stream_on();
        self.configure();
        self.fit_memory();
        self.machine.endpoint_mut().primary_mut().is_ending = self.node.shutdown.until_ms() != 0;
        if self.node.shutdown.until_ms() == 0 {
            self.machine.resume_stream();
        }
        let save = self.other_save();
        self.machine.step_replicas(now, primary::Input::OtherSave(save), &mut self.outputs);
        self.machine.tick(now, &mut self.outputs);
        self.settle();
        self.pump_snapshot();
        self.tick_checkpoints();
        self.tick_group();
        self.look_at_lease();
        self.look_at_cluster();
        self.end_ack_waits();
        self.migrations.tick(now);
        self.perform_for_migrations();
    }

    // ---- messages ----

    /// Handles messages up to the first whose commands are not on disk.
    fn take_durable(&mut self) {
        while self.not_durable.front().is_some_and(|message| !self.waits_for_disk(message))
            && let Some(message) = self.not_durable.pop_front()
        {
            self.handle(message);
        }
    }

    /// Whether a message has commands that replicas may not see yet. If the log cannot be written nothing waits: a node whose disk has failed can
    /// then still be failed over. In a group the commit waits instead.
    fn waits_for_disk(&self, message: &ToPeers) -> bool {
        matches!(message, ToPeers::Feed { until, .. } if !until.is_over())
            && self.node.persistence.aof_error().is_none()
            && !self.is_in_group()
    }

    fn handle(&mut self, message: ToPeers) {
        match message {
            ToPeers::Feed { done, until, barrier } => {
                self.node.replication.queued_bytes.fetch_sub(done.bytes_len(), Ordering::Relaxed);
                self.machine.feed(done);
                self.checkpoints.count_feed();
                self.note_undurable(until);
                barrier.into_iter().for_each(|barrier| self.await_majority(Waiter::Core(barrier)));
            }
            ToPeers::Barrier(barrier) => self.await_majority(Waiter::Core(barrier)),
            ToPeers::Durable => self.step_group(),
            ToPeers::Rejoin(start) => self.rejoin(start.0, start.1),
            ToPeers::ProbePrimary(answer) => self.probe_primary(answer),
            ToPeers::Cut { for_replicas, position } => self.cut(for_replicas, &position),
            ToPeers::Snapshot(step) => self.snapshot(step),
            ToPeers::Wait(wait) => self.wait(wait),
            ToPeers::Marked => self.settle(),
            ToPeers::Publish { core, gathering_id } => {
                self.stream_on();
                self.settle();
                self.publish_group();
                self.to_cores.tell(core, ToCore::Published { gathering_id, reply: None });
            }
            ToPeers::WritesPaused(number) => self.writes_paused(number),
            ToPeers::Ending { until_ms, is_paused } => self.ending(until_ms, is_paused),
            ToPeers::EndWait { claimed, answers } => self.end_wait(&claimed, answers),
            ToPeers::Restore(stored) => self.restore(stored),
            ToPeers::Started { stored } => self.started(stored),
            ToPeers::Switched => self.switched(),
            ToPeers::Loaded(result) => self.loaded(result),
            ToPeers::Applied { parts, end } => {
                self.machine.skipped(self.now, self.node.replication.take_skipped_writes(), &mut self.outputs);
                self.machine.applied(self.now, parts, Offset(end), &mut self.outputs);
                self.settle();
            }
            ToPeers::Kill(clients) => clients.into_iter().for_each(|client| self.kill(ClientId(client))),
            ToPeers::ChangeId => {
                self.machine.endpoint_mut().primary_mut().change_id();
                self.publish();
            }
            ToPeers::CallOffShutdown => self.node.call_off_shutdown(&self.to_cores),
            ToPeers::Configured => {
                self.configure();
                self.settle();
            }
            ToPeers::Hello { message, own_address } => self.holder.hear(self.node.steady_ms(), &message, &own_address),
            ToPeers::ResetCounts => self.machine.endpoint_mut().primary_mut().counts = Counts::default(),
            ToPeers::Adopt(replica) => {
                self.machine.endpoint_mut().primary_mut().started_empty =
                    self.node.replication.started_empty.load(Ordering::Acquire);
                self.adopt(*replica);
            }
            ToPeers::Ask { question, core, gathering_id } => self.ask(*question, Asking { core, gathering_id }),
            ToPeers::Migrate { transfer, core, gathering_id } => self.take_transfer(transfer, Asking { core, gathering_id }),
            ToPeers::Broadcast { is_shard, channel, message } => self.broadcast(is_shard, &channel, &message),
            ToPeers::Exported(exported) => self.exported(exported),
            ToPeers::SlotsWithKeys(slots) => self.slots_with_keys(slots),
            ToPeers::AllKeysDropped => self.all_keys_dropped(),
            ToPeers::ImportClosed(client) => self.import_closed(client),
            ToPeers::FailImports(why) => self.fail_imports(why),
            ToPeers::Sleep(_) | ToPeers::Exit | ToPeers::AskSentinel { .. } => {}
        }
    }

    fn ask(&mut self, question: Question, asking: Asking) {
        match question {
            Question::ReplicaOf { primary, in_exec: false } => self.replica_of(primary, Some(asking)),
            Question::ReplicaOf { primary, in_exec: true } => self.replica_of_in_exec(primary, asking),
            Question::Recover { local_ip } => self.recover(local_ip, asking),
            Question::Member(request) => self.answer_member(request, asking),
            Question::Failover(ask) => self.fail_over(ask, asking),
            Question::Cluster(question) => self.take_cluster_question(Box::new(question), asking),
            Question::Settled => {
                self.awaiting_role.push(asking);
                self.settle();
            }
        }
    }

    fn reply(&self, Asking { core, gathering_id }: Asking, reply: Vec<u8>) {
        self.to_cores.tell(core, ToCore::Published { gathering_id, reply: Some(reply) });
    }

    /// Answers [`Question::Settled`], if no role change is pending.
    fn answer_if_settled(&mut self) {
        if !self.machine.is_changing() && !self.cluster.as_ref().is_some_and(Member::is_changing) {
            std::mem::take(&mut self.awaiting_role).into_iter().for_each(|asking| self.reply(asking, Vec::new()));
        }
    }

    /// Carries out the outputs, answers clients whose wait is over, and publishes the new state.
    fn settle(&mut self) {
        self.perform();
        self.look_at_disk();
        self.step_group();
        self.look_at_ending();
        self.perform();
        self.answer_waits();
        self.publish();
        self.answer_if_settled();
    }

    fn publish(&self) {
        if self.following.is_starting {
            return;
        }
        let connections = self.connections.values().cloned().collect();
        let config = self.node.current_config();
        let before = self.node.replication.facts();
        self.node.replication.publish(&self.machine, connections, &config, self.now);
        events::of_replicas(&before, &self.node.replication.facts());
        if let Some(primary) = self.following.announced() {
            self.node.replication.announce(primary.as_ref());
        }
    }

    /// CLIENT KILL.
    fn kill(&mut self, connection: ClientId) {
        if self.connections.contains_key(&connection) {
            self.transport.shut_down(connection);
            self.closed(self.now, connection, "Connection reset by peer");
        }
    }

    /// Carries out the outputs, including any that they produce in turn.
    fn perform(&mut self) {
        while !self.outputs.is_empty() {
            for output in std::mem::take(&mut self.outputs) {
                match output {
                    Output::Replicas(output) => self.perform_for_replicas(output),
                    Output::Link(output) => self.perform_for_link(output),
                    Output::PauseWrites(true) => self.pause_writes(),
                    Output::PauseWrites(false) => self.node.replication.pauses_writes.store(false, Ordering::Release),
                    Output::Switch(mode) => {
                        self.node.replication.request(|pending| pending.mode = Some(mode));
                        self.to_cores.wake(ShardId::FIRST);
                    }
                    Output::Apply(StreamPart { bytes, db, end }) => {
                        self.to_cores.tell(ShardId::FIRST, ToCore::Apply { bytes, db, end: end.offset.0 });
                    }
                    Output::ForgetStream => {
                        self.checkpoints.reset();
                        self.to_cores.tell(ShardId::FIRST, ToCore::ForgetStream);
                    }
                    Output::Follows(primary) => self.follows(primary),
                    Output::Changed(reply) => self.replica_of_done(reply),
                }
            }
        }
    }

    fn answer(&self, to: Option<Asker>, reply: &[u8]) {
        if let Some(to) = to {
            self.to_cores.tell(to.core, ToCore::Reply { to, reply: reply.to_vec() });
        }
    }

    /// Passes the configuration on, if it has changed.
    fn configure(&mut self) {
        let config = self.node.current_config();
        if !Arc::ptr_eq(&config, &self.config) {
            self.machine.endpoint_mut().primary_mut().configure(replicas::directives(&config));
            self.machine.endpoint_mut().link_mut().config =
                following::directives(&self.node, &self.following, self.cluster.as_ref());
            self.config = config;
            self.configure_cluster();
        }
    }
}

impl<T: Transport> Owner for Peers<T> {
    fn connected(&mut self, now: i64, connection: ClientId, connected: Result<Ends, String>) {
        self.now = now;
        if self.is_primary(connection) {
            self.primary_connected(connection, connected);
        } else if self.is_to_member(connection) {
            self.member_connected(connection, connected);
        } else if let Some(answer) = self.following.take_probe(connection) {
            let _start_went_on = connected.map(|_| answer.try_send(()));
            self.transport.shut_down(connection);
        } else if self.is_of_bus(connection) {
            self.bus_connected(connection, connected);
        } else if self.migrations.has(connection) {
            if let Err(why) = connected {
                self.migrations.not_connected(connection, &why);
                self.perform_for_migrations();
            }
        } else if connected.is_ok() {
            self.holder.connected(self.node.steady_ms(), connection);
            self.perform_for_lease();
        } else {
            self.holder.closed(connection);
        }
    }

    fn accepted(&mut self, now: i64, connection: ClientId, ends: &Ends) {
        self.now = now;
        self.bus_accepted(connection, ends);
    }

    fn received(&mut self, now: i64, connection: ClientId, bytes: &[u8]) {
        self.now = now;
        if self.is_primary(connection) {
            self.step_link(Input::Received(bytes));
        } else if self.connections.contains_key(&connection) {
            self.replica_said(connection, bytes);
            self.end_ack_waits();
        } else if self.is_to_member(connection) {
            self.member_said(connection, bytes);
        } else if self.is_of_bus(connection) {
            self.bus_received(connection, bytes);
        } else if self.migrations.has(connection) {
            self.migrations.received(self.now, connection, bytes);
            self.perform_for_migrations();
        } else {
            self.holder.received(self.node.steady_ms(), connection, bytes);
            self.perform_for_lease();
        }
    }

    fn sent(&mut self, now: i64, connection: ClientId, bytes: u64) {
        self.now = now;
        if !self.is_primary(connection) && self.connections.contains_key(&connection) {
            self.sent_to_replica(connection, bytes);
        } else {
            self.bus_sent(connection, bytes);
        }
    }

    fn closed(&mut self, now: i64, connection: ClientId, why: &str) {
        self.now = now;
        if self.connections.remove(&connection).is_some() {
            if self.is_primary(connection) {
                self.primary_closed(why);
            } else {
                self.replica_closed(connection);
            }
        } else if self.is_to_member(connection) {
            self.member_closed(connection);
        } else if self.is_of_bus(connection) {
            self.bus_closed(connection);
        } else if self.migrations.has(connection) {
            self.migration_closed(connection);
        } else {
            self.holder.closed(connection);
        }
    }

    /// False while the node cannot keep up with its primary.
    fn wants_bytes(&self, connection: ClientId) -> bool {
        !self.is_primary(connection) || self.has_room()
    }
}
