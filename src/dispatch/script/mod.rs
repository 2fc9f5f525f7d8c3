//! Running scripts.
//!
//! A script runs as one command: on this core's shard if that has its declared keys, and otherwise in a transaction that locks
//! these keys. The interpreter yields whenever the script calls a command ([`calls`]), and the command runs in the script's
//! workspace.
//!
//! A script may use undeclared keys. They may be on other shards, and the script may have written before it reaches them. So a
//! script that does not hold all of the node's keys keeps what it is about to change ([`Undo`]). If it needs a key that it does
//! not hold, it is rolled back and runs again with all shards. Its [`Reach`](crate::exchange::functions::Reach) notes that, and
//! later runs start with all shards as long as many runs need them. Cost: with several shards, an image of each change, and an
//! extra run now and then. A [confined](Program::is_confined) script on the shard of its keys pays nothing, and neither does one
//! that [stays in its slot](ScriptCall::stays_in_slot).
//!
//! A library's variables cannot be rolled back. So a function that is about to change them is treated like one that needs a key
//! that it does not hold, and from then on all calls of its [library](crate::exchange::functions::LibraryState) hold all shards.
//!
//! A script that uses up its time slice, or waits for other cores, continues as a transaction that holds whole shards: see
//! [`long`]. The runner begins no transaction itself; its results tell the caller what the script needs.

mod admission;
mod calls;
mod declared;
mod long;
mod tentative;
mod users;

use super::publish;
use crate::acl::User;
use crate::core::client::Client;
use crate::core::command::Continuation;
use crate::core::connections::Connections;
use crate::core::counters::{Counters, Ending};
use crate::core::registry::{Registered, Run};
use crate::core::replay_error;
use crate::core::scripts::{KEYS_AT, Program, ScriptCall, Scripts};
use crate::core::session::Session;
use crate::core::slot_use::{SlotUse, request_bytes};
use crate::core::store::Store;
use crate::core::timing::Profiler;
use crate::core::view::CoreView;
use crate::dispatch::host::Host;
use crate::dispatch::keys::KeyHint;
use crate::dispatch::locks::Ticket;
use crate::dispatch::mesh::pending::{Caller, PendingId};
use crate::dispatch::node::gather::Query;
use crate::dispatch::workspace::{Backing, Workspace};
use crate::exchange::ConnectionId;
use crate::observe::slowlog::SlowEntry;
use declared::KeySet;
use kvconfig::Config;
use kvscript::{Callable, Interpreter, ScriptFlags};
use kvshard::Effects;
use kvshard::keyspace::slot::SlotId;
use kvshard::tier::Fetches;
use kvshard::undo::Undo;
use kvshard::{Args, Change, Error, Outcome, Reply, ShardId};
use long::LongScript;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tentative::Tentative;

/// How long a script may run before it yields.
const SLICE_NANOS: u64 = 1_000_000;

/// A core's interpreters, which stay on its thread, and its long-running script.
pub(crate) struct ScriptRunner {
    pub cache: Scripts,
    long: Option<LongScript>,
    /// The client that runs scripts' node commands, with its generation.
    client: Option<(ConnectionId, u32)>,
}

/// A script that has begun.
pub(crate) struct Running {
    interpreter: Box<Interpreter>,
    /// The script's code, until [`ScriptRunner::drive`] starts it.
    to_start: Option<Callable>,
    rules: Rules,
    program: Program,
    /// How many keys the script has declared.
    keys: usize,
    key_set: KeySet,
    /// Location of the first declared key, if already computed.
    first_key: Option<KeyHint>,
    /// Undo log of the script's changes. `None`: the script holds all of the node's keys, and is never rolled back.
    undo: Option<Undo>,
    tentative: Tentative,
    /// The state of its transaction's log and the number of changes in its scratch shard when it began.
    savepoint: (usize, usize),
    /// The changes of all its commands.
    outcome: Outcome,
    began_nanos: u64,
    /// End of the current time slice, on the core's clock. `None`: the script has just yielded.
    until_nanos: Option<u64>,

