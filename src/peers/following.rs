//! The replica's side of `Peers`: the connection to the primary, the transfer of the primary's data set to a file or to the
//! coordinator, and pending REPLICAOF commands. [`Replicator`](kvreplication::replicator::Replicator) decides; this module
//! carries out its outputs.

use super::cluster::Member;
use super::transport::{Ends, Post, Purpose, Transport};
use super::{Asking, Peers};
use crate::acl::User;
use crate::core::shared::Node;
use crate::exchange::coordinator::{LoadTo, Order, Received, ReplicaLoad, ToCore};
use crate::exchange::peers::PeerConnection;
use crate::observe::{log, supervisor};
use crossbeam_channel::{Sender, unbounded};
use kvconfig::structures::PrimaryAddress;
use kvconfig::values::DisklessLoad;
use kvmachine::Address;
use kvreplication::failover::Ask;
use kvreplication::history::Position;
use kvreplication::link::{self, HistoryChange, Input, Output};
use kvreplication::replicator::ALREADY_CONNECTED;
use kvshard::ShardId;
use kvshard::codec::rdb::file::{Checksum, Event, FileReader};
use kvshard::keyspace::ClientId;
use std::collections::VecDeque;
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// While this many pieces of a data set are queued for the coordinator, nothing more is read from the primary.
const TRANSFER_WAITING_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Following {
    /// The connection to the primary, also while it is being made; `None`: there is none.
    connection: Option<ClientId>,
    /// The node was started as a replica and still loads its data set: the machine does not know of the primary yet, so its state is not published.
    pub is_starting: bool,
    transfer: Transfer,
    /// The connection by which a start learns whether the primary is there.
    probe: Option<(ClientId, Sender<()>)>,
    /// REPLICAOF commands that have not taken effect, the oldest first. `None`: a change for the group.
    orders: VecDeque<Option<ReplicaOf>>,
    /// Number of write pauses requested so far, by FAILOVER or the cluster. Identifies the latest pause.
    pauses: u64,
    /// Set by a REPLICAOF that leaves the link down, and cleared when the link comes up. While it is set, the primary's data set
    /// is accepted even if it is empty.
    is_ordered: bool,
    /// The link has been up since the process started.
    was_linked: bool,
}

struct ReplicaOf {
    /// `None`: NO ONE.
    primary: Option<PrimaryAddress>,
    /// `None`: the order is the cluster's, or the command stands in a transaction and is answered already.
    asker: Option<Asking>,
}

/// Where the data set that comes from the primary goes.
#[derive(Default)]
enum Transfer {
    #[default]
    None,
    ToFile(DataSetFile),
    /// The coordinator loads it while it is being received.
    ToCoordinator(Sender<Received>),
}

/// Length of the file prefix that is examined for keys: more than an empty data set takes.
const BEGINNING_BYTES: usize = 4096;

struct DataSetFile {
    path: PathBuf,
    file: File,
    /// The number of bytes received so far, and the first [`BEGINNING_BYTES`] of them.
    len: u64,
    beginning: Vec<u8>,
    /// The node has data of the same history.
    is_same_history: bool,
}

impl DataSetFile {
    fn has_keys(&self) -> bool {
        let mut reader = FileReader::new(Checksum::Off);
        loop {
            match reader.next(&self.beginning) {
                Ok(Some(Event::End(_))) => return false,
                Ok(Some(Event::Aux { .. } | Event::SelectDb(_) | Event::ResizeDb { .. })) => {}
                // A damaged file is rejected elsewhere.
                Ok(Some(_) | None) | Err(_) => return true,
            }
        }
    }
}

impl<T: Transport> Peers<T> {
    // ---- the role ----

    /// The node starts as a primary and is about to load a data set, which ends at this place of a history.
    pub(super) fn restore(&mut self, stored: Position) {
        self.machine.restore_as_primary(self.now, stored, &mut self.outputs);
        self.settle();
    }

    /// The node has started as a replica and has loaded its data set.
    pub(super) fn started(&mut self, stored: Option<Position>) {
        self.following.is_starting = false;
        if let Some(primary) = self.config.replicaof.clone() {
            self.machine.start_as_replica(self.now, address(primary), stored, &mut self.outputs);
        }
        self.settle();
    }

    pub(super) fn probe_primary(&mut self, answer: Sender<()>) {
        if let Some(primary) = self.config.replicaof.clone() {
            let connection = self.node.new_client_id();
            self.following.probe = Some((connection, answer));
            self.transport.connect(connection, &address(primary), Purpose::Replication);
        }
    }

    /// Changes the role on the group's behalf.
    pub(super) fn change_role(&mut self, primary: Option<Address>) {
        if self.machine.is_changing() || self.machine.endpoint().link().primary() != primary.as_ref() {
            if self.machine.replica_of(self.now, primary, &mut self.outputs).is_ok() {
                self.following.orders.push_back(None);
            }
            self.perform();
        }
    }

