//! Client-side caching (CLIENT TRACKING): the state kept by the core that serves the clients.
//!
//! The keys' shards record which clients have read them ([`kvshard::keyspace::tracking`]).
//! `dispatch::invalidate` explains how invalidations travel, and why none overtakes the reply that
//! it invalidates. This module delivers them, on the client's own connection (RESP3) or on that of another client.

use super::client::{Blocked, Client, Special};
use super::connection::{Connection, Stall};
use super::connections::Connections;
use super::registry::Registered;
use super::shared::Node;
use super::store::Store;
use super::view::CoreView;
use crate::exchange::ConnectionId;
use kvshard::keyspace::ClientId;
use kvshard::keyspace::tracking::Prefixes;
use kvshard::{Reply, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The channel on which RESP2 clients receive redirected invalidations.
const CHANNEL: &[u8] = b"__redis__:invalidate";
/// Maximum number of invalidations held back while a client waits for a reply. Beyond that they collapse into one for all keys.
const HELD_MAX: usize = 1000;

/// Which keys a client gets invalidations for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mode {
    /// The keys that the client has read.
    All,
    /// The keys that the command after CLIENT CACHING YES has read.
    OptIn,
    /// The keys that the client has read, except by the command after CLIENT CACHING NO.
    OptOut,
    /// All that begin with one of its prefixes.
    Broadcast,
}

/// The client that receives the invalidations instead (REDIRECT).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Redirect {
    pub client: ClientId,
    pub core: ShardId,
}

/// The options that a client has chosen with CLIENT TRACKING ON.
pub(crate) struct Tracking {
    pub mode: Mode,
    /// The CLIENT CACHING that was given for the command or transaction that comes next. `None`: none was.
    pub caching: Option<&'static Registered>,
    /// NOLOOP: the client gets no invalidations for its own changes.
    pub no_loop: bool,
    pub redirect: Option<Redirect>,
    /// The redirect target has disconnected.
    pub is_broken: bool,
    pub prefixes: BTreeSet<Box<[u8]>>,
    /// Messages that wait for the reply to a command under way.
    held: Vec<Message>,
}

impl Tracking {
    pub(crate) fn new(mode: Mode, no_loop: bool, redirect: Option<Redirect>, prefixes: BTreeSet<Box<[u8]>>) -> Tracking {
        Tracking { mode, caching: None, no_loop, redirect, is_broken: false, prefixes, held: Vec::new() }
    }

    fn caches(&self) -> bool {
        match self.mode {
            Mode::All => true,
            Mode::OptIn => self.caching.is_some(),
            Mode::OptOut => self.caching.is_none(),
            Mode::Broadcast => false,
        }
    }
}

/// Which keys a client is to drop from its cache.
#[derive(Clone, Debug)]
pub(crate) enum Message {
    Keys(Vec<Arc<[u8]>>),
    All,
}

/// A message from one core to another about the caches of the receiver's clients.
pub(crate) enum Invalidation {
    /// A key that the client has read has changed. `by`: the client that changed it; `None`: the shard itself did.
    Read { client: ClientId, key: Arc<[u8]>, by: Option<ClientId> },
    /// A key has changed that matches the prefix of some BCAST client.
    Broadcast { key: Arc<[u8]>, by: Option<ClientId> },
    /// Databases of this shard have changed as a whole. `flushes`: how often that has happened so far. `shards`: how many there
    /// were then. The shards may be merged or split before this message arrives.
    Flushed { shard: ShardId, shards: u16, flushes: u64 },
    /// A message for the client `to` about the cache of `of`, which is a client of the sender.
    Redirected { to: ClientId, of: ClientId, from: ShardId, message: Message },
    /// The redirect target of client `of` has disconnected.
    RedirectGone { of: ClientId },
}

/// A core's tracking state, apart from that of each client.
pub(crate) struct Caches {
    /// The core that serves the clients.
    core: ShardId,
    /// Changed keys for BCAST clients, each with the client that changed it last. Sent at the end of the turn.
    broadcast: BTreeMap<Arc<[u8]>, Option<ClientId>>,
    /// The connections in BCAST mode.
    hearers: BTreeSet<ConnectionId>,
    /// Their prefixes.
    own_prefixes: Prefixes,
    /// How often databases of each shard have changed as a whole, and how often clients were told.
    flushes: Vec<u64>,
    told_flushes: u64,
    /// Invalidations to send, in order, each with its destination core.
    pub outbox: Vec<(ShardId, Invalidation)>,
    /// The BCAST prefixes of each core's clients, with a version that rises with each change.
    wanted: BTreeMap<ShardId, (u64, Prefixes)>,
    /// The prefixes of this core's clients have changed, and the other cores have not been told yet.
    pub is_changed: bool,
}

