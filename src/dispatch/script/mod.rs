//! Running scripts.
//!
//! A script runs as one command: on this core's shard if that has its declared keys, and otherwise in a transaction to which these
//! keys are lent. The interpreter yields whenever the script calls a command ([`Engine::drive`]), and the command runs in the
//! script's workplace.
//!
//! A script may use undeclared keys. They may be on other shards, and the script may have written before it reaches them. So a
//! script that does not hold all of the node's keys copies each value before changing it ([`Undo`]). If it needs a key that it
//! does not hold, it is rolled back and runs again with all shards. Its [`Reach`](crate::exchange::functions::Reach) is marked, so
//! later runs go straight to the shard of its keys, or start with all shards. Cost: with several cores, a copy of each changed
//! value, and one extra run for each such script. A [confined](Program::is_confined) script on the shard of its keys pays nothing.
//!
//! A script that uses up its time slice, or waits for other cores, continues as an operation that holds whole shards: see
//! [`long`].

mod admission;
mod long;
mod tentative;

pub use long::LongScript;

use crate::acl::{Keys, User};
use crate::core::Core;
use crate::core::client::Special;
use crate::core::command::{Action, Gather};
use crate::core::connection::GroupKind;
use crate::core::counters::Ending;
use crate::core::registry::{Plan, Registered, Run};
use crate::core::scripts::{KEYS_AT, Program, Wanted, log_line};
use crate::core::session::Session;
use crate::core::slot_use::{SlotUse, request_bytes};
use crate::dispatch::Engine;
use crate::dispatch::mesh::batch::Item;
use crate::dispatch::mesh::message::OperationId;
use crate::dispatch::request::execute::{Counted, Execution};
use crate::dispatch::request::gate;
use crate::dispatch::request::gather::Measured;
use crate::dispatch::request::keys::{self, KeyHint, Target};
use crate::dispatch::txn::block::{Block, Workplace};
use crate::dispatch::txn::effects::Savepoint;
use crate::dispatch::txn::group::{Member, Members};
use crate::dispatch::txn::operations::Caller;
use crate::exchange::ConnectionId;
use crate::exchange::durability::Undurable;
use crate::observe::slowlog::SlowEntry;
use kvscript::{Callable, Interpreter, ScriptFlags, Start, Step};
use kvshard::command::ArgsBuf;
use kvshard::exec::Flushed;
use kvshard::keyspace::ClientId;
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::tracking::Reader;
use kvshard::undo::Undo;
use kvshard::{Args, Change, Error, Flags, Outcome, Reply, ShardId};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tentative::Tentative;

/// How long a script may run before it yields.
const SLICE_NANOS: u64 = 1_000_000;
/// The socketless client that runs node commands on behalf of scripts.
const SCRIPTS_CLIENT: ClientId = ClientId(u64::MAX - 2);

const NOT_FROM_SCRIPTS: Error = Error::Text("ERR This Redis command is not allowed from script");

/// A confined script cannot get this error, unless the proof is wrong.
const UNDECLARED: Error = Error::Text("ERR Script attempted to access a key that was not declared");

/// A script that has begun.
pub struct Running {
    interpreter: Box<Interpreter>,
    /// The script's code, until [`Engine::drive`] starts it.
    to_start: Option<Callable>,
    rules: Rules,
    program: Program,
    /// How many keys the script has declared.
    keys: usize,
    /// Location of the first declared key, if already computed.
    first_key: Option<KeyHint>,
    /// Undo log of the script's changes. `None`: the script holds all of the node's keys, and is never rolled back.
    undo: Option<Undo>,
    tentative: Tentative,
    /// The state of its block's log and the number of changes in its scratch shard when it began.
    savepoint: (Savepoint, usize),
    /// The changes of all its commands.
    outcome: Outcome,
    began_nanos: u64,
    /// End of the current time slice, on the core's clock. `None`: the script has just yielded.
    until_nanos: Option<u64>,
    /// Length of the block's output when the script sent a request to other cores; their answer is appended from there. `None`:
    /// no request is pending.
    asked_at: Option<usize>,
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
    is_out_of_memory: bool,
}

/// How far a script has come.
enum Progress {
    Ended,
    /// The script has used up its time slice.
    Slice,
    /// A node command needs answers from other cores.
    Asks(Box<Gather>),
    /// The script needs keys or log segments that its workplace lacks, and must restart.
    Leaves,
}

