//! Runs one command on a shard, for any sender: a client of this core, another core, or a transaction.
//!
//! Execution has two steps, between which the caller puts the reply in order: [`Execution::run`] produces the reply and counts an
//! error; [`Engine::settle`] measures the time, counts the call and the changes, publishes events and serves blocked clients.

use super::keys;
use super::keys::KeyHint;
use super::scan;
use crate::core::counters::{Counters, Ending};
use crate::core::registry::{Plan, Registered, Run};
use crate::core::session::Session;
use crate::core::slot_use::{SlotUse, request_bytes};
use crate::dispatch::Engine;
use crate::dispatch::durability::loading;
use crate::exchange::ConnectionId;
use crate::observe::clock::wall_ms;
use crate::observe::slowlog::{Reason, SlowEntry, shortened};
use kvshard::Request;
use kvshard::command::ArgsBuf;
use kvshard::exec::Flushed;
use kvshard::keyspace::slot::SlotId;
use kvshard::{Args, Flags, Outcome, Shard, ShardId};
use std::sync::atomic::Ordering;

/// Greatest age of `Core::now` when newly received commands begin, nanoseconds.
const NOW_NANOS_MAX: u64 = 500_000;

/// One run of a shard command.
pub struct Execution<'a> {
    pub command: &'static Registered,
    pub args: Args<'a>,
    /// The session of the client as the command was accepted.
    pub session: Session,
    /// The command may wait for a key.
    pub may_block: bool,
    /// The slot and place of the first key, if they are computed already.
    pub key: Option<KeyHint>,
    /// Limit on the reply's size in bytes. An oversized reply is dropped, and the client must be disconnected.
    pub reply_max: usize,
    pub counted: Counted,
}

/// How a run of a command shows in the statistics of this core.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Counted {
    /// As a call.
    Call,
    /// As the continuation of a call whose client has blocked.
    Retry,
    /// As a part of a call that is counted elsewhere.
    Elsewhere,
}

impl<'a> Execution<'a> {
    /// Runs the command through the callback `on`, which picks the shard, and appends the reply to `out`.
    #[inline(always)]
    pub fn run(
        &self,
        now: i64,
        counters: &mut Counters,
        out: &mut Vec<u8>,
        on: impl FnOnce(Request<'a>, &mut Vec<u8>) -> Outcome,
    ) -> Outcome {
        let Run::Shard(command) = self.command.run else { unreachable!("only shard commands run on shards") };
        let request = Request {
            may_block: self.may_block,
            first_key: self.key.map(|key| key.key(self.args)),
            reply_max: self.reply_max,
            ..self.session.request(command, self.args, now)
        };
        let start = out.len();
        let outcome = on(request, out);
        // A replica's shard refuses clients' writes by itself.
        #[cfg(test)]
        if self.counted != Counted::Elsewhere && !out[start..].starts_with(b"-READONLY") {
            crate::core::witness::runs(self.session, command, self.args, now, self.counted == Counted::Retry);
        }
        if outcome.failed {
            if self.counted != Counted::Elsewhere {
                counters.error_reply(&out[start..]);
            }
            if self.session.is_loader {
                loading::tell_error(counters, self.session.client, self.command.spec.name, &out[start..]);
            }
        }
        outcome
    }

    /// Runs the command on `shard`, which is the one with the number `id`.
    #[inline(always)]
    pub fn run_on(&self, id: ShardId, shard: &mut Shard, now: i64, counters: &mut Counters, out: &mut Vec<u8>) -> Outcome {
        self.run_sharing(id, shard, now, counters, out, false)
    }

    /// Like [`Execution::run_on`]. `may_share`: see [`Request::may_share`].
    #[inline(always)]
    pub fn run_sharing(
        &self,
        id: ShardId,
        shard: &mut Shard,
        now: i64,
        counters: &mut Counters,
        out: &mut Vec<u8>,
        may_share: bool,
    ) -> Outcome {
        self.run(now, counters, out, |request, out| on_one(id, shard, self.command, Request { may_share, ..request }, out))
    }
}

/// Runs a command on shard `id`, and encodes the shard in the cursor if the command is a scan.
#[inline]
pub fn on_one(id: ShardId, shard: &mut Shard, command: &'static Registered, request: Request<'_>, out: &mut Vec<u8>) -> Outcome {
    let start = out.len();
    let outcome = shard.execute(request, out);
    if command.plan == Plan::Cursor {
        scan::rewrite_cursor(out, start, id, &shard.hasher);
    }
    outcome
}

impl Engine {
    /// Finishes a run on this core's shard after its reply is queued: updates statistics, publishes events and serves blocked
    /// clients. Returns the command's slow log entry, if any; see [`Engine::keep_slow`].
    #[inline]
    pub fn settle(&mut self, run: &Execution<'_>, outcome: &Outcome) -> Option<Box<SlowEntry>> {
        let slow = self.account(run, outcome);
        self.after_command();
        slow
    }