impl Caches {
    pub(super) fn new(core: ShardId) -> Caches {
        Caches {
            core,
            broadcast: BTreeMap::new(),
            hearers: BTreeSet::new(),
            own_prefixes: Prefixes::default(),
            flushes: Vec::new(),
            told_flushes: 0,
            outbox: Vec::new(),
            wanted: BTreeMap::new(),
            is_changed: false,
        }
    }

    /// Whether there is nothing to send to clients or other cores.
    #[inline]
    pub(crate) fn is_quiet(&self) -> bool {
        self.broadcast.is_empty() && self.outbox.is_empty() && !self.is_changed
    }

    /// Number of different prefixes, over all cores.
    pub(crate) fn prefixes(&self) -> usize {
        self.wanted.values().flat_map(|(_, prefixes)| prefixes.iter()).collect::<BTreeSet<_>>().len()
    }

    /// CLIENT TRACKING ON. The client keeps its earlier prefixes.
    pub(crate) fn begin_tracking(
        &mut self,
        node: &Node,
        connections: &mut Connections,
        index: ConnectionId,
        mut tracking: Tracking,
    ) {
        let client = &mut connections[index].client;
        let mut before = client.tracking.take();
        let known = before.as_mut().map(|before| std::mem::take(&mut before.prefixes)).unwrap_or_default();
        for prefix in std::mem::replace(&mut tracking.prefixes, known) {
            if !tracking.prefixes.contains(&prefix) {
                self.own_prefixes.add(&prefix);
                tracking.prefixes.insert(prefix);
            }
        }
        let is_broadcast = tracking.mode == Mode::Broadcast;
        let new = client.tracking.insert(Box::new(tracking));
        match before {
            // Messages may have been held back during this very command.
            Some(before) => new.held = before.held,
            None => {
                node.clients.tracking.add(1);
                node.per_core[self.core].tracking_clients.fetch_add(1, Ordering::Relaxed);
            }
        }
        client.note_caching(self.core);
        if is_broadcast {
            self.hearers.insert(index);
        }
    }

    /// Handles CLIENT TRACKING OFF or a disconnect. Shards forget the keys that the client has read when these keys change.
    pub(crate) fn end_tracking(&mut self, node: &Node, connections: &mut Connections, index: ConnectionId) {
        let client = &mut connections[index].client;
        let Some(tracking) = client.tracking.take() else { return };
        client.note_caching(self.core);
        node.clients.tracking.remove(1);
        node.per_core[self.core].tracking_clients.fetch_sub(1, Ordering::Relaxed);
        if tracking.mode == Mode::Broadcast {
            self.hearers.remove(&index);
            tracking.prefixes.iter().for_each(|prefix| self.own_prefixes.remove(prefix));
            self.is_changed = true;
        }
    }

    /// Sets CLIENT CACHING for the next command, or clears it (`None`) after that command.
    pub(crate) fn set_caching(&self, connections: &mut Connections, index: ConnectionId, caching: Option<&'static Registered>) {
        let client = &mut connections[index].client;
        client.tracking.iter_mut().for_each(|tracking| tracking.caching = caching);
        client.note_caching(self.core);
    }

    /// Clears CLIENT CACHING after a command, unless that was a CLIENT subcommand or a transaction is still open. `last`: the
    /// finished command; `None`: there is no such command.
    #[cold]
    pub(crate) fn pass_caching(&self, connections: &mut Connections, index: ConnectionId, last: Option<&'static Registered>) {
        let client = &connections[index].client;
        let given = client.tracking.as_ref().and_then(|tracking| tracking.caching);
        let was_about_clients = given.zip(last).is_some_and(|(given, last)| given.container() == last.container());
        if !was_about_clients && !client.in_multi() {
            self.set_caching(connections, index, None);
        }
    }

    /// Handles an invalidation for clients of this core.
    pub(crate) fn invalidate(&mut self, connections: &mut Connections, news: Invalidation) {
        match news {
            Invalidation::Read { client, key, by } => {
                let Some(index) = connections.of_client(client) else { return };
                let Some(tracking) = &connections[index].client.tracking else { return };
                // Ignore keys that the client read before it switched to BCAST.
                if tracking.mode != Mode::Broadcast && !(tracking.no_loop && by == Some(client)) {
                    self.tell_cache(connections, index, Message::Keys(vec![key]));
                }
            }
            Invalidation::Broadcast { key, by } => _ = self.broadcast.insert(key, by),
            Invalidation::Flushed { shard, shards, flushes } => self.note_flush(connections, shard, shards.into(), flushes),
            Invalidation::Redirected { to, of, from, message } => {
                if !tell_for_another(connections, to, &message) {
                    self.outbox.push((from, Invalidation::RedirectGone { of }));
                }
            }
            Invalidation::RedirectGone { of } => {
                connections.of_client(of).into_iter().for_each(|index| redirect_is_gone(connections, index))
            }
        }
    }

