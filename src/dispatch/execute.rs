//! Running one command on a shard, whoever has sent it: a client of this core, another core, a transaction, or an operation of which
//! each shard runs its share.
//!
//! A run has two halves, as the reply takes its place among others between them: [`Execution::run`] makes the reply and counts an
//! error; [`Engine::settle`] measures the time, counts the call and the changes, publishes events and serves blocked clients.

use super::route::KeyHint;
use super::{Engine, loading, route};
use crate::core::counters::{Counters, Ending};
use crate::core::registry::{Plan, Registered, Run};
use crate::core::session::Session;
use crate::core::slot_use::{SlotUse, request_bytes};
use crate::observe::clock::wall_ms;
use crate::observe::slowlog::{Reason, SlowEntry, shortened};
use kvshard::Request;
use kvshard::command::ArgsBuf;
use kvshard::keyspace::slot::SlotId;
use kvshard::{Args, Flags, Outcome, Shard};
use std::sync::atomic::Ordering;

/// Greatest age of `Core::now` when newly received commands begin, nanoseconds.
const NOW_NANOS_MAX: u64 = 500_000;

/// One run of a shard command.
pub(super) struct Execution<'a> {
    pub command: &'static Registered,
    pub args: Args<'a>,
    /// The session of the client as the command was accepted.
    pub session: Session,
    /// The command may wait for a key.
    pub may_block: bool,
    /// The slot and place of the first key, if they are computed already.
    pub key: Option<KeyHint>,
    /// Bytes of reply from which on there is none: the client has to go.
    pub reply_max: usize,
    pub counted: Counted,
}

/// How a run of a command shows in the statistics of this core.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Counted {
    /// As a call.
    Call,
    /// As more time of a call that was counted when its client began to wait.
    Retry,
    /// As a call that is divided: this shard runs its share, and others theirs.
    Divided,
    /// As this shard's part of a call that another core counts.
    Share,
}

impl<'a> Execution<'a> {
    /// Runs the command by `on`, which says where, and appends the reply to `out`.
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
        if matches!(self.counted, Counted::Call | Counted::Retry) && !out[start..].starts_with(b"-READONLY") {
            crate::core::witness::runs(self.session, command, self.args, now, self.counted == Counted::Retry);
        }
        if outcome.failed {
            counters.error_reply(&out[start..]);
            if self.session.is_loader {
                loading::tell_error(self.session.client, self.command, &out[start..]);
            }
        }
        outcome
    }

    /// Runs the command on `shard`, which is the one with the number `id`.
    #[inline(always)]
    pub fn run_on(&self, id: usize, shard: &mut Shard, now: i64, counters: &mut Counters, out: &mut Vec<u8>) -> Outcome {
        self.run(now, counters, out, |request, out| on_one(id, shard, self.command, request, out))
    }
}

/// Runs a command on one shard of several: the cursor of a scan also names the shard.
#[inline]
pub(super) fn on_one(
    id: usize,
    shard: &mut Shard,
    command: &'static Registered,
    request: Request<'_>,
    out: &mut Vec<u8>,
) -> Outcome {
    let start = out.len();
    let outcome = shard.execute(request, out);
    if command.plan == Plan::Cursor {
        route::rewrite_cursor(out, start, id, &shard.hasher);
    }
    outcome
}

impl Engine {
    /// What follows a run on this core's shard, once the reply has its place: statistics, events, blocked clients that can be served now.
    /// Returns the command's entry for the slow log if it was slow enough; see [`Engine::keep_slow`].
    #[inline]
    pub(super) fn settle(&mut self, run: &Execution<'_>, outcome: &Outcome) -> Option<Box<SlowEntry>> {
        let slow = self.account(run, run.args, outcome);
        if let Some(shard) = self.core.shard.as_ref() {
            let (events, ready) = (shard.has_events(), shard.waiters.has_ready());
            if events {
                self.publish_events();
            }
            if ready {
                self.serve_blocked();
            }
        }
        slow
    }

    /// Begins to measure commands that have just been received. They may have been sent after the turn began, while a slow command ran: by the
    /// turn's time their keys would expire early, and a lock would end before its holder expects it.
    #[inline]
    pub(super) fn begin_commands(&mut self) {
        self.last_stamp = self.clock.nanos();
        if self.last_stamp >= self.now_is_old_at {
            (self.core.now, self.now_is_old_at) = (wall_ms(), self.last_stamp + NOW_NANOS_MAX);
        }
    }

