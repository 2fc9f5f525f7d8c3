//! Commands with a large value to decode (RESTORE). Another thread runs them, while the operation holds the key and this core
//! serves other clients.
//!
//! The core neither copies nor frees such a value at once: the command keeps the buffer in which it has arrived, and its effect
//! reaches the replication stream by reference ([`kvshard::rope`]).

use super::block::{Block, Workplace};
use super::operations::Caller;
use crate::core::registry::Run;
use crate::dispatch::Engine;
use crate::dispatch::background::offload::Completion;
use crate::dispatch::mesh::message::OperationId;
use crate::dispatch::request::execute::{Counted, Execution};
use crate::dispatch::request::keys;
use kvshard::command::ArgsBuf;
use kvshard::{Outcome, Shard};

/// A command that another thread has run.
pub struct RunAside {
    scratch: Box<Shard>,
    args: ArgsBuf,
    reply: Vec<u8>,
    outcome: Outcome,
}

impl Engine {
    /// Hands the block's current command and its workplace to another thread, if the command has a long value. Operation `id`
    /// then resumes when it has run.
    pub(super) fn runs_aside(&mut self, caller: Caller, block: &mut Block, id: OperationId) -> bool {
        let (command, args) = &mut block.commands[block.next - 1];
        let Run::Shard(definition) = command.run else { return false };
        if !keys::has_long_value(command.spec, args.args())
            || self.core.is_loading()
            || !matches!(block.place, Workplace::Scratch(_))
        {
            return false;
        }
        let Workplace::Scratch(mut scratch) = std::mem::replace(&mut block.place, Workplace::Own) else {
            unreachable!("checked")
        };
        let name_and_key = args.args().slice(0, 2).to_buf();
        let (args, now) = (std::mem::replace(args, name_and_key), *block.now.get_or_insert(self.core.now));
        self.offload(move || {
            let mut reply = Vec::new();
            let outcome = scratch.execute(caller.session.request(definition, args.args(), now), &mut reply);
            Completion::Command(id, Box::new(RunAside { scratch, args, reply, outcome }))
        });
        true
    }

    /// Resumes an operation whose command the worker has run.
    pub fn has_run_aside(&mut self, id: OperationId, run: Box<RunAside>) {
        let lending = self.operations.lending(id).expect("an operation lives until it has released its locks");
        lending.block.aside = Some(run);
        self.continue_block(id);
    }

    /// Completes the block's latest command, which another thread has run.
    pub(super) fn complete_aside(&mut self, caller: Caller, block: &mut Block, run: RunAside) {
        let (RunAside { mut scratch, args, reply, outcome }, now) = (run, block.now.unwrap_or(self.core.now));
        block.log.iter_mut().for_each(|log| log.take_from_scratch(&mut scratch));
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
}
