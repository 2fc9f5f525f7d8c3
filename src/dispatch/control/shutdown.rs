//! The steps from a request to shut down to the last save.

use crate::core::Core;
use crate::core::shared::{Node, ShutdownOptions, tell_end_failed};
use crate::core::view::CoreView;
use crate::dispatch::mesh::Mesh;
use crate::dispatch::pause::Pauses;
use crate::dispatch::txn::Transactions;
use crate::exchange::peers::ToPeers;
use crate::exchange::persistence::{Busy, Saving};
use crate::observe::{log, supervisor};
use kvconfig::Config;
use std::sync::atomic::Ordering;

/// Shuts the node down if requested: at once, or after a last save, during which no write is admitted.
pub(crate) fn check_shutdown(core: &mut Core, mesh: &mut Mesh, txns: &mut Transactions, pauses: &mut Pauses) {
    let Some(options) = core.view.node().shutdown.wanted() else { return };
    let node = core.view.node().clone();
    let phase = node.persistence.phase();
    // No save makes progress while a script holds a shard, and SHUTDOWN NOSAVE is the only way to stop a script that has
    // written.
    let ends_script = options.no_save && node.per_core.iter().any(|core| core.is_busy());
    if node.shutdown.is_requested() || node.shutdown.is_aborted() || (phase.is_last_save() && !ends_script) {
        return;
    }
    if refuses_unsafe_shutdown(&core.view, options)
        || waits_for_replicas(core, mesh, txns, pauses, options)
        || (!ends_script && waits_for_save(core.view.node(), core.view.config(), options))
    {
        return;
    }
    let is_wanted = options.save || !(options.no_save || core.view.config().save.is_empty());
    let saves = is_wanted && node.mode.has_data();
    let begin = || saves.then(|| node.persistence.begin_save(Saving::Shutdown));
    let Some(begun) = node.shutdown.if_pending(begin) else { return };
    match begun {
        Some(Ok(())) => {
            log::notice("Saving the final RDB snapshot before exiting.");
            supervisor::tell("STATUS=Saving the final RDB snapshot");
            core.requests.save(Saving::Shutdown);
        }
        // Another save has just started: retry in the next turn.
        Some(Err(Busy::Saving(_))) => {}
        // Do not save while loading: a partial data set must not replace the complete file.
        None | Some(Err(Busy::Loading)) => {
            node.shutdown.decide();
            mesh.ring_all();
        }
    }
}

/// Cancels a SHUTDOWN SAFE if the cluster needs this node. True if it does.
fn refuses_unsafe_shutdown(view: &CoreView, options: ShutdownOptions) -> bool {
    let is_refused = options.safe && !options.force && view.slots().is_some_and(|map| map.is_voter());
    if is_refused && view.node().shutdown.abort() {
        tell_end_failed("This master has slots, and the cluster may go down without it. Can't exit.");
        view.node().replication.tell(ToPeers::CallOffShutdown);
    }
    is_refused
}

/// Whether the shutdown must wait for replicas to catch up. SHUTDOWN NOW cuts short a wait that an earlier SHUTDOWN began.
fn waits_for_replicas(
    core: &mut Core,
    mesh: &mut Mesh,
    txns: &mut Transactions,
    pauses: &mut Pauses,
    options: ShutdownOptions,
) -> bool {
    let node = core.view.node().clone();
    let now = core.view.steady();
    if !node.replication.is_served() || node.shutdown.has_waited() {
        return false;
    }
    let waits_ms = if options.now { 0 } else { i64::from(core.view.config().shutdown_timeout) * 1000 };
    if node.shutdown.until_ms().is_none_or(|until| options.now && until > now) {
        let until_ms = now + waits_ms;
        node.shutdown.wait_for_replicas(until_ms);
        // The deadline applies even if the pause never takes effect.
        core.tell_peers(ToPeers::Ending { until_ms, is_paused: false });
        pauses.when_paused(core, mesh, txns, move |core| core.tell_peers(ToPeers::Ending { until_ms, is_paused: true }));
    }
    true
}

/// Whether a running save keeps the node from shutting down. Aborts the save, or cancels the shutdown if the initial AOF is
/// not written yet.
fn waits_for_save(node: &Node, config: &Config, options: ShutdownOptions) -> bool {
    let mut rdb = node.persistence.rdb();
    // With `appendonly no`, BGREWRITEAOF writes a file that is not loaded at startup.
    let is_rewriting = rdb.running.is_some_and(|running| matches!(running.saving, Saving::Rewrite { .. }));
    let appends = config.appendonly;
    let is_first = (is_rewriting && appends && !node.persistence.is_founded.load(Ordering::Acquire))
        || node.persistence.is_to_begin_appending(appends);
    if is_first && !options.force {
        // Without a base, a restart would find only the commands appended since logging began.
        tell_end_failed("Writing initial AOF, can't exit");
        // Lock order: the shutdown's lock must be taken before the `rdb` lock.
        drop(rdb);
        if node.shutdown.abort() {
            // The coordinator is busy with the rewrite, so the peers executor answers the waiting clients.
            node.replication.tell(ToPeers::CallOffShutdown);
        }
        return true;
    }
    let Some(running) = rdb.running else { return false };
    if !node.persistence.give_up.swap(true, Ordering::Relaxed) {
        match running.saving {
            Saving::Background => log::warning("There is a child saving an .rdb. Killing it!"),
            Saving::Rewrite { .. } => log::warning("There is a child rewriting the AOF. Killing it!"),
            Saving::Foreground(_) | Saving::Replicas { .. } | Saving::Shutdown | Saving::Reload(_) => {}
        }
    }
    rdb.scheduled = false;
    true
}
