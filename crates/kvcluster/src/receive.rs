//! Hands each packet of the bus to the parts that it concerns.

use crate::failover::vote;
use crate::membership::{failure, gossip};
use crate::node::{Flags, NodeAddress};
use crate::output::{Output, SlotRequest};
use crate::packet::{Body, Extensions, Gossip, Head, Kind, Packet};
use crate::topology::NodeKey;
use crate::view::epochs::EPOCH_MAX;
use crate::{Cluster, claims};
use kvmachine::Level;
use kvshard::keyspace::ClientId;

impl Cluster {
    /// A replica of this node wants to take over.
    fn begin_to_hand_over(&mut self, replica: NodeKey) {
        if self.view.is_replica() || self.view.topology.get(replica).primary != Some(self.view.topology.own_key()) {
            return;
        }
        self.exports.give_up_pause(&mut self.view, &mut self.out);
        self.failover.pause_for(&self.view, &mut self.out, replica);
    }

    pub(crate) fn take_packet(&mut self, connection: ClientId, packet: Packet) {
        let Packet { kind, head, body } = packet;
        if head.current_epoch.max(head.config_epoch) > EPOCH_MAX {
            return self.out.log(Level::Warning, "A packet of the cluster bus with an impossible epoch is ignored.".to_owned());
        }
        let sender = self.bus.sender_of(&mut self.view, &mut self.out, connection, &head);
        if let Some(sender) = sender {
            self.take_head(sender, &head);
        }
        match (kind, body, sender) {
            (Some(kind @ (Kind::Ping | Kind::Pong | Kind::Meet)), Body::Beat { gossip, extensions }, _) => {
                self.take_beat(connection, kind, sender, &head, &gossip, *extensions);
            }
            (_, Body::Fail(failed), sender) => failure::take_failure(&mut self.view, &mut self.out, sender, &head, failed),
            (Some(kind), Body::Publish { channel, message }, Some(_)) => {
                self.out.push(Output::Publish { is_shard: kind == Kind::PublishShard, channel, message });
            }
            (Some(Kind::VoteRequest), _, Some(sender)) => {
                self.failover.note_candidate(&self.view, sender, &head);
                vote::answer_request(&mut self.view, &mut self.bus, &mut self.out, sender, &head);
            }
            (Some(Kind::Vote), _, Some(sender)) => self.failover.take_vote(&self.view, sender, &head),
            (Some(Kind::ManualStart), _, Some(sender)) => self.begin_to_hand_over(sender),
            (_, Body::Update { node: Some(node), config_epoch, slots }, Some(_)) => self.take_update(node, config_epoch, &slots),
            _ => {}
        }
    }

    fn take_head(&mut self, sender: NodeKey, head: &Head) {
        let now = self.view.now();
        let node = self.view.topology.get_mut(sender);
        node.heard_ms = now;
        if node.is_in_handshake() {
            return;
        }
        node.offset = head.offset;
        node.current_epoch = head.current_epoch;
        self.view.raise_current_epoch(&mut self.out, head.current_epoch);
        self.failover.take_paused_offset(&self.view, &mut self.out, sender, head);
        self.view.confirm_outdated(sender, head);
    }

    fn take_beat(
        &mut self,
        connection: ClientId,
        kind: Kind,
        sender: Option<NodeKey>,
        head: &Head,
        gossip: &[Gossip],
        extensions: Extensions,
    ) {
        if kind != Kind::Pong {
            gossip::learn_own_ip(&mut self.view, &self.bus, &mut self.out, connection, kind);
            if sender.is_none() && kind == Kind::Meet {
                gossip::greet(&mut self.view, &self.bus, &mut self.out, connection, head);
            }
            self.bus.beat(&mut self.view, &mut self.out, connection, Kind::Pong);
        }
        let to = self.bus.link(connection).filter(|link| !link.is_inbound).and_then(|link| link.node);
        if let Some(node) = to
            && !self.is_who_was_called(connection, node, sender, head)
        {
            return;
        }
        if let Some(sender) = sender {
            self.view.topology.get_mut(sender).flags.set(Flags::NO_FAILOVER, head.flags.any(Flags::NO_FAILOVER));
            if kind == Kind::Ping && !self.view.topology.get(sender).is_in_handshake() {
                gossip::update_address(&mut self.view, &mut self.bus, &mut self.out, sender, connection, head);
            }
        }
        if let Some(node) = to.filter(|_| kind == Kind::Pong) {
            failure::has_answered(&mut self.view, &mut self.out, node);
        }
        // Ignore this node's own packets, which arrive after a MEET with its own address.
        let Some(sender) = sender.filter(|sender| *sender != self.view.topology.own_key()) else { return };
        if !claims::is_stale(&self.view, sender, head) {
            claims::take_role(&mut self.view, &mut self.out, sender, head);
            self.compare_slots(sender, head);
            self.imports.confirm_handovers(&self.view, &mut self.out, sender, head);
            self.end_sub_replication();
            self.avoid_collision(sender, head);
        }
        gossip.iter().for_each(|entry| gossip::take_gossip(&mut self.view, &mut self.bus, &mut self.out, sender, entry));
        self.take_extensions(sender, head, extensions);
    }

