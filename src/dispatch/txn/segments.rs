//! The transactions that change the log's segments: the cut of a rewrite, and the end of logging.
//!
//! The coordinator creates a rewrite's segments before its cut is ordered among the transactions. Logging may be switched on or off
//! meanwhile. The rewrite then releases everything, and begins again.

use super::task::{NodeTask, Task};
use super::{Transaction, Transactions};
use crate::core::Core;
use crate::core::view::CoreView;
use crate::dispatch::mesh::Mesh;
use crate::exchange::coordinator::Order;
use crate::exchange::durability::Segment;
use crate::exchange::order::Notice;
use crate::exchange::persistence::Saving;
use crate::exchange::phase::Phase;
use kvshard::Shard;
use std::sync::atomic::Ordering;

impl Transactions {
    /// Starts a rewrite that was already claimed. It replaces the existing append-only file, or creates the first one.
    pub(crate) fn begin_rewrite(&mut self, view: &CoreView, mesh: &mut Mesh, why: &'static str) {
        let begins_appending = !view.is_logging();
        if begins_appending && !view.config().appendonly && !view.node().persistence.is_saving_for_backup() {
            // Logging is off, so the file consists of the base alone.
            return self.begin_for_node(view, mesh, NodeTask::Cut(Saving::Rewrite { first_kept: i64::MAX }));
        }
        self.awaiting_segments = Some(begins_appending);
        // If the coordinator is gone, the node is shutting down.
        let _gone = view.node().to_coordinator.send(Order::OpenSegments { core: view.id(), turning_on: begins_appending, why });
    }

    /// Goes on with the rewrite. `None`: the coordinator could not create the segments.
    pub(crate) fn segments_opened(&mut self, view: &CoreView, mesh: &mut Mesh, segments: Option<Vec<Segment>>) {
        let begins_appending = self.awaiting_segments.take().expect("segments are made for a rewrite");
        if let Some(segments) = segments {
            return self.begin_for_node(view, mesh, NodeTask::Rewrite { begins_appending, segments });
        }
        view.node().replication.release_stream();
        let persistence = &view.node().persistence;
        persistence.rdb().has_ended();
        let mut aof = persistence.aof();
        aof.last_try_ms = view.steady();
        aof.rewrite_failed();
    }

    /// Keeps a rewrite from holding the replication stream during a load, which would deadlock. The coordinator creates no segments
    /// then, and gets the end of a primary's data set only once the earlier stream is applied. Call this several times a second.
    pub(crate) fn free_stream_of_segments(&self, view: &CoreView) {
        if self.awaiting_segments.is_some() && matches!(view.node().persistence.phase(), Phase::LoadingBeside { .. }) {
            view.node().replication.release_stream();
        }
    }

    /// Whether a transaction that switches logging off is under way.
    pub(crate) fn is_stopping_to_append(&self) -> bool {
        self.all.iter().filter_map(Transaction::plan).any(|plan| matches!(plan.task, Task::Node(NodeTask::StopAppending(_))))
    }
}

/// Whether a task is a rewrite whose segments were made for a log that has been switched off since.
pub(super) fn is_outdated(view: &CoreView, task: &Task) -> bool {
    matches!(task, Task::Node(NodeTask::Rewrite { begins_appending: false, .. })) && !view.is_logging()
}

/// Switches the logs, so that all later changes go to `segments`, one for each core. Without any, logging ends.
pub(super) fn switch_logs(core: &mut Core, shards: &mut [Box<Shard>], segments: Vec<Segment>) {
    let node = core.view.node();
    let persistence = &node.persistence;
    persistence.set_segments(segments.iter().map(|segment| segment.seq).collect());
    if segments.is_empty() {
        // These orders are sent first, so that the coordinator gets them before any order for the next log.
        node.break_off_backup("The append-only log was switched off");
        if std::mem::take(&mut persistence.aof().is_temporary) {
            let _gone = node.to_coordinator.send(Order::RemoveTemporaryLog);
        }
    }
    persistence.logging.store(!segments.is_empty(), Ordering::Release);
    if segments.is_empty() {
        persistence.aof().begins_anew = false;
    }
    for shard in shards {
        shard.effects.enabled = core.view.is_feeding() || !segments.is_empty();
    }
    core.journal.add_notice(Notice::Segments(segments));
}
