//! A replica's connection to its primary, and the changes of role that are pending.

use super::context::Context;
use super::member::Member;
use super::transport::{Post, Purpose, Transport};
use super::{Asking, Established};
use crate::core::shared::Node;
use crate::observe::{log, supervisor};
use crossbeam_channel::Sender;
use kvconfig::structures::PrimaryAddress;
use kvconfig::values::DisklessLoad;
use kvmachine::Address;
use kvreplication::link;
use kvreplication::link::{HistoryChange, Link, Output};
use kvshard::ShardId;
use kvshard::keyspace::ClientId;
use std::collections::VecDeque;
use std::sync::atomic::Ordering;

#[derive(Default)]
pub(super) struct Following {
    /// The connection to the primary, also while it is being made; `None`: there is none.
    connection: Option<ClientId>,
    /// The node was started as a replica and still loads its data set: the machine does not know of the primary yet, so its state is not published.
    is_starting: bool,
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

pub(super) struct ReplicaOf {
    /// `None`: NO ONE.
    pub primary: Option<PrimaryAddress>,
    /// `None`: the order is the cluster's, or the command stands in a transaction and is answered already.
    pub asker: Option<Asking>,
}

impl Following {
    pub(crate) fn new(is_starting: bool) -> Following {
        Following { is_starting, ..Following::default() }
    }

    pub(super) fn probe_primary(&mut self, context: &Context, transport: &mut impl Transport, answer: Sender<()>) {
        if let Some(primary) = context.config.replicaof.clone() {
            let connection = context.node.clients.new_id();
            self.probe = Some((connection, answer));
            transport.connect(connection, &address(primary), Purpose::Replication);
        }
    }

    pub(super) fn pause_writes(&mut self, context: &Context) {
        self.pauses += 1;
        context.node.replication.pauses_writes.store(true, Ordering::Release);
        let number = self.pauses;
        context.node.replication.request(|pending| pending.pause = Some(number));
        context.to_cores.wake(ShardId::FIRST);
    }

    pub(super) fn perform(
        &mut self,
        context: &Context,
        transport: &mut impl Transport,
        connections: &mut Established,
        output: Output,
    ) {
        match output {
            Output::Connect(address) => {
                assert!(self.connection.is_none(), "the streams of two connections never mix");
                let connection = context.node.clients.new_id();
                self.connection = Some(connection);
                transport.connect(connection, &address, Purpose::Replication);
            }
            Output::Send(bytes) => {
                if let Some(connection) = self.connection {
                    transport.post(connection, Post::Bytes(bytes.into()));
                }
            }
            Output::Close => {
                if let Some(connection) = self.connection.take() {
                    connections.remove(&connection);
                    transport.shut_down(connection);
                }
            }
            Output::LoadBegins { .. } | Output::LoadBytes(_) | Output::LoadEnds | Output::LoadAborted => {
                unreachable!("the download gets the data set")
            }
            Output::History(HistoryChange::LinkUp) => {
                self.is_ordered = false;
                self.was_linked = true;
                context.node.replication.started_empty.store(false, Ordering::Release);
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
        self.connection == Some(connection)
    }

    pub(super) fn connection(&self) -> Option<ClientId> {
        self.connection
    }

    pub(super) fn is_starting(&self) -> bool {
        self.is_starting
    }

    pub(super) fn note_started(&mut self) {
        self.is_starting = false;
    }

    /// The connection has ended, or could not be made.
    pub(super) fn note_closed(&mut self) {
        self.connection = None;
    }

    pub(super) fn is_latest_pause(&self, number: u64) -> bool {
        number == self.pauses
    }

    /// Queues a REPLICAOF. `None`: a change of role that the group has ordered.
    pub(super) fn add_order(&mut self, order: Option<ReplicaOf>) {
        self.orders.push_back(order);
    }

    pub(super) fn has_orders(&self) -> bool {
        !self.orders.is_empty()
    }

    /// The oldest order has taken effect. Returns it, unless it is the group's.
    pub(super) fn end_order(&mut self, link: &Link) -> Option<ReplicaOf> {
        let order = self.orders.pop_front()??;
        // If the link is up, the command has only repeated the current primary.
        self.is_ordered = !link.is_up();
        Some(order)
    }

    pub(crate) fn take_probe(&mut self, connection: ClientId) -> Option<Sender<()>> {
        self.probe.take_if(|(id, _)| *id == connection).map(|(_, answer)| answer)
    }

    /// Whether `replica-refuse-empty-master` has something to protect.
    pub(super) fn keeps_data(&self, node: &Node) -> bool {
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
        group: config.replication_group.to_vec(),
        codecs: config.repl_compression.codecs(),
        repl_timeout_s: config.repl_timeout,
        load_to: match config.repl_diskless_load {
            // Only loading from a file reveals an empty data set before the old data is dropped.
            _ if config.replica_refuse_empty_master => link::LoadTo::Disk,
            DisklessLoad::OnEmptyDb if node.keys() == 0 => link::LoadTo::Memory,
            // A member keeps its data until it has received the whole new data set.
            DisklessLoad::Flushdb | DisklessLoad::FlushBeforeLoad if config.commits_by_majority() => link::LoadTo::Disk,
            DisklessLoad::Flushdb | DisklessLoad::FlushBeforeLoad => link::LoadTo::Memory,
            DisklessLoad::Disabled | DisklessLoad::OnEmptyDb => link::LoadTo::Disk,
            DisklessLoad::Swapdb => link::LoadTo::Beside,
        },
    }
}
