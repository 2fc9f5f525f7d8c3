//! Starts an admitted command on its [`Route`].

use crate::acl::Context;
use crate::core::affinity::Affinity;
use crate::core::audit::Answered;
use crate::core::client::Special;
use crate::core::command::Action;
use crate::core::connection::{GroupKind, Stall};
use crate::core::counters::Ending;
use crate::core::io_queue::Io;
use crate::core::registry::{Registered, Run};
use crate::core::scripts::ScriptCall;
use crate::core::stalled::WaitsFor;
use crate::dispatch::host::Host;
use crate::dispatch::host::execute::{Counted, Execution};
use crate::dispatch::keys::{self, KeyHint, Target};
use crate::dispatch::layout::entanglement;
use crate::dispatch::mesh::batch::{Item, StepRun};
use crate::dispatch::mesh::pending::Caller;
use crate::dispatch::mesh::round::{Command, ScatterForm};
use crate::dispatch::node::gather::Query;
use crate::dispatch::route::{self, Route, Router};
use crate::dispatch::script::OnShard;
use crate::dispatch::txn::task::Body;
use crate::dispatch::{Engine, node, publish};
use crate::exchange::ConnectionId;
use kvreplication::merge::Rank;
use kvshard::command::{Channels, KeyUse};
use kvshard::{Args, Error, Flags, Reply, ShardId};

impl Engine {
    /// Runs an admitted command, on this core or on others. False: the command was not started, and must be retried later.
    #[inline]
    pub(super) fn start(
        &mut self,
        index: ConnectionId,
        command: &'static Registered,
        args: Args<'_>,
        key: Option<KeyHint>,
        uses: &mut Vec<KeyUse>,
    ) -> bool {
        let output = &mut self.host.core.connections[index].link.output;
        if (output.awaits_lone_command() || (output.awaits_search() && !keys::is_search(command))) && !keys::is_harmless(command)
        {
            self.host.core.connections.stall(index, WaitsFor::Replies);
            return false;
        }
        self.host.core.connections[index].forget_answered();
        let core = &mut self.host.core;
        if self.announcements.awaits_own_script(&core.view, &core.connections[index]) {
            core.connections.stall(index, WaitsFor::Replies);
            return false;
        }
        if command.is_script() {
            return self.start_script(index, command, args, key, uses);
        }
        let may_link = command.flags().has(Flags::RUNS_QUEUE)
            && self.scripts.queue_may_link(&core.view, &mut core.store, &core.connections[index].client);
        if may_link && !self.is_fenced(index) {
            return false;
        }
        let core = &mut self.host.core;
        if (command.spec.linking.is_some() || command.flags().has(Flags::RUNS_QUEUE))
            && let Some(what) = self.announcements.prepare(&core.view, &mut core.connections[index], command, args)
        {
            core.connections.stall(index, what);
            return false;
        }
        let route = self.router(index).route(command, args, key, uses);
        let connection = &mut self.host.core.connections[index];
        if let Route::Wait(what) = route {
            self.host.core.connections.stall(index, what);
            return false;
        }
        if may_link {
            self.announcements.script_begins(connection.client.id());
        }
        let user = connection.client.session.user;
        let before = connection.client.last_command.replace(command);
        connection.client.command_count += 1;
        if key.is_none() {
            entanglement::count(&self.host.core.view, &mut self.host.core.counters, (command, args), &connection.client, uses);
        }
        match route {
            Route::Node if !self.run_node_command(index, command, args) => {
                // CLIENT CACHING must still apply when the command is retried.
                let client = &mut self.host.core.connections[index].client;
                client.last_command = before;
                client.command_count -= 1;
                return false;
            }
            Route::Node => {}
            _ if command.flags().has(Flags::RUNS_QUEUE) => self.exec(index, route, command, args),
            Route::Local => {
                if command.flags().has(Flags::WRITE) {
                    self.host.keep_charging(user);
                }
                self.run_here(index, command, args, key);
            }
            _ => self.start_elsewhere(index, route, (command, args), key, None),
        }
        true
    }

