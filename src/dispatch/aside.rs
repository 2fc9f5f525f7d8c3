//! Commands with a large value to decode (RESTORE). Another thread runs them, while the operation holds the key and this core
//! serves other clients.
//!
//! The core neither copies nor frees such a value at once: the command takes over the connection's input buffer, and its effect
//! reaches the replication stream by reference ([`kvshard::rope`]). Before the operation goes on, the key's core logs the payload,
//! a slice at a time among its other writes ([`staged`](crate::persistence::staged)).

use super::Engine;
use super::execute::{Counted, Execution};
use super::lending::program::{Block, Workplace};
use super::log::BlockLog;
use super::mesh::{Answer, OperationId, Request};
use super::offload::Completion;
use super::operations::Caller;
use super::route;
use crate::core::log::Log;
use crate::core::registry::{Registered, Run};
use crate::persistence::staged::{Slices, Staged};
use kvshard::command::ArgsBuf;
use kvshard::{Args, Outcome, Shard};
use std::collections::VecDeque;
use std::ops::Range;

/// Longest effect that is copied and logged whole: about 0.3 ms of work. Short in tests, so that the simulated node has longer ones.
const WHOLE_BYTES_MAX: usize = if cfg!(test) { 40 } else { 512 << 10 };

/// State for handing a connection's input buffer over to a command that fills most of it.
#[derive(Default)]
pub struct LongRequest {
    /// Addresses of the buffer whose commands are being run. Empty: the input is not in a buffer of a connection.
    buffer: Range<usize>,
    /// The command that starts once it owns the buffer, and its client's state when the command was accepted.
    command: Option<(&'static Registered, Caller)>,
    /// Where its arguments are in the buffer.
    ranges: Vec<(u32, u32)>,
}

/// The state of a block's latest command when the block resumes.
pub enum Aside {
    /// The worker has run the command.
    Run(Box<RunAside>),
    /// The command's payload is being logged.
    Staging(Box<RunAside>),
}

/// A command that another thread has run.
pub struct RunAside {
    scratch: Box<Shard>,
    args: ArgsBuf,
    reply: Vec<u8>,
    outcome: Outcome,
    staged: Option<Staged>,
}

/// The payloads that this core logs for operations, one after the other.
#[derive(Default)]
pub struct Staging {
    queue: VecDeque<(OperationId, Slices)>,
    /// The log position of the latest slice, and the segment's length with it.
    position: u64,
    log_bytes: u64,
}

impl Staging {
    pub fn add(&mut self, operation: OperationId, slices: Slices) {
        self.queue.push_back((operation, slices));
    }

    /// Whether the next step can be taken. A failing disk is not waited for: the remedies need all shards, and so this key.
    #[inline]
    pub fn is_due(&self, log: &Log) -> bool {
        !self.queue.is_empty() && (log.durable() >= self.position || log.is_failing())
    }
}

impl Engine {
    /// Runs the commands in `query` from `start` on. Returns the offset consumed, or 0 if a long request has taken the consumed
    /// part of the buffer.
    pub(super) fn consume_kept(&mut self, index: usize, query: &mut Vec<u8>, start: usize) -> usize {
        self.long_request.buffer = query.as_ptr().addr()..query.as_ptr().addr() + query.len();
        let used = start + self.consume(index, &query[start..]);
        let LongRequest { command: Some((command, caller)), ranges, .. } = std::mem::take(&mut self.long_request) else {
            return used;
        };
        let rest = query.split_off(used);
        self.begin_on_keys(caller, command, ArgsBuf::new(std::mem::replace(query, rest), ranges));
        0
    }

    /// Whether a command's start is deferred until it can take over its connection's input buffer.
    pub(super) fn wants_input_buffer(&mut self, caller: Caller, command: &'static Registered, args: Args<'_>) -> bool {
        let request = &mut self.long_request;
        let is_long = route::has_long_value(command.spec, args) && args.extent() > request.buffer.len() / 2;
        let Some(ranges) = is_long.then(|| args.ranges_in(&request.buffer)).flatten() else { return false };
        (request.command, request.ranges) = (Some((command, caller)), ranges);
        true
    }

