//! A block: a single command or a transaction that runs atomically, with its workplace and its results.
//!
//! Holds only the state of the run. For how keys are borrowed and returned, see [`lending`](super::lending).

use super::effects::BlockLog;
use super::group::{Member, Members};
use super::long_value::RunAside;
use super::operations::Caller;
use super::whole;
use crate::core::Core;
use crate::core::registry::Registered;
use crate::core::scripts::Wanted;
use crate::dispatch::cluster::migrate::OnTheirWay;
use crate::dispatch::durability::snapshot::OnAllShards;
use crate::dispatch::request::execute::{Execution, on_one};
use crate::dispatch::request::gate;
use crate::dispatch::script::Running;
use crate::exchange::durability::{Segment, Undurable};
use kvshard::command::ArgsBuf;
use kvshard::effects::Hidden;
use kvshard::keyspace::Value;
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::waiters::{DbKey, Wait};
use kvshard::shard::Event;
use kvshard::{Effects, Error, Flags, Outcome, Reply, Settings, Shard, ShardId};

/// Commands that run as one.
pub struct Block {
    pub commands: Vec<(&'static Registered, ArgsBuf)>,
    pub next: usize,
    /// MULTI/EXEC: replies are framed as one array, and no command blocks.
    pub is_exec: bool,
    pub out: Vec<u8>,
    /// The reply must wait until the effect of one of the commands is in force: see [`deferred`](crate::dispatch::request::deferred).
    pub is_deferred: bool,
    /// A key that the client watches has changed.
    pub is_watch_broken: bool,
    pub wait: Option<Wait>,
    /// The block's only command is a retry for a blocked client.
    pub has_waited: bool,
    /// The block has scripts flagged `no-writes`, and nothing else that may write. Found out only while writes are paused.
    pub only_reads: bool,
    /// The EXEC command, if there are MONITOR clients. They are shown each queued command as it runs, and then this.
    pub unshown: Option<(&'static Registered, ArgsBuf)>,
    pub place: Workplace,
    /// The unfinished script started by the block's latest command. `None`: that command has ended, or is not a script. If still
    /// set when the block ends, the script needs more than its workplace has and must restart.
    pub script: Option<Box<Running>>,
    /// The script that the only command names, if that was looked up already.
    pub wanted: Option<Wanted>,
    /// The other transactions of the block's group, which use the same workplace in turn. `None`: there is no group.
    pub members: Option<Box<Members>>,
    /// A command affects the keys of all shards, so the block must be logged in new segments, which load after all existing ones.
    /// Otherwise a FLUSHALL in one segment would wrongly delete, or miss, keys from the other segments.
    pub flushes: bool,
    /// The time for all commands of the block, milliseconds since 1970: no key expires amid a transaction or a script. `None`: none has run yet.
    pub now: Option<i64>,
    /// See [`Core::block_micros`].
    pub told_micros: Option<i64>,
    /// Keys that were sent to another node, which has not answered yet.
    pub moving: Option<OnTheirWay>,
    /// The latest command and the workplace, if they are just back from another thread.
    pub aside: Option<Box<RunAside>>,
    /// Callback that runs before the commands, once the operation holds all shards.
    pub on_all_shards: Option<OnAllShards>,
    /// Number of the last save during which the returned shards stay claimed; see [`OnAllShards`].
    pub freeze: Option<u32>,
    /// New log segments, one per shard, used from this block on. An empty list turns logging off.
    pub segments: Option<Vec<Segment>>,
    /// Appending begins with these segments.
    pub begins_appending: bool,
    pub log: Option<BlockLog>,
    /// Token that keeps others from being told of the block's effects before they are on disk.
    pub undurable: Option<Undurable>,
    /// With whole shards: keys that the commands filled and that blocked clients wait for, each with its shard, in the order they
    /// were filled.
    pub filled: Vec<(ShardId, DbKey)>,
    /// Keyspace events that were taken from the workplace, in their order.
    pub events: Vec<Event>,
}

/// Where a block's commands find their keys.
pub enum Workplace {
    /// This core's own shard.
    Own,
    /// This core's own shard, taken out of the core, which serves others meanwhile.
    Taken(Box<Shard>),
    /// A shard of the operation's own, holding the lent entries and nothing else.
    Scratch(Box<Shard>),
    /// All shards, lent whole.
    #[expect(clippy::vec_box, reason = "a shard is large, and moves as its box")]
    Shards(Vec<Box<Shard>>),
}

impl Block {
    pub fn new(commands: Vec<(&'static Registered, ArgsBuf)>, is_exec: bool) -> Self {
        Block {
            commands,
            next: 0,
            is_exec,
            out: Vec::new(),
            is_deferred: false,
            is_watch_broken: false,
            wait: None,
            has_waited: false,
            only_reads: false,
            unshown: None,
            place: Workplace::Own,
            script: None,
            wanted: None,
            members: None,
            flushes: false,
            now: None,
            told_micros: None,
            moving: None,
            aside: None,
            on_all_shards: None,
            freeze: None,
            segments: None,
            begins_appending: false,
            log: None,
            undurable: None,
            filled: Vec::new(),
            events: Vec::new(),
        }
    }

    /// Makes this the block of the next member of its group. Returns the member's caller.
    pub fn load(&mut self, Member { caller, commands, is_exec, script, .. }: Member) -> Caller {
        (self.commands, self.next, self.is_exec, self.wanted, self.now) = (commands, 0, is_exec, script, None);
        self.told_micros = None;
        caller
    }

    /// Bytes of replies that the block's client is about to get.
    pub(super) fn output_len(&self) -> usize {
        self.out.len() + self.members.as_ref().map_or(0, |members| members.replies.len() - members.client_began)
    }

    /// Moves the keyspace events so far out of the block and its workplace. `own`: the shard of this core.
    pub fn take_events(&mut self, own: &mut Option<Box<Shard>>) -> Vec<Event> {
        if !self.has_all_shards() {
            let mut newest = self.only_shard(own).take_events();
            self.events.append(&mut newest);
        }
        std::mem::take(&mut self.events)
    }

    /// Closes the log group that holds a script's effects.
    pub fn end_script_group(&mut self) {
        if !self.is_exec && !matches!(self.place, Workplace::Taken(_)) {
            self.log.iter_mut().for_each(BlockLog::end);
        }
    }

    /// Runs one of the commands where the block's keys are. Its reply is appended to `out`, and its effects go to the block's log.
    pub fn execute(&mut self, core: &mut Core, run: &Execution<'_>) -> Outcome {
        let Block { place, log, events, filled, out, now, .. } = self;
        let outcome = run.run(*now.get_or_insert(core.now), &mut core.counters, out, |request, out| match place {
            Workplace::Own => {
                let shard = core.shard.as_mut().expect("a local block runs with the shard in place");
                on_one(core.id, shard, run.command, request, out)
            }
            Workplace::Taken(shard) => on_one(core.id, shard, run.command, request, out),
            Workplace::Scratch(scratch) => {
                let outcome = scratch.execute(request, out);
                log.iter_mut().for_each(|log| log.take_from_scratch(scratch));
                outcome
            }
            Workplace::Shards(shards) => {
                let (outcome, used) = whole::run_on_all(shards, &mut core.scratch, run.command, request, log, out);
                events.append(&mut core.scratch.take_events());
                for (at, shard) in used.clone().zip(&mut shards[used]) {
                    events.append(&mut shard.take_events());
                    filled.extend(shard.waiters.take_ready().into_iter().map(|key| (ShardId::at(at), key)));
                }
                outcome
            }
        });
        self.wait = outcome.wait;
        outcome
    }

    /// The effects to which a command without keys is added, unless the block runs on the core's own shard or records none.
    pub fn open_effects(&mut self) -> Option<&mut Effects> {
        match &mut self.place {
            Workplace::Own => None,
            Workplace::Taken(shard) => Some(&mut shard.effects),
            Workplace::Scratch(_) | Workplace::Shards(_) => self.log.as_mut().and_then(BlockLog::whole),
        }
    }

    /// Gives the block's shards the core's settings, which CONFIG SET may have changed amid a transaction. The role and the pause
    /// stay as they were when the transaction was admitted.
    pub(super) fn follow_settings(&mut self, newest: &Settings) {
        let shards = match &mut self.place {
            Workplace::Own => return,
            Workplace::Taken(shard) | Workplace::Scratch(shard) => std::slice::from_mut(shard),
            Workplace::Shards(shards) => shards,
        };
        for shard in shards {
            let Settings { active_expire, replica, paused, .. } = shard.settings;
            shard.settings = Settings { active_expire, replica, paused, ..newest.clone() };
        }
    }

    /// The shard in which the block looks for a key. `own`: that of this core.
    pub fn shard_of<'a>(&'a mut self, own: &'a mut Option<Box<Shard>>, key: &[u8]) -> &'a mut Shard {
        match &mut self.place {
            Workplace::Own => own.as_mut().expect("a local block runs with the shard in place"),
            Workplace::Taken(shard) | Workplace::Scratch(shard) => shard,
            Workplace::Shards(shards) => {
                let owner = shards[0].hasher.shard_of(SlotId::of_key(key));
                &mut shards[owner]
            }
        }
    }

    /// The shard of a block that does not have all shards.
    pub fn only_shard<'a>(&'a mut self, own: &'a mut Option<Box<Shard>>) -> &'a mut Shard {
        debug_assert!(!self.has_all_shards());
        self.shard_of(own, b"")
    }

    /// The value of a key, if the block has all shards.
    pub fn value_in_shards(&self, db: usize, key: &[u8]) -> Option<Value<'_>> {
        let Workplace::Shards(shards) = &self.place else { return None };
        let key = shards[0].hasher.key(key);
        shards[shards[0].hasher.shard_of(key.slot)].dbs[db].value(&key)
    }

    pub fn has_all_shards(&self) -> bool {
        matches!(self.place, Workplace::Shards(_))
    }

    /// Like [`Block::execute`], but the effects may be hidden from the log or from replicas (`redis.set_repl`), and the reply is
    /// appended to `out`.
    #[inline(always)]
    pub fn execute_hidden(&mut self, core: &mut Core, run: &Execution<'_>, hidden: Hidden, out: &mut Vec<u8>) -> Outcome {
        // Only writes are hidden: the log and replicas must always see the expired keys that a read removes.
        let hides = hidden != Hidden::default() && run.command.flags().has(Flags::WRITE);
        if hides {
            self.hide_effects(core, hidden);
        } else if let (Workplace::Own, Some(shard), Some(now)) = (&self.place, &mut core.shard, self.now) {
            // The way of nearly all commands of scripts.
            return run.run_on(core.id, shard, now, &mut core.counters, out);
        }
        std::mem::swap(&mut self.out, out);
        let outcome = self.execute(core, run);
        std::mem::swap(&mut self.out, out);
        if hides {
            self.hide_effects(core, Hidden::default());
        }
        outcome
    }

    fn hide_effects(&mut self, core: &mut Core, hidden: Hidden) {
        match self.place {
            Workplace::Own | Workplace::Taken(_) => self.only_shard(&mut core.shard).effects.hidden = hidden,
            Workplace::Scratch(_) | Workplace::Shards(_) => self.log.iter_mut().for_each(|log| log.hide(hidden)),
        }
    }

    /// Cancels all commands and replies with `error`, if any. Returns the counter index of the command to count as rejected, if
    /// there is one.
    pub(super) fn call_off(&mut self, error: Option<&Error>, resp3: bool) -> Option<usize> {
        let commands = std::mem::take(&mut self.commands);
        self.unshown = None;
        self.out.clear();
        let (error, (command, _)) = (error?, commands.first()?);
        let mut reply = Reply::new(&mut self.out, resp3);
        if self.is_exec {
            reply.error(&gate::exec_abort(error))
        } else {
            reply.error(error)
        }
        (!self.is_exec).then_some(command.index)
    }

    /// A watched key has changed: EXEC answers null and runs nothing.
    pub fn break_off(&mut self, resp3: bool) {
        self.commands.clear();
        self.out.clear();
        Reply::new(&mut self.out, resp3).null_array();
    }
}
