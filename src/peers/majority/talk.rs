//! The messages between this member and the others.

use crate::exchange::peers::MemberRequest;
use crate::observe::log;
use crate::peers::sentinel::act;
use crate::peers::transport::{Ends, Purpose, Transport, ip_of};
use crate::peers::{Asking, Peers};
use kvmachine::Address;
use kvreplication::link::Input;
use kvreplication::majority::group::Group;
use kvreplication::majority::wire::Message;
use kvshard::keyspace::ClientId;
use std::sync::atomic::Ordering;

const MODE_IS_OFF: &str = "replication-commit is not majority on this node";

impl<T: Transport> Peers<T> {
    /// Sends the acknowledgement and the messages that are due.
    pub(super) fn talk(&mut self) {
        if !self.store_status() {
            return;
        }
        let Some(group) = &self.majority.group else { return };
        let news = group.news();
        if let Some(ack) = group.member().ack().filter(|ack| self.machine.endpoint().link().owes(*ack)) {
            self.machine.step_link(self.now, Input::Vouch(ack), &mut self.outputs);
            self.perform();
        }
        if self.majority.told.replace(news) != Some(news) {
            self.majority.channels.note_news();
            self.keep_channels();
        }
        self.majority.channels.send(self.node.steady_ms(), || self.majority.group.as_ref()?.message());
        self.perform_for_channels();
    }

    pub(super) fn keep_channels(&mut self) {
        let group = self.majority.group.as_ref().filter(|_| self.config.commits_by_majority() || self.is_in_group());
        let contacts = group.map(Group::contacts).unwrap_or_default();
        self.majority.channels.keep(self.node.steady_ms(), contacts, || self.node.new_client_id());
        self.perform_for_channels();
    }

    fn perform_for_channels(&mut self) {
        self.majority
            .channels
            .take_actions()
            .into_iter()
            .for_each(|action| act(&mut self.transport, action, Purpose::Replication));
    }

    /// The address that the node announces. `local_ip`: its end of a connection to another node.
    pub(super) fn own_address(&self, local_ip: String) -> Address {
        let config = &self.config;
        let announced = [&config.replica_announce_ip, &config.cluster_announce_ip].into_iter().find(|host| !host.is_empty());
        let known = self.majority.group.as_ref().and_then(Group::address).map(|address| address.host.clone());
        let host = announced.map(|host| String::from_utf8_lossy(host).into_owned()).or(known).unwrap_or(local_ip);
        let in_cluster = if config.tls_replication { config.cluster_announce_tls_port } else { config.cluster_announce_port };
        let port = [config.replica_announce_port, in_cluster].into_iter().find(|port| *port > 0);
        Address {
            host: if host.is_empty() { "localhost".to_owned() } else { host },
            port: port.unwrap_or(config.replication_port()),
        }
    }

    fn learn_address(&mut self, local_ip: String) {
        let address = self.own_address(local_ip);
        self.majority.group.iter_mut().for_each(|group| group.set_address(address.clone()));
    }

    fn hear(&mut self, message: Message, dialed: Option<&Address>) -> Result<(), &'static str> {
        let is_wanted = self.config.commits_by_majority();
        let group = self.majority.group.as_mut().ok_or(if is_wanted { "this node is still starting" } else { MODE_IS_OFF })?;
        let own = group.status();
        let roster = &message.status.roster;
        let is_outdated = roster.group == own.roster.group && roster.rank() <= own.roster.rank();
        if !own.has_group() && message.status.has_group() && !is_outdated {
            let replication = &self.node.replication;
            let has_own_writes = self.majority.has_own_writes || replication.started_async;
            let was_member = roster.seats.values().any(|seat| Some(seat) == group.address());
            if !is_wanted {
                return Err(MODE_IS_OFF);
            }
            if group.primary().is_none() && (has_own_writes || !(was_member || replication.started_empty.load(Ordering::Acquire)))
            {
                return Err("this master has data of its own, which the group's would replace");
            }
        }
        let heard = group.hear(self.node.steady_ms(), message, dialed);
        self.settle();
        heard
    }

    /// REPLCONF MEMBER.
    pub(in crate::peers) fn answer_member(&mut self, MemberRequest { message, local_ip }: MemberRequest, asking: Asking) {
        self.learn_address(local_ip);
        let answer = self.hear(message, None).and_then(|()| match self.store_status() {
            true => self.majority.group.as_ref().and_then(Group::message).map(|own| own.to_string()).ok_or(MODE_IS_OFF),
            false => Err("this node can't store its state"),
        });
        let reply = answer.map_or_else(|why| format!("-ERR {why}\r\n"), |text| format!("${}\r\n{text}\r\n", text.len()));
        self.reply(asking, reply.into_bytes());
    }

    pub(in crate::peers) fn is_to_member(&self, connection: ClientId) -> bool {
        self.majority.channels.address_of(connection).is_some()
    }

    pub(in crate::peers) fn member_connected(&mut self, connection: ClientId, connected: Result<Ends, String>) {
        let channels = &mut self.majority.channels;
        match connected {
            Ok(ends) => {
                channels.connected(connection, &self.config.masteruser, &self.config.masterauth);
                self.learn_address(ip_of(&ends.local));
            }
            Err(_) => {
                if let Some((group, address)) = self.majority.group.as_mut().zip(channels.address_of(connection)) {
                    group.note_refused(address);
                }
                channels.closed(connection);
            }
        }
        self.settle();
    }

    pub(in crate::peers) fn member_said(&mut self, connection: ClientId, bytes: &[u8]) {
        let Some(address) = self.majority.channels.address_of(connection).cloned() else { return };
        match self.majority.channels.received(connection, bytes) {
            Some(Ok(message)) => {
                if let Err(why) = self.hear(message, Some(&address)) {
                    log::verbose(&format!("A message of {address} is ignored: {why}"));
                }
            }
            Some(Err(why)) => log::warning(&format!("{address} takes no part in this node's group. It says: {why}")),
            None => self.talk(),
        }
    }

    pub(in crate::peers) fn member_closed(&mut self, connection: ClientId) {
        self.majority.channels.closed(connection);
        self.keep_channels();
    }
}
