//! A Redis Cluster node as a pure state machine: membership, slot ownership, failure detection and failover.
//!
//! It has no sockets, clock, threads or randomness of its own. The caller passes in timestamped events and carries out the
//! [`Output`]s in order; in the server, `peers/` is that caller. Large clusters can therefore be simulated in one thread and
//! replayed from a seed (`tests`). Packets, files, log lines and replies match redis-server 7.0.15, so its nodes can be in the
//! same cluster.
//!
//! - [`node`], [`slots`], [`topology`]: this node's view of the cluster; [`client_address`]; [`packet`]: the wire format; [`config_file`]: nodes.conf
//! - `beat`: PING, PONG, gossip; `failure`: failure detection; `claims`: conflicting claims to a slot; `health`: whether the
//!   cluster is up
//! - `epochs`: new config epochs without an election; `mandate`, [`copies`]: shards with `replication-commit majority`
//! - `election`: automatic failover; `manual`: manual failover; `placement`: replica migration to orphaned primaries
//! - [`export`], `import`, `handover`, `migration`: atomic slot migration
//! - `standing`: what a replica's data is good for; `upstream`: the commands that a replica gets from a Valkey primary
//! - [`requests`], `show`: the CLUSTER command; [`slot_map`]: the routing table that the cores use

mod answers;
mod beat;
mod claims;
pub mod client_address;
pub mod config_file;
pub mod copies;
mod election;
mod epochs;
pub mod export;
mod failure;
mod handover;
mod health;
mod import;
mod mandate;
mod manual;
mod migration;
pub mod node;
mod packet;
mod placement;
pub mod requests;
mod show;
pub mod slot_map;
pub mod slots;
mod standing;
#[cfg(test)]
mod tests;
mod topology;
mod upstream;

use client_address::ClientAddress;
use config_file::Stored;
use election::Election;
use export::{Export, Exports, Job};
use health::Health;
use kvconfig::Config;
use kvconfig::load::BUS_PORT_DISTANCE;
use kvmachine::{Action, Address, LONGEST_MS, Level};
use kvshard::ShardId;
use kvshard::keyspace::ClientId;
use kvshard::keyspace::slot::SlotId;
use kvshard::random::Random;
pub use mandate::Mandate;
use manual::Manual;
use node::{CorePorts, Flags, Node, NodeAddress, NodeId};
use packet::{Body, Head, Kind, Malformed, Packet};
use slot_map::SlotMap;
use slots::SlotSet;
use standing::Standing;
use std::collections::BTreeMap;
use std::sync::Arc;
use topology::{NodeKey, Topology};

/// The period of [`Cluster::tick`].
pub const TICK_MS: u64 = 100;
/// First id of outbound connections. Client ids never get this high.
const FIRST_CONNECTION: u64 = 1 << 48;
/// Largest packet accepted from an unidentified node: a MEET in a cluster of ten thousand nodes takes 110 KB.
const STRANGERS_BYTES_MAX: usize = 1 << 20;
/// Largest packet accepted from any node; must fit a published message and its channel.
const PACKET_BYTES_MAX: usize = 1 << 30;
/// Higher epochs are invalid: incrementing them could wrap around to 0.
const EPOCH_MAX: u64 = i64::MAX as u64;

/// What the caller is to do.
#[derive(Debug)]
pub enum Output {
    /// Write [`Cluster::stored`] to nodes.conf before carrying out the next output. `syncs`: also fsync the file, because other
    /// nodes are about to learn of an epoch or of slots that this node has taken over.
    Save {
        syncs: bool,
    },
    /// Install this slot map on all cores.
    Map(Arc<SlotMap>),
    Connection(Action),
    /// Replicate from this node; `None`: be a primary.
    Follow(Option<Address>),
    /// Pause (`true`) or resume client writes. Call [`Cluster::writes_are_paused`] once the pause is in effect.
    PauseWrites(bool),
    /// Deliver a message that was published on another node.
    Publish {
        is_shard: bool,
        channel: Vec<u8>,
        message: Vec<u8>,
    },
    /// Delete the keys of these slots, which belong to another node.
    DropKeys(Vec<SlotId>),
    /// Close a client's connection.
    CloseClient(ClientId),
    /// All keys are to be removed.
    DropAllKeys,
    /// Ask a core (`None`: all cores) for keys to migrate to another node. Pass the result to [`Cluster::exported`].
    Export(Option<ShardId>, Export),
    /// For the list of the last events.
    Event(EventKind, String),
    Log(Level, String),
}

