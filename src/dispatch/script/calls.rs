//! The interpreter's loop, and the commands that a script calls.

use super::declared::Declared;
use super::tentative::Tentative;
use super::{Rules, Running, SLICE_NANOS, ScriptRunner, Stop, admission};
use crate::acl::{Context, Keys, User};
use crate::core::Core;
use crate::core::audit::Answered;
use crate::core::command::Action;
use crate::core::connections::Connections;
use crate::core::counters::Ending;
use crate::core::loans;
use crate::core::registry::{Plan, Registered, Run};
use crate::core::scripts::{KEYS_AT, Program, log_line};
use crate::core::session::Session;
use crate::core::view::CoreView;
use crate::dispatch::fetch::{self, Wanted};
use crate::dispatch::host::Host;
use crate::dispatch::host::execute::{Counted, Execution};
use crate::dispatch::keys::{self, KeyHint, Target};
use crate::dispatch::mesh::Mesh;
use crate::dispatch::node::gather::Query;
use crate::dispatch::workspace::{Backing, Workspace};
use crate::dispatch::{node, publish};
use crate::exchange::ConnectionId;
use kvheap::Account;
use kvscript::{Start, YieldReason};
use kvshard::exec::Flushed;
use kvshard::keyspace::ClientId;
use kvshard::keyspace::links::KnownLinks;
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::tracking::Reader;
use kvshard::undo::Undo;
use kvshard::{Args, Error, Flags, Outcome, Reply};
use std::sync::Arc;

/// The socketless client that runs node commands on behalf of scripts.
const SCRIPTS_CLIENT: ClientId = ClientId(u64::MAX - 2);
pub(crate) const NOT_FROM_SCRIPTS: Error = Error::Text("ERR This Redis command is not allowed from script");
/// A confined script gets this error only if the analysis that has proved it confined is wrong.
const UNDECLARED: Error = Error::Text("ERR Script attempted to access a key that was not declared");
/// Whether a script's workspace has everything that a command needs.
enum Availability {
    Yes,
    /// A transaction has one of the keys at the moment.
    NotNow,

    /// The command needs all shards, and will on later runs too.
    Never,
}

impl ScriptRunner {
    /// Runs a script until it ends or has to wait. `args`: the arguments of the calling command (EVAL, FCALL, ...).
    pub(super) fn drive(&mut self, host: &mut Host, space: &mut Workspace, running: &mut Running, args: Args<'_>) -> Stop {
        #[cfg(test)]
        let _turn = crate::core::trace::TurnGuard::script(running.id());
        space.now.get_or_insert(host.core.view.now());
        let until = *running.until_nanos.get_or_insert_with(|| host.core.view.time.nanos() + SLICE_NANOS);
        let declared = args.slice(KEYS_AT, KEYS_AT + running.keys);
        let mut step = match running.to_start.take() {
            Some(_) if running.undo.is_some() && running.program.has_state() => return Stop::Leaves,
            Some(callable) => {
                let name = running.program.name().as_bytes();
                let keys = running.keys;
                let session = running.rules.caller.session;
                let reply_max = session.output_max(&host.core.view.config().client_output_buffer_limit);
                running.interpreter.start(
                    callable,
                    &Start {
                        name,
                        args: args.from(KEYS_AT),
                        keys,
                        resp3: session.resp3,
                        reply_max,
                        is_replayed: session.is_loader,
                    },
                )
            }
            None if std::mem::take(&mut running.repeats_call) => YieldReason::Command,
            // Check the clock first: a script may do nothing but query other cores.
            None => YieldReason::Slice,
        };
        loop {
            if let Some(needed) = running.interpreter.take_needed_budget()
                && running.may_start_again()
                && loans::borrow(&host.core.view, Account::Scripts, needed, 2 * needed)
            {
                return Stop::Leaves;
            }
            match step {
                YieldReason::Ended => return Stop::Ended,
                YieldReason::Slice => _ = host.core.view.time.stamp(),
                YieldReason::ChangesState if running.undo.is_some() => return Stop::Leaves,
                YieldReason::ChangesState => running.keep_state(),
                YieldReason::Log(level) => log_line(level, running.interpreter.reply()),
                YieldReason::MayRun => admission::check_acl(host.core.view.node(), host.core.view.config(), running),
                YieldReason::Command => {
                    if let Some(stop) = self.run_command(host, space, running, declared) {
                        return stop;
                    }
                }
            }
            if host.core.view.time.last_stamp() > until {
                running.until_nanos = None;
                return Stop::Slice;
            }
            step = running.interpreter.go_on();
        }
    }