/// Whether a script's workplace has everything that a command needs.
enum AtHand {
    Yes,
    /// An operation has one of the keys at the moment.
    NotNow,
    /// The command needs an undeclared key on the only shard of the declared ones.
    OnItsShard,
    /// The command needs all shards, and will on later runs too.
    Never,
}

/// A script that was rolled back, and has to run again.
pub struct Restart {
    commands: Vec<(&'static Registered, ArgsBuf)>,
    /// See [`Block::flushes`].
    flushes: bool,
    /// It has only used up its time slice.
    is_long: bool,
}

impl Engine {
    fn is_restricted(&self, index: ConnectionId) -> bool {
        self.core.connections[index].client.special.has(Special::RESTRICTED)
    }

    /// Runs a script on this core's shard, which is in place with the declared keys. `None`: the reply comes later.
    pub fn run_script(
        &mut self,
        caller: Caller,
        (command, args): (&'static Registered, Args<'_>),
        wanted: Result<Wanted, Error>,
        key: Option<KeyHint>,
    ) -> Option<Vec<u8>> {
        let mut block = Block::new(Vec::new(), false);
        let is_one_of_several = self.core.node.cores > 1;
        if is_one_of_several && wanted.as_ref().is_ok_and(|wanted| wanted.program.needs_all() && !wanted.program.is_confined()) {
            self.begin_on_all(caller, command, args);
            return None;
        }
        let mut running = match wanted.and_then(|wanted| self.begin_script(caller, wanted, args)) {
            Ok(running) => running,
            Err(error) => return Some(self.refuse_script(caller, (command, args), &error)),
        };
        running.first_key = key.filter(|key| key.at as usize == KEYS_AT);
        let is_confined = running.program.is_confined();
        running.undo = (!is_confined && (is_one_of_several || !self.locks.is_quiet())).then(Undo::default);
        let shard = self.core.shard.as_mut().expect("the script is queued otherwise");
        shard.effects.begin();
        running.tentative.stats = shard.stats;
        match self.drive(&mut block, &mut running, args) {
            Progress::Ended => {
                let reply = self.end_script_in_place(running, command, args);
                self.show_held_messages(block.undurable);
                Some(reply)
            }
            progress @ (Progress::Slice | Progress::Asks(_)) if is_confined || !self.locks.has_keys() => {
                self.take_away(caller, (command, args.to_buf()), block, running, progress);
                None
            }
            _ => {
                running.take_back(&mut block, &mut self.core);
                self.core.scripts.give_back(running.abandon());
                self.begin_on_all(caller, command, args);
                None
            }
        }
    }

    /// Like [`Engine::end_script`], for a script that ran directly on the shard: also publishes events and serves blocked
    /// clients.
    fn end_script_in_place(&mut self, running: Running, command: &'static Registered, args: Args<'_>) -> Vec<u8> {
        self.core.shard.iter_mut().for_each(|shard| shard.effects.end());
        let reply = self.end_script(running, command, args);
        self.after_upkeep();
        self.serve_left();
        reply
    }

    /// Delivers what a script on this core's shard has published, now that its effects are complete. Only a node with one core
    /// runs such scripts, so the subscribers' output waits for the log by itself.
    fn show_held_messages(&mut self, token: Option<Undurable>) {
        if let Some(token) = token {
            drop(token);
            self.core.show_later_messages();
        }
    }

    pub fn wanted_script(&mut self, command: &'static Registered, args: Args<'_>) -> Result<Wanted, Error> {
        let Run::Script(definition) = command.run else { unreachable!("only commands that run scripts come here") };
        (definition.run)(&mut self.core, args)
    }