/// What an [`Output::Event`] means to an operator.
#[derive(Clone, Copy, Debug)]
pub enum EventKind {
    Change,
    Trouble,
    /// The end of a trouble.
    Success,
}

/// The node's position in its replication stream.
#[derive(Clone, Copy, Default, Debug)]
pub struct Progress {
    /// Replication offset; on a replica, the offset applied so far.
    pub offset: u64,
    /// Milliseconds since this replica last heard from its primary.
    pub silence_ms: i64,
    /// This replica has failed to apply commands of its primary.
    pub has_skipped_writes: bool,
    /// This replica receives the stream of the primary that it was last told to follow.
    pub is_linked: bool,
    /// This replica has started without data, and has got none since.
    pub is_empty: bool,
    pub mandate: Mandate,
    /// For how long a majority of the shard's members has had no leader.
    pub leaderless_ms: i64,
}

/// A connection of the bus.
struct Link {
    /// The remote node; `None` until it has identified itself.
    node: Option<NodeKey>,
    /// Made by the other node.
    is_inbound: bool,
    since_ms: i64,
    is_established: bool,
    /// The remote and the local IP address.
    peer_ip: String,
    own_ip: String,
    /// Bytes of an unfinished packet.
    received: Vec<u8>,
    /// Number of bytes queued but not sent yet.
    unsent: u64,
}

/// Packet counters, indexed by packet kind.
#[derive(Default)]
struct Counts {
    sent: [u64; Kind::ALL.len()],
    received: [u64; Kind::ALL.len()],
    /// Connections closed because of `cluster-link-sendbuf-limit`.
    overflowed_links: u64,
}

pub struct Cluster {
    /// The time of the event that is being handled, milliseconds since 1970.
    now: i64,
    config: Arc<Config>,
    topology: Topology,
    links: BTreeMap<ClientId, Link>,
    next_connection: u64,
    random: Random,
    /// The highest epoch seen. Grows with each election.
    current_epoch: u64,
    /// The epoch in which this node has last voted.
    last_vote_epoch: u64,
    /// Nodes removed by CLUSTER FORGET, each with the time until which gossip may not re-add it.
    banned: BTreeMap<NodeId, i64>,
    health: Health,
    election: Election,
    manual: Manual,
    exports: Exports,
    /// On a replica: the slots that its primary has reported as moving.
    inherited: BTreeMap<SlotId, upstream::Transit>,
    /// Incoming atomic slot migrations, both running and finished.
    imports: Vec<Job>,
    arrivals: Vec<mandate::Arrival>,
    copies: BTreeMap<copies::KeyId, copies::CopyState>,
    handovers: Vec<handover::Handover>,
    /// Slots that were being imported when the process stopped, or that were migrated away atomically. Their keys are deleted
    /// right after loading at startup. On a replica: its primary's [disposable](Cluster::disposable) slots.
    abandoned: SlotSet,
    /// Other nodes' slots whose keys the cores were told to delete. That takes many turns, so some keys may still be there.
    dropped: SlotSet,
    /// A requested import that the source node has not started yet.
    wanted: Option<Job>,
    /// How many cores the node has.
    cores: usize,
    progress: Progress,
    standing: Standing,
    counts: Counts,
    ticks: u64,
    /// The data set is loaded. Until then the node sends nothing, and holds back the packets that it receives.
    is_open: bool,
    /// Packets of this kind are ignored (DEBUG DROP-CLUSTER-PACKET-FILTER).
    pub dropped_kind: Option<u16>,
    out: Vec<Output>,
    /// The next batch of outputs must start with [`Output::Save`], ahead of any [`Output::Map`].
    is_unsaved: bool,
    /// The next save of nodes.conf must be fsynced.
    must_sync: bool,
    /// The last save of nodes.conf was not fsynced.
    is_unsynced: bool,
    /// The current, last-vote and own config epochs in the last fsynced nodes.conf.
    synced_epochs: [u64; 3],
    is_map_old: bool,
    map_version: u64,
}

