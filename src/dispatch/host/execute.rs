//! Runs one command on a shard, for any sender: a client of this core, another core, or a transaction.
//!
//! Execution has two steps, between which the caller puts the reply in order: [`Execution::run`] produces the reply and counts an
//! error; [`Host::finish`] measures the time, counts the call and the changes, publishes events and serves blocked clients.

use super::Host;
use crate::core::counters::{Counters, Ending};
use crate::core::registry::{Plan, Registered, Run};
use crate::core::replay_error::{skip_or_exit, tell_error};
use crate::core::session::Session;
use crate::core::slot_use::{SlotUse, request_bytes};
use crate::core::timing::Profiler;
use crate::core::view::CoreView;
use crate::dispatch::keys::{KeyHint, scan};
use crate::dispatch::publish;
use crate::exchange::coordinator::Order;
use crate::observe::slowlog::SlowEntry;
use kvshard::exec::Flushed;
use kvshard::{Args, Outcome, Request, Shard, ShardId};

/// One run of a shard command.
pub(crate) struct Execution<'a> {
    pub command: &'static Registered,
    pub args: Args<'a>,
    /// The session of the client as the command was accepted.
    pub session: Session,
    /// The command may wait for a key.
    pub may_block: bool,
    /// The slot and hash of the first key, if they are computed already.
    pub key: Option<KeyHint>,
    /// Limit on the reply's size in bytes. An oversized reply is dropped, and the client must be disconnected.
    pub reply_max: usize,
    pub counted: Counted,
}

/// How a run of a command shows in the statistics of this core.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Counted {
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
    pub(crate) fn run(
        &self,
        now: i64,
        counters: &mut Counters,
        out: &mut Vec<u8>,
        on: impl FnOnce(Request<'a>, &mut Vec<u8>) -> Outcome,
    ) -> Outcome {
        let start = out.len();
        let outcome = on(self.request(now), out);
        self.note_reply(now, counters, outcome.failed, &out[start..]);
        outcome
    }

    #[inline(always)]
    fn request(&self, now: i64) -> Request<'a> {
        let Run::Shard(command) = self.command.run else { unreachable!("only shard commands run on shards") };
        Request {
            may_block: self.may_block,
            first_key: self.key.map(|key| key.key(self.args)),
            reply_max: self.reply_max,
            ..self.session.request(command, self.args, now)
        }
    }

    #[inline(always)]
    fn note_reply(&self, _now: i64, counters: &mut Counters, has_failed: bool, reply: &[u8]) {
        // A shard itself refuses clients' writes on a replica, and commands whose values are unreadable.
        #[cfg(test)]
        if self.counted != Counted::Elsewhere && !reply.starts_with(b"-READONLY") && !reply.starts_with(b"-IOERR") {
            crate::core::trace::runs(self.session, self.request(_now).command, self.args, _now, self.counted == Counted::Retry);
        }
        if has_failed && self.counted != Counted::Elsewhere {
            counters.error_reply(reply);
        }
        if has_failed && self.session.is_loader {
            tell_error(counters, self.session.client, self.command.spec.name, reply);
        }
    }

    /// Runs the command on `shard`, which is the one with the number `id`.
    #[inline(always)]
    pub(crate) fn run_on(&self, id: ShardId, shard: &mut Shard, now: i64, counters: &mut Counters, out: &mut Vec<u8>) -> Outcome {
        self.run_sharing(id, shard, now, counters, out, false)
    }

    /// Like [`Execution::run_on`]. `may_share`: see [`Request::may_share`].
    #[inline(always)]
    pub(crate) fn run_sharing(
        &self,
        id: ShardId,
        shard: &mut Shard,
        now: i64,
        counters: &mut Counters,
        out: &mut Vec<u8>,
        may_share: bool,
    ) -> Outcome {
        let start = out.len();
        let outcome = on_one(id, shard, self.command, Request { may_share, ..self.request(now) }, out);
        self.note_reply(now, counters, outcome.failed, &out[start..]);
        outcome
    }
}

/// Runs a command on shard `id`, and encodes the shard in the cursor if the command is a scan.
#[inline(always)]
pub(crate) fn on_one(
    id: ShardId,
    shard: &mut Shard,
    command: &'static Registered,
    request: Request<'_>,
    out: &mut Vec<u8>,
) -> Outcome {
    let start = out.len();
    let args = request.args;
    let outcome = shard.execute(request, out);
    if command.plan == Plan::Cursor {
        scan::rewrite_cursor(args, out, start, id, &shard.hasher);
    }
    outcome
}

