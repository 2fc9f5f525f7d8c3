//! The memory of a simulated node: each key takes the same. Says whether the node evicts only keys that it may, only when it has to, and refuses
//! commands only if that does not help.

use super::random::Random;
use super::session::Words;
use crate::config::Config;
use crate::core::shared::shard_settings;
use crate::observe::memory::simulated::{USED, WITHOUT_KEYS};
use kvshard::Shard;
use kvshard::settings::EvictionPolicy;

/// What a key takes, bytes: a core frees that much by itself, and does not leave it to others; some keys are more than cores may owe.
const KEY_BYTES: u64 = 80 << 10;
/// Keys that may be locked, or so new that other cores do not know of them: a node with few others refuses commands.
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

/// A `maxmemory` with which a node may have some keys.
pub fn some_limit(random: &mut Random) -> String {
    (WITHOUT_KEYS + (2 + random.below(12)) as u64 * KEY_BYTES).to_string()
}

/// The node uses so little memory that it evicts nothing.
pub fn set_unlimited() {
    USED.set(WITHOUT_KEYS);
}

pub fn some_policy(random: &mut Random) -> &'static str {
    POLICIES[random.below(POLICIES.len())]
}

/// What the node may go by: clients change its configuration while others' commands are under way.
#[derive(Default)]
pub struct Memory {
    /// `maxmemory`; 0: there is no limit.
    limits: Vec<u64>,
    policies: Vec<EvictionPolicy>,
    /// Memory is beyond a limit, and there is nothing to evict.
    is_full: bool,
    /// The same, or operations may hold all that could be evicted.
    may_refuse: bool,
    /// When commands could be refused for the last time, as [`Channels`](super::channels::Channels) counts.
    last_refusal: usize,
    /// Entries that operations hold, which cannot be evicted either: core, ticket, number.
    lent: Vec<(usize, u64, usize)>,
}

impl Memory {
    /// The node goes by this configuration.
    pub fn settle(&mut self, config: &Config) {
        (self.limits, self.policies) = (vec![config.maxmemory], vec![shard_settings(config).maxmemory_policy]);
        self.lent.clear();
    }

    pub fn lent(&mut self, core: usize, ticket: u64, entries: usize) {
        self.lent.retain(|lent| (lent.0, lent.1) != (core, ticket));
        self.lent.extend((entries > 0).then_some((core, ticket, entries)));
    }

    /// A client has sent a CONFIG SET of one of them.
    pub fn may_change(&mut self, words: &Words) {
        let mut config = Config::default();
        config.set(&[(&words[2], &words[3])], Default::default()).expect("a directive");
        if words[2] == b"maxmemory" {
            self.limits.push(config.maxmemory);
        } else {
            self.policies.push(shard_settings(&config).maxmemory_policy);
        }
    }

    /// The node has these keys at this moment.
    pub fn look(&mut self, shard: &Shard, moment: usize) {
        let keys: usize = shard.dbs.iter().map(|db| db.len()).sum();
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

    /// Whether there is too much in memory, and something to evict.
    pub fn is_to_evict(&self) -> bool {
        self.is_exceeded() && !self.is_full
    }

    pub fn is_full(&self) -> bool {
        self.is_full
    }

    /// Whether a command that was sent at this moment may have found no memory.
    pub fn may_refuse(&self, sent: usize) -> bool {
        self.may_refuse || self.last_refusal >= sent
    }

    /// Why a key is not to be evicted now.
    pub fn objection(&self, has_expiry: bool) -> Option<&'static str> {
        let may_go = |policy: &EvictionPolicy| *policy != EvictionPolicy::NoEviction && (has_expiry || !policy.volatile_only());
        match () {
            () if !self.is_exceeded() => Some("there is room"),
            () if !self.policies.iter().any(may_go) => Some("the policy spares it"),
            () => None,
        }
    }
}

/// Keys that a policy may evict.
fn evictable(shard: &Shard, policy: EvictionPolicy) -> usize {
    match policy {
        EvictionPolicy::NoEviction => 0,
        policy if policy.volatile_only() => shard.dbs.iter().map(|db| db.volatile()).sum(),
        _ => shard.dbs.iter().map(|db| db.len()).sum(),
    }
}
