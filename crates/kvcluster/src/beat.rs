//! Heartbeats: nodes use PING and PONG to check each other's liveness and to gossip about membership.

use super::node::{Flags, Node, NodeAddress, NodeId};
use super::packet::{Body, Extensions, Gossip, Head, Kind};
use super::topology::NodeKey;
use super::{Cluster, Output, random_id};
use kvmachine::{LONGEST_MS, Level};
use kvshard::keyspace::ClientId;

/// Minimum number of gossip entries per packet; otherwise a packet covers a tenth of the nodes.
const GOSSIP_MIN: usize = 3;
/// Number of nodes sampled each second; the one with the oldest PONG is pinged.
const DRAWN: usize = 5;

impl Cluster {
    /// Sends PING, PONG or MEET.
    pub(super) fn beat(&mut self, connection: ClientId, kind: Kind) {
        let Some(link) = self.links.get(&connection) else { return };
        if let (Some(node), false, Kind::Ping) = (link.node, link.is_inbound, kind)
            // Failure detection goes by the oldest unanswered PING.
            && self.topology.get(node).ping_sent_ms == 0
        {
            let now = self.now;
            self.topology.get_mut(node).ping_sent_ms = now;
        }
        let gossip = self.gossip();
        let (own, to) = (self.topology.own(), self.links[&connection].node.map(|to| self.topology.get(to)));
        let mut extensions = Extensions { hostname: own.hostname.clone(), ..Extensions::default() };
        if to.is_some_and(|to| to.takes_extensions) {
            extensions.human_name.clone_from(&own.human_name);
            extensions.shard_id = own.shard_id;
            let left_s = |until: i64| u64::try_from((until - self.now) / 1000).unwrap_or_default();
            let banned = self.banned.iter().map(|(id, until)| (*id, left_s(*until)));
            extensions.forgotten = banned.filter(|(_, left_s)| *left_s > 0).collect();
        }
        if to.is_some_and(|to| to.knows_client_addresses) {
            extensions.for_clients = own.for_clients;
        }
        if let Some(to) = to.filter(|to| to.is_kvcore) {
            extensions.core_ports = own.core_ports;
            extensions.wanted = self.wanted.iter().find(|job| job.other == to.id).map(|job| (job.name, job.slots.clone()));
        }
        self.send(connection, kind, Body::Beat { gossip, extensions });
    }

    /// Builds the gossip section: a random sample of nodes, plus all suspected nodes.
    fn gossip(&mut self) -> Vec<Gossip> {
        let count = self.topology.len();
        let mut others = self.topology.others();
        // The 2 stands for this node and the receiver.
        let wanted = (count / 10).max(GOSSIP_MIN).min(count.saturating_sub(2));
        let mut told = Vec::with_capacity(wanted);
        while told.len() < wanted && !others.is_empty() {
            let node = self.topology.get(others.swap_remove(self.random.below(others.len() as u64) as usize));
            // Gossip about a node without an address only if it has failed.
            let is_known = !node.flags.any(Flags::NO_ADDRESS) || node.has_failed();
            if is_known
                && !node.flags.any(Flags::HANDSHAKE.with(Flags::SUSPECTED))
                && (node.link.is_some() || !node.slots.is_empty())
            {
                told.push(about(node));
            }
        }
        // This runs for every packet, so skip the scan if there are no suspects.
        if self.health.has_suspects {
            let suspects = self.topology.iter().filter(|(_, node)| node.flags.any(Flags::SUSPECTED) && !node.is_in_handshake());
            told.extend(suspects.map(|(_, node)| about(node)));
        }
        told
    }

    /// Called once a second: samples a few nodes and pings the one with the oldest PONG.
    pub(super) fn ping_somebody(&mut self) {
        let others = self.topology.others();
        let drawn = (0..DRAWN.min(others.len())).map(|_| others[self.random.below(others.len() as u64) as usize]);
        let idle = drawn.collect::<Vec<_>>().into_iter().filter_map(|key| {
            let node = self.topology.get(key);
            let link = node.link.filter(|link| self.links[link].is_established)?;
            (node.ping_sent_ms == 0 && !node.is_in_handshake()).then_some((node.pong_received_ms, link))
        });
        if let Some((_, link)) = idle.min() {
            self.beat(link, Kind::Ping);
        }
    }

