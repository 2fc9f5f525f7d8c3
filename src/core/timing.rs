//! The duration of commands, and where it is recorded: the slow log, the latency monitor, and the statistics of keys and slots.

use super::Core;
use super::connections::Connections;
use super::counters::Counters;
use super::diagnosis::census::RollingCensus;
use super::diagnosis::sampler::{SLOW_NANOS, Sampler};
use super::diagnosis::timeline::Counts;
use super::diagnosis::top_users::TopUsers;
use super::hot_keys::HotKeys;
use super::registry::Registered;
use super::shared::Node;
use super::slot_use::{SlotUse, SlotUses};
use super::view::CoreView;
use crate::exchange::ConnectionId;
use crate::observe::clock::{SteadyMs, wall_ms};
use crate::observe::latency::LatencyMonitor;
use crate::observe::rates::Rates;
use crate::observe::slowlog::{REASONS, Reason, SlowEntry, SlowLog, shortened};
use kvconfig::Config;
use kvshard::command::ArgsBuf;
use kvshard::keyspace::slot::SlotId;
use kvshard::{Args, Flags, ShardId};

pub(crate) struct Profiler {
    /// By [`Reason`].
    pub logs: [SlowLog; REASONS],
    /// Commands that take at least this many nanoseconds are inspected when they end, for the slow log and the latency monitor. 0
    /// while slot or key statistics are collected. Set by `Profiler::choose_notable`.
    noted_nanos: u64,
    /// The corresponding threshold for the size of a request or reply, bytes.
    noted_bytes: u64,
    /// HOTKEYS state. `None`: no collection is running, and there are no results.
    hot_keys: Option<Box<HotKeys>>,
    pub slot_uses: SlotUses,
    pub latency: LatencyMonitor,
    /// Per second: commands, bytes received, bytes sent, turns, and their nanoseconds.
    pub rates: Rates<5>,
    /// The bytes that this core has freed by eviction, since the start.
    pub evicted_bytes: u64,
    pub sampler: Sampler,
    pub census: RollingCensus,
}

impl Profiler {
    pub(super) fn new() -> Self {
        let now = SteadyMs::now();
        Profiler {
            logs: Default::default(),
            noted_nanos: 0,
            noted_bytes: u64::MAX,
            hot_keys: None,
            slot_uses: Default::default(),
            latency: LatencyMonitor::default(),
            rates: Rates::new(now),
            evicted_bytes: 0,
            sampler: Sampler::new(now),
            census: RollingCensus::default(),
        }
    }

    pub(super) fn configure(&mut self, node: &Node, config: &Config) {
        let limits = [
            (Reason::Slow, config.slowlog_log_slower_than, config.slowlog_max_len),
            (Reason::LargeRequest, config.commandlog_request_larger_than, config.commandlog_large_request_max_len),
            (Reason::LargeReply, config.commandlog_reply_larger_than, config.commandlog_large_reply_max_len),
        ];
        for (reason, threshold, max) in limits {
            let next_id = node.diagnostics.next_log_id(reason);
            self.logs[reason as usize].configure(threshold, max as usize, next_id);
        }
        self.latency.threshold_ms = config.latency_monitor_threshold;
        self.choose_notable(config);
    }

    pub(crate) fn hot_keys(&self) -> Option<&HotKeys> {
        self.hot_keys.as_deref()
    }

    /// Begins a collection, or forgets the last one.
    pub(crate) fn set_hot_keys(&mut self, config: &Config, keys: Option<HotKeys>) {
        self.hot_keys = keys.map(Box::new);
        self.choose_notable(config);
    }

    pub(crate) fn end_hot_keys(&mut self, config: &Config, now: SteadyMs) {
        if let Some(keys) = &mut self.hot_keys {
            keys.end(now);
        }
        self.choose_notable(config);
    }

    /// Ends a collection whose time is over.
    pub(super) fn watch_hot_keys(&mut self, config: &Config, now: SteadyMs) {
        if self.hot_keys.as_mut().is_some_and(|keys| keys.end_in_time(now)) {
            self.choose_notable(config);
        }
    }

    /// Tells the latency monitor of an event that has taken `nanos`.
    pub(crate) fn note_latency(&mut self, event: &'static str, now: i64, nanos: u64) {
        if self.latency.wants(nanos) {
            self.latency.add(event, now / 1000, nanos / 1_000_000);
        }
    }

    /// Recomputes `noted_nanos` and `noted_bytes`. Call it when the settings behind them change.
    fn choose_notable(&mut self, config: &Config) {
        let counts_slots = config.cluster_enabled && config.cluster_slot_stats_enabled.are_on();
        let counts_keys = self.hot_keys.as_ref().is_some_and(|keys| keys.is_counting());
        let least = |reason: Reason| self.logs[reason as usize].least();
        let least_nanos = least(Reason::Slow).saturating_mul(1000).min(self.latency.least_nanos()).min(SLOW_NANOS);
        self.noted_nanos = if counts_slots || counts_keys { 0 } else { least_nanos };
        self.noted_bytes = least(Reason::LargeRequest).min(least(Reason::LargeReply));
    }

    /// Whether a finished command needs inspection, given its duration and the size of its request or reply, or as a sample.
    #[inline]
    pub(crate) fn is_notable(&mut self, nanos: u64, bytes: usize) -> bool {
        self.sampler.count_down() || nanos >= self.noted_nanos || bytes as u64 >= self.noted_bytes
    }