impl Cluster {
    /// `stored`: the contents of nodes.conf; `None`: there is no file, and the node starts a new cluster.
    pub fn new(now: i64, seed: u64, config: Arc<Config>, stored: Option<Stored>) -> Cluster {
        let mut random = Random::new(seed);
        let is_new = stored.is_none();
        let Stored { mut topology, current_epoch, last_vote_epoch, in_transit, is_unsynchronized } =
            stored.unwrap_or_else(|| {
                let own = Node::new(now, random_id(&mut random), Flags::MYSELF.with(Flags::PRIMARY));
                Stored {
                    topology: Topology::new(own),
                    current_epoch: 0,
                    last_vote_epoch: 0,
                    in_transit: SlotSet::default(),
                    is_unsynchronized: false,
                }
            });
        // A nodes.conf written by redis-server 7.0 has no shard id.
        let lacks_shard = topology.own().shard_id.is_none();
        topology.own_mut().shard_id.get_or_insert_with(|| random_id(&mut random));
        let mut cluster = Cluster {
            now,
            config: config.clone(),
            topology,
            links: BTreeMap::new(),
            next_connection: FIRST_CONNECTION,
            random,
            current_epoch,
            last_vote_epoch,
            banned: BTreeMap::new(),
            health: Health::default(),
            election: Election::default(),
            manual: Manual::default(),
            exports: Exports::default(),
            inherited: BTreeMap::new(),
            imports: Vec::new(),
            arrivals: Vec::new(),
            copies: BTreeMap::new(),
            handovers: Vec::new(),
            abandoned: in_transit,
            dropped: SlotSet::default(),
            wanted: None,
            cores: 1,
            progress: Progress::default(),
            standing: Standing::new(is_unsynchronized),
            counts: Counts::default(),
            ticks: 0,
            is_open: false,
            dropped_kind: None,
            out: Vec::new(),
            is_unsaved: lacks_shard,
            must_sync: is_new,
            is_unsynced: false,
            synced_epochs: [0; 3],
            is_map_old: true,
            map_version: 0,
        };
        let id = cluster.topology.own().id;
        cluster.log(
            Level::Notice,
            match is_new {
                true => format!("No cluster configuration found, I'm {id}"),
                false => format!("Node configuration loaded, I'm {id}"),
            },
        );
        cluster.configure(config);
        cluster
    }

    /// Takes the outputs produced by the events since the last call.
    pub fn take_outputs(&mut self) -> Vec<Output> {
        let mut outputs = Vec::new();
        if std::mem::take(&mut self.is_unsaved) {
            let epochs = [self.current_epoch, self.last_vote_epoch, self.topology.own().config_epoch];
            let syncs = std::mem::take(&mut self.must_sync) | (std::mem::replace(&mut self.synced_epochs, epochs) != epochs);
            self.is_unsynced = !syncs;
            outputs.push(Output::Save { syncs });
        }
        if std::mem::take(&mut self.is_map_old) {
            outputs.push(Output::Map(self.new_map()));
        }
        outputs.append(&mut self.out);
        outputs
    }

    /// Builds a slot map from the current state, with a new version number.
    pub fn new_map(&mut self) -> Arc<SlotMap> {
        self.map_version += 1;
        Arc::new(SlotMap::of(self))
    }

    /// Whether the connection is a bus link or a slot migration connection.
    pub fn has_link(&self, connection: ClientId) -> bool {
        self.links.contains_key(&connection) || self.exports.has(connection)
    }

