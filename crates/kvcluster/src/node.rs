//! A node of the cluster, as this node knows it.

use super::client_address::{ClientAddress, Family};
use super::slots::SlotSet;
use super::topology::NodeKey;
use crate::search::Advert;
use kvconfig::{CORES_MAX, Config};
use kvshard::keyspace::ClientId;
use kvshard::keyspace::slot::{Partition, SlotId};
use std::collections::BTreeMap;
use std::fmt;

/// Length of a node id.
pub const ID_BYTES: usize = 40;

/// A node's permanent id: 40 lower-case letters or digits, usually hexadecimal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId([u8; ID_BYTES]);

impl NodeId {
    pub fn parse(text: &[u8]) -> Option<NodeId> {
        let is_valid = text.iter().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
        text.try_into().ok().filter(|_| is_valid).map(NodeId)
    }

    pub fn as_bytes(&self) -> &[u8; ID_BYTES] {
        &self.0
    }

    /// The id under which a core of the node is shown to clients. Core 0 uses the node's own id.
    pub fn of_core(mut self, core: usize) -> NodeId {
        const DIGITS: usize = 3;
        let last = &mut self.0[ID_BYTES - DIGITS..];
        let number = last.iter().fold(0, |number, digit| number * 16 + char::from(*digit).to_digit(16).unwrap_or(0) as usize);
        if core > 0 {
            let digits = format!("{:03x}", (number + core) % 16usize.pow(DIGITS as u32));
            last.copy_from_slice(digits.as_bytes());
        }
        self
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(std::str::from_utf8(&self.0).expect("letters and digits"))
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// Node flags, with the bit values of the cluster bus.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Flags(pub u16);

impl Flags {
    pub const PRIMARY: Flags = Flags(1);
    pub const REPLICA: Flags = Flags(2);
    /// PFAIL: this node considers the node unreachable.
    pub const SUSPECTED: Flags = Flags(4);
    /// FAIL: a majority of the primaries considers the node unreachable.
    pub const FAILED: Flags = Flags(8);
    /// The node itself.
    pub const MYSELF: Flags = Flags(16);
    /// The node's real id is not known yet.
    pub const HANDSHAKE: Flags = Flags(32);
    pub const NO_ADDRESS: Flags = Flags(64);
    /// Send the node a MEET instead of a PING on the next connection.
    pub const MEET: Flags = Flags(128);
    /// Replicas of other primaries may migrate to the node if it has no replica.
    pub const MIGRATE_TO: Flags = Flags(256);
    /// `cluster-replica-no-failover`.
    pub const NO_FAILOVER: Flags = Flags(512);
    /// In a packet's header: the sender reads short PUBLISH packets. Only Valkey does, since 8.0.
    pub const OF_VALKEY: Flags = Flags(2048);

    /// The flags that are accepted from gossip about a third node.
    pub const OF_OTHERS: Flags =
        Flags(Self::PRIMARY.0 | Self::REPLICA.0 | Self::SUSPECTED.0 | Self::FAILED.0 | Self::MIGRATE_TO.0 | Self::NO_FAILOVER.0);

    /// The flag names used in CLUSTER NODES and nodes.conf.
    pub const NAMES: [(Flags, &'static str); 8] = [
        (Self::MYSELF, "myself"),
        (Self::PRIMARY, "master"),
        (Self::REPLICA, "slave"),
        (Self::SUSPECTED, "fail?"),
        (Self::FAILED, "fail"),
        (Self::HANDSHAKE, "handshake"),
        (Self::NO_ADDRESS, "noaddr"),
        (Self::NO_FAILOVER, "nofailover"),
    ];

    pub const fn with(self, other: Flags) -> Flags {
        Flags(self.0 | other.0)
    }

    /// Whether any of the flags is set.
    pub fn any(self, flags: Flags) -> bool {
        self.0 & flags.0 != 0
    }

    pub fn set(&mut self, flags: Flags, on: bool) {
        if on { self.0 |= flags.0 } else { self.0 &= !flags.0 }
    }

    /// The flags that are also in `mask`.
    pub fn only(self, mask: Flags) -> Flags {
        Flags(self.0 & mask.0)
    }
}

impl fmt::Display for Flags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = Self::NAMES.iter().filter(|(flag, _)| self.any(*flag)).map(|(_, name)| *name).collect();
        if names.is_empty() { f.write_str("noflags") } else { f.write_str(&names.join(",")) }
    }
}

/// Where a node listens.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct NodeAddress {
    /// An IP address, or the value of `cluster-announce-ip`. Empty if unknown.
    pub ip: String,
    /// For clients that are like the bus: with TLS if `tls-cluster` is on.
    pub port: u16,
    pub bus_port: u16,
    /// For the other clients. 0: there is none.
    pub second_port: u16,
}

