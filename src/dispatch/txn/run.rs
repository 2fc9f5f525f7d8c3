//! Runs the commands of a transaction in its workspace, and the transactions of a group one after the other.
//!
//! A command with a large value to decode (RESTORE) runs on the worker, while the transaction holds the key and this core serves
//! other clients. The core neither copies nor frees such a value at once: the command keeps the buffer in which it has arrived, and
//! its effect reaches the replication stream by reference ([`kvshard::rope`]).

use super::recheck::Recheck;
use super::task::{Body, Form, Group};
use super::{Wake, recheck};
use crate::acl::Context;
use crate::core::Core;
use crate::core::audit::Answered;
use crate::core::client::Special;
use crate::core::command::{Action, Continuation};
use crate::core::connection::{Connection, GroupKind};
use crate::core::connections::Connections;
use crate::core::io_queue::Io;
use crate::core::registry::{Registered, Run as Handler};
use crate::core::scripts::Scripts;
use crate::core::store::Store;
#[cfg(test)]
use crate::core::trace::{Event as Trace, TurnGuard, tell};
use crate::core::view::CoreView;
use crate::dispatch::admission::gate;
use crate::dispatch::fetch::{self, Wanted};
use crate::dispatch::host::Host;
use crate::dispatch::host::execute::{Counted, Execution};
use crate::dispatch::locks::Ticket;
use crate::dispatch::mesh::pending::{Caller, PendingId};
use crate::dispatch::mesh::slice::TURN_NANOS_MAX;
use crate::dispatch::mesh::transfer::LockSet;
use crate::dispatch::node::gather::Query;
use crate::dispatch::offload::{Completion, Offloaded, Offloads};
use crate::dispatch::script::{InTransaction, Running, ScriptRunner};
use crate::dispatch::workspace::{Backing, Workspace};
use crate::dispatch::{keys, node, publish};
use kvshard::Effects;
use kvshard::effects::Hidden;
use kvshard::keyspace::waiters::Wait;
use kvshard::tier::Fetches;
use kvshard::{Args, Reply};
use std::collections::VecDeque;

/// How far a transaction reads ahead of a command that waits for the tier.
const READ_AHEAD_COMMANDS: usize = 128;

/// A transaction whose commands have begun to run.
pub(crate) struct Run {
    pub(super) body: Body,
    pub(super) group: Option<Box<Group>>,
    /// Index of the next command of `body`, and the replies of those before it.
    pub(super) next: usize,
    pub(super) out: Vec<u8>,
    pub(super) space: Workspace,
    pub(super) locks: LockSet,
    /// The ticket of each grant, in the order of `locks`.
    pub(super) tickets: Vec<Ticket>,
    /// The reads from the tier for the next command; and, for each command from the next one on, the reads that were begun ahead.
    pub(super) fetches: Fetches,
    pub(super) read_ahead: VecDeque<Fetches>,
    /// Set while its latest command waits for the tier, with the nanoseconds that the command has taken so far.
    pub(super) continuation: Option<(Continuation, u64)>,
    /// The time for which EXEC's commands have run so far.
    pub(super) exec_nanos: u64,
}

/// What a transaction waits for while it holds its locks.
pub(crate) enum Suspension {
    /// The group has used its share of the turn.
    Turn,
    /// Its latest command waits for other cores, or for the worker.
    Command,
    /// Its next command, or the rest of its latest one, needs values from the tier.
    Fetch,
    /// `awaits_answer`: the script waits for other threads, and not just for its next time slice.
    Script { script: Box<Running>, awaits_answer: bool },
}

/// How far a run has come.
pub(crate) enum RunProgress {
    Ends(End),
    Waits(Suspension),
    Asks(Suspension, Box<Query>),
}

/// How the last command has ended.
pub(crate) enum End {
    /// The reply is complete. It is empty if the commands were cancelled.
    Replied,
    Blocked(Wait),
    RolledBack,
}

