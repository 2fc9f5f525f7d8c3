//! Subscriptions of one core's connections.
//!
//! Every core knows its own subscribers only; a publisher asks the cores that have any. Shard channels (SSUBSCRIBE) are a
//! separate name space; without cluster mode they behave as plain channels otherwise.

use super::Core;
use super::durability::{Message, Recipient};
use crate::exchange::ConnectionId;
use hashbrown::{HashMap, HashSet};
use kvshard::keyspace::slot::SlotId;
use kvshard::{Change, Reply, ShardId, glob};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

/// Bytes of messages that may wait for a reply. More go ahead of it, into the output, whose limits then apply.
const HELD_BYTES_MAX: usize = 1 << 20;

/// The three kinds of subscription.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Channel,
    Pattern,
    ShardChannel,
}

impl Kind {
    /// The word in the confirmation of a subscription, and of its end.
    pub(crate) fn words(self) -> (&'static str, &'static str) {
        match self {
            Kind::Channel => ("subscribe", "unsubscribe"),
            Kind::Pattern => ("psubscribe", "punsubscribe"),
            Kind::ShardChannel => ("ssubscribe", "sunsubscribe"),
        }
    }
}

/// What one connection is subscribed to.
#[derive(Default)]
pub(crate) struct Subscriptions {
    pub channels: HashSet<Box<[u8]>>,
    /// Each with its number in the order of subscription, in which PUNSUBSCRIBE ends them.
    pub patterns: HashMap<Box<[u8]>, u64>,
    next_pattern: u64,
    pub shard_channels: HashSet<Box<[u8]>>,
    /// Total length of all names, bytes; kept as a running sum, as there may be very many.
    name_bytes: usize,
}

impl Subscriptions {
    /// Heap bytes of the names, roughly.
    pub(crate) fn memory(&self) -> usize {
        self.total() * size_of::<Box<[u8]>>() + self.name_bytes
    }

    /// False if the subscription already existed.
    fn insert(&mut self, kind: Kind, name: &[u8]) -> bool {
        let is_new = match kind {
            Kind::Channel => self.channels.insert(name.into()),
            Kind::ShardChannel => self.shard_channels.insert(name.into()),
            Kind::Pattern => {
                self.next_pattern += 1;
                *self.patterns.entry(name.into()).or_insert(self.next_pattern) == self.next_pattern
            }
        };
        self.name_bytes += if is_new { name.len() } else { 0 };
        is_new
    }

    /// False if there was no such subscription.
    fn remove(&mut self, kind: Kind, name: &[u8]) -> bool {
        let was_there = match kind {
            Kind::Channel => self.channels.remove(name),
            Kind::ShardChannel => self.shard_channels.remove(name),
            Kind::Pattern => self.patterns.remove(name).is_some(),
        };
        self.name_bytes -= if was_there { name.len() } else { 0 };
        was_there
    }

    /// The count that confirmations show: shard channels are counted apart.
    pub(crate) fn count(&self, kind: Kind) -> usize {
        match kind {
            Kind::ShardChannel => self.shard_channels.len(),
            _ => self.channels.len() + self.patterns.len(),
        }
    }

    pub(crate) fn total(&self) -> usize {
        self.channels.len() + self.patterns.len() + self.shard_channels.len()
    }

    /// Whether a condition holds for all names. It is also told whether a name is a pattern.
    pub(crate) fn all(&self, holds: impl Fn(&[u8], bool) -> bool) -> bool {
        let mut channels = self.channels.iter().chain(&self.shard_channels);
        channels.all(|name| holds(name, false)) && self.patterns.keys().all(|name| holds(name, true))
    }

    /// The names of one kind: patterns in the order of subscription, channels in byte order.
    pub(crate) fn names(&self, kind: Kind) -> Vec<Box<[u8]>> {
        let set = match kind {
            Kind::Channel => &self.channels,
            Kind::ShardChannel => &self.shard_channels,
            Kind::Pattern => {
                let mut patterns: Vec<_> = self.patterns.iter().collect();
                patterns.sort_unstable_by_key(|(_, number)| **number);
                return patterns.into_iter().map(|(pattern, _)| pattern.clone()).collect();
            }
        };
        let mut names: Vec<Box<[u8]>> = set.iter().cloned().collect();
        names.sort_unstable();
        names
    }
}

impl Core {
    /// Subscribes a connection of this core, and updates the shared subscription count that other cores read.
    pub(crate) fn subscribe(&mut self, kind: Kind, name: &[u8], index: ConnectionId) {
        let connection = &mut self.connections[index];
        if connection.client.subscriptions.get_or_insert_default().insert(kind, name) {
            self.pubsub.subscribe(kind, name, self.later_messages.new_recipient(index));
            let figures = &self.node.per_core[self.id];
            if figures.subscriptions.fetch_add(1, Ordering::SeqCst) == 0 {
                self.events.first_heard = figures.events_sent.load(Ordering::SeqCst);
            }
        }
        connection.client.note_subscriptions();
    }