    /// The script's latest command has not run, as it waits for the tier.
    repeats_call: bool,
    /// The reads from the tier for the script's latest command.
    fetches: Fetches,
    /// Set while a node command waits for those reads, with the nanoseconds that it has taken so far.
    continuation: Option<(&'static Registered, Continuation, u64)>,
    /// CLIENT TRACKING knows that the declared keys were read.
    has_tracked_keys: bool,
}

/// The state against which a script's commands are checked.
struct Rules {
    caller: Caller,
    /// The client's session, with the database and the protocol that the script has chosen for its commands.
    session: Session,
    /// The client's user when the script began. `None`: the user may do everything.
    restricted: Option<Arc<User>>,
    flags: ScriptFlags,
    /// In a cluster, the slot of the keys that the script has declared or used. `None`: there were none.
    slot: Option<SlotId>,
    is_read_only: bool,
    /// The shard on which the script runs, if it runs on one.
    shard: ShardId,
    /// The script has run a write command: its further writes are not refused, and it can't be killed.
    has_written: bool,
    /// The script has sent a message to subscribers, so it can't start again.
    has_published: bool,
    /// The script's interpreter holds its library's variables, so it can't start again.
    has_state: bool,
    /// The script is proven to need only keys of one slot, none of which is locked.
    is_confined_to_slot: bool,
    /// The script holds all keys, and has needed more than the shard of its declared ones.
    has_strayed: bool,
    is_out_of_memory: bool,
    /// The script is a command of MULTI/EXEC: the commands before it cannot be rolled back.
    is_in_exec: bool,
}

/// Why the interpreter has stopped.
enum Stop {
    Ended,
    /// The script has used up its time slice, or waits for the tier.
    Slice,
    /// A node command needs answers from other cores.
    Asks(Box<Query>),
    /// The script needs a key of its shard that others have locked, and must restart.
    MeetsLock,
    /// The script needs keys that its workspace lacks, or has [borrowed](crate::core::loans) memory, and must restart.
    Leaves,
}

/// The outcome of a script that has begun on this core's shard.
pub(crate) enum OnShard {
    Replied(Vec<u8>),
    /// Nothing has happened, and the script has to wait until no key of the shard is locked.
    NeedsShard,
    /// Nothing has happened, and the script has to run with all shards.
    NeedsAllShards,
    /// The script has taken the shard, and has to go on as a transaction.
    Suspended(Box<Suspended>),
}

pub(crate) struct Suspended {
    pub script: Box<Running>,
    pub space: Workspace,
    /// The claim on the shard.
    pub ticket: Ticket,
    /// What the script waits for. `None`: its next time slice.
    pub query: Option<Box<Query>>,
}

/// The outcome of a script in a transaction.
pub(crate) enum InTransaction {
    /// The reply is complete.
    Ended,
    /// It has to run again, with all shards.
    RolledBack,
    /// The script has used up its time slice.
    Yields(Box<Running>),
    /// The script waits for [`Running::answer`].
    Asks(Box<Running>, Box<Query>),
}

impl ScriptRunner {
    pub(crate) fn new(config: &Config) -> ScriptRunner {
        ScriptRunner { cache: Scripts::new(config), long: None, client: None }
    }

    /// The script or function that a command names.
    pub(crate) fn look_up(
        &mut self,
        view: &CoreView,
        store: &mut Store,
        command: &'static Registered,
        args: Args<'_>,
    ) -> Result<ScriptCall, Error> {
        let Run::Script(definition) = command.run else { unreachable!("only commands that run scripts come here") };
        (definition.run)(view.node(), &mut store.random, &mut self.cache, args)
    }

    /// Whether EXEC would run a script that may link keys.
    pub(crate) fn queue_may_link(&mut self, view: &CoreView, store: &mut Store, client: &Client) -> bool {
        let queue = client.transaction.iter().flat_map(|transaction| &transaction.queue);
        queue.filter(|(command, _)| command.is_script()).any(|(command, args)| {
            self.look_up(view, store, command, args.args()).is_ok_and(|call| call.may_link(view, args.args()))
        })
    }