    /// The content of nodes.conf.
    pub fn stored(&self) -> String {
        let mut in_transit = self.abandoned.clone();
        self.imports.iter().filter(|job| job.outcome.is_none()).for_each(|job| in_transit.extend(job.slots.iter()));
        // Gossip may report the handover of closed slots before their new owner replies.
        self.exports.closed().filter(|_| !self.is_replica()).into_iter().for_each(|slots| in_transit.extend(slots.iter()));
        config_file::write(
            &self.topology,
            self.current_epoch,
            self.last_vote_epoch,
            &in_transit,
            self.standing.is_unsynchronized(),
        )
    }

    /// The primary to replicate from at startup; `None`: this node is a primary.
    pub fn primary_address(&self) -> Option<Address> {
        self.topology.own().primary.map(|primary| self.address_of(primary, self.config.tls_replication))
    }

    pub fn primary_id(&self) -> Option<NodeId> {
        self.topology.own().primary.map(|primary| self.topology.get(primary).id)
    }

    pub fn is_replica(&self) -> bool {
        self.topology.own().is_replica()
    }

    pub fn own_id(&self) -> NodeId {
        self.topology.own().id
    }

    /// The last [`Output::Save`] has failed. It is repeated within a second.
    pub fn save_failed(&mut self) {
        self.is_unsynced = true;
    }

    /// Connections of the bus, for INFO.
    pub fn connections(&self) -> usize {
        self.links.values().filter(|link| link.is_established).count()
    }

    // ---- events ----

    /// Applies the initial or a changed configuration.
    pub fn configure(&mut self, config: Arc<Config>) {
        let (own, place) = (self.topology.own_mut(), own_place(&config));
        let ip = if place.ip.is_empty() && self.config.cluster_announce_ip.is_empty() {
            own.place.ip.clone()
        } else {
            place.ip.clone()
        };
        let place = NodeAddress { ip, ..place };
        let hostname = String::from_utf8_lossy(&config.cluster_announce_hostname).into_owned();
        own.human_name = String::from_utf8_lossy(&config.cluster_announce_human_nodename).into_owned();
        own.for_clients = ClientAddress::configured(&config);
        let flags = own.flags;
        own.flags.set(Flags::NO_FAILOVER, config.cluster_replica_no_failover);
        let is_same = own.place == place && own.hostname == hostname && own.flags == flags;
        (own.place, own.hostname, self.config) = (place, hostname, config);
        if !is_same {
            self.changed();
        }
        // The slot map also depends on other directives, which control what is refused.
        self.is_map_old = true;
    }

    /// `ports`: the per-core client ports, if enabled.
    pub fn set_cores(&mut self, cores: usize, ports: Option<CorePorts>) {
        self.cores = cores;
        self.topology.own_mut().core_ports = ports;
    }

    /// Called when the data set is loaded. `with_keys`: the slots that contain keys.
    pub fn open(&mut self, now: i64, with_keys: &[SlotId]) {
        (self.now, self.is_open, self.health.is_due) = (now, true, true);
        self.begin_alone();
        let own = self.topology.own_key();
        let abandoned = if self.is_replica() { SlotSet::default() } else { std::mem::take(&mut self.abandoned) };
        let abandoned: SlotSet = abandoned.iter().filter(|slot| self.topology.owner(*slot) != Some(own)).collect();
        if !abandoned.is_empty() {
            self.topology.importing.retain(|slot, _| !abandoned.contains(*slot));
            self.drop_keys(abandoned.iter().collect());
            self.changed();
        }
        if !self.is_replica() {
            with_keys.iter().filter(|slot| !abandoned.contains(**slot)).for_each(|slot| self.answer_for(*slot));
        }
        self.links.keys().copied().collect::<Vec<_>>().into_iter().for_each(|connection| self.received(now, connection, &[]));
        self.settle();
    }

    /// Updates the replication progress. Call this before delivering other events.
    pub fn progressed(&mut self, progress: Progress) {
        if progress.offset < self.progress.offset {
            // A full synchronization skips a part of the primary's stream.
            self.inherited.clear();
        }
        self.progress = progress;
        self.update_standing();
    }