    /// Announces this node's state with a PONG to all nodes, or only to the replicas of the same primary.
    pub(super) fn broadcast_pong(&mut self, only_siblings: bool) {
        let own = self.topology.own();
        let shard = own.primary.unwrap_or(self.topology.own_key());
        for (connection, node) in self.established() {
            if !only_siblings || self.topology.get(node).primary == Some(shard) {
                self.beat(connection, Kind::Pong);
            }
        }
    }

    pub(super) fn take_beat(
        &mut self,
        connection: ClientId,
        kind: Kind,
        sender: Option<NodeKey>,
        head: &Head,
        gossip: &[Gossip],
        extensions: Extensions,
    ) {
        if kind != Kind::Pong {
            self.learn_own_ip(connection, kind);
            if sender.is_none() && kind == Kind::Meet {
                self.greet(connection, head);
            }
            self.beat(connection, Kind::Pong);
        }
        let to = self.links.get(&connection).filter(|link| !link.is_inbound).and_then(|link| link.node);
        if let Some(node) = to
            && !self.is_who_was_called(connection, node, sender, head)
        {
            return;
        }
        if let Some(sender) = sender {
            self.topology.get_mut(sender).flags.set(Flags::NO_FAILOVER, head.flags.any(Flags::NO_FAILOVER));
            if kind == Kind::Ping && !self.topology.get(sender).is_in_handshake() {
                self.update_place(sender, connection, head);
            }
        }
        if let Some(node) = to.filter(|_| kind == Kind::Pong) {
            self.has_answered(node);
        }
        // Ignore this node's own packets, which arrive after a MEET with its own address.
        let Some(sender) = sender.filter(|sender| *sender != self.topology.own_key()) else { return };
        if !self.is_stale(sender, head) {
            self.take_role(sender, head);
            self.compare_slots(sender, head);
            self.confirm_handovers(sender, head);
            self.end_sub_replication();
            self.avoid_collision(sender, head);
        }
        gossip.iter().for_each(|entry| self.take_gossip(sender, entry));
        self.take_extensions(sender, head, extensions);
    }

    fn take_extensions(&mut self, sender: NodeKey, head: &Head, said: Extensions) {
        let node = self.topology.get_mut(sender);
        // redis-server 7.0 sets the extension flag only when it sends its host name.
        let is_later = head.is_extended && (said.hostname.is_empty() || said.shard_id.is_some());
        (node.is_kvcore, node.takes_extensions) = (head.is_of_kvcore, head.is_of_kvcore || is_later);
        let was_member_of = node.shard_id.filter(|_| node.is_member);
        node.shard_id = said.shard_id.or(node.shard_id);
        node.is_member = head.is_of_member;
        self.is_unsaved |= node.shard_id.filter(|_| node.is_member) != was_member_of;
        node.human_name = said.human_name;
        node.knows_client_addresses = head.is_of_kvcore || head.flags.any(Flags::OF_VALKEY);
        let for_clients = match node.knows_client_addresses {
            // Without the shard id, the sender does not know yet that this node takes extensions.
            true if said.shard_id.is_none() => node.for_clients,
            true => said.for_clients,
            false => Default::default(),
        };
        if node.hostname != said.hostname || node.core_ports != said.core_ports || node.for_clients != for_clients {
            (node.hostname, node.core_ports, node.for_clients) = (said.hostname, said.core_ports, for_clients);
            self.changed();
        }
        self.join_shard();
        if self.config.commits_by_majority() {
            self.follow_heir(sender);
        }
        said.wanted.into_iter().for_each(|(name, slots)| self.export_as_asked(sender, name, slots));
        said.forgotten.into_iter().for_each(|(id, left_s)| self.forget_as_told(id, left_s));
    }

