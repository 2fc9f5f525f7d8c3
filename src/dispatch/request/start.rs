//! Starts an admitted command on its [`Route`].

use super::execute::{Counted, Execution};
use super::input::TURN_NANOS_MAX;
use super::keys::{self, KeyHint, Target};
use super::route::Route;
use crate::config::values::AppendFsync;
use crate::core::client::Special;
use crate::core::connection::{GroupKind, Stall};
use crate::core::registry::Registered;
use crate::core::scripts::Wanted;
use crate::dispatch::Engine;
use crate::dispatch::mesh::batch::{Item, Origin};
use crate::dispatch::txn::group::Member;
use crate::dispatch::txn::operations::Caller;
use crate::dispatch::txn::participant::Work;
use crate::exchange::ConnectionId;
use kvshard::command::KeyUse;
use kvshard::{Args, Flags, ShardId};

/// Commands are long if so few of them fill a slice. For shorter ones the way through the queue would cost more than it gains.
const LONG_COMMANDS_A_SLICE: usize = 4;

impl Engine {
    /// Runs an admitted command, here or elsewhere. False: it was not started, and must be retried later.
    #[inline]
    pub fn start(
        &mut self,
        index: ConnectionId,
        command: &'static Registered,
        args: Args<'_>,
        key: Option<KeyHint>,
        uses: &mut Vec<KeyUse>,
    ) -> bool {
        if command.is_script() {
            return self.start_script(index, command, args, key, uses);
        }
        let route = self.route(index, command, args, key, uses);
        let connection = &mut self.core.connections[index];
        if let Route::Wait(what) = route {
            self.stalled.add(index, connection, what);
            return false;
        }
        let before = connection.client.last_command.replace(command);
        match route {
            Route::Node if !self.run_node_command(index, command, args) => {
                // CLIENT CACHING must still apply when the command is retried.
                self.core.connections[index].client.last_command = before;
                return false;
            }
            Route::Node => {}
            _ if command.flags().has(Flags::RUNS_QUEUE) => self.exec(index, route, command, args),
            Route::Local | Route::Remote(_) if self.is_put_off(index, route, command, args) => {
                self.requests.put_off += 1;
                self.without_granting(|engine| engine.send(index, engine.core.id, (command, args), key, false));
            }
            Route::Local => self.run_here(index, command, args, key),
            _ => self.start_elsewhere(index, route, (command, args), key, None),
        }
        true
    }

    /// Whether a command for this core's shard waits in its queue until the rest of the client's input is routed. In a pipeline of
    /// long commands, the other cores would otherwise get their next command only when this core has run one of its own.
    #[inline]
    fn is_put_off(&self, index: ConnectionId, route: Route, command: &'static Registered, args: Args<'_>) -> bool {
        let (expected, connection) = (self.slice.command, &self.core.connections[index]);
        self.slice.is_filled_by(expected.of(LONG_COMMANDS_A_SLICE))
            && (route == Route::Local || route == Route::Remote(self.core.id))
            && expected.of(self.requests.put_off) < TURN_NANOS_MAX
            && !keys::is_about_all(command, args)
            && !command.flags().has(Flags::BLOCKING)
            && !connection.link.reorder.is_empty()
            && !connection.client.session.is_loader
            && !self.keeps_order(&connection.client, true)
    }

    /// Runs the commands that were [put off](Engine::is_put_off), after the other cores have got theirs.
    #[cold]
    pub(super) fn run_put_off(&mut self) {
        self.requests.put_off = 0;
        if self.mesh.may_post_early() {
            self.post_amid_input();
        }
        self.grant_locks();
    }

    fn start_script(
        &mut self,
        index: ConnectionId,
        command: &'static Registered,
        args: Args<'_>,
        key: Option<KeyHint>,
        uses: &mut Vec<KeyUse>,
    ) -> bool {
        let wanted = self.wanted_script(command, args);
        let route = wanted.as_ref().map_or(Route::Local, |wanted| self.route_script(index, (command, args), wanted, uses));
        let connection = &mut self.core.connections[index];
        if let Route::Wait(what) = route {
            self.stalled.add(index, connection, what);
            return false;
        }
        connection.client.last_command = Some(command);
        if self.special.monitored {
            self.show_to_monitors(index, command, args);
        }
        if route != Route::Local {
            self.start_elsewhere(index, route, (command, args), key, wanted.ok());
            return true;
        }
        // Stall first: a deferred reply may be delivered before `run_script` returns.
        let stall = std::mem::replace(&mut self.core.connections[index].stall, Stall::Operation);
        if let Some(reply) = self.run_script(self.caller(index), (command, args), wanted, key) {
            self.core.connections[index].stall = stall;
            self.append_reply(index, &reply);
            self.core.scripts.recycle(reply);
        }
        true
    }

