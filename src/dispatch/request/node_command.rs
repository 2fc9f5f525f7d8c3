//! Node commands, wherever they run.

use super::gather::Measured;
use super::keys;
use super::route;
use super::stalled::WaitsFor;
use crate::core::KeyspaceFacts;
use crate::core::affinity::Affinity;
use crate::core::client::Special;
use crate::core::command::{Action, Call, Gather};
use crate::core::connection::Stall;
use crate::core::counters::Ending;
use crate::core::io_queue::Io;
use crate::core::registry::{Registered, Run};
use crate::core::slot_use::{SlotUse, request_bytes};
use crate::dispatch::Engine;
use crate::dispatch::mesh::message::OperationId;
use crate::dispatch::txn::block::{Block, Workplace};
use crate::dispatch::txn::operations::Caller;
use crate::exchange::ConnectionId;
use crate::exchange::durability::Undurable;
use kvshard::command::Channels;
use kvshard::effects::Hidden;
use kvshard::{Args, Flags, Reply};
use std::sync::Arc;

impl Engine {
    /// Runs a node command for a connection. False: it must be retried later.
    pub(super) fn run_node_command(&mut self, index: ConnectionId, command: &'static Registered, args: Args<'_>) -> bool {
        let subscribes = command.flags().has(Flags::SUBSCRIBED) && command.spec.channels != Channels::None;
        if subscribes && self.core.moves_before(Affinity::Subscription, index) {
            return false;
        }
        let mut bytes = std::mem::take(&mut self.requests.reply);
        bytes.clear();
        let (session, is_shown) =
            (self.core.connections[index].client.session, self.core.connections[index].client.shows_reply());
        let reply_max = session.output_max(&self.core.config.client_output_buffer_limit);
        let mut reply = Reply::bounded(&mut bytes, session.resp3, reply_max);
        let action = self.call(index, command, args, None, &mut reply);
        let overflowed = reply.is_dropped() && is_shown;
        let nanos = self.lap();
        if matches!(action, Action::NotYet) {
            let connection = &mut self.core.connections[index];
            if !matches!(connection.stall, Stall::Moving(_)) {
                self.stalled.add(index, connection, WaitsFor::Room);
            }
            self.requests.reply = bytes;
            return false;
        }
        match action {
            // Counted when the other cores have answered.
            Action::Gather(_) | Action::HoldKeys | Action::HoldAll => {}
            Action::Block { .. } => self.core.counters.called(command.index, nanos, Ending::Waits),
            _ => self.count_node_command(Some(index), command, args, nanos, &bytes),
        }
        if command.flags().has(Flags::RUNS_QUEUE) && self.special.monitored {
            self.feed_monitors(index, command, args);
        }
        if self.core.connections.get(index).is_some() {
            if !matches!(action, Action::Deferred) {
                self.append_reply(index, &bytes);
            }
            self.act(index, action, Measured { command, args, nanos }, &bytes);
        }
        if overflowed && self.core.connections.get(index).is_some() {
            self.close_for_output(index);
        }
        self.requests.reply = bytes;
        true
    }

    /// Calls a node command's handler for connection `index`; an error replaces the reply. `block`: the block that contains the
    /// command, if any.
    pub fn call(
        &mut self,
        index: ConnectionId,
        command: &'static Registered,
        args: Args<'_>,
        mut block: Option<&mut Block>,
        reply: &mut Reply<'_>,
    ) -> Action {
        let Run::Node(node_command) = command.run else { unreachable!("a command with the node's route runs on the node") };
        self.core.block_until = block.as_ref().and_then(|block| block.undurable.as_ref()).map(Undurable::until);
        if let Some(block) = block.as_deref_mut() {
            self.reveal_block(command, block);
        }
        self.core.block_micros = block.as_ref().and_then(|block| block.told_micros);
        let (in_exec, effects) = (block.is_some(), block.as_deref_mut().and_then(Block::open_effects));
        let mut call = Call { core: &mut self.core, connection: index, args, command, in_exec, effects };
        reply.version = call.core.config.redis_version;
        let result = (node_command.run)(&mut call, reply);
        call.core.block_until = None;
        if !route::is_harmless(command) {
            self.after_job();
        }
        let action = result.unwrap_or_else(|error| {
            reply.out.clear();
            reply.error(&error);
            Action::Done
        });
        if let Some(block) = block {
            block.told_micros = self.core.block_micros;
            block.is_deferred |= matches!(action, Action::Deferred | Action::Gather(Gather { is_deferred: true, .. }));
        }
        action
    }

    /// Lets a node command in a block see, or come behind, what the block has done so far.
    fn reveal_block(&mut self, command: &Registered, block: &mut Block) {
        if command.flags().has(Flags::PUBSUB) {
            let events = block.take_events(&mut self.core.shard);
            self.publish_all(events, self.core.block_until.clone());
        }
        if command.flags().has(Flags::SHOWS_KEYSPACE) {
            match &block.place {
                Workplace::Own | Workplace::Scratch(_) => {}
                Workplace::Taken(shard) => self.core.shard_lent(shard),
                Workplace::Shards(shards) => {
                    let facts: Vec<_> = shards.iter().map(|shard| KeyspaceFacts::of(shard)).collect();
                    self.on_all_cores(Arc::new(move |core| {
                        core.lent_facts = facts[core.id].clone();
                        Box::new(())
                    }));
                }
            }
        }
    }

