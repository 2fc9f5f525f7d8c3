//! The connections to an instance: one for commands, and one that listens to the hello messages at a primary or replica.
//!
//! A Sentinel that watches several primaries meets the same other Sentinels for each of them. They share one link, found by the run id.

use super::Name;
use super::instance::Member;
use kvshard::keyspace::ClientId;
use std::collections::{BTreeMap, VecDeque};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LinkId(u64);

/// What a connection is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    Commands,
    /// The Pub/Sub connection, subscribed to hello messages.
    Hellos,
}

/// The kind of a pending command, which determines how its reply is handled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Question {
    Ping,
    Info,
    /// INFO or SENTINEL MYID, to learn who is at the address. Nothing else is sent until the reply is there.
    Identity,
    /// PUBLISH of a hello message.
    Hello,
    /// SENTINEL IS-MASTER-DOWN-BY-ADDR. `epoch`: the epoch for which a vote was requested; 0: no vote was requested. `switches`:
    /// the value of [`Group::switches`](super::group::Group::switches) when the request was sent.
    IsPrimaryDown {
        epoch: u64,
        switches: u64,
        /// Start of the primary's outage that the request is about.
        down_since_ms: i64,
    },
    /// The EXEC that starts a coordinated failover on the primary.
    Handover,
    /// The EXEC that disconnects a node's clients after a coordinated failover.
    Release,
    /// The reply does not matter: the effect is seen later in INFO.
    Order,
}

/// A command whose reply has not come.
pub struct Awaited {
    /// The name of the group (its primary) for which the command was sent.
    pub group: Name,
    pub member: Member,
    pub question: Question,
}

pub struct Connection {
    pub id: ClientId,
    /// When the connection attempt started, milliseconds on the steady clock.
    pub since_ms: i64,
    /// The local IP address; `None` while connecting.
    pub own_ip: Option<String>,
    /// Bytes of an unfinished reply.
    pub received: Vec<u8>,
    /// Pub/Sub connections only: the number of commands awaiting a reply. SUBSCRIBE is the last of them.
    pub unanswered: usize,
}

/// All times are milliseconds on the steady clock.
pub struct Link {
    /// Number of instances that use the link: more than one only for Sentinels.
    pub users: usize,
    pub commands: Option<Connection>,
    pub hellos: Option<Connection>,
    /// One of the connections is missing. A connection attempt in progress counts as present.
    pub is_disconnected: bool,
    /// In the order in which the commands were sent.
    pub awaited: VecDeque<Awaited>,
    /// The last attempt to connect.
    pub tried_ms: i64,
    /// The last PING.
    pub pinged_ms: i64,
    /// When the oldest unanswered PING was sent; `None`: none is pending. Starts as the link's creation time, so that an instance
    /// that is never reachable also counts as down.
    pub waits_since_ms: Option<i64>,
    /// When the last reply to PING arrived, and the last reply that showed the instance to be available.
    pub answered_ms: i64,
    pub available_ms: i64,
    /// When the last message arrived on `hellos`.
    pub heard_ms: i64,
}

impl Link {
    fn new(now: i64) -> Link {
        Link {
            users: 1,
            commands: None,
            hellos: None,
            is_disconnected: true,
            awaited: VecDeque::new(),
            tried_ms: 0,
            pinged_ms: 0,
            waits_since_ms: Some(now),
            answered_ms: now,
            available_ms: now,
            heard_ms: 0,
        }
    }

    /// Treats the instance as just seen and allows an immediate reconnect, because it may have only `down-after-milliseconds` for
    /// its first reply.
    pub fn forget_failures(&mut self, now: i64) {
        (self.waits_since_ms, self.pinged_ms, self.tried_ms) = (Some(now), 0, 0);
        (self.answered_ms, self.available_ms) = (now, now);
    }

    pub fn awaits(&self, question: Question) -> bool {
        self.awaited.iter().any(|awaited| awaited.question == question)
    }

    pub fn connection_mut(&mut self, purpose: Purpose) -> &mut Option<Connection> {
        match purpose {
            Purpose::Commands => &mut self.commands,
            Purpose::Hellos => &mut self.hellos,
        }
    }
}

