//! The figures behind INFO: what one core knows, and the sum over all of them.

use super::users::{self, Listed, UserFigures};
use crate::acl::UserId;
use crate::core::Core;
use crate::core::client::Special;
use crate::core::connection::Stall;
use crate::core::counters::Counters;
use crate::core::facts::{DatabaseFacts, KeyspaceFacts};
use crate::core::log::SyncTimes;
use crate::core::shared::Node;
use crate::observe::clock::SteadyMs;
use crate::observe::cpu::CpuTime;
use crate::observe::memory;
use hashbrown::{HashMap, HashSet};
use kvconfig::Config;
use kvheap::budget::Balances;
use kvshard::ShardId;
use kvshard::keyspace::sizes::KeySizes;
use kvshard::shard::Stats;
use std::sync::Arc;

const ACTIVE_MS: i64 = 512;

/// Figures that are expensive to collect and that only some sections show.
#[derive(Clone, Copy)]
pub(crate) struct ExtraFigures {
    pub per_command: bool,
    pub channels: bool,
    pub users: Option<Listed>,
}

/// One core's figures at one moment.
pub(crate) struct CoreFigures {
    pub id: ShardId,
    pub counters: Counters,
    pub keyspace: KeyspaceFacts,
    pub clients: ClientFigures,
    /// Per second: commands, bytes received, bytes sent, turns, and their nanoseconds.
    pub rates: [u64; 5],
    pub table_bytes: usize,
    /// Number of keys with blocked clients, and how many of those have blocked group consumers.
    pub awaited_keys: (usize, usize),
    pub commands_nanos: u64,
    pub hot_keys_nanos: u64,
    pub cpu: CpuTime,
    pub sync_times: SyncTimes,
    pub users: HashMap<UserId, UserFigures>,
    channels: Vec<Box<[u8]>>,
    shard_channels: Vec<Box<[u8]>>,
    patterns: Vec<Box<[u8]>>,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct ClientFigures {
    pub connected: usize,
    /// Clients that have sent or got something within [`ACTIVE_MS`].
    pub active: usize,
    pub blocked: usize,
    pub with_timeout: usize,
    pub subscribed: usize,
    /// Clients with WATCH, and the keys that they watch.
    pub watching: usize,
    pub watched_keys: usize,
    pub input_max: usize,
    pub output_max: usize,
    pub memory: usize,
    /// Bytes of values that replies refer to without a copy, and those of them that nothing else keeps.
    pub shared: usize,
    pub unshared: usize,
}

impl CoreFigures {
    pub(crate) fn take(core: &mut Core, wanted: ExtraFigures) -> Self {
        let mut keyspace = core.store.keyspace_facts();
        keyspace.stats.add(&core.store.scratch().stats);
        let users = wanted.users.map(|listed| users::of_core(core, listed)).unwrap_or_default();
        let names = |shard| if wanted.channels { core.subscribers.pubsub().channels(shard, None) } else { Vec::new() };
        CoreFigures {
            id: core.view.id(),
            counters: if wanted.per_command { core.counters.clone() } else { core.counters.totals() },
            clients: ClientFigures::of(core),
            rates: core.profiler.rates.per_second(),
            table_bytes: keyspace.table_bytes,
            awaited_keys: core.store.shard().map_or((0, 0), |shard| (shard.waiters.keys(), shard.waiters.keys_of_groups())),
            commands_nanos: core.counters.commands_nanos(),
            hot_keys_nanos: core.profiler.hot_keys().map_or(0, |keys| keys.counting_nanos),
            cpu: CpuTime::of(libc::RUSAGE_THREAD),
            sync_times: core.journal.log.sync_times,
            users,
            channels: names(false),
            shard_channels: names(true),
            patterns: core.subscribers.pubsub().patterns().map(Box::from).collect(),
            keyspace,
        }
    }

    pub(crate) fn keys(&self) -> usize {
        self.keyspace.databases.iter().map(|database| database.keys).sum()
    }
}

impl ClientFigures {
    fn of(core: &Core) -> Self {
        let mut figures = ClientFigures::default();
        for (_, connection) in core.connections.clients() {
            figures.connected += usize::from(!connection.client.special.has(Special::PEER | Special::SURPLUS));
            figures.active += usize::from(core.view.steady() - connection.link.last_interaction_ms() < ACTIVE_MS);
            // As in redis-server, clients whose command waits for the end of a pause count as blocked.
            figures.blocked += usize::from(matches!(connection.stall, Stall::Blocked | Stall::Paused));
            figures.with_timeout +=
                usize::from(connection.client.blocked.as_ref().is_some_and(|blocked| blocked.deadline_ms.is_some()));
            figures.subscribed += usize::from(connection.client.is_subscribed());
            let watched = connection.client.transaction.as_ref().map_or(0, |transaction| transaction.watched.len());
            figures.watching += usize::from(watched > 0);
            figures.watched_keys += watched;
            figures.input_max = figures.input_max.max(connection.link.input.capacity());
            figures.output_max = figures.output_max.max(connection.link.output.pending());
            figures.memory += connection.memory();
            for value in connection.link.output.queued_values() {
                figures.shared += value.len();
                figures.unshared += if value.is_unique() { value.len() } else { 0 };
            }
        }
        figures
    }

