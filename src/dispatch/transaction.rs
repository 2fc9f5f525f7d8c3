//! EXEC, and node commands wherever they run.

use super::Engine;
use super::gate;
use super::gather::Measured;
use super::lending::program::{Block, Workplace};
use super::mesh::{OperationId, Request};
use super::operations::Caller;
use super::route;
use super::stalled::WaitsFor;
use crate::acl::{Context, Denied, Entry};
use crate::core::client::{Special, Transaction};
use crate::core::command::{Action, Call, Gather};
use crate::core::connection::{Connection, Stall};
use crate::core::counters::Ending;
use crate::core::registry::{Registered, Run};
use crate::core::slot_use::{SlotUse, request_bytes};
use crate::exchange::durability::Undurable;
use kvshard::command::ArgsBuf;
use kvshard::effects::Hidden;
use kvshard::keyspace::ClientId;
use kvshard::{Args, Effects, Error, Flags, Reply};

impl Engine {
    /// Runs a node command for a connection. False: it must be retried later.
    pub(super) fn run_node_command(&mut self, index: usize, command: &'static Registered, args: Args<'_>) -> bool {
        let mut bytes = std::mem::take(&mut self.reply);
        bytes.clear();
        let (session, is_shown) =
            (self.core.connections[index].client.session, self.core.connections[index].client.shows_reply());
        let reply_max = session.output_max(&self.core.config.client_output_buffer_limit);
        let mut reply = Reply::bounded(&mut bytes, session.resp3, reply_max);
        let action = self.call(index, command, args, None, &mut reply);
        let overflowed = reply.is_dropped() && is_shown;
        let began = std::mem::replace(&mut self.last_stamp, self.clock.nanos());
        let nanos = self.last_stamp - began;
        if matches!(action, Action::NotYet) {
            self.stalled.add(index, &mut self.core.connections[index], WaitsFor::Room);
            self.reply = bytes;
            return false;
        }
        match action {
            // Counted when the other cores have answered.
            Action::Gather(_) | Action::HoldKeys | Action::HoldAll => {}
            Action::Block { .. } => self.core.counters.called(command.index, nanos, Ending::Waits),
            _ => self.count_node_command(Some(index), command, args, nanos, &bytes),
        }
        if command.flags().has(Flags::RUNS_QUEUE) && self.special.monitored && !matches!(action, Action::Exec) {
            self.feed_monitors(index, command, args);
        }
        if self.core.connections.contains(index) {
            if !matches!(action, Action::Deferred) {
                self.append_reply(index, &bytes);
            }
            self.act(index, action, Measured { command, args, nanos }, &bytes);
        }
        if overflowed && self.core.connections.contains(index) {
            self.close_for_output(index);
        }
        self.reply = bytes;
        true
    }

    /// Calls a node command's handler for connection `index`; an error replaces the reply. `block`: the block that contains the
    /// command, if any.
    pub(super) fn call(
        &mut self,
        index: usize,
        command: &'static Registered,
        args: Args<'_>,
        mut block: Option<&mut Block>,
        reply: &mut Reply<'_>,
    ) -> Action {
        let Run::Node(node_command) = command.run else { unreachable!("a command with the node's route runs on the node") };
        self.core.block_until = block.as_ref().and_then(|block| block.undurable.as_ref()).map(Undurable::until);
        let (in_exec, effects) = (block.is_some(), block.as_deref_mut().and_then(Block::open_effects));
        let mut call = Call { core: &mut self.core, connection: index, args, command, in_exec, effects };
        let result = (node_command.run)(&mut call, reply);
        call.core.block_until = None;
        self.after_job();
        let action = result.unwrap_or_else(|error| {
            reply.out.clear();
            reply.error(&error);
            Action::Done
        });
        if let Some(block) = block {
            block.is_deferred |= matches!(action, Action::Deferred | Action::Gather(Gather { is_deferred: true, .. }));
        }
        action
    }

    /// Records the statistics of a finished node command. `index`: its connection, if still open.
    pub(super) fn count_node_command(
        &mut self,
        index: Option<usize>,
        command: &'static Registered,
        args: Args<'_>,
        nanos: u64,
        reply: &[u8],
    ) {
        let ending = Ending::of_reply(reply);
        let loads =
            |index: &usize| self.core.connections.get(*index).is_some_and(|c: &Connection| c.client.special.has(Special::LOADER));
        if let Some(index) = index.filter(loads) {
            if ending == Ending::Failed {
                // For example a failed SELECT: the commands that follow would go to the wrong database.
                self.node_command_failed(index, command);
            }
            return;
        }
        self.core.counters.called(command.index, nanos, ending);
        self.core.counters.replied(reply);
        if self.core.is_notable(nanos, reply.len().max(args.extent())) {
            let used = SlotUse { nanos, bytes_in: request_bytes(args), bytes_out: reply.len() as u64 };
            self.count_use(command, args, None, &used);
            self.log_slow(command, args, &used, index);
        }
    }