    /// Runs periodic work. Call this every [`TICK_MS`].
    pub fn tick(&mut self, now: i64) {
        self.now = now;
        if !self.is_open {
            return;
        }
        self.ticks += 1;
        self.keep_links();
        let is_new_second = self.ticks.is_multiple_of(10);
        if is_new_second {
            self.ping_somebody();
        }
        self.watch();
        self.continue_exports();
        self.watch_handovers();
        self.watch_outdated();
        if self.is_in_group() {
            self.follow_targets();
        } else {
            self.slots_are_committed();
        }
        self.forget_ended_transits();
        if is_new_second {
            self.move_to_orphan();
            self.watch_imports();
            self.ask_for_slots();
            if self.is_unsynced {
                (self.is_unsaved, self.must_sync) = (true, true);
            }
        }
        self.health.is_due |= !self.health.is_up;
        self.settle();
    }

    /// Advances failovers and updates the cluster state after an event.
    fn settle(&mut self) {
        self.go_on_manually();
        self.go_on_electing();
        if std::mem::take(&mut self.health.is_due) {
            self.update_health();
        }
    }

    /// An outbound connection attempt has finished. `ips`: the remote and the local address; `None`: the attempt failed.
    pub fn connected(&mut self, now: i64, connection: ClientId, ips: Option<(String, String)>) {
        self.now = now;
        let Some((peer_ip, own_ip)) = ips else { return self.closed(now, connection) };
        if self.exports.has(connection) {
            return self.export_connected(connection);
        }
        let Some(link) = self.links.get_mut(&connection) else { return };
        (link.is_established, link.peer_ip, link.own_ip) = (true, peer_ip, own_ip);
        let Some(key) = link.node else { return };
        let node = self.topology.get_mut(key);
        let meets = node.flags.any(Flags::MEET);
        node.flags.set(Flags::MEET, false);
        self.beat(connection, if meets { Kind::Meet } else { Kind::Ping });
        self.ask_late_voter(connection);
        self.settle();
    }

    /// Another node has connected to the bus.
    pub fn accepted(&mut self, now: i64, connection: ClientId, peer_ip: String, own_ip: String) {
        self.now = now;
        let link = Link { is_inbound: true, is_established: true, peer_ip, own_ip, ..Link::new(now, None) };
        self.links.insert(connection, link);
    }

    /// Records that `bytes` queued bytes were written to the connection.
    pub fn sent(&mut self, connection: ClientId, bytes: u64) {
        if let Some(link) = self.links.get_mut(&connection) {
            link.unsent = link.unsent.saturating_sub(bytes);
        }
    }

    /// A connection has ended, or could not be made.
    pub fn closed(&mut self, now: i64, connection: ClientId) {
        self.now = now;
        if self.exports.has(connection) {
            return self.export_closed(connection);
        }
        let Some(key) = self.links.remove(&connection).and_then(|link| link.node) else { return };
        let node = self.topology.get_mut(key);
        node.link.take_if(|link| *link == connection);
        node.inbound.take_if(|link| *link == connection);
    }

    pub fn received(&mut self, now: i64, connection: ClientId, bytes: &[u8]) {
        self.now = now;
        if self.exports.has(connection) {
            self.export_received(connection, bytes);
            return self.settle();
        }
        let Some(link) = self.links.get_mut(&connection) else { return };
        if !self.is_open {
            // Other nodes' slot claims could delete keys that are still being loaded, and redis-server sends MEET only once.
            link.received.extend_from_slice(bytes);
            if link.received.len() > STRANGERS_BYTES_MAX {
                self.drop_link(connection);
            }
            return;
        }
        let mut received = std::mem::take(&mut link.received);
        received.extend_from_slice(bytes);
        let mut at = 0;
        // Handling a packet may close the connection.
        while let Some(link) = self.links.get_mut(&connection) {
            let length_max = if link.node.is_some() { PACKET_BYTES_MAX } else { STRANGERS_BYTES_MAX };
            match packet::length(&received[at..]) {
                Ok(Some(length)) if length > length_max => {
                    self.malformed(
                        connection,
                        Malformed { text: format!("A packet of {length} bytes is refused."), is_fatal: true },
                    );
                }
                Ok(Some(length)) if received.len() - at >= length => {
                    self.take_bytes(connection, &received[at..at + length]);
                    at += length;
                }
                Ok(_) => {
                    received.drain(..at);
                    link.received = received;
                    break;
                }
                Err(malformed) => self.malformed(connection, malformed),
            }
        }
        self.settle();
    }

