//! The connections to other nodes: opens and closes them, divides their bytes into packets, and writes this node's packets.
//!
//! The bus does not judge what a packet says. Other parts can read a [`Link`], and only the bus changes one.

mod send;

use crate::node::{Flags, Node, NodeId};
use crate::output::{Outbox, Output};
use crate::packet;
use crate::packet::{Head, Kind, Malformed, Packet};
use crate::slots::SlotSet;
use crate::topology::NodeKey;
use crate::view::View;
use kvmachine::{Action, Address, Level};
use kvshard::keyspace::ClientId;
use std::collections::BTreeMap;

/// First id of outbound connections. Client ids never get this high.
const FIRST_CONNECTION: u64 = 1 << 48;

/// Largest packet accepted from an unidentified node: a MEET in a cluster of ten thousand nodes takes 110 KB.
const STRANGERS_BYTES_MAX: usize = 1 << 20;

/// Largest packet accepted from any node; must fit a published message and its channel.
const PACKET_BYTES_MAX: usize = 1 << 30;

#[derive(Default)]
pub(crate) struct Bus {
    links: BTreeMap<ClientId, Link>,
    /// How many outbound connections have got an id.
    connections_made: u64,
    counts: Counts,
    /// Packets of this kind are ignored (DEBUG DROP-CLUSTER-PACKET-FILTER).
    dropped_kind: Option<u16>,
    /// Headers say that client writes are paused for a manual failover, and that the offset is final.
    announces_pause: bool,
    /// Heartbeats to this node ask it for a migration with this id and these slots.
    slot_request: Option<(NodeId, (NodeId, SlotSet))>,
}

/// A connection of the bus.
pub(crate) struct Link {
    /// The remote node; `None` until it has identified itself.
    pub node: Option<NodeKey>,
    /// Made by the other node.
    pub is_inbound: bool,
    pub since_ms: i64,
    pub is_established: bool,
    /// The remote and the local IP address.
    pub peer_ip: String,
    pub own_ip: String,
    /// Received bytes, and how many of them have been read as packets.
    received: Vec<u8>,
    read: usize,
    /// Number of bytes queued but not sent yet.
    pub unsent: u64,
}

/// Packet counters, indexed by packet kind.
#[derive(Default)]
pub(crate) struct Counts {
    pub sent: [u64; Kind::ALL.len()],
    pub received: [u64; Kind::ALL.len()],
    /// Connections closed because of `cluster-link-sendbuf-limit`.
    pub overflowed_links: u64,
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
            read: 0,
            unsent: 0,
        }
    }
}

impl Bus {
    pub(crate) fn link(&self, connection: ClientId) -> Option<&Link> {
        self.links.get(&connection)
    }

    pub(crate) fn link_ids(&self) -> Vec<ClientId> {
        self.links.keys().copied().collect()
    }

    pub(crate) fn counts(&self) -> &Counts {
        &self.counts
    }

    pub(crate) fn ignore_kind(&mut self, kind: Option<u16>) {
        self.dropped_kind = kind;
    }

    /// The id for an outbound connection, of the bus or of a migration.
    pub(crate) fn new_connection(&mut self) -> ClientId {
        let connection = ClientId(FIRST_CONNECTION + self.connections_made);
        self.connections_made += 1;
        connection
    }

    /// Greets the node to which a connection has been made. False: the link was dropped meanwhile.
    pub(crate) fn establish(
        &mut self,
        view: &mut View,
        out: &mut Outbox,
        connection: ClientId,
        peer_ip: String,
        own_ip: String,
    ) -> bool {
        let Some(link) = self.links.get_mut(&connection) else { return false };
        link.is_established = true;
        link.peer_ip = peer_ip;
        link.own_ip = own_ip;
        let Some(key) = link.node else { return false };
        let node = view.topology.get_mut(key);
        let meets = node.flags.any(Flags::MEET);
        node.flags.set(Flags::MEET, false);
        self.beat(view, out, connection, if meets { Kind::Meet } else { Kind::Ping });
        true
    }

    pub(crate) fn accept(&mut self, view: &View, connection: ClientId, peer_ip: String, own_ip: String) {
        let link = Link { is_inbound: true, is_established: true, peer_ip, own_ip, ..Link::new(view.now(), None) };
        self.links.insert(connection, link);
    }

    pub(crate) fn remove_link(&mut self, view: &mut View, connection: ClientId) {
        let Some(key) = self.links.remove(&connection).and_then(|link| link.node) else { return };
        let node = view.topology.get_mut(key);
        node.link.take_if(|link| *link == connection);
        node.inbound.take_if(|link| *link == connection);
    }

    /// Drops a node's links that are over their limit, and connects to it if there is no outbound link.
    pub(crate) fn keep_link(&mut self, view: &mut View, out: &mut Outbox, key: NodeKey) {
        let Node { link, inbound, .. } = *view.topology.get(key);
        if view.config().cluster_link_sendbuf_limit > 0 {
            [link, inbound].into_iter().flatten().for_each(|connection| self.limit_link(view, out, connection));
        }
        let node = view.topology.get(key);
        if node.link.is_none() && !node.flags.any(Flags::NO_ADDRESS) {
            self.connect(view, out, key);
        }
    }

    /// Keeps received bytes for [`Bus::next_packet`]. False: they are not to be read now.
    pub(crate) fn buffer(&mut self, view: &mut View, out: &mut Outbox, connection: ClientId, bytes: &[u8]) -> bool {
        let Some(link) = self.links.get_mut(&connection) else { return false };
        link.received.extend_from_slice(bytes);
        // Other nodes' slot claims could delete keys that are still being loaded, and redis-server sends MEET only once.
        if !view.is_open() && link.received.len() > STRANGERS_BYTES_MAX {
            self.drop_link(view, out, connection);
        }
        view.is_open()
    }

