//! Connections to other nodes: the replicas of this node, and its primary.
//!
//! [`Peers`] drives the state machine [`Replicator`], which makes all decisions, and carries out its outputs: it sends bytes to other nodes, stores
//! a primary's data set, and gives orders to the cores. Cores and coordinator send it messages through one queue, whose order is the order of the
//! replication stream. It answers into their inboxes, or through [`Replication`](crate::exchange::replication::Replication), which the first core checks every turn.
//!
//! Each of its parts owns its state, gets the others as arguments, and never calls back. `Peers` decides the order of their
//! steps: in this file, and in [`replicas`], [`roles`], [`cluster`] and [`majority`]. Each event ends with one step of the state
//! machine for majority commit.
//!
//! `Peers` has no thread, clock or sockets of its own, and never waits for another thread. Its caller (in the node the
//! [`executor`], in a simulation the scheduler) calls
//!
//! - [`Peers::take`] for each message of the queue, and [`Peers::end_round`] when the queue is empty;
//! - [`Peers::tick`] several times a second;
//! - the methods of [`Owner`] when something happens to a connection of its [`Transport`].
//!
//! In a Sentinel, which has no data to replicate, [`sentinel::Driver`] runs instead of `Peers`.

mod checkpoints;
mod cluster;
pub(crate) mod confirmation;
mod context;
mod download;
mod driver;
mod events;
pub(crate) mod executor;
mod fencing;
mod following;
mod imports;
pub(crate) mod lending;
mod majority;
pub(crate) mod member;
pub(crate) mod migration;
mod outbox;
mod position;
pub(crate) mod relay;
mod replicas;
mod roles;
mod search;
pub(crate) mod sentinel;
mod shutdown;
mod snapshot_queue;
mod sockets;
mod spill;
pub(crate) mod tasks;
#[cfg(test)]
mod tests;
mod timeline;
mod transfers;
pub(crate) mod transport;
mod waits;
mod wire;

use crate::core::shared::Node;
use crate::exchange::coordinator::{ToCore, ToCores};
use crate::exchange::peers::{PeerConnection, Question, ToPeers};
use crate::observe::clock::{self, SteadyMs};
use crate::persistence::disk::FileLayer;
use checkpoints::Checkpoints;
use context::Context;
use download::Download;
use fencing::Fencing;
use following::Following;
use imports::AckWait;
use kvreplication::applying::StreamPart;
use kvreplication::endpoint::Endpoint;
use kvreplication::history::{Offset, ReplId};
use kvreplication::link::{Input, Link};
use kvreplication::primary;
use kvreplication::primary::{Counts, Primary};
use kvreplication::replicator::{Output, Replicator};
use kvshard::ShardId;
use kvshard::keyspace::ClientId;
use majority::{Majority, Waiter};
use member::Member;
use migration::Migrations;
use shutdown::ShutdownWait;
use snapshot_queue::SnapshotQueue;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use transport::{Ends, Owner, Transport, ip_of};
use waits::Waits;

/// The node's side of replication; see the [module](self).
pub(crate) struct Peers<T> {
    context: Context,
    transport: T,
    /// The disk, for the data set that a primary sends and for the state files of replication.
    disk: Box<dyn FileLayer + Send>,
    machine: Replicator,
    /// Outputs of `machine` that are not carried out yet. Empty between events.
    outputs: Vec<Output>,
    /// Deferred messages: the first has commands that are not on disk yet, which replicas must not see, and the others arrived
    /// after it.
    not_durable: VecDeque<ToPeers>,
    /// The last place that was fed, if replies wait for [`Peers::note_sent`].
    awaited: Option<u64>,
    /// Established connections to replicas and to the primary.
    connections: Established,
    reader: lending::Reader,
    snapshot: SnapshotQueue,
    spill: spill::SpillFile,
    waits: Waits,
    shutdown: ShutdownWait,
    download: Download,
    fencing: Fencing,
    /// `None`: the node keeps no record of Sentinels.
    restart: Option<confirmation::Restart>,
    following: Following,
    checkpoints: Checkpoints,
    position_file: position::PositionFile,
    majority: Majority,
    /// `None`: the node is not in a cluster.
    cluster: Option<Member>,
    migrations: Migrations,
    search: search::ClusterSearch,
    ack_waits: Vec<AckWait>,
    /// Operations that have asked [`Question::Settled`].
    awaiting_role: Vec<Asking>,
}