    fn malformed(&mut self, connection: ClientId, Malformed { text, is_fatal }: Malformed) {
        self.log(Level::Warning, text);
        if is_fatal {
            self.drop_link(connection);
        }
    }

    fn take_bytes(&mut self, connection: ClientId, bytes: &[u8]) {
        match Packet::read(bytes) {
            Ok(Some(packet)) => {
                let kind = packet.kind.map(|kind| kind as u16);
                if let Some(kind) = kind {
                    self.counts.received[usize::from(kind)] += 1;
                }
                if kind.is_none() || kind != self.dropped_kind {
                    self.take_packet(connection, packet);
                }
            }
            Ok(None) => {}
            Err(malformed) => self.malformed(connection, malformed),
        }
    }

    // ---- packets ----

    fn take_packet(&mut self, connection: ClientId, packet: Packet) {
        let Packet { kind, head, body } = packet;
        if head.current_epoch.max(head.config_epoch) > EPOCH_MAX {
            return self.log(Level::Warning, "A packet of the cluster bus with an impossible epoch is ignored.".to_owned());
        }
        let sender = self.sender_of(connection, &head);
        if let Some(sender) = sender {
            self.take_head(sender, &head);
        }
        match (kind, body, sender) {
            (Some(kind @ (Kind::Ping | Kind::Pong | Kind::Meet)), Body::Beat { gossip, extensions }, _) => {
                self.take_beat(connection, kind, sender, &head, &gossip, extensions);
            }
            (_, Body::Fail(failed), sender) => self.take_failure(sender, &head, failed),
            (Some(kind), Body::Publish { channel, message }, Some(_)) => {
                self.out.push(Output::Publish { is_shard: kind == Kind::PublishShard, channel, message });
            }
            (Some(Kind::VoteRequest), _, Some(sender)) => self.answer_vote_request(sender, &head),
            (Some(Kind::Vote), _, Some(sender)) => self.take_vote(sender, &head),
            (Some(Kind::ManualStart), _, Some(sender)) => self.begin_to_hand_over(sender),
            (_, Body::Update { node: Some(node), config_epoch, slots }, Some(_)) => self.take_update(node, config_epoch, &slots),
            _ => {}
        }
    }

    /// The node that has sent a packet, if it is known.
    fn sender_of(&mut self, connection: ClientId, head: &Head) -> Option<NodeKey> {
        let link = self.links.get_mut(&connection)?;
        if let Some(known) = link.node.filter(|node| !self.topology.get(*node).is_in_handshake()) {
            return Some(known);
        }
        let sender = self.topology.find(head.sender?)?;
        if link.node.is_none() {
            link.node = Some(sender);
            if let Some(earlier) = self.topology.get_mut(sender).inbound.replace(connection) {
                self.drop_link(earlier);
            }
        }
        Some(sender)
    }

    fn take_head(&mut self, sender: NodeKey, head: &Head) {
        let now = self.now;
        let node = self.topology.get_mut(sender);
        node.heard_ms = now;
        if node.is_in_handshake() {
            return;
        }
        (node.offset, node.current_epoch) = (head.offset, head.current_epoch);
        self.raise_current_epoch(head.current_epoch);
        self.take_paused_offset(sender, head);
        self.confirm_outdated(sender, head);
    }