    /// Notifies clients of a flush once all shards have reported it. By then all replies with old values have arrived, and one
    /// message covers all shards.
    fn note_flush(&mut self, connections: &mut Connections, shard: ShardId, shards: usize, flushes: u64) {
        self.flushes.resize(self.flushes.len().max(shards).max(shard.index() + 1), 0);
        self.flushes[shard] = flushes;
        let by_all = self.flushes.iter().take(shards).min().copied().unwrap_or(0);
        if by_all > self.told_flushes {
            self.told_flushes = by_all;
            let clients = connections.iter().filter(|(_, connection)| connection.client.tracking.is_some());
            let clients: Vec<ConnectionId> = clients.map(|(index, _)| index).collect();
            clients.into_iter().for_each(|index| self.tell_cache(connections, index, Message::All));
        }
    }

    /// Tells the clients in BCAST mode of all keys of this turn: one message for each of a client's prefixes.
    pub(crate) fn tell_hearers(&mut self, connections: &mut Connections) {
        let changed = std::mem::take(&mut self.broadcast);
        if changed.is_empty() {
            return;
        }
        for index in self.hearers.clone() {
            let client = &connections[index].client;
            let Some(tracking) = &client.tracking else { continue };
            let no_loop = tracking.no_loop;
            let id = client.id();
            let of_prefix = |prefix: &[u8]| -> Vec<Arc<[u8]>> {
                let from = changed.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
                let keys = from.take_while(|(key, _)| key.starts_with(prefix));
                keys.filter(|(_, by)| !(no_loop && **by == Some(id))).map(|(key, _)| key.clone()).collect()
            };
            let messages = tracking.prefixes.iter().map(|prefix| of_prefix(prefix)).filter(|keys| !keys.is_empty());
            let messages: Vec<Vec<Arc<[u8]>>> = messages.collect();
            messages.into_iter().for_each(|keys| self.tell_cache(connections, index, Message::Keys(keys)));
        }
    }

    /// Sends an invalidation to a client. Holds the invalidation back while a reply that may contain the old values is pending.
    fn tell_cache(&mut self, connections: &mut Connections, index: ConnectionId, message: Message) {
        let connection = &mut connections[index];
        let waits = connection.awaits_values();
        let own = connection.client.id();
        let resp3 = connection.client.session.resp3;
        let Some(tracking) = &mut connection.client.tracking else { return };
        if waits {
            if tracking.held.len() < HELD_MAX {
                tracking.held.push(message);
            } else {
                tracking.held = vec![Message::All];
            }
            return;
        }
        match tracking.redirect {
            None if resp3 => connections.push_to(index, |out| write_push(out, &message)),
            // RESP2 has no push messages.
            None => {}
            Some(Redirect { client, core }) if core == self.core => {
                let is_there = tell_for_another(connections, client, &message);
                if !is_there {
                    redirect_is_gone(connections, index);
                }
            }
            Some(Redirect { client, core }) => {
                self.outbox.push((core, Invalidation::Redirected { to: client, of: own, from: self.core, message }));
            }
        }
    }
}

impl Client {
    /// The redirect target's id as reported to clients: 0 without a redirect, -1 if tracking is off.
    pub(crate) fn redirected_to(&self) -> i64 {
        self.tracking.as_ref().map_or(-1, |tracking| tracking.redirect.map_or(0, |redirect| redirect.client.0 as i64))
    }

    /// Call this when the set of keys that the client caches may have changed. `core`: the core that serves the client.
    fn note_caching(&mut self, core: ShardId) {
        let tracking = self.tracking.as_deref();
        self.session.caches = tracking.filter(|tracking| tracking.caches()).map(|_| core);
        self.special.set(Special::CACHING, tracking.is_some_and(|tracking| tracking.caching.is_some()));
    }
}

