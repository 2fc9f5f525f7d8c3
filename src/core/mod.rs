//! The state of one core: its connections, its shard, its counters.
//!
//! Node-level commands act on this state, the dispatcher advances it, and the reactor feeds it bytes. It does not depend on the
//! ring, on other cores' state, or on how a command was routed here.

pub(crate) mod affinity;
pub(crate) mod audit;
pub(crate) mod channels;
pub(crate) mod client;
pub(crate) mod client_budget;
pub(crate) mod client_line;
pub(crate) mod command;
pub(crate) mod compaction;
pub(crate) mod connection;
pub(crate) mod connections;
pub(crate) mod counters;
pub(crate) mod diagnosis;
pub(crate) mod facts;
pub(crate) mod fieldsets;
mod follow;
pub(crate) mod hot_keys;
pub(crate) mod io_queue;
pub(crate) mod journal;
pub(crate) mod layout;
pub(crate) mod link;
pub(crate) mod loans;
pub(crate) mod log;
mod login;
mod output;
pub(crate) mod pubsub;
pub(crate) mod registry;
pub(crate) mod reorder;
pub(crate) mod replay_error;
pub(crate) mod requests;
pub(crate) mod scripts;
pub(crate) mod search;
pub(crate) mod session;
pub(crate) mod settings;
pub(crate) mod shared;
mod shorthands;
pub(crate) mod slot_use;
pub(crate) mod sockets;
pub(crate) mod spare;
pub(crate) mod stalled;
pub(crate) mod store;
pub(crate) mod subscribers;
#[cfg(test)]
pub(crate) mod testing;
pub(crate) mod tiering;
pub(crate) mod time;
pub(crate) mod timing;
#[cfg(test)]
pub(crate) mod trace;
pub(crate) mod tracking;
pub(crate) mod usage;
pub(crate) mod view;

use crate::exchange::coordinator::ToCore;
use crate::exchange::durability::Until;
use crate::observe::clock::thread_cpu_nanos;
use crate::observe::memory;
use crate::observe::rates::Rates;
use connections::Connections;
use counters::Counters;
use crossbeam_channel::Receiver;
use journal::Journal;
use kvshard::ShardId;
use kvshard::keyspace::KeyHasher;
use kvshard::keyspace::slot::SlotId;
use requests::Requests;
use shared::Node;
use slot_use::SlotUse;
use spare::SpareBuffers;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use store::Store;
use subscribers::Subscribers;
use timing::Profiler;
use tracking::Caches;
use view::CoreView;

/// The parts that own a core's state. A function takes only the parts that it uses. Node commands and jobs may use any part, so
/// they take the whole core.
pub(crate) struct Core {
    pub view: CoreView,
    pub store: Store,
    pub journal: Journal,
    pub connections: Connections,
    pub spare_output: SpareBuffers,

    pub subscribers: Subscribers,
    pub caches: Caches,
    pub counters: Counters,
    pub profiler: Profiler,
    pub requests: Requests,
}

impl Core {
    pub(crate) fn new(id: ShardId, node: &Arc<Node>, hasher: KeyHasher, seed: u64, inbox: Receiver<ToCore>) -> Core {
        let view = CoreView::new(id, node, hasher);
        let mut core = Core {
            store: Store::new(&view, seed),
            view,
            journal: Journal::default(),
            connections: Connections::default(),
            spare_output: SpareBuffers::default(),
            subscribers: Subscribers::default(),
            caches: Caches::new(id),
            counters: Counters::new(node.registry.all().len()),
            profiler: Profiler::new(),
            requests: Requests::new(inbox),
        };
        core.apply_config(core.view.config().clone());
        core
    }

    /// [`Subscribers::publish`], with the statistics of a shard channel's slot.
    pub(crate) fn publish(&mut self, until: &Until, shard: bool, channel: &[u8], message: &[u8]) -> usize {
        let receivers = self.subscribers.publish(&self.view, &mut self.connections, until, shard, channel, message);
        if shard && self.view.config().cluster_slot_stats_enabled.are_on() && self.view.config().cluster_enabled {
            let mut sent = Vec::new();
            pubsub::write_message(&mut sent, false, shard, None, channel, message);
            let used = SlotUse { bytes_out: (sent.len() * receivers) as u64, ..SlotUse::default() };
            self.profiler.slot_uses.add(SlotId::of_key(channel), &used);
        }
        receivers
    }

    /// CONFIG RESETSTAT.
    pub(crate) fn reset_statistics(&mut self) {
        self.counters.reset();
        self.view.node().scripts.evicted.store(0, Ordering::Relaxed);
        self.profiler.rates = Rates::new(self.view.steady());
        self.profiler.slot_uses.reset(|_| true);
        self.store.reset_statistics();
    }

    /// Updates the periodically sampled statistics; called several times a second. `scripts_bytes`: the memory of the
    /// interpreters.
    pub(crate) fn sample_figures(&mut self, scripts_bytes: usize) {
        self.profiler.watch_hot_keys(self.view.config(), self.view.steady());
        if self.profiler.sampler.is_period_over(self.view.steady()) {
            self.update_timeline();
            self.profiler.census.forget_if_old(self.view.steady());
        }
        let cpu = thread_cpu_nanos();
        self.counters.turns_nanos += self.counters.sampled_cpu_nanos.replace(cpu).map_or(0, |before| cpu.saturating_sub(before));
        let Counters { commands_processed, net_input_bytes, net_output_bytes, turns, turns_nanos, .. } = self.counters;
        self.profiler
            .rates
            .sample(self.view.steady(), [commands_processed, net_input_bytes, net_output_bytes, turns, turns_nanos]);
        let published = self.view.own_state();
        published.scripts_bytes.store(scripts_bytes as u64, Ordering::Relaxed);
        published.log_bytes.store(self.journal.log.bytes(), Ordering::Relaxed);
        published.log_waiting.store(self.journal.log.waiting_bytes() as u64, Ordering::Relaxed);
        published.log_delays.store(self.journal.log.delayed_syncs, Ordering::Relaxed);
        published.log_syncs.store(u64::from(self.journal.log.is_syncing()), Ordering::Relaxed);
        if self.view.id() == ShardId::FIRST {
            self.view.node().diagnostics.peak_memory.note(memory::used(), self.view.now());
            self.view.node().audit.report_dropped(self.view.steady());
        }
    }
}
