//! The memory model of a simulated node, in which all keys have the same size. Checks that the node evicts only eligible keys and
//! only when it must, and refuses commands only if eviction does not help.

use super::random::Random;
use super::session::Words;
use crate::core::settings::shard_settings;
use crate::observe::memory::simulated::{USED, WITHOUT_KEYS};
use kvconfig::Config;
use kvshard::settings::EvictionPolicy;
use kvshard::{Shard, ShardId};

/// The size of each key, in bytes. It is large enough that a core frees it itself instead of leaving it to others, and that a few
/// keys exceed what cores may owe.
const KEY_BYTES: u64 = 80 << 10;
/// How many keys may be locked, or too new for other cores to know of. A node with no more evictable keys than this may refuse
/// commands.
const HELD_MAX: usize = 8;
const POLICIES: [&str; 8] = [
    "noeviction",
    "allkeys-lru",
    "allkeys-lfu",
    "allkeys-random",
    "volatile-lru",
    "volatile-lfu",
    "volatile-random",
    "volatile-ttl",
];

/// A random `maxmemory` that leaves room for a few keys.
pub(crate) fn some_limit(random: &mut Random) -> String {
    (WITHOUT_KEYS + (2 + random.below(12)) as u64 * KEY_BYTES).to_string()
}

/// Sets the simulated memory use so low that the node evicts nothing.
pub(crate) fn set_unlimited() {
    USED.set(WITHOUT_KEYS);
}

pub(crate) fn some_policy(random: &mut Random) -> &'static str {
    POLICIES[random.below(POLICIES.len())]
}

/// The memory settings that may be in effect. There can be several, as clients run CONFIG SET while other commands are in flight.
#[derive(Default)]
pub(crate) struct Memory {
    /// The possible values of `maxmemory`; 0: no limit.
    limits: Vec<u64>,
    policies: Vec<EvictionPolicy>,
    /// Memory is beyond a limit, and there is nothing to evict.
    is_full: bool,
    /// Like `is_full`, but also true if operations may hold all evictable keys.
    may_refuse: bool,
    /// The last moment at which a command could be refused, by the logical clock of [`Channels`](super::channels::Channels).
    last_refusal: usize,
    /// Entries lent to operations, which cannot be evicted either: core, ticket, number of entries.
    lent: Vec<(ShardId, u64, usize)>,
}

impl Memory {
    /// Makes `config` the only configuration that may be in effect.
    pub(crate) fn settle(&mut self, config: &Config) {
        (self.limits, self.policies) = (vec![config.maxmemory], vec![shard_settings(config).maxmemory_policy]);
        self.lent.clear();
    }

    pub(crate) fn lent(&mut self, core: ShardId, ticket: u64, entries: usize) {
        self.lent.retain(|lent| (lent.0, lent.1) != (core, ticket));
        self.lent.extend((entries > 0).then_some((core, ticket, entries)));
    }

    /// Records a CONFIG SET of `maxmemory` or `maxmemory-policy` that a client has sent.
    pub(crate) fn may_change(&mut self, words: &Words) {
        let mut config = Config::default();
        config.set(&[(&words[2], &words[3])], Default::default()).expect("a directive");
        if words[2] == b"maxmemory" {
            self.limits.push(config.maxmemory);
        } else {
            self.policies.push(shard_settings(&config).maxmemory_policy);
        }
    }

    /// Updates the simulated memory use and the flags from the keys that `shard` holds at `moment`.
    pub(crate) fn look(&mut self, shard: &Shard, moment: usize) {
        let keys: usize = shard.dbs().iter().map(|db| db.len()).sum();
        USED.set(WITHOUT_KEYS + keys as u64 * KEY_BYTES);
        let least = self.policies.iter().map(|policy| evictable(shard, *policy)).min().unwrap_or(0);
        self.is_full = self.is_exceeded() && least == 0;
        let may_refuse = self.is_exceeded() && least <= HELD_MAX + self.lent.iter().map(|lent| lent.2).sum::<usize>();
        if may_refuse || self.may_refuse {
            self.last_refusal = moment;
        }
        self.may_refuse = may_refuse;
    }

    fn is_exceeded(&self) -> bool {
        self.limits.iter().any(|&limit| limit > 0 && USED.get() > limit)
    }

    /// Whether memory use exceeds a limit and there are keys to evict.
    pub(crate) fn is_to_evict(&self) -> bool {
        self.is_exceeded() && !self.is_full
    }

    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    /// Whether a command sent at the moment `sent` may be refused with OOM.
    pub(crate) fn may_refuse(&self, sent: usize) -> bool {
        self.may_refuse || self.last_refusal >= sent
    }

    /// The reason why evicting a key now would be wrong. `None`: the eviction is allowed.
    pub(crate) fn objection(&self, has_expiry: bool) -> Option<&'static str> {
        let may_go = |policy: &EvictionPolicy| *policy != EvictionPolicy::NoEviction && (has_expiry || !policy.volatile_only());
        match () {
            () if !self.is_exceeded() => Some("there is room"),
            () if !self.policies.iter().any(may_go) => Some("the policy spares it"),
            () => None,
        }
    }
}

/// Number of keys that a policy may evict.
fn evictable(shard: &Shard, policy: EvictionPolicy) -> usize {
    match policy {
        EvictionPolicy::NoEviction => 0,
        policy if policy.volatile_only() => shard.dbs().iter().map(|db| db.volatile()).sum(),
        _ => shard.dbs().iter().map(|db| db.len()).sum(),
    }
}