    /// Checks whether a script may run, and prepares it for [`Engine::drive`].
    fn begin_script(&mut self, caller: Caller, wanted: Wanted, args: Args<'_>) -> Result<Running, Error> {
        let Wanted { program, keys, is_read_only } = wanted;
        let is_out_of_memory = self.admit_script(program.flags(), caller.session, is_read_only)?;
        let seed = self.core.scratch.random.next();
        let (mut interpreter, callable) = self.core.scripts.take(&program, seed)?;
        self.core.scripts.load_json_settings(&self.core.node.scripts, &mut interpreter);
        let began_nanos = self.clock.nanos();
        let is_restricted = self.is_alive(caller) && self.is_restricted(caller.index);
        let caches = caller.session.caches.filter(|_| self.core.config.has(Change::TracksScriptReads));
        let rules = Rules {
            caller,
            session: Session { resp3: false, caches, ..caller.session },
            restricted: is_restricted.then(|| self.core.connections[caller.index].client.user.clone()),
            flags: program.flags(),
            slot: (keys > 0 && self.core.slots().is_some()).then(|| SlotId::of_key(args.at(KEYS_AT))),
            is_read_only: is_read_only || program.flags().has(ScriptFlags::NO_WRITES),
            shard: self.core.id,
            has_written: false,
            has_published: false,
            is_out_of_memory,
        };
        Ok(Running {
            interpreter,
            to_start: Some(callable),
            rules,
            program,
            keys,
            first_key: None,
            undo: None,
            tentative: Tentative::default(),
            savepoint: Default::default(),
            outcome: Outcome::default(),
            began_nanos,
            until_nanos: Some(began_nanos + SLICE_NANOS),
            asked_at: None,
        })
    }

    fn refuse_script(&mut self, caller: Caller, (command, args): (&'static Registered, Args<'_>), error: &Error) -> Vec<u8> {
        let mut reply = Vec::new();
        Reply::new(&mut reply, caller.session.resp3).error(error);
        let nanos = self.lap();
        self.core.counters.called(command.index, nanos, Ending::Failed);
        self.core.counters.replied(&reply);
        let slow = self.slow_in_script(command, args, nanos, &reply);
        self.keep_slow_of(caller, slow);
        reply
    }

    /// The entry for the slow log about a script, or about a node command in it, if there is to be one.
    #[inline]
    fn slow_in_script(&mut self, command: &'static Registered, args: Args<'_>, nanos: u64, reply: &[u8]) -> Option<SlowEntry> {
        if !self.core.is_notable(nanos, reply.len().max(args.extent())) {
            return None;
        }
        self.slow(command, args, &SlotUse { nanos, bytes_in: request_bytes(args), bytes_out: reply.len() as u64 })
    }

    #[inline]
    fn keep_slow_of(&mut self, caller: Caller, entries: impl IntoIterator<Item = SlowEntry>) {
        entries.into_iter().for_each(|entry| self.keep_slow(entry, self.is_alive(caller).then_some(caller.index)));
    }

    /// Updates the statistics for a finished script and returns its reply, which is empty if it exceeded the client's output
    /// limit.
    fn end_script(&mut self, mut running: Running, command: &'static Registered, args: Args<'_>) -> Vec<u8> {
        let (caller, reply) = (running.rules.caller, std::mem::take(running.interpreter.output()));
        if reply.is_empty() && self.is_alive(caller) && self.core.connections[caller.index].client.shows_reply() {
            self.close_for_output(caller.index);
        }
        let is_counted = running.interpreter.error_is_counted();
        #[cfg(test)]
        if !caller.session.is_loader {
            use crate::core::witness::{Event, tell};
            tell(Event::Script { core: self.core.id, session: caller.session, args });
        }
        self.show_unshown(&mut running.tentative);
        self.keep_slow_of(caller, running.tentative.take_slow());
        let Running { mut interpreter, outcome, began_nanos, .. } = running;
        self.core.scripts.store_json_settings(&self.core.node.scripts, &mut interpreter);
        self.core.scripts.give_back(interpreter);
        if outcome.has_changed() {
            self.changed(&outcome);
        }
        self.last_stamp = self.clock.nanos();
        let nanos = self.last_stamp - began_nanos;
        self.core.counters.called(command.index, nanos, Ending::of_reply(&reply));
        if !is_counted {
            self.core.counters.replied(&reply);
        }
        let slow = self.slow_in_script(command, args, nanos, &reply);
        self.keep_slow_of(caller, slow);
        reply
    }