    /// Starts a command whose reply comes later. `script`: what it runs, if it is a script.
    #[inline]
    fn start_elsewhere(
        &mut self,
        index: ConnectionId,
        route: Route,
        (command, args): (&'static Registered, Args<'_>),
        key: Option<KeyHint>,
        script: Option<Wanted>,
    ) {
        match route {
            Route::Remote(shard) => {
                // The pause before a slot's handover lets a script pass that only reads. It then has to wait at the shard.
                let is_confined = script
                    .is_some_and(|script| script.program.is_confined() && !(script.is_read_only && self.core.slots().is_some()));
                self.send(index, shard, (command, args), key, is_confined)
            }
            Route::Group(kind @ (GroupKind::Pieces | GroupKind::Survey)) => {
                self.join_split(index, kind, false, [(command, args, key)].into_iter())
            }
            Route::Group(kind) => {
                // A library may be replaced before the group runs.
                let (commands, script) = (vec![(command, args.to_buf())], script.filter(|script| !script.program.is_function()));
                self.join_members(
                    index,
                    kind,
                    Member { caller: Caller::NOBODY, commands, is_exec: false, script, flushes: false },
                );
            }
            Route::Solo(target) => {
                let caller = self.wait_for_operation(index);
                if target == Target::AllShards {
                    self.begin_on_all(caller, command, args);
                } else {
                    self.begin_on_keys(caller, command, args.to_buf());
                }
            }
            Route::Local | Route::Node | Route::Wait(_) => unreachable!("the caller handles these"),
        }
    }

    /// Runs a command on this core's own shard.
    #[inline]
    fn run_here(&mut self, index: ConnectionId, command: &'static Registered, args: Args<'_>, key: Option<KeyHint>) {
        let core = &mut self.core;
        let connection = &mut core.connections[index];
        let (session, silent) = (connection.client.session, connection.client.special.has(Special::REPLY_MODE));
        let reply_max = match session.output_max(&core.config.client_output_buffer_limit) {
            _ if silent => 0,
            usize::MAX => usize::MAX,
            most => most.saturating_sub(connection.link.pending_output()),
        };
        let is_unheld = connection.link.held.is_none() && core.config.appendfsync != AppendFsync::Always;
        let direct = connection.link.reorder.is_empty() && !silent;
        let out = match (silent, direct) {
            (true, _) => {
                self.requests.reply.clear();
                &mut self.requests.reply
            }
            (_, true) => &mut connection.link.out,
            (_, false) => connection.link.reorder.held(),
        };
        let start = out.len();
        let run = Execution { command, args, session, may_block: !session.is_loader, key, reply_max, counted: Counted::Call };
        let shard = core.shard.as_mut().expect("free keys are in place");
        let outcome = run.run_sharing(core.id, shard, core.now, &mut core.counters, out, direct && is_unheld);
        if outcome.is_shared {
            shard.shared_reply.take().into_iter().for_each(|string| connection.link.push_shared(string));
        }
        if outcome.wait.is_none() {
            if !silent && !direct {
                connection.link.reorder.held_reply(start);
            }
            if !silent || Self::reply_dropped(connection) {
                core.want_flush(index);
            }
        }
        if outcome.overflowed && !silent {
            self.close_for_output(index);
        }
        if let Some(entry) = self.settle(&run, &outcome) {
            self.keep_slow(*entry, Some(index));
        }
        if let Some(wait) = outcome.wait {
            self.block(index, command, args, wait);
        }
    }

    /// Sends a command to another core's shard, or queues it on this core's. `is_confined`: it is a script that keeps its place in
    /// the order.
    #[inline]
    fn send(
        &mut self,
        index: ConnectionId,
        shard: ShardId,
        (command, args): (&'static Registered, Args<'_>),
        key: Option<KeyHint>,
        is_confined: bool,
    ) {
        let (session, is_own) = (self.core.connections[index].client.session, shard == self.core.id);
        if is_own && self.is_refused_as_busy(session) {
            return self.refuse(index, Some(command), &self.busy_error());
        }
        let (origin, may_block) = (self.reserve_reply(index), command.flags().has(Flags::BLOCKING) && !session.is_loader);
        // The client's later commands must not overtake one that may lose its place in the order, or that a save delays.
        let may_restart = command.is_script() && !is_confined;
        if is_confined {
            self.core.connections[index].link.sent_script = Some(origin.place);
        }
        if may_block || may_restart || keys::is_about_all(command, args) || (is_own && self.is_cutting()) {
            self.core.connections[index].stall = Stall::AwaitingBlock(origin.place);
        }
        self.send_item(shard, Item { origin, session, command, may_block, may_restart, key }, args);
    }

    #[inline]
    pub fn send_item(&mut self, shard: ShardId, item: Item, args: Args<'_>) {
        if shard == self.core.id {
            self.queue_work(Work::Command { item, args: args.to_buf() });
        } else {
            self.mesh.send_command(shard, item, args);
            self.core.counters.hops += 1;
        }
    }

    /// Reserves the place of a reply that comes later.
    #[inline]
    pub fn reserve_reply(&mut self, index: ConnectionId) -> Origin {
        let connection = &mut self.core.connections[index];
        let place = connection.link.reorder.await_reply();
        if connection.client.special.has(Special::REPLY_MODE) && Self::reply_mode_passed(connection) {
            connection.link.reorder.discard(place);
        }
        self.hops_outstanding += 1;
        Origin { core: self.core.id, index, generation: connection.generation, place }
    }
}