    /// The next whole packet of a connection. `None` also if the connection has been closed, perhaps by the packet before.
    pub(crate) fn next_packet(&mut self, view: &mut View, out: &mut Outbox, connection: ClientId) -> Option<Packet> {
        loop {
            let link = self.links.get_mut(&connection)?;
            let length_max = if link.node.is_some() { PACKET_BYTES_MAX } else { STRANGERS_BYTES_MAX };
            let unread = &link.received[link.read..];
            let read = match packet::length(unread) {
                Ok(Some(length)) if length > length_max => {
                    Err(Malformed { text: format!("A packet of {length} bytes is refused."), is_fatal: true })
                }
                Ok(Some(length)) if unread.len() >= length => {
                    link.read += length;
                    Packet::read(&unread[..length])
                }
                Ok(_) => {
                    link.received.drain(..std::mem::take(&mut link.read));
                    return None;
                }
                Err(malformed) => Err(malformed),
            };
            match read {
                Ok(Some(packet)) => {
                    let Some(kind) = packet.kind else { return Some(packet) };
                    self.counts.received[kind as usize] += 1;
                    if self.dropped_kind != Some(kind as u16) {
                        return Some(packet);
                    }
                }
                Ok(None) => {}
                Err(malformed) => self.malformed(view, out, connection, malformed),
            }
        }
    }

    pub(crate) fn connections(&self) -> usize {
        self.links.values().filter(|link| link.is_established).count()
    }

    pub(crate) fn link_bytes(&self) -> u64 {
        self.links.values().map(|link| (size_of::<Link>() + link.received.capacity()) as u64 + link.unsent).sum()
    }

    pub(crate) fn sent(&mut self, connection: ClientId, bytes: u64) {
        if let Some(link) = self.links.get_mut(&connection) {
            link.unsent = link.unsent.saturating_sub(bytes);
        }
    }

    fn malformed(&mut self, view: &mut View, out: &mut Outbox, connection: ClientId, Malformed { text, is_fatal }: Malformed) {
        out.log(Level::Warning, text);
        if is_fatal {
            self.drop_link(view, out, connection);
        }
    }

    /// The node that has sent a packet, if it is known.
    pub(crate) fn sender_of(&mut self, view: &mut View, out: &mut Outbox, connection: ClientId, head: &Head) -> Option<NodeKey> {
        let link = self.links.get_mut(&connection)?;
        if let Some(known) = link.node.filter(|node| !view.topology.get(*node).is_in_handshake()) {
            return Some(known);
        }
        let sender = view.topology.find(head.sender?)?;
        if link.node.is_none() {
            link.node = Some(sender);
            if let Some(earlier) = view.topology.get_mut(sender).inbound.replace(connection) {
                self.drop_link(view, out, earlier);
            }
        }
        Some(sender)
    }

    fn connect(&mut self, view: &mut View, out: &mut Outbox, key: NodeKey) {
        let connection = self.new_connection();
        self.links.insert(connection, Link::new(view.now(), Some(key)));
        let now = view.now();
        let node = view.topology.get_mut(key);
        node.link = Some(connection);
        // Count the attempt as a pending PING, so that an unreachable node times out too.
        if node.ping_sent_ms == 0 {
            node.ping_sent_ms = now;
        }
        let to = Address { host: node.address.ip.clone(), port: node.address.bus_port };
        out.push(Output::Connection(Action::Connect { connection, to }));
    }

    fn limit_link(&mut self, view: &mut View, out: &mut Outbox, connection: ClientId) {
        let limit = view.config().cluster_link_sendbuf_limit;
        let Some(link) = self.links.get(&connection).filter(|link| link.unsent > limit) else { return };
        let way = if link.is_inbound { "from" } else { "to" };
        let node = link.node.map_or_else(String::new, |node| view.topology.get(node).id.to_string());
        let text = format!(
            "Freeing cluster link({way} node {node}, used memory: {}) due to exceeding send buffer memory limit.",
            link.unsent
        );
        out.log(Level::Warning, text);
        self.counts.overflowed_links += 1;
        self.drop_link(view, out, connection);
    }

    pub(crate) fn drop_link(&mut self, view: &mut View, out: &mut Outbox, connection: ClientId) {
        self.remove_link(view, connection);
        out.push(Output::Connection(Action::Close(connection)));
    }

    pub(crate) fn drop_links_of(&mut self, view: &mut View, out: &mut Outbox, key: NodeKey) {
        let node = view.topology.get(key);
        [node.link, node.inbound].into_iter().flatten().for_each(|connection| self.drop_link(view, out, connection));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packet::Body;

    #[test]
    fn packets_are_read_whole_and_only_after_the_load() {
        let out = &mut Outbox::default();
        let view = &mut View::new(out, 1, 1, Default::default(), None);
        let mut bus = Bus::default();
        let connection = ClientId(1);
        bus.accept(view, connection, String::new(), String::new());
        let bytes = Packet { kind: Some(Kind::Vote), head: bus.head(view), body: Body::Nothing }.write().repeat(2);
        let (most, last) = bytes.split_at(bytes.len() - 1);

        assert!(!bus.buffer(view, out, connection, most));
        view.open(out, &[]);
        for more in [&[], last] {
            assert!(bus.buffer(view, out, connection, more));
            assert_eq!(std::iter::from_fn(|| bus.next_packet(view, out, connection)).count(), 1);
        }
    }
}