/// All links, also indexed by Sentinel run id and by connection.
#[derive(Default)]
pub struct Links {
    all: BTreeMap<LinkId, Link>,
    of_sentinels: BTreeMap<Name, LinkId>,
    of_connections: BTreeMap<ClientId, (LinkId, Purpose)>,
    last_link: u64,
    last_connection: u64,
}

impl Links {
    pub fn add(&mut self, now: i64) -> LinkId {
        self.last_link += 1;
        let id = LinkId(self.last_link);
        self.all.insert(id, Link::new(now));
        id
    }

    /// Returns the link to the Sentinel with this run id: the one that other groups already use, or a new one.
    pub fn add_shared(&mut self, now: i64, run_id: &Name) -> LinkId {
        if let Some(id) = self.of_sentinels.get(run_id)
            && let Some(link) = self.all.get_mut(id)
        {
            link.users += 1;
            return *id;
        }
        let id = self.add(now);
        self.of_sentinels.insert(run_id.clone(), id);
        id
    }

    /// An instance does not use the link any more. Returns the connections to be closed.
    pub fn release(&mut self, id: LinkId) -> Vec<ClientId> {
        let Some(link) = self.all.get_mut(&id) else { return Vec::new() };
        link.users -= 1;
        if link.users > 0 {
            return Vec::new();
        }
        let closed = [Purpose::Commands, Purpose::Hellos].into_iter().filter_map(|purpose| self.take(id, purpose)).collect();
        self.all.remove(&id);
        self.of_sentinels.retain(|_, link| *link != id);
        closed
    }

    /// The link of an instance, which exists as long as the instance does.
    pub fn of(&self, id: LinkId) -> &Link {
        self.all.get(&id).expect("an instance has released its link only when it is gone")
    }

    pub fn of_mut(&mut self, id: LinkId) -> &mut Link {
        self.all.get_mut(&id).expect("an instance has released its link only when it is gone")
    }

    /// Registers a new connection on a link that has none for this purpose.
    pub fn open(&mut self, now: i64, id: LinkId, purpose: Purpose) -> ClientId {
        self.last_connection += 1;
        let connection = ClientId(self.last_connection);
        self.of_connections.insert(connection, (id, purpose));
        let link = self.of_mut(id);
        *link.connection_mut(purpose) =
            Some(Connection { id: connection, since_ms: now, own_ip: None, received: Vec::new(), unanswered: 0 });
        if purpose == Purpose::Commands {
            link.awaited.clear();
        }
        connection
    }

    /// Detaches a closed or closing connection from its link; `None`: the link has no such connection.
    pub fn take(&mut self, id: LinkId, purpose: Purpose) -> Option<ClientId> {
        let link = self.all.get_mut(&id)?;
        let connection = link.connection_mut(purpose).take()?;
        link.is_disconnected = true;
        if purpose == Purpose::Commands {
            link.awaited.clear();
        }
        self.of_connections.remove(&connection.id);
        Some(connection.id)
    }

    /// The link that a connection belongs to; `None`: it was closed.
    pub fn find(&self, connection: ClientId) -> Option<(LinkId, Purpose)> {
        self.of_connections.get(&connection).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sentinels_share_a_link() {
        let (mut links, run_id) = (Links::default(), Name::from("a"));
        let first = links.add_shared(1, &run_id);
        assert_eq!((first, links.add_shared(2, &run_id)), (first, first));
        let connection = links.open(3, first, Purpose::Commands);
        assert_eq!(links.find(connection), Some((first, Purpose::Commands)));
        assert_eq!(links.release(first), []);
        assert_eq!(links.release(first), [connection]);
        assert_eq!(links.find(connection), None);
        assert_ne!(links.add_shared(4, &run_id), first);
    }

    #[test]
    fn a_connection_is_taken_once() {
        let mut links = Links::default();
        let link = links.add(0);
        let connection = links.open(0, link, Purpose::Hellos);
        links.of_mut(link).is_disconnected = false;
        assert_eq!(links.take(link, Purpose::Hellos), Some(connection));
        assert_eq!(links.take(link, Purpose::Hellos), None);
        assert!(links.of(link).is_disconnected);
    }
}
