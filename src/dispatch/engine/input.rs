//! From received bytes to admitted commands.
//!
//! Commands for this core's shard run at once and write their replies straight into the connection's output; others are collected
//! into a [round](crate::dispatch::mesh::round).

use super::pipeline::{PIPELINE_MAX, ParsedCommand, Pipeline, Rest};
use crate::acl::{Context, UserId};
use crate::core::audit::Answered;
use crate::core::client::Special;
use crate::core::client_budget;
use crate::core::connection::{Connection, Stall};
use crate::core::io_queue::Io;
use crate::core::registry::Registered;
use crate::core::replay_error;
use crate::core::stalled::WaitsFor;
use crate::core::view::conditions::Conditions;
use crate::dispatch::admission::gate::{self, Verdict};
use crate::dispatch::admission::slots;
use crate::dispatch::clients::{self, limits};
use crate::dispatch::host::Host;
use crate::dispatch::keys::{self, KeyHint};
use crate::dispatch::mesh::slice::TURN_NANOS_MAX;
use crate::dispatch::upkeep::evict::Evictor;
use crate::dispatch::upkeep::{evict, spill};
use crate::dispatch::{Engine, publish};
use crate::exchange::ConnectionId;
use crate::exchange::replication::NO_MAJORITY;
use crate::exchange::search::PEER;
use bytes::Bytes;
use kvcluster::slot_map::{NOT_YET, is_ask};
use kvheap::Account;
use kvprotocol::ProtocolError;
use kvreplication::majority::service::Service;
use kvshard::command::KeyUse;
use kvshard::{Args, Change, Error, Flags};

/// Bytes of output that one connection's commands may produce in a row. Then, or after [`TURN_NANOS_MAX`], their replies are sent
/// and other connections get their turn.
pub(super) const TURN_OUTPUT_MAX: usize = 256 << 10;