    /// Runs a script on this core's shard, which is in place with the declared keys.
    #[inline]
    pub(crate) fn run_on_shard(
        &mut self,
        host: &mut Host,
        caller: Caller,
        (command, args): (&'static Registered, Args<'_>),
        call: Result<ScriptCall, Error>,
        key: Option<KeyHint>,
        is_confined_to_slot: bool,
    ) -> OnShard {
        let is_one_of_several = !host.core.view.has_all_keys();
        let is_confined = is_confined_to_slot || call.as_ref().is_ok_and(|call| call.program.is_confined());
        if is_one_of_several && !is_confined && call.as_ref().is_ok_and(|call| call.program.needs_all()) {
            return OnShard::NeedsAllShards;
        }
        let may_restart = !is_confined && (is_one_of_several || host.queue.locks().has_keys() || host.runs_late());
        let mut running = match call.and_then(|call| self.begin(host, caller, call, args, may_restart.then(Undo::default))) {
            Ok(running) => running,
            Err(error) => {
                return OnShard::Replied(refuse(
                    &mut host.core.view,
                    &host.core.connections,
                    &mut host.core.counters,
                    &mut host.core.profiler,
                    caller,
                    (command, args),
                    &error,
                ));
            }
        };
        running.rules.is_confined_to_slot = is_confined_to_slot;
        running.first_key = key.filter(|key| key.at as usize == KEYS_AT);
        let mut space = Workspace::default();
        let shard = host.core.store.shard_mut().expect("the script is queued otherwise");
        shard.effects.begin();
        running.tentative.stats = shard.stats;
        let may_suspend = |host: &Host| is_confined || !host.queue.locks().has_keys();
        match self.drive(host, &mut space, &mut running, args) {
            Stop::Ended => {
                host.core.store.shard_mut().into_iter().for_each(|shard| shard.effects.end());
                running.commit(&mut host.core.store, &mut space);
                let reply = self.end(host, running, command, args);
                host.after_command();
                publish::show_when_placed(&host.core.view, &mut host.mesh, space.undurable);
                OnShard::Replied(reply)
            }
            Stop::Slice if may_suspend(host) => suspend(host, space, running, None),
            Stop::Asks(query) if may_suspend(host) => suspend(host, space, running, Some(query)),
            stop => {
                self.roll_back(&mut host.core.store, &mut host.core.counters, &mut space, running);
                // Queued again, the script could end up behind a pause that waits for the shard. A transaction checks for a
                // pause, so it runs as one.
                if matches!(stop, Stop::Leaves) || host.core.view.conditions().paused.is_some() {
                    OnShard::NeedsAllShards
                } else {
                    OnShard::NeedsShard
                }
            }
        }
    }

    /// Begins a script as a command of a transaction. `call`: the script, if it was looked up already.
    ///
    /// # Errors
    /// The reply of a script that may not run.
    pub(crate) fn begin_in(
        &mut self,
        host: &mut Host,
        space: &mut Workspace,
        (caller, is_in_exec): (Caller, bool),
        (command, args): (&'static Registered, Args<'_>),
        call: Option<ScriptCall>,
    ) -> Result<Box<Running>, Vec<u8>> {
        let call = call.map_or_else(|| self.look_up(&host.core.view, &mut host.core.store, command, args), Ok);
        let begun = call.and_then(|call| self.begin(host, caller, call, args, space.is_scratch().then(Undo::default)));
        let mut running = Box::new(begun.map_err(|error| {
            refuse(
                &mut host.core.view,
                &host.core.connections,
                &mut host.core.counters,
                &mut host.core.profiler,
                caller,
                (command, args),
                &error,
            )
        })?);
        running.rules.is_in_exec = is_in_exec;
        if let Backing::Scratch(scratch) = &space.backing {
            running.tentative.stats = scratch.stats;
            running.savepoint = (space.log.as_ref().map(|log| log.len()).unwrap_or_default(), scratch.recorded_len());
        }
        space.log.iter_mut().filter(|_| !is_in_exec).for_each(Effects::begin);
        Ok(running)
    }

    /// Runs a script of transaction `txn` until it ends or has to wait. Its reply is appended to `out`.
    pub(crate) fn continue_in(
        &mut self,
        host: &mut Host,
        (txn, space): (PendingId, &mut Workspace),
        mut running: Box<Running>,
        (command, args): (&'static Registered, Args<'_>),
        out: &mut Vec<u8>,
    ) -> InTransaction {
        let stop = self.drive(host, space, &mut running, args);
        // A core supports only one suspended script. Scripts that hold whole shards exclude each other, so only they may suspend.
        let may_wait = !space.is_scratch();
        match stop {
            Stop::Slice if may_wait => {
                self.note_long(&host.core.view, txn, &running, args, space);
                InTransaction::Yields(running)
            }
            Stop::Asks(query) if may_wait => {
                if space.is_migrating() {
                    self.note_long(&host.core.view, txn, &running, args, space);
                }
                InTransaction::Asks(running, query)
            }
            Stop::Ended | Stop::Slice | Stop::Asks(_) | Stop::MeetsLock | Stop::Leaves => {
                self.end_long(&host.core.view, &host.mesh, txn);
                space.log.iter_mut().filter(|_| !running.rules.is_in_exec).for_each(Effects::end);
                if !matches!(stop, Stop::Ended) {
                    self.roll_back(&mut host.core.store, &mut host.core.counters, space, *running);
                    return InTransaction::RolledBack;
                }
                running.commit(&mut host.core.store, space);
                let reply = self.end(host, *running, command, args);
                out.extend_from_slice(&reply);
                self.cache.recycle(reply);
                InTransaction::Ended
            }
        }
    }