impl Run {
    pub(crate) fn new(body: Body, group: Option<Box<Group>>, space: Workspace, locks: LockSet, tickets: Vec<Ticket>) -> Run {
        Run {
            body,
            group,
            next: 0,
            out: Vec::new(),
            space,
            locks,
            tickets,
            fetches: Fetches::default(),
            read_ahead: VecDeque::new(),
            continuation: None,
            exec_nanos: 0,
        }
    }

    #[cfg(test)]
    pub(super) fn trace_watch(&self, now: i64, recheck: &Recheck, broken: bool) {
        if let Some(client) = self.body.watcher() {
            // An EXEC that is not run forgets what was watched, too.
            tell(if *recheck == Recheck::Run { Trace::Exec { client, broken, now } } else { Trace::Unwatched { client } });
        }
    }

    /// Applies the result of the recheck. If the commands must not run, drops them and puts their reply into `out`.
    pub(crate) fn admit(&mut self, host: &mut Host, mut recheck: Recheck, is_watch_broken: bool) {
        if recheck == Recheck::Run && !is_watch_broken && !self.body.caller.session.is_loader {
            let changed_bytes = |store: &Store| {
                let shard_of = |key: &[u8]| self.space.shard_with(store.shard(), key);
                wanted_from(&self.body, 0).map(|wanted| fetch::changed_bytes(&shard_of, wanted)).sum()
            };
            recheck = host.refusal_of_changes(changed_bytes).map_or(recheck, Recheck::Refused);
        }
        if recheck != Recheck::Run {
            self.out = self.body.cancel(&mut host.core.counters, &recheck);
        } else if is_watch_broken {
            self.body.commands.clear();
            Reply::new(&mut self.out, self.body.caller.session.resp3).null_array();
        }
    }

    /// With `keeps`, prevents the caller's connection from being closed while the run is suspended. Without, lifts that, and
    /// closes the connection if a close was deferred.
    pub(crate) fn keep_connection(&self, connections: &mut Connections, keeps: bool) {
        let caller = self.body.caller;
        if caller.is_alive(connections) {
            let connection = &mut connections[caller.index];
            if std::mem::replace(&mut connection.client.in_transaction, keeps) && connection.link.closing.has_begun() {
                connections.io.push(Io::Close, caller.index);
            }
        }
    }

    /// Runs the commands, and then the other transactions of the group while the turn lasts. Only a group of [`GroupKind::Keys`]
    /// keeps its locks beyond that; for other kinds, the rest of the group asks for its locks again.
    pub(crate) fn advance(
        &mut self,
        host: &mut Host,
        scripts: &mut ScriptRunner,
        id: PendingId,
        mut resumed: Option<(Suspension, Wake)>,
    ) -> RunProgress {
        host.core.view.time.begin_commands();
        let turn_ends = host.core.view.time.last_stamp() + TURN_NANOS_MAX;
        let mut began = host.core.view.time.last_stamp();
        loop {
            let step = self.run_body(host, scripts, Some(id), resumed.take());
            let (RunProgress::Ends(End::Replied), Some(group)) = (&step, &mut self.group) else { return step };
            group.served.extend(self.space.serve_blocked(&mut host.core, &self.locks));
            self.space.collect_events(host.core.store.shard_mut());
            let now = host.core.view.time.last_stamp();
            let caller = self.body.caller;
            host.slice.transaction.note(now - std::mem::replace(&mut began, now), 1);
            group.replies.push(caller.origin.expect("a transaction in a group has an origin"), &mut self.out);
            let may_continue = now <= turn_ends || group.kind == GroupKind::Keys;
            let Some(next) = may_continue.then(|| group.queue.pop_front()).flatten() else { return step };
            if next.caller.session.client != caller.session.client {
                group.client_began = group.replies.len();
            }
            self.body = next;
            self.next = 0;
            self.space.now = None;
            self.space.told_micros = None;
            let recheck = recheck::in_group(host, group.kind, &self.body);
            #[cfg(test)]
            self.trace_watch(host.core.view.now(), &recheck, false);
            self.admit(host, recheck, false);
            if now > turn_ends {
                return RunProgress::Waits(Suspension::Turn);
            }
        }
    }