    /// Runs a script until it ends or has to wait. `args`: the arguments of the calling command (EVAL, FCALL, ...).
    fn drive(&mut self, block: &mut Block, running: &mut Running, args: Args<'_>) -> Progress {
        #[cfg(test)]
        let _turn = crate::core::witness::TurnGuard::script((running.rules.session.client, self.core.id));
        block.now.get_or_insert(self.core.now);
        let until = *running.until_nanos.get_or_insert_with(|| self.clock.nanos() + SLICE_NANOS);
        let declared = args.slice(KEYS_AT, KEYS_AT + running.keys);
        let mut step = match running.to_start.take() {
            Some(callable) => {
                let (name, keys, session) = (running.program.name().as_bytes(), running.keys, running.rules.caller.session);
                let reply_max = session.output_max(&self.core.config.client_output_buffer_limit);
                running
                    .interpreter
                    .start(callable, &Start { name, args: args.from(KEYS_AT), keys, resp3: session.resp3, reply_max })
            }
            // Check the clock first: a script may do nothing but query other cores.
            None => Step::Slice,
        };
        loop {
            match step {
                Step::Ended => return Progress::Ended,
                Step::Slice => self.last_stamp = self.clock.nanos(),
                Step::Log(level) => log_line(level, running.interpreter.reply()),
                Step::MayRun => self.say_whether_allowed(running),
                Step::Command => {
                    if let Some(progress) = self.run_for_script(block, running, declared) {
                        return progress;
                    }
                }
            }
            if self.last_stamp > until {
                running.until_nanos = None;
                return Progress::Slice;
            }
            step = running.interpreter.go_on();
        }
    }

    /// Runs the command that the script has called. `None`: the reply is ready and the script can continue.
    fn run_for_script(&mut self, block: &mut Block, running: &mut Running, declared: Args<'_>) -> Option<Progress> {
        let Running { interpreter, rules, undo, tentative, program, .. } = running;
        rules.session.resp3 = interpreter.wants_resp3();
        let hidden = interpreter.hidden();
        let (args, reply) = interpreter.exchange();
        let found = self.core.node.registry.find(args);
        let admitted = self.refusal_in_script(found, args, rules).and_then(|command| {
            self.allowed_in_script(rules, command, args)?;
            if program.is_confined() && !are_declared(command, args, declared) {
                return Err(UNDECLARED);
            }
            let at_hand =
                undo.as_mut().map_or(AtHand::Yes, |undo| self.keep_for_undo(block, undo, rules, declared, (command, args)));
            if !self.goes_on(at_hand, program, declared) {
                return Ok(None);
            }
            self.check_slots(block, rules, command, args)?;
            Ok((!self.needs_segments(block, rules, command, args)?).then_some(command))
        });
        let command = match admitted {
            Ok(None) => return Some(Progress::Leaves),
            Ok(Some(command)) => command,
            Err(error) => {
                Reply::new(reply, false).error(&error);
                found.into_iter().for_each(|command| self.core.counters.commands[command.index].rejected += 1);
                self.core.counters.error_reply(reply);
                undo.iter().for_each(|_| tentative.count(found, None, reply));
                return None;
            }
        };
        let is_shown = self.special.monitored && !command.flags().any(Flags::SKIP_MONITOR | Flags::ADMIN);
        if is_shown && (!tentative.show_later(rules.session.db, command, args) || undo.is_none()) {
            self.show_unshown(tentative);
        }
        rules.has_written |= command.flags().has(Flags::WRITE);
        if let Run::Node(_) = command.run {
            return self.run_node_command_for_script(block, running, command);
        }
        let (session, began) = (rules.session, self.clock.nanos());
        self.last_stamp = began;
        let key = running
            .first_key
            .filter(|_| command.plan == Plan::OneKey(1) && args.get(1) == declared.get(0))
            .map(|key| KeyHint { at: 1, ..key });
        let run = Execution { command, args, session, may_block: false, key, reply_max: usize::MAX, counted: Counted::Call };
        let outcome = block.execute_hidden(&mut self.core, &run, hidden, reply);
        // For CLIENT TRACKING in Redis 7.0, any read by the script counts as a read of all declared keys.
        if let Some(core) =
            rules.caller.session.caches.filter(|_| session.caches.is_none() && command.flags().has(Flags::READONLY))
        {
            let reader = Reader { client: session.client, core };
            declared.iter().for_each(|key| block.shard_of(&mut self.core.shard, key).was_read(key, reader));
        }
        running.outcome.dirty += outcome.dirty;
        running.outcome.flushed = running.outcome.flushed.max(outcome.flushed);
        if let Some(entry) = self.account(&run, &Outcome { dirty: 0, flushed: Flushed::Nothing, ..outcome }) {
            tentative.log_later(*entry);
        }
        undo.iter().for_each(|_| tentative.count(Some(command), Some(self.last_stamp - began), reply));
        None
    }

