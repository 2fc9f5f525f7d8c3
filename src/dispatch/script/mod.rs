//! Running scripts.
//!
//! A script runs where its keys are, as one command: the interpreter stops whenever it wants a command run ([`Engine::drive`]), and that runs in the script's
//! place. Nobody else comes between, as the core does nothing else meanwhile.
//!
//! A script may use keys that it has not declared. With one core they are at hand. With several they may be on another core, and the script may have written before it
//! comes to them. So a script that runs on one of several shards copies what it is about to change ([`Undo`]); if it wants what that shard does not
//! have, its changes are taken back, and it runs again as an operation that has all shards. That is noted with the script, which begins so the next time. Cost: a copy of
//! each changed value on several cores; two runs once for each such script, and an operation on all shards (60 to 100 µs) for each further run.
//!
//! A script that has used up its time, or asks other cores, becomes an operation that holds its shard: see [`long`].

mod admission;
mod long;

pub use long::LongScript;

use super::Engine;
use super::execute::{Counted, Execution};
use super::gather::Measured;
use super::lending::program::{Block, Workplace};
use super::mesh::OperationId;
use super::operations::Caller;
use super::route::{self, Target};
use crate::core::client::Special;
use crate::core::command::{Action, Gather};
use crate::core::connection::Stall;
use crate::core::counters::Ending;
use crate::core::registry::{Registered, Run};
use crate::core::scripts::{KEYS_AT, NO_FUNCTION, Program, Wanted, log_line};
use crate::core::session::Session;
use crate::core::slot_use::{SlotUse, request_bytes};
use kvscript::{Interpreter, ScriptFlags, Start, Step};
use kvshard::command::ArgsBuf;
use kvshard::effects::Beginning;
use kvshard::keyspace::ClientId;
use kvshard::keyspace::tracking::Reader;
use kvshard::undo::Undo;
use kvshard::{Args, Error, Flags, Outcome, Reply};
use std::sync::atomic::Ordering;

/// Time that a script may take in a row.
const SLICE_NANOS: u64 = 1_000_000;
/// The client without a socket that runs scripts' commands for the node itself.
const SCRIPTS_CLIENT: ClientId = ClientId(u64::MAX - 2);

const NOT_FROM_SCRIPTS: Error = Error::Text("ERR This Redis command is not allowed from script");

/// A script that has begun.
pub struct Running {
    interpreter: Interpreter,
    program: Program,
    /// That of the script's client; with the database and the protocol that the script has chosen for its commands.
    session: Session,
    /// The client's connection, if its user may not do everything.
    restricted: Option<usize>,
    /// A client that caches has read all declared keys as soon as the script reads anything, as in Redis. `None`: the client does not cache.
    caches: Option<(Reader, Vec<Box<[u8]>>)>,
    /// The time stands still for a script, milliseconds since 1970.
    now: i64,
    is_read_only: bool,
    /// The script has run a command that writes: it is not refused any other, and can't be killed.
    has_written: bool,
    is_out_of_memory: bool,
    /// What the script has changed, on one of several shards.
    undo: Option<Undo>,
    effects: Beginning,
    /// The changes of all its commands.
    outcome: Outcome,
    began_nanos: u64,
    /// Length of the block's output when the script has asked other cores. Their answer is what follows.
    asked_at: Option<usize>,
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

impl Engine {
    /// Begins a script of one of this core's connections. False: it is to be looked at again later.
    pub(super) fn start_script(&mut self, index: usize, command: &'static Registered, args: Args<'_>, target: Target) -> bool {
        if self.special.monitored {
            self.show_to_monitors(index, command, args);
        }
        let caller = self.caller(index);
        match target {
            // What a user may do is known where the client is.
            Target::One(shard) if shard != self.core.id && !self.is_restricted(index) => {
                return self.send(index, shard, command, args, None);
            }
            Target::One(shard) if shard == self.core.id && self.locks.blocks(command, args) => {
                self.park(index, command, args, None)
            }
            Target::One(shard) if shard == self.core.id => {
                // An answer that comes later may come before this call returns.
                self.core.connections[index].stall = Stall::Operation;
                if let Some(reply) = self.run_script(caller, command, args) {
                    self.core.connections[index].stall = Stall::None;
                    self.append_reply(index, &reply);
                }
            }
            _ => {
                self.core.connections[index].stall = Stall::Operation;
                self.begin_on_all(caller, command, args);
            }
        }
        true
    }