    pub(super) fn replica_of(&mut self, primary: Option<PrimaryAddress>, asker: Option<Asking>) {
        if self.designate(primary.clone().map(address)) {
            asker.into_iter().for_each(|asker| self.await_role(asker, primary.is_none()));
            return self.settle();
        }
        if let (Err(error), Some(asker)) = (self.order_replica_of(primary, asker), asker) {
            self.reply(asker, error);
        }
    }

    /// Answers a REPLICAOF before it takes effect. INFO and CONFIG REWRITE, which Sentinel sends in the same transaction, have the
    /// new primary at once.
    pub(super) fn replica_of_in_exec(&mut self, primary: Option<PrimaryAddress>, asker: Asking) {
        if self.designate(primary.clone().map(address)) {
            self.settle();
            return self.reply(asker, b"+OK\r\n".to_vec());
        }
        let is_same = self.following.orders.is_empty()
            && primary.clone().is_some_and(|primary| self.machine.endpoint().link().primary() == Some(&address(primary)));
        let reply = self.order_replica_of(primary.clone(), None).map(|()| {
            self.node.set_replicaof(primary);
            if is_same { ALREADY_CONNECTED } else { "+OK\r\n" }.into()
        });
        self.reply(asker, reply.unwrap_or_else(|error| error));
    }

    /// An error is the reply for the client.
    fn order_replica_of(&mut self, primary: Option<PrimaryAddress>, asker: Option<Asking>) -> Result<(), Vec<u8>> {
        self.following.orders.push_back(Some(ReplicaOf { primary: primary.clone(), asker }));
        let ordered = self.machine.replica_of(self.now, primary.map(address), &mut self.outputs);
        if ordered.is_err() {
            self.following.orders.pop_back();
        }
        self.settle();
        ordered.map_err(|text| format!("-ERR {text}\r\n").into_bytes())
    }

    /// The oldest REPLICAOF has taken effect.
    pub(super) fn replica_of_done(&mut self, reply: &str) {
        if let Some(order) = self.following.orders.pop_front().flatten() {
            // If the link is up, the command has only repeated the current primary.
            self.following.is_ordered = !self.machine.endpoint().link().is_up();
            // First, so that a client that has the answer finds the new role in INFO.
            self.publish();
            order.asker.into_iter().for_each(|asker| self.reply(asker, reply.into()));
        }
    }

    /// Sets the directive `replicaof`, for CONFIG GET and CONFIG REWRITE.
    pub(super) fn remember(&mut self, primary: Option<Address>) {
        self.node.set_replicaof(primary.map(|Address { host, port }| PrimaryAddress { host, port }));
        ShardId::all(self.to_cores.cores()).for_each(|core| self.to_cores.tell(core, ToCore::Configure));
    }

    /// FAILOVER.
    pub(super) fn fail_over(&mut self, ask: Ask, asker: Asking) {
        self.stream_on();
        let answer = self.machine.fail_over(self.now, ask, &mut self.outputs);
        self.settle();
        self.reply(asker, answer.map_or_else(|text| format!("-ERR {text}\r\n").into_bytes(), |()| b"+OK\r\n".to_vec()));
    }

    pub(super) fn pause_writes(&mut self) {
        self.following.pauses += 1;
        self.node.replication.pauses_writes.store(true, Ordering::Release);
        let number = self.following.pauses;
        self.node.replication.request(|pending| pending.pause = Some(number));
        self.to_cores.wake(ShardId::FIRST);
    }

    /// Called when the write pause with this number is in effect.
    pub(super) fn writes_paused(&mut self, number: u64) {
        self.stream_on();
        // A different number belongs to an earlier FAILOVER, which has been aborted.
        if number == self.following.pauses {
            self.machine.endpoint_mut().writes_are_paused();
            self.paused_for_cluster();
        }
    }

    /// All shards have taken the mode that was ordered.
    pub(super) fn switched(&mut self) {
        self.stream_on();
        self.machine.switched(self.now, self.node.replication.mode(), &mut self.outputs);
        // These wait for the cluster's new slot map too.
        let awaiting_role = std::mem::take(&mut self.awaiting_role);
        self.settle();
        self.switched_for_cluster();
        self.awaiting_role = awaiting_role;
        self.answer_if_settled();
    }

    // ---- the connection ----

