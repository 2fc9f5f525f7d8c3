//! Clients that cache what they read (CLIENT TRACKING), as the core that serves them knows them.
//!
//! Which keys they have read is known to the keys' shards ([`kvshard::keyspace::tracking`]); how messages travel, and why none overtakes the reply that it is about, is
//! in [`dispatch::invalidate`](crate::dispatch::invalidate). Here a client gets its message: in its own connection (RESP3), or in that of another client.

use super::Core;
use super::client::{Client, Special};
use super::connection::{Connection, Stall};
use super::registry::Registered;
use kvshard::Reply;
use kvshard::keyspace::ClientId;
use kvshard::keyspace::tracking::Prefixes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The channel on which clients with RESP2 hear what concerns another connection's cache.
const CHANNEL: &[u8] = b"__redis__:invalidate";
/// Messages kept for a client until it has the reply that it waits for. Of more only this is left: that all of its keys may have changed.
const HELD_MAX: usize = 1000;

/// Which keys a client wants to hear of.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// Those that it has read.
    All,
    /// Those that the command after CLIENT CACHING YES has read.
    OptIn,
    /// Those that it has read, but not by the command after CLIENT CACHING NO.
    OptOut,
    /// All that begin with one of its prefixes.
    Broadcast,
}

/// The client that gets the messages instead.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Redirect {
    pub client: ClientId,
    pub core: usize,
}

/// What a client has chosen with CLIENT TRACKING ON.
pub struct Tracking {
    pub mode: Mode,
    /// The CLIENT CACHING that was given for the command or transaction that comes next. `None`: none was.
    pub caching: Option<&'static Registered>,
    /// The client does not want to hear of its own changes.
    pub no_loop: bool,
    pub redirect: Option<Redirect>,
    /// That client is gone.
    pub is_broken: bool,
    pub prefixes: BTreeSet<Box<[u8]>>,
    /// Messages that wait for the reply to a command under way.
    held: Vec<Message>,
}

