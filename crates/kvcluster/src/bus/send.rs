//! This node's packets: their header, heartbeats with gossip, and broadcasts.

use super::Bus;
use crate::node::{Flags, Node, NodeId};
use crate::output::{Outbox, Output};
use crate::packet::{Body, Extensions, Gossip, Head, Kind, Packet};
use crate::slots::SlotSet;
use crate::topology::{NodeKey, Topology};
use crate::view::{View, own_address};
use kvmachine::Action;
use kvshard::keyspace::ClientId;

/// Minimum number of gossip entries per packet; otherwise a packet covers a tenth of the nodes.
const GOSSIP_MIN: usize = 3;

/// Number of nodes sampled each second; the one with the oldest PONG is pinged.
const DRAWN: usize = 5;

impl Bus {
    pub(crate) fn announces_pause(&self) -> bool {
        self.announces_pause
    }

    pub(crate) fn announce_pause(&mut self, is_paused: bool) {
        self.announces_pause = is_paused;
    }

    pub(crate) fn request_slots(&mut self, source: NodeId, migration: NodeId, slots: SlotSet) {
        self.slot_request = Some((source, (migration, slots)));
    }

    pub(crate) fn withdraw_slot_request(&mut self) {
        self.slot_request = None;
    }

    pub(crate) fn send_update(&mut self, view: &View, out: &mut Outbox, connection: kvshard::keyspace::ClientId, about: NodeKey) {
        let node = view.topology.get(about);
        // Leave out slots that the node has stopped claiming.
        let slots = node.slots.iter().filter(|slot| !view.topology.unclaimed.contains(*slot)).collect();
        let body = Body::Update { node: Some(node.id), config_epoch: node.config_epoch, slots };
        self.send(view, out, connection, Kind::Update, body);
    }

    /// Builds the header for this node's packets.
    pub(crate) fn head(&self, view: &View) -> Head {
        let own = view.topology.own();
        let with_slots = view.topology.get(own.primary.unwrap_or(view.topology.own_key()));
        Head {
            sender: Some(own.id),
            current_epoch: view.current_epoch(),
            config_epoch: with_slots.config_epoch,
            offset: view.announced_offset(),
            slots: with_slots.slots.clone(),
            primary: own.primary.map(|primary| view.topology.get(primary).id),
            address: own_address(view.config()),
            flags: own.flags,
            is_up: view.is_up(),
            // A replica waits for this flag. It must not inherit slots that a migration's target may already serve.
            is_paused: self.announces_pause && view.closed_slots().is_none(),
            is_forced: false,
            is_extended: true,
            is_of_kvcore: true,
            is_of_member: view.is_in_group(),
        }
    }

    pub(crate) fn send(&mut self, view: &View, out: &mut Outbox, connection: ClientId, kind: Kind, body: Body) {
        let packet = Packet { kind: Some(kind), head: self.head(view), body };
        self.send_bytes(out, connection, kind, packet.write());
    }

    pub(crate) fn send_bytes(&mut self, out: &mut Outbox, connection: ClientId, kind: Kind, bytes: Vec<u8>) {
        let Some(link) = self.links.get_mut(&connection).filter(|link| link.is_established) else { return };
        link.unsent += bytes.len() as u64;
        self.counts.sent[kind as usize] += 1;
        out.push(Output::Connection(Action::Send { connection, bytes }));
    }

    /// Sends a packet to all nodes over the outbound links.
    pub(crate) fn broadcast(&mut self, view: &View, out: &mut Outbox, kind: Kind, head: Head, body: Body) {
        let bytes = Packet { kind: Some(kind), head, body }.write();
        for (connection, _) in view.established() {
            self.send_bytes(out, connection, kind, bytes.clone());
        }
    }

    pub(crate) fn publish(&mut self, view: &View, out: &mut Outbox, is_shard: bool, channel: &[u8], message: &[u8]) {
        let body = Body::Publish { channel: channel.into(), message: message.into() };
        if !is_shard {
            return self.broadcast(view, out, Kind::Publish, self.head(view), body);
        }
        let shard = view.topology.primary_of(view.topology.own_key());
        for (connection, node) in view.established() {
            if view.topology.primary_of(node) == shard && shard.is_some() {
                self.send(view, out, connection, Kind::PublishShard, body.clone());
            }
        }
    }

    /// Broadcasts a FAIL message about node `id`.
    pub(crate) fn tell_failure(&mut self, view: &View, out: &mut Outbox, id: NodeId) {
        self.broadcast(view, out, Kind::Fail, self.head(view), Body::Fail(Some(id)));
    }