impl Engine {
    /// See [`Pipeline::prefetch_reads`](super::pipeline::Pipeline::prefetch_reads).
    pub(crate) fn prefetch_reads<'a>(&mut self, reads: impl Iterator<Item = (ConnectionId, &'a [u8])>) {
        self.pipeline.prefetch_reads(&self.host.core.view, &self.host.core.store, &self.host.core.connections, reads);
    }

    /// Handles bytes received on a connection.
    pub(super) fn receive(&mut self, index: ConnectionId, bytes: &[u8]) {
        self.balancer.gather(&self.host.core.view, &mut self.host.core.connections, index);
        self.hold_back(index);
        let connection = &mut self.host.core.connections[index];
        self.balancer.note_input(&self.host.core.view, index, connection);
        connection.link.note_interaction(self.host.core.view.steady());
        connection.link.input.count_received(bytes.len());
        self.host.core.counters.net_input_bytes += bytes.len() as u64;
        self.host.core.counters.reads_processed += 1;
        if connection.link.closing.has_begun() {
            return;
        }
        if connection.link.output.capacity() == 0 {
            connection.link.output.set_buffer(self.host.core.spare_output.take());
        }
        if connection.link.input.pending() == 0 && connection.stall == Stall::None {
            connection.link.input.begin_read(bytes.len());
            let used = self.consume(index, bytes, None);
            let Some(connection) = self.host.core.connections.get_mut(index) else { return };
            connection.link.input.end_read(&bytes[used..]);
            if used < bytes.len() {
                limits::expect_argument(
                    &self.host.core.view,
                    &mut self.host.core.connections,
                    index,
                    std::mem::take(&mut self.pipeline.missing),
                );
            }
        } else {
            connection.link.input.append(bytes);
            self.input_has_grown(index);
        }
    }

    /// Stalls a connection whose input must not be read now.
    #[inline]
    fn hold_back(&mut self, index: ConnectionId) {
        let core = &mut self.host.core;
        client_budget::pace(&mut core.connections, index);
        if core.view.conditions().is_draining
            && core.connections.get(index).is_some_and(|connection| connection.stall == Stall::None)
        {
            core.connections.stall(index, WaitsFor::DrainEnd);
        }
    }

    /// Handles `len` bytes that were received straight into a connection's input buffer.
    pub(crate) fn receive_in_place(&mut self, index: ConnectionId, len: usize) {
        let core = &mut self.host.core;
        core.connections[index].link.input.count_received(len);
        core.counters.net_input_bytes += len as u64;
        self.input_has_grown(index);
    }

    fn input_has_grown(&mut self, index: ConnectionId) {
        if !limits::limit_client(&self.host.core.view, &mut self.host.core.connections, &mut self.host.core.counters, index) {
            limits::limit_input(&self.host.core.view, &mut self.host.core.connections, &mut self.host.core.counters, index);
            self.continue_input(index);
        }
    }

    /// Processes a connection's buffered input.
    pub(super) fn continue_input(&mut self, index: ConnectionId) {
        self.hold_back(index);
        let Some(connection) = self.host.core.connections.get(index) else { return };
        if connection.stall != Stall::None {
            return;
        }
        self.host.core.caches.tell_held(&self.host.core.view, &mut self.host.core.connections, index);
        let connection = &mut self.host.core.connections[index];
        if connection.link.has_tail() && connection.link.output.awaits_replies() {
            return self.host.core.connections.stall(index, WaitsFor::Replies);
        }
        let Connection { link, client, .. } = connection;
        link.pass_tail(|_args| {
            client.command_count -= 1;
            #[cfg(test)]
            crate::core::trace::tell(crate::core::trace::Event::Discarded { client: client.id(), args: _args });
        });
        if connection.link.closing.has_begun() || connection.link.input.pending() == 0 {
            if connection.link.closing.has_begun() {
                self.host.core.connections.io.push(Io::Close, index);
            } else if connection.link.input.has_ended() {
                self.host.core.connections.close(index, true);
            }
            return;
        }
        let is_long = connection.link.input.finish_long();
        let (mut query, start) = connection.link.input.take();
        let used =
            if is_long { self.consume_long(index, &mut query) } else { start + self.consume(index, &query[start..], None) };
        let Some(connection) = self.host.core.connections.get_mut(index) else { return };

        let has_run_all = connection.stall == Stall::None && !self.pipeline.was_interrupted;
        let is_over = connection.link.input.has_ended() && has_run_all && !connection.link.closing.has_begun();
        // Nothing can have been added meanwhile: input comes through `receive` only.
        connection.link.input.put_back(query, used);
        if !connection.link.input.is_receiving() {
            self.host.core.connections.io.push(Io::Receive, index);
        }
        limits::expect_argument(
            &self.host.core.view,
            &mut self.host.core.connections,
            index,
            std::mem::take(&mut self.pipeline.missing),
        );
        if is_over {
            self.host.core.connections.close(index, true);
        }
    }

    /// Runs the commands in a buffer that was made for a long argument. The commands may keep that buffer instead of copying from
    /// it. Returns how many bytes of `query` are consumed.
    fn consume_long(&mut self, index: ConnectionId, query: &mut Vec<u8>) -> usize {
        let buffer = kvshard::value::shareable(std::mem::take(query));
        let used = self.consume(index, &buffer, Some(&buffer));
        // An incomplete request may be long, and must not be copied again and again.
        *query = if used == 0 { Account::Clients.adopt(buffer.into()) } else { buffer[used..].to_vec() };
        0
    }

    /// Handles the end of a connection's input. The commands received so far still run and are answered, unless the client is
    /// blocked or paused.
    pub(super) fn end_input(&mut self, index: ConnectionId) {
        let connection = &mut self.host.core.connections[index];
        connection.link.input.end();
        match connection.stall {
            Stall::Blocked | Stall::Paused => {
                self.blocked.abandon_wait(&self.host.core.view, &mut self.host.core.connections, &mut self.host.mesh, index)
            }
            // There may be more to run when the stall ends, or in this very turn.
            _ => self.continue_input(index),
        }
        self.settle();
    }

    /// Runs the commands at the beginning of `input`. Returns the number of bytes consumed. `owner`: see [`Args::owner`].
    fn consume(&mut self, index: ConnectionId, input: &[u8], owner: Option<&Bytes>) -> usize {
        let mut used = 0;
        let mut pipeline = std::mem::take(&mut self.pipeline);
        // A command answered before the client sent this input may have changed the slot map, even within this turn.
        self.host.core.view.follow_slots(&mut self.host.core.profiler);
        let mut turn_ends = None;
        pipeline.was_interrupted = false;
        while used < input.len() {
            let (parsed_to, rest) = pipeline.parse(&self.host.core.view, &mut self.host.core.connections, index, input, used);
            pipeline.fetch_ahead(&self.host.core.view, &self.host.core.store, &self.host.core.connections, index, input);
            self.host.core.view.time.begin_commands();
            let turn_ends = *turn_ends.get_or_insert(self.host.core.view.time.last_stamp() + TURN_NANOS_MAX);
            let Some(started) = self.start_parsed(index, &mut pipeline, input, owner, turn_ends) else {
                pipeline.tail_from = None;
                self.pipeline = pipeline;
                return input.len();
            };
            self.balancer.note_commands(started);
            self.switcher
                .note_commands(&self.host.core.view, pipeline.commands[..started].iter().filter_map(|parsed| parsed.command));
            used = pipeline.commands[..started].last().map_or(used, |parsed| parsed.end);
            let goes_on = started == pipeline.commands.len() && matches!(rest, Rest::Nothing) && parsed_to < input.len();
            let connection = &mut self.host.core.connections[index];
            if let Some(from) = pipeline.tail_from.take_if(|_| !goes_on || connection.stall != Stall::None) {
                connection.link.end_tail(used - from);
                used = from;
                if connection.stall == Stall::None {
                    self.host.core.connections.stall(index, WaitsFor::Replies);
                }
            }
            let stall = self.host.core.connections[index].stall;
            pipeline.was_interrupted = stall != Stall::None;
            pipeline.scripts_ahead = if pipeline.was_interrupted { 0 } else { (pipeline.scripts_ahead + 1).min(PIPELINE_MAX) };
            if pipeline.was_interrupted {
                self.host.core.connections[index].link.input.parser.reset();
                if used < input.len() && matches!(stall, Stall::Pending | Stall::AwaitingBlock(_)) {
                    self.host.core.connections.bind(&self.host.core.view, index);
                }
                break;
            }
            used = parsed_to;
            match rest {
                Rest::Nothing => {}
                Rest::Partial(need) => {
                    pipeline.missing = if need > input.len() - used { need } else { 0 };
                    break;
                }
                Rest::Error(error) => {
                    self.protocol_error(index, error);
                    used = input.len();
                    break;
                }
            }
        }
        self.pipeline = pipeline;
        used
    }

    /// Starts the parsed commands until the connection stalls, or its tail ends. Returns the number of started commands; `None`:
    /// the connection is closing or gone.
    #[inline(always)]
    fn start_parsed(
        &mut self,
        index: ConnectionId,
        pipeline: &mut Pipeline,
        input: &[u8],
        owner: Option<&Bytes>,
        turn_ends: u64,
    ) -> Option<usize> {
        let mut started = 0;
        let mut is_open = true;
        // The connection's user, and the index of the first command that counts for that user.
        let mut user = self.host.core.connections[index].client.session.user;
        let mut own_from = 0;
        while let Some(&parsed) = pipeline.commands.get(started) {
            let first = started;
            self.host.core.counters.charge(user);
            let run = if owner.is_none() { self.start_run(index, pipeline, started, input, turn_ends) } else { 0 };
            started += run;
            if self.host.core.connections[index].link.has_tail() {
                pipeline.tail_from.get_or_insert(parsed.start);
                if run == 0 {
                    break;
                }
            } else if run == 0 {
                let args = parsed.args(input, &pipeline.inline_text, &pipeline.ranges).within(owner);
                self.is_last_input = parsed.end == input.len();
                let is_done = match slots::is_plainly_here(&self.host.core.view, &self.host.core.connections, index, parsed.key) {
                    true => self.command(index, parsed.command, args, parsed.key, &mut pipeline.uses),
                    false => self.command_in_cluster(index, parsed.command, args, parsed.key, &mut pipeline.uses),
                };
                started += usize::from(is_done);
            }
            self.settle();
            self.post_if_worthwhile();
            let Some(Connection { link, client, .. }) = self.host.core.connections.get(index) else {
                is_open = false;
                break;
            };
            let new_bytes = link.output.new_bytes();
            if client.session.user != user {
                let former = std::mem::replace(&mut user, client.session.user);
                self.end_input_of(former, &pipeline.commands[own_from..first]);
                own_from = first;
            }
            if new_bytes > TURN_OUTPUT_MAX || self.host.core.view.time.last_stamp() > turn_ends {
                self.end_client_turn(index);
            }
            let connection = &self.host.core.connections[index];
            is_open = !connection.link.closing.has_begun();
            if !is_open || connection.stall != Stall::None {
                break;
            }
        }
        self.end_input_of(user, &pipeline.commands[own_from..started]);
        is_open.then_some(started)
    }

    /// Counts the bytes of consecutive commands for their user, and the growth of the data.
    #[inline(always)]
    fn end_input_of(&mut self, user: UserId, commands: &[ParsedCommand]) {
        self.host.end_charging();
        if let [first, ..] = commands {
            self.host.core.counters.users.of(user).bytes_in += (commands[commands.len() - 1].end - first.start) as u64;
        }
    }

    /// Stalls a client that has used its share of time or output until the next turn, so that other clients get to run.
    #[cold]
    fn end_client_turn(&mut self, index: ConnectionId) {
        let core = &mut self.host.core;
        client_budget::limit_replies(&core.view, &mut core.connections, &mut core.counters, index);
        let connection = &core.connections[index];
        if connection.stall == Stall::None
            && !connection.link.closing.has_begun()
            && !connection.client.special.has(Special::LOADER)
        {
            core.connections.stall(index, WaitsFor::NextTurn);
        }
    }

    /// As [`Engine::command`], in a cluster: the command may belong to another node, or follow ASKING.
    fn command_in_cluster(
        &mut self,
        index: ConnectionId,
        found: Option<&'static Registered>,
        args: Args<'_>,
        key: Option<KeyHint>,
        uses: &mut Vec<KeyUse>,
    ) -> bool {
        let asks = self.host.core.connections[index].client.special.has(Special::ASKS);
        if asks {
            self.host.core.connections[index].client.begin_asked();
        }
        let is_judged = |command: &&'static Registered| {
            slots::may_be_elsewhere(&self.host.core.view, command, key)
                && !slots::is_import(&self.host.core.view, command, key)
                && gate::check_form(command, args).is_ok()
        };
        let refused = found.filter(is_judged).and_then(|command| Some((command, self.redirection(index, command, args)?)));
        let started = match refused {
            None => self.command(index, found, args, key, uses),
            Some((_, NOT_YET)) => {
                self.host.core.connections.stall(index, WaitsFor::Retry);
                false
            }
            Some((command, error)) if self.host.core.view.conditions().service != Service::Async && is_ask(&error) => {
                self.ask_when_committed(index, command, &error)
            }
            Some((command, error)) => {
                self.redirect(index, command, &error);
                true
            }
        };
        if let Some(connection) = self.host.core.connections.get_mut(index).filter(|_| asks) {
            connection.client.end_asked(started);
        }
        started
    }

    #[cold]
    fn ask_when_committed(&mut self, index: ConnectionId, command: &'static Registered, ask: &Error) -> bool {
        match self.host.core.view.conditions().service {
            Service::Waiting => {
                self.host.core.connections.stall(index, WaitsFor::Retry);
                return false;
            }
            Service::Refusing => self.redirect(index, command, &Error::Text(NO_MAJORITY)),
            Service::Async | Service::Slotless | Service::Open(_) => {
                self.host.core.connections.admit_to_data(&self.host.core.view, index, None);
                self.redirect(index, command, ask);
            }
        }
        true
    }

    /// Admits and starts one command. False: the command was not started, and must be retried later.
    #[inline]
    fn command(
        &mut self,
        index: ConnectionId,
        found: Option<&'static Registered>,
        args: Args<'_>,
        key: Option<KeyHint>,
        uses: &mut Vec<KeyUse>,
    ) -> bool {
        let Some(command) = found.or_else(|| self.find_by_original_name(index, args)) else {
            if gate::is_http(args.at(0)) {
                self.drop_http(index);
            } else {
                self.refuse(index, None, &gate::unknown_command(args, self.host.core.view.config().redis_version));
            }
            return true;
        };
        if let Err(error) = gate::check_form(command, args) {
            // An unknown subcommand is not counted in any command's statistics.
            let is_known = command.subcommands.is_empty() || args.len() < 2;
            self.refuse(index, is_known.then_some(command), &error);
            return true;
        }
        let renamed = self.host.core.view.node().registry.under_own_name(command, args);
        let args = renamed.as_ref().map_or(args, |own| own.args());
        if gate::is_gated(&self.host.core.view, &self.host.core.connections[index])
            && let Some(is_done) = self.stop_at_gate(index, command, args, key)
        {
            return is_done;
        }
        self.start_admitted(index, command, args, key, uses)
    }

    /// The part of [`Engine::command`] behind the gate.
    #[inline(always)]
    fn start_admitted(
        &mut self,
        index: ConnectionId,
        command: &'static Registered,
        args: Args<'_>,
        key: Option<KeyHint>,
        uses: &mut Vec<KeyUse>,
    ) -> bool {
        if command.flags().any(keys::MAY_WRITE | Flags::RUNS_QUEUE) {
            let connection = &mut self.host.core.connections[index];
            let conditions = self.host.core.view.conditions();
            if !conditions.read_only && conditions.disk_error.is_none() && gate::runs_any(connection, command, keys::MAY_WRITE) {
                connection.link.obligations.note_writer();
            }
        }
        let started = self.start(index, command, args, key, uses);
        // Monitors see EXEC after the commands of its transaction.
        if started && self.host.core.view.conditions().monitored && !command.flags().has(Flags::RUNS_QUEUE) {
            publish::feed_monitors(&mut self.host.core, &mut self.host.mesh, index, command, args);
        }
        started
    }

    /// Carries out the gate's verdict. `None`: the command may run. Otherwise returns whether the command is done, as
    /// [`Engine::command`] does.
    #[cold]
    fn stop_at_gate(
        &mut self,
        index: ConnectionId,
        command: &'static Registered,
        args: Args<'_>,
        key: Option<KeyHint>,
    ) -> Option<bool> {
        let core = &mut self.host.core;
        if core.connections[index].client.special.has(Special::SURPLUS)
            && command.spec.name != PEER
            && !clients::admit_surplus(&core.view, &mut core.connections, &mut core.counters, index)
        {
            return Some(true);
        }
        let verdict = self.check_gate(index, command, args, key);
        let core = &mut self.host.core;
        let refusal = match verdict {
            Verdict::Run => {
                if core.view.conditions().is_leased {
                    gate::note_write(&core.view, &mut core.connections, index, command);
                }
                let is_watched = core.view.conditions().service != Service::Async || core.view.config().commits_by_majority();
                if is_watched && gate::runs_on_data(&core.connections[index], command) {
                    let is_named = core.view.config().reads_under_lease()
                        && gate::names_what_it_reads(&core.connections[index], command, args, &mut self.read_keys);
                    if !core.connections.admit_to_data(&core.view, index, is_named.then_some(&self.read_keys)) {
                        return Some(true);
                    }
                }
                let (bound, args) = core.connections[index].client.bind(command, args)?;
                return Some(self.start_admitted(index, bound, args.args(), key, &mut Vec::new()));
            }
            Verdict::Queue => {
                self.queue(index, command, args);
                return Some(true);
            }
            Verdict::Refuse(error) => Ok(error),
            Verdict::Redirect => gate::redirect_to_primary(core.view.node()).ok_or(WaitsFor::Retry),
            Verdict::Deny(denied) => Ok(gate::deny(&core.view, &mut core.connections, index, command, args, denied)),
            Verdict::Pause => Err(if core.view.conditions().is_throttled { WaitsFor::ThrottleEnd } else { WaitsFor::PauseEnd }),
            Verdict::Soon => Err(WaitsFor::Retry),
        };
        match &refusal {
            Ok(error) => self.refuse_at_gate(index, (command, args), error),
            Err(what) => core.connections.stall(index, *what),
        }
        Some(refusal.is_ok())
    }

    #[cold]
    fn redirection(&mut self, index: ConnectionId, command: &'static Registered, args: Args<'_>) -> Option<Error> {
        let Host { core, queue, .. } = &mut self.host;
        let reads_replica = core.connections[index].client.session.reads_replica;
        let script_writes =
            reads_replica && command.is_script() && self.scripts.declares_writes(&core.view, &mut core.store, command, args);
        slots::redirection(core, queue.locks(), index, command, args, script_writes)
    }

    /// Looks up a renamed command by its original name, for commands from a file or the primary's stream.
    #[cold]
    fn find_by_original_name(&self, index: ConnectionId, args: Args<'_>) -> Option<&'static Registered> {
        let is_loader = self.host.core.connections[index].client.special.has(Special::LOADER);
        if is_loader { self.host.core.view.node().registry.find_written(args) } else { None }
    }

    #[cold]
    fn check_gate(&mut self, index: ConnectionId, command: &'static Registered, args: Args<'_>, key: Option<KeyHint>) -> Verdict {
        let core = &mut self.host.core;
        let scripts = &mut self.scripts;
        let special = core.connections[index].client.special;
        if special.has(Special::CACHING) {
            let last = core.connections[index].client.last_command;
            core.caches.pass_caching(&mut core.connections, index, last);
        }
        if !special.has(Special::LOADER) {
            core.refresh_if_refusing();
        }
        let mut verdict = gate::check(&core.connections[index], command, args, core.view.conditions());
        if verdict == Verdict::Pause
            && core.view.conditions().paused == Some(true)
            && scripts.client_only_reads(&core.view, &mut core.store, &core.connections, index, command, args)
        {
            verdict = gate::check(&core.connections[index], command, args, Conditions { paused: None, ..core.view.conditions() });
        }
        if core.view.has_conditions()
            && matches!(verdict, Verdict::Run | Verdict::Queue)
            && let Some(error) =
                scripts.refusal_in_transaction(&core.view, &mut core.store, &core.connections, index, command, args)
        {
            return Verdict::Refuse(error);
        }
        if verdict == Verdict::Run
            && self.host.spiller.holds_writers(&core.view)
            && gate::may_add_data(&core.connections[index], command)
        {
            let refusal = spill::refusal_of_held_writer(&core.view).filter(|_| !special.has(Special::LOADER));
            return refusal.map_or(Verdict::Soon, Verdict::Refuse);
        }
        let needs_memory = match verdict {
            _ if !core.view.conditions().memory_limited => false,
            Verdict::Run => gate::runs_any(&core.connections[index], command, Flags::DENYOOM),
            Verdict::Queue if core.view.config().has(Change::QueuesReadsWithoutMemory) => {
                command.flags().has(Flags::DENYOOM)
                    || (command.is_script() && scripts.needs_memory(&core.view, &mut core.store, command, args))
            }
            // Any command queued for EXEC takes memory.
            Verdict::Queue => true,
            _ => false,
        };
        if !needs_memory {
            // Messages must not outrun the eviction that makes room for them. A message is never refused.
            let may_borrow = verdict == Verdict::Run && command.flags().has(Flags::MAY_REPLICATE) && kvheap::budget::lent() > 0;
            let waits = may_borrow && self.host.evict(Evictor::free_memory_or_wait).is_none();
            return if waits { Verdict::Soon } else { verdict };
        }
        // The core that gets the command in a batch frees memory itself.
        let is_batched = core.connections[index].joined.is_none() && verdict == Verdict::Run;
        if is_batched
            && key.is_some_and(|key| core.view.hasher().shard_of(key.slot) != core.view.id())
            && !evict::has_backlog(core.view.node())
        {
            return verdict;
        }
        match self.host.evict(Evictor::free_memory_or_wait) {
            _ if special.has(Special::LOADER) => verdict,
            None => Verdict::Soon,
            Some(headroom) => evict::refusal_for(self.host.core.view.node(), headroom).map_or(verdict, Verdict::Refuse),
        }
    }

    /// Closes the connection of a client that sends HTTP, and logs a rate-limited warning.
    #[cold]
    fn drop_http(&mut self, index: ConnectionId) {
        let core = &mut self.host.core;
        if core.view.steady() - self.http_warned_ms > gate::HTTP_WARNING_PAUSE_MS {
            crate::observe::log::warning(gate::HTTP_WARNING);
            self.http_warned_ms = core.view.steady();
        }
        core.connections.close(index, false);
    }

    #[cold]
    fn refuse_at_gate(&mut self, index: ConnectionId, (command, args): (&'static Registered, Args<'_>), error: &Error) {
        if command.is_audited {
            let client = &self.host.core.connections[index].client;
            self.host.audit(
                client.session,
                (command, args),
                Context::of(client.in_multi()),
                Answered::of_error(error.text().as_bytes()),
            );
        }
        self.refuse(index, Some(command), error);
    }

    /// Replies an error to a command that was not run.
    #[cold]
    pub(super) fn refuse(&mut self, index: ConnectionId, command: Option<&'static Registered>, error: &Error) {
        let core = &mut self.host.core;
        if let Some(command) = command {
            core.counters.commands[command.index].rejected += 1;
        }
        let session = core.connections[index].client.session;
        core.counters.charge(session.user);
        if session.is_loader {
            replay_error::handle(
                &core.view,
                &mut core.counters,
                session.client,
                command.map_or("<unknown>", |command| command.spec.name),
                error.text().as_bytes(),
            );
        }
        if core.connections[index].client.special.has(Special::CACHING) {
            core.caches.pass_caching(&mut core.connections, index, command);
        }
        if command.is_some_and(|command| command.flags().has(Flags::RUNS_QUEUE)) {
            return self.abort_exec(index, error);
        }
        if let Some(transaction) = &mut core.connections[index].client.transaction {
            transaction.failed |= transaction.open;
        }
        core.reply_with(index, |reply| reply.error(error));
    }

    /// Replies with a cluster error. If the command belongs to a transaction, none of the transaction runs.
    #[cold]
    fn redirect(&mut self, index: ConnectionId, command: &'static Registered, error: &Error) {
        self.host.core.counters.commands[command.index].rejected += 1;
        let client = &mut self.host.core.connections[index].client;
        if command.flags().has(Flags::RUNS_QUEUE) {
            let watched = client.transaction.take().map(|transaction| transaction.watched).unwrap_or_default();
            client.special.set(Special::TRANSACTION, false);
            let id = client.id();
            self.host.forget_watched(id, &watched);
        } else if let Some(transaction) = &mut client.transaction {
            transaction.failed |= transaction.open;
        }
        self.host.core.reply_with(index, |reply| reply.error(error));
    }

    #[cold]
    fn protocol_error(&mut self, index: ConnectionId, error: ProtocolError) {
        let core = &mut self.host.core;
        let connection = &mut core.connections[index];
        let text = error.text();
        crate::observe::log::verbose(&format!(
            "Protocol error ({text}) from client: id={} addr={}",
            connection.client.id().0,
            connection.link.socket.peer()
        ));
        if text.is_empty() {
            core.counters.query_buffer_limit_disconnections += 1;
        }
        let mut out = Vec::new();
        error.write_reply(&mut out);
        core.counters.charge(connection.client.session.user);
        core.counters.replied(&out);
        core.connections.append_reply(&core.view, index, &out);
        core.connections.close(index, true);
    }
}
