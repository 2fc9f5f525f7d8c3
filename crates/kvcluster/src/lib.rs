//! A Redis Cluster node as a pure state machine: membership, slot ownership, failure detection and failover.
//!
//! It has no sockets, clock, threads or randomness of its own. The caller passes in timestamped events and carries out the
//! [`Output`]s in order; in the server, `peers/` is that caller. Large clusters can therefore be simulated in one thread and
//! replayed from a seed (`tests`). Packets, files, log lines and replies match redis-server 7.0.15, so its nodes can be in the
//! same cluster.
//!
//! [`Cluster`] connects parts that own their state. A part gets as arguments the parts that it uses, all above it in this table.
//!
//! | module | state | job |
//! |---|---|---|
//! | `output` | `Outbox` | the outputs, and whether nodes.conf and the [`slot_map`] are out of date |
//! | `view` | `View` | nodes and their slots, epochs, whether the cluster is up |
//! | `bus` | `Bus` | links and packets |
//! | `transits` | `Transits` | a replica's notes on its primary's moving slots |
//! | `failover` | `Failover` | elections, votes, manual failover |
//! | `membership` | | gossip and failure detection |
//! | `migration` | `Exports`, `Imports` | atomic slot migration |
//!
//! What concerns many parts is done by `Cluster` itself: `receive` (packets), `claims` (conflicting claims to a slot), `mandate`
//! (`replication-commit majority`), `placement` (replica migration) and `commands`.

mod bus;
mod claims;
pub mod client_address;
mod commands;
pub mod config_file;
mod failover;
mod mandate;
mod membership;
mod migration;
pub mod node;
mod output;
mod packet;
mod placement;
mod receive;
pub mod requests;
pub mod search;
pub mod slot_map;
pub mod slots;
#[cfg(test)]
mod tests;
mod topology;
mod transits;
mod view;

use bus::Bus;
use config_file::Stored;
use failover::Failover;
use kvconfig::Config;
use kvmachine::Address;
use kvshard::keyspace::ClientId;
use kvshard::keyspace::slot::SlotId;
use membership::{failure, gossip};
use migration::export::Exports;
use migration::import::Imports;
use node::{CorePorts, NodeId};
use output::Outbox;
use packet::Kind;
use slot_map::SlotMap;
use std::sync::Arc;
use transits::Transits;
use view::View;
use view::copies::KeyId;

pub use migration::export::Exported;
pub use output::{EventKind, Export, Output, SlotRequest};
pub use view::{Mandate, Progress, bus_port, copies};

/// The period of [`Cluster::tick`].
pub const TICK_MS: u64 = 100;

pub struct Cluster {
    view: View,
    bus: Bus,
    transits: Transits,
    failover: Failover,
    exports: Exports,
    imports: Imports,
    out: Outbox,
    ticks: u64,
    map_version: u64,
}

impl Cluster {
    /// `stored`: the contents of nodes.conf; `None`: there is no file, and the node starts a new cluster.
    pub fn new(now: i64, seed: u64, config: Arc<Config>, stored: Option<Stored>) -> Cluster {
        let mut out = Outbox::default();
        Cluster {
            view: View::new(&mut out, now, seed, config, stored),
            bus: Bus::default(),
            transits: Transits::default(),
            failover: Failover::default(),
            exports: Exports::new(1),
            imports: Imports::default(),
            out,
            ticks: 0,
            map_version: 0,
        }
    }

    /// Takes the outputs produced by the events since the last call.
    pub fn take_outputs(&mut self) -> Vec<Output> {
        self.out.take(self.view.epochs(), || {
            self.map_version += 1;
            Arc::new(SlotMap::of(&self.view, self.imports.unconfirmed(), &self.imports.arriving().collect(), self.map_version))
        })
    }

    /// Builds a slot map from the current state, with a new version number.
    pub fn new_map(&mut self) -> Arc<SlotMap> {
        self.map_version += 1;
        Arc::new(SlotMap::of(&self.view, self.imports.unconfirmed(), &self.imports.arriving().collect(), self.map_version))
    }

    /// Whether the connection is a bus link or a slot migration connection.
    pub fn has_link(&self, connection: ClientId) -> bool {
        self.bus.link(connection).is_some() || self.exports.has(connection)
    }

    /// The content of nodes.conf.
    pub fn stored(&self) -> String {
        self.view.nodes_conf(self.imports.arriving())
    }

    /// The primary to replicate from at startup; `None`: this node is a primary.
    pub fn primary_address(&self) -> Option<Address> {
        self.view.topology.own().primary.map(|primary| self.view.address_of(primary, self.view.config().tls_replication))
    }