    /// Checks whether a script may run, and prepares it for [`ScriptRunner::drive`].
    fn begin(
        &mut self,
        host: &mut Host,
        caller: Caller,
        call: ScriptCall,
        args: Args<'_>,
        undo: Option<Undo>,
    ) -> Result<Running, Error> {
        let ScriptCall { program, keys, is_read_only } = call;
        let is_out_of_memory = admission::admit_script(host, program.flags(), caller.session, is_read_only)?;
        let core = &mut host.core;
        let restricted = users::restricted(&core.view, &core.connections, caller)?;
        let seed = core.store.random.next();
        let holds_all = undo.is_none();
        let (mut interpreter, callable) = self.cache.take(&program, holds_all, seed)?;
        self.cache.load_settings(&core.view.node().scripts, &mut interpreter);
        let began_nanos = core.view.time.nanos();

        let caches = caller.session.caches.filter(|_| core.view.config().has(Change::TracksScriptReads));
        let rules = Rules {
            caller,
            session: Session { resp3: false, caches, ..caller.session },
            restricted,
            flags: program.flags(),
            slot: (keys > 0 && core.view.slots().is_some()).then(|| SlotId::of_key(args.at(KEYS_AT))),
            is_read_only: is_read_only || program.flags().has(ScriptFlags::NO_WRITES),
            shard: core.view.id(),
            has_written: false,
            has_published: false,
            has_state: holds_all && program.has_state(),
            is_confined_to_slot: false,
            has_strayed: false,
            is_out_of_memory,
            is_in_exec: false,
        };
        Ok(Running {
            interpreter,
            to_start: Some(callable),
            rules,
            program,
            keys,
            first_key: None,
            key_set: KeySet::new(),
            undo,
            tentative: Tentative::default(),
            savepoint: Default::default(),
            outcome: Outcome::default(),
            began_nanos,
            until_nanos: Some(began_nanos + SLICE_NANOS),

            repeats_call: false,
            fetches: Fetches::default(),
            continuation: None,
            has_tracked_keys: false,
        })
    }

    /// Updates the statistics for a finished script and returns its reply, which is empty if it exceeded the client's output
    /// limit.
    fn end(&mut self, host: &mut Host, mut running: Running, command: &'static Registered, args: Args<'_>) -> Vec<u8> {
        let caller = running.rules.caller;
        let reply = std::mem::take(running.interpreter.output());
        if reply.is_empty() {
            caller.close_for_output(&host.core.view, &mut host.core.connections, &mut host.core.counters);
        }
        if host.core.view.conditions().is_leased && running.rules.has_written {
            host.core.view.own_state().script_write_ms.store(host.core.view.node().steady_ms(), Ordering::Relaxed);
        }
        let is_counted = running.interpreter.error_is_counted();
        #[cfg(test)]
        if !caller.session.is_loader {
            use crate::core::trace::{Event as Trace, tell};
            tell(Trace::Script { script: running.id(), session: caller.session, args });
        }
        calls::flush_monitor_lines(&mut host.core, &mut host.mesh, &mut running.tentative);
        caller.keep_slow(&host.core.connections, &mut host.core.profiler, running.tentative.take_slow());
        let Running { mut interpreter, outcome, began_nanos, rules, program, .. } = running;
        program.reach().note_run(rules.has_strayed);
        self.cache.store_json_settings(&host.core.view.node().scripts, &mut interpreter);
        self.cache.end_run(&program, rules.has_state, interpreter);
        if outcome.has_changed() {
            host.changed(&outcome);
        }
        host.core.view.time.stamp();
        let nanos = host.core.view.time.last_stamp() - began_nanos;
        if (program.needs_all() && !rules.is_confined_to_slot) || (rules.is_in_exec && host.core.view.node().cores > 1) {
            // The scripts of a slice share one hold on the shards, so only their time counts.
            host.core.counters.note_entangled(0);
            host.core.counters.exclusive_nanos += nanos;
        }
        host.core.counters.called(command.index, nanos, Ending::of_reply(&reply));
        if !is_counted {
            host.core.counters.replied(&reply);
        }
        if caller.session.is_loader && Ending::of_reply(&reply) == Ending::Failed {
            replay_error::handle(&host.core.view, &mut host.core.counters, caller.session.client, command.spec.name, &reply);
        }
        let slow =
            slow_in_script(&host.core.view, &mut host.core.counters, &mut host.core.profiler, command, args, nanos, &reply);
        caller.keep_slow(&host.core.connections, &mut host.core.profiler, slow);
        reply
    }