    fn is_restricted(&self, index: usize) -> bool {
        self.core.connections[index].client.special.has(Special::RESTRICTED)
    }

    /// Runs a script on this core's shard, which is in place with all of its keys. `None`: the reply comes later.
    pub(super) fn run_script(&mut self, caller: Caller, command: &'static Registered, args: Args<'_>) -> Option<Vec<u8>> {
        let mut block = Block::new(Vec::new(), false);
        let is_one_of_several = self.core.node.cores > 1;
        let wanted = self.wanted_script(command, args);
        if is_one_of_several && wanted.as_ref().is_ok_and(|wanted| wanted.program.reach().needs_all.load(Ordering::Relaxed)) {
            self.begin_on_all(caller, command, args);
            return None;
        }
        let (mut running, step) = match wanted.and_then(|wanted| self.begin_script(caller, wanted, args)) {
            Ok(begun) => begun,
            Err(error) => return Some(self.refuse_script(caller, command, &error)),
        };
        running.undo = is_one_of_several.then(Undo::default);
        let shard = self.core.shard.as_mut().expect("whoever needs all keys is parked otherwise");
        running.effects = shard.effects.begin_removable();
        match self.drive(&mut block, &mut running, step) {
            Progress::Ended => {
                if let Some(shard) = &mut self.core.shard {
                    shard.effects.end();
                }
                let reply = self.end_script(running, caller, command, args);
                if self.core.shard.as_ref().is_some_and(|shard| shard.has_events()) {
                    self.publish_events();
                }
                self.serve_left();
                Some(reply)
            }
            Progress::Leaves => {
                let shard = self.core.shard.as_mut().expect("it is in place");
                running.take_back(shard);
                self.core.scripts.give_back(running.abandon());
                self.begin_on_all(caller, command, args);
                None
            }
            progress @ (Progress::Slice | Progress::Asks(_)) => {
                self.take_away(caller, (command, args.to_buf()), block, running, progress);
                None
            }
        }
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
        let running = Running {
            interpreter,
            is_read_only: is_read_only || program.flags().has(ScriptFlags::NO_WRITES),
            program,
            restricted: Some(caller.index).filter(|&index| self.is_alive(caller) && self.is_restricted(index)),
            session: Session { resp3: false, caches: None, ..caller.session },
            caches: caller.session.caches.map(|core| {
                let declared = args.from(KEYS_AT).iter().take(keys);
                (Reader { client: caller.session.client, core }, declared.map(Box::from).collect())
            }),
            now: self.core.now,
            has_written: false,
            is_out_of_memory,
            undo: None,
            effects: Beginning::default(),
            outcome: Outcome::default(),
            began_nanos,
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

    /// Counts a script that has ended, and gives its reply.
    fn end_script(&mut self, mut running: Running, caller: Caller, command: &'static Registered, args: Args<'_>) -> Vec<u8> {
        let reply = std::mem::take(running.interpreter.output());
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
        let nanos = self.clock.nanos() - began_nanos;
        self.core.counters.called(command.index, nanos, Ending::of_reply(&reply));
        if !is_counted {
            self.core.counters.replied(&reply);
        }
        if self.core.is_notable(nanos, reply.len().max(args.extent())) {
            let alive = self.is_alive(caller);
            let used = SlotUse { nanos, bytes_in: request_bytes(args), bytes_out: reply.len() as u64 };
            self.log_slow(command, args, &used, alive.then_some(caller.index));
        }
        self.last_stamp = self.clock.nanos();
        reply
    }

    /// Lets a script run until it ends, or has to wait.
    fn drive(&mut self, block: &mut Block, running: &mut Running, mut step: Step) -> Progress {
        #[cfg(test)]
        let _turn = crate::core::witness::ScriptTurn::begin(running.session.client);
        let until = self.clock.nanos() + SLICE_NANOS;
        loop {
            match step {
                Step::Ended => return Progress::Ended,
                Step::Slice if self.clock.nanos() > until => return Progress::Slice,
                Step::Slice => {}
                Step::Log(level) => log_line(level, running.interpreter.reply()),
                Step::MayRun => self.say_whether_allowed(running),
                Step::Command => {
                    if let Some(progress) = self.run_for_script(block, running) {
                        return progress;
                    }
                }
            }
            step = running.interpreter.go_on();
        }
    }

    /// Runs the command that a script wants to run. `None`: its reply is there.
    fn run_for_script(&mut self, block: &mut Block, running: &mut Running) -> Option<Progress> {
        running.session.resp3 = running.interpreter.wants_resp3();
        let (logs, feeds) = running.interpreter.replicates();
        let (args, reply) = running.interpreter.exchange();
        let found = self.core.node.registry.find(args);
        let place = Place { session: running.session, has_written: running.has_written, flags: running.program.flags() };
        let allowed = self.refusal_in_script(found, args, &place, running.is_read_only, running.is_out_of_memory);
        let allowed = allowed.and_then(|command| self.allowed_in_script(running.restricted, command, args).map(|()| command));
        let allowed = allowed.and_then(|command| Ok((command, self.needs_segments(block, running.has_written, command, args)?)));
        let command = match allowed {
            Ok((_, true)) => return Some(Progress::Leaves),
            Ok((command, false)) => command,
            Err(error) => {
                let start = reply.len();
                Reply::new(reply, false).error(&error);
                if let Some(command) = found {
                    self.core.counters.commands[command.index].rejected += 1;
                }
                self.core.counters.error_reply(&reply[start..]);
                return None;
            }
        };
        let writes = command.flags().has(Flags::WRITE);
        if self.special.monitored && !command.flags().any(Flags::SKIP_MONITOR | Flags::ADMIN) {
            self.show_of_script(running.session.db, command, args);
        }
        if let Run::Node(_) = command.run {
            // What subscribers and replicas have heard can't be taken back.
            if running.undo.is_some() && command.flags().has(Flags::MAY_REPLICATE) {
                running.program.reach().needs_all.store(true, Ordering::Relaxed);
                return Some(Progress::Leaves);
            }
            return self.run_node_command_for_script(block, running, command);
        }
        if let Some(undo) = &mut running.undo {
            let own = self.core.id;
            let shard = shard_of(block, &mut self.core)?;
            let stays = !route::is_about_all(command, args)
                && !command.spec.spans_databases
                && undo.keep(shard, own, running.session.db as usize, command.spec, args, running.now);
            if !stays {
                running.program.reach().needs_all.store(true, Ordering::Relaxed);
                return Some(Progress::Leaves);
            }
        }
        running.has_written |= writes;
        self.last_stamp = self.clock.nanos();
        let session = running.session;
        let run =
            Execution { command, args, session, may_block: false, key: None, reply_max: usize::MAX, counted: Counted::Call };
        let keeps_effects = self.keeps_effects();
        let is_silent = writes && keeps_effects && !logs && !feeds;
        if is_silent {
            block.keep_effects(&mut self.core, false);
        }
        std::mem::swap(&mut block.out, reply);
        block.now = Some(running.now);
        let outcome = block.execute(&mut self.core, &run);
        std::mem::swap(&mut block.out, reply);
        if let Some((reader, keys)) = running.caches.as_ref().filter(|_| command.flags().has(Flags::READONLY)) {
            block.note_read(&mut self.core, *reader, keys);
        }
        running.outcome.dirty += outcome.dirty;
        running.outcome.flushed_all |= outcome.flushed_all;
        let _no_client = self.account(&run, args, &Outcome { dirty: 0, flushed_all: false, ..outcome });
        if is_silent {
            block.keep_effects(&mut self.core, keeps_effects);
        }
        None
    }

    /// Runs a command of the node itself for a script, by a client that nobody sees.
    fn run_node_command_for_script(
        &mut self,
        block: &Block,
        running: &mut Running,
        command: &'static Registered,
    ) -> Option<Progress> {
        let index = self.scripts_client();
        self.core.connections[index].client.session = running.session;
        let (args, out) = running.interpreter.exchange();
        let began = self.clock.nanos();
        let mut reply = Reply::new(out, running.session.resp3);
        let action = self.call(index, command, args, Some(block), &mut reply);
        // SELECT is about the script's further commands, and not about its client.
        running.session.db = self.core.connections[index].client.session.db;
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

    /// Has a script begin anew that has written nothing, and wants to flush: with new segments of the log.
    pub(in crate::dispatch) fn begin_in_segments(
        &mut self,
        caller: Caller,
        running: Running,
        commands: Vec<(&'static Registered, ArgsBuf)>,
    ) {
        #[cfg(test)]
        running.breaks_off(false);
        self.core.scripts.give_back(running.abandon());
        let mut block = Block::new(commands, false);
        block.flushes = true;
        self.begin_block_on_all(caller, block, None);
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
                let step = running.interpreter.go_on();
                (running, step)
            }
            None => match self.wanted_script(command, args).and_then(|wanted| self.begin_script(caller, wanted, args)) {
                Ok((running, step)) => {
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
        match self.drive(block, &mut running, step) {
            Progress::Ended => {
                self.script_rests();
                block.end_script_group();
                let reply = self.end_script(*running, caller, command, args);
                block.out.extend_from_slice(&reply);
                true
            }
            Progress::Slice => {
                let facts = running.facts(block, self.core.now);
                self.note_long_script(id, facts);
                block.script = Some(running);
                false
            }
            Progress::Asks(gather) => {
                running.asked_at = Some(block.out.len());
                let words = running.interpreter.call().to_buf();
                block.script = Some(running);
                self.ask_for_script(*gather, words, id);
                false
            }
            Progress::Leaves => {
                self.script_rests();
                block.end_script_group();
                block.script = Some(running);
                true
            }
        }
    }
}

/// What a script's commands are judged by.
struct Place {
    session: Session,
    has_written: bool,
    flags: ScriptFlags,
}

/// The one shard on which a script runs. `None`: it has all.
fn shard_of<'a>(block: &'a mut Block, core: &'a mut crate::core::Core) -> Option<&'a mut kvshard::Shard> {
    match &mut block.place {
        Workplace::Own => core.shard.as_deref_mut(),
        Workplace::Taken(shard) => Some(shard),
        Workplace::Scratch(_) | Workplace::Shards(_) => None,
    }
}

impl Running {
    /// Takes back what the script has done to its shard.
    fn take_back(&mut self, shard: &mut kvshard::Shard) {
        #[cfg(test)]
        self.breaks_off(true);
        let _undone = shard.effects.split_off(self.effects);
        let _unheard = shard.take_events();
        if let Some(undo) = self.undo.take() {
            undo.take_back(shard);
        }
    }

    #[cfg(test)]
    fn breaks_off(&self, undone: bool) {
        use crate::core::witness::{Event, tell};
        tell(Event::ScriptBreaksOff { client: self.session.client, undone });
    }

    /// The interpreter of a script that is not to go on.
    fn abandon(mut self) -> Interpreter {
        self.interpreter.abandon();
        self.interpreter
    }
}