type Established = BTreeMap<ClientId, Arc<PeerConnection>>;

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
        disk: Box<dyn FileLayer + Send>,
        mut cluster: Option<Member>,
    ) -> Peers<T> {
        let config = node.current_config();
        // The member is made before the cores start, so a client may have changed the configuration since.
        if let Some(member) = &mut cluster {
            member.configure(config.clone());
        }
        let mut first = Some(node.replication.facts().id);
        let ids = Box::new(move || first.take().unwrap_or_else(&mut new_id));
        let primary = Primary::new(replicas::directives(&config), ids, now);
        let following = Following::new(node.replication.is_replica());
        let link = Link::new(following::directives(&node, &following, cluster.as_ref()));
        Peers {
            fencing: Fencing::new(&node),
            restart: confirmation::Restart::new(&node, &config),
            search: search::ClusterSearch::new(node.clone()),
            context: Context { node, to_cores, config, now },
            transport,
            disk,
            machine: Replicator::new(Endpoint::new(primary, link)),
            outputs: Vec::new(),
            not_durable: VecDeque::new(),
            awaited: None,
            connections: BTreeMap::new(),
            reader: lending::Reader::default(),
            snapshot: SnapshotQueue::default(),
            spill: spill::SpillFile::default(),
            waits: Waits::default(),
            shutdown: ShutdownWait::default(),
            download: Download::default(),
            checkpoints: Checkpoints::default(),
            position_file: position::PositionFile::default(),
            majority: Majority::default(),
            following,
            cluster,
            migrations: Migrations::default(),
            ack_waits: Vec::new(),
            awaiting_role: Vec::new(),
        }
    }

    /// Takes the next message of the queue. It is handled at once, unless it or an earlier one has commands that are not on disk yet.
    pub(crate) fn take(&mut self, now: i64, message: ToPeers) {
        self.context.now = now;
        // On a serving leader, commands and barriers change nothing for the group until a majority has answered, so they need no
        // step.
        let is_for_stream = self.majority.serves() && message.is_for_stream();
        self.not_durable.push_back(message);
        self.take_durable();
        if !is_for_stream {
            self.step_group();
        }
    }

    /// Posts the commands fed so far to the replicas. To be called when the queue is empty, so that many commands leave at once.
    /// Returns the place for [`Peers::note_sent`], if replies wait for that.
    pub(crate) fn end_round(&mut self) -> Option<u64> {
        self.read_reported();
        self.stream_on();
        for (connection, bytes) in self.transport.flush() {
            self.sent(self.context.now, connection, bytes);
        }
        if self.machine.endpoint().primary().is_streaming() {
            self.pump_snapshot();
        }
        if self.record_window() {
            self.step_group();
        }
        self.awaited.take()
    }

    /// Lets the replies up to `place` leave. Call this when each socket has taken what it can of the posted bytes.
    pub(crate) fn note_sent(&self, place: u64) {
        for core in self.context.node.order.note_sent(place) {
            self.context.to_cores.wake(core);
        }
    }

    fn stream_on(&mut self) {
        let before = self.machine.endpoint().offset();
        let has_grown = self.machine.stream_on(self.context.now, &mut self.outputs);
        self.position_file.note_streamed();
        if has_grown {
            self.note_window(before);
            replicas::fit_memory(&self.context, &mut self.machine, &mut self.outputs);
            self.perform();
            self.shutdown.move_ending(self.machine.written());
            self.context.node.replication.publish_offset(&self.machine);
        }
        self.place_barriers(has_grown);
    }

    /// Tells the state machines how to turn their steady times into those that users and other nodes see.
    fn follow_wall_clock(&mut self) {
        let offset_ms = clock::wall_offset_ms();
        self.machine.endpoint_mut().primary_mut().wall_offset_ms = offset_ms;
        if let Some(member) = &mut self.cluster {
            member.set_wall_offset(offset_ms);
        }
    }

    /// Performs periodic work. To be called several times a second.
    pub(crate) fn tick(&mut self, now: i64) {
        self.context.now = now;
        self.context.node.replication.traffic.sample(SteadyMs(now));
        self.follow_wall_clock();
        self.look_at_reader();
        self.take_durable();
        if let Some(place) = self.end_round() {
            self.note_sent(place);
        }
        self.configure();
        if !self.machine.endpoint().primary().has_spill() {
            self.spill.close(&self.context);
        }
        replicas::fit_memory(&self.context, &mut self.machine, &mut self.outputs);
        self.machine.endpoint_mut().primary_mut().is_ending = self.context.node.shutdown.until_ms().is_some();
        if self.context.node.shutdown.until_ms().is_none() {
            self.machine.resume_stream();
        }
        let save = replicas::other_save(&self.context);
        self.machine.step_replicas(now, primary::Input::OtherSave(save), &mut self.outputs);
        self.machine.tick(now, &mut self.outputs);
        self.settle();
        self.pump_snapshot();
        self.checkpoints.tick(&self.context, &self.machine);
        self.tick_group();
        self.fencing.tick(&self.context, &mut self.transport, &self.machine);
        self.step_confirmation();
        self.look_at_cluster();
        self.end_ack_waits();
        self.migrations.tick(now);
        self.perform_for_migrations();
        self.step_group();
    }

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
            && self.context.node.persistence.aof_error().is_none()
            && !self.majority.is_in_group()
    }

    fn handle(&mut self, message: ToPeers) {
        match message {
            ToPeers::Feed { commands, written, ends, until, awaited } => {
                for batch in commands {
                    self.context.node.replication.queued_bytes.fetch_sub(batch.bytes_len(), Ordering::Relaxed);
                    #[cfg(test)]
                    crate::core::trace::tell(crate::core::trace::Event::Streamed(&batch));
                    self.machine.feed(batch);
                }
                self.checkpoints.count_feed();
                match self.majority.is_in_group() {
                    true => self.note_fed_to_group(ends, until),
                    false => self.position_file.note_fed(ends),
                }
                if !written.is_empty() {
                    self.majority.await_majority(Waiter::Keys(written));
                }
                self.awaited = awaited.or(self.awaited);
            }
            ToPeers::Barrier(barrier) => self.majority.await_majority(Waiter::Core(barrier)),
            ToPeers::Rejoin(start) => self.rejoin(start.0, start.1),
            ToPeers::ProbePrimary(answer) => self.following.probe_primary(&self.context, &mut self.transport, answer),
            ToPeers::Cut { for_replicas, position } => self.cut(for_replicas, &position),
            ToPeers::Snapshot(step) => self.snapshot(step),
            ToPeers::Spilled { number, result } => self.spilled(number, result.as_ref().copied().map_err(String::as_str)),
            ToPeers::Wait(wait) => self.wait(wait),
            ToPeers::Marked => self.settle(),
            ToPeers::Publish { core, gathering_id } => {
                self.stream_on();
                self.settle();
                self.majority.publish(&self.context);
                self.context.to_cores.tell(core, ToCore::Published { gathering_id, reply: None });
            }
            ToPeers::WritesPaused(number) => self.writes_paused(number),
            ToPeers::Ending { until_ms, is_paused } => self.ending(until_ms, is_paused),
            ToPeers::EndWait { claimed, answers } => self.waits.end(&self.context, &self.machine, &claimed, answers),
            ToPeers::Restore(stored) => self.restore(*stored),
            ToPeers::Started { stored } => self.started(stored),
            ToPeers::Switched => self.switched(),
            ToPeers::Loaded(result) => self.loaded(result),
            ToPeers::Applied { parts, end } => {
                self.machine.skipped(self.context.now, self.context.node.replication.take_skipped_writes(), &mut self.outputs);
                self.machine.applied(self.context.now, parts, Offset(end), &mut self.outputs);
                self.settle();
            }
            ToPeers::Kill(clients) => clients.into_iter().for_each(|client| self.kill(ClientId(client))),
            ToPeers::ChangeId => {
                self.machine.endpoint_mut().primary_mut().change_id();
                self.publish();
            }
            ToPeers::CallOffShutdown => self.context.node.call_off_shutdown(&self.context.to_cores),
            ToPeers::Configured => {
                self.configure();
                self.settle();
            }
            ToPeers::Hello { message, own_address } => self.sentinel_greets(&message, &own_address),
            ToPeers::SentinelConnected => self.sentinel_connected(),
            ToPeers::ResetCounts => self.machine.endpoint_mut().primary_mut().counts = Counts::default(),
            ToPeers::Adopt(replica) => {
                self.machine.endpoint_mut().primary_mut().started_empty =
                    self.context.node.replication.started_empty.load(Ordering::Acquire);
                self.context.node.replication.has_unclaimed_backlog.store(false, Ordering::Relaxed);
                self.adopt(*replica);
                self.machine
                    .endpoint()
                    .primary()
                    .redis_releases()
                    .into_iter()
                    .for_each(|releases| self.context.node.search.note_redis_replicas(releases));
            }
            ToPeers::Ask { question, core, gathering_id } => self.ask(*question, Asking { core, gathering_id }),
            ToPeers::Migrate { transfer, core, gathering_id } => self.take_transfer(transfer, Asking { core, gathering_id }),
            ToPeers::Broadcast { is_shard, channel, message } => {
                self.step_cluster(|machine, _| machine.publish(is_shard, &channel, &message))
            }
            ToPeers::Exported(exported) => self.step_cluster(|machine, now| machine.exported(now, exported)),
            ToPeers::SlotsWithKeys(slots) => self.slots_with_keys(slots),
            ToPeers::AllKeysDropped => self.all_keys_dropped(),
            ToPeers::ImportClosed(client) => self.step_cluster(|machine, _| machine.source_has_left(client)),
            ToPeers::FailImports(why) => self.step_cluster(|machine, _| machine.give_up_imports(why)),
            ToPeers::Durable | ToPeers::Sleep(_) | ToPeers::Exit | ToPeers::AskSentinel { .. } => {}
        }
    }

    fn ask(&mut self, question: Question, asking: Asking) {
        if matches!(question, Question::ReplicaOf { primary: None, .. }) {
            self.declare_primary();
        }
        match question {
            Question::ReplicaOf { primary, in_exec: false } => self.replica_of(primary, Some(asking)),
            Question::ReplicaOf { primary, in_exec: true } => self.replica_of_in_exec(primary, asking),
            Question::Recover { local_ip } => self.recover(local_ip, asking),
            Question::Member(request) => self.answer_member(request, asking),
            Question::Timeline { first } => self.answer_timeline(first, asking),
            Question::Failover(ask) => self.fail_over(ask, asking),
            Question::Cluster(question) => self.take_cluster_question(Box::new(question), asking),
            Question::Search(question) => {
                self.search.ask(&self.context, question, asking);
                self.advance_search();
            }
            Question::Settled => {
                self.awaiting_role.push(asking);
                self.settle();
            }
        }
    }

    /// Answers [`Question::Settled`], if no role change is pending.
    fn answer_if_settled(&mut self) {
        if !self.machine.is_changing() && !self.cluster.as_ref().is_some_and(Member::is_changing) {
            std::mem::take(&mut self.awaiting_role).into_iter().for_each(|asking| self.context.reply(asking, Vec::new()));
        }
    }

    /// Carries out the outputs, answers clients whose wait is over, and publishes the new state.
    fn settle(&mut self) {
        self.perform();
        self.look_at_disk();
        self.shutdown.advance(&self.context, &mut self.machine, &mut self.outputs, &mut self.checkpoints);
        self.perform();
        self.waits.answer(&self.context, &self.machine);
        self.publish();
        self.answer_if_settled();
    }

    fn publish(&self) {
        if self.following.is_starting() {
            return;
        }
        let connections = self.connections.values().cloned().collect();
        let config = self.context.node.current_config();
        let before = self.context.node.replication.facts();
        self.context.node.replication.publish(&self.machine, connections, &config, self.context.now);
        events::of_replicas(&before, &self.context.node.replication.facts());
        if let Some(primary) = self.following.announced() {
            self.context.node.replication.announce(primary.as_ref());
        }
    }

    /// CLIENT KILL.
    fn kill(&mut self, connection: ClientId) {
        if self.connections.contains_key(&connection) {
            self.transport.shut_down(connection);
            self.closed(self.context.now, connection, "Connection reset by peer");
        }
    }

    /// Carries out the outputs, including any that they produce in turn.
    fn perform(&mut self) {
        while !self.outputs.is_empty() {
            self.position_file.record(&self.context, &self.machine, &mut *self.disk);
            for output in std::mem::take(&mut self.outputs) {
                match output {
                    Output::Replicas(output) => self.perform_for_replicas(output),
                    Output::Link(output) => self.perform_for_link(output),
                    Output::PauseWrites(true) => self.following.pause_writes(&self.context),
                    Output::PauseWrites(false) => self.context.node.replication.pauses_writes.store(false, Ordering::Release),
                    Output::Switch(mode) => {
                        self.context.node.replication.request(|pending| pending.mode = Some(mode));
                        self.context.to_cores.wake(ShardId::FIRST);
                    }
                    Output::Apply(StreamPart { bytes, db, end }) => {
                        self.context.to_cores.tell(ShardId::FIRST, ToCore::Apply { bytes, db, end: end.offset.0 });
                    }
                    Output::ForgetStream => {
                        self.checkpoints.reset();
                        self.context.to_cores.tell(ShardId::FIRST, ToCore::ForgetStream);
                    }
                    Output::Follows(primary) => self.follows(primary),
                    Output::Changed(reply) => self.replica_of_done(reply),
                }
            }
        }
    }

    /// Passes the configuration on, if it has changed.
    fn configure(&mut self) {
        let config = self.context.node.current_config();
        if !Arc::ptr_eq(&config, &self.context.config) {
            self.machine.endpoint_mut().primary_mut().configure(replicas::directives(&config));
            self.machine.endpoint_mut().link_mut().config =
                following::directives(&self.context.node, &self.following, self.cluster.as_ref());
            self.context.config = config.clone();
            self.step_cluster(|machine, _| machine.configure(config));
        }
    }

    /// Counts the checkpoints that are synced, and tells the primary. Call this when no output is left.
    fn look_at_disk(&mut self) {
        let is_due =
            self.checkpoints.count_synced(&self.context, &self.machine, self.majority.is_in_group() && self.lacks_record());
        let on_disk = self.checkpoints.on_disk();
        let link = self.machine.endpoint().link();
        if link.is_up() && link.on_disk() != on_disk {
            self.machine.step_link(self.context.now, Input::OnDisk(on_disk), &mut self.outputs);
            self.perform();
        }
        if is_due {
            self.checkpoints.place(&self.context, &self.machine);
        }
    }
}

