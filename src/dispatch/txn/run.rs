//! Runs the commands of a block in its workplace, and the members of a group one after the other.

use super::block::Block;
use super::effects::BlockLog;
use super::operations::Caller;
use crate::core::connection::GroupKind;
use crate::core::io_queue::Io;
use crate::core::registry::{Registered, Run};
#[cfg(test)]
use crate::core::witness::{Event, TurnGuard, tell};
use crate::dispatch::Engine;
use crate::dispatch::mesh::message::OperationId;
use crate::dispatch::request::execute::{Counted, Execution};
use crate::dispatch::request::input::TURN_NANOS_MAX;
use crate::dispatch::request::resume::Standing;
use kvshard::command::ArgsBuf;
use kvshard::{Args, Outcome, Reply};

/// How far an operation has come.
#[derive(PartialEq, Eq)]
enum Progress {
    Ended,
    /// A command waits for other threads, or is a script that has used up its time slice.
    Waits,
    /// The group has used its share of the turn.
    Yields,
}

impl Engine {
    /// Lets the block of an operation that has just got its keys run, or gives it the reply of one that does not.
    pub(super) fn admit_block(&mut self, id: OperationId, standing: Standing) {
        let lending = self.operations.lending(id).expect("called for a live operation");
        #[cfg(test)]
        if let Some(client) = lending.check_watch {
            let (broken, now) = (lending.block.is_watch_broken, self.core.now);
            // An EXEC that is not run forgets what was watched, too.
            tell(if standing == Standing::Run { Event::Exec { client, broken, now } } else { Event::Unwatched { client } });
        }
        if standing != Standing::Run {
            let (caller, mut block) = (lending.caller, std::mem::replace(&mut lending.block, Block::new(Vec::new(), false)));
            self.call_off(caller, &mut block, standing);
            self.operations.lending(id).expect("called for a live operation").block = block;
        } else if lending.block.is_watch_broken {
            lending.block.break_off(lending.caller.session.resp3);
        }
    }

    /// Cancels a block's commands unless `standing` lets them run.
    pub(super) fn call_off(&mut self, caller: Caller, block: &mut Block, standing: Standing) {
        let error = match standing {
            Standing::Run | Standing::Paused => return,
            Standing::Void => None,
            Standing::Refused(error) => Some(error),
            Standing::Elsewhere(error) => {
                block.is_exec = false;
                Some(error)
            }
        };
        if let Some(refused) = block.call_off(error.as_ref(), caller.session.resp3) {
            self.core.counters.commands[refused].rejected += 1;
        }
        self.core.counters.replied(&block.out);
    }

    /// Runs the commands of an operation until it ends or has to wait.
    pub fn continue_block(&mut self, id: OperationId) {
        loop {
            let Some(lending) = self.operations.lending(id) else { return };
            let (mut caller, mut block) = (lending.caller, std::mem::replace(&mut lending.block, Block::new(Vec::new(), false)));
            (lending.running, lending.answered) = (true, false);
            self.keep_connection(caller, false);
            let progress = self.run_members(&mut caller, &mut block, id);
            let lending = self.operations.lending(id).expect("it is not removed while it runs");
            (lending.running, lending.caller) = (false, caller);
            // A command that involved only this core has already been answered, into the placeholder block.
            let stand_in = std::mem::replace(&mut lending.block, block);
            lending.block.out.extend_from_slice(&stand_in.out);
            match progress {
                Progress::Ended => return self.end_lending(id),
                Progress::Waits if lending.answered => continue,
                Progress::Waits => {}
                Progress::Yields => self.operations.yielded.push(id),
            }
            return self.keep_connection(caller, true);
        }
    }

    /// Defers the closing of a connection while its block is suspended, or (not `keeps`) catches up on it.
    fn keep_connection(&mut self, caller: Caller, keeps: bool) {
        if self.is_alive(caller) {
            let connection = &mut self.core.connections[caller.index];
            if std::mem::replace(&mut connection.client.in_block, keeps) && connection.link.closing {
                self.core.io.push(Io::Close, caller.index);
            }
        }
    }

    /// Runs the block, and then the other members of its group while the turn lasts. Only a group of [`GroupKind::Keys`] keeps its
    /// locks beyond that; the rest of another one asks anew.
    fn run_members(&mut self, caller: &mut Caller, block: &mut Block, id: OperationId) -> Progress {
        self.begin_commands();
        let (turn_ends, mut began) = (self.last_stamp + TURN_NANOS_MAX, self.last_stamp);
        while self.run_block(caller, block, Some(id)) {
            if block.script.is_some() || block.members.is_none() {
                return Progress::Ended;
            }
            let served = self.serve_in_block(block);
            block.events = block.take_events(&mut self.core.shard);
            let (members, is_late) = (block.members.as_mut().expect("looked at above"), self.last_stamp > turn_ends);
            self.slice.transaction.note(self.last_stamp - std::mem::replace(&mut began, self.last_stamp), 1);
            members.served.extend(served);
            members.replies.push(caller.origin.expect("a member has a place"), &mut block.out);
            if members.queue.is_empty() || (is_late && members.kind != GroupKind::Keys) {
                return Progress::Ended;
            }
            let next = members.queue.pop_front().expect("looked at above");
            if next.caller.session.client != caller.session.client {
                members.client_began = members.replies.len();
            }
            *caller = block.load(next);
            let standing = self.standing_of_member(*caller, block);
            self.call_off(*caller, block, standing);
            if is_late {
                return Progress::Yields;
            }
        }
        Progress::Waits
    }