    /// Records the statistics of a finished node command. `index`: its connection, if still open.
    pub(super) fn count_node_command(
        &mut self,
        index: Option<ConnectionId>,
        command: &'static Registered,
        args: Args<'_>,
        nanos: u64,
        reply: &[u8],
    ) {
        let ending = Ending::of_reply(reply);
        let client = index.and_then(|index| self.core.connections.get(index)).map(|connection| &connection.client);
        // The client that runs node commands for scripts has no socket either, but has the session of the script's client.
        let is_for_script = client.is_some_and(|client| client.special.has(Special::LOADER));
        if let Some(index) = index.filter(|_| client.is_some_and(|client| client.session.is_loader)) {
            if ending == Ending::Failed {
                // For example a failed SELECT: the commands that follow would go to the wrong database.
                self.node_command_failed(index, command, reply);
            }
            return;
        }
        self.core.counters.called(command.index, nanos, ending);
        self.core.counters.replied(reply);
        if !is_for_script && self.core.is_notable(nanos, reply.len().max(args.extent())) {
            let used = SlotUse { nanos, bytes_in: request_bytes(args), bytes_out: reply.len() as u64 };
            self.count_use(command, args, None, &used);
            self.log_slow(command, args, &used, index);
        }
    }

    /// Carries out a handler's action. `reply`: what the handler has written.
    fn act(&mut self, index: ConnectionId, action: Action, measured: Measured<'_>, reply: &[u8]) {
        match action {
            // Only a command that is run in an operation moves keys.
            Action::Done | Action::NotYet | Action::Move(_) => {}
            Action::HoldKeys => {
                let caller = self.wait_for_operation(index);
                self.begin_on_keys(caller, measured.command, measured.args.to_buf());
            }
            Action::HoldAll => {
                let caller = self.wait_for_operation(index);
                self.begin_on_all(caller, measured.command, measured.args);
            }
            Action::Gather(gather) => self.gather(index, gather, measured, None),
            Action::Await => {
                self.core.connections[index].stall = Stall::Operation;
                // The core that has to act on the request may be asleep.
                self.mesh.ring_all();
            }
            Action::Block { timeout_ms, claimed, mark, needs_log } => {
                self.block_elsewhere(index, timeout_ms, claimed, needs_log);
                mark.into_iter().for_each(|mark| self.mark_logs(mark));
            }
            Action::Reload(then) => {
                self.core.connections[index].stall = Stall::Operation;
                self.begin_reload(then);
            }
            Action::Deferred => self.answer_when_in_force(self.caller(index), reply.to_vec()),
            Action::Unwatch => self.unwatch(index),
            Action::Close => self.core.close(index, true),
            Action::Leave(request) => {
                let connection = &mut self.core.connections[index];
                (connection.link.closing, connection.link.leaving) = (true, Some(request));
                self.core.io.push(Io::CancelReceive, index);
                self.core.io.push(Io::Close, index);
            }
        }
    }

    /// Runs a node command within a block and appends its reply to the block's output. False: the block must wait for other cores
    /// first.
    pub fn run_node_in_block(
        &mut self,
        caller: Caller,
        block: &mut Block,
        command: &'static Registered,
        args: Args<'_>,
        parent: Option<OperationId>,
    ) -> bool {
        let alive = self.core.connections.get(caller.index).filter(|connection| connection.generation == caller.generation);
        let Some(connection) = alive else { return true };
        let mut bytes = Vec::new();
        let most = connection.client.session.output_max(&self.core.config.client_output_buffer_limit);
        let mut reply = Reply::bounded(&mut bytes, connection.client.session.resp3, most.saturating_sub(block.out.len()));
        let action = match self.call(caller.index, command, args, Some(block), &mut reply) {
            Action::Move(keys) if parent.is_some() => self.take_keys(block, *keys, caller.session, Hidden::default(), &mut reply),
            action => action,
        };
        let overflowed = reply.is_dropped();
        let nanos = self.lap();
        if !matches!((&action, parent), (Action::Gather(_), Some(_))) {
            self.count_node_command(Some(caller.index), command, args, nanos, &bytes);
        }
        if keys::is_about_node(command) && !bytes.starts_with(b"-") {
            // The command is logged and replicated verbatim, also if its reply was dropped.
            block.log.iter_mut().for_each(|log| log.push(caller.session.db as usize, args));
            self.core.count_dirty(1);
            #[cfg(test)]
            if !caller.session.is_loader {
                crate::core::witness::tell(crate::core::witness::Event::Libraries { session: caller.session, args });
            }
        }
        block.out.extend_from_slice(&bytes);
        if overflowed && self.is_alive(caller) && self.core.connections[caller.index].client.shows_reply() {
            self.close_for_output(caller.index);
        }
        match (action, parent) {
            (Action::Gather(gather), Some(parent)) => {
                self.gather(caller.index, gather, Measured { command, args, nanos }, Some(parent));
                false
            }
            (Action::Close, _) => {
                self.core.close(caller.index, true);
                true
            }
            _ => true,
        }
    }
}