    /// Publishes the events of the commands that have just run on this core's shard, and serves blocked clients.
    #[inline]
    pub fn after_command(&mut self) {
        if let Some(shard) = self.core.shard.as_ref() {
            let (events, ready) = (shard.has_events(), shard.waiters.has_ready());
            if events {
                self.publish_events();
            }
            if ready {
                self.serve_blocked();
            }
        }
    }

    /// Nanoseconds since `last_stamp`, which becomes the present moment.
    #[inline]
    pub fn lap(&mut self) -> u64 {
        let stamp = self.clock.nanos();
        stamp - std::mem::replace(&mut self.last_stamp, stamp)
    }

    /// Starts timing newly received commands, and refreshes `Core::now` if it is stale. The commands may have been sent after the
    /// turn began, while a slow command ran: with the turn's timestamp their keys would expire early, and a client's lock would
    /// end before its holder expects.
    #[inline]
    pub fn begin_commands(&mut self) {
        self.last_stamp = self.clock.nanos();
        if self.last_stamp >= self.now_is_old_at {
            (self.core.now, self.now_is_old_at) = (wall_ms(), self.last_stamp + NOW_NANOS_MAX);
        }
    }

    /// Records a finished run: its duration since `last_stamp`, its outcome and its changes. Must be called for every run;
    /// if several commands run as one, events and blocked clients are handled after the last.
    #[inline]
    pub fn account(&mut self, run: &Execution<'_>, outcome: &Outcome) -> Option<Box<SlowEntry>> {
        let Execution { command, counted, .. } = *run;
        let nanos = self.lap();
        let core = &mut self.core;
        let mut slow = None;
        // Commands replayed from files during loading are not counted.
        if !core.is_loading() {
            match counted {
                Counted::Call => core.counters.called(command.index, nanos, Ending::of(outcome)),
                Counted::Retry => core.counters.resumed(command.index, nanos, Ending::of(outcome)),
                Counted::Elsewhere => core.counters.took_part(command.index, nanos),
            }
            if core.is_notable(nanos, outcome.reply_bytes.max(run.args.extent())) {
                slow = self.look_back(run, outcome, nanos);
            }
        }
        if outcome.has_changed() {
            self.changed(outcome);
            if run.session.imports {
                self.note_import(command, run.args);
            }
        }
        slow
    }

    /// Records a command whose duration or size reached the threshold of some log or statistic.
    #[cold]
    fn look_back(&mut self, run: &Execution<'_>, outcome: &Outcome, nanos: u64) -> Option<Box<SlowEntry>> {
        let Execution { command, args, session, key, counted, .. } = *run;
        let bytes_in = if counted == Counted::Retry { 0 } else { request_bytes(args) };
        let bytes_out = if session.is_loader { 0 } else { outcome.reply_bytes as u64 };
        let used = SlotUse { nanos, bytes_in, bytes_out };
        if counted != Counted::Elsewhere {
            self.count_use(command, args, key.map(|key| key.slot), &used);
        }
        // A command that blocks is logged when it is served.
        let is_call = outcome.wait.is_none() && counted != Counted::Elsewhere;
        if is_call { self.slow(command, args, &used).map(Box::new) } else { None }
    }