    /// Whether a script has what its next command needs. If not, notes where its later runs have to begin.
    fn goes_on(&self, at_hand: AtHand, program: &Program, declared: Args<'_>) -> bool {
        let needs = match at_hand {
            AtHand::Yes => return true,
            AtHand::NotNow => return false,
            AtHand::OnItsShard => &program.reach().needs_shard,
            // On its shard it needs no copy of the value.
            AtHand::Never if program.is_confined() && self.are_on_one_shard(declared) => &program.reach().needs_shard,
            AtHand::Never => &program.reach().needs_all,
        };
        needs.store(true, Ordering::Relaxed);
        false
    }

    fn are_on_one_shard(&self, keys: Args<'_>) -> bool {
        let shard_of = |key: &[u8]| self.core.scratch.hasher.shard_of(SlotId::of_key(key));
        keys.iter().all(|key| shard_of(key) == shard_of(keys.at(0)))
    }

    fn show_unshown(&mut self, tentative: &mut Tentative) {
        tentative.take_unshown().into_iter().for_each(|(db, command, args)| self.show_of_script(db, command, args.args()));
    }

    /// Copies the values that a script's command is about to change, if the workplace has everything that the command needs.
    fn keep_for_undo(
        &mut self,
        block: &mut Block,
        undo: &mut Undo,
        rules: &Rules,
        declared: Args<'_>,
        (command, args): (&'static Registered, Args<'_>),
    ) -> AtHand {
        if let Run::Node(_) = command.run {
            // Messages to subscribers, replicas and other nodes can't be rolled back.
            return if command.flags().any(gate::MAY_WRITE | Flags::SHOWS_KEYSPACE) { AtHand::Never } else { AtHand::Yes };
        }
        if keys::is_about_all(command, args) || command.spec.spans_databases {
            return AtHand::Never;
        }
        let (db, now) = (rules.session.db, block.now.unwrap_or(self.core.now));
        for &used in Keys::of(command.spec, args).uses() {
            let key = args.at(used.index);
            let is_declared = || declared.iter().any(|other| other == key);
            let shard_of = |key: &[u8]| self.core.scratch.hasher.shard_of(SlotId::of_key(key));
            let is_free =
                || self.locks.are_free([key].into_iter().map(|key| self.locks.id(key))) && !self.participant.runs_late();
            let is_here = match block.place {
                Workplace::Scratch(_) if db == rules.caller.session.db && is_declared() => true,
                Workplace::Scratch(_)
                    if !declared.is_empty() && declared.iter().all(|other| shard_of(other) == shard_of(key)) =>
                {
                    return AtHand::OnItsShard;
                }
                Workplace::Scratch(_) => false,
                _ if shard_of(key) != rules.shard => false,
                Workplace::Own if !is_free() && !is_declared() => return AtHand::NotNow,
                _ => true,
            };
            if !is_here || !undo.keep(block.only_shard(&mut self.core.shard), db as usize, (command.spec, args), used, now) {
                return AtHand::Never;
            }
        }
        AtHand::Yes
    }