    #[inline]
    pub(super) fn router(&self, index: ConnectionId) -> Router<'_> {
        let Host { core, queue, mesh, .. } = &self.host;
        Router {
            core,
            connection: &core.connections[index],
            queue,
            mesh,
            groups: &self.groups,
            is_last_input: self.is_last_input,
        }
    }

    fn start_script(
        &mut self,
        index: ConnectionId,
        command: &'static Registered,
        args: Args<'_>,
        key: Option<KeyHint>,
        uses: &mut Vec<KeyUse>,
    ) -> bool {
        let call = self.scripts.look_up(&self.host.core.view, &mut self.host.core.store, command, args);
        let view = &self.host.core.view;
        let may_link = call.as_ref().is_ok_and(|call| call.may_link(view, args));
        if may_link && !self.is_fenced(index) {
            return false;
        }
        let route = call.as_ref().map_or(Route::Local, |call| self.router(index).route_script(command, args, call, uses));
        let connection = &mut self.host.core.connections[index];
        if let Route::Wait(what) = route {
            self.host.core.connections.stall(index, what);
            return false;
        }
        if may_link {
            self.announcements.script_begins(connection.client.id());
        }
        connection.client.last_command = Some(command);
        connection.client.command_count += 1;
        if key.is_none() {
            entanglement::count(&self.host.core.view, &mut self.host.core.counters, (command, args), &connection.client, uses);
        }
        if let Some(call) = call.as_ref().ok().filter(|_| !self.is_last_input) {
            entanglement::count_followed_script(&self.host.core.view, &mut self.host.core.counters, call, args);
        }
        if self.host.core.view.conditions().monitored {
            publish::show_to_monitors(&mut self.host.core, &mut self.host.mesh, index, command, args);
        }
        if route != Route::Local {
            self.start_elsewhere(index, route, (command, args), key, call.ok());
            return true;
        }
        let caller = Caller::of(&self.host.core.connections, index);
        // Stall first: a message that the script publishes to its own client has to follow the reply.
        let stall = std::mem::replace(&mut self.host.core.connections[index].stall, Stall::Pending);
        if let Some(reply) = self.run_script(caller, (command, args), call, key, false) {
            self.host.core.connections[index].stall = stall;
            self.host.core.connections.append_reply(&self.host.core.view, index, &reply);
            self.scripts.cache.recycle(reply);
        }
        true
    }

    /// Whether a script that may link keys can be routed. Otherwise its connection waits.
    #[cold]
    fn is_fenced(&mut self, index: ConnectionId) -> bool {
        let core = &mut self.host.core;
        let Some(what) = self.announcements.fence(&core.view, &core.connections[index]) else { return true };
        core.connections.stall(index, what);
        false
    }

    /// Runs a script on this core's shard. No transaction may hold the shard or the declared keys. `None`: the reply comes later.
    /// See [`Item::is_confined_to_slot`].
    #[inline]
    pub(super) fn run_script(
        &mut self,
        caller: Caller,
        (command, args): (&'static Registered, Args<'_>),
        call: Result<ScriptCall, Error>,
        key: Option<KeyHint>,
        is_confined_to_slot: bool,
    ) -> Option<Vec<u8>> {
        let host = &mut self.host;
        let body = || Body::of_command(caller, command, args.to_buf(), None);
        host.begin_charging(caller.session.user);
        let progress = self.scripts.run_on_shard(host, caller, (command, args), call, key, is_confined_to_slot);
        host.end_charging();
        match progress {
            OnShard::Replied(reply) => return Some(reply),
            OnShard::NeedsShard => {
                let item = match caller.origin {
                    Some(origin) => Some(Item {
                        origin,
                        session: caller.session,
                        command,
                        may_restart: true,
                        is_barrier: true,
                        key,
                        is_followed: false,
                        rank: Rank::default(),
                    }),
                    None => {
                        host.core.connections[caller.index].stall = Stall::None;
                        self.item(caller.index, self.host.core.view.id(), (command, args), key, false)
                    }
                };
                if let Some(item) = item {
                    self.host.queue_item(Item { is_barrier: true, is_followed: false, ..item }, args);
                }
            }
            OnShard::NeedsAllShards => self.txns.begin_on_all(&host.core.view, &host.core.connections, &mut host.mesh, body()),
            OnShard::Suspended(suspended) => {
                if let Some((query, parent)) = self.txns.adopt_script(&host.core.view, &mut self.scripts, body(), *suspended) {
                    self.gatherings.begin(host, query, Some(parent));
                }
            }
        }
        None
    }

    /// Starts a command whose reply comes later. `script`: the script or function to run, if the command runs one.
    #[inline]
    fn start_elsewhere(
        &mut self,
        index: ConnectionId,
        route: Route,
        (command, args): (&'static Registered, Args<'_>),
        key: Option<KeyHint>,
        script: Option<ScriptCall>,
    ) {
        match route {
            Route::Round(Target::One(shard)) => {
                let script = script.filter(|script| self.router(index).keeps_its_place(script, args));
                if let Some(item) = self.item(index, shard, (command, args), key, script.is_some()) {
                    let is_barrier = script.is_some_and(|script| !script.program.is_confined());
                    self.host.send_item(shard, Item { is_barrier, ..item }, args);
                }
            }
            Route::Round(_) => self.scatter(index, ScatterForm::Command, [(command, args, key)].into_iter()),
            Route::Group(GroupKind::ScatterRead) => {
                self.groups.join_reads(&mut self.host.core, &mut self.host.mesh, &mut self.txns, index, (command, args, key));
            }
            Route::Group(kind) => {
                // A library may be replaced before the group runs.
                let script = script.filter(|script| !script.program.is_function());
                let body = Body::of_command(Caller::of(&self.host.core.connections, index), command, args.to_buf(), script);
                self.groups.join_locking(&mut self.host.core, &mut self.host.mesh, &self.host.slice, &mut self.txns, kind, body);
            }
            Route::Solo(target) => self.start_alone(index, target == Target::AllShards, command, args),
            Route::Local | Route::Node | Route::Wait(_) => unreachable!("the caller handles these"),
        }
    }

    /// Adds a transaction, or a command on several shards, to the round.
    pub(super) fn scatter<'a>(
        &mut self,
        index: ConnectionId,
        form: ScatterForm,
        commands: impl Iterator<Item = Command<'a>> + Clone,
    ) {
        let Host { core, mesh, .. } = &mut self.host;
        let connection = &mut core.connections[index];
        let origin = mesh.reserve_reply(index, connection);
        let run = StepRun::of(origin, connection, core.view.hasher().shards() > 1);
        mesh.counters_mut().transactions[GroupKind::Fragments as usize] += 1;
        mesh.send_txn(&core.view, None, run, form, commands);
    }

    /// Starts a command as a transaction of its own, for which its connection waits.
    pub(super) fn start_alone(
        &mut self,
        index: ConnectionId,
        needs_all_shards: bool,
        command: &'static Registered,
        args: Args<'_>,
    ) {
        let core = &mut self.host.core;
        core.bind(index);
        if !matches!(command.run, Run::Node(_)) {
            core.note_spanning(Some(command), 1);
        }
        let body = Body::of_command(Caller::waiting(&mut core.connections, index), command, args.to_buf(), None);
        match needs_all_shards {
            true => self.txns.begin_on_all(&core.view, &core.connections, &mut self.host.mesh, body),
            false => self.txns.begin_on_keys(&core.view, &core.connections, &mut self.host.mesh, body, &[]),
        }
    }

    /// Runs a command on this core's own shard.
    #[inline(always)]
    pub(super) fn run_here(&mut self, index: ConnectionId, command: &'static Registered, args: Args<'_>, key: Option<KeyHint>) {
        let core = &mut self.host.core;
        let connection = &mut core.connections[index];
        let session = connection.client.session;
        let silent = connection.client.special.has(Special::REPLY_MODE);
        let reply_max = match session.output_max(&core.view.config().client_output_buffer_limit) {
            _ if silent => 0,
            usize::MAX => usize::MAX,
            most => most.saturating_sub(connection.link.output.pending()),
        };
        let out = if silent {
            self.reply.clear();
            &mut self.reply
        } else {
            connection.link.output.next_reply()
        };
        let start = out.len();
        let run = Execution { command, args, session, may_block: !session.is_loader, key, reply_max, counted: Counted::Call };
        let shard = core.store.shard_mut().expect("free keys are in place");
        let outcome = run.run_sharing(core.view.id(), shard, core.view.now(), &mut core.counters, out, !silent);
        let answered = if command.is_audited { Some(Answered::of_reply(&out[start..])) } else { None };
        let string = if outcome.is_shared { shard.shared_reply.take() } else { None };
        if outcome.wait.is_none() {
            if !silent {
                connection.link.output.end_reply(start, string);
            }
            if !silent || connection.reply_dropped() {
                core.connections.want_flush(index);
            }
        }
        if outcome.overflowed && !silent {
            self.host.core.close_for_output(index);
        }
        if let Some(answered) = answered {
            self.host.audit(session, (command, args), Context::TopLevel, answered);
        }
        if let Some(entry) = self.host.finish(&run, &outcome) {
            self.host.core.profiler.keep_slow(&self.host.core.connections, *entry, Some(index));
        }
        if let Some(wait) = outcome.wait {
            self.blocked.block(&mut self.host.core, &mut self.host.mesh, index, (command, args), wait);
        }
    }

    /// Prepares a command for another core's shard, or for the queue of this core's shard. `is_confined`: the command is a script
    /// that keeps its place in the order. `None`: the command is refused.
    #[inline]
    fn item(
        &mut self,
        index: ConnectionId,
        shard: ShardId,
        (command, args): (&'static Registered, Args<'_>),
        key: Option<KeyHint>,
        is_confined: bool,
    ) -> Option<Item> {
        let core = &mut self.host.core;
        let session = core.connections[index].client.session;
        let is_own = shard == core.view.id();
        if is_own && core.view.is_refused_as_busy(session) {
            let error = core.view.busy_error();
            self.refuse(index, Some(command), &error);
            return None;
        }
        let origin = self.host.mesh.reserve_reply(index, &mut core.connections[index]);
        let may_block = command.flags().has(Flags::BLOCKING) && !session.is_loader;
        // The client's later commands must not overtake a command that may lose its place in the order, or that a save delays.
        let may_restart = command.is_script() && !is_confined;
        let stalls = may_block
            || may_restart
            || keys::is_about_all(command, args)
            || (is_own && core.store.is_cutting() && core.view.has_all_keys());
        let connection = &mut core.connections[index];
        let is_split = core.view.hasher().shards() > 1;
        // A command without a successor needs no place of its own, and delays no other command if it has to wait.
        let is_alone = is_split
            && self.is_last_input
            && connection.link.output.reorder.len() == 1
            && (core.view.keeps_effects() || route::orders_events(&core.view));
        if stalls {
            connection.stall = Stall::AwaitingBlock(origin.seq);
        } else if is_alone {
            connection.link.output.note_alone(origin.seq);
        }
        let is_followed = is_split && !stalls && !is_alone;
        Some(Item { origin, session, command, may_restart, is_barrier: false, key, is_followed, rank: Rank::default() })
    }

    /// Runs a node command for a connection. False: the command must be retried later.
    fn run_node_command(&mut self, index: ConnectionId, command: &'static Registered, args: Args<'_>) -> bool {
        self.host.end_charging();
        let subscribes = command.flags().has(Flags::SUBSCRIBED) && command.spec.channels != Channels::None;
        if subscribes && self.host.core.connections.moves_before(&self.host.core.view, Affinity::Subscription, index) {
            return false;
        }
        let mut bytes = std::mem::take(&mut self.reply);
        bytes.clear();
        let session = self.host.core.connections[index].client.session;
        let is_shown = self.host.core.connections[index].client.shows_reply();
        let reply_max = session.output_max(&self.host.core.view.config().client_output_buffer_limit);
        let mut reply = Reply::bounded(&mut bytes, session.resp3, reply_max);
        let action = node::call(
            &mut self.host,
            &mut self.scripts.cache,
            index,
            (command, args, None),
            None,
            Context::TopLevel,
            &mut reply,
        );
        let overflowed = reply.is_dropped() && is_shown;
        let nanos = self.host.core.view.time.lap();
        if matches!(action, Action::NotYet) {
            let connection = &mut self.host.core.connections[index];
            if !matches!(connection.stall, Stall::Moving(_)) {
                self.host.core.connections.stall(index, WaitsFor::Retry);
            }
            self.reply = bytes;
            return false;
        }
        match action {
            // Counted when the other cores have answered.
            Action::Gather(_) | Action::HoldKeys | Action::HoldAll => {}
            Action::Block { .. } => self.host.core.counters.called(command.index, nanos, Ending::Waits),
            _ => node::count(&mut self.host.core, &mut self.host.mesh, Some(index), command, args, nanos, &bytes),
        }
        if command.flags().has(Flags::RUNS_QUEUE) && self.host.core.view.conditions().monitored {
            publish::feed_monitors(&mut self.host.core, &mut self.host.mesh, index, command, args);
        }
        if self.host.core.connections.get(index).is_some() {
            if !matches!(action, Action::Deferred) {
                self.host.core.connections.append_reply(&self.host.core.view, index, &bytes);
            }
            self.act(index, action, (command, args), nanos, &bytes);
        }
        if overflowed && self.host.core.connections.get(index).is_some() {
            self.host.core.close_for_output(index);
        }
        self.reply = bytes;
        true
    }

    /// Carries out a handler's action. `reply`: the bytes that the handler has written.
    fn act(
        &mut self,
        index: ConnectionId,
        action: Action,
        (command, args): (&'static Registered, Args<'_>),
        nanos: u64,
        reply: &[u8],
    ) {
        match action {
            // Only a command that is run in a transaction moves keys, or waits for the tier.
            Action::Done | Action::NotYet | Action::Move(_) | Action::Fetch(..) => {}
            Action::HoldKeys => self.start_alone(index, false, command, args),
            Action::HoldAll => self.start_alone(index, true, command, args),
            Action::Gather(gather) => {
                self.gatherings.begin(&mut self.host, Query { index, gather, command, args: args.to_buf(), nanos }, None)
            }
            Action::Await => {
                self.host.core.connections[index].stall = Stall::Pending;
                // The core that has to act on the request may be asleep.
                self.host.mesh.ring_all();
            }
            Action::Block { timeout_ms, claimed, needs_log } => {
                self.blocked.block_elsewhere(&mut self.host.core, &mut self.host.mesh, index, timeout_ms, claimed, needs_log);
            }
            Action::Reload(then) => {
                self.host.core.connections[index].stall = Stall::Pending;
                self.saves.begin_reload(&mut self.host.core, &mut self.host.mesh, &mut self.txns, &mut self.pauses, then);
            }
            Action::Deferred => {
                let caller = Caller::of(&self.host.core.connections, index);
                self.gatherings.defer(&mut self.host.core, &mut self.host.mesh, caller, reply.to_vec());
            }
            Action::Unwatch => self.unwatch(index),
            Action::Close => self.host.core.connections.close(index, true),
            Action::Leave(request) => {
                self.host.core.connections[index].link.closing.hand_over(request);
                self.host.core.connections.io.push(Io::CancelReceive, index);
                self.host.core.connections.io.push(Io::Close, index);
            }
        }
    }
}