impl Host {
    /// Finishes a run on this core's shard after its reply is queued: updates statistics, publishes events and serves blocked
    /// clients. Returns the command's slow log entry, if any; see [`Profiler::keep_slow`].
    #[inline(always)]
    pub(crate) fn finish(&mut self, run: &Execution<'_>, outcome: &Outcome) -> Option<Box<SlowEntry>> {
        let slow = self.account(run, outcome);
        self.after_command();
        slow
    }

    /// Publishes the events of the commands that have just run on this core's shard, and serves blocked clients.
    #[inline]
    pub(crate) fn after_command(&mut self) {
        if let Some(shard) = self.core.store.shard() {
            let events = shard.has_events();
            let ready = shard.waiters.has_ready();
            if events {
                publish::shard_events(&mut self.core, &mut self.mesh);
            }
            if ready {
                self.serve_blocked();
            }
        }
    }

    /// Records a finished run: its duration since `last_stamp`, its outcome and its changes. Must be called for every run;
    /// if several commands run as one, events and blocked clients are handled after the last.
    #[inline(always)]
    pub(crate) fn account(&mut self, run: &Execution<'_>, outcome: &Outcome) -> Option<Box<SlowEntry>> {
        let Execution { command, counted, .. } = *run;
        let nanos = self.core.view.time.lap();
        let core = &mut self.core;
        #[cfg(test)]
        assert_eq!(core.counters.users.charged(), run.session.user, "{} is charged to its own user", command.spec.name);
        if outcome.failed && run.session.is_loader {
            skip_or_exit(core.view.node(), core.view.config(), run.session.client);
        }
        let mut slow = None;
        // Commands replayed from files during loading are not counted.
        if !core.view.is_loading() {
            match counted {
                Counted::Call => core.counters.called(command.index, nanos, Ending::of(outcome)),
                Counted::Retry => core.counters.resumed(command.index, nanos, Ending::of(outcome)),
                Counted::Elsewhere => core.counters.took_part(command.index, nanos),
            }
            if core.profiler.is_notable(nanos, outcome.reply_bytes.max(run.args.extent())) {
                slow = inspect(&self.core.view, &mut self.core.counters, &mut self.core.profiler, run, outcome, nanos);
            }
        }
        if outcome.has_changed() {
            self.changed(outcome);
            if run.session.imports {
                self.evictor.note_import(&self.core.view, command, run.args);
            }
        }
        slow
    }

    /// Counts changes, and handles their effect on snapshots and on imports of slots.
    #[inline]
    pub(crate) fn changed(&mut self, outcome: &Outcome) {
        self.core.view.count_dirty(outcome.dirty);
        self.core.watch_waiting_records();
        if outcome.flushed != Flushed::Nothing {
            self.after_flush(outcome.flushed);
        }
    }

    #[cold]
    fn after_flush(&mut self, flushed: Flushed) {
        let core = &mut self.core;
        self.evictor.fail_imports(&core.view, "Data was flushed");
        if flushed == Flushed::All && !core.view.is_loading() {
            let node = core.view.node();
            node.persistence.flushed_all();
            if !core.view.config().save.is_empty() {
                // No reply leaves before the snapshot is empty too, as in Redis.
                node.order.suspend_commits();
                core.journal.note_write();
                let _node_ends = node.to_coordinator.send(Order::SaveEmpty { changes: node.changes() });
            }
        }
    }
}

/// Records a command whose duration or size reached the threshold of some log or statistic.
#[cold]
fn inspect(
    view: &CoreView,
    counters: &mut Counters,
    profiler: &mut Profiler,
    run: &Execution<'_>,
    outcome: &Outcome,
    nanos: u64,
) -> Option<Box<SlowEntry>> {
    let Execution { command, args, session, key, counted, .. } = *run;
    let bytes_in = if counted == Counted::Retry { 0 } else { request_bytes(args) };
    let bytes_out = if session.is_loader { 0 } else { outcome.reply_bytes as u64 };
    let used = SlotUse { nanos, bytes_in, bytes_out };
    if counted != Counted::Elsewhere {
        profiler.count_use(view, command, args, key.map(|key| key.slot), &used);
    }
    // A command that blocks is logged when it is served.
    let is_call = outcome.wait.is_none() && counted != Counted::Elsewhere;
    if is_call { profiler.slow_entry(view, counters, command, args, &used).map(Box::new) } else { None }
}