    pub(super) fn perform_for_link(&mut self, output: Output) {
        super::events::of_link(&output, self.machine.endpoint().link().primary());
        match output {
            Output::Connect(address) => {
                assert!(self.following.connection.is_none(), "the streams of two connections never mix");
                let connection = self.node.new_client_id();
                self.following.connection = Some(connection);
                self.transport.connect(connection, &address, Purpose::Replication);
            }
            Output::Send(bytes) => {
                if let Some(connection) = self.following.connection {
                    self.transport.post(connection, Post::Bytes(bytes.into()));
                }
            }
            Output::Close => {
                if let Some(connection) = self.following.connection.take() {
                    self.connections.remove(&connection);
                    self.transport.shut_down(connection);
                }
            }
            Output::LoadBegins { bytes, to, is_same_history } => self.load_begins(bytes, to, is_same_history),
            Output::LoadBytes(bytes) => self.load_bytes(bytes),
            Output::LoadEnds => self.load_ends(),
            Output::LoadAborted => self.drop_transfer(),
            Output::History(HistoryChange::LinkUp) => {
                self.following.is_ordered = false;
                self.following.was_linked = true;
                self.node.replication.started_empty.store(false, Ordering::Release);
                supervisor::tell(
                    "STATUS=MASTER <-> REPLICA sync: Finished with success. Ready to accept connections in read-write mode.",
                );
            }
            // The state machine has already handled these.
            Output::History(_) | Output::FailoverAnswered(_) | Output::DropBlock => {}
            Output::Log(level, message) => log::write(level, &message),
        }
    }

    /// Whether this is the present connection to the primary, not an earlier one or a replica's.
    pub(super) fn is_primary(&self, connection: ClientId) -> bool {
        self.following.connection == Some(connection)
    }

    pub(super) fn step_link(&mut self, input: Input<'_>) {
        self.machine.step_link(self.now, input, &mut self.outputs);
        self.settle();
    }

    pub(super) fn primary_connected(&mut self, connection: ClientId, connected: Result<Ends, String>) {
        match connected {
            Ok(Ends { peer, local }) => {
                let about = PeerConnection {
                    id: connection.0,
                    peer,
                    local,
                    name: Vec::new(),
                    user: User::unlimited().clone(),
                    is_primary: true,
                    created_ms: self.now,
                };
                self.connections.insert(connection, Arc::new(about));
                self.machine.endpoint_mut().link_mut().config = directives(&self.node, &self.following, self.cluster.as_ref());
                self.step_link(Input::Connected);
            }
            Err(why) => {
                self.following.connection = None;
                self.step_link(Input::ConnectFailed(why));
            }
        }
    }

    pub(super) fn primary_closed(&mut self, why: &str) {
        self.following.connection = None;
        self.step_link(Input::Closed(why.to_owned()));
    }

    /// Whether more may be read from the primary.
    pub(super) fn has_room(&self) -> bool {
        let is_taken = match &self.following.transfer {
            Transfer::ToCoordinator(sender) => sender.len() < TRANSFER_WAITING_MAX,
            Transfer::None | Transfer::ToFile(..) => true,
        };
        is_taken && self.machine.has_room()
    }

    // ---- the data set ----

    fn load_begins(&mut self, total: Option<u64>, to: link::LoadTo, is_same_history: bool) {
        let (to, shows_old) = match to {
            link::LoadTo::Disk => return self.create_file(is_same_history),
            link::LoadTo::Memory => (LoadTo::EmptiedShards, false),
            link::LoadTo::Beside => (LoadTo::Beside, is_same_history),
        };
        let (sender, received) = unbounded();
        self.following.transfer = Transfer::ToCoordinator(sender);
        self.order_load(ReplicaLoad::Stream { received, total, to, shows_old });
    }

    fn create_file(&mut self, is_same_history: bool) {
        let path = PathBuf::from(format!("temp-{}.{}.rdb", self.now / 1000, std::process::id()));
        match self.disk.create(&path) {
            Ok(file) => {
                let file = DataSetFile { path, file, len: 0, beginning: Vec::new(), is_same_history };
                self.following.transfer = Transfer::ToFile(file);
            }
            Err(error) => {
                self.load_failed(format!("Opening the temp file needed for MASTER <-> REPLICA synchronization: {error}"))
            }
        }
    }

    fn load_bytes(&mut self, bytes: Vec<u8>) {
        match &mut self.following.transfer {
            Transfer::ToFile(to) => {
                let offset = to.len;
                let room = BEGINNING_BYTES - to.beginning.len();
                to.beginning.extend_from_slice(&bytes[..room.min(bytes.len())]);
                to.len += bytes.len() as u64;
                if let (_, Err(error)) = self.disk.write(&to.file, bytes, offset) {
                    self.load_failed(format!(
                        "Write error writing to the DB dump file needed for MASTER <-> REPLICA synchronization: {error}"
                    ));
                }
            }
            // If the coordinator has aborted the load, it reports that through `ToPeers::Loaded`.
            Transfer::ToCoordinator(sender) => drop(sender.send(Received::Bytes(bytes))),
            Transfer::None => {}
        }
    }

