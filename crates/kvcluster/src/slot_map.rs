//! The cores' routing table: which node serves a slot, and which error a client gets from the wrong node.
//!
//! [`Cluster`](crate::Cluster) builds a new map on every change; the cores install it between two turns. All keys of a slot are on one core,
//! which makes the final decision for each command on them, so commands on a slot never run under conflicting maps.

use super::client_address::{Family, Reach};
use super::node::{CorePorts, Node, NodeId};
use super::slots::SlotSet;
use super::topology::NodeKey;
use super::view::View;
use super::view::copies::KeyId;
use crate::search::Coverage;
use kvconfig::Config;
use kvconfig::values::EndpointType;
use kvshard::Error;
use kvshard::keyspace::slot::{SLOTS, SlotId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// An index into [`SlotMap::endpoints`].
type Index = u16;
const NOBODY: Index = Index::MAX;

#[derive(Clone, Debug)]
pub struct SlotMap {
    pub version: u64,
    /// Slots whose keys this node serves as if there were no cluster.
    plain: SlotSet,
    /// The owner of each slot, or [`NOBODY`].
    owners: Arc<[Index]>,
    endpoints: Vec<Endpoint>,
    own: Index,
    own_id: NodeId,
    /// The node whose slots this node has: itself, or the primary that it follows.
    shard: Index,
    /// Slots being migrated to another node (with the target), and slots being imported.
    migrating: BTreeMap<SlotId, Index>,
    importing: SlotSet,
    /// See [`copies`](super::copies).
    read_only: BTreeSet<KeyId>,
    is_up: bool,
    /// `cluster-allow-reads-when-down` and `cluster-allow-pubsubshard-when-down`.
    reads_when_down: bool,
    channels_when_down: bool,
    /// Slots that another node is about to take over, just has, or may reclaim. Their clients wait for the next map.
    in_handover: SlotSet,
    /// See [`SlotMap::closing`].
    closed: Vec<Closed>,
    /// Every slot is of this node's shard.
    has_all_slots: bool,
    coverage: Coverage,
    other_primaries: usize,
}

/// Slots that the node gives up if they are empty. No key may be created between the count and that decision.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Closed {
    Slot(SlotId),
    All,
}

/// Where clients find a node.
#[derive(Clone, Debug)]
struct Endpoint {
    /// Indexed by [`Family`].
    hosts: [String; 2],
    /// Without TLS, and with it.
    ports: [u16; 2],
    core_ports: Option<CorePorts>,
}

/// The properties of a command and its client that affect routing.
#[derive(Clone, Copy, Debug, Default)]
pub struct SlotAccess {
    pub writes: bool,
    /// The command addresses a shard channel, not keys.
    pub is_channel: bool,
    /// The client sent ASKING, or the command implies it.
    pub asks: bool,
    /// READONLY: a replica may answer.
    pub reads_replica: bool,
    /// There are several keys.
    pub has_several: bool,
    /// The command is MIGRATE, which handles missing keys itself.
    pub moves_keys: bool,
    /// The command moves or copies a key to another database.
    pub spans_databases: bool,
    pub reach: Reach,
}

#[derive(Debug, PartialEq)]
pub enum Verdict {
    Serve,
    Refuse(Error),
    /// The slot is being handed over; wait for the next map.
    Later,
    /// The outcome depends on how many of the command's keys exist on this node.
    ByKeys(ByKeys),
}

/// How to handle a command whose slot is migrating or importing.
#[derive(Clone, Debug, PartialEq)]
pub enum ByKeys {
    /// The slot is migrating, so missing keys are on the target. Holds the ASK redirection.
    Leaving(String),
    Arriving,
}