    pub(crate) fn unsubscribe(&mut self, kind: Kind, name: &[u8], index: ConnectionId) {
        let connection = &mut self.connections[index];
        let Some(subscriptions) = &mut connection.client.subscriptions else { return };
        if subscriptions.remove(kind, name) {
            self.pubsub.unsubscribe(kind, name, index);
            self.node.per_core[self.id].subscriptions.fetch_sub(1, Ordering::SeqCst);
        }
        connection.client.note_subscriptions();
    }

    /// Ends all subscriptions of a connection, without sending confirmations.
    pub(crate) fn unsubscribe_all(&mut self, index: ConnectionId) {
        for kind in [Kind::Channel, Kind::Pattern, Kind::ShardChannel] {
            let names = self.connections[index].client.subscriptions.as_ref().map(|subscriptions| subscriptions.names(kind));
            for name in names.into_iter().flatten() {
                self.unsubscribe(kind, &name, index);
            }
        }
    }

    /// Whether another shard of the cluster has this shard channel.
    pub(super) fn is_foreign_channel(&self, channel: &[u8]) -> bool {
        self.slots().is_some_and(|map| !map.has_channels(SlotId::of_key(channel)))
    }

    /// Ends subscriptions to shard channels that another node of the cluster has now, and tells the subscribers.
    pub(crate) fn leave_channels(&mut self) {
        let mut channels = self.pubsub.channels(true, None);
        channels.retain(|channel| self.is_foreign_channel(channel));
        channels.sort_unstable();
        for channel in channels {
            for (Recipient { connection: index, .. }, _) in self.pubsub.receivers(true, &channel) {
                self.unsubscribe(Kind::ShardChannel, &channel, index);
                let client = &self.connections[index].client;
                let left = client.subscriptions.as_ref().map_or(0, |subscriptions| subscriptions.count(Kind::ShardChannel));
                let resp3 = client.session.resp3;
                self.connections.push_to(index, |out| {
                    let mut reply = Reply::new(out, resp3);
                    reply.push(3);
                    reply.bulk(Kind::ShardChannel.words().1.as_bytes());
                    reply.bulk(&channel);
                    reply.integer(left as i64);
                });
            }
        }
    }

    /// Sends a subscriber a published message. Since [`Change::ReplyBeforeOwnMessage`] it follows the reply of a command that
    /// is running, as that command may have published it.
    pub(super) fn push_message(&mut self, index: ConnectionId, write: impl FnOnce(&mut Vec<u8>)) {
        let connection = &mut self.connections[index];
        let is_held = connection.awaits_values() && self.config.has(Change::ReplyBeforeOwnMessage);
        if let Some(held) = connection.client.held_messages.take_if(|held| !is_held || held.len() > HELD_BYTES_MAX) {
            self.connections.push_to(index, |out| out.extend_from_slice(&held));
        }
        match is_held {
            true => write(self.connections[index].client.held_messages.get_or_insert_default()),
            false => self.connections.push_to(index, write),
        }
    }

    /// Sends the messages that [`Core::push_message`] has held back, if the client has its reply.
    #[inline]
    pub(crate) fn release_messages(&mut self, index: ConnectionId) {
        let connection = &self.connections[index];
        if connection.client.held_messages.is_some() && !connection.awaits_values() {
            self.push_message(index, |_| {});
        }
    }

    /// Puts held messages behind the replies so far, before a command that may end subscriptions or change the protocol.
    pub(crate) fn queue_held_messages(&mut self, index: ConnectionId) {
        if let Some(held) = self.connections[index].client.held_messages.take() {
            self.connections.push_to(index, |out| out.extend_from_slice(&held));
        }
    }

    /// The cores with subscribers, according to the shared subscription counts.
    pub(crate) fn subscribing_cores(&self) -> Vec<ShardId> {
        let figures = self.node.per_core.iter().map(|core| core.subscriptions.load(Ordering::SeqCst));
        figures.enumerate().filter(|&(_, subscriptions)| subscriptions > 0).map(|(core, _)| ShardId::at(core)).collect()
    }

    /// Whether keyspace events wait for earlier ones.
    #[cfg(test)]
    pub(crate) fn has_early_events(&self) -> bool {
        !self.events.is_at_rest()
    }

    /// Whether this core's subscribers hear the event with this number.
    pub(crate) fn hears_event(&self, number: u64) -> bool {
        number >= self.events.first_heard
    }

    /// Calls `show` once all events with lower numbers have been delivered. Each number occurs once.
    pub(crate) fn in_order(&mut self, number: u64, show: impl FnOnce(&mut Core) + Send + 'static) {
        self.events.early.insert(number, Box::new(show));
        while let Some(show) = self.events.early.remove(&self.events.next) {
            self.events.next += 1;
            show(self);
        }
    }
}

