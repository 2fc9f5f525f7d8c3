//! When saves and rewrites begin, and when appending begins and ends.

use crate::core::Core;
use crate::core::command::Reloading;
use crate::core::requests::Requests;
use crate::core::shared::Node;
use crate::core::view::CoreView;
use crate::dispatch::mesh::Mesh;
use crate::dispatch::outlook::Outlook;
use crate::dispatch::pause::Pauses;
use crate::dispatch::txn::Transactions;
use crate::dispatch::txn::task::NodeTask;
use crate::dispatch::upkeep::snapshot::COORDINATOR_LOOK;
use crate::exchange::backup::{BackupOrder, BackupState, BackupStatus};
use crate::exchange::coordinator::Order;
use crate::exchange::persistence::{Busy, Saving};
use crate::exchange::phase::Phase;
use crate::observe::log;
use crossbeam_channel::Sender;
use kvconfig::structures::SavePoint;
use std::sync::atomic::Ordering;

/// Minimum delay in seconds before a save point retries a failed save.
const RETRY_SECONDS: i64 = 5;

/// Minimum delay in milliseconds before a failed rewrite is retried automatically.
const RETRY_MS: i64 = 5000;
/// So many sets of segments start a rewrite, however small they are.
const SETS_BEFORE_REWRITE: usize = 32;

/// A core's saves that wait for their cut.
#[derive(Default)]
pub(crate) struct Saves {
    /// This core has asked for the primary's stream to be paused for a save.
    holds_stream: bool,
    /// The next step of a DEBUG RELOAD or DEBUG LOADAOF that waits for that pause.
    reload: Option<Reloading>,
}

impl Saves {
    /// Starts the saves requested on this core, once all shards have finished the previous cut.
    pub(crate) fn begin(&mut self, core: &mut Core, mesh: &mut Mesh, txns: &mut Transactions, pauses: &mut Pauses) {
        if self.outlook(&core.requests) == Outlook::IDLE
            || core.view.node().persistence.cutting_shards.load(Ordering::Acquire) > 0
            || !self.is_stream_held(core.view.node(), mesh)
        {
            return;
        }
        if let Some(reload) = self.reload.take() {
            // The node is loading, so the next part of the stream waits without the hold.
            core.view.node().replication.release_stream();
            return pauses.when_paused(core, mesh, txns, reload);
        }
        if core.requests.take_rewrite() {
            txns.begin_rewrite(&core.view, mesh, "background rewrite");
        }
        core.requests.take_saves().into_iter().for_each(|saving| txns.begin_for_node(&core.view, mesh, NodeTask::Cut(saving)));
    }

    /// Calls `reload` once no command runs any more. On a replica that includes the rest of the part of the stream in progress.
    pub(crate) fn begin_reload(
        &mut self,
        core: &mut Core,
        mesh: &mut Mesh,
        txns: &mut Transactions,
        pauses: &mut Pauses,
        reload: Reloading,
    ) {
        self.reload = Some(reload);
        self.begin(core, mesh, txns, pauses);
    }

    /// On a replica, requests a pause of the primary's stream, and returns whether it has stopped at a known offset until the
    /// cut. Always true on a primary.
    fn is_stream_held(&mut self, node: &Node, mesh: &Mesh) -> bool {
        let replication = &node.replication;
        if !self.holds_stream {
            if !replication.is_replica() {
                return true;
            }
            self.holds_stream = true;
            replication.is_stream_held.store(false, Ordering::Relaxed);
            replication.stream_holds.fetch_add(1, Ordering::Release);
            mesh.ring_all();
        }
        let is_held = replication.is_stream_held.load(Ordering::Acquire);
        self.holds_stream &= !is_held;
        is_held
    }

    #[inline]
    pub(crate) fn outlook(&self, requests: &Requests) -> Outlook {
        Outlook::due_in(COORDINATOR_LOOK).when(requests.has_saves() || self.reload.is_some())
    }
}

/// Starts a background save if a save point is due or a BGSAVE is scheduled.
pub(crate) fn check_save_points(view: &CoreView, requests: &mut Requests) {
    let node = view.node();
    let persistence = &node.persistence;
    let now = view.steady();
    if persistence.may_save().is_err() {
        return;
    }
    let (scheduled, last_try_ms) = {
        let rdb = persistence.rdb();
        (rdb.scheduled, rdb.last_try_ms)
    };
    let changes = node.unsaved_changes();
    let since_s = now.0 / 1000 - persistence.last_save_ms.load(Ordering::Relaxed).0 / 1000;
    let may_try = !persistence.rdb_failed.load(Ordering::Relaxed) || (now - last_try_ms) / 1000 > RETRY_SECONDS;
    let due = |point: &&SavePoint| changes >= point.changes && since_s > point.seconds as i64;
    let point = view.config().save.iter().find(due).filter(|_| may_try);
    if let Some(point) = point {
        log::notice(&format!("{} changes in {} seconds. Saving...", point.changes, point.seconds));
    }
    // As in Redis, a client's scheduled BGSAVE stays scheduled if this save has another cause.
    let for_client = point.is_none();
    let wanted = point.is_some() || (scheduled && may_try);
    if wanted && persistence.begin_save(Saving::Background).is_ok() {
        if for_client {
            persistence.rdb().scheduled = false;
        }
        log::notice(&format!("Background saving started by pid {}", std::process::id()));
        requests.save(Saving::Background);
    }
}