    /// Adds a command's resource usage to its keys (HOTKEYS) and, if they all share one slot, to that slot. `slot`: that slot, if
    /// known.
    pub(crate) fn count_use(
        &mut self,
        view: &CoreView,
        command: &'static Registered,
        args: Args<'_>,
        slot: Option<SlotId>,
        used: &SlotUse,
    ) {
        if let Some(hot_keys) = self.hot_keys.as_mut().filter(|keys| keys.is_counting()) {
            let began = view.time.nanos();
            hot_keys.count(&command.keys(args), used);
            hot_keys.counting_nanos += view.time.nanos() - began;
        }
        if !view.config().cluster_slot_stats_enabled.are_on() {
            return;
        }
        let slot = slot.or_else(|| {
            let keys = command.keys(args);
            let slot = SlotId::of_key(keys.first()?);
            keys.iter().all(|key| SlotId::of_key(key) == slot).then_some(slot)
        });
        if let Some(slot) = slot.filter(|_| view.slots().is_some()) {
            self.slot_uses.add(slot, used);
        }
    }

    /// Handles a slow, large or sampled command: records a latency event on this core, where it ran, and returns an entry for each log
    /// whose threshold it reached. The entries lack the client's details.
    #[cold]
    pub(crate) fn slow_entry(
        &mut self,
        view: &CoreView,
        counters: &mut Counters,
        command: &'static Registered,
        args: Args<'_>,
        used: &SlotUse,
    ) -> Option<SlowEntry> {
        let at = view.now() / 1000;
        let nanos = used.nanos;
        let event = if command.flags().has(Flags::FAST) { "fast-command" } else { "command" };
        self.note_latency(event, view.now(), nanos);
        if command.flags().has(Flags::SKIP_SLOWLOG) {
            return None;
        }
        self.sampler.inspect(command, args, used);
        if self.logs[Reason::Slow as usize].wants(nanos / 1000) {
            counters.was_slow(command.index, nanos / 1000);
        }
        let amounts = [(Reason::LargeReply, used.bytes_out), (Reason::LargeRequest, used.bytes_in), (Reason::Slow, nanos / 1000)];
        amounts.into_iter().filter(|(reason, amount)| self.logs[*reason as usize].wants(*amount)).fold(
            None,
            |also, (reason, amount)| {
                Some(SlowEntry {
                    reason,
                    id: view.node().diagnostics.take_log_id(reason),
                    at,
                    amount,
                    args: shortened(
                        command.redacted(args, view.config().redis_version).as_ref().map_or(args, ArgsBuf::args),
                        view.config().slowlog_entry_max_argc as usize,
                        view.config().slowlog_entry_max_string_len as usize,
                    ),
                    arg_count: args.len(),
                    address: String::new(),
                    client_name: Vec::new(),
                    also: also.map(Box::new),
                })
            },
        )
    }

    /// Adds `entry` and the entries chained to it to this core's logs, with the name and address of the client at `index`.
    /// `index` is `None` if the client has disconnected.
    #[cold]
    pub(crate) fn keep_slow(&mut self, connections: &Connections, mut entry: SlowEntry, index: Option<ConnectionId>) {
        if let Some(also) = entry.also.take() {
            self.keep_slow(connections, *also, index);
        }
        if let Some(connection) = index.and_then(|index| connections.get(index)) {
            entry.address = connection.link.socket.peer().to_string();
            entry.client_name = connection.client.name.as_deref().map(<[u8]>::to_vec).unwrap_or_default();
        }
        self.logs[entry.reason as usize].add(entry);
    }
}

impl Core {
    /// Adds this core's activity since the last call to the node's timeline.
    pub(crate) fn update_timeline(&mut self) {
        let now = wall_ms();
        let node = self.view.node();
        let is_first = self.view.id() == ShardId::FIRST;
        let log = &mut self.journal.log;
        let tier = node.tiering.as_ref().filter(|_| is_first).map(|tiering| tiering.file.figures()).unwrap_or_default();
        let totals = Counts {
            commands: self.counters.commands_processed,
            evicted_keys: self.store.evicted_keys(),
            evicted_bytes: self.profiler.evicted_bytes,
            syncs: log.sync_times.count,
            sync_ms: log.sync_times.total_ms,
            tier_reads: tier.reads,
            tier_read_nanos: tier.read_nanos,
        };
        let users = self.view.users();
        self.profiler.sampler.note_users(TopUsers::of(&self.counters.end_period_of_users(users), users));
        let steady = SteadyMs::now();
        self.profiler.sampler.end_period(steady, totals, log.take_longest_wait_ms(steady), &mut node.diagnostics.timeline());
        if is_first && node.persistence.rdb().running.is_some() {
            node.diagnostics.timeline().mark_save(now);
        }
    }

    /// So many requests hold keys of several cores, unless one core has all. `command`: `None` for a MULTI/EXEC block.
    #[inline]
    pub(crate) fn note_spanning(&mut self, command: Option<&'static Registered>, requests: usize) {
        if self.view.hasher().shards() > 1 {
            let registry = &self.view.node().registry;
            self.profiler
                .sampler
                .note_spanning(command.unwrap_or_else(|| registry.all()[registry.index_of_exec()]), requests as u64);
        }
    }

    /// Logs a slow or large command of a client of this core. `index`: its connection, if still open.
    #[cold]
    pub(crate) fn log_slow(&mut self, command: &'static Registered, args: Args<'_>, used: &SlotUse, index: Option<ConnectionId>) {
        if let Some(entry) = self.profiler.slow_entry(&self.view, &mut self.counters, command, args, used) {
            self.profiler.keep_slow(&self.connections, entry, index);
        }
    }
}