    /// Adopts the primary's shard id if this node is a replica.
    pub(super) fn join_shard(&mut self) {
        let Some(primary) = self.topology.own().primary.map(|primary| self.topology.get(primary)) else { return };
        // redis-server 7.0 has no shard ids, so use the primary's node id instead.
        let is_without = primary.heard_ms != 0 && !primary.takes_extensions;
        let shard_id = primary.shard_id.or(Some(primary.id).filter(|_| is_without));
        if shard_id.is_some() && self.topology.own().shard_id != shard_id {
            self.topology.own_mut().shard_id = shard_id;
            self.changed();
        }
    }

    /// Applies a CLUSTER FORGET gossiped by another node, unless the forgotten node has rejoined since.
    fn forget_as_told(&mut self, id: NodeId, left_s: u64) {
        let ban_ms = self.ban_ms();
        let until = self.now + i64::try_from(left_s).map_or(ban_ms, |left_s| left_s.saturating_mul(1000).min(ban_ms));
        let Some(key) = self.topology.find(id) else { return };
        let must_stay = key == self.topology.own_key() || self.topology.own().primary == Some(key);
        if !must_stay && self.topology.get(key).known_since_ms < until - ban_ms {
            self.banned.insert(id, until);
            self.forget(key);
        }
    }

    /// Learns this node's IP from the local address of a connection on which another node reached it.
    fn learn_own_ip(&mut self, connection: ClientId, kind: Kind) {
        let Some(link) = self.links.get(&connection).filter(|_| self.config.cluster_announce_ip.is_empty()) else { return };
        let (ip, own) = (link.own_ip.clone(), &mut self.topology.own_mut().place.ip);
        if (kind == Kind::Meet || own.is_empty()) && !ip.is_empty() && *own != ip {
            own.clone_from(&ip);
            self.log(Level::Warning, format!("IP address for this node updated to {ip}"));
            self.changed();
        }
    }

    /// Handles MEET from an unknown node: starts a handshake to learn its id over an outbound link.
    fn greet(&mut self, connection: ClientId, head: &Head) {
        let Some(link) = self.links.get(&connection) else { return };
        let place = seen_place(head, &link.peer_ip);
        self.begin_handshake(place, Flags::HANDSHAKE);
    }

    /// Adds a node under a temporary random id until its real id is known.
    pub(super) fn begin_handshake(&mut self, place: NodeAddress, flags: Flags) {
        let id = random_id(&mut self.random);
        let node = Node { place, ..Node::new(self.now, id, flags) };
        self.topology.add(node);
        self.changed();
    }

    /// Checks the sender of a reply on the outbound link to `node`. Returns false if a different node answered and the packet
    /// must be ignored.
    fn is_who_was_called(&mut self, connection: ClientId, node: NodeKey, sender: Option<NodeKey>, head: &Head) -> bool {
        let Some(name) = head.sender else { return false };
        if self.topology.get(node).is_in_handshake() {
            if let Some(known) = sender {
                let name = self.topology.get(known).label();
                self.log(Level::Verbose, format!("Handshake: we already know node {name}, updating the address if needed."));
                self.update_place(known, connection, head);
                self.forget(node);
                return false;
            }
            self.topology.rename(node, name);
            let flags = &mut self.topology.get_mut(node).flags;
            flags.set(Flags::HANDSHAKE, false);
            flags.set(head.flags.only(Flags::PRIMARY.with(Flags::REPLICA)), true);
            self.log(Level::Debug, format!("Handshake with node {name} completed."));
            self.changed();
        } else if self.topology.get(node).id != name {
            let known = self.topology.get_mut(node);
            known.flags.set(Flags::NO_ADDRESS, true);
            known.place = NodeAddress::default();
            let text = format!("PONG contains mismatching sender ID: {name} answers for {}", known.id);
            self.log(Level::Debug, text);
            self.drop_link(connection);
            self.changed();
            return false;
        }
        true
    }