    /// Runs the command that the script has called. `None`: the reply is ready and the script can continue.
    fn run_command(&mut self, host: &mut Host, space: &mut Workspace, running: &mut Running, declared: Args<'_>) -> Option<Stop> {
        if let Some((command, ..)) = running.continuation {
            return self.run_node_command(host, space, running, command);
        }
        let Running { interpreter, rules, undo, tentative, program, key_set, .. } = running;
        let known = Declared { keys: declared, set: key_set };
        rules.session.resp3 = interpreter.wants_resp3();
        let hidden = interpreter.hidden();
        let (args, reply) = interpreter.exchange();
        let found = host.core.view.node().registry.find(args);
        let renamed = found.and_then(|command| host.core.view.node().registry.under_own_name(command, args));
        let args = renamed.as_ref().map_or(args, |own| own.args());
        if let Some(command) =
            found.filter(|command| host.core.view.settings().is_tiered && command.spec.arity_matches(args.len()))
        {
            running.fetches =
                space.fetch(&host.core.view, &mut host.core.store, Wanted { command, args, session: &rules.session });
            if !running.fetches.are_done() {
                return Some(running.await_reads());
            }
        }
        let admitted = admission::refusal_in_script(&host.core.view, found, args, rules).and_then(|command| {
            admission::allowed_in_script(&mut host.core, &mut host.mesh, rules, command, args)?;
            if hidden != Default::default() && command.flags().has(Flags::WRITE) && host.core.view.config().commits_by_majority()
            {
                return Err(Error::Text("ERR redis.set_repl cannot hide writes with replication-commit majority"));
            }
            if program.is_confined() && !known.cover(command, args) {
                return Err(UNDECLARED);
            }
            if undo.is_none() && !program.is_confined() && !rules.has_strayed && host.core.view.node().cores > 1 {
                let strays = strays(&host.core.view, known, command, args);
                if strays && rules.is_confined_to_slot {
                    return Err(UNDECLARED);
                }
                rules.has_strayed = strays;
            }
            let availability =
                undo.as_mut().map_or(Availability::Yes, |undo| keep_for_undo(host, space, undo, rules, known, (command, args)));
            match availability {
                Availability::Yes => {}
                Availability::NotNow => return Ok(Err(Stop::MeetsLock)),
                Availability::Never => {
                    if host.core.view.hasher().shards() > 1 {
                        program.reach().note_run(true);
                    }
                    return Ok(Err(Stop::Leaves));
                }
            }
            let shard_of = |key: &[u8]| space.shard_with(host.core.store.shard(), key);
            let wanted = Wanted { command, args, session: &rules.session };
            if let Some(error) = fetch::refusal_of_change(&host.core.view, &shard_of, wanted) {
                return Err(error);
            }
            admission::check_slots(&host.core.view, &mut host.core.store, space, rules, command, args)?;
            Ok(Ok(command))
        });
        let command = match admitted {
            Ok(Err(stop)) => return Some(stop),
            Ok(Ok(command)) => command,
            Err(error) => {
                Reply::new(reply, false).error(&error);
                found.into_iter().for_each(|command| host.core.counters.commands[command.index].rejected += 1);
                host.core.counters.error_reply(reply);
                if let Some(command) = found.filter(|command| command.is_audited) {
                    host.audit(rules.session, (command, args), Context::Script, Answered::of_reply(reply));
                }
                undo.iter().for_each(|_| tentative.count(found, None, reply));
                return None;
            }
        };
        let is_shown = host.core.view.conditions().monitored && !command.flags().any(Flags::SKIP_MONITOR | Flags::ADMIN);
        if is_shown && (!tentative.show_later(rules.session.db, command, args) || undo.is_none()) {
            flush_monitor_lines(&mut host.core, &mut host.mesh, tentative);
        }
        rules.has_written |= command.flags().has(Flags::WRITE);
        if let Run::Node(_) = command.run {
            return self.run_node_command(host, space, running, command);
        }
        if command.spec.linking.is_some()
            && !keys::announce(command, args, host.core.view.settings(), host.core.view.hasher()).is_empty()
        {
            program.reach().note_link();
        }
        // A command with links runs only where the script has all keys.
        let session = Session { known_links: KnownLinks::All, ..rules.session };
        let began = host.core.view.time.stamp();
        let key = running
            .first_key
            .filter(|_| command.plan == Plan::OneKey(1) && args.get(1) == declared.get(0))
            .map(|key| KeyHint { at: 1, ..key });
        let run = Execution { command, args, session, may_block: false, key, reply_max: usize::MAX, counted: Counted::Call };
        let outcome = space.execute_hidden(&host.core.view, &mut host.core.store, &mut host.core.counters, &run, hidden, reply);
        if command.is_audited {
            host.audit(session, (command, args), Context::Script, Answered::of_reply(reply));
        }
        // For CLIENT TRACKING in Redis 7.0, any read by the script counts as a read of all declared keys.
        if let Some(core) =
            rules.caller.session.caches.filter(|_| session.caches.is_none() && command.flags().has(Flags::READONLY))
            && !std::mem::replace(&mut running.has_tracked_keys, true)
        {
            let reader = Reader { client: session.client, core };
            declared.iter().for_each(|key| space.shard_of(host.core.store.shard_mut(), key).was_read(key, reader));
        }
        // A change ends the tracking of its key.
        running.has_tracked_keys &= !outcome.has_changed();
        running.outcome.dirty += outcome.dirty;
        running.outcome.flushed = running.outcome.flushed.max(outcome.flushed);
        if let Some(entry) = host.account(&run, &Outcome { dirty: 0, flushed: Flushed::Nothing, ..outcome }) {
            tentative.log_later(*entry);
        }
        host.core.counters.nested_nanos += host.core.view.time.last_stamp() - began;
        undo.iter().for_each(|_| tentative.count(Some(command), Some(host.core.view.time.last_stamp() - began), reply));
        None
    }

