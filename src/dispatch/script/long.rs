//! Long-running scripts.
//!
//! When a script has used up its time slice, its shard is taken out of the core, as if it were lent, and an operation resumes the
//! script on each turn. The core keeps serving clients that do not need that shard. The others wait; after `busy-reply-threshold`
//! milliseconds they get BUSY, and SCRIPT KILL ends the script unless it has written. A core has at most one such script: a long
//! script that runs on lent keys restarts with all shards.

use super::{Progress, Running};
use crate::core::registry::Registered;
use crate::core::session::Session;
use crate::core::shared::{PerCore, ScriptFacts};
#[cfg(test)]
use crate::core::witness::{Event, tell};
use crate::dispatch::Engine;
use crate::dispatch::mesh::message::OperationId;
use crate::dispatch::txn::block::{Block, Workplace};
use crate::dispatch::txn::lending::Lending;
use crate::dispatch::txn::locks::Ticket;
use crate::dispatch::txn::operations::{Caller, Operation};
use crate::dispatch::txn::{Release, Returned, Scope};
use crate::exchange::ConnectionId;
use crate::observe::log;
use kvshard::command::ArgsBuf;
use kvshard::{Args, Error, ShardId};
use std::sync::atomic::Ordering;

/// A core's state for its own long-running script, and for one elsewhere that holds its shard.
#[derive(Default)]
pub struct LongScript {
    /// The operation that runs the script. `None`: this core has no long-running script.
    running: Option<OperationId>,
    /// When the script started, milliseconds since 1970.
    began_ms: i64,
    /// The script has exceeded `busy-reply-threshold`, so clients get BUSY.
    is_busy: bool,
    /// The client that runs scripts' node commands, with its generation.
    pub client: Option<(ConnectionId, u32)>,
}

