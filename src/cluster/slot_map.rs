//! What a core has to know of the cluster: which node serves a slot, and what a client hears that has asked the wrong one.
//!
//! [`Cluster`] makes a new map whenever something changes; the cores take it over between two turns. All keys of a slot are on one core, and that core has
//! the last word on each command for them: so no two commands on a slot go by different maps.

use super::Cluster;
use super::node::{CorePorts, Node};
use super::slots::SlotSet;
use super::topology::NodeKey;
use crate::config::values::EndpointType;
use kvshard::Error;
use kvshard::keyspace::slot::{SLOTS, SlotId};
use std::collections::BTreeMap;

/// A node's place in [`SlotMap::endpoints`].
type Index = u16;
const NOBODY: Index = Index::MAX;

#[derive(Clone, Debug)]
pub struct SlotMap {
    pub version: u64,
    /// Slots whose keys this node serves as if there were no cluster.
    plain: SlotSet,
    /// By slot: who has it, or [`NOBODY`].
    owners: Box<[Index]>,
    endpoints: Vec<Endpoint>,
    own: Index,
    /// The node whose slots this node has: itself, or the primary that it follows.
    shard: Index,
    /// Slots that are on their way: to another node, and from one.
    migrating: BTreeMap<SlotId, Index>,
    importing: SlotSet,
    is_up: bool,
    /// `cluster-allow-reads-when-down` and `cluster-allow-pubsubshard-when-down`.
    reads_when_down: bool,
    channels_when_down: bool,
    /// Another node is about to take these slots over, or has done so: until the next map comes their clients wait.
    leaving: SlotSet,
    /// This slot is about to get another owner: until the next map comes, nobody may put a key into it.
    closed: Option<SlotId>,
}

/// Where clients find a node.
#[derive(Clone, Debug)]
struct Endpoint {
    host: String,
    port: u16,
    core_ports: Option<CorePorts>,
}

/// What a client wants of a slot.
#[derive(Clone, Copy, Debug, Default)]
pub struct Wanted {
    pub writes: bool,
    /// It is about a shard channel, not about keys.
    pub is_channel: bool,
    /// ASKING came before, or the command means the same.
    pub asks: bool,
    /// READONLY: a replica may answer.
    pub reads_replica: bool,
    /// There are several keys.
    pub has_several: bool,
    /// MIGRATE, which finds out by itself where keys are.
    pub moves_keys: bool,
    /// It takes a key from one database to another.
    pub spans_databases: bool,
}

#[derive(Debug, PartialEq)]
pub enum Verdict {
    Serve,
    Refuse(Error),
    /// It is not known for a moment.
    Later,
    /// It depends on how many of the keys are here.
    ByKeys(ByKeys),
}

/// What becomes of a command on keys of a slot that is on its way.
#[derive(Clone, Debug, PartialEq)]
pub enum ByKeys {
    /// The other node has those that are not here. The error that sends a client there.
    Leaving(String),
    Arriving,
}

impl ByKeys {
    /// Why the command is not to be run, by the numbers of keys that are here and that are not.
    pub fn refusal(self, existing: usize, missing: usize) -> Option<Error> {
        match self {
            _ if missing == 0 => None,
            ByKeys::Leaving(ask) if existing == 0 => Some(Error::Owned(ask)),
            ByKeys::Leaving(_) | ByKeys::Arriving => Some(TRY_AGAIN),
        }
    }
}

const TRY_AGAIN: Error = Error::Text("TRYAGAIN Multiple keys request during rehashing of slot");
/// The client need not hear this: it waits for the next map.
pub const NOT_YET: Error = Error::Text("TRYAGAIN The slot is being taken over by another node");
pub const CROSS_SLOT: Error = Error::Text("CROSSSLOT Keys in request don't hash to the same slot");
pub const DOWN: Error = Error::Text("CLUSTERDOWN The cluster is down");
pub const DOWN_FOR_WRITES: Error = Error::Text("CLUSTERDOWN The cluster is down and only accepts read commands");

impl SlotMap {
    pub(super) fn of(cluster: &Cluster) -> SlotMap {
        let (topology, config) = (&cluster.topology, &cluster.config);
        let indexes: BTreeMap<NodeKey, Index> = topology.iter().map(|(key, _)| key).zip(0..).collect();
        let own_key = topology.own_key();
        let shard = topology.primary_of(own_key).map_or(NOBODY, |primary| indexes[&primary]);
        let own = indexes[&own_key];
        let is_up = cluster.health.is_up;
        let mut owners = vec![NOBODY; usize::from(SLOTS)];
        for (key, node) in topology.iter() {
            for (first, last) in node.slots.ranges() {
                owners[usize::from(first)..=usize::from(last)].fill(indexes[&key]);
            }
        }
        let leaving = cluster.departures.closed().cloned().unwrap_or_default();
        let mut plain = if is_up { topology.own().slots.clone() } else { SlotSet::default() };
        let moving = topology.migrating.keys().chain(topology.importing.keys()).copied();
        for slot in moving.chain(leaving.iter()) {
            plain.remove(slot);
        }
        SlotMap {
            version: cluster.map_version,
            plain,
            owners: owners.into(),
            endpoints: topology.iter().map(|(_, node)| Endpoint::of(node, config.cluster_preferred_endpoint_type)).collect(),
            own,
            shard,
            migrating: topology.migrating.iter().map(|(slot, to)| (*slot, indexes[to])).collect(),
            importing: topology.importing.keys().copied().collect(),
            is_up,
            reads_when_down: config.cluster_allow_reads_when_down,
            channels_when_down: config.cluster_allow_pubsubshard_when_down,
            leaving,
            closed: None,
        }
    }

