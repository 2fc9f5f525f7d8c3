//! Subscriptions of one core's connections.
//!
//! Every core knows its own subscribers only; a publisher finds the cores in the [directory](super::channels). Shard channels (SSUBSCRIBE) are a
//! separate name space; without cluster mode they behave as plain channels otherwise.

use super::subscribers::Recipient;
use crate::exchange::ConnectionId;
use hashbrown::{HashMap, HashSet};
use kvshard::{Reply, glob};
use std::collections::BTreeMap;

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

/// The channels and patterns of one connection.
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
    pub(super) fn insert(&mut self, kind: Kind, name: &[u8]) -> bool {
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
    pub(super) fn remove(&mut self, kind: Kind, name: &[u8]) -> bool {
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

    /// Whether `holds` returns true for all names. Its second argument says whether the name is a pattern.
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

    /// Whether any connection has this subscription.
    pub(crate) fn has(&self, kind: Kind, name: &[u8]) -> bool {
        match kind {
            Kind::Channel => self.channels.contains_key(name),
            Kind::ShardChannel => self.shard_channels.contains_key(name),
            Kind::Pattern => self.pattern_numbers.contains_key(name),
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

    /// Channels with subscribers on this core; with `pattern`, only the channels that match it.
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
