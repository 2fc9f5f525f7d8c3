//! Commands that run as one: a command, or a transaction's, with the place where they find their keys and with what comes of them.
//!
//! Owns the state of such a run. Refuses to know how keys come to be there, and go back: see [`operation`](super::operation).

use super::apart::Share;
use crate::core::Core;
use crate::core::registry::Registered;
use crate::dispatch::execute::{Execution, on_one};
use crate::dispatch::log::BlockLog;
use crate::dispatch::migrate::OnTheirWay;
use crate::dispatch::script::{Follower, Running};
use crate::dispatch::snapshot::OnAllShards;
use crate::dispatch::{gate, whole};
use crate::exchange::durability::{Segment, Undurable};
use crossbeam_channel::Receiver;
use kvshard::codec::Prepared;
use kvshard::command::ArgsBuf;
use kvshard::effects::Hidden;
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::waiters::{DbKey, Wait};
use kvshard::shard::Event;
use kvshard::{Error, Outcome, Reply, Shard};

/// Commands that run as one.
pub struct Block {
    pub commands: Vec<(&'static Registered, ArgsBuf)>,
    pub next: usize,
    /// Commands of a transaction that its client's user may not run any more, in the order of their positions, with their replies.
    pub denied: Vec<(usize, Error)>,
    /// MULTI/EXEC: replies are framed as one array, and nothing waits.
    pub is_exec: bool,
    pub out: Vec<u8>,
    pub wait: Option<Wait>,
    /// The only command has run before, and its client has waited since.
    pub has_waited: bool,
    /// EXEC itself, while it and the commands are yet to be shown to those who monitor.
    pub unshown: Option<(&'static Registered, ArgsBuf)>,
    pub place: Workplace,
    /// The script that the block's last command has begun. `None`: it has ended, or is no script. At the end of the block: the script wants more than its place
    /// has, and is to begin anew.
    pub(in crate::dispatch) script: Option<Box<Running>>,
    /// The block's script is not the one for which the operation began. `None` for all other blocks.
    pub(in crate::dispatch) follower: Option<Follower>,
    /// A command is about every shard's keys: what the block does can only be logged in segments that are loaded after all that there are. FLUSHALL in one of
    /// several segments would also empty, or spare, what the others have.
    pub(in crate::dispatch) flushes: bool,
    /// The time for all commands of the block, milliseconds since 1970: no key expires amid a transaction or a script. `None`: none has run yet.
    pub(in crate::dispatch) now: Option<i64>,
    /// The shards run the only command each by itself, and lend nothing: their shares, in the order of the shards needed.
    pub apart: Option<Vec<Share>>,
    /// Keys that were sent to another node, which has not answered yet.
    pub(in crate::dispatch) moving: Option<OnTheirWay>,
    /// The next command's value, which another thread decodes, with the command's arguments.
    pub(in crate::dispatch) preparing: Option<Receiver<(ArgsBuf, Prepared)>>,
    /// Done first, once all shards are here.
    pub on_all_shards: Option<OnAllShards>,
    /// The shards stay claimed when they are given back; see [`OnAllShards`].
    pub freeze: Option<u32>,
    /// The logs go on in these segments, by shard, from this block on; an empty list: nothing is logged any more.
    pub segments: Option<Vec<Segment>>,
    /// Appending begins with these segments.
    pub begins_appending: bool,
    pub(in crate::dispatch) log: Option<BlockLog>,
    /// What the block does is not on disk before its end.
    pub(in crate::dispatch) undurable: Option<Undurable>,
    /// Keys of whole shards that the commands have filled and clients wait for, with their shards, in the order of filling.
    pub(in crate::dispatch) filled: Vec<(usize, DbKey)>,
    /// Keyspace events of commands on whole shards, in their order.
    pub(in crate::dispatch) events: Vec<Event>,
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
            denied: Vec::new(),
            is_exec,
            out: Vec::new(),
            wait: None,
            has_waited: false,
            unshown: None,
            place: Workplace::Own,
            script: None,
            follower: None,
            flushes: false,
            now: None,
            apart: None,
            moving: None,
            preparing: None,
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

    /// What a script has done is one group in the log.
    pub(in crate::dispatch) fn end_script_group(&mut self) {
        if !self.is_exec && !matches!(self.place, Workplace::Taken(_)) {
            self.log.iter_mut().for_each(BlockLog::end);
        }
    }

    /// Runs one of the commands where the block's keys are. Its reply is appended to `out`, and its effects go to the block's log.
    pub(in crate::dispatch) fn execute(&mut self, core: &mut Core, run: &Execution<'_>) -> Outcome {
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
                let outcome = whole::run_on_all(shards, &mut core.scratch, run.command, request, log, out);
                events.append(&mut core.scratch.take_events());
                for (at, shard) in shards.iter_mut().enumerate() {
                    events.append(&mut shard.take_events());
                    filled.extend(shard.waiters.take_ready().into_iter().map(|key| (at, key)));
                }
                outcome
            }
        });
        self.wait = outcome.wait;
        outcome
    }

    /// The shard in which the block looks for a key. `own`: that of this core.
    pub(in crate::dispatch) fn shard_of<'a>(&'a mut self, own: &'a mut Option<Box<Shard>>, key: &[u8]) -> &'a mut Shard {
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
    pub(in crate::dispatch) fn only_shard<'a>(&'a mut self, own: &'a mut Option<Box<Shard>>) -> &'a mut Shard {
        debug_assert!(!self.has_all_shards());
        self.shard_of(own, b"")
    }

    pub(in crate::dispatch) fn has_all_shards(&self) -> bool {
        matches!(self.place, Workplace::Shards(_))
    }

    /// Says who is not to get the effects that follow (`redis.set_repl`).
    pub(in crate::dispatch) fn hide_effects(&mut self, core: &mut Core, hidden: Hidden) {
        match self.place {
            Workplace::Own | Workplace::Taken(_) => self.only_shard(&mut core.shard).effects.hidden = hidden,
            Workplace::Scratch(_) | Workplace::Shards(_) => self.log.iter_mut().for_each(|log| log.hide(hidden)),
        }
    }

    /// None of the commands is to be run; the client hears `error`, if it still listens. Says which command was refused, by its
    /// place in the counters.
    pub(in crate::dispatch) fn call_off(&mut self, error: Option<&Error>, resp3: bool) -> Option<usize> {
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