impl Tracking {
    pub fn new(mode: Mode, no_loop: bool, redirect: Option<Redirect>, prefixes: BTreeSet<Box<[u8]>>) -> Tracking {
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
pub enum Message {
    Keys(Vec<Arc<[u8]>>),
    All,
}

/// What one core tells another about its clients' caches.
pub enum Invalidation {
    /// A key that the client has read has changed. `by`: who has changed it; `None`: its shard.
    Read { client: ClientId, key: Arc<[u8]>, by: Option<ClientId> },
    /// A key has changed of which some client wants to hear in any case.
    Broadcast { key: Arc<[u8]>, by: Option<ClientId> },
    /// Databases of this shard have changed as a whole. `flushes`: how often that has happened so far.
    Flushed { shard: usize, flushes: u64 },
    /// A message for the client `to` about the cache of `of`, which is a client of the sender.
    Redirected { to: ClientId, of: ClientId, from: usize, message: Message },
    /// The client that gets the messages for this one is gone.
    RedirectGone { of: ClientId },
}

/// What a core knows of caches, beside the state of each client.
#[derive(Default)]
pub struct Caches {
    /// Changed keys for clients in BCAST mode, with who has changed them last. They hear of them at the end of the turn.
    broadcast: BTreeMap<Arc<[u8]>, Option<ClientId>>,
    /// The connections in that mode.
    hearers: Vec<usize>,
    /// How often databases of each shard have changed as a whole, and how often clients were told.
    flushes: Vec<u64>,
    told_flushes: u64,
    /// For other cores, in this order.
    pub outbox: Vec<(usize, Invalidation)>,
    /// The prefixes that clients of each core want to hear of, with a number that rises with each change.
    wanted: BTreeMap<u16, (u64, Prefixes)>,
    /// Those of this core's clients have changed, and the other cores don't know.
    pub is_changed: bool,
}

impl Caches {
    /// Whether nobody is to be told anything.
    #[inline]
    pub fn is_quiet(&self) -> bool {
        self.broadcast.is_empty() && self.outbox.is_empty() && !self.is_changed
    }

    /// Number of different prefixes, over all cores.
    pub fn prefixes(&self) -> usize {
        self.wanted.values().flat_map(|(_, prefixes)| prefixes.iter()).collect::<BTreeSet<_>>().len()
    }
}

impl Client {
    /// The client that gets this one's messages, as clients are told: 0: none; -1: there are no messages.
    pub fn redirected_to(&self) -> i64 {
        self.tracking.as_ref().map_or(-1, |tracking| tracking.redirect.map_or(0, |redirect| redirect.client.0 as i64))
    }

    /// To be called when what the client caches may have changed. `core`: the one that serves the client.
    fn note_caching(&mut self, core: usize) {
        let tracking = self.tracking.as_deref();
        self.session.caches = tracking.filter(|tracking| tracking.caches()).map(|_| core as u16);
        self.special.set(Special::CACHING, tracking.is_some_and(|tracking| tracking.caching.is_some()));
    }
}

impl Connection {
    /// The client waits for a reply that has no place in its output, or before whose place messages go, and that may have values of keys.
    fn awaits_values(&self) -> bool {
        self.stall == Stall::Operation || self.awaits_script()
    }
}

impl Core {
    // ---- what clients choose ----

    /// CLIENT TRACKING ON.
    pub fn begin_tracking(&mut self, index: usize, tracking: Tracking) {
        let client = &mut self.connections[index].client;
        let before = client.tracking.take();
        let is_broadcast = tracking.mode == Mode::Broadcast;
        let new = client.tracking.insert(Box::new(tracking));
        match before {
            // This command may itself have kept messages waiting.
            Some(before) => new.held = before.held,
            None => _ = self.node.tracking_clients.fetch_add(1, Ordering::SeqCst),
        }
        client.note_caching(self.id);
        if is_broadcast && !self.caches.hearers.contains(&index) {
            self.caches.hearers.push(index);
        }
    }

    /// CLIENT TRACKING OFF, or the client's end. Shards forget the keys that it has read when these change.
    pub fn end_tracking(&mut self, index: usize) {
        let client = &mut self.connections[index].client;
        let Some(tracking) = client.tracking.take() else { return };
        client.note_caching(self.id);
        self.node.tracking_clients.fetch_sub(1, Ordering::SeqCst);
        if tracking.mode == Mode::Broadcast {
            self.caches.hearers.retain(|hearer| *hearer != index);
            self.caches.is_changed = true;
        }
    }

    /// CLIENT CACHING, for the next command; or that command has ended.
    pub fn set_caching(&mut self, index: usize, caching: Option<&'static Registered>) {
        let client = &mut self.connections[index].client;
        client.tracking.iter_mut().for_each(|tracking| tracking.caching = caching);
        client.note_caching(self.id);
    }

    /// CLIENT CACHING was about the command that has ended, unless that was another one of CLIENT's, or belongs to a transaction that goes on. `last`: that
    /// command; `None`: there is no such command.
    #[cold]
    pub fn pass_caching(&mut self, index: usize, last: Option<&'static Registered>) {
        let client = &self.connections[index].client;
        let given = client.tracking.as_ref().and_then(|tracking| tracking.caching);
        let was_about_clients = given.zip(last).is_some_and(|(given, last)| given.container() == last.container());
        if !was_about_clients && !client.in_multi() {
            self.set_caching(index, None);
        }
    }

    /// The prefixes of which this core's clients want to hear, as all cores are to know them from now on: for [`Core::want_prefixes`].
    pub fn wanted_prefixes(&mut self) -> (u16, u64, Prefixes) {
        self.caches.is_changed = false;
        let hearers = self.caches.hearers.iter().filter_map(|index| self.connections[*index].client.tracking.as_ref());
        let prefixes: BTreeSet<Box<[u8]>> = hearers.flat_map(|tracking| tracking.prefixes.iter().cloned()).collect();
        let core = self.id as u16;
        let version = self.caches.wanted.get(&core).map_or(1, |(version, _)| version + 1);
        let prefixes: Prefixes = prefixes.into_iter().collect();
        self.want_prefixes(core, version, &prefixes);
        (core, version, prefixes)
    }

    /// Clients of a core want to hear of all keys with these prefixes. Of two such messages the one with the higher number is the later.
    pub fn want_prefixes(&mut self, core: u16, version: u64, prefixes: &Prefixes) {
        let known = self.caches.wanted.entry(core).or_default();
        if known.0 < version {
            *known = (version, prefixes.clone());
            self.tell_shard_of_caches();
        }
    }

    /// The shard, if it is here, is told of which prefixes clients want to hear. It has to be told again when it comes back.
    pub fn tell_shard_of_caches(&mut self) {
        let Some(shard) = self.shard.as_mut().filter(|_| !self.caches.wanted.is_empty()) else { return };
        let wanted = self.caches.wanted.iter().filter(|(_, (_, prefixes))| !prefixes.is_empty());
        shard.tracking.set_broadcasts(wanted.map(|(core, (_, prefixes))| (*core, prefixes.clone())).collect());
    }

    // ---- what clients hear ----

    /// Takes news for clients of this core.
    pub fn invalidate(&mut self, news: Invalidation) {
        match news {
            Invalidation::Read { client, key, by } => {
                let Some(index) = self.connection_of(client) else { return };
                let Some(tracking) = &self.connections[index].client.tracking else { return };
                // What was read before BCAST was chosen is nothing to it.
                if tracking.mode != Mode::Broadcast && !(tracking.no_loop && by == Some(client)) {
                    self.tell_cache(index, Message::Keys(vec![key]));
                }
            }
            Invalidation::Broadcast { key, by } => _ = self.caches.broadcast.insert(key, by),
            Invalidation::Flushed { shard, flushes } => self.note_flush(shard, flushes),
            Invalidation::Redirected { to, of, from, message } => {
                if !self.tell_for_another(to, &message) {
                    self.caches.outbox.push((from, Invalidation::RedirectGone { of }));
                }
            }
            Invalidation::RedirectGone { of } => {
                self.connection_of(of).into_iter().for_each(|index| self.redirect_is_gone(index))
            }
        }
    }

    /// Clients hear of a flush when all shards have told of it: replies with what was there before have all come by then, and there is one message for all.
    fn note_flush(&mut self, shard: usize, flushes: u64) {
        self.caches.flushes.resize(self.node.cores, 0);
        self.caches.flushes[shard] = flushes;
        let by_all = self.caches.flushes.iter().min().copied().unwrap_or(0);
        if by_all > self.caches.told_flushes {
            self.caches.told_flushes = by_all;
            let clients = self.connections.iter().filter(|(_, connection)| connection.client.tracking.is_some());
            let clients: Vec<usize> = clients.map(|(index, _)| index).collect();
            clients.into_iter().for_each(|index| self.tell_cache(index, Message::All));
        }
    }

    /// Tells the clients in BCAST mode of all keys of this turn: one message for each of a client's prefixes.
    pub fn tell_hearers(&mut self) {
        let changed = std::mem::take(&mut self.caches.broadcast);
        if changed.is_empty() {
            return;
        }
        for index in self.caches.hearers.clone() {
            let client = &self.connections[index].client;
            let Some(tracking) = &client.tracking else { continue };
            let (no_loop, id) = (tracking.no_loop, client.id());
            let of_prefix = |prefix: &[u8]| -> Vec<Arc<[u8]>> {
                let from = changed.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
                let keys = from.take_while(|(key, _)| key.starts_with(prefix));
                keys.filter(|(_, by)| !(no_loop && **by == Some(id))).map(|(key, _)| key.clone()).collect()
            };
            let messages = tracking.prefixes.iter().map(|prefix| of_prefix(prefix)).filter(|keys| !keys.is_empty());
            let messages: Vec<Vec<Arc<[u8]>>> = messages.collect();
            messages.into_iter().for_each(|keys| self.tell_cache(index, Message::Keys(keys)));
        }
    }

    /// A client is to drop keys from its cache. If a reply with their values may still be on its way, the client hears it after that.
    fn tell_cache(&mut self, index: usize, message: Message) {
        let connection = &mut self.connections[index];
        let waits = connection.awaits_values();
        let (own, resp3) = (connection.client.id(), connection.client.session.resp3);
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
            None if resp3 => self.push_to(index, |out| write_push(out, &message)),
            // RESP2 has no messages that are no replies.
            None => {}
            Some(Redirect { client, core }) if core == self.id => {
                let is_there = self.tell_for_another(client, &message);
                if !is_there {
                    self.redirect_is_gone(index);
                }
            }
            Some(Redirect { client, core }) => {
                self.caches.outbox.push((core, Invalidation::Redirected { to: client, of: own, from: self.id, message }));
            }
        }
    }

    /// The client has its reply, or waits for something else than values: it hears what has waited for that.
    #[inline]
    pub fn tell_held(&mut self, index: usize) {
        let tracking = self.connections[index].client.tracking.as_mut();
        let held = tracking.map(|tracking| std::mem::take(&mut tracking.held)).unwrap_or_default();
        held.into_iter().for_each(|message| self.tell_cache(index, message));
    }

    /// Gives a client of this core a message about another's cache. False: the client is not there.
    fn tell_for_another(&mut self, to: ClientId, message: &Message) -> bool {
        let Some(index) = self.connection_of(to) else { return false };
        let client = &self.connections[index].client;
        if client.session.resp3 {
            self.push_to(index, |out| write_push(out, message));
        } else if client.is_subscribed() {
            self.push_to(index, |out| {
                let mut reply = Reply::new(out, false);
                reply.array(3);
                reply.bulk(b"message");
                reply.bulk(CHANNEL);
                write_keys(&mut reply, message);
            });
        }
        true
    }

    fn redirect_is_gone(&mut self, index: usize) {
        let client = &mut self.connections[index].client;
        let resp3 = client.session.resp3;
        let Some(tracking) = &mut client.tracking else { return };
        let Some(redirect) = tracking.redirect else { return };
        tracking.is_broken = true;
        if resp3 {
            self.push_to(index, |out| {
                let mut reply = Reply::new(out, true);
                reply.push(2);
                reply.bulk(b"tracking-redir-broken");
                reply.integer(redirect.client.0 as i64);
            });
        }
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