    /// Runs a block's commands in its workplace. False: a command waits for other cores, and the block resumes when they have
    /// answered.
    pub fn run_block(&mut self, caller: &mut Caller, block: &mut Block, parent: Option<OperationId>) -> bool {
        #[cfg(test)]
        let _turn = TurnGuard::block(caller.session.client);
        if block.is_exec && block.next == 0 && block.out.is_empty() && !block.commands.is_empty() {
            Reply::new(&mut block.out, false).array(block.commands.len());
            block.log.iter_mut().for_each(BlockLog::begin);
            #[cfg(test)]
            tell(Event::Block { client: caller.session.client, ends: false });
        }
        if block.next > 0 && !self.resume_block(caller, block, parent) {
            return false;
        }
        while block.next < block.commands.len() {
            let at = block.next;
            block.next += 1;
            if block.is_exec && self.is_denied_in_exec(*caller, &block.commands[at], &mut block.out) {
                continue;
            }
            if block.unshown.is_some() {
                self.show_queued(*caller, &block.commands[at]);
            }
            if parent.is_some_and(|id| self.runs_aside(*caller, block, id)) {
                return false;
            }
            // Not a copy: a value may be huge.
            let (command, args) = (block.commands[at].0, std::mem::take(&mut block.commands[at].1));
            let has_ended = match command.run {
                Run::Shard(_) => {
                    self.run_in_block(*caller, block, command, args.args());
                    true
                }
                Run::Node(_) => {
                    let has_ended = self.run_node_in_block(*caller, block, command, args.args(), parent);
                    if self.is_alive(*caller) {
                        // The command may have changed the database or the protocol for the following commands.
                        *caller = self.caller(caller.index);
                    }
                    has_ended
                }
                Run::Script(_) => self.run_script_in_block(*caller, block, (command, args.args()), parent),
            };
            block.commands[at].1 = args;
            if !has_ended {
                return false;
            }
        }
        if block.is_exec && !block.commands.is_empty() {
            block.log.iter_mut().for_each(BlockLog::end);
            #[cfg(test)]
            tell(Event::Block { client: caller.session.client, ends: true });
        }
        if let Some((exec, args)) = block.unshown.take().filter(|_| self.is_alive(*caller)) {
            self.feed_monitors(caller.index, exec, args.args());
        }
        true
    }

    /// Shows monitors a command of a transaction that is about to run.
    #[cold]
    fn show_queued(&mut self, caller: Caller, (command, args): &(&'static Registered, ArgsBuf)) {
        match command.is_script() {
            _ if !self.is_alive(caller) => {}
            true => self.show_to_monitors(caller.index, command, args.args()),
            false => self.feed_monitors(caller.index, command, args.args()),
        }
    }

    /// Completes the command for which a block has waited. False: it is a script that is suspended again.
    fn resume_block(&mut self, caller: &mut Caller, block: &mut Block, parent: Option<OperationId>) -> bool {
        block.aside.take().into_iter().for_each(|run| self.complete_aside(*caller, block, *run));
        if block.is_exec && caller.origin.is_none() && self.is_alive(*caller) {
            // The command may have changed the session or the configuration.
            *caller = self.caller(caller.index);
            block.follow_settings(&self.core.scratch.settings);
        }
        block.moving.take().into_iter().for_each(|moving| self.keys_have_moved(block, moving));
        block.script.is_none() || self.go_on_with_script_in_block(*caller, block, parent)
    }

    fn run_in_block(&mut self, caller: Caller, block: &mut Block, command: &'static Registered, args: Args<'_>) {
        let session = caller.session;
        let may_block = !block.is_exec && !session.is_loader;
        // A dropped reply does not count against the limit for the rest of the block: the client gets none of these replies.
        let reply_max = match session.output_max(&self.core.config.client_output_buffer_limit) {
            usize::MAX => usize::MAX,
            most => most.saturating_sub(block.output_len()),
        };
        let counted = if block.has_waited { Counted::Retry } else { Counted::Call };
        let run = Execution { command, args, session, may_block, key: None, reply_max, counted };
        let outcome = block.execute(&mut self.core, &run);
        if outcome.overflowed && self.is_alive(caller) && self.core.connections[caller.index].client.shows_reply() {
            self.close_for_output(caller.index);
        }
        self.account_in_block(caller, &run, &outcome);
    }

    pub(super) fn account_in_block(&mut self, caller: Caller, run: &Execution<'_>, outcome: &Outcome) {
        if let Some(entry) = self.account(run, outcome) {
            let alive = self.is_alive(caller);
            self.keep_slow(*entry, alive.then_some(caller.index));
        }
    }
}
