//! Running scripts.
//!
//! A script runs as one command: on its core if its declared keys are on one, otherwise in an operation to which these keys are lent. The interpreter stops whenever
//! it wants a command run ([`Engine::drive`]), and that runs in the script's place.
//!
//! A script may use keys that it has not declared. They may be elsewhere, and the script may have written before it comes to them. So a script that does not
//! have all keys of the node at hand copies what it is about to change ([`Undo`]); if it wants more than it has, its changes are taken back, and it runs again as
//! an operation that has all shards. That is noted with the script, which begins so the next time. Cost: a copy of each changed value on several cores; two
//! runs once for each such script, and an operation on all shards (60 to 100 µs) for each further run, or each pipeline of runs: see [`follow`].
//!
//! A script that has used up its time, or asks other cores, goes on as an operation that holds whole shards: see [`long`].

mod admission;
mod asleep;
mod follow;
mod long;

pub use follow::Follower;
pub use long::LongScript;

use super::Engine;
use super::execute::{Counted, Execution};
use super::gather::Measured;
use super::lending::program::{Block, Workplace};
use super::mesh::OperationId;
use super::operations::Caller;
use super::route::{self, KeyHint, Target};
use crate::acl::{Keys, User};
use crate::core::client::Special;
use crate::core::command::{Action, Gather};
use crate::core::connection::Stall;
use crate::core::counters::Ending;
use crate::core::registry::{Plan, Registered, Run};
use crate::core::scripts::{KEYS_AT, NO_FUNCTION, Program, Wanted, log_line};
use crate::core::session::Session;
use crate::core::slot_use::{SlotUse, request_bytes};
use kvscript::{Interpreter, ScriptFlags, Start, Step};
use kvshard::command::ArgsBuf;
use kvshard::effects::{Beginning, Hidden};
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::tracking::Reader;
use kvshard::keyspace::{ClientId, Db, Key};
use kvshard::undo::Undo;
use kvshard::{Args, Error, Flags, Outcome, Reply, Shard};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Time that a script may take in a row.
const SLICE_NANOS: u64 = 1_000_000;
/// The client without a socket that runs scripts' commands for the node itself.
const SCRIPTS_CLIENT: ClientId = ClientId(u64::MAX - 2);

const NOT_FROM_SCRIPTS: Error = Error::Text("ERR This Redis command is not allowed from script");

/// A script that has begun.
pub struct Running {
    interpreter: Box<Interpreter>,
    rules: Rules,
    program: Program,
    /// How many keys the script has declared.
    keys: usize,
    /// The place of the first of them, if it is computed already.
    first_key: Option<KeyHint>,
    /// What the script has changed. `None`: it has all keys of the node at hand, and is never taken back.
    undo: Option<Undo>,
    effects: Beginning,
    /// The changes of all its commands.
    outcome: Outcome,
    began_nanos: u64,
    /// When the script has to let the core serve others, by the core's clock. `None`: it has just done so.
    until_nanos: Option<u64>,
    /// Length of the block's output when the script has asked other cores. Their answer is what follows.
    asked_at: Option<usize>,
}

/// What a script's commands are judged by.
struct Rules {
    caller: Caller,
    /// That of the script's client; with the database and the protocol that the script has chosen for its commands.
    session: Session,
    /// The client's user when the script began. `None`: the user may do everything.
    restricted: Option<Arc<User>>,
    flags: ScriptFlags,
    /// In a cluster, the slot of the keys that the script has declared or used. `None`: there were none.
    slot: Option<SlotId>,
    is_read_only: bool,
    /// The shard on which the script runs, if it runs on one.
    shard: usize,
    /// The script has run a command that writes: it is not refused any other, and can't be killed.
    has_written: bool,
    is_out_of_memory: bool,
}

/// How far a script has come.
enum Progress {
    Ended,
    /// It has used up its time for now.
    Slice,
    /// A command of the node itself asks other cores.
    Asks(Box<Gather>),
    /// It wants what its place does not have.
    Leaves,
}