    /// Runs a node command for a script, through a hidden internal client.
    fn run_node_command_for_script(
        &mut self,
        block: &mut Block,
        running: &mut Running,
        command: &'static Registered,
    ) -> Option<Progress> {
        running.rules.has_published |= command.flags().has(Flags::MAY_REPLICATE);
        // Subscribers must not hear of the script's writes before these are in the log. An operation has its token from the start.
        if running.rules.has_published && block.undurable.is_none() {
            block.undurable = self.undurable_operation();
        }
        let index = self.scripts_client();
        self.core.connections[index].client.session = running.rules.session;
        let hidden = running.interpreter.hidden();
        let (args, out) = running.interpreter.exchange();
        let began = self.clock.nanos();
        let mut reply = Reply::new(out, running.rules.session.resp3);
        let action = match self.call(index, command, args, Some(block), &mut reply) {
            Action::Move(keys) => self.take_keys(block, *keys, running.rules.session, hidden, &mut reply),
            action => action,
        };
        // SELECT applies to the script's later commands, not to its client.
        running.rules.session.db = self.core.connections[index].client.session.db;
        match action {
            Action::Done => {
                let nanos = self.clock.nanos() - began;
                self.core.counters.called(command.index, nanos, Ending::of_reply(out));
                self.core.counters.replied(out);
                self.slow_in_script(command, args, nanos, out).into_iter().for_each(|entry| running.tentative.log_later(entry));
                running.undo.iter().for_each(|_| running.tentative.count(Some(command), Some(nanos), out));
                None
            }
            Action::Gather(gather) => Some(Progress::Asks(Box::new(gather))),
            _ => {
                out.clear();
                Reply::new(out, false).error(&NOT_FROM_SCRIPTS);
                None
            }
        }
    }

    /// Rolls back the block's script if it could not finish in this operation.
    pub fn take_back_script(&mut self, block: &mut Block) -> Option<Restart> {
        let mut running = block.script.take()?;
        // A script that holds all shards restarts only to get new log segments.
        let (flushes, is_long) = (running.program.reach().may_flush || block.has_all_shards(), running.until_nanos.is_none());
        running.take_back(block, &mut self.core);
        self.core.scripts.give_back(running.abandon());
        Some(Restart { commands: std::mem::take(&mut block.commands), flushes, is_long })
    }

    /// Runs a script again with all shards, and after it the rest of its group. If it has only taken too long for lent keys, it goes
    /// to its shard instead where possible, so that the other shards stay free.
    pub fn restart_script(&mut self, caller: Caller, restart: Restart, members: Option<Box<Members>>) {
        let Restart { commands, flushes, is_long } = restart;
        let (Some(mut members), Some(origin)) = (members, caller.origin) else {
            return self.begin_block_on_all(caller, Block { flushes, ..Block::new(commands, false) }, None);
        };
        self.look_at_node();
        let (command, args, session) = (commands[0].0, commands[0].1.args(), caller.session);
        let is_last = members.queue.iter().all(|member| member.caller.session.client != session.client);
        let may_send =
            is_long && is_last && self.special.paused.is_none() && self.is_alive(caller) && !self.is_restricted(caller.index);
        match keys::target(command, args, &self.core.scratch.hasher, self.core.id, &mut Vec::new()) {
            Target::One(shard) if may_send => {
                self.send_item(shard, Item { origin, session, command, may_block: false, may_restart: true, key: None }, args)
            }
            _ => {
                members.kind = GroupKind::AllShards;
                members.queue.push_front(Member { caller, commands, is_exec: false, script: None, flushes });
            }
        }
        self.begin_group(members);
    }

    fn scripts_client(&mut self) -> ConnectionId {
        let is_there = |&(index, generation): &(ConnectionId, u32)| {
            self.core.connections.get(index).is_some_and(|connection| connection.generation == generation)
        };
        if let Some((index, _)) = self.long_script.client.filter(is_there) {
            return index;
        }
        let client = self.inner_client(SCRIPTS_CLIENT);
        self.long_script.client = Some(client);
        client.0
    }

    /// Sends a script's command to other cores; the answer goes to operation `id`, which runs the script.
    fn ask_for_script(&mut self, gather: Gather, words: ArgsBuf, id: OperationId) {
        let index = self.scripts_client();
        let command = self.core.node.registry.find(words.args()).expect("it was found before");
        self.gather(index, gather, Measured { command, args: words.args(), nanos: 0 }, Some(id));
    }

    /// Resumes the script started by the block's latest command. False: the script is suspended again.
    pub fn go_on_with_script_in_block(&mut self, caller: Caller, block: &mut Block, id: Option<OperationId>) -> bool {
        let at = block.next - 1;
        let (command, args) = (block.commands[at].0, std::mem::take(&mut block.commands[at].1));
        let has_ended = self.run_script_in_block(caller, block, (command, args.args()), id);
        block.commands[at].1 = args;
        has_ended
    }