    /// Runs the commands of one transaction. `id`: `None` if they have their keys on this core's shard, and none of them waits.
    pub(crate) fn run_body(
        &mut self,
        host: &mut Host,
        scripts: &mut ScriptRunner,
        id: Option<PendingId>,
        resumed: Option<(Suspension, Wake)>,
    ) -> RunProgress {
        let began = host.core.view.time.last_stamp();
        host.begin_charging(self.body.caller.session.user);
        let progress = self.run_commands(host, scripts, id, resumed);
        host.end_charging();
        if self.body.is_exec() && !self.body.caller.session.is_loader {
            let Core { view, counters, .. } = &mut host.core;
            self.exec_nanos += view.time.last_stamp() - began;
            if matches!(progress, RunProgress::Ends(End::Replied)) {
                counters.transaction_took(view.node().registry.index_of_exec(), std::mem::take(&mut self.exec_nanos));
            }
        }
        progress
    }

    fn run_commands(
        &mut self,
        host: &mut Host,
        scripts: &mut ScriptRunner,
        id: Option<PendingId>,
        resumed: Option<(Suspension, Wake)>,
    ) -> RunProgress {
        #[cfg(test)]
        let _turn = TurnGuard::block(self.body.caller.session.client);
        let is_logged_group = self.body.is_exec() && !self.body.commands.is_empty();
        if self.body.is_exec() && self.next == 0 && self.out.is_empty() {
            Reply::new(&mut self.out, false).array(self.body.commands.len());
            self.space.log.iter_mut().filter(|_| is_logged_group).for_each(Effects::begin);
            #[cfg(test)]
            is_logged_group.then(|| tell(Trace::Block { client: self.body.caller.session.client, ends: false }));
        }
        let mut script = resumed.and_then(|(suspension, wake)| self.resume(host, suspension, wake));
        while script.is_some() || self.continuation.is_some() || self.next < self.body.commands.len() {
            if script.is_none() && self.continuation.is_none() {
                if id.is_some() && host.core.view.settings().is_tiered && !self.fetch_next(&mut host.core) {
                    return RunProgress::Waits(Suspension::Fetch);
                }
                self.next += 1;
                // A blocked client may have been answered during the reads.
                if matches!(self.body.form, Form::Retry(_)) && recheck::is_void(&host.core.connections, &self.body) {
                    continue;
                }
                if self.body.is_exec() && !self.may_run_queued(host) {
                    continue;
                }
                if id.is_some_and(|id| self.offload(&host.core.view, &host.offloads, id)) {
                    return RunProgress::Waits(Suspension::Command);
                }
            }
            // Not a copy: a value may be huge.
            let command = self.body.commands[self.next - 1].0;
            let args = std::mem::take(&mut self.body.commands[self.next - 1].1);
            let step = match command.run {
                Handler::Shard(_) => self.run_on_keys(host, command, args.args()),
                Handler::Node(_) => self.run_on_node(host, &mut scripts.cache, command, args.args()),
                Handler::Script(_) => {
                    let id = id.expect("commands with a script have their locks");
                    self.run_script(host, scripts, id, script.take(), (command, args.args()))
                }
            };
            self.body.commands[self.next - 1].1 = args;
            if let Some(step) = step {
                return step;
            }
        }
        if is_logged_group {
            self.space.log.iter_mut().for_each(Effects::end);
            #[cfg(test)]
            tell(Trace::Block { client: self.body.caller.session.client, ends: true });
        }
        if let Form::Exec { shown: Some((exec, args)), .. } = &self.body.form
            && self.body.caller.is_alive(&host.core.connections)
        {
            publish::feed_monitors(&mut host.core, &mut host.mesh, self.body.caller.index, exec, args.args());
        }
        RunProgress::Ends(End::Replied)
    }

