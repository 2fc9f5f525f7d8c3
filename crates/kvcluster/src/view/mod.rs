//! What this node knows of the cluster and of itself: the topology, the epochs, whether the cluster is up, and what its data is good for.
//!
//! nodes.conf, the slot map and the headers of packets are made from the view. It sends nothing, and knows of no election or migration.

pub mod copies;
pub(crate) mod epochs;
mod health;
mod leftovers;
mod standing;
mod startup;

use crate::client_address::ClientAddress;
use crate::node::{Flags, NodeAddress, NodeId};
use crate::output::Outbox;
use crate::packet::Head;
use crate::slots::SlotSet;
use crate::topology::{NodeKey, Topology};
use crate::{config_file, node};
use copies::{CopyState, KeyId};
use health::Health;
use kvconfig::Config;
use kvconfig::load::BUS_PORT_DISTANCE;
use kvconfig::values::NoFailover;
use kvmachine::{Address, LONGEST_MS};
use kvshard::keyspace::ClientId;
use kvshard::keyspace::slot::SlotId;
use kvshard::random::Random;
use standing::Standing;
use std::collections::BTreeMap;
use std::sync::Arc;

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
    /// A search needs the slots to stay here for a moment.
    pub holds_slots: bool,
}

/// Whether the members of this node's shard have elected it.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub enum Mandate {
    /// The shard replicates asynchronously.
    #[default]
    Unneeded,
    Lacking,
    Held,
}

pub(crate) struct View {
    pub topology: Topology,
    pub random: Random,
    /// The time of the event that is being handled, milliseconds on the steady clock.
    now: i64,
    config: Arc<Config>,
    /// The highest epoch seen. Grows with each election.
    current_epoch: u64,
    /// The epoch in which this node has last voted.
    last_vote_epoch: u64,
    /// Nodes removed by CLUSTER FORGET, each with the time until which gossip may not re-add it.
    banned: BTreeMap<NodeId, i64>,
    health: Health,
    copies: BTreeMap<KeyId, CopyState>,
    /// Slots that were being imported when the process stopped, or that were migrated away atomically. Their keys are deleted
    /// right after loading at startup. On a replica: its primary's [disposable](crate::Cluster::disposable) slots.
    abandoned: SlotSet,
    /// Other nodes' slots whose keys the cores were told to delete. That takes many turns, so some keys may still be there.
    dropped: SlotSet,
    /// The slots being handed over, which this node does not serve until the outcome is known.
    closed: Option<SlotSet>,
    progress: Progress,
    standing: Standing,
    /// The data set is loaded. Until then the node sends nothing, and holds back the packets that it receives.
    is_open: bool,
}

impl View {
    pub(crate) fn now(&self) -> i64 {
        self.now
    }

    pub(crate) fn set_time(&mut self, now: i64) {
        self.now = now;
    }

    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    pub(crate) fn progress(&self) -> &Progress {
        &self.progress
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_open
    }

    pub(crate) fn new_id(&mut self) -> NodeId {
        random_id(&mut self.random)
    }

    pub(crate) fn closed_slots(&self) -> Option<&SlotSet> {
        self.closed.as_ref()
    }

    pub(crate) fn set_closed_slots(&mut self, slots: Option<SlotSet>) {
        self.closed = slots;
    }

    pub(crate) fn ban(&mut self, node: NodeId, until_ms: i64) {
        self.banned.insert(node, until_ms);
    }

    pub(crate) fn bans(&self) -> &BTreeMap<NodeId, i64> {
        &self.banned
    }

    pub(crate) fn lift_bans(&mut self) {
        self.banned.clear();
    }

    /// The content of nodes.conf. `arriving`: the slots of the running imports.
    pub(crate) fn nodes_conf(&self, arriving: impl Iterator<Item = SlotId>) -> String {
        let mut in_transit = self.abandoned.clone();
        in_transit.extend(arriving);
        // Gossip may report the handover of closed slots before their new owner replies.
        self.closed_slots().filter(|_| !self.is_replica()).into_iter().for_each(|slots| in_transit.extend(slots.iter()));
        config_file::write(
            &self.topology,
            self.current_epoch,
            self.last_vote_epoch,
            &in_transit,
            self.standing.is_unsynchronized(),
        )
    }

    /// The first of the slots that the sender advertises whose owner has a higher config epoch, and that owner.
    pub(crate) fn newer_owner(&self, sender: NodeKey, head: &Head) -> Option<(SlotId, NodeKey)> {
        head.slots.iter().filter(|slot| !self.topology.is_free(*slot)).find_map(|slot| {
            let owner = self.topology.owner(slot).filter(|owner| *owner != sender)?;
            (self.topology.get(owner).config_epoch > head.config_epoch).then_some((slot, owner))
        })
    }

    pub(crate) fn is_replica(&self) -> bool {
        self.topology.own().is_replica()
    }

    pub(crate) fn own_id(&self) -> NodeId {
        self.topology.own().id
    }

