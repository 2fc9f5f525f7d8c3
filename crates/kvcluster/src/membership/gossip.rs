//! What this node learns of others from heartbeats: new nodes, addresses and forgotten nodes.

use super::failure;
use crate::bus::Bus;
use crate::failover::Failover;
use crate::node::{Flags, Node, NodeAddress, NodeId};
use crate::output::{Outbox, Output};
use crate::packet::{Gossip, Head, Kind};
use crate::topology::NodeKey;
use crate::view::View;
use kvmachine::Level;
use kvshard::keyspace::ClientId;

/// Applies a CLUSTER FORGET gossiped by another node, unless the forgotten node has rejoined since.
pub(crate) fn forget_as_told(view: &mut View, bus: &mut Bus, failover: &mut Failover, out: &mut Outbox, id: NodeId, left_s: u64) {
    let ban_ms = view.ban_ms();
    let until = view.now() + i64::try_from(left_s).map_or(ban_ms, |left_s| left_s.saturating_mul(1000).min(ban_ms));
    let Some(key) = view.topology.find(id) else { return };
    let must_stay = key == view.topology.own_key() || view.topology.own().primary == Some(key);
    if !must_stay && view.topology.get(key).known_since_ms < until - ban_ms {
        view.ban(id, until);
        forget(view, bus, failover, out, key);
    }
}

/// Learns this node's IP from the local address of a connection on which another node reached it.
pub(crate) fn learn_own_ip(view: &mut View, bus: &Bus, out: &mut Outbox, connection: ClientId, kind: Kind) {
    let Some(link) = bus.link(connection).filter(|_| view.config().cluster_announce_ip.is_empty()) else { return };
    let ip = link.own_ip.clone();
    let own = &mut view.topology.own_mut().address.ip;
    if (kind == Kind::Meet || own.is_empty()) && !ip.is_empty() && *own != ip {
        own.clone_from(&ip);
        out.log(Level::Warning, format!("IP address for this node updated to {ip}"));
        view.changed(out);
    }
}

/// Handles MEET from an unknown node: starts a handshake to learn its id over an outbound link.
pub(crate) fn greet(view: &mut View, bus: &Bus, out: &mut Outbox, connection: ClientId, head: &Head) {
    let Some(link) = bus.link(connection) else { return };
    let address = seen_address(head, &link.peer_ip);
    begin_handshake(view, out, address, Flags::HANDSHAKE);
}

/// Adds a node under a temporary random id until its real id is known.
pub(crate) fn begin_handshake(view: &mut View, out: &mut Outbox, address: NodeAddress, flags: Flags) {
    let id = view.new_id();
    let node = Node { address, ..Node::new(view.now(), id, flags) };
    view.topology.add(node);
    view.changed(out);
}

/// Updates a node's address if a packet that it sent on an inbound link shows a different one.
pub(crate) fn update_address(view: &mut View, bus: &mut Bus, out: &mut Outbox, key: NodeKey, connection: ClientId, head: &Head) {
    let Some(link) = bus.link(connection) else { return };
    let address = seen_address(head, &link.peer_ip);
    let node = view.topology.get(key);
    if node.link == Some(connection) || node.address == address {
        return;
    }
    let text = format!("Address updated for node {}, now {}:{}", node.label(), address.ip, address.port);
    out.log(Level::Warning, text);
    set_address(view, bus, out, key, address);
}

/// Gives a node another address, also for the replication link if it is this node's primary.
fn set_address(view: &mut View, bus: &mut Bus, out: &mut Outbox, key: NodeKey, address: NodeAddress) {
    view.topology.get(key).link.into_iter().for_each(|link| bus.drop_link(view, out, link));
    let node = view.topology.get_mut(key);
    node.address = address;
    node.flags.set(Flags::NO_ADDRESS, false);
    if view.topology.own().primary == Some(key) {
        out.push(Output::Follow(Some(view.address_of(key, view.config().tls_replication))));
    }
    view.changed(out);
}

/// Applies one gossip entry about a third node.
pub(crate) fn take_gossip(view: &mut View, bus: &mut Bus, out: &mut Outbox, sender: NodeKey, entry: &Gossip) {
    let says_failing = entry.flags.any(Flags::SUSPECTED.with(Flags::FAILED));
    let Some(key) = view.topology.find(entry.node) else { return hear_of(view, out, entry) };
    if key != view.topology.own_key() && view.topology.get(sender).is_primary() {
        failure::take_report(view, bus, out, sender, key, says_failing);
    }
    let now = view.now();
    let pong_ms = i64::from(entry.pong_received_s) * 1000 - view.topology.wall_offset_ms;
    let node = view.topology.get_mut(key);
    // The node has answered other nodes, so this node can postpone its own PING.
    if !says_failing && node.ping_sent_ms == 0 && node.reports.is_empty() && pong_ms <= now + 500 {
        node.pong_received_ms = node.pong_received_ms.max(pong_ms);
    }
    // The node fails at the address recorded here, but the sender reaches it at another one.
    let is_elsewhere = node.flags.any(Flags::SUSPECTED.with(Flags::FAILED)) && node.address != entry.address;
    if is_elsewhere && !says_failing && !entry.flags.any(Flags::NO_ADDRESS) {
        set_address(view, bus, out, key, entry.address.clone());
    }
}

/// Adds a previously unknown node from a gossip entry.
fn hear_of(view: &mut View, out: &mut Outbox, entry: &Gossip) {
    if entry.flags.any(Flags::NO_ADDRESS.with(Flags::HANDSHAKE)) || entry.address.ip.is_empty() || view.is_banned(entry.node) {
        return;
    }
    let flags = entry.flags.only(Flags::OF_OTHERS);
    view.topology.add(Node { address: entry.address.clone(), ..Node::new(view.now(), entry.node, flags) });
    view.changed(out);
}

/// Connects to nodes that have no outbound link, and drops nodes whose handshake has timed out.
pub(crate) fn keep_links(view: &mut View, bus: &mut Bus, failover: &mut Failover, out: &mut Outbox) {
    let patience_ms = view.timeout_ms().max(1000);
    for key in view.topology.others() {
        let node = view.topology.get(key);
        if node.is_in_handshake() && view.now() - node.known_since_ms > patience_ms {
            forget(view, bus, failover, out, key);
            continue;
        }
        bus.keep_link(view, out, key);
    }
}

/// Removes a node from the topology and closes its links.
pub(crate) fn forget(view: &mut View, bus: &mut Bus, failover: &mut Failover, out: &mut Outbox, key: NodeKey) {
    bus.drop_links_of(view, out, key);
    if failover.successor() == Some(key) {
        failover.end_manually(bus, out);
    }
    view.topology.remove(key);
    view.changed(out);
}

/// The sender's address: the IP that it announces, or else the IP from which it connected.
fn seen_address(head: &Head, peer_ip: &str) -> NodeAddress {
    let mut address = head.address.clone();
    if address.ip.is_empty() {
        peer_ip.clone_into(&mut address.ip);
    }
    address
}