    /// Carries out a handler's action. `reply`: what the handler has written.
    fn act(&mut self, index: usize, action: Action, measured: Measured<'_>, reply: &[u8]) {
        match action {
            // Only a command that is run in an operation moves keys.
            Action::Done | Action::NotYet | Action::Move(_) => {}
            Action::HoldKeys => {
                self.core.connections[index].stall = Stall::Operation;
                self.begin_on_keys(self.caller(index), measured.command, measured.args.to_buf());
            }
            Action::HoldAll => self.begin_spanning(index, measured.command, measured.args, true),
            Action::Gather(gather) => self.gather(index, gather, measured, None),
            Action::Await => {
                self.core.connections[index].stall = Stall::Operation;
                // The core that has to act on the request may be asleep.
                self.mesh.ring_all();
            }
            Action::Block { timeout_ms, claimed, mark } => {
                self.block_elsewhere(index, timeout_ms, claimed);
                mark.into_iter().for_each(|mark| self.mark_logs(mark));
            }
            Action::Reload(then) => {
                self.core.connections[index].stall = Stall::Operation;
                self.begin_reload(then);
            }
            Action::Deferred => self.answer_when_in_force(self.caller(index), reply.to_vec()),
            Action::Exec => self.exec(index, measured.command, measured.args),
            Action::Unwatch => self.unwatch(index),
            Action::Close => self.core.close(index, true),
            Action::Leave(request) => {
                let connection = &mut self.core.connections[index];
                (connection.link.closing, connection.link.leaving) = (true, Some(request));
                self.core.to_hush.push(index);
                self.core.to_close.push(index);
            }
        }
    }