impl Engine {
    /// Turns a script that runs on this core's shard into an operation that holds the shard.
    pub(super) fn take_away(
        &mut self,
        caller: Caller,
        command: (&'static Registered, ArgsBuf),
        mut block: Block,
        mut running: Running,
        progress: Progress,
    ) {
        let ticket = self.claim_for_script();
        // The script's invalidations so far are sent now, although it may still be rolled back.
        if let (Some(undo), Some(shard)) = (&running.undo, &mut self.core.shard) {
            undo.disown_changes(shard);
        }
        let shard = self.take_shard();
        block.commands = vec![command];
        block.next = 1;
        block.place = Workplace::Taken(shard);
        let asks = match progress {
            Progress::Asks(gather) => {
                running.asked_at = Some(0);
                Some((gather, running.interpreter.call().to_buf()))
            }
            _ => None,
        };
        let facts = running.facts(block.commands[0].1.args(), &block);
        // MIGRATE may wait as long as its timeout.
        let is_long = asks.is_none() || block.moving.is_some();
        block.script = Some(Box::new(running));
        let lending = Lending::new(caller, self.operations.sequence(), vec![(self.core.id, Scope::Shard)], vec![ticket], block);
        let id = self.operations.add(self.core.id, Operation::Lending(Box::new(lending)));
        if is_long {
            self.note_long_script(id, facts);
        }
        if let Some((gather, words)) = asks {
            self.ask_for_script(*gather, words, id);
        }
    }

    /// Records and publishes a long-running script. Called each time the script uses up its time slice, or waits for another node.
    pub(super) fn note_long_script(&mut self, id: OperationId, facts: ScriptFacts) {
        if self.long_script.running.replace(id).is_none() {
            self.core.node.long_scripts.fetch_add(1, Ordering::Relaxed);
        }
        self.long_script.began_ms = facts.began_ms;
        self.own_state().set_script(Some(facts));
    }

    fn own_state(&self) -> &PerCore {
        &self.core.node.per_core[self.core.id]
    }

    /// Clears the long-running state when this operation's script has ended or must restart.
    pub(super) fn script_rests(&mut self, id: OperationId) {
        if self.long_script.running.take_if(|running| *running == id).is_none() {
            return;
        }
        self.own_state().set_script(None);
        self.core.node.long_scripts.fetch_sub(1, Ordering::Relaxed);
        if std::mem::take(&mut self.long_script.is_busy) {
            self.core.node.per_core.iter().for_each(|core| core.end_busy(self.core.id));
            #[cfg(test)]
            tell(Event::Busy { core: self.core.id, is_busy: false });
            self.mesh.ring_all();
        }
    }

    /// Runs the next time slice of the long-running script. True if there is such a script.
    pub fn go_on_with_script(&mut self) -> bool {
        self.core.shard_was_busy = self.own_state().is_busy();
        // On every turn: work may have begun to wait between two busy scripts, or come late.
        if self.core.shard_was_busy {
            self.refuse_waiting();
        }
        let Some(id) = self.long_script.running else { return false };
        let Some(lending) = self.operations.lending(id) else { return false };
        let Some(running) = &mut lending.block.script else { return false };
        if self.core.node.per_core[self.core.id].take_kill() && !running.rules.has_written {
            log::warning("Lua script killed by user with SCRIPT KILL.");
            running.interpreter.kill();
        }
        let awaits_answer = running.asked_at.is_some();
        let elapsed = self.core.now - self.long_script.began_ms;
        let threshold = self.core.config.busy_reply_threshold;
        if !self.long_script.is_busy && threshold > 0 && elapsed >= threshold as i64 {
            self.long_script.is_busy = true;
            let name = running.program.name().to_owned();
            let command = if running.program.is_function() { "FUNCTION KILL" } else { "SCRIPT KILL" };
            log::warning(&format!(
                "Slow script detected: still in execution after {elapsed} milliseconds. You can try killing the script using the {command} \
                 command. Script name is: {name}."
            ));
            let shards: Vec<ShardId> = lending.needs.iter().map(|(shard, _)| *shard).collect();
            shards.into_iter().for_each(|shard| self.core.node.per_core[shard].begin_busy(self.core.id));
            #[cfg(test)]
            tell(Event::Busy { core: self.core.id, is_busy: true });
            self.mesh.ring_all();
        }
        if !awaits_answer {
            self.continue_block(id);
        }
        true
    }

    /// Whether a script waits for the next turn.
    pub fn has_long_script(&self) -> bool {
        self.long_script.running.is_some()
    }

    /// Whether a script holds this core's shard and has exceeded `busy-reply-threshold`.
    #[inline]
    pub fn shard_is_busy(&self) -> bool {
        // The script may have ended, and been answered, since this turn began.
        self.core.shard_was_busy && self.own_state().is_busy()
    }

    /// Whether a command of this session gets BUSY instead of waiting for the shard. The primary's commands always wait: nobody
    /// would send them again.
    pub fn is_refused_as_busy(&self, session: Session) -> bool {
        self.shard_is_busy() && !session.is_loader
    }

    /// The BUSY error for clients that need this core's shard.
    #[cold]
    pub fn busy_error(&self) -> Error {
        self.core.node.busy_error_of(self.core.id)
    }

    /// Ends the operation created by `take_away`: returns the shard, then either answers the client or restarts the script with
    /// all shards.
    pub fn end_taken(&mut self, caller: Caller, ticket: Ticket, mut block: Block) {
        let restart = self.take_back_script(&mut block);
        let Workplace::Taken(mut shard) = block.place else { return };
        if restart.is_none() {
            shard.effects.end();
        }
        self.release(Release::new(ticket, Returned::Shard { shard, freeze: None, log_switch: None }));
        self.show_held_messages(block.undurable);
        match restart {
            Some(restart) => self.restart_script(caller, restart, None),
            None if block.is_deferred => self.answer_when_in_force(caller, block.out),
            None => self.answer_caller(caller, false, block.out),
        }
    }
}

impl Running {
    pub fn facts(&self, args: Args<'_>, block: &Block) -> ScriptFacts {
        ScriptFacts {
            name: self.program.name().to_owned(),
            command: args.to_buf(),
            began_ms: block.now.unwrap_or_default(),
            is_function: self.program.is_function(),
            has_written: self.rules.has_written,
            is_of_primary: self.rules.session.is_loader,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dispatch::txn::Acquire;
    use crate::dispatch::txn::participant::Work;
    use crate::simulation::node::lone_engine;

    /// Regression: until its next turn a core replied BUSY, although the script on another core had ended.
    #[test]
    fn no_command_gets_busy_after_the_script_has_ended() {
        let (mut engine, _to_peers) = lone_engine();
        let session = Session { is_loader: false, ..Session::NOBODY };
        engine.own_state().begin_busy(ShardId(1));
        engine.go_on_with_script();
        assert!(engine.is_refused_as_busy(session));
        engine.own_state().end_busy(ShardId(1));
        assert!(!engine.is_refused_as_busy(session));
    }

    /// Regression: only work that was waiting when the core first saw the busy script was refused.
    #[test]
    fn an_operation_that_comes_late_does_not_wait_for_a_busy_script() {
        let (mut engine, _to_peers) = lone_engine();
        engine.locks.claim();
        engine.own_state().begin_busy(ShardId(1));
        engine.go_on_with_script();
        let from = OperationId::nobody(ShardId(0));
        engine.queue_work(Work::Acquire(Box::new(Acquire {
            from,
            scope: Scope::Shard,
            check_watch: None,
            may_be_refused: true,
            attempt: 0,
        })));
        engine.go_on_with_script();
        assert!(!engine.locks.has_backlog());
    }

    /// Regression: the request stayed, and killed the core's next long script.
    #[test]
    fn a_kill_that_comes_just_after_its_script_has_ended_is_dropped() {
        let (engine, _to_peers) = lone_engine();
        assert!(!engine.own_state().request_kill());
        assert!(!engine.own_state().take_kill());
    }
}