    /// Updates a node's address if a packet that it sent on an inbound link shows a different one.
    fn update_place(&mut self, key: NodeKey, connection: ClientId, head: &Head) {
        let Some(link) = self.links.get(&connection) else { return };
        let (place, node) = (seen_place(head, &link.peer_ip), self.topology.get(key));
        if node.link == Some(connection) || node.place == place {
            return;
        }
        let text = format!("Address updated for node {}, now {}:{}", node.label(), place.ip, place.port);
        self.log(Level::Warning, text);
        self.set_place(key, place);
    }

    /// Gives a node another address, also for the replication link if it is this node's primary.
    fn set_place(&mut self, key: NodeKey, place: NodeAddress) {
        self.topology.get(key).link.into_iter().for_each(|link| self.drop_link(link));
        let node = self.topology.get_mut(key);
        node.place = place;
        node.flags.set(Flags::NO_ADDRESS, false);
        if self.topology.own().primary == Some(key) {
            self.out.push(Output::Follow(Some(self.address_of(key, self.config.tls_replication))));
        }
        self.changed();
    }

    /// Applies one gossip entry about a third node.
    fn take_gossip(&mut self, sender: NodeKey, entry: &Gossip) {
        let says_failing = entry.flags.any(Flags::SUSPECTED.with(Flags::FAILED));
        let Some(key) = self.topology.find(entry.node) else { return self.hear_of(entry) };
        if key != self.topology.own_key() && self.topology.get(sender).is_primary() {
            self.take_report(sender, key, says_failing);
        }
        let now = self.now;
        let node = self.topology.get_mut(key);
        let pong_ms = i64::from(entry.pong_received_s) * 1000;
        // The node has answered other nodes, so this node can postpone its own PING.
        if !says_failing && node.ping_sent_ms == 0 && node.reports.is_empty() && pong_ms <= now + 500 {
            node.pong_received_ms = node.pong_received_ms.max(pong_ms);
        }
        // The node fails at the address recorded here, but the sender reaches it at another one.
        let is_elsewhere = node.flags.any(Flags::SUSPECTED.with(Flags::FAILED)) && node.place != entry.place;
        if is_elsewhere && !says_failing && !entry.flags.any(Flags::NO_ADDRESS) {
            self.set_place(key, entry.place.clone());
        }
    }

    /// Adds a previously unknown node from a gossip entry.
    fn hear_of(&mut self, entry: &Gossip) {
        if entry.flags.any(Flags::NO_ADDRESS.with(Flags::HANDSHAKE)) || entry.place.ip.is_empty() || self.is_banned(entry.node) {
            return;
        }
        let flags = entry.flags.only(Flags::OF_OTHERS);
        self.topology.add(Node { place: entry.place.clone(), ..Node::new(self.now, entry.node, flags) });
        self.changed();
    }

    /// How long gossip may not re-add a node after CLUSTER FORGET.
    pub(super) fn ban_ms(&self) -> i64 {
        self.config.cluster_blacklist_ttl.saturating_mul(1000).min(LONGEST_MS as u64) as i64
    }

    pub(super) fn is_banned(&mut self, node: NodeId) -> bool {
        let now = self.now;
        self.banned.retain(|_, until| *until > now);
        self.banned.contains_key(&node)
    }
}

fn about(node: &Node) -> Gossip {
    let seconds = |ms: i64| (ms / 1000) as u32;
    Gossip {
        node: node.id,
        ping_sent_s: seconds(node.ping_sent_ms),
        pong_received_s: seconds(node.pong_received_ms),
        place: node.place.clone(),
        flags: node.flags,
    }
}

/// The sender's address: the IP that it announces, or else the IP from which it connected.
fn seen_place(head: &Head, peer_ip: &str) -> NodeAddress {
    let mut place = head.place.clone();
    if place.ip.is_empty() {
        peer_ip.clone_into(&mut place.ip);
    }
    place
}