    fn take_extensions(&mut self, sender: NodeKey, head: &Head, said: Extensions) {
        let node = self.view.topology.get_mut(sender);
        // redis-server 7.0 sets the extension flag only when it sends its host name.
        let is_later = head.is_extended && (said.hostname.is_empty() || said.shard_id.is_some());
        // The heartbeats so far have had none of kvcore's own extensions.
        let untold = node.link.filter(|_| head.is_of_kvcore && !node.is_kvcore);
        node.advert = said.advert.or(node.advert).filter(|_| head.is_of_kvcore);
        node.is_kvcore = head.is_of_kvcore;
        node.takes_extensions = head.is_of_kvcore || is_later;
        let was_member_of = node.shard_id.filter(|_| node.is_member);
        node.shard_id = said.shard_id.or(node.shard_id);
        node.is_member = head.is_of_member;
        if node.shard_id.filter(|_| node.is_member) != was_member_of {
            self.out.save();
        }
        node.human_name = said.human_name;
        node.knows_client_addresses = head.is_of_kvcore || head.flags.any(Flags::OF_VALKEY);
        let for_clients = match node.knows_client_addresses {
            // Without the shard id, the sender does not know yet that this node takes extensions.
            true if said.shard_id.is_none() => node.for_clients,
            true => said.for_clients,
            false => Default::default(),
        };
        if node.hostname != said.hostname || node.core_ports != said.core_ports || node.for_clients != for_clients {
            node.hostname = said.hostname;
            node.core_ports = said.core_ports;
            node.for_clients = for_clients;
            self.view.changed(&mut self.out);
        }
        self.view.join_shard(&mut self.out);
        if let Some(link) = untold.filter(|_| self.view.topology.own().advert.is_some()) {
            self.bus.beat(&mut self.view, &mut self.out, link, Kind::Pong);
        }
        if self.view.config().commits_by_majority() {
            self.follow_heir(sender);
        }
        if let Some((name, slots)) = said.wanted
            && self.exports.is_open_to(name)
        {
            let requester = self.view.topology.get(sender).id;
            self.out.push(Output::CheckRequester(Box::new(SlotRequest { requester, name, slots })));
        }
        said.forgotten.into_iter().for_each(|(id, left_s)| {
            gossip::forget_as_told(&mut self.view, &mut self.bus, &mut self.failover, &mut self.out, id, left_s)
        });
    }

    /// Checks the sender of a reply on the outbound link to `node`. Returns false if a different node answered and the packet
    /// must be ignored.
    fn is_who_was_called(&mut self, connection: ClientId, node: NodeKey, sender: Option<NodeKey>, head: &Head) -> bool {
        let Some(name) = head.sender else { return false };
        if self.view.topology.get(node).is_in_handshake() {
            if let Some(known) = sender {
                let name = self.view.topology.get(known).label();
                self.out.log(Level::Verbose, format!("Handshake: we already know node {name}, updating the address if needed."));
                gossip::update_address(&mut self.view, &mut self.bus, &mut self.out, known, connection, head);
                gossip::forget(&mut self.view, &mut self.bus, &mut self.failover, &mut self.out, node);
                return false;
            }
            self.view.topology.rename(node, name);
            let flags = &mut self.view.topology.get_mut(node).flags;
            flags.set(Flags::HANDSHAKE, false);
            flags.set(head.flags.only(Flags::PRIMARY.with(Flags::REPLICA)), true);
            self.out.log(Level::Debug, format!("Handshake with node {name} completed."));
            self.view.changed(&mut self.out);
        } else if self.view.topology.get(node).id != name {
            let known = self.view.topology.get_mut(node);
            known.flags.set(Flags::NO_ADDRESS, true);
            known.address = NodeAddress::default();
            let text = format!("PONG contains mismatching sender ID: {name} answers for {}", known.id);
            self.out.log(Level::Debug, text);
            self.bus.drop_link(&mut self.view, &mut self.out, connection);
            self.view.changed(&mut self.out);
            return false;
        }
        true
    }
}