    /// Builds the header for this node's packets.
    fn head(&self) -> Head {
        let own = self.topology.own();
        let with_slots = self.topology.get(own.primary.unwrap_or(self.topology.own_key()));
        Head {
            sender: Some(own.id),
            current_epoch: self.current_epoch,
            config_epoch: with_slots.config_epoch,
            offset: self.announced_offset(),
            slots: with_slots.slots.clone(),
            primary: own.primary.map(|primary| self.topology.get(primary).id),
            place: own_place(&self.config),
            flags: own.flags,
            is_up: self.health.is_up,
            // A replica waits for this flag. It must not inherit slots that a migration's target may already serve.
            is_paused: self.manual.is_paused && self.exports.closed().is_none(),
            is_forced: false,
            is_extended: true,
            is_of_kvcore: true,
            is_of_member: self.is_in_group(),
        }
    }

    fn send(&mut self, connection: ClientId, kind: Kind, body: Body) {
        let packet = Packet { kind: Some(kind), head: self.head(), body };
        self.send_bytes(connection, kind, packet.write());
    }

    fn send_bytes(&mut self, connection: ClientId, kind: Kind, bytes: Vec<u8>) {
        let Some(link) = self.links.get_mut(&connection).filter(|link| link.is_established) else { return };
        link.unsent += bytes.len() as u64;
        self.counts.sent[kind as usize] += 1;
        self.out.push(Output::Connection(Action::Send { connection, bytes }));
    }

    /// Sends a packet to all nodes over the outbound links.
    fn broadcast(&mut self, kind: Kind, head: Head, body: Body) {
        let bytes = Packet { kind: Some(kind), head, body }.write();
        for (connection, _) in self.established() {
            self.send_bytes(connection, kind, bytes.clone());
        }
    }

    /// The outbound links and their nodes, except for nodes still in handshake.
    fn established(&self) -> Vec<(ClientId, NodeKey)> {
        let nodes = self.topology.iter().filter(|(_, node)| !node.is_in_handshake());
        nodes.filter_map(|(key, node)| Some((node.link?, key))).collect()
    }

    /// Forwards a local client's published message to the other nodes. `is_shard`: only to the nodes that have the same slots.
    pub fn publish(&mut self, is_shard: bool, channel: &[u8], message: &[u8]) {
        let body = Body::Publish { channel: channel.into(), message: message.into() };
        if !is_shard {
            return self.broadcast(Kind::Publish, self.head(), body);
        }
        let shard = self.topology.primary_of(self.topology.own_key());
        for (connection, node) in self.established() {
            if self.topology.primary_of(node) == shard && shard.is_some() {
                self.send(connection, Kind::PublishShard, body.clone());
            }
        }
    }

    // ---- connections ----

    /// Connects to nodes that have no outbound link, and drops nodes whose handshake has timed out.
    fn keep_links(&mut self) {
        let patience_ms = self.timeout_ms().max(1000);
        for key in self.topology.others() {
            let node = self.topology.get(key);
            let (link, inbound) = (node.link, node.inbound);
            if node.is_in_handshake() && self.now - node.known_since_ms > patience_ms {
                self.forget(key);
                continue;
            }
            if self.config.cluster_link_sendbuf_limit > 0 {
                [link, inbound].into_iter().flatten().for_each(|connection| self.limit_link(connection));
            }
            let node = self.topology.get(key);
            if node.link.is_none() && !node.flags.any(Flags::NO_ADDRESS) {
                self.connect(key);
            }
        }
    }

    fn connect(&mut self, key: NodeKey) {
        let connection = ClientId(self.next_connection);
        self.next_connection += 1;
        self.links.insert(connection, Link::new(self.now, Some(key)));
        let now = self.now;
        let node = self.topology.get_mut(key);
        node.link = Some(connection);
        // Count the attempt as a pending PING, so that an unreachable node times out too.
        if node.ping_sent_ms == 0 {
            node.ping_sent_ms = now;
        }
        let to = Address { host: node.place.ip.clone(), port: node.place.bus_port };
        self.out.push(Output::Connection(Action::Connect { connection, to }));
    }

    fn limit_link(&mut self, connection: ClientId) {
        let limit = self.config.cluster_link_sendbuf_limit;
        let Some(link) = self.links.get(&connection).filter(|link| link.unsent > limit) else { return };
        let way = if link.is_inbound { "from" } else { "to" };
        let node = link.node.map_or_else(String::new, |node| self.topology.get(node).id.to_string());
        let text = format!(
            "Freeing cluster link({way} node {node}, used memory: {}) due to exceeding send buffer memory limit.",
            link.unsent
        );
        self.log(Level::Warning, text);
        self.counts.overflowed_links += 1;
        self.drop_link(connection);
    }