/// Maps channels and patterns to this core's subscribed connections.
#[derive(Default)]
pub(crate) struct PubSub {
    channels: HashMap<Box<[u8]>, Vec<Recipient>>,
    shard_channels: HashMap<Box<[u8]>, Vec<Recipient>>,
    /// By their numbers, which rise with each first subscription: Redis walks them in this order.
    patterns: BTreeMap<u64, (Box<[u8]>, Vec<Recipient>)>,
    pattern_numbers: HashMap<Box<[u8]>, u64>,
}

impl PubSub {
    pub(crate) fn subscribe(&mut self, kind: Kind, name: &[u8], recipient: Recipient) {
        match kind {
            Kind::Channel => self.channels.entry(name.into()).or_default().push(recipient),
            Kind::ShardChannel => self.shard_channels.entry(name.into()).or_default().push(recipient),
            Kind::Pattern => {
                let next = self.patterns.last_key_value().map_or(0, |(number, _)| number + 1);
                let number = *self.pattern_numbers.entry(name.into()).or_insert(next);
                self.patterns.entry(number).or_insert_with(|| (name.into(), Vec::new())).1.push(recipient);
            }
        }
    }

    pub(crate) fn unsubscribe(&mut self, kind: Kind, name: &[u8], connection: ConnectionId) {
        let map = match kind {
            Kind::Channel => &mut self.channels,
            Kind::ShardChannel => &mut self.shard_channels,
            Kind::Pattern => {
                let Some(&number) = self.pattern_numbers.get(name) else { return };
                let (_, subscribers) = self.patterns.get_mut(&number).expect("each number has its pattern");
                subscribers.retain(|other| other.connection != connection);
                if subscribers.is_empty() {
                    self.patterns.remove(&number);
                    self.pattern_numbers.remove(name);
                }
                return;
            }
        };
        if let Some(subscribers) = map.get_mut(name) {
            subscribers.retain(|other| other.connection != connection);
            if subscribers.is_empty() {
                map.remove(name);
            }
        }
    }

    /// The connections that get a message on `channel`, with the pattern through which they get it.
    pub(crate) fn receivers(&self, shard: bool, channel: &[u8]) -> Vec<(Recipient, Option<Box<[u8]>>)> {
        let map = if shard { &self.shard_channels } else { &self.channels };
        let mut receivers: Vec<_> = map.get(channel).into_iter().flatten().map(|&c| (c, None)).collect();
        if !shard {
            for (pattern, subscribers) in self.patterns.values() {
                if glob::matches(pattern, channel, false) {
                    receivers.extend(subscribers.iter().map(|&c| (c, Some(pattern.clone()))));
                }
            }
        }
        receivers
    }

    /// Channels with subscribers on this core, those matching `pattern` if given.
    pub(crate) fn channels(&self, shard: bool, pattern: Option<&[u8]>) -> Vec<Box<[u8]>> {
        let map = if shard { &self.shard_channels } else { &self.channels };
        map.keys().filter(|name| pattern.is_none_or(|pattern| glob::matches(pattern, name, false))).cloned().collect()
    }

    pub(crate) fn subscribers(&self, shard: bool, channel: &[u8]) -> usize {
        let map = if shard { &self.shard_channels } else { &self.channels };
        map.get(channel).map_or(0, Vec::len)
    }

    /// Patterns with subscribers on this core.
    pub(crate) fn patterns(&self) -> impl Iterator<Item = &[u8]> {
        self.patterns.values().map(|(pattern, _)| &**pattern)
    }
}

/// Keyspace events on their way to this core's subscribers.
///
/// A key's events come from the core that owns it and from cores that run transactions on it, and messages from different cores can
/// overtake each other. So the publishing core numbers the events for each receiving core before it releases the key, and they
/// are delivered in that order.
#[derive(Default)]
pub(crate) struct EventOrder {
    next: u64,
    /// Events with lower numbers are dropped: they precede a period without subscribers, whose events were not sent to this core.
    first_heard: u64,
    /// Events that arrived out of order, by number.
    early: BTreeMap<u64, Message>,
}

#[cfg(test)]
impl EventOrder {
    pub(crate) fn is_at_rest(&self) -> bool {
        self.early.is_empty()
    }
}

/// A message as a subscriber sees it.
pub(crate) fn write_message(out: &mut Vec<u8>, resp3: bool, shard: bool, pattern: Option<&[u8]>, channel: &[u8], message: &[u8]) {
    let mut reply = Reply::new(out, resp3);
    match pattern {
        Some(pattern) => {
            reply.push(4);
            reply.bulk(b"pmessage");
            reply.bulk(pattern);
        }
        None => {
            reply.push(3);
            reply.bulk(if shard { b"smessage" } else { b"message" });
        }
    }
    reply.bulk(channel);
    reply.bulk(message);
}
