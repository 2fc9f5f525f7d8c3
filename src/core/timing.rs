//! The duration of commands, and where it is recorded: the slow log, the latency monitor, and the statistics of keys and slots.

use super::Core;
use super::registry::Registered;
use super::slot_use::SlotUse;
use crate::exchange::ConnectionId;
use crate::observe::clock::wall_ms;
use crate::observe::slowlog::{Reason, SlowEntry, shortened};
use kvshard::command::ArgsBuf;
use kvshard::keyspace::slot::SlotId;
use kvshard::{Args, Flags};
use std::sync::atomic::Ordering;

/// Greatest age of `Core::now` when newly received commands begin, nanoseconds.
const NOW_NANOS_MAX: u64 = 500_000;

impl Core {
    /// Nanoseconds since `last_stamp`, which becomes the present moment.
    #[inline]
    pub(crate) fn lap(&mut self) -> u64 {
        let stamp = self.clock.nanos();
        stamp - std::mem::replace(&mut self.last_stamp, stamp)
    }

    /// Starts timing newly received commands, and refreshes `Core::now` if it is stale. The commands may have been sent after the
    /// turn began, while a slow command ran: with the turn's timestamp their keys would expire early, and a client's lock would
    /// end before its holder expects.
    #[inline]
    pub(crate) fn begin_commands(&mut self) {
        self.last_stamp = self.clock.nanos();
        if self.last_stamp >= self.now_is_old_at {
            self.now = wall_ms();
            self.now_is_old_at = self.last_stamp + NOW_NANOS_MAX;
        }
    }

    /// Adds a command's resource usage to its keys (HOTKEYS) and, if they all share one slot, to that slot. `slot`: that slot, if
    /// known.
    pub(crate) fn count_use(&mut self, command: &'static Registered, args: Args<'_>, slot: Option<SlotId>, used: &SlotUse) {
        if let Some(hot_keys) = self.hot_keys.as_mut().filter(|keys| keys.is_counting()) {
            hot_keys.count(&command.keys(args), used);
        }
        if !self.config.cluster_slot_stats_enabled.are_on() {
            return;
        }
        let slot = slot.or_else(|| {
            let keys = command.keys(args);
            let slot = SlotId::of_key(keys.first()?);
            keys.iter().all(|key| SlotId::of_key(key) == slot).then_some(slot)
        });
        if let Some(slot) = slot.filter(|_| self.slots().is_some()) {
            self.slot_uses.add(slot, used);
        }
    }

    /// Logs a slow or large command of a client of this core. `index`: its connection, if still open.
    #[cold]
    pub(crate) fn log_slow(&mut self, command: &'static Registered, args: Args<'_>, used: &SlotUse, index: Option<ConnectionId>) {
        if let Some(entry) = self.slow_entry(command, args, used) {
            self.keep_slow(entry, index);
        }
    }

    /// Handles a slow or large command: records a latency event on this core, where it ran, and returns an entry for each log
    /// whose threshold it reached. The entries lack the client's details.
    #[cold]
    pub(crate) fn slow_entry(&mut self, command: &'static Registered, args: Args<'_>, used: &SlotUse) -> Option<SlowEntry> {
        let at = self.now / 1000;
        let nanos = used.nanos;
        if self.latency.wants(nanos) {
            let event = if command.flags().has(Flags::FAST) { "fast-command" } else { "command" };
            self.latency.add(event, at, nanos / 1_000_000);
        }
        if command.flags().has(Flags::SKIP_SLOWLOG) {
            return None;
        }
        if self.logs[Reason::Slow as usize].wants(nanos / 1000) {
            self.counters.was_slow(command.index, nanos / 1000);
        }
        let amounts = [(Reason::LargeReply, used.bytes_out), (Reason::LargeRequest, used.bytes_in), (Reason::Slow, nanos / 1000)];
        amounts.into_iter().filter(|(reason, amount)| self.logs[*reason as usize].wants(*amount)).fold(
            None,
            |also, (reason, amount)| {
                Some(SlowEntry {
                    reason,
                    id: self.node.next_log_ids[reason as usize].fetch_add(1, Ordering::Relaxed),
                    at,
                    amount,
                    args: shortened(
                        command.redacted(args, self.config.redis_version).as_ref().map_or(args, ArgsBuf::args),
                        self.config.slowlog_entry_max_argc as usize,
                        self.config.slowlog_entry_max_string_len as usize,
                    ),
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
    pub(crate) fn keep_slow(&mut self, mut entry: SlowEntry, index: Option<ConnectionId>) {
        if let Some(also) = entry.also.take() {
            self.keep_slow(*also, index);
        }
        if let Some(connection) = index.and_then(|index| self.connections.get(index)) {
            entry.address = connection.link.socket.peer().to_string();
            entry.client_name = connection.client.name.as_deref().map(<[u8]>::to_vec).unwrap_or_default();
        }
        self.logs[entry.reason as usize].add(entry);
    }
}