    /// Adds a command's resource usage to its keys (HOTKEYS) and, if they all share one slot, to that slot. `slot`: that slot, if
    /// known.
    pub fn count_use(&mut self, command: &'static Registered, args: Args<'_>, slot: Option<SlotId>, used: &SlotUse) {
        if let Some(hot_keys) = self.core.hot_keys.as_mut().filter(|keys| keys.is_counting()) {
            hot_keys.count(&keys::keys(command, args), used);
        }
        if !self.core.config.cluster_slot_stats_enabled.are_on() {
            return;
        }
        let slot = slot.or_else(|| {
            let keys = keys::keys(command, args);
            let slot = SlotId::of_key(keys.first()?);
            keys.iter().all(|key| SlotId::of_key(key) == slot).then_some(slot)
        });
        if let Some(slot) = slot.filter(|_| self.core.slots().is_some()) {
            self.core.slot_uses.add(slot, used);
        }
    }

    /// Counts changes, and handles their effect on snapshots and on imports of slots.
    #[inline]
    pub fn changed(&mut self, outcome: &Outcome) {
        self.core.count_dirty(outcome.dirty);
        self.watch_waiting_records();
        if outcome.flushed != Flushed::Nothing {
            self.after_flush(outcome.flushed);
        }
    }

    #[cold]
    fn after_flush(&mut self, flushed: Flushed) {
        self.fail_imports("Data was flushed");
        if flushed == Flushed::All {
            self.flushed_all();
        }
    }

    /// Logs a slow or large command of a client of this core. `index`: its connection, if still open.
    #[cold]
    pub fn log_slow(&mut self, command: &'static Registered, args: Args<'_>, used: &SlotUse, index: Option<ConnectionId>) {
        if let Some(entry) = self.slow(command, args, used) {
            self.keep_slow(entry, index);
        }
    }

    /// Handles a slow or large command: records a latency event on this core, where it ran, and returns an entry for each log
    /// whose threshold it reached. The entries lack the client's details.
    #[cold]
    pub fn slow(&mut self, command: &'static Registered, args: Args<'_>, used: &SlotUse) -> Option<SlowEntry> {
        let core = &mut self.core;
        let (at, nanos) = (core.now / 1000, used.nanos);
        if core.latency.wants(nanos) {
            let event = if command.flags().has(Flags::FAST) { "fast-command" } else { "command" };
            core.latency.add(event, at, nanos / 1_000_000);
        }
        if command.flags().has(Flags::SKIP_SLOWLOG) {
            return None;
        }
        let amounts = [(Reason::LargeReply, used.bytes_out), (Reason::LargeRequest, used.bytes_in), (Reason::Slow, nanos / 1000)];
        amounts.into_iter().filter(|(reason, amount)| core.logs[*reason as usize].wants(*amount)).fold(
            None,
            |also, (reason, amount)| {
                Some(SlowEntry {
                    reason,
                    id: core.node.next_log_ids[reason as usize].fetch_add(1, Ordering::Relaxed),
                    at,
                    amount,
                    args: shortened(
                        command.redacted(args, core.config.redis_version).as_ref().map_or(args, ArgsBuf::args),
                        core.config.slowlog_entry_max_argc as usize,
                        core.config.slowlog_entry_max_string_len as usize,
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
    pub fn keep_slow(&mut self, mut entry: SlowEntry, index: Option<ConnectionId>) {
        if let Some(also) = entry.also.take() {
            self.keep_slow(*also, index);
        }
        if let Some(connection) = index.and_then(|index| self.core.connections.get(index)) {
            entry.address = connection.link.peer.to_string();
            entry.client_name = connection.client.name.as_deref().map(<[u8]>::to_vec).unwrap_or_default();
        }
        self.core.logs[entry.reason as usize].add(entry);
    }
}