    /// Hands the block's current command and its workplace to another thread, if the command has a long value. Operation `id`
    /// then resumes when it has run.
    pub(super) fn runs_aside(&mut self, caller: Caller, block: &mut Block, id: OperationId) -> bool {
        let (command, args) = &mut block.commands[block.next - 1];
        let Run::Shard(definition) = command.run else { return false };
        if !route::has_long_value(command.spec, args.args()) || self.core.loading || !matches!(block.place, Workplace::Scratch(_))
        {
            return false;
        }
        let Workplace::Scratch(mut scratch) = std::mem::replace(&mut block.place, Workplace::Own) else {
            unreachable!("checked")
        };
        let name_and_key = args.args().slice(0, 2).to_buf();
        let (args, now) = (std::mem::replace(args, name_and_key), *block.now.get_or_insert(self.core.now));
        let is_logged = block.log.as_ref().is_some_and(BlockLog::is_divided);
        let name = format!("{now}:{}", self.core.node.take_ticket());
        self.offload(move || {
            let mut reply = Vec::new();
            let outcome = scratch.execute(caller.session.request(definition, args.args(), now), &mut reply);
            scratch.effects.share_last(WHOLE_BYTES_MAX);
            let effect = scratch.effects.iter().last().filter(|_| is_logged);
            let staged = effect.and_then(|effect| Staged::of(effect, &name));
            Completion::Command(id, Box::new(RunAside { scratch, args, reply, outcome, staged }))
        });
        true
    }

    /// Resumes an operation whose command the worker has run.
    pub(super) fn has_run_aside(&mut self, id: OperationId, run: Box<RunAside>) {
        let spanning = self.operations.spanning(id).expect("an operation lives until it has released its locks");
        spanning.block.aside = Some(Aside::Run(run));
        self.continue_block(id);
    }

    /// Completes the block's latest command, if another thread has run it. False: operation `id` has to wait for its slices first.
    pub(super) fn take_from_aside(&mut self, caller: Caller, block: &mut Block, id: OperationId) -> bool {
        let (run, is_logged) = match block.aside.take() {
            None => return true,
            Some(Aside::Run(run)) => (run, false),
            Some(Aside::Staging(run)) => (run, true),
        };
        let Some(Staged { slot, slices, .. }) = run.staged.as_ref().filter(|_| !is_logged) else {
            self.complete_aside(caller, block, *run);
            return true;
        };
        match self.core.node.partition.shard_of(*slot) {
            own if own == self.core.id => self.staging.add(id, slices.clone()),
            other => self.mesh.request(other, Request::Stage(id, Box::new(slices.clone()))),
        }
        block.aside = Some(Aside::Staging(run));
        false
    }

    fn complete_aside(&mut self, caller: Caller, block: &mut Block, run: RunAside) {
        let (RunAside { mut scratch, args, reply, outcome, staged }, now) = (run, block.now.unwrap_or(self.core.now));
        if let Some(log) = &mut block.log {
            log.take_from_scratch(&mut scratch);
            staged.into_iter().for_each(|staged| log.replace_last(self.core.node.partition.shard_of(staged.slot), staged));
        }
        block.place = Workplace::Scratch(scratch);
        let (command, session, counted) = (block.commands[block.next - 1].0, caller.session, Counted::Call);
        let run = Execution { command, args: args.args(), session, may_block: false, key: None, reply_max: usize::MAX, counted };
        self.last_stamp = self.clock.nanos();
        let outcome = run.run(now, &mut self.core.counters, &mut block.out, |_, out| {
            out.extend_from_slice(&reply);
            outcome
        });
        self.account_in_block(caller, &run, &outcome);
        self.core.node.worker.discard(args);
    }

    /// Logs one slice, or tells its operation that the last one is written. Call this once a turn.
    #[inline]
    pub(super) fn go_on_staging(&mut self) {
        if self.staging.is_due(&self.core.log) {
            self.stage_next();
        }
    }

    #[cold]
    fn stage_next(&mut self) {
        let (Staging { queue, position, log_bytes }, log) = (&mut self.staging, &mut self.core.log);
        let Some(&mut (operation, ref mut slices)) = queue.front_mut() else { return };
        if let Some(mut slice) = slices.next() {
            log.append(self.core.now / 1000, &mut slice);
            (*position, *log_bytes) = (log.hold_position().unwrap_or(0), log.bytes());
        } else {
            queue.pop_front();
            let answer = Answer::Staged { operation, log_bytes: *log_bytes };
            self.send_answer(usize::from(operation.core), answer);
        }
    }

    /// Resumes an operation whose payload is in the first `log_bytes` of that shard's segment.
    pub(super) fn staged(&mut self, id: OperationId, shard: usize, log_bytes: u64) {
        let spanning = self.operations.spanning(id).expect("an operation lives until it has released its locks");
        spanning.block.log.iter_mut().for_each(|log| log.depend_on(shard, log_bytes));
        self.continue_block(id);
    }
}