/// Whether a script can run a command where it is.
enum AtHand {
    Yes,
    /// An operation has one of the keys at the moment.
    NotNow,
    /// The script will need all shards the next time, too.
    Never,
}

impl Engine {
    /// Begins a script of one of this core's connections. False: it is to be looked at again later.
    pub(super) fn start_script(
        &mut self,
        index: usize,
        command: &'static Registered,
        args: Args<'_>,
        target: Target,
        key: Option<KeyHint>,
    ) -> bool {
        if self.special.monitored {
            self.show_to_monitors(index, command, args);
        }
        let caller = self.caller(index);
        if target == Target::One(self.core.id) && !self.locks.blocks(command, args) {
            // An answer that comes later may come before this call returns.
            self.core.connections[index].stall = Stall::Operation;
            if let Some(reply) = self.run_script(caller, command, args, key) {
                self.core.connections[index].stall = Stall::None;
                self.append_reply(index, &reply);
                self.core.scripts.recycle(reply);
            }
            return true;
        }
        if let Target::One(owner) = target
            && self.run_script_asleep(caller, owner, (command, args), key)
        {
            return true;
        }
        let needs_all = self.wanted_script(command, args).is_ok_and(|wanted| wanted.program.needs_all());
        match target {
            // Only an operation of the client's own core knows what a restricted user may do.
            Target::One(shard) if !needs_all && !self.is_restricted(index) => match shard == self.core.id {
                true => self.park(index, command, args, key),
                false => return self.send(index, shard, command, args, key),
            },
            _ => self.begin_spanning(index, command, args, needs_all || route::keys(command, args).is_empty()),
        }
        true
    }

    fn is_restricted(&self, index: usize) -> bool {
        self.core.connections[index].client.special.has(Special::RESTRICTED)
    }

    /// Runs a script on this core's shard, which is in place with the declared keys. `None`: the reply comes later.
    pub(super) fn run_script(
        &mut self,
        caller: Caller,
        command: &'static Registered,
        args: Args<'_>,
        key: Option<KeyHint>,
    ) -> Option<Vec<u8>> {
        // The key's memory comes while the script is found and started.
        let fetch = |engine: &Engine, step: fn(&Db, &Key<'_>)| {
            if let Some((shard, key)) = engine.core.shard.as_ref().zip(key) {
                step(&shard.dbs[caller.session.db as usize], &key.key(args));
            }
        };
        fetch(self, Db::prefetch);
        let mut block = Block::new(Vec::new(), false);
        let is_one_of_several = self.core.node.cores > 1;
        let wanted = self.wanted_script(command, args);
        if is_one_of_several && wanted.as_ref().is_ok_and(|wanted| wanted.program.needs_all()) {
            self.begin_on_all(caller, command, args);
            return None;
        }
        fetch(self, Db::prefetch_entry);
        let (mut running, step) = match wanted.and_then(|wanted| self.begin_script(caller, wanted, args)) {
            Ok(begun) => begun,
            Err(error) => return Some(self.refuse_script(caller, command, &error)),
        };
        running.first_key = key.filter(|key| key.at as usize == KEYS_AT);
        running.undo = (is_one_of_several || !self.locks.is_quiet()).then(Undo::default);
        let shard = self.core.shard.as_mut().expect("the script is parked otherwise");
        running.effects = shard.effects.begin_removable();
        match self.drive(&mut block, &mut running, args, step) {
            Progress::Ended => Some(self.end_script_in_place(running, command, args)),
            progress @ (Progress::Slice | Progress::Asks(_)) if !self.locks.lends_keys() => {
                self.take_away(caller, (command, args.to_buf()), block, running, progress);
                None
            }
            _ => {
                running.take_back(&mut block, &mut self.core.shard);
                self.core.scripts.give_back(running.abandon());
                self.begin_on_all(caller, command, args);
                None
            }
        }
    }