    pub(crate) fn configure(&mut self, out: &mut Outbox, config: Arc<Config>) {
        let own = self.topology.own_mut();
        let address = own_address(&config);
        let ip = if address.ip.is_empty() && self.config.cluster_announce_ip.is_empty() {
            own.address.ip.clone()
        } else {
            address.ip.clone()
        };
        let address = NodeAddress { ip, ..address };
        let hostname = String::from_utf8_lossy(&config.cluster_announce_hostname).into_owned();
        own.human_name = String::from_utf8_lossy(&config.cluster_announce_human_nodename).into_owned();
        own.for_clients = ClientAddress::configured(&config);
        let flags = own.flags;
        own.flags.set(Flags::NO_FAILOVER, config.cluster_replica_no_failover == NoFailover::Yes);
        let is_same = own.address == address && own.hostname == hostname && own.flags == flags;
        own.address = address;
        own.hostname = hostname;
        self.config = config;
        if !is_same {
            self.changed(out);
        }
        // The slot map also depends on other directives, which control what is refused.
        out.renew_map();
    }

    /// The outbound links and their nodes, except for nodes still in handshake.
    pub(crate) fn established(&self) -> Vec<(ClientId, NodeKey)> {
        let nodes = self.topology.iter().filter(|(_, node)| !node.is_in_handshake());
        nodes.filter_map(|(key, node)| Some((node.link?, key))).collect()
    }

    pub(crate) fn timeout_ms(&self) -> i64 {
        self.config.cluster_node_timeout.min(LONGEST_MS as u64) as i64
    }

    pub(crate) fn address_of(&self, key: NodeKey, has_tls: bool) -> Address {
        let address = &self.topology.get(key).address;
        Address { host: address.ip.clone(), port: address.port_with(has_tls, &self.config) }
    }

    /// Marks nodes.conf, the slot map and the cluster state as out of date.
    pub(crate) fn changed(&mut self, out: &mut Outbox) {
        if self.is_open && !self.is_replica() {
            self.abandoned = self.still_gone(&self.abandoned);
            self.dropped = self.still_gone(&self.dropped);
            self.copies.retain(|key, _| self.topology.migrating.contains_key(&key.slot));
        }
        out.save();
        out.renew_map();
        self.health.is_due = true;
    }

    pub(crate) fn is_in_group(&self) -> bool {
        self.progress.mandate != Mandate::Unneeded
    }

    /// Whether the shard's primary cannot lead its members, although it may still answer on the bus.
    pub(crate) fn is_leaderless(&self) -> bool {
        self.progress.leaderless_ms > self.timeout_ms()
    }

    /// The present primary of a node's shard. A failed primary stays one in the others' eyes until it returns.
    pub(crate) fn heir_of(&self, key: NodeKey) -> NodeKey {
        let primaries = self.topology.iter().filter(|(_, node)| node.is_primary() && node.is_in_shard_of(self.topology.get(key)));
        primaries.max_by_key(|(_, node)| (!node.slots.is_empty(), node.config_epoch)).map_or(key, |(heir, _)| heir)
    }

    /// Sends the clients of slots that move key by key to the target's successor.
    pub(crate) fn follow_targets(&mut self, out: &mut Outbox) {
        let targets = self.topology.migrating.iter().map(|(slot, to)| (*slot, self.heir_of(*to))).collect();
        if self.topology.migrating != targets {
            self.topology.migrating = targets;
            self.changed(out);
        }
    }

    /// Adopts the primary's shard id if this node is a replica.
    pub(crate) fn join_shard(&mut self, out: &mut Outbox) {
        let Some(primary) = self.topology.own().primary.map(|primary| self.topology.get(primary)) else { return };
        // redis-server 7.0 has no shard ids, so use the primary's node id instead.
        let is_without = primary.heard_ms != 0 && !primary.takes_extensions;
        let shard_id = primary.shard_id.or(is_without.then_some(primary.id));
        if shard_id.is_some() && self.topology.own().shard_id != shard_id {
            self.topology.own_mut().shard_id = shard_id;
            self.changed(out);
        }
    }

    /// How long gossip may not re-add a node after CLUSTER FORGET.
    pub(crate) fn ban_ms(&self) -> i64 {
        self.config.cluster_blacklist_ttl.saturating_mul(1000).min(LONGEST_MS as u64) as i64
    }

    pub(crate) fn is_banned(&mut self, node: NodeId) -> bool {
        let now = self.now;
        self.banned.retain(|_, until| *until > now);
        self.banned.contains_key(&node)
    }
}

fn random_id(random: &mut Random) -> NodeId {
    let digits: Vec<u8> = (0..node::ID_BYTES).map(|_| b"0123456789abcdef"[random.below(16) as usize]).collect();
    NodeId::parse(&digits).expect("hexadecimal digits")
}

/// The address that this node announces. The IP is empty unless `cluster-announce-ip` is set: other nodes take it from the
/// connection.
pub(crate) fn own_address(config: &Config) -> NodeAddress {
    let first = |ports: [u16; 2]| ports.into_iter().find(|port| *port != 0).unwrap_or_default();
    let plain = first([config.cluster_announce_port, config.port]);
    let tls = first([config.cluster_announce_tls_port, config.tls_port]);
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