    /// Whether the values of the next command are at hand. If not, the reads for the following commands begin too.
    fn fetch_next(&mut self, core: &mut Core) -> bool {
        let later_bodies = self.group.iter().flat_map(|group| &group.queue).flat_map(|body| wanted_from(body, 0));
        let mut commands = wanted_from(&self.body, self.next).chain(later_bodies);
        self.fetches = self.space.fetch(&core.view, &mut core.store, commands.next().expect("a command is left"));
        if self.fetches.are_done() {
            self.read_ahead.pop_front();
            return true;
        }
        // The first entry is the next command's own.
        self.read_ahead.resize_with(self.read_ahead.len().max(1), Fetches::default);
        for wanted in commands.take(READ_AHEAD_COMMANDS).skip(self.read_ahead.len() - 1) {
            if !core.store.reads.has_room() {
                break;
            }
            self.read_ahead.push_back(self.space.fetch(&core.view, &mut core.store, wanted));
        }
        false
    }

    /// Completes the command for which the transaction has waited. If that command is a script, returns it for the caller to
    /// continue.
    fn resume(&mut self, host: &mut Host, suspension: Suspension, wake: Wake) -> Option<Box<Running>> {
        let mut script = if let Suspension::Script { script, .. } = suspension { Some(script) } else { None };
        let mut reply = Vec::new();
        match wake {
            Wake::Turn => {}
            Wake::Gathered(gathered) => reply = gathered,
            Wake::Offloaded(offloaded) => self.complete_offloaded(host, *offloaded),
        }
        if self.body.is_exec() && self.body.caller.origin.is_none() && self.body.caller.is_alive(&host.core.connections) {
            // The command may have changed the session or the configuration.
            self.body.caller = Caller::of(&host.core.connections, self.body.caller.index);
            self.space.follow_settings(host.core.view.settings());
        }
        self.space.end_migration(host, &mut reply);
        match &mut script {
            Some(script) if !reply.is_empty() => script.answer(&reply),
            _ => self.out.append(&mut reply),
        }
        script
    }

    /// Checks the latest of EXEC's commands just before it runs, and shows it to monitors. The user or its rules may have changed
    /// since it was queued, even within the transaction. Returns false if it may not run; its error is then in `out`.
    fn may_run_queued(&mut self, host: &mut Host) -> bool {
        let Host { core, mesh, .. } = host;
        let caller = self.body.caller;
        let (command, args) = &self.body.commands[self.next - 1];
        // Transactions in a group were checked when they joined it, and are not shown.
        let Some(Connection { client, .. }) = caller.connection(&core.connections).filter(|_| caller.origin.is_none()) else {
            return true;
        };
        if client.special.has(Special::RESTRICTED)
            && let Err(denied) = client.may_send(command, args.args())
        {
            gate::log_denied(&core.view, &core.connections, caller.index, command, args.args(), denied, Context::Multi);
            let start = self.out.len();
            Reply::new(&mut self.out, false).error(&denied.error_in_exec());
            core.counters.error_reply(&self.out[start..]);
            host.audit(caller.session, (command, args.args()), Context::Multi, Answered::of_reply(&self.out[start..]));
            return false;
        }
        if matches!(self.body.form, Form::Exec { shown: Some(_), .. }) {
            let show = if command.is_script() { publish::show_to_monitors } else { publish::feed_monitors };
            show(core, mesh, caller.index, command, args.args());
        }
        true
    }