impl<T: Transport> Owner for Peers<T> {
    fn connected(&mut self, now: i64, connection: ClientId, connected: Result<Ends, String>) {
        self.context.now = now;
        if self.following.is_primary(connection) {
            self.primary_connected(connection, connected);
        } else if self.majority.is_to_member(connection) {
            self.member_connected(connection, connected);
        } else if let Some(answer) = self.following.take_probe(connection) {
            let _start_went_on = connected.map(|_| answer.try_send(()));
            self.transport.shut_down(connection);
        } else if self.is_of_bus(connection) {
            let ips = connected.ok().map(|ends| (ip_of(&ends.peer), ip_of(&ends.local)));
            self.step_cluster(|machine, now| machine.connected(now, connection, ips));
        } else if self.migrations.has(connection) {
            if let Err(why) = connected {
                self.migrations.not_connected(connection, &why);
                self.perform_for_migrations();
            }
        } else if self.search.has(connection) {
            connected.err().iter().for_each(|why| self.search.closed(connection, why));
            self.advance_search();
        } else if connected.is_ok() {
            self.fencing.connected(&self.context, &mut self.transport, &self.machine, connection);
        } else {
            self.fencing.closed(connection);
        }
        self.step_group();
    }

    fn accepted(&mut self, now: i64, connection: ClientId, ends: &Ends) {
        self.context.now = now;
        self.step_cluster(|machine, now| machine.accepted(now, connection, ip_of(&ends.peer), ip_of(&ends.local)));
    }