impl NodeAddress {
    pub fn port_with(&self, has_tls: bool, config: &Config) -> u16 {
        if has_tls == config.tls_cluster { self.port } else { self.second_port }
    }
}

/// Per-core client ports: core `n` listens on port `first + n`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CorePorts {
    pub first: u16,
    pub cores: u16,
}

/// Offset of the first core's port from the client port, unless `core-port-base` is set.
const CORE_PORT_DISTANCE: u16 = 15_000;

impl CorePorts {
    /// This node's core ports; `None` if `core-ports` is off. The error is a message for the operator.
    pub fn configured(config: &Config, cores: usize) -> Result<Option<CorePorts>, String> {
        if !config.core_ports {
            return Ok(None);
        }
        let first =
            if config.core_port_base > 0 { config.core_port_base } else { config.port.saturating_add(CORE_PORT_DISTANCE) };
        let ports = CorePorts { first, cores: cores as u16 };
        if !ports.are_possible() {
            return Err(format!("There are no {cores} ports from {first} on: set core-port-base to a smaller one."));
        }
        Ok(Some(ports))
    }

    pub fn are_possible(self) -> bool {
        (1..=CORES_MAX as u16).contains(&self.cores) && self.first > 0 && self.first.checked_add(self.cores).is_some()
    }

    pub fn all(self) -> impl Iterator<Item = u16> {
        self.first..self.first + self.cores
    }

    /// The core that has the slot.
    pub fn core_of(self, slot: SlotId) -> usize {
        Partition::runs(self.cores).shard_of(slot).index()
    }

    pub fn port_of(self, slot: SlotId) -> u16 {
        self.first + self.core_of(slot) as u16
    }
}

/// Times are milliseconds on the steady clock; 0: never.
#[derive(Debug)]
pub struct Node {
    pub id: NodeId,
    /// When the node was added to the topology.
    pub known_since_ms: i64,
    pub flags: Flags,
    pub address: NodeAddress,
    pub for_clients: ClientAddress,
    /// `cluster-announce-hostname`; empty: none.
    pub hostname: String,
    /// `cluster-announce-human-nodename`, for the log; empty: none.
    pub human_name: String,
    /// The id shared by a primary and its replicas. `None` if unknown; redis-server 7.0 has no shard ids.
    pub shard_id: Option<NodeId>,
    pub core_ports: Option<CorePorts>,
    pub advert: Option<Advert>,
    /// The node understands the packet extensions of Redis 7.2.
    pub takes_extensions: bool,
    /// The node runs kvcore, so packets in both directions may carry kvcore's own extensions.
    pub is_kvcore: bool,
    /// The node is in a group that commits by majority.
    pub is_member: bool,
    /// The node runs Valkey or kvcore, so packets in both directions may carry a [`ClientAddress`].
    pub knows_client_addresses: bool,
    /// Primaries only: the epoch of the node's slot claim.
    pub config_epoch: u64,
    /// The current epoch in the node's last packet.
    pub current_epoch: u64,
    pub slots: SlotSet,
    /// Replicas only: the node's primary, if known.
    pub primary: Option<NodeKey>,
    /// When the oldest unanswered PING was sent; 0: none is pending.
    pub ping_sent_ms: i64,
    pub pong_received_ms: i64,
    /// When the last packet of any kind arrived from the node.
    pub heard_ms: i64,
    /// When it was marked [`Flags::FAILED`].
    pub failed_ms: i64,
    /// When we last voted for one of the node's replicas, and for which replica.
    pub voted_ms: i64,
    pub voted_for: Option<NodeId>,
    /// When the node became an orphaned primary (it has slots but no working replica).
    pub orphaned_ms: i64,
    /// Its offset in the replication stream.
    pub offset: u64,
    /// The outbound link to the node, and the inbound link from it.
    pub link: Option<ClientId>,
    pub inbound: Option<ClientId>,
    /// Failure reports: the primaries that consider the node unreachable, each with the time of its latest report.
    pub reports: BTreeMap<NodeKey, i64>,
}