    fn run_on_keys(&mut self, host: &mut Host, command: &'static Registered, args: Args<'_>) -> Option<RunProgress> {
        let caller = self.body.caller;
        let session = self.body.caller.session;
        let shard_of = |key: &[u8]| self.space.shard_with(host.core.store.shard(), key);
        if let Some(error) = fetch::refusal_of_change(&host.core.view, &shard_of, Wanted { command, args, session: &session }) {
            let start = self.out.len();
            Reply::new(&mut self.out, false).error(&error);
            host.core.counters.commands[command.index].rejected += 1;
            host.core.counters.error_reply(&self.out[start..]);
            return None;
        }
        let may_block = !self.body.is_exec() && !session.is_loader;
        // A dropped reply does not count against the limit for the rest of the transaction: the client gets none of these replies.
        let earlier = self.out.len() + self.group.as_ref().map_or(0, |group| group.replies.len() - group.client_began);
        let reply_max = match session.output_max(&host.core.view.config().client_output_buffer_limit) {
            usize::MAX => usize::MAX,
            most => most.saturating_sub(earlier),
        };
        let counted = if matches!(self.body.form, Form::Retry(_)) { Counted::Retry } else { Counted::Call };
        let run = Execution { command, args, session, may_block, key: None, reply_max, counted };
        let start = self.out.len();
        let outcome = self.space.execute(&host.core.view, &mut host.core.store, &mut host.core.counters, &run, &mut self.out);
        if command.is_audited {
            host.audit(session, (command, args), Context::of(self.body.is_exec()), Answered::of_reply(&self.out[start..]));
        }
        if outcome.overflowed {
            caller.close_for_output(&host.core.view, &mut host.core.connections, &mut host.core.counters);
        }
        let slow = host.account(&run, &outcome);
        caller.keep_slow(&host.core.connections, &mut host.core.profiler, slow.map(|entry| *entry));
        outcome.wait.map(|wait| RunProgress::Ends(End::Blocked(wait)))
    }

    fn run_on_node(
        &mut self,
        host: &mut Host,
        scripts: &mut Scripts,
        command: &'static Registered,
        args: Args<'_>,
    ) -> Option<RunProgress> {
        let caller = self.body.caller;
        let mut bytes = Vec::new();
        let index = caller.index;
        let (continuation, earlier_nanos) = self.continuation.take().unzip();
        let session = caller.connection(&host.core.connections)?.client.session;
        let most = session.output_max(&host.core.view.config().client_output_buffer_limit);
        let mut reply = Reply::bounded(&mut bytes, session.resp3, most.saturating_sub(self.out.len()));
        let context = Context::of(self.body.is_exec());
        let action =
            match node::call(host, scripts, index, (command, args, continuation), Some(&mut self.space), context, &mut reply) {
                Action::Move(keys) => self.space.take_keys(
                    &host.core.view,
                    &mut host.core.store,
                    *keys,
                    caller.session,
                    Hidden::default(),
                    &mut reply,
                ),
                action => action,
            };
        let overflowed = reply.is_dropped();
        let nanos = earlier_nanos.unwrap_or(0) + host.core.view.time.lap();
        if !matches!(action, Action::Gather(_) | Action::Fetch(..)) {
            node::count(&mut host.core, &mut host.mesh, Some(index), command, args, nanos, &bytes);
        }
        self.out.extend_from_slice(&bytes);
        if overflowed {
            caller.close_for_output(&host.core.view, &mut host.core.connections, &mut host.core.counters);
        }
        // The command may have changed the database or the protocol for the following commands.
        self.body.caller = Caller::of(&host.core.connections, index);
        match action {
            Action::Gather(gather) => {
                return Some(RunProgress::Asks(
                    Suspension::Command,
                    Box::new(Query { index, gather, command, args: args.to_buf(), nanos }),
                ));
            }
            Action::Fetch(fetches, continuation) => {
                self.fetches = fetches;
                self.continuation = Some((continuation, nanos));
                return Some(RunProgress::Waits(Suspension::Fetch));
            }
            Action::Close => host.core.connections.close(index, true),
            _ => {}
        }
        None
    }

    /// Begins a script, or goes on with the `suspended` one.
    fn run_script(
        &mut self,
        host: &mut Host,
        scripts: &mut ScriptRunner,
        id: PendingId,
        suspended: Option<Box<Running>>,
        command: (&'static Registered, Args<'_>),
    ) -> Option<RunProgress> {
        let call = if let Form::Command(call) = &mut self.body.form { call.take() } else { None };
        let begin = || scripts.begin_in(host, &mut self.space, (self.body.caller, self.body.is_exec()), command, call);
        let script = suspended.map_or_else(begin, Ok).map_err(|refusal| self.out.extend_from_slice(&refusal)).ok()?;
        match scripts.continue_in(host, (id, &mut self.space), script, command, &mut self.out) {
            InTransaction::Ended => None,
            InTransaction::RolledBack => Some(RunProgress::Ends(End::RolledBack)),
            InTransaction::Yields(script) => Some(RunProgress::Waits(Suspension::Script { script, awaits_answer: false })),
            InTransaction::Asks(script, query) => {
                Some(RunProgress::Asks(Suspension::Script { script, awaits_answer: true }, query))
            }
        }
    }

