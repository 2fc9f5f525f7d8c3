//! Long-running scripts.
//!
//! When a script has used up its time slice, its shard is taken out of the core, as if it were granted, and a transaction resumes the
//! script on each turn. The core keeps serving clients that do not need that shard. The others wait; after `busy-reply-threshold`
//! milliseconds they get BUSY, and SCRIPT KILL ends the script unless it has written. A core has at most one such script: a long
//! script that runs on granted keys restarts with all shards.

use super::{Running, ScriptRunner};
use crate::core::shared::ScriptFacts;
#[cfg(test)]
use crate::core::trace::{Event as Trace, tell};
use crate::core::view::CoreView;
use crate::dispatch::mesh::Mesh;
use crate::dispatch::mesh::pending::PendingId;
use crate::dispatch::mesh::transfer::LockSet;
use crate::dispatch::outlook::Outlook;
use crate::dispatch::workspace::Workspace;
use crate::observe::clock::SteadyMs;
use crate::observe::log;
use kvshard::Args;

/// For how long TIME stands still in a script, milliseconds. Some scripts loop until it moves.
const STILL_TIME_MS: i64 = 1000;

/// A core's long-running script.
pub(crate) struct LongScript {
    /// The transaction that runs the script.
    txn: PendingId,
    /// When the script started.
    began_ms: SteadyMs,
    /// The script has exceeded `busy-reply-threshold`, so clients get BUSY.
    is_busy: bool,
}

impl ScriptRunner {
    /// The transaction of this core's long-running script, if there is one.
    pub(crate) fn long_script(&self) -> Option<PendingId> {
        self.long.as_ref().map(|long| long.txn)
    }

    #[inline]
    pub(crate) fn outlook(&self) -> Outlook {
        Outlook::DUE_NOW.when(self.long.is_some())
    }

    /// Records and publishes a long-running script. Called each time the script uses up its time slice, or waits for another node.
    pub(crate) fn note_long(&mut self, view: &CoreView, txn: PendingId, running: &Running, args: Args<'_>, space: &Workspace) {
        if self.long_script() != Some(txn) {
            // It has run for one time slice, or waits for the first time.
            let began_ms = view.steady() + (space.now.unwrap_or_default() - view.now()).clamp(-STILL_TIME_MS, 0);
            let is_busy = self.long.as_ref().is_some_and(|long| long.is_busy);
            if self.long.replace(LongScript { txn, began_ms, is_busy }).is_none() {
                view.node().long_scripts.add(1);
            }
            view.own_state().set_script(Some(ScriptFacts {
                name: running.program.name().to_owned(),
                command: args.to_buf(),
                began_ms,
                is_function: running.program.is_function(),
                has_written: running.rules.has_written,
                is_of_primary: running.rules.session.is_loader,
            }));
        } else if running.rules.has_written {
            view.own_state().script_has_written();
        }
    }

    /// Clears the long-running state when this transaction's script has ended or must restart.
    pub(super) fn end_long(&mut self, view: &CoreView, mesh: &Mesh, txn: PendingId) {
        let Some(long) = self.long.take_if(|long| long.txn == txn) else { return };
        view.own_state().set_script(None);
        view.node().long_scripts.remove(1);
        if long.is_busy {
            view.node().per_core.iter().for_each(|core| core.end_busy(view.id()));
            #[cfg(test)]
            tell(Trace::Busy { core: view.id(), is_busy: false });
            mesh.ring_all();
        }
    }

    /// Obeys SCRIPT KILL, and marks the shards in `locks` as busy when the long-running script has exceeded the threshold.
    pub(crate) fn watch_long(
        &mut self,
        view: &CoreView,
        mesh: &Mesh,
        running: &mut Running,
        space: &mut Workspace,
        locks: &LockSet,
    ) {
        let Some(long) = &mut self.long else { return };
        if view.own_state().take_kill() && !running.rules.has_written {
            log::warning("Lua script killed by user with SCRIPT KILL.");
            running.interpreter.kill();
            // A command that waits for the tier may be a write.
            running.repeats_call = false;
            running.continuation = None;
        }
        let elapsed = view.steady() - long.began_ms;
        let threshold = view.config().busy_reply_threshold;
        if elapsed >= STILL_TIME_MS || long.is_busy {
            space.told_micros = None;
        }
        if !long.is_busy && threshold > 0 && elapsed >= threshold as i64 {
            long.is_busy = true;
            let name = running.program.name();
            let command = if running.program.is_function() { "FUNCTION KILL" } else { "SCRIPT KILL" };
            log::warning(&format!(
                "Slow script detected: still in execution after {elapsed} milliseconds. You can try killing the script using the {command} \
                 command. Script name is: {name}."
            ));
            locks.iter().for_each(|(shard, _)| view.node().per_core[*shard].begin_busy(view.id()));
            #[cfg(test)]
            tell(Trace::Busy { core: view.id(), is_busy: true });
            mesh.ring_all();
        }
    }
}