    fn load_ends(&mut self) {
        match std::mem::take(&mut self.following.transfer) {
            Transfer::ToFile(file) if self.is_refused(&file) => {
                let _gone_already = self.disk.remove(&file.path);
                self.machine.load_failed(self.now, link::EMPTY_MASTER.to_owned(), &mut self.outputs);
            }
            Transfer::ToFile(DataSetFile { path, file, .. }) => self.order_load(ReplicaLoad::File { path, file }),
            Transfer::ToCoordinator(sender) => drop(sender.send(Received::Whole)),
            Transfer::None => {}
        }
    }

    /// Whether the data set shows that the primary has lost its data. Only kvcore says so itself, in its reply to PSYNC.
    fn is_refused(&self, file: &DataSetFile) -> bool {
        self.following.keeps_data(&self.node) && !self.is_in_group() && !file.is_same_history && !file.has_keys()
    }

    fn order_load(&self, load: ReplicaLoad) {
        let persistence = &self.node.persistence;
        persistence.close_for_another(load.phase());
        // If the coordinator is gone the node is ending.
        let _gone = self.node.to_coordinator.send(Order::LoadForReplica(load));
    }

    fn load_failed(&mut self, why: String) {
        self.drop_transfer();
        self.machine.load_failed(self.now, why, &mut self.outputs);
    }

    fn drop_transfer(&mut self) {
        if let Transfer::ToFile(file) = std::mem::take(&mut self.following.transfer) {
            let _gone_already = self.disk.remove(&file.path);
        }
    }

    pub(super) fn loaded(&mut self, result: Result<Option<u32>, String>) {
        if result.is_ok() {
            self.node.replication.has_gap.store(false, Ordering::Release);
            let _of_the_old_data = self.node.replication.take_skipped_writes();
            self.cluster.iter_mut().for_each(|member| member.has_new_data());
        }
        self.machine.loaded(self.now, result, &mut self.outputs);
        self.settle();
    }
}

impl Following {
    pub(crate) fn new(is_starting: bool) -> Following {
        Following { is_starting, ..Following::default() }
    }

    pub(crate) fn take_probe(&mut self, connection: ClientId) -> Option<Sender<()>> {
        self.probe.take_if(|(id, _)| *id == connection).map(|(_, answer)| answer)
    }

    /// Whether `replica-refuse-empty-master` has something to protect.
    fn keeps_data(&self, node: &Node) -> bool {
        // The count of keys lags behind the load at the start.
        let has_data = node.keys() > 0 || !(self.was_linked || node.replication.started_empty.load(Ordering::Acquire));
        node.current_config().replica_refuse_empty_master && !self.is_ordered && has_data
    }

    /// The primary named by the last pending REPLICAOF that was answered early because it was in a transaction. The inner `None`:
    /// NO ONE.
    pub(crate) fn announced(&self) -> Option<Option<PrimaryAddress>> {
        self.orders.iter().flatten().rfind(|order| order.asker.is_none()).map(|order| order.primary.clone())
    }
}

pub(super) fn address(PrimaryAddress { host, port }: PrimaryAddress) -> Address {
    Address { host, port }
}

/// The directives for the link to the primary. What `repl-diskless-load` means depends on whether the node has keys now.
pub(super) fn directives(node: &Node, following: &Following, member: Option<&Member>) -> link::Config {
    let config = node.current_config();
    let text = |text: &[u8]| (!text.is_empty()).then(|| text.to_vec());
    let port = if config.replica_announce_port > 0 { config.replica_announce_port } else { config.replication_port() };
    link::Config {
        masterauth: text(&config.masterauth),
        masteruser: text(&config.masteruser),
        port,
        replica_announce_ip: text(&config.replica_announce_ip).map(|ip| String::from_utf8_lossy(&ip).into_owned()),
        cluster_node_id: member.map(Member::id),
        primary_node_id: member.and_then(Member::primary_id),
        keeps_data: following.keeps_data(node),
        is_member: config.commits_by_majority(),
        repl_timeout_s: config.repl_timeout,
        load_to: match config.repl_diskless_load {
            // Only loading from a file reveals an empty data set before the old data is dropped.
            _ if config.replica_refuse_empty_master => link::LoadTo::Disk,
            DisklessLoad::OnEmptyDb if node.keys() == 0 => link::LoadTo::Memory,
            // A member keeps its data until it has all of the new.
            DisklessLoad::Flushdb | DisklessLoad::FlushBeforeLoad if config.commits_by_majority() => link::LoadTo::Disk,
            DisklessLoad::Flushdb | DisklessLoad::FlushBeforeLoad => link::LoadTo::Memory,
            DisklessLoad::Disabled | DisklessLoad::OnEmptyDb => link::LoadTo::Disk,
            DisklessLoad::Swapdb => link::LoadTo::Beside,
        },
    }
}