    /// As [`Engine::end_script`], for one that has run on the shard in place: events and blocked clients have their turn.
    fn end_script_in_place(&mut self, running: Running, command: &'static Registered, args: Args<'_>) -> Vec<u8> {
        self.core.shard.iter_mut().for_each(|shard| shard.effects.end());
        let reply = self.end_script(running, command, args);
        self.after_upkeep();
        self.serve_left();
        reply
    }

    pub(super) fn wanted_script(&mut self, command: &'static Registered, args: Args<'_>) -> Result<Wanted, Error> {
        let Run::Script(definition) = command.run else { unreachable!("only commands that run scripts come here") };
        (definition.run)(&mut self.core, args)
    }

    /// Looks whether a script may run, and starts it.
    fn begin_script(&mut self, caller: Caller, wanted: Wanted, args: Args<'_>) -> Result<(Running, Step), Error> {
        let Wanted { program, keys, is_read_only } = wanted;
        let is_out_of_memory = self.admit_script(program.flags(), caller.session, is_read_only)?;
        let seed = self.core.scratch.random.next();
        let mut interpreter = self.core.scripts.take(&program, seed)?;
        let start = Start {
            name: program.name().as_bytes(),
            args: args.from(KEYS_AT),
            keys,
            resp3: caller.session.resp3,
            reply_max: caller.session.output_max(&self.core.config.client_output_buffer_limit),
        };
        let began_nanos = self.clock.nanos();
        let step = match &program {
            Program::Script(script) => interpreter.start(&script.digest, &start),
            Program::Function { library, .. } => interpreter.start_function(&library.digest, &start).ok_or(NO_FUNCTION)?,
        };
        let is_restricted = self.is_alive(caller) && self.is_restricted(caller.index);
        let rules = Rules {
            caller,
            session: Session { resp3: false, caches: None, ..caller.session },
            restricted: is_restricted.then(|| self.core.connections[caller.index].client.user.clone()),
            flags: program.flags(),
            slot: (keys > 0 && self.core.slots.is_some()).then(|| SlotId::of_key(args.at(KEYS_AT))),
            is_read_only: is_read_only || program.flags().has(ScriptFlags::NO_WRITES),
            shard: self.core.id,
            has_written: false,
            is_out_of_memory,
        };
        let running = Running {
            interpreter,
            rules,
            program,
            keys,
            first_key: None,
            undo: None,
            effects: Beginning::default(),
            outcome: Outcome::default(),
            began_nanos,
            until_nanos: Some(began_nanos + SLICE_NANOS),
            asked_at: None,
        };
        Ok((running, step))
    }

    fn refuse_script(&mut self, caller: Caller, command: &'static Registered, error: &Error) -> Vec<u8> {
        let mut reply = Vec::new();
        Reply::new(&mut reply, caller.session.resp3).error(error);
        self.core.counters.called(command.index, 0, Ending::Failed);
        self.core.counters.replied(&reply);
        reply
    }

    /// Counts a script that has ended, and gives its reply; an empty one if it was longer than the client may have.
    fn end_script(&mut self, mut running: Running, command: &'static Registered, args: Args<'_>) -> Vec<u8> {
        let (caller, reply) = (running.rules.caller, std::mem::take(running.interpreter.output()));
        if reply.is_empty() && self.is_alive(caller) && self.core.connections[caller.index].client.shows_reply() {
            self.close_for_output(caller.index);
        }
        let is_counted = running.interpreter.error_is_counted();
        #[cfg(test)]
        if !caller.session.is_loader {
            use crate::core::witness::{Event, tell};
            tell(Event::Script { session: caller.session, args });
        }
        let Running { interpreter, outcome, began_nanos, .. } = running;
        self.core.scripts.give_back(interpreter);
        if outcome.dirty > 0 || outcome.flushed_all {
            self.changed(&outcome);
        }
        self.last_stamp = self.clock.nanos();
        let nanos = self.last_stamp - began_nanos;
        self.core.counters.called(command.index, nanos, Ending::of_reply(&reply));
        if !is_counted {
            self.core.counters.replied(&reply);
        }
        if self.core.is_notable(nanos, reply.len().max(args.extent())) {
            let alive = self.is_alive(caller);
            let used = SlotUse { nanos, bytes_in: request_bytes(args), bytes_out: reply.len() as u64 };
            self.log_slow(command, args, &used, alive.then_some(caller.index));
        }
        reply
    }