impl ByKeys {
    /// The error to reply with, given how many of the command's keys exist here and how many are missing. `None`: run the
    /// command.
    pub fn refusal(self, existing: usize, missing: usize) -> Option<Error> {
        match self {
            _ if missing == 0 => None,
            ByKeys::Leaving(ask) if existing == 0 => Some(Error::Owned(ask)),
            ByKeys::Leaving(_) | ByKeys::Arriving => Some(TRY_AGAIN),
        }
    }
}

/// Whether an error is the redirection of [`ByKeys::Leaving`], which tells that a key is not here.
pub fn is_ask(error: &Error) -> bool {
    error.text().starts_with("ASK ")
}

const TRY_AGAIN: Error = Error::Text("TRYAGAIN Multiple keys request during rehashing of slot");
/// Usually not sent to the client, which waits for the next map instead.
pub const NOT_YET: Error = Error::Text("TRYAGAIN The slot is being taken over by another node");
const HALF_MOVED: Error =
    Error::Text("TRYAGAIN The key is read-only until its interrupted MIGRATE is repeated (replication-commit majority)");
pub const CROSS_SLOT: Error = Error::Text("CROSSSLOT Keys in request don't hash to the same slot");
pub const DOWN: Error = Error::Text("CLUSTERDOWN The cluster is down");
pub const DOWN_FOR_WRITES: Error = Error::Text("CLUSTERDOWN The cluster is down and only accepts read commands");