    /// Hands the latest command and the scratch shard to the worker, if the command has a long value. True if it does.
    fn offload(&mut self, view: &CoreView, offloads: &Offloads, id: PendingId) -> bool {
        let (command, args) = &mut self.body.commands[self.next - 1];
        let session = self.body.caller.session;
        let Handler::Shard(definition) = command.run else { return false };
        if !keys::has_long_value(command.spec, args.args()) || view.is_loading() || !self.space.is_scratch() {
            return false;
        }
        let Backing::Scratch(mut scratch) = std::mem::take(&mut self.space.backing) else { unreachable!("checked") };
        let name_and_key = args.args().slice(0, 2).to_buf();
        let args = std::mem::replace(args, name_and_key);
        let now = *self.space.now.get_or_insert(view.now());
        offloads.start(view, move || {
            let mut reply = Vec::new();
            let outcome = scratch.execute(session.request(definition, args.args(), now), &mut reply);
            Completion::Command(id, Box::new(Offloaded { scratch, args, reply, outcome }))
        });
        true
    }

    fn complete_offloaded(&mut self, host: &mut Host, Offloaded { mut scratch, args, reply, outcome }: Offloaded) {
        self.space.log.iter_mut().for_each(|log| log.append(&mut scratch.effects));
        self.space.backing = Backing::Scratch(scratch);
        let command = self.body.commands[self.next - 1].0;
        let session = self.body.caller.session;
        let counted = Counted::Call;
        let run = Execution { command, args: args.args(), session, may_block: false, key: None, reply_max: usize::MAX, counted };
        host.core.view.time.stamp();
        let outcome =
            run.run(self.space.now.unwrap_or(host.core.view.now()), &mut host.core.counters, &mut self.out, |_, out| {
                out.extend_from_slice(&reply);
                outcome
            });
        let slow = host.account(&run, &outcome);
        self.body.caller.keep_slow(&host.core.connections, &mut host.core.profiler, slow.map(|entry| *entry));
        host.core.view.node().worker.discard(args);
    }
}

/// The commands of a transaction, from the one with index `first`.
fn wanted_from(body: &Body, first: usize) -> impl Iterator<Item = Wanted<'_>> {
    body.commands[first..].iter().map(|(command, args)| Wanted { command, args: args.args(), session: &body.caller.session })
}

/// Runs EXEC's commands at once. Their keys, and those that the client watches, are on this core's shard, and free.
pub(crate) fn exec_on_shard(host: &mut Host, scripts: &mut ScriptRunner, body: Body) {
    let shard = host.core.store.shard_mut().expect("free keys are in place");
    let index = body.caller.index;
    let is_watch_broken = body.watcher().is_some_and(|client| shard.watch_is_broken(client, host.core.view.now()));
    body.watcher().into_iter().for_each(|client| shard.watch.unwatch(client));
    shard.effects.begin();
    let mut run = Run::new(body, None, Workspace::default(), Vec::new(), Vec::new());
    #[cfg(test)]
    run.trace_watch(host.core.view.now(), &Recheck::Run, is_watch_broken);
    run.admit(host, Recheck::Run, is_watch_broken);
    let step = run.run_body(host, scripts, None, None);
    assert!(matches!(step, RunProgress::Ends(End::Replied)), "commands on keys run through");
    host.core.store.shard_mut().into_iter().for_each(|shard| shard.effects.end());
    host.core.connections.take_reply(&host.core.view, index, run.out);
    host.after_command();
}
