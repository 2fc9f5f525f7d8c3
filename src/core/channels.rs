//! Which cores have subscribers to which channels, so that a message visits no others.
//!
//! A core enters a channel or pattern with its first subscriber, before it confirms the subscription. Channels are known only by
//! their hashes: a collision costs a needless visit.

use super::pubsub::Kind;
use crossbeam_utils::CachePadded;
use hashbrown::HashMap;
use kvshard::{ShardId, glob};
use smallvec::SmallVec;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{PoisonError, RwLock};

/// The number of locks among which the channels are divided.
const STRIPES: usize = 32;
/// The beginnings of the channels of keyspace events.
const EVENT_PREFIXES: [&[u8]; 2] = [b"__key", b"__subkey"];

type CoresBy<K> = RwLock<HashMap<K, SmallVec<ShardId, 4>>>;

#[derive(Default)]
pub(crate) struct ChannelDirectory {
    hasher: ahash::RandomState,
    channels: [CachePadded<CoresBy<u64>>; STRIPES],
    patterns: CoresBy<Box<[u8]>>,
    /// The entries that [may get keyspace events](may_get_events).
    event_listeners: CachePadded<AtomicUsize>,
}

impl ChannelDirectory {
    pub(crate) fn add(&self, core: ShardId, kind: Kind, name: &[u8]) {
        self.event_listeners.fetch_add(usize::from(may_get_events(kind, name)), Ordering::SeqCst);
        self.change(kind, name, |cores| cores.push(core));
    }

    pub(crate) fn remove(&self, core: ShardId, kind: Kind, name: &[u8]) {
        self.event_listeners.fetch_sub(usize::from(may_get_events(kind, name)), Ordering::SeqCst);
        self.change(kind, name, |cores| {
            cores.swap_remove(cores.iter().position(|other| *other == core).expect("a core removes what it has added"));
        });
    }

    /// The cores that may have receivers of a message, in order.
    pub(crate) fn cores_for(&self, is_shard: bool, channel: &[u8]) -> Vec<ShardId> {
        let (stripe, hash) = self.locate(is_shard, channel);
        let mut found =
            stripe.read().unwrap_or_else(PoisonError::into_inner).get(&hash).map_or_else(Vec::new, |cores| cores.to_vec());
        if !is_shard {
            for (pattern, cores) in self.patterns.read().unwrap_or_else(PoisonError::into_inner).iter() {
                if !cores.iter().all(|core| found.contains(core)) && glob::matches(pattern, channel, false) {
                    found.extend(cores);
                }
            }
        }
        found.sort_unstable();
        found.dedup();
        found
    }

    #[inline]
    pub(crate) fn has_event_listeners(&self) -> bool {
        self.event_listeners.load(Ordering::SeqCst) > 0
    }

    fn locate(&self, is_shard: bool, channel: &[u8]) -> (&CoresBy<u64>, u64) {
        let hash = self.hasher.hash_one((is_shard, channel));
        (&self.channels[hash as usize % STRIPES], hash)
    }

    fn change(&self, kind: Kind, name: &[u8], change: impl FnOnce(&mut SmallVec<ShardId, 4>)) {
        if kind == Kind::Pattern {
            return change_entry(&self.patterns, name.into(), change);
        }
        let (stripe, hash) = self.locate(kind == Kind::ShardChannel, name);
        change_entry(stripe, hash, change);
    }
}

fn change_entry<K: Eq + std::hash::Hash>(table: &CoresBy<K>, key: K, change: impl FnOnce(&mut SmallVec<ShardId, 4>)) {
    let mut table = table.write().unwrap_or_else(PoisonError::into_inner);
    let mut cores = table.remove(&key).unwrap_or_default();
    change(&mut cores);
    if !cores.is_empty() {
        table.insert(key, cores);
    } else if table.len() < table.capacity() / 8 {
        table.shrink_to_fit();
    }
}

/// Whether a subscription may match the channel of a keyspace event.
pub(crate) fn may_get_events(kind: Kind, name: &[u8]) -> bool {
    let literal = name.split(|byte| b"*?[\\".contains(byte)).next().unwrap_or_default();
    EVENT_PREFIXES.iter().any(|prefix| match kind {
        Kind::Channel => name.starts_with(prefix),
        Kind::Pattern => literal.starts_with(prefix) || prefix.starts_with(literal),
        Kind::ShardChannel => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_goes_to_the_cores_of_its_channel_and_of_matching_patterns() {
        let directory = ChannelDirectory::default();
        let entries =
            [(3, Kind::Channel, "news"), (1, Kind::Channel, "news"), (2, Kind::ShardChannel, "news"), (4, Kind::Pattern, "n*")];
        for (core, kind, name) in entries {
            directory.add(ShardId(core), kind, name.as_bytes());
        }
        assert_eq!(directory.cores_for(false, b"news"), [1, 3, 4].map(ShardId));
        assert_eq!(directory.cores_for(true, b"news"), [ShardId(2)]);
        assert_eq!(directory.cores_for(false, b"other"), []);
        directory.remove(ShardId(3), Kind::Channel, b"news");
        directory.remove(ShardId(4), Kind::Pattern, b"n*");
        assert_eq!(directory.cores_for(false, b"news"), [ShardId(1)]);
    }

    #[test]
    fn only_subscriptions_that_cannot_match_an_event_are_passed_over() {
        for pattern in ["*", "_?key*", "__key*@0__:*", "[_]_keyspace*", "\\__key*", "__subkeyevent@0__:hset"] {
            assert!(may_get_events(Kind::Pattern, pattern.as_bytes()), "{pattern}");
        }
        assert!(may_get_events(Kind::Channel, b"__keyevent@0__:expired"));
        for (kind, name) in [(Kind::Pattern, "chat:*"), (Kind::Channel, "__sentinel__:hello"), (Kind::ShardChannel, "__keyspace")]
        {
            assert!(!may_get_events(kind, name.as_bytes()), "{name}");
        }
    }
}
