//! When saves and rewrites begin, and when appending begins and ends.

use crate::core::Core;
use crate::core::command::Reloading;
use crate::core::shared::Node;
use crate::dispatch::host::Host;
use crate::dispatch::mesh::Mesh;
use crate::dispatch::pause::Pauses;
use crate::dispatch::txn::Transactions;
use crate::dispatch::txn::task::NodeTask;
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
    pub(crate) fn begin(&mut self, host: &mut Host, txns: &mut Transactions, pauses: &mut Pauses) {
        if !self.are_due(&host.core)
            || host.core.node.persistence.cutting_shards.load(Ordering::Acquire) > 0
            || !self.is_stream_held(&host.core.node, &host.mesh)
        {
            return;
        }
        if let Some(reload) = self.reload.take() {
            // The node is loading, so the next part of the stream waits without the hold.
            host.core.node.replication.release_stream();
            return pauses.when_paused(host, txns, reload);
        }
        if std::mem::take(&mut host.core.to_rewrite) {
            txns.begin_rewrite(host, "background rewrite");
        }
        std::mem::take(&mut host.core.to_save).into_iter().for_each(|saving| txns.begin_for_node(host, NodeTask::Cut(saving)));
    }

    /// Calls `reload` once no command runs any more. On a replica that includes the rest of the part of the stream in progress.
    pub(crate) fn begin_reload(&mut self, host: &mut Host, txns: &mut Transactions, pauses: &mut Pauses, reload: Reloading) {
        self.reload = Some(reload);
        self.begin(host, txns, pauses);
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

    pub(crate) fn are_due(&self, core: &Core) -> bool {
        core.to_rewrite || !core.to_save.is_empty() || self.reload.is_some()
    }
}

/// Starts a background save if a save point is due or a BGSAVE is scheduled.
pub(crate) fn check_save_points(core: &mut Core) {
    let node = core.node.clone();
    let persistence = &node.persistence;
    let now_s = core.time.now() / 1000;
    if persistence.may_save().is_err() {
        return;
    }
    let (scheduled, after_flush, last_try_s) = {
        let rdb = persistence.rdb();
        (rdb.scheduled, rdb.after_flush, rdb.last_try_s)
    };
    let changes = node.unsaved_changes();
    let since_s = now_s - persistence.last_save.load(Ordering::Relaxed);
    let may_try = !persistence.rdb_failed.load(Ordering::Relaxed) || now_s - last_try_s > RETRY_SECONDS;
    let due = |point: &&SavePoint| changes >= point.changes && since_s > point.seconds as i64;
    let point = core.config.save.iter().find(due).filter(|_| may_try);
    if let Some(point) = point {
        log::notice(&format!("{} changes in {} seconds. Saving...", point.changes, point.seconds));
    }
    // As in Redis, a client's scheduled BGSAVE stays scheduled if this save has another cause.
    let for_client = point.is_none() && !after_flush;
    let wanted = point.is_some() || after_flush || (scheduled && may_try);
    if wanted && persistence.begin_save(Saving::Background, now_s).is_ok() {
        if for_client {
            persistence.rdb().scheduled = false;
        }
        log::notice(&format!("Background saving started by pid {}", std::process::id()));
        core.to_save.push(Saving::Background);
    }
}

/// Switches logging on or off to match the configuration, and starts a rewrite when the file has grown. The first core calls
/// this several times a second.
pub(crate) fn check_appending(host: &mut Host, txns: &mut Transactions) {
    let node = host.core.node.clone();
    let persistence = &node.persistence;
    let logging = host.core.is_logging();
    if persistence.phase() != Phase::Serving {
        return;
    }
    let appends = host.core.config.appendonly;
    let begins_anew = persistence.aof().begins_anew;
    if logging && (!appends || begins_anew) && !txns.is_stopping_to_append() {
        return stop_appending(host, txns, None);
    }
    if persistence.may_save().is_err() || txns.is_stopping_to_append() {
        return;
    }
    let mut aof = persistence.aof();
    aof.begins_anew &= logging;
    let may_try = aof.consecutive_failures == 0 || host.core.time.now() - aof.last_try_ms > RETRY_MS;
    let percentage = u64::from(host.core.config.auto_aof_rewrite_percentage);
    let base = aof.base_bytes.max(1);
    let least = host.core.config.auto_aof_rewrite_min_size;
    let scheduled = std::mem::take(&mut aof.scheduled);
    drop(aof);
    let bytes = node.aof_bytes();
    let growth = (bytes * 100 / base).saturating_sub(100);
    let grown = logging && may_try && percentage > 0 && bytes > least && growth >= percentage;
    let begins = appends && !logging && may_try;
    let doubts = logging && may_try && persistence.has_doubts();
    if grown && !(scheduled || doubts) {
        // A save that is due comes first: after a failed one writes are refused, and rewrites may follow each other without a gap.
        check_save_points(&mut host.core);
    }
    if !(begins || scheduled || grown || doubts)
        || persistence.begin_save(Saving::Rewrite { first_kept: 0 }, host.core.time.now() / 1000).is_err()
    {
        return;
    }
    if doubts {
        log::warning("Rewriting the AOF: a sync has failed, and what it was to bring to disk may be lost there");
    } else if grown {
        log::notice(&format!("Starting automatic rewriting of AOF on {growth}% growth"));
    }
    log::notice(&format!("Background append only file rewriting started by pid {}", std::process::id()));
    host.core.to_rewrite = true;
}

/// Cancels a rewrite, and starts a transaction that switches all logs off. `done` is dropped once it holds all shards.
pub(crate) fn stop_appending(host: &mut Host, txns: &mut Transactions, done: Option<Sender<()>>) {
    let persistence = &host.core.node.persistence;
    if matches!(persistence.may_save(), Err(Busy::Saving(Saving::Rewrite { .. }))) {
        persistence.give_up.store(true, Ordering::Relaxed);
    }
    txns.begin_for_node(host, NodeTask::StopAppending(done));
}