    pub fn primary_id(&self) -> Option<NodeId> {
        self.view.topology.own().primary.map(|primary| self.view.topology.get(primary).id)
    }

    /// The last [`Output::Save`] has failed. It is repeated within a second.
    pub fn save_failed(&mut self) {
        self.out.save_failed();
    }

    /// Call this before [`Cluster::open`]. `ports`: the per-core client ports, if enabled.
    pub fn set_cores(&mut self, cores: usize, ports: Option<CorePorts>) {
        self.exports = Exports::new(cores);
        self.view.topology.own_mut().core_ports = ports;
    }

    /// Called when the data set is loaded. `with_keys`: the slots that contain keys.
    pub fn open(&mut self, now: i64, with_keys: &[SlotId]) {
        self.view.set_time(now);
        self.view.open(&mut self.out, with_keys);
        self.bus.link_ids().into_iter().for_each(|connection| self.received(now, connection, &[]));
        self.settle();
    }

    /// Updates the replication progress. Call this before delivering other events.
    pub fn progressed(&mut self, progress: Progress) {
        if progress.offset < self.view.progress().offset {
            // A full synchronization skips a part of the primary's stream.
            self.transits.clear();
        }
        self.view.set_progress(&mut self.out, progress);
    }

    /// `now` is on a clock that is never stepped. `offset_ms` more are the milliseconds since 1970.
    pub fn set_wall_offset(&mut self, offset_ms: i64) {
        self.view.topology.wall_offset_ms = offset_ms;
    }

    /// Runs periodic work. Call this every [`TICK_MS`].
    pub fn tick(&mut self, now: i64) {
        self.view.set_time(now);
        if !self.view.is_open() {
            return;
        }
        self.ticks += 1;
        gossip::keep_links(&mut self.view, &mut self.bus, &mut self.failover, &mut self.out);
        let is_new_second = self.ticks.is_multiple_of(10);
        if is_new_second {
            self.bus.ping_somebody(&mut self.view, &mut self.out);
        }
        failure::watch(&mut self.view, &mut self.bus, &self.failover, &mut self.out);
        self.exports.tick(&mut self.view, &mut self.bus, &self.failover, &mut self.out);
        self.follow_export_target();
        self.imports.watch_handovers(&mut self.view, &mut self.bus, &mut self.out);
        if let Some(link) = self.view.link_to_confirm_loss() {
            self.bus.beat(&mut self.view, &mut self.out, link, Kind::Ping);
        }
        self.view.follow_targets(&mut self.out);
        if !self.view.is_in_group() {
            self.slots_are_committed();
        }
        self.transits.forget_ended(&self.view);
        if is_new_second {
            self.move_to_orphan();
            self.imports.watch(&mut self.view, &mut self.out);
            self.imports.ask_for_slots(&mut self.view, &mut self.bus, &mut self.out);
            self.out.sync_last_save();
        }
        self.view.doubt_outage();
        self.settle();
    }

    /// Advances failovers and updates the cluster state after an event.
    fn settle(&mut self) {
        self.failover.go_on_manually(&mut self.view, &mut self.bus, &mut self.out);
        self.failover.go_on_electing(
            &mut self.view,
            &mut self.bus,
            &mut self.transits,
            &mut self.out,
            self.exports.has_sent_end(),
        );
        self.view.update_health_if_due(&mut self.out);
    }

    /// An outbound connection attempt has finished. `ips`: the remote and the local address; `None`: the attempt failed.
    pub fn connected(&mut self, now: i64, connection: ClientId, ips: Option<(String, String)>) {
        self.view.set_time(now);
        let Some((peer_ip, own_ip)) = ips else { return self.closed(now, connection) };
        if self.exports.has(connection) {
            return self.exports.connected(&self.view, &mut self.out, connection);
        }
        if self.bus.establish(&mut self.view, &mut self.out, connection, peer_ip, own_ip) {
            self.failover.ask_late_voter(&self.view, &mut self.bus, &mut self.out, connection);
            self.settle();
        }
    }

    /// Another node has connected to the bus.
    pub fn accepted(&mut self, now: i64, connection: ClientId, peer_ip: String, own_ip: String) {
        self.view.set_time(now);
        self.bus.accept(&self.view, connection, peer_ip, own_ip);
    }

    /// A connection has ended, or could not be made.
    pub fn closed(&mut self, now: i64, connection: ClientId) {
        self.view.set_time(now);
        if self.exports.has(connection) {
            return self.exports.closed(&mut self.view, &mut self.out, connection);
        }
        self.bus.remove_link(&mut self.view, connection);
    }