    fn received(&mut self, now: i64, connection: ClientId, bytes: &[u8]) {
        self.context.now = now;
        if self.following.is_primary(connection) {
            self.context.node.replication.traffic.received(bytes.len() as u64);
            self.step_link(Input::Received(bytes));
        } else if self.connections.contains_key(&connection) {
            self.replica_said(connection, bytes);
            self.end_ack_waits();
        } else if self.majority.is_to_member(connection) {
            self.member_said(connection, bytes);
        } else if self.is_of_bus(connection) {
            self.step_cluster(|machine, now| machine.received(now, connection, bytes));
        } else if self.migrations.has(connection) {
            self.migrations.received(self.context.now, connection, bytes);
            self.perform_for_migrations();
        } else if self.search.has(connection) {
            self.search.received(now, connection, bytes);
            self.advance_search();
        } else {
            self.fencing.received(&self.context, &mut self.transport, &self.machine, connection, bytes);
        }
        self.step_group();
    }

    fn sent(&mut self, now: i64, connection: ClientId, bytes: u64) {
        self.context.now = now;
        if !self.following.is_primary(connection) && self.connections.contains_key(&connection) {
            self.context.node.replication.traffic.sent(bytes);
            self.sent_to_replica(connection, bytes);
            self.pump_snapshot();
        } else {
            self.cluster.iter_mut().for_each(|member| member.sent(connection, bytes));
        }
    }

    fn closed(&mut self, now: i64, connection: ClientId, why: &str) {
        self.context.now = now;
        if self.connections.remove(&connection).is_some() {
            if self.following.is_primary(connection) {
                self.primary_closed(why);
            } else {
                self.replica_closed(connection);
            }
        } else if self.majority.is_to_member(connection) {
            self.majority.member_closed(&self.context, &mut self.transport, connection);
        } else if self.is_of_bus(connection) {
            self.step_cluster(|machine, now| machine.closed(now, connection));
        } else if self.migrations.has(connection) {
            self.migration_closed(connection);
        } else if self.search.has(connection) {
            self.search.closed(connection, why);
            self.advance_search();
        } else {
            self.fencing.closed(connection);
        }
        self.step_group();
    }

    /// False while the node cannot keep up with its primary.
    fn wants_bytes(&self, connection: ClientId) -> bool {
        let node = &self.context.node;
        let is_tier_full = || {
            self.machine.endpoint().link().is_up()
                && node.tiering.as_ref().is_some_and(|tiering| tiering.refuses_stream(&node.current_config()))
        };
        !self.following.is_primary(connection) || (self.download.has_room() && self.machine.has_room() && !is_tier_full())
    }
}