    /// Runs a node command for a script, through a hidden internal client.
    fn run_node_command(
        &mut self,
        host: &mut Host,
        space: &mut Workspace,
        running: &mut Running,
        command: &'static Registered,
    ) -> Option<Stop> {
        running.rules.has_published |= command.flags().has(Flags::MAY_REPLICATE);
        // Subscribers must not hear of the script's writes before these are in the log. A transaction has its token from the start.
        if running.rules.has_published && space.undurable.is_none() {
            space.undurable = host.core.view.undurable_transaction();
        }
        let index = self.client(&host.core.view, &mut host.core.connections);
        let client = &mut host.core.connections[index].client;
        client.session = running.rules.session;
        let user = running.rules.restricted.as_ref().unwrap_or(User::unlimited());
        if !Arc::ptr_eq(&client.user, user) {
            client.user = user.clone();
        }
        let hidden = running.interpreter.hidden();
        let (args, out) = running.interpreter.exchange();
        let (continuation, earlier_nanos) = running.continuation.take().map(|(_, rest, nanos)| (rest, nanos)).unzip();
        let began = host.core.view.time.nanos() - earlier_nanos.unwrap_or(0);
        let mut reply = Reply::new(out, running.rules.session.resp3);
        space.hide_effects(&mut host.core.store, hidden);
        let mut action =
            node::call(host, &mut self.cache, index, (command, args, continuation), Some(space), Context::Script, &mut reply);
        space.hide_effects(&mut host.core.store, Default::default());
        if let Action::Move(keys) = action {
            action = space.take_keys(&host.core.view, &mut host.core.store, *keys, running.rules.session, hidden, &mut reply);
        }
        // SELECT applies to the script's later commands, not to its client.
        running.rules.session.db = host.core.connections[index].client.session.db;
        match action {
            Action::Done => {
                let nanos = host.core.view.time.nanos() - began;
                host.core.counters.called(command.index, nanos, Ending::of_reply(out));
                host.core.counters.replied(out);
                super::slow_in_script(
                    &host.core.view,
                    &mut host.core.counters,
                    &mut host.core.profiler,
                    command,
                    args,
                    nanos,
                    out,
                )
                .into_iter()
                .for_each(|entry| running.tentative.log_later(entry));
                running.undo.iter().for_each(|_| running.tentative.count(Some(command), Some(nanos), out));
                None
            }
            Action::Gather(gather) => Some(Stop::Asks(Box::new(Query { index, gather, command, args: args.to_buf(), nanos: 0 }))),
            Action::Fetch(fetches, continuation) => {
                running.fetches = fetches;
                running.continuation = Some((command, continuation, host.core.view.time.nanos() - began));
                Some(running.await_reads())
            }
            _ => {
                out.clear();
                Reply::new(out, false).error(&NOT_FROM_SCRIPTS);
                None
            }
        }
    }