    /// Sends PING, PONG or MEET.
    pub(crate) fn beat(&mut self, view: &mut View, out: &mut Outbox, connection: ClientId, kind: Kind) {
        let Some(link) = self.link(connection) else { return };
        if let (Some(node), false, Kind::Ping) = (link.node, link.is_inbound, kind)
            // Failure detection goes by the oldest unanswered PING.
            && view.topology.get(node).ping_sent_ms == 0
        {
            let now = view.now();
            view.topology.get_mut(node).ping_sent_ms = now;
        }
        let gossip = gossip(view);
        let own = view.topology.own();
        let to = self.links[&connection].node.map(|to| view.topology.get(to));
        let mut extensions = Extensions { hostname: own.hostname.clone(), ..Extensions::default() };
        if to.is_some_and(|to| to.takes_extensions) {
            extensions.human_name.clone_from(&own.human_name);
            extensions.shard_id = own.shard_id;
            let left_s = |until: i64| u64::try_from((until - view.now()) / 1000).unwrap_or_default();
            let banned = view.bans().iter().map(|(id, until)| (*id, left_s(*until)));
            extensions.forgotten = banned.filter(|(_, left_s)| *left_s > 0).collect();
        }
        if to.is_some_and(|to| to.knows_client_addresses) {
            extensions.for_clients = own.for_clients;
        }
        if let Some(to) = to.filter(|to| to.is_kvcore) {
            extensions.core_ports = own.core_ports;
            extensions.advert = own.advert;
            extensions.wanted = self.slot_request.iter().find(|(source, _)| *source == to.id).map(|(_, request)| request.clone());
        }
        self.send(view, out, connection, kind, Body::Beat { gossip, extensions: Box::new(extensions) });
    }

    /// Called once a second: samples a few nodes and pings the one with the oldest PONG.
    pub(crate) fn ping_somebody(&mut self, view: &mut View, out: &mut Outbox) {
        let others = view.topology.others();
        let drawn = (0..DRAWN.min(others.len())).map(|_| others[view.random.below(others.len() as u64) as usize]);
        let idle = drawn.collect::<Vec<_>>().into_iter().filter_map(|key| {
            let node = view.topology.get(key);
            let link = node.link.filter(|link| self.links[link].is_established)?;
            (node.ping_sent_ms == 0 && !node.is_in_handshake()).then_some((node.pong_received_ms, link))
        });
        if let Some((_, link)) = idle.min() {
            self.beat(view, out, link, Kind::Ping);
        }
    }

    /// Announces this node's state with a PONG to all nodes, or only to the replicas of the same primary.
    pub(crate) fn broadcast_pong(&mut self, view: &mut View, out: &mut Outbox, only_siblings: bool) {
        let own = view.topology.own();
        let shard = own.primary.unwrap_or(view.topology.own_key());
        for (connection, node) in view.established() {
            if !only_siblings || view.topology.get(node).primary == Some(shard) {
                self.beat(view, out, connection, Kind::Pong);
            }
        }
    }
}

/// Builds the gossip section: a random sample of nodes, plus all suspected nodes.
fn gossip(view: &mut View) -> Vec<Gossip> {
    let count = view.topology.len();
    let mut others = view.topology.others();
    // The 2 stands for this node and the receiver.
    let wanted = (count / 10).max(GOSSIP_MIN).min(count.saturating_sub(2));
    let mut told = Vec::with_capacity(wanted);
    while told.len() < wanted && !others.is_empty() {
        let node = view.topology.get(others.swap_remove(view.random.below(others.len() as u64) as usize));
        // Gossip about a node without an address only if it has failed.
        let is_known = !node.flags.any(Flags::NO_ADDRESS) || node.has_failed();
        if is_known && !node.flags.any(Flags::HANDSHAKE.with(Flags::SUSPECTED)) && (node.link.is_some() || !node.slots.is_empty())
        {
            told.push(about(&view.topology, node));
        }
    }
    // This runs for every packet, so skip the scan if there are no suspects.
    if view.has_suspects() {
        let suspects = view.topology.iter().filter(|(_, node)| node.flags.any(Flags::SUSPECTED) && !node.is_in_handshake());
        told.extend(suspects.map(|(_, node)| about(&view.topology, node)));
    }
    told
}

fn about(topology: &Topology, node: &Node) -> Gossip {
    let seconds = |ms: i64| (topology.wall_ms(ms) / 1000) as u32;
    Gossip {
        node: node.id,
        ping_sent_s: seconds(node.ping_sent_ms),
        pong_received_s: seconds(node.pong_received_ms),
        address: node.address.clone(),
        flags: node.flags,
    }
}