    /// Counts a run that has just ended: its time, its ending, its changes. The time runs from `last_stamp` on. `shown`: the arguments for the
    /// slow log. To be called for every run; where several commands run as one, events and blocked clients have their turn at the end.
    #[inline]
    pub(super) fn account(&mut self, run: &Execution<'_>, shown: Args<'_>, outcome: &Outcome) -> Option<Box<SlowEntry>> {
        let Execution { command, counted, .. } = *run;
        let stamp = self.clock.nanos();
        let nanos = stamp - self.last_stamp;
        self.last_stamp = stamp;
        let core = &mut self.core;
        let mut slow = None;
        // What the data set's files make the shard do is nobody's command.
        if !core.loading {
            match counted {
                Counted::Call | Counted::Divided => core.counters.called(command.index, nanos, Ending::of(outcome)),
                Counted::Retry => core.counters.took(command.index, nanos, Ending::of(outcome)),
                Counted::Share => core.counters.took_part(command.index, nanos),
            }
            if core.is_notable(nanos, outcome.reply_bytes.max(run.args.extent())) {
                slow = self.look_back(run, shown, outcome, nanos);
            }
        }
        if outcome.dirty > 0 || outcome.flushed_all {
            self.changed(outcome);
        }
        slow
    }

    /// Looks at a command that has taken so long, or had so many bytes, that somebody wants to know.
    #[cold]
    fn look_back(&mut self, run: &Execution<'_>, shown: Args<'_>, outcome: &Outcome, nanos: u64) -> Option<Box<SlowEntry>> {
        let Execution { command, args, session, key, counted, .. } = *run;
        let bytes_in = if counted == Counted::Retry { 0 } else { request_bytes(shown) };
        let bytes_out = if session.is_loader { 0 } else { outcome.reply_bytes as u64 };
        let used = SlotUse { nanos, bytes_in, bytes_out };
        // One that is divided has keys of several slots.
        if matches!(counted, Counted::Call | Counted::Retry) {
            self.count_use(command, args, key.map(|key| key.slot), &used);
        }
        // One that begins to wait is logged when it is served.
        let is_call = outcome.wait.is_none() && counted != Counted::Share;
        if is_call { self.slow(command, shown, &used).map(Box::new) } else { None }
    }

    /// Counts what a command has used, for its keys (HOTKEYS) and, if all of these are in one, for their slot. `slot`: that slot, if it is known.
    pub(super) fn count_use(&mut self, command: &'static Registered, args: Args<'_>, slot: Option<SlotId>, used: &SlotUse) {
        if let Some(hot_keys) = self.core.hot_keys.as_mut().filter(|keys| keys.is_counting()) {
            hot_keys.count(&route::keys(command, args), used);
        }
        if !self.core.config.cluster_slot_stats_enabled {
            return;
        }
        let slot = slot.or_else(|| {
            let keys = route::keys(command, args);
            let slot = SlotId::of_key(keys.first()?);
            keys.iter().all(|key| SlotId::of_key(key) == slot).then_some(slot)
        });
        if let Some(slot) = slot.filter(|_| self.core.slots.is_some()) {
            self.core.slot_uses.add(slot, used);
        }
    }

    /// Counts changes, and looks at what they mean for a snapshot.
    #[inline]
    pub(super) fn changed(&mut self, outcome: &Outcome) {
        self.core.count_dirty(outcome.dirty);
        self.watch_waiting_records();
        if outcome.flushed_all {
            self.flushed_all();
        }
    }

    /// Notes a slow command of this core's connection, if that is still there.
    #[cold]
    pub(super) fn log_slow(&mut self, command: &'static Registered, args: Args<'_>, used: &SlotUse, index: Option<usize>) {
        if let Some(entry) = self.slow(command, args, used) {
            self.keep_slow(entry, index);
        }
    }

    /// A command that took long, or had many bytes: a latency event here, where it ran, and an entry for each log that wants it, still without its
    /// client.
    #[cold]
    pub(super) fn slow(&mut self, command: &'static Registered, args: Args<'_>, used: &SlotUse) -> Option<SlowEntry> {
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
                    args: shortened(command.redacted(args).as_ref().map_or(args, ArgsBuf::args)),
                    address: String::new(),
                    client_name: Vec::new(),
                    also: also.map(Box::new),
                })
            },
        )
    }

    /// Puts an entry into this core's log, with the name and address of the client, which is this core's, and the command's further entries into theirs.
    /// `None`: the client has gone meanwhile.
    #[cold]
    pub(super) fn keep_slow(&mut self, mut entry: SlowEntry, index: Option<usize>) {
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