    /// Runs a node command within a block and appends its reply to the block's output. False: the block must wait for other cores
    /// first.
    pub(super) fn run_node_in_block(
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
        let began = self.clock.nanos();
        let action = match self.call(caller.index, command, args, Some(block), &mut reply) {
            Action::Move(keys) if parent.is_some() => self.take_keys(block, *keys, caller.session, Hidden::default(), &mut reply),
            action => action,
        };
        let overflowed = reply.is_dropped();
        let nanos = self.clock.nanos() - began;
        if !matches!((&action, parent), (Action::Gather(_), Some(_))) {
            self.count_node_command(Some(caller.index), command, args, nanos, &bytes);
        }
        if route::is_about_node(command) && !bytes.starts_with(b"-") {
            // The command is logged and replicated verbatim, also if its reply was dropped.
            block.log.iter_mut().for_each(|log| log.push(0, caller.session.db as usize, args));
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

    /// Removes the connection's watches on every shard.
    pub(super) fn unwatch(&mut self, index: usize) {
        let connection = &mut self.core.connections[index];
        let client = connection.client.id();
        let Some(transaction) = &mut connection.client.transaction else { return };
        let watched = std::mem::take(&mut transaction.watched);
        if !transaction.open {
            connection.client.transaction = None;
        }
        self.forget_watched(client, &watched);
    }

    pub(super) fn forget_watched(&mut self, client: ClientId, watched: &[(usize, Box<[u8]>)]) {
        #[cfg(test)]
        crate::core::witness::tell(crate::core::witness::Event::Unwatched { client });
        let mut shards: Vec<usize> = watched
            .iter()
            .map(|(_, key)| self.core.scratch.hasher.shard_of(kvshard::keyspace::slot::SlotId::of_key(key)))
            .collect();
        shards.sort_unstable();
        shards.dedup();
        shards.into_iter().for_each(|shard| self.unwatch_on(shard, client));
    }

    pub(super) fn unwatch_on(&mut self, shard: usize, client: ClientId) {
        if shard == self.core.id {
            self.with_shard_or_later(move |shard| shard.watch.unwatch(client));
        } else {
            self.mesh.request(shard, Request::Unwatch(client));
        }
    }

    /// Refuses EXEC itself and discards the queued commands.
    pub(super) fn abort_exec(&mut self, index: usize, error: &Error) {
        let connection = &mut self.core.connections[index];
        let transaction = connection.client.transaction.take().map_or_else(Transaction::default, |transaction| *transaction);
        connection.client.special.set(Special::TRANSACTION, false);
        let client = connection.client.id();
        self.forget_watched(client, &transaction.watched);
        let error = gate::exec_abort(error);
        self.reply_with(index, |reply| reply.error(&error));
    }

    /// Runs the queued commands as one. `command` and `args` are EXEC itself.
    fn exec(&mut self, index: usize, command: &'static Registered, args: Args<'_>) {
        let connection = &mut self.core.connections[index];
        let transaction = connection.client.transaction.take().map_or_else(Transaction::default, |transaction| *transaction);
        connection.client.special.set(Special::TRANSACTION, false);
        let (db, client) = (connection.client.db(), connection.client.id());
        let Transaction { queue, watched, failed, .. } = transaction;
        if failed {
            self.forget_watched(client, &watched);
            self.core.counters.commands[command.index].failed += 1;
            if self.special.monitored {
                self.feed_monitors(index, command, args);
            }
            let error = Error::Text("EXECABORT Transaction discarded because of previous errors.");
            return self.reply_with(index, |reply| reply.error(&error));
        }
        let unshown = self.special.monitored.then(|| (command, args.to_buf()));
        let commands = || queue.iter().map(|(command, args)| (*command, args.args()));
        let asks = commands().any(|(command, _)| !matches!(command.run, Run::Shard(_)));
        // A script may use any key, and the commands before it cannot be taken back.
        let needs_all = commands().any(|(command, args)| command.is_script() || route::is_about_all(command, args));
        let needs = if needs_all { self.whole_shards() } else { self.needs_of(commands(), db, &watched) };
        let local = needs.iter().all(|(shard, _)| *shard == self.core.id);
        let check_watch = (!watched.is_empty()).then_some(client);
        if local && !asks && self.run_exec_here(index, &queue, check_watch, &unshown) {
            return;
        }
        let flushes = needs_all && queue.iter().any(|(command, args)| self.flushes(command, args.args()));
        let mut block = Block::new(queue, true);
        (block.unshown, block.flushes) = (unshown, flushes);
        if block.commands.is_empty() {
            Reply::new(&mut block.out, false).array(0);
        }
        if flushes {
            self.core.connections[index].stall = Stall::Operation;
            return self.begin_block_on_all(self.caller(index), block, check_watch);
        }
        self.begin(index, needs, block, check_watch);
    }

    /// Checks a queued command just before it runs: the user or its rules may have changed since, even within the transaction.
    /// True: it may not run, and its error was appended to `out`.
    pub(super) fn is_denied_in_exec(
        &mut self,
        caller: Caller,
        (command, args): &(&'static Registered, ArgsBuf),
        out: &mut Vec<u8>,
    ) -> bool {
        let client = self.is_alive(caller).then(|| &self.core.connections[caller.index].client);
        let restricted = client.filter(|client| client.special.has(Special::RESTRICTED));
        let Some(Err(denied)) = restricted.map(|client| command.is_allowed(&client.user, args.args())) else { return false };
        self.log_denied(caller.index, command, args.args(), denied, Context::Multi);
        let start = out.len();
        Reply::new(out, false).error(&denied.error_in_exec());
        self.core.counters.error_reply(&out[start..]);
        true
    }

    /// Records a denied command in ACL LOG. `context`: where the command was issued.
    #[cold]
    pub(super) fn log_denied(&mut self, index: usize, command: &Registered, args: Args<'_>, denied: Denied, context: Context) {
        let object = match denied {
            Denied::Command => command.spec.name.as_bytes(),
            Denied::Key(at) | Denied::Channel(at) => args.at(at),
        };
        let (user, line) = (&self.core.connections[index].client.user, self.shown(index).into_bytes());
        let entry = Entry::new(denied.into(), context, object, &user.name, self.core.now, line);
        self.core.node.acl_log().add(entry, self.core.config.acllog_max_len as usize);
    }

    /// Fast path for a transaction on this core's shard alone: no ticket, no lock. False if the shard or any of its keys is lent
    /// out, or work is parked on it.
    fn run_exec_here(
        &mut self,
        index: usize,
        queue: &[(&'static Registered, ArgsBuf)],
        check_watch: Option<ClientId>,
        unshown: &Option<(&'static Registered, ArgsBuf)>,
    ) -> bool {
        queue.iter().for_each(|(command, args)| self.lock_unsaved(command, args.args()));
        if !self.locks.is_quiet() {
            return false;
        }
        let Some(shard) = &mut self.core.shard else { return false };
        let broken = check_watch.is_some_and(|client| shard.watch_is_broken(client, self.core.now));
        if let Some(client) = check_watch {
            #[cfg(test)]
            crate::core::witness::tell(crate::core::witness::Event::Exec { client, broken, now: self.core.now });
            shard.watch.unwatch(client);
        }
        let mut block = Block::new(queue.to_vec(), true);
        block.unshown.clone_from(unshown);
        block.place = Workplace::Own;
        if broken {
            block.break_off(self.core.connections[index].client.session.resp3);
        } else if queue.is_empty() {
            Reply::new(&mut block.out, false).array(0);
        }
        let mut caller = self.caller(index);
        self.group_effects(Effects::begin);
        let ended = self.run_block(&mut caller, &mut block, None);
        debug_assert!(ended, "a block without node commands runs through");
        self.group_effects(Effects::end);
        self.append_reply(index, &block.out);
        if self.core.shard.as_ref().is_some_and(|shard| shard.has_events()) {
            self.publish_events();
        }
        self.serve_left();
        true
    }

    /// Begins or ends the effect group of a block that runs on this core's own shard.
    fn group_effects(&mut self, mark: fn(&mut Effects)) {
        if let Some(shard) = &mut self.core.shard {
            mark(&mut shard.effects);
        }
    }
}