    pub fn received(&mut self, now: i64, connection: ClientId, bytes: &[u8]) {
        self.view.set_time(now);
        if self.exports.has(connection) {
            self.exports.received(&mut self.view, &self.failover, &mut self.out, connection, bytes);
            self.follow_export_target();
            return self.settle();
        }
        if !self.bus.buffer(&mut self.view, &mut self.out, connection, bytes) {
            return;
        }
        while let Some(packet) = self.bus.next_packet(&mut self.view, &mut self.out, connection) {
            self.take_packet(connection, packet);
        }
        self.settle();
    }

    pub fn is_replica(&self) -> bool {
        self.view.is_replica()
    }

    /// Whether this node is a primary that has no slots.
    pub fn is_slotless(&self) -> bool {
        !self.is_replica() && self.view.topology.own().slots.is_empty()
    }

    pub fn own_id(&self) -> NodeId {
        self.view.own_id()
    }

    /// Connections of the bus, for INFO.
    pub fn connections(&self) -> usize {
        self.bus.connections()
    }

    /// The memory of the bus's connections, with what they have received and have still to send.
    pub fn link_bytes(&self) -> u64 {
        self.bus.link_bytes()
    }

    /// Bytes of a slot export that are on their way to the target.
    pub fn export_bytes(&self) -> u64 {
        self.exports.unconfirmed_bytes() as u64
    }

    /// Applies the initial or a changed configuration.
    pub fn configure(&mut self, config: Arc<Config>) {
        self.view.configure(&mut self.out, config)
    }

    /// Records that `bytes` queued bytes were written to the connection.
    pub fn sent(&mut self, connection: ClientId, bytes: u64) {
        self.bus.sent(connection, bytes)
    }

    /// Forwards a local client's published message to the other nodes. `is_shard`: only to the nodes that have the same slots.
    pub fn publish(&mut self, is_shard: bool, channel: &[u8], message: &[u8]) {
        self.bus.publish(&self.view, &mut self.out, is_shard, channel, message)
    }

    /// Takes the primary's place as soon as the members have elected this node.
    pub fn recover(&mut self, now: i64) {
        self.view.set_time(now);
        if let Some(primary) = self.view.topology.own().primary {
            self.failover.begin_recovery(&self.view, &mut self.bus, &mut self.out, primary);
            self.settle();
        }
    }

    /// Called once the pause of [`Output::PauseWrites`] is in effect and [`Cluster::progressed`] has the final offset.
    pub fn writes_are_paused(&mut self, now: i64) {
        self.view.set_time(now);
        self.exports.writes_are_paused(&self.view, &mut self.out);
        self.failover.tell_pause(&mut self.view, &mut self.bus, &mut self.out);
    }

    /// Handles a batch of exported keys from a core.
    pub fn exported(&mut self, now: i64, exported: Exported) {
        self.view.set_time(now);
        if self.exports.take_batch(&mut self.view, &self.failover, &mut self.out, exported) {
            self.settle();
        }
    }

    /// Ends [`Output::CheckRequester`]. `distrust`: why the requester gets no data; `None`: it does.
    pub fn answer_slot_request(&mut self, now: i64, request: SlotRequest, distrust: Option<String>) {
        self.view.set_time(now);
        self.exports.add_as_asked(&self.view, &mut self.out, request, distrust);
    }

    /// How many replicas of this node have not failed, and so may take over from it.
    pub fn live_replicas(&self) -> usize {
        self.view.topology.replicas(self.view.topology.own_key()).filter(|(_, node)| !node.has_failed()).count()
    }

    /// On a replica that has loaded a new data set: its primary announces the disposable and the open slots anew.
    pub fn forget_disposable(&mut self) {
        if !self.view.is_in_group() {
            self.transits.clear();
        }
        self.view.forget_disposable(&mut self.out)
    }

    pub fn challenges(&self) -> bool {
        self.failover.challenges()
    }

    /// Aborts the import whose connection has ended. Its source keeps the slots, also if it repeats END on another connection.
    pub fn source_has_left(&mut self, client: ClientId) {
        self.imports.source_has_left(&mut self.view, &mut self.out, client)
    }

    /// Aborts all imports.
    pub fn give_up_imports(&mut self, why: &str) {
        self.imports.give_up(&mut self.view, &mut self.out, why)
    }

    /// Notes keys that are about to be sent. False: there are too many.
    pub fn begin_copies(&mut self, keys: &[KeyId]) -> bool {
        self.view.begin_copies(&mut self.out, keys)
    }

    pub fn end_copies(&mut self, keys: &[KeyId], have_moved: bool) {
        self.view.end_copies(&mut self.out, keys, have_moved)
    }
}