impl SlotMap {
    /// `imported`: slots that their source may still reclaim. `arriving`: those that it is still copying.
    pub(crate) fn of<'a>(
        view: &'a View,
        imported: impl Iterator<Item = &'a SlotSet>,
        arriving: &SlotSet,
        version: u64,
    ) -> SlotMap {
        let topology = &view.topology;
        let config = view.config();
        let indexes: BTreeMap<NodeKey, Index> = topology.iter().map(|(key, _)| key).zip(0..).collect();
        let own_key = topology.own_key();
        let shard = topology.primary_of(own_key).map_or(NOBODY, |primary| indexes[&primary]);
        let own = indexes[&own_key];
        let is_up = view.is_up();
        let mut owners = vec![NOBODY; usize::from(SLOTS)];
        for (key, node) in topology.iter() {
            for (first, last) in node.slots.ranges() {
                owners[usize::from(first)..=usize::from(last)].fill(indexes[&key]);
            }
        }
        // The bus may name the new owner before the target's reply ends the migration.
        let is_own = |slot: &SlotId| topology.own().slots.contains(*slot);

        let in_handover: SlotSet = imported.chain(view.closed_slots()).flat_map(SlotSet::iter).filter(is_own).collect();
        let mut plain = if is_up { topology.own().slots.clone() } else { SlotSet::default() };
        let moving = topology.migrating.keys().chain(topology.importing.keys()).copied();
        for slot in moving.chain(in_handover.iter()) {
            plain.remove(slot);
        }
        SlotMap {
            version,
            plain,
            has_all_slots: owners.iter().all(|&owner| owner == shard),
            owners: owners.into(),
            endpoints: topology.iter().map(|(_, node)| Endpoint::of(node, config)).collect(),
            own,
            own_id: view.own_id(),
            shard,
            migrating: topology.migrating.iter().map(|(slot, to)| (*slot, indexes[to])).collect(),
            importing: topology.importing.keys().copied().collect(),
            is_up,
            reads_when_down: config.cluster_allow_reads_when_down,
            channels_when_down: config.cluster_allow_pubsubshard_when_down,
            in_handover,
            closed: Vec::new(),
            coverage: Coverage::of(topology, arriving),
            other_primaries: topology.iter().filter(|(key, node)| node.is_primary() && *key != own_key).count(),
            read_only: view.doubtful_copies(),
        }
    }

    /// This map, except that commands on closed slots of this node wait. Those on a migrating slot go on: they create no keys.
    pub fn closing(self: Arc<Self>, closed: &[Closed]) -> Arc<SlotMap> {
        if closed.is_empty() {
            return self;
        }
        let mut map = SlotMap { closed: closed.to_vec(), ..Arc::unwrap_or_clone(self) };
        for closed in closed {
            match closed {
                Closed::Slot(slot) => _ = map.plain.remove(*slot),
                Closed::All => map.plain = SlotSet::default(),
            }
        }
        Arc::new(map)
    }

    /// The error for a write to a key that is still in a migrating slot.
    pub fn refusal_to_change(&self, key: &[u8]) -> Option<Error> {
        (!self.read_only.is_empty() && self.read_only.contains(&KeyId::of(key))).then_some(HALF_MOVED)
    }

    /// Whether any node has the slot.
    pub fn is_served(&self, slot: SlotId) -> bool {
        self.owners[usize::from(slot.0)] != NOBODY
    }

    /// Whether this node serves the slot's keys without further checks.
    #[inline]
    pub fn is_plain(&self, slot: SlotId) -> bool {
        self.plain.contains(slot)
    }

    /// Whether this node is a primary according to the map, in which case its shards must accept writes.
    pub fn is_primary(&self) -> bool {
        self.own == self.shard
    }

    /// Whether this node is a primary with slots, and so votes in elections.
    pub fn is_voter(&self) -> bool {
        self.owners.contains(&self.own)
    }

    /// Whether this node stores keys of the slot: as its owner, as the owner's replica, or by importing it.
    pub fn has_keys(&self, slot: SlotId) -> bool {
        self.has_channels(slot) || self.is_importing(slot)
    }

    /// Whether the slot's keys are moving to this node.
    pub fn is_importing(&self, slot: SlotId) -> bool {
        self.importing.contains(slot)
    }

    /// Whether this node serves the slot's shard channels, i.e. it or its primary owns the slot.
    pub fn has_channels(&self, slot: SlotId) -> bool {
        self.shard != NOBODY && self.owners[usize::from(slot.0)] == self.shard
    }

    pub fn verdict(&self, slot: SlotId, wanted: SlotAccess) -> Verdict {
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
        if self.in_handover.contains(slot) && !wanted.is_channel {
            return Verdict::Later;
        }
        let leaves_to = self.migrating.get(&slot).filter(|_| owner == self.own);
        let arrives = leaves_to.is_none() && self.importing.contains(slot);
        if wanted.spans_databases && (leaves_to.is_some() || (arrives && wanted.asks)) {
            // There is no way to tell whether the destination key is still here or already migrated.
            return Verdict::Refuse(TRY_AGAIN);
        }
        if wanted.moves_keys && (leaves_to.is_some() || arrives) {
            return Verdict::Serve;
        }
        if let Some(to) = leaves_to.filter(|_| !wanted.is_channel) {
            return Verdict::ByKeys(ByKeys::Leaving(self.elsewhere("ASK", slot, *to, wanted.reach)));
        }
        if arrives && wanted.asks {
            return if wanted.has_several { Verdict::ByKeys(ByKeys::Arriving) } else { Verdict::Serve };
        }
        let is_closed = self.closed.contains(&Closed::Slot(slot)) || self.closed.contains(&Closed::All);
        if owner == self.own && is_closed && !wanted.is_channel {
            return Verdict::Later;
        }
        let may_read = (wanted.reads_replica || wanted.is_channel) && !wanted.writes;
        if owner == self.own || (may_read && owner == self.shard) {
            return Verdict::Serve;
        }
        Verdict::Refuse(Error::Owned(self.elsewhere("MOVED", slot, owner, wanted.reach)))
    }

    /// `None` on a replica, and while it is open whether a slot is this node's. Fails if the node serves no such request.
    pub fn coverage(&self, writes: bool) -> Result<Option<&Coverage>, Error> {
        let coverage = (self.is_primary() && self.in_handover.is_empty()).then_some(&self.coverage);
        self.refusal_when_down(SlotAccess { writes, ..SlotAccess::default() }).map_or(Ok(coverage), Err)
    }

    pub fn own_id(&self) -> NodeId {
        self.own_id
    }

    pub fn other_primaries(&self) -> usize {
        self.other_primaries
    }

    /// Whether this node or its primary has all keys of the cluster.
    pub fn has_all_keys(&self) -> bool {
        self.migrating.is_empty() && self.in_handover.is_empty() && self.has_all_slots
    }

    /// The error for a command that needs all keys of a slot.
    pub fn refusal_of_whole_slot(&self, slot: SlotId, wanted: SlotAccess) -> Option<Error> {
        match self.verdict(slot, wanted) {
            Verdict::Serve => None,
            Verdict::Refuse(error) => Some(error),
            Verdict::Later => Some(NOT_YET),
            Verdict::ByKeys(_) => Some(TRY_AGAIN),
        }
    }

    /// The error for a key of this node's shard. If the shard has no slots, it is that for a key of another one.
    pub fn refusal_in_shard(&self, wanted: SlotAccess) -> Option<Error> {
        let first_of =
            |is_meant: &dyn Fn(Index) -> bool| self.owners.iter().position(|&owner| owner != NOBODY && is_meant(owner));
        let slot = first_of(&|owner| owner == self.shard).or_else(|| first_of(&|_| true)).unwrap_or(0);
        if let Verdict::Refuse(error) = self.verdict(SlotId(slot as u16), wanted) { Some(error) } else { None }
    }

    fn refusal_when_down(&self, wanted: SlotAccess) -> Option<Error> {
        let is_allowed = if wanted.is_channel { self.channels_when_down } else { self.reads_when_down };
        match (self.is_up, is_allowed) {
            (true, _) => None,
            (false, false) => Some(DOWN),
            (false, true) if wanted.writes && !wanted.is_channel => Some(DOWN_FOR_WRITES),
            (false, true) => None,
        }
    }

    /// The error with which to unblock a client that is blocked on keys of this slot; `None`: it may stay blocked.
    pub fn refusal_to_wait(&self, slot: SlotId, wanted: SlotAccess) -> Option<Error> {
        let owner = self.owners[usize::from(slot.0)];
        let may_read = wanted.reads_replica && !wanted.writes && owner == self.shard;
        match owner {
            _ if !self.is_up => Some(DOWN),
            _ if owner == self.own || may_read || self.importing.contains(slot) => None,
            NOBODY => Some(Error::Text("CLUSTERDOWN Hash slot not served")),
            owner => Some(Error::Owned(self.elsewhere("MOVED", slot, owner, wanted.reach))),
        }
    }

    fn elsewhere(&self, word: &str, slot: SlotId, node: Index, Reach { family, has_tls }: Reach) -> String {
        let Endpoint { hosts, ports, core_ports } = &self.endpoints[usize::from(node)];
        let port = core_ports.map_or(ports[usize::from(has_tls)], |ports| ports.port_of(slot));
        format!("{word} {} {}:{port}", slot.0, hosts[family as usize])
    }
}

/// The host advertised to clients for a node, according to `cluster-preferred-endpoint-type`.
pub(super) fn host(node: &Node, kind: EndpointType, family: Family) -> String {
    match kind {
        EndpointType::Ip => node.ip_for(family),
        EndpointType::Hostname if node.hostname.is_empty() => "?".to_owned(),
        EndpointType::Hostname => node.hostname.clone(),
        EndpointType::Unknown => String::new(),
    }
}

impl Endpoint {
    fn of(node: &Node, config: &Config) -> Endpoint {
        let hosts = [Family::V4, Family::V6].map(|family| host(node, config.cluster_preferred_endpoint_type, family));
        Endpoint { hosts, ports: [false, true].map(|has_tls| node.port_at(None, has_tls, config)), core_ports: node.core_ports }
    }
}

const _: () = assert!(SLOTS < NOBODY, "a cluster has no more primaries than slots");