    fn add(&mut self, other: &ClientFigures) {
        self.connected += other.connected;
        self.active += other.active;
        self.blocked += other.blocked;
        self.with_timeout += other.with_timeout;
        self.subscribed += other.subscribed;
        self.watching += other.watching;
        self.watched_keys += other.watched_keys;
        self.input_max = self.input_max.max(other.input_max);
        self.output_max = self.output_max.max(other.output_max);
        self.memory += other.memory;
        self.shared += other.shared;
        self.unshared += other.unshared;
    }
}

/// The whole node's figures.
pub(crate) struct Figures {
    pub node: Arc<Node>,
    pub config: Arc<Config>,
    /// Milliseconds since 1970.
    pub now: i64,
    pub steady: SteadyMs,
    /// Without the cores that are stuck. The sums below lack their parts too.
    pub cores: Vec<CoreFigures>,
    pub counters: Counters,
    pub stats: Stats,
    pub clients: ClientFigures,
    pub rates: [u64; 5],
    pub dirty: u64,
    pub databases: Vec<DatabaseFacts>,
    pub table_bytes: usize,
    pub trash_pending: usize,
    pub trash_freed: u64,
    /// Distinct names over all cores.
    pub channels: usize,
    pub shard_channels: usize,
    pub patterns: usize,
    /// Distinct key prefixes that clients track.
    pub tracked_prefixes: usize,
    /// Whether HOTKEYS is counting. `None`: it has not been started, or has been reset.
    pub counts_hot_keys: Option<bool>,
    pub memory: Balances,
    pub memory_peak: u64,
    /// Empty unless its section is asked for.
    pub key_sizes: KeySizes,
    /// `None` unless its section is asked for.
    pub listed_users: Option<Listed>,
}

impl Figures {
    /// Adds up the cores' figures; `core` is the asking one.
    pub(crate) fn of(core: &Core, cores: Vec<CoreFigures>) -> Self {
        let memory = memory::balances();
        if memory::counted() <= core.view.config().maxmemory {
            core.view.node().evictions.exceeded.note(false, || core.view.node().uptime_micros());
        }
        let memory_peak = core.view.node().diagnostics.peak_memory.note(memory.total(), core.view.now());
        let mut counters = Counters::new(core.view.node().registry.all().len());
        let (mut stats, mut clients, mut rates) = (Stats::default(), ClientFigures::default(), [0; 5]);
        let mut databases = vec![DatabaseFacts::default(); core.view.config().database_count() as usize];
        for part in &cores {
            counters.add(&part.counters);
            stats.add(&part.keyspace.stats);
            clients.add(&part.clients);
            rates.iter_mut().zip(part.rates).for_each(|(sum, rate)| *sum += rate);
            for (sum, part) in databases.iter_mut().zip(&part.keyspace.databases) {
                *sum = sum.joined(*part);
            }
        }
        let distinct = |names: fn(&CoreFigures) -> &[Box<[u8]>]| cores.iter().flat_map(names).collect::<HashSet<_>>().len();
        Figures {
            node: core.view.node().clone(),
            config: core.view.config().clone(),
            now: core.view.now(),
            steady: core.view.steady(),
            counters,
            stats,
            clients,
            rates,
            databases,
            dirty: core.view.node().unsaved_changes(),
            table_bytes: cores.iter().map(|part| part.table_bytes).sum(),
            trash_pending: cores.iter().map(|part| part.keyspace.trash_pending).sum(),
            trash_freed: cores.iter().map(|part| part.keyspace.trash_freed).sum(),
            channels: distinct(|part| &part.channels),
            shard_channels: distinct(|part| &part.shard_channels),
            patterns: distinct(|part| &part.patterns),
            tracked_prefixes: core.caches.prefixes(),
            counts_hot_keys: core.profiler.hot_keys().map(|keys| keys.is_counting()),
            memory,
            memory_peak,
            key_sizes: KeySizes::default(),
            listed_users: None,
            cores,
        }
    }

    /// The estimated share of the keys with an expiry that have expired and are not removed yet, 0 to 1.
    pub(crate) fn stale_share(&self) -> f64 {
        let volatile = |databases: &[DatabaseFacts]| databases.iter().map(|database| database.expires as f64).sum::<f64>();
        let stale = |core: &CoreFigures| core.keyspace.stats.expired_stale_share * volatile(&core.keyspace.databases);
        self.cores.iter().map(stale).sum::<f64>() / volatile(&self.databases).max(1.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_to_live_are_weighed_by_their_keys() {
        let facts =
            |keys, expires, average_ttl_ms| DatabaseFacts { keys, expires, average_ttl_ms, timed_keys: 1, table_bytes: 0 };
        let joined = |keys, expires, average_ttl_ms| DatabaseFacts { timed_keys: 2, ..facts(keys, expires, average_ttl_ms) };
        assert_eq!(facts(5, 1, 100).joined(facts(7, 3, 500)), joined(12, 4, 400));
        assert_eq!(facts(5, 0, 0).joined(facts(7, 0, 0)), joined(12, 0, 0));
    }
}