/// Switches logging on or off to match the configuration and the backup, and starts a rewrite when the file has grown or a backup
/// needs a base. The first core calls this several times a second.
pub(crate) fn check_appending(view: &CoreView, requests: &mut Requests, mesh: &mut Mesh, txns: &mut Transactions) {
    let node = view.node();
    let persistence = &node.persistence;
    let logging = view.is_logging();
    if persistence.phase() != Phase::Serving {
        return;
    }
    let appends = view.config().appendonly;
    let begins_anew = persistence.aof().begins_anew;
    let backup = check_backup(view);
    if logging && (!(appends || backup.needs_log()) || begins_anew) && !txns.is_stopping_to_append() {
        return stop_appending(view, mesh, txns, None);
    }
    if persistence.may_save().is_err() || txns.is_stopping_to_append() {
        return;
    }
    let mut aof = persistence.aof();
    aof.begins_anew &= logging;
    let may_try = aof.consecutive_failures == 0 || view.steady() - aof.last_try_ms > RETRY_MS;
    let percentage = u64::from(view.config().auto_aof_rewrite_percentage);
    let base = aof.base_bytes.max(1);
    let least = view.config().auto_aof_rewrite_min_size;
    let scheduled = std::mem::take(&mut aof.scheduled);
    let has_files = logging && !aof.is_temporary;
    drop(aof);
    let bytes = node.aof_bytes();
    let growth = (bytes * 100 / base).saturating_sub(100);
    let grown = has_files && may_try && percentage > 0 && bytes > least && growth >= percentage;
    let is_piled_up = has_files && may_try && percentage > 0 && persistence.earlier_sets(node.cores) >= SETS_BEFORE_REWRITE;
    let begins = appends && !has_files && may_try;
    let doubts = has_files && may_try && persistence.has_doubts();
    let backs_up = backup == BackupState::Pending && !scheduled;
    if (grown || is_piled_up) && !(scheduled || doubts) {
        // A save that is due comes first: after a failed one writes are refused, and rewrites may follow each other without a gap.
        check_save_points(view, requests);
    }
    if !(begins || scheduled || grown || is_piled_up || doubts || backs_up)
        || persistence.begin_save(Saving::Rewrite { first_kept: 0 }).is_err()
    {
        return;
    }
    if backs_up {
        persistence.rdb().running.iter_mut().for_each(|running| running.is_for_backup = true);
        let mut backup = persistence.backup();
        if backup.state == BackupState::Pending {
            backup.state = BackupState::Snapshotting;
        }
    }
    if doubts {
        log::warning("Rewriting the AOF: a sync has failed, and what it was to bring to disk may be lost there");
    } else if grown {
        log::notice(&format!("Starting automatic rewriting of AOF on {growth}% growth"));
    } else if is_piled_up {
        log::notice("Starting automatic rewriting of AOF, as it has many files");
    }
    log::notice(&format!("Background append only file rewriting started by pid {}", std::process::id()));
    requests.rewrite();
}

/// Ends a backup that cannot be completed, or that has been sealed for `backup-sealed-ttl`. Returns the backup's state.
fn check_backup(view: &CoreView) -> BackupState {
    let node = view.node();
    let persistence = &node.persistence;
    // Read first: a successful rewrite changes the state before it ends.
    let is_saving = persistence.is_saving_for_backup();
    let ttl_ms = i64::from(view.config().backup_sealed_ttl) * 1000;
    let mut backup = persistence.backup();
    match backup.state {
        BackupState::Snapshotting if !is_saving => backup.fail("The base could not be written, see the server's log"),
        state if state.needs_log() && persistence.aof_error().is_some() => backup.fail("The append-only log can't be written"),
        BackupState::Sealed if ttl_ms > 0 && view.steady() - backup.ttl_began_ms >= ttl_ms => *backup = BackupStatus::default(),
        state => return state,
    }
    let _gone = node.to_coordinator.send(Order::Backup(BackupOrder::RemoveFiles));
    backup.state
}

/// Cancels a rewrite, and starts a transaction that switches all logs off. `done` is dropped once it holds all shards.
pub(crate) fn stop_appending(view: &CoreView, mesh: &mut Mesh, txns: &mut Transactions, done: Option<Sender<()>>) {
    let persistence = &view.node().persistence;
    if matches!(persistence.may_save(), Err(Busy::Saving(Saving::Rewrite { .. }))) {
        persistence.give_up.store(true, Ordering::Relaxed);
    }
    txns.begin_for_node(view, mesh, NodeTask::StopAppending(done));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing;
    use kvconfig::Config;

    #[test]
    fn a_save_point_needs_both_its_changes_and_its_time() {
        for (changes, seconds, is_due) in [(99, 301, false), (100, 300, false), (100, 301, true)] {
            let mut view = testing::view(Config::default());
            let mut requests = Requests::new(crossbeam_channel::never());
            view.count_dirty(changes);
            view.time.set_now(view.node().persistence.last_save_ms.load(Ordering::Relaxed).0 + seconds * 1000);
            check_save_points(&view, &mut requests);
            assert_eq!(requests.has_saves(), is_due, "{changes} changes in {seconds} s");
        }
    }
}