    /// Lets a script run until it ends, or has to wait. `args`: those of the command that runs it.
    fn drive(&mut self, block: &mut Block, running: &mut Running, args: Args<'_>, mut step: Step) -> Progress {
        #[cfg(test)]
        let _turn = crate::core::witness::TurnGuard::script(running.rules.session.client);
        block.now.get_or_insert(self.core.now);
        let until = *running.until_nanos.get_or_insert_with(|| self.clock.nanos() + SLICE_NANOS);
        let declared = args.slice(KEYS_AT, KEYS_AT + running.keys);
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

    /// Runs the command that a script wants to run. `None`: its reply is there.
    fn run_for_script(&mut self, block: &mut Block, running: &mut Running, declared: Args<'_>) -> Option<Progress> {
        let Running { interpreter, rules, undo, program, .. } = running;
        rules.session.resp3 = interpreter.wants_resp3();
        let hidden = interpreter.hidden();
        let (args, reply) = interpreter.exchange();
        let found = self.core.node.registry.find(args);
        let admitted = self.refusal_in_script(found, args, rules).and_then(|command| {
            self.allowed_in_script(rules, command, args)?;
            match undo.as_mut().map_or(AtHand::Yes, |undo| self.keep_for_undo(block, undo, rules, declared, (command, args))) {
                AtHand::Yes => self.check_slots(block, rules, command, args)?,
                AtHand::NotNow => return Ok(None),
                AtHand::Never => {
                    program.reach().needs_all.store(true, Ordering::Relaxed);
                    return Ok(None);
                }
            }
            Ok((!self.needs_segments(block, rules.has_written, command, args)?).then_some(command))
        });
        let command = match admitted {
            Ok(None) => return Some(Progress::Leaves),
            Ok(Some(command)) => command,
            Err(error) => {
                Reply::new(reply, false).error(&error);
                found.into_iter().for_each(|command| self.core.counters.commands[command.index].rejected += 1);
                self.core.counters.error_reply(reply);
                return None;
            }
        };
        if self.special.monitored && !command.flags().any(Flags::SKIP_MONITOR | Flags::ADMIN) {
            self.show_of_script(rules.session.db, command, args);
        }
        if let Run::Node(_) = command.run {
            return self.run_node_command_for_script(block, running, command);
        }
        rules.has_written |= command.flags().has(Flags::WRITE);
        self.last_stamp = self.clock.nanos();
        let session = rules.session;
        let key = running
            .first_key
            .filter(|_| command.plan == Plan::OneKey(1) && args.get(1) == declared.get(0))
            .map(|key| KeyHint { at: 1, ..key });
        let run = Execution { command, args, session, may_block: false, key, reply_max: usize::MAX, counted: Counted::Call };
        // All have to hear of expired keys that a read removes.
        let hides = hidden != Hidden::default() && command.flags().has(Flags::WRITE);
        if hides {
            block.hide_effects(&mut self.core, hidden);
        }
        std::mem::swap(&mut block.out, reply);
        let outcome = block.execute(&mut self.core, &run);
        std::mem::swap(&mut block.out, reply);
        if hides {
            block.hide_effects(&mut self.core, Hidden::default());
        }
        // A client that caches has read all declared keys as soon as the script reads anything, as in Redis.
        if let Some(core) = rules.caller.session.caches.filter(|_| command.flags().has(Flags::READONLY)) {
            let reader = Reader { client: session.client, core };
            declared.iter().for_each(|key| block.shard_of(&mut self.core.shard, key).was_read(key, reader));
        }
        running.outcome.dirty += outcome.dirty;
        running.outcome.flushed_all |= outcome.flushed_all;
        let _no_client = self.account(&run, args, &Outcome { dirty: 0, flushed_all: false, ..outcome });
        None
    }

    /// Copies what a script's command is about to change, if the script's place has all that the command needs.
    fn keep_for_undo(
        &mut self,
        block: &mut Block,
        undo: &mut Undo,
        rules: &Rules,
        declared: Args<'_>,
        (command, args): (&'static Registered, Args<'_>),
    ) -> AtHand {
        if let Run::Node(_) = command.run {
            // What subscribers and replicas have heard can't be taken back.
            return if command.flags().has(Flags::MAY_REPLICATE) { AtHand::Never } else { AtHand::Yes };
        }
        if route::is_about_all(command, args) || command.spec.spans_databases {
            return AtHand::Never;
        }
        let (db, now) = (rules.session.db, block.now.unwrap_or(self.core.now));
        for &used in Keys::of(command.spec, args).uses() {
            let key = args.at(used.index);
            let is_declared = || declared.iter().any(|other| other == key);
            let is_here = match block.place {
                Workplace::Scratch(_) => db == rules.caller.session.db && is_declared(),
                Workplace::Own if !self.locks.are_free([key].into_iter()) && !is_declared() => return AtHand::NotNow,
                _ => self.core.scratch.hasher.shard_of(SlotId::of_key(key)) == rules.shard,
            };
            if !is_here || !undo.keep(block.only_shard(&mut self.core.shard), db as usize, (command.spec, args), used, now) {
                return AtHand::Never;
            }
        }
        AtHand::Yes
    }

    /// Runs a command of the node itself for a script, by a client that nobody sees.
    fn run_node_command_for_script(
        &mut self,
        block: &Block,
        running: &mut Running,
        command: &'static Registered,
    ) -> Option<Progress> {
        let index = self.scripts_client();
        self.core.connections[index].client.session = running.rules.session;
        let (args, out) = running.interpreter.exchange();
        let began = self.clock.nanos();
        let mut reply = Reply::new(out, running.rules.session.resp3);
        let action = self.call(index, command, args, Some(block), &mut reply);
        // SELECT is about the script's further commands, and not about its client.
        running.rules.session.db = self.core.connections[index].client.session.db;
        match action {
            Action::Done => {
                let nanos = self.clock.nanos() - began;
                self.core.counters.called(command.index, nanos, Ending::of_reply(out));
                self.core.counters.replied(out);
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

    /// Ends the script that has left an operation's block, if one has. Returns the block in which it is to begin anew, with all shards.
    pub(in crate::dispatch) fn take_back_script(&mut self, caller: Caller, block: &mut Block) -> Option<Block> {
        let mut running = block.script.take()?;
        let may_flush = running.program.reach().may_flush;
        running.take_back(block, &mut self.core.shard);
        self.core.scripts.give_back(running.abandon());
        if let Some(follower) = block.follower {
            self.put_back_script(caller, follower);
            return None;
        }
        let mut anew = Block::new(std::mem::take(&mut block.commands), false);
        // A script that has all shards leaves only for new segments of the log.
        anew.flushes = may_flush || block.has_all_shards();
        Some(anew)
    }

    fn scripts_client(&mut self) -> usize {
        let is_there = |&(index, generation): &(usize, u32)| {
            self.core.connections.get(index).is_some_and(|connection| connection.generation == generation)
        };
        if let Some((index, _)) = self.long_script.client.filter(is_there) {
            return index;
        }
        let client = self.inner_client(SCRIPTS_CLIENT);
        self.long_script.client = Some(client);
        client.0
    }

    /// Asks other cores for a script's command; the answer goes to the operation `id`, in which the script runs.
    fn ask_for_script(&mut self, gather: Gather, words: ArgsBuf, id: OperationId) {
        let index = self.scripts_client();
        let command = self.core.node.registry.find(words.args()).expect("it was found before");
        self.gather(index, gather, Measured { command, args: words.args(), nanos: 0 }, Some(id));
    }

    /// Goes on with the script that the block's last command has begun. False: it goes on later.
    pub(super) fn go_on_with_script_in_block(&mut self, caller: Caller, block: &mut Block, id: Option<OperationId>) -> bool {
        let at = block.next - 1;
        let (command, args) = (block.commands[at].0, std::mem::take(&mut block.commands[at].1));
        let has_ended = self.run_script_in_block(caller, block, (command, args.args()), id);
        block.commands[at].1 = args;
        has_ended
    }

    /// Runs a script as a command of an operation's block, or goes on with it. False: the block goes on later.
    pub(in crate::dispatch) fn run_script_in_block(
        &mut self,
        caller: Caller,
        block: &mut Block,
        (command, args): (&'static Registered, Args<'_>),
        id: Option<OperationId>,
    ) -> bool {
        let id = id.expect("a transaction with scripts is an operation");
        let (mut running, step) = match block.script.take() {
            Some(mut running) => {
                if let Some(asked_at) = running.asked_at.take() {
                    let answer = block.out.split_off(asked_at);
                    running.interpreter.reply().extend_from_slice(&answer);
                }
                // The clock comes first: a script may do nothing but ask.
                (running, Step::Slice)
            }
            None => match self.wanted_script(command, args).and_then(|wanted| self.begin_script(caller, wanted, args)) {
                Ok((mut running, step)) => {
                    running.undo = (!block.has_all_shards()).then(Undo::default);
                    block.log.iter_mut().filter(|_| !block.is_exec).for_each(super::log::BlockLog::begin);
                    (Box::new(running), step)
                }
                Err(error) => {
                    let reply = self.refuse_script(caller, command, &error);
                    block.out.extend_from_slice(&reply);
                    return true;
                }
            },
        };
        // A core has room for one script that waits. Those with whole shards exclude each other.
        let may_wait = !matches!(block.place, Workplace::Scratch(_));
        match self.drive(block, &mut running, args, step) {
            Progress::Ended => {
                self.script_rests(id);
                block.end_script_group();
                let reply = self.end_script(*running, command, args);
                block.out.extend_from_slice(&reply);
                true
            }
            Progress::Slice if may_wait => {
                self.note_long_script(id, running.facts(args, block));
                block.script = Some(running);
                false
            }
            Progress::Asks(gather) if may_wait => {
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

impl Running {
    /// Takes back what the script has done in its place. One that has all shards has not written when it leaves.
    fn take_back(&mut self, block: &mut Block, own: &mut Option<Box<Shard>>) {
        #[cfg(test)]
        {
            use crate::core::witness::{Event, tell};
            tell(Event::ScriptBreaksOff { client: self.rules.session.client, undone: self.undo.is_some() });
        }
        let Some(undo) = self.undo.take() else { return };
        match &mut block.place {
            Workplace::Scratch(scratch) => {
                // The keys' own shards are to hear of no change.
                scratch.begin_recording();
                // The log stays: the operation may still remove an expired key when it looks after blocked clients.
                block.log.iter_mut().for_each(super::log::BlockLog::clear);
            }
            _ => drop(block.only_shard(own).effects.split_off(self.effects)),
        }
        let shard = block.only_shard(own);
        let _unheard = shard.take_events();
        undo.take_back(shard);
    }

    /// The interpreter of a script that is not to go on.
    fn abandon(mut self) -> Box<Interpreter> {
        self.interpreter.abandon();
        self.interpreter
    }
}