impl Node {
    pub fn new(now: i64, id: NodeId, flags: Flags) -> Node {
        Node {
            id,
            known_since_ms: now,
            flags,
            address: NodeAddress::default(),
            for_clients: ClientAddress::default(),
            hostname: String::new(),
            human_name: String::new(),
            shard_id: None,
            core_ports: None,
            advert: None,
            takes_extensions: false,
            is_kvcore: false,
            is_member: false,
            knows_client_addresses: false,
            config_epoch: 0,
            current_epoch: 0,
            slots: SlotSet::default(),
            primary: None,
            ping_sent_ms: 0,
            pong_received_ms: 0,
            heard_ms: 0,
            failed_ms: 0,
            voted_ms: 0,
            voted_for: None,
            orphaned_ms: 0,
            offset: 0,
            link: None,
            inbound: None,
            reports: BTreeMap::new(),
        }
    }

    /// The node's address, for people.
    pub fn address(&self) -> String {
        format!("{}:{}", self.address.ip, self.address.port)
    }

    /// The node's label in log lines: its id, and its human-readable name if set.
    pub fn label(&self) -> String {
        if self.human_name.is_empty() { self.id.to_string() } else { format!("{} ({})", self.id, self.human_name) }
    }

    /// The client port of a core. Falls back to the node's shared port if `core` is `None` or has no port of its own.
    pub fn port_at(&self, core: Option<usize>, has_tls: bool, config: &Config) -> u16 {
        let ports = self.core_ports.zip(core).filter(|_| !has_tls).filter(|(ports, core)| *core < usize::from(ports.cores));
        let announced = if has_tls { self.for_clients.tls_port } else { self.for_clients.port };
        let shared = if announced == 0 { self.address.port_with(has_tls, config) } else { announced };
        ports.map_or(shared, |(ports, core)| ports.first + core as u16)
    }

    /// The IP address that clients of this family are given.
    pub fn ip_for(&self, family: Family) -> String {
        self.for_clients.ip(family).unwrap_or_else(|| self.address.ip.clone())
    }

    pub fn is_primary(&self) -> bool {
        self.flags.any(Flags::PRIMARY)
    }

    /// Whether the node votes in elections: it is a primary with slots.
    pub fn is_voter(&self) -> bool {
        self.is_primary() && !self.slots.is_empty()
    }

    pub fn is_replica(&self) -> bool {
        self.flags.any(Flags::REPLICA)
    }

    /// False if a shard id is unknown.
    pub fn is_in_shard_of(&self, other: &Node) -> bool {
        self.shard_id.is_some() && self.shard_id == other.shard_id
    }

    pub fn has_failed(&self) -> bool {
        self.flags.any(Flags::FAILED)
    }

    pub fn is_in_handshake(&self) -> bool {
        self.flags.any(Flags::HANDSHAKE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_checked() {
        assert_eq!(NodeId::parse(&[b'a'; 40]).map(|id| id.to_string()), Some("a".repeat(40)));
        for wrong in [&[b'a'; 39][..], &[b'A'; 40], &[0; 40]] {
            assert_eq!(NodeId::parse(wrong), None);
        }
    }

    #[test]
    fn flags_are_shown_as_redis_does() {
        assert_eq!(Flags::MYSELF.with(Flags::PRIMARY).to_string(), "myself,master");
        assert_eq!(Flags::MEET.to_string(), "noflags");
    }
}