    /// The same map, with which no command on this slot is served any more.
    pub fn closing(&self, slot: SlotId) -> SlotMap {
        let mut map = SlotMap { closed: Some(slot), ..self.clone() };
        map.plain.remove(slot);
        map
    }

    /// Whether any node has the slot.
    pub fn is_served(&self, slot: SlotId) -> bool {
        self.owners[usize::from(slot.0)] != NOBODY
    }

    /// Whether this node serves the slot's keys without a further look.
    #[inline]
    pub fn is_plain(&self, slot: SlotId) -> bool {
        self.plain.contains(slot)
    }

    /// Whether the node believes itself a primary: then its shards have to take writes.
    pub fn is_primary(&self) -> bool {
        self.own == self.shard
    }

    /// Whether the node has, or gets, keys of the slot.
    pub fn has_keys(&self, slot: SlotId) -> bool {
        self.has_channels(slot) || self.importing.contains(slot)
    }

    /// Whether this node, or the primary that it follows, has the slot: then it has the slot's channels.
    pub fn has_channels(&self, slot: SlotId) -> bool {
        self.shard != NOBODY && self.owners[usize::from(slot.0)] == self.shard
    }

    pub fn verdict(&self, slot: SlotId, wanted: Wanted) -> Verdict {
        if self.is_plain(slot) {
            return Verdict::Serve;
        }
        let owner = self.owners[usize::from(slot.0)];
        if owner == NOBODY {
            return Verdict::Refuse(Error::Text("CLUSTERDOWN Hash slot not served"));
        }
        if let Some(error) = self.refusal_when_down(wanted) {
            return Verdict::Refuse(error);
        }
        if self.leaving.contains(slot) && !wanted.is_channel {
            return Verdict::Later;
        }
        if self.closed == Some(slot) {
            return Verdict::Refuse(TRY_AGAIN);
        }
        let leaves_to = self.migrating.get(&slot).filter(|_| owner == self.own);
        let arrives = leaves_to.is_none() && self.importing.contains(slot);
        if wanted.spans_databases && (leaves_to.is_some() || (arrives && wanted.asks)) {
            // Whether the key that it makes is here, or has gone, can't be told.
            return Verdict::Refuse(TRY_AGAIN);
        }
        if wanted.moves_keys && (leaves_to.is_some() || arrives) {
            return Verdict::Serve;
        }
        if let Some(to) = leaves_to.filter(|_| !wanted.is_channel) {
            return Verdict::ByKeys(ByKeys::Leaving(self.elsewhere("ASK", slot, *to)));
        }
        if arrives && wanted.asks {
            return if wanted.has_several { Verdict::ByKeys(ByKeys::Arriving) } else { Verdict::Serve };
        }
        let may_read = (wanted.reads_replica || wanted.is_channel) && !wanted.writes;
        if owner == self.own || (may_read && owner == self.shard) {
            return Verdict::Serve;
        }
        Verdict::Refuse(Error::Owned(self.elsewhere("MOVED", slot, owner)))
    }

    fn refusal_when_down(&self, wanted: Wanted) -> Option<Error> {
        let is_allowed = if wanted.is_channel { self.channels_when_down } else { self.reads_when_down };
        match (self.is_up, is_allowed) {
            (true, _) => None,
            (false, false) => Some(DOWN),
            (false, true) if wanted.writes && !wanted.is_channel => Some(DOWN_FOR_WRITES),
            (false, true) => None,
        }
    }

    /// Why a client that waits for keys of this slot must not wait here any longer.
    pub fn refusal_to_wait(&self, slot: SlotId, wanted: Wanted) -> Option<Error> {
        let owner = self.owners[usize::from(slot.0)];
        let may_read = wanted.reads_replica && !wanted.writes && owner == self.shard;
        match owner {
            _ if !self.is_up => Some(DOWN),
            _ if owner == self.own || may_read || self.importing.contains(slot) => None,
            NOBODY => Some(Error::Text("CLUSTERDOWN Hash slot not served")),
            owner => Some(Error::Owned(self.elsewhere("MOVED", slot, owner))),
        }
    }

    fn elsewhere(&self, word: &str, slot: SlotId, node: Index) -> String {
        let Endpoint { host, port, core_ports } = &self.endpoints[usize::from(node)];
        let port = core_ports.map_or(*port, |ports| ports.port_of(slot));
        format!("{word} {} {host}:{port}", slot.0)
    }
}

/// Where clients are to find a node, as `cluster-preferred-endpoint-type` wants it.
pub(super) fn host(node: &Node, kind: EndpointType) -> &str {
    match kind {
        EndpointType::Ip => &node.place.ip,
        EndpointType::Hostname if node.hostname.is_empty() => "?",
        EndpointType::Hostname => &node.hostname,
        EndpointType::Unknown => "",
    }
}

impl Endpoint {
    fn of(node: &Node, kind: EndpointType) -> Endpoint {
        Endpoint { host: host(node, kind).to_owned(), port: node.place.port, core_ports: node.core_ports }
    }
}

const _: () = assert!(SLOTS < NOBODY, "a cluster has no more primaries than slots");
