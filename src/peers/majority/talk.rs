//! The messages between this member and the others.

use super::Majority;
use crate::exchange::peers::MemberRequest;
use crate::observe::log;
use crate::peers::context::Context;
use crate::peers::sentinel::act;
use crate::peers::transport::{Ends, Purpose, Transport, ip_of};
use crate::peers::{Asking, Peers};
use kvmachine::Address;
use kvreplication::majority::channels::STARTING;
use kvreplication::majority::group::Group;
use kvreplication::majority::wire::Message;
use kvshard::keyspace::ClientId;
use std::sync::atomic::Ordering;

const MODE_IS_OFF: &str = "replication-commit is not majority on this node";

/// A member that waits for this one's message.
pub(super) struct Asker {
    asking: Asking,
    /// That member's message had [`Message::progress`], so the reply may have it too.
    reads_progress: bool,
}

impl<T: Transport> Peers<T> {
    /// Sends the messages and replies that are due.
    pub(super) fn talk(&mut self) {
        let majority = &mut self.majority;
        for Asker { asking, reads_progress } in std::mem::take(&mut majority.askers) {
            let group = majority.consensus.speaking().ok_or("this node can't store its state");
            let mut message = group.and_then(|group| group.message().ok_or(MODE_IS_OFF));
            if !reads_progress && let Ok(message) = &mut message {
                message.progress.clear();
            }
            self.context.reply(asking, reply_to_member(message));
        }
        let Some(news) = majority.consensus.speaking().map(Group::news) else { return };
        if majority.told.replace(news) != Some(news) {
            majority.channels.note_news();
            majority.keep_channels(&self.context, &mut self.transport);
        }
        majority.channels.send(self.context.node.steady_ms(), || majority.consensus.speaking()?.message());
        majority.perform_for_channels(&mut self.transport);
    }

    fn hear(&mut self, message: Message, dialed: Option<&Address>) -> Result<(), &'static str> {
        self.majority.admit(&self.context, &message)?;
        self.majority.consensus.hear(self.context.node.steady_ms(), message, dialed)
    }

    /// REPLCONF MEMBER.
    pub(in crate::peers) fn answer_member(&mut self, MemberRequest { message, local_ip }: MemberRequest, asking: Asking) {
        self.majority.learn_address(&self.context, local_ip);
        let reads_progress = !message.progress.is_empty();
        match self.hear(message, None) {
            Ok(()) => self.majority.askers.push(Asker { asking, reads_progress }),
            Err(why) => self.context.reply(asking, reply_to_member(Err(why))),
        }
    }

    pub(in crate::peers) fn member_connected(&mut self, connection: ClientId, connected: Result<Ends, String>) {
        let channels = &mut self.majority.channels;
        match connected {
            Ok(ends) => {
                let config = &self.context.config;
                channels.connected(connection, &config.masteruser, &config.masterauth, &config.replication_group);
                self.majority.learn_address(&self.context, ip_of(&ends.local));
            }
            Err(_) => {
                if let Some(address) = channels.address_of(connection) {
                    self.majority.consensus.note_refused(address);
                }
                channels.closed(connection);
            }
        }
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
            None => {}
        }
    }
}

impl Majority {
    pub(super) fn keep_channels(&mut self, context: &Context, transport: &mut impl Transport) {
        let contacts = self.wanted_group(context).map(Group::contacts).unwrap_or_default();
        self.channels.keep(context.node.steady_ms(), contacts, || context.node.clients.new_id());
        self.perform_for_channels(transport);
    }

    fn perform_for_channels(&mut self, transport: &mut impl Transport) {
        self.channels.take_actions().into_iter().for_each(|action| act(transport, action, Purpose::Replication));
    }

    /// The address that the node announces. `local_ip`: its end of a connection to another node.
    pub(super) fn own_address(&self, context: &Context, local_ip: String) -> Address {
        let config = &context.config;
        let announced = [&config.replica_announce_ip, &config.cluster_announce_ip].into_iter().find(|host| !host.is_empty());
        let known = self.consensus.group().and_then(Group::address).map(|address| address.host.clone());
        let host = announced.map(|host| String::from_utf8_lossy(host).into_owned()).or(known).unwrap_or(local_ip);
        let in_cluster = if config.tls_replication { config.cluster_announce_tls_port } else { config.cluster_announce_port };
        let port = [config.replica_announce_port, in_cluster].into_iter().find(|port| *port > 0);
        Address {
            host: if host.is_empty() { "localhost".to_owned() } else { host },
            port: port.unwrap_or(config.replication_port()),
        }
    }

    fn learn_address(&mut self, context: &Context, local_ip: String) {
        let address = self.own_address(context, local_ip);
        self.consensus.set_address(address);
    }

    /// Whether the group may hear this message.
    fn admit(&self, context: &Context, message: &Message) -> Result<(), &'static str> {
        let is_wanted = context.config.commits_by_majority();
        let group = self.consensus.group().ok_or(if is_wanted { STARTING } else { MODE_IS_OFF })?;
        let own = group.status();
        let roster = &message.status.roster;
        let is_outdated = roster.group == own.roster.group && roster.rank() <= own.roster.rank();
        if !own.has_group() && message.status.has_group() && !is_outdated {
            let replication = &context.node.replication;
            let has_own_writes = self.has_own_writes || replication.started_async;
            let was_member = roster.seats.values().any(|seat| Some(seat) == group.address());
            if !is_wanted {
                return Err(MODE_IS_OFF);
            }
            if group.primary().is_none() && (has_own_writes || !(was_member || replication.started_empty.load(Ordering::Acquire)))
            {
                return Err("this master has data of its own, which the group's would replace");
            }
        }
        Ok(())
    }

    pub(in crate::peers) fn is_to_member(&self, connection: ClientId) -> bool {
        self.channels.address_of(connection).is_some()
    }

    pub(in crate::peers) fn member_closed(&mut self, context: &Context, transport: &mut impl Transport, connection: ClientId) {
        self.channels.closed(connection);
        self.keep_channels(context, transport);
    }
}

fn reply_to_member(message: Result<Message, &str>) -> Vec<u8> {
    match message.map(|message| message.to_string()) {
        Ok(text) => format!("${}\r\n{text}\r\n", text.len()).into_bytes(),
        Err(why) => format!("-ERR {why}\r\n").into_bytes(),
    }
}