    /// Aborts a script, and rolls its changes back.
    fn roll_back(&mut self, store: &mut Store, counters: &mut Counters, space: &mut Workspace, mut running: Running) {
        #[cfg(test)]
        {
            use crate::core::trace::{Event as Trace, tell};
            tell(Trace::ScriptBreaksOff { script: running.id(), undone: running.undo.is_some() });
        }
        if let Some(undo) = running.undo.take() {
            running.tentative.take_back(counters);
            match &mut space.backing {
                Backing::Scratch(scratch) => {
                    scratch.truncate_recording(running.savepoint.1);
                    space.log.iter_mut().for_each(|log| log.truncate(running.savepoint.0));
                }
                _ => drop(space.only_shard(store.shard_mut()).effects.split_off_group()),
            }
            let shard = space.only_shard(store.shard_mut());
            let _unheard = shard.take_events();
            shard.stats = running.tentative.stats;
            undo.take_back(shard);
        } else if !space.has_all_shards() {
            // The script has only read. The keys that have expired meanwhile stay removed.
            space.only_shard(store.shard_mut()).effects.end();
        }
        running.interpreter.abandon();
        self.cache.end_run(&running.program, running.rules.has_state, running.interpreter);
    }
}

impl Running {
    /// Gives the script the reply to the command for which it has waited.
    pub(crate) fn answer(&mut self, reply: &[u8]) {
        self.interpreter.reply().extend_from_slice(reply);
    }

    /// Ends the slice. The next one begins with the same call, when the fetches are done.
    fn await_reads(&mut self) -> Stop {
        self.repeats_call = true;
        self.until_nanos = None;
        Stop::Slice
    }

    pub(crate) fn awaits_reads(&self) -> bool {
        !self.fetches.are_done()
    }

    fn commit(&mut self, store: &mut Store, space: &mut Workspace) {
        if let Some(undo) = self.undo.take() {
            undo.commit(space.only_shard(store.shard_mut()));
        }
    }

    #[cfg(test)]
    fn id(&self) -> crate::core::trace::ScriptId {
        (self.rules.session.client, self.began_nanos)
    }
}

/// Takes the shard out of the core for a script that has begun on it.
#[cold]
fn suspend(host: &mut Host, mut space: Workspace, running: Running, query: Option<Box<Query>>) -> OnShard {
    let ticket = host.queue.claim_for_script();
    // The script's invalidations so far are sent now, although it may still be rolled back.
    if let (Some(undo), Some(shard)) = (&running.undo, host.core.store.shard_mut()) {
        undo.disown_changes(shard);
    }
    space.backing = Backing::Taken(host.take_shard());
    OnShard::Suspended(Box::new(Suspended { script: Box::new(running), space, ticket, query }))
}

fn refuse(
    view: &mut CoreView,
    connections: &Connections,
    counters: &mut Counters,
    profiler: &mut Profiler,
    caller: Caller,
    (command, args): (&'static Registered, Args<'_>),
    error: &Error,
) -> Vec<u8> {
    let mut reply = Vec::new();
    Reply::new(&mut reply, caller.session.resp3).error(error);
    let nanos = view.time.lap();
    counters.called(command.index, nanos, Ending::Failed);
    counters.replied(&reply);
    if caller.session.is_loader {
        replay_error::handle(view, counters, caller.session.client, command.spec.name, &reply);
    }
    let slow = slow_in_script(view, counters, profiler, command, args, nanos, &reply);
    caller.keep_slow(connections, profiler, slow);
    reply
}

/// The entry for the slow log about a script, or about a node command in it, if there is to be one.
#[inline]
fn slow_in_script(
    view: &CoreView,
    counters: &mut Counters,
    profiler: &mut Profiler,
    command: &'static Registered,
    args: Args<'_>,
    nanos: u64,
    reply: &[u8],
) -> Option<SlowEntry> {
    if !profiler.is_notable(nanos, reply.len().max(args.extent())) {
        return None;
    }
    profiler.slow_entry(
        view,
        counters,
        command,
        args,
        &SlotUse { nanos, bytes_in: request_bytes(args), bytes_out: reply.len() as u64 },
    )
}