    fn client(&mut self, view: &CoreView, connections: &mut Connections) -> ConnectionId {
        let is_there = |&(index, generation): &(ConnectionId, u32)| {
            connections.get(index).is_some_and(|connection| connection.generation == generation)
        };
        if let Some((index, _)) = self.client.filter(is_there) {
            return index;
        }
        let client = connections.add_internal_client(SCRIPTS_CLIENT, view.steady());
        self.client = Some(client);
        client.0
    }
}

impl Running {
    /// Whether the script has left no trace, and none of its client's later commands can have passed it.
    fn may_start_again(&self) -> bool {
        let Rules { has_written, has_published, has_state, is_in_exec, caller, .. } = &self.rules;
        let is_confined = self.program.is_confined() || self.rules.is_confined_to_slot;
        let keeps_its_place = is_confined && caller.origin.is_some() && self.undo.is_none();
        !(*has_written || *has_published || *has_state || *is_in_exec || keeps_its_place)
    }

    /// Records that this run's interpreter now holds the current values of the library's variables. The run holds all keys.
    fn keep_state(&mut self) {
        if let Program::Function { library, .. } = &self.program {
            library.state.note_change();
            self.rules.has_state = true;
        }
    }
}

pub(super) fn flush_monitor_lines(core: &mut Core, mesh: &mut Mesh, tentative: &mut Tentative) {
    tentative
        .take_unshown()
        .into_iter()
        .for_each(|(db, command, args)| publish::show_of_script(core, mesh, db, command, args.args()));
}

/// Whether a script's command needs all shards, whatever its keys are.
fn needs_all_shards(view: &CoreView, command: &'static Registered, args: Args<'_>) -> bool {
    match command.run {
        // Messages to subscribers, replicas and other nodes can't be rolled back.
        Run::Node(_) => command.flags().any(keys::MAY_WRITE | Flags::SHOWS_KEYSPACE),
        _ => {
            keys::is_about_all(command, args)
                || command.spec.spans_databases
                || keys::has_links(command, args, view.settings(), view.hasher())
        }
    }
}

/// Whether a command needs more than the script's declared keys and their shard. With split shards, such a command makes the
/// script ask for all shards.
fn strays(view: &CoreView, declared: Declared<'_>, command: &'static Registered, args: Args<'_>) -> bool {
    let home_of = |key: &[u8]| view.hasher().home_of(SlotId::of_key(key));
    let is_at_home = |key| declared.keys.get(0).is_some_and(|first| home_of(first) == home_of(key));
    let is_held = |key| declared.contains(key) || is_at_home(key);
    needs_all_shards(view, command, args) || !Keys::of(command.spec, args).uses().iter().all(|used| is_held(args.at(used.index)))
}

/// Saves the values that a script's command is about to change in `undo`, if the workspace has everything that the command needs.
fn keep_for_undo(
    host: &mut Host,
    space: &mut Workspace,
    undo: &mut Undo,
    rules: &Rules,
    declared: Declared<'_>,
    (command, args): (&'static Registered, Args<'_>),
) -> Availability {
    if needs_all_shards(&host.core.view, command, args) {
        return Availability::Never;
    } else if let Run::Node(_) = command.run {
        return Availability::Yes;
    }
    let db = rules.session.db;
    let now = space.now.unwrap_or(host.core.view.now());
    for &used in Keys::of(command.spec, args).uses() {
        let key = args.at(used.index);
        let is_declared = || declared.contains(key);
        let shard_of = |key: &[u8]| host.core.view.hasher().shard_of(SlotId::of_key(key));
        let is_free = || !host.queue.locks().is_wanted(key) && !host.runs_late();
        let is_here = match space.backing {
            // Only the declared keys were routed with those of their blocked clients.
            _ if !is_declared()
                && keys::with_linked(Target::One(rules.shard), command, args, host.core.view.hasher())
                    != Target::One(rules.shard) =>
            {
                false
            }
            Backing::Scratch(_) => db == rules.caller.session.db && is_declared(),
            _ if shard_of(key) != rules.shard => false,
            Backing::Own if !is_free() && !is_declared() => return Availability::NotNow,
            _ => true,
        };
        if !is_here || !undo.keep(space.only_shard(host.core.store.shard_mut()), db as usize, (command.spec, args), used, now) {
            return Availability::Never;
        }
    }
    Availability::Yes
}
