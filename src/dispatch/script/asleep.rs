//! Runs a script on the shard of a sleeping core, as [`lend`](crate::dispatch::lend) does for commands.
//!
//! This also applies in long pipelines: a script sent to another core stalls its connection, so the two cores would not work in
//! parallel anyway. A script that does not finish at once is rolled back and takes the normal path.

use super::Progress;
use crate::core::registry::Registered;
use crate::dispatch::Engine;
use crate::dispatch::lending::program::Block;
use crate::dispatch::operations::Caller;
use crate::dispatch::route::KeyHint;
use kvshard::Args;
use kvshard::undo::Undo;

/// Backoff after a rolled-back attempt, so that failed attempts take at most 1% of the core's time.
const PAUSE_NANOS: u64 = 100 * super::SLICE_NANOS;

impl Engine {
    /// Runs a script whose declared keys belong to core `owner`, and replies. The client's earlier commands must have ended.
    /// False: the script had no effect.
    pub(super) fn run_script_asleep(
        &mut self,
        caller: Caller,
        owner: usize,
        (command, args): (&'static Registered, Args<'_>),
        key: Option<KeyHint>,
    ) -> bool {
        if owner == self.core.id || self.last_stamp < self.sends_scripts_until {
            return false;
        }
        let Some(mut shard) = self.borrow_for(owner, command, key) else { return false };
        let mut reply = None;
        // A script may evict keys before it starts, and only a shard's own core may do that.
        if !self.special.memory_limited && self.leaves_nothing(&shard) {
            let own = self.core.shard.replace(shard);
            reply = self.try_script(caller, owner, command, args);
            shard = std::mem::replace(&mut self.core.shard, own).expect("it was put there above");
        }
        self.mesh.put_back(owner, shard);
        let Some(reply) = reply else { return false };
        self.core.counters.on_sleeping_cores += 1;
        self.append_reply(caller.index, &reply);
        self.core.scripts.recycle(reply);
        true
    }

    /// Runs a script on the shard of core `owner`, which is temporarily in `core.shard`. Returns the reply, or `None` if the
    /// script had no effect.
    fn try_script(&mut self, caller: Caller, owner: usize, command: &'static Registered, args: Args<'_>) -> Option<Vec<u8>> {
        let wanted = self.wanted_script(command, args).ok().filter(|wanted| !wanted.program.needs_all())?;
        let (mut running, mut block) = (self.begin_script(caller, wanted, args).ok()?, Block::new(Vec::new(), false));
        (running.undo, running.rules.shard) = (Some(Undo::default()), owner);
        block.only_shard(&mut self.core.shard).effects.begin();
        if let Progress::Ended = self.drive(&mut block, &mut running, args) {
            return Some(self.end_script_in_place(running, command, args));
        }
        running.take_back(&mut block, &mut self.core.shard);
        self.core.scripts.give_back(running.abandon());
        self.sends_scripts_until = self.last_stamp + PAUSE_NANOS;
        None
    }
}