    fn drop_link(&mut self, connection: ClientId) {
        self.closed(self.now, connection);
        self.out.push(Output::Connection(Action::Close(connection)));
    }

    fn drop_links_of(&mut self, key: NodeKey) {
        let node = self.topology.get(key);
        [node.link, node.inbound].into_iter().flatten().for_each(|connection| self.drop_link(connection));
    }

    /// Removes a node from the topology and closes its links.
    fn forget(&mut self, key: NodeKey) {
        self.drop_links_of(key);
        self.manual.forget(key, &mut self.out);
        self.topology.remove(key);
        self.changed();
    }

    // ---- helpers ----

    fn timeout_ms(&self) -> i64 {
        self.config.cluster_node_timeout.min(LONGEST_MS as u64) as i64
    }

    fn address_of(&self, key: NodeKey, has_tls: bool) -> Address {
        let place = &self.topology.get(key).place;
        Address { host: place.ip.clone(), port: place.port_with(has_tls, &self.config) }
    }

    /// Marks nodes.conf, the slot map and the cluster state as out of date.
    fn changed(&mut self) {
        if self.is_open && !self.is_replica() {
            (self.abandoned, self.dropped) = (self.still_gone(&self.abandoned), self.still_gone(&self.dropped));
            self.copies.retain(|key, _| self.topology.migrating.contains_key(&key.slot));
        }
        (self.is_unsaved, self.is_map_old, self.health.is_due) = (true, true, true);
    }

    /// The slots among `slots` that have not returned to this node.
    fn still_gone(&self, slots: &SlotSet) -> SlotSet {
        let is_elsewhere = |slot| self.topology.owner(slot).is_some_and(|owner| owner != self.topology.own_key());
        slots.iter().filter(|slot| is_elsewhere(*slot) && !self.topology.importing.contains_key(slot)).collect()
    }

    /// Has the cores delete the keys of slots that this node has lost.
    fn drop_keys(&mut self, slots: Vec<SlotId>) {
        self.dropped.extend(slots.iter().copied());
        self.out.push(Output::DropKeys(slots));
    }

    fn log(&mut self, level: Level, text: String) {
        self.out.push(Output::Log(level, text));
    }
}

impl Link {
    fn new(now: i64, node: Option<NodeKey>) -> Link {
        Link {
            node,
            is_inbound: false,
            since_ms: now,
            is_established: false,
            peer_ip: String::new(),
            own_ip: String::new(),
            received: Vec::new(),
            unsent: 0,
        }
    }
}

fn random_id(random: &mut Random) -> NodeId {
    let digits: Vec<u8> = (0..node::ID_BYTES).map(|_| b"0123456789abcdef"[random.below(16) as usize]).collect();
    NodeId::parse(&digits).expect("hexadecimal digits")
}

/// The address that this node announces. The IP is empty unless `cluster-announce-ip` is set: other nodes take it from the
/// connection.
fn own_place(config: &Config) -> NodeAddress {
    let first = |ports: [u16; 2]| ports.into_iter().find(|port| *port != 0).unwrap_or_default();
    let (plain, tls) =
        (first([config.cluster_announce_port, config.port]), first([config.cluster_announce_tls_port, config.tls_port]));
    let (port, second_port) = if config.tls_cluster { (tls, plain) } else { (plain, tls) };
    NodeAddress {
        ip: String::from_utf8_lossy(&config.cluster_announce_ip).into_owned(),
        port,
        bus_port: first([config.cluster_announce_bus_port, bus_port(config)]),
        second_port,
    }
}

/// The port on which the cluster bus listens.
pub fn bus_port(config: &Config) -> u16 {
    if config.cluster_port != 0 { config.cluster_port } else { config.cluster_client_port().saturating_add(BUS_PORT_DISTANCE) }
}