    fn begin_script_in_block(
        &mut self,
        caller: Caller,
        block: &mut Block,
        command: &'static Registered,
        args: Args<'_>,
    ) -> Result<Running, Error> {
        let wanted = block.wanted.take().map_or_else(|| self.wanted_script(command, args), Ok)?;
        let mut running = self.begin_script(caller, wanted, args)?;
        if let Workplace::Scratch(scratch) = &block.place {
            (running.undo, running.tentative.stats) = (Some(Undo::default()), scratch.stats);
            running.savepoint = (block.log.as_ref().map(|log| log.savepoint()).unwrap_or_default(), scratch.recorded_len());
        }
        block.log.iter_mut().filter(|_| !block.is_exec).for_each(|log| log.begin());
        Ok(running)
    }

    /// Starts or resumes a script as a command of an operation's block. False: the block is suspended, and resumes later.
    pub fn run_script_in_block(
        &mut self,
        caller: Caller,
        block: &mut Block,
        (command, args): (&'static Registered, Args<'_>),
        id: Option<OperationId>,
    ) -> bool {
        let id = id.expect("a transaction with scripts is an operation");
        let mut running = match block.script.take() {
            Some(mut running) => {
                if let Some(asked_at) = running.asked_at.take() {
                    let answer = block.out.split_off(asked_at);
                    running.interpreter.reply().extend_from_slice(&answer);
                }
                running
            }
            None => match self.begin_script_in_block(caller, block, command, args) {
                Ok(running) => Box::new(running),
                Err(error) => {
                    let reply = self.refuse_script(caller, (command, args), &error);
                    block.out.extend_from_slice(&reply);
                    return true;
                }
            },
        };
        // A core supports only one suspended script. Scripts that hold whole shards exclude each other, so only they may suspend.
        let may_wait = !matches!(block.place, Workplace::Scratch(_));
        match self.drive(block, &mut running, args) {
            Progress::Ended => {
                self.script_rests(id);
                block.end_script_group();
                let reply = self.end_script(*running, command, args);
                block.out.extend_from_slice(&reply);
                self.core.scripts.recycle(reply);
                true
            }
            Progress::Slice if may_wait => {
                self.note_long_script(id, running.facts(args, block));
                block.script = Some(running);
                false
            }
            Progress::Asks(gather) if may_wait => {
                if block.moving.is_some() {
                    self.note_long_script(id, running.facts(args, block));
                }
                running.asked_at = Some(block.out.len());
                let words = running.interpreter.call().to_buf();
                block.script = Some(running);
                self.ask_for_script(*gather, words, id);
                false
            }
            _ => {
                self.script_rests(id);
                block.end_script_group();
                block.script = Some(running);
                true
            }
        }
    }
}

/// Whether a command of a confined script uses none but its `declared` keys. Few declared keys are compared with each call's.
fn are_declared(command: &Registered, args: Args<'_>, declared: Args<'_>) -> bool {
    const COMPARED_MAX: usize = 8;
    let is_declared = |key: &[u8]| declared.iter().any(|other| other == key);
    match command.plan {
        _ if declared.len() > COMPARED_MAX => true,
        Plan::OneKey(at) => is_declared(args.at(at)),
        _ => args.from(1).iter().all(is_declared),
    }
}

impl Running {
    /// Rolls back the script's changes in its workplace. A script that holds all shards restarts only if it has not written.
    fn take_back(&mut self, block: &mut Block, core: &mut Core) {
        #[cfg(test)]
        {
            use crate::core::witness::{Event, tell};
            tell(Event::ScriptBreaksOff { script: (self.rules.session.client, core.id), undone: self.undo.is_some() });
        }
        let (Some(undo), own) = (self.undo.take(), &mut core.shard) else { return };
        self.tentative.take_back(&mut core.counters);
        match &mut block.place {
            Workplace::Scratch(scratch) => {
                scratch.truncate_recording(self.savepoint.1);
                block.log.iter_mut().for_each(|log| log.roll_back(&self.savepoint.0));
            }
            _ => drop(block.only_shard(own).effects.split_off_group()),
        }
        let shard = block.only_shard(own);
        let _unheard = shard.take_events();
        shard.stats = self.tentative.stats;
        undo.take_back(shard);
    }

    /// Aborts the script and returns its interpreter.
    fn abandon(mut self) -> Box<Interpreter> {
        self.interpreter.abandon();
        self.interpreter
    }
}