impl Connection {
    /// Whether the client waits for a reply that may contain values, and that a message would overtake. That happens if the reply
    /// has no sequence number yet, or if messages go ahead of that number. A blocked client waits for such a reply once it is
    /// being served.
    pub(super) fn awaits_values(&self) -> bool {
        let is_served = |blocked: &Blocked| blocked.tries_again || blocked.claimed.load(Ordering::Acquire);
        self.stall == Stall::Pending || self.awaits_script() || self.client.blocked.as_deref().is_some_and(is_served)
    }
}

impl Caches {
    /// Returns the BCAST prefixes of this core's clients under a new version. All cores must pass the result to
    /// [`Caches::want_prefixes`].
    pub(crate) fn wanted_prefixes(&mut self, store: &mut Store) -> (ShardId, u64, Prefixes) {
        self.is_changed = false;
        let core = self.core;
        let version = self.wanted.get(&core).map_or(1, |(version, _)| version + 1);
        let prefixes = self.own_prefixes.clone();
        self.want_prefixes(store, core, version, &prefixes);
        (core, version, prefixes)
    }

    /// Records the BCAST prefixes of a core's clients, unless the same or a higher version is already known.
    pub(crate) fn want_prefixes(&mut self, store: &mut Store, core: ShardId, version: u64, prefixes: &Prefixes) {
        let known = self.wanted.entry(core).or_default();
        if known.0 < version {
            *known = (version, prefixes.clone());
            self.tell_shard_of_caches(store);
        }
    }

    /// Passes the BCAST prefixes to the shard, unless the shard is away. Must be called again when the shard returns.
    pub(crate) fn tell_shard_of_caches(&self, store: &mut Store) {
        let Some(shard) = store.shard_mut().filter(|_| !self.wanted.is_empty()) else { return };
        let wanted = self.wanted.iter().filter(|(_, (_, prefixes))| !prefixes.is_empty());
        shard.tracking.set_broadcasts(wanted.map(|(core, (_, prefixes))| (*core, prefixes.clone())).collect());
    }

    /// Sends the held messages and invalidations, once the client has its reply or no longer waits for values.
    #[inline]
    pub(crate) fn tell_held(&mut self, view: &CoreView, connections: &mut Connections, index: ConnectionId) {
        connections.release_messages(view, index);
        let tracking = connections[index].client.tracking.as_mut();
        let held = tracking.map(|tracking| std::mem::take(&mut tracking.held)).unwrap_or_default();
        held.into_iter().for_each(|message| self.tell_cache(connections, index, message));
    }
}

/// Delivers a redirected invalidation to a client of this core. False: that client has disconnected.
fn tell_for_another(connections: &mut Connections, to: ClientId, message: &Message) -> bool {
    let Some(index) = connections.of_client(to) else { return false };
    let client = &connections[index].client;
    if client.session.resp3 {
        connections.push_to(index, |out| write_push(out, message));
    } else if client.is_subscribed() {
        connections.push_to(index, |out| {
            let mut reply = Reply::new(out, false);
            reply.array(3);
            reply.bulk(b"message");
            reply.bulk(CHANNEL);
            write_keys(&mut reply, message);
        });
    }
    true
}

fn redirect_is_gone(connections: &mut Connections, index: ConnectionId) {
    let client = &mut connections[index].client;
    let resp3 = client.session.resp3;
    let Some(tracking) = &mut client.tracking else { return };
    let Some(redirect) = tracking.redirect else { return };
    tracking.is_broken = true;
    if resp3 {
        connections.push_to(index, |out| {
            let mut reply = Reply::new(out, true);
            reply.push(2);
            reply.bulk(b"tracking-redir-broken");
            reply.integer(redirect.client.0 as i64);
        });
    }
}

fn write_push(out: &mut Vec<u8>, message: &Message) {
    let mut reply = Reply::new(out, true);
    reply.push(2);
    reply.bulk(b"invalidate");
    write_keys(&mut reply, message);
}

fn write_keys(reply: &mut Reply<'_>, message: &Message) {
    match message {
        Message::All => reply.null(),
        Message::Keys(keys) => {
            reply.array(keys.len());
            keys.iter().for_each(|key| reply.bulk(key));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flush_is_told_when_the_shards_of_its_time_have_reported() {
        let mut caches = Caches::new(ShardId::FIRST);
        let connections = &mut Connections::default();
        for (shard, shards, flushes, told) in [(0, 2, 1, 0), (1, 2, 1, 1), (0, 1, 2, 2), (1, 2, 3, 2), (0, 2, 3, 3)] {
            caches.invalidate(connections, Invalidation::Flushed { shard: ShardId::at(shard), shards, flushes });
            assert_eq!(caches.told_flushes, told);
        }
    }
}
