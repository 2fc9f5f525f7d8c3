//! Transactions that begin new log segments: commands that [affect every shard](crate::dispatch::keys::flushes),
//! [moves of large values](crate::dispatch::log::large_move), and rewrites.
//!
//! The coordinator creates the segments before the transaction is ordered among the others. Meanwhile another may have started
//! newer segments, or logging may have been switched on or off. A transaction whose segments are outdated releases everything and
//! orders new ones; each such retry means that another one has succeeded.

use super::acquire::fail;
use super::recheck::{Recheck, value_in};
use super::task::{NodeTask, Task};
use super::{Plan, Transaction, Transactions, Wake};
use crate::commands::persistence::LOADING;
use crate::core::connection::GroupKind;
use crate::core::connections::Connections;
use crate::core::view::CoreView;
use crate::dispatch::host::Host;
use crate::dispatch::log::large_move;
use crate::dispatch::mesh::Mesh;
use crate::dispatch::mesh::message::Event;
use crate::dispatch::mesh::pending::PendingId;
use crate::dispatch::mesh::transfer::Grant;
use crate::exchange::coordinator::Order;
use crate::exchange::durability::Segment;
use crate::exchange::persistence::Saving;
use crate::exchange::phase::Phase;
use kvshard::Error;

/// With so many sets of segments, a client's transaction that needs another waits for the rewrite that replaces them.
const SETS_MAX: usize = 64;

/// Who gets a set of segments.
pub(super) enum OrderedBy {
    Transaction(PendingId),
    Layout,
    /// The transaction has gone on without.
    Nobody,
}

impl Transactions {
    /// Starts a rewrite that was already claimed. It replaces the existing append-only file, or creates the first one.
    pub(crate) fn begin_rewrite(&mut self, view: &CoreView, mesh: &mut Mesh, why: &'static str) {
        let begins_appending = !view.is_logging();
        if begins_appending && !view.config().appendonly && !view.node().persistence.is_saving_for_backup() {
            // Logging is off, so the file consists of the base alone.
            return self.begin_for_node(view, mesh, NodeTask::Cut(Saving::Rewrite { first_kept: i64::MAX }));
        }
        let id = self.all.add(view.id(), Transaction::AwaitingSegments(Task::Node(NodeTask::Rewrite { begins_appending })));
        self.order_segments(view, id, begins_appending, why);
    }

    /// Begins a task on all shards, with new segments if it needs them.
    pub(super) fn begin_with_segments(&mut self, view: &CoreView, connections: &Connections, mesh: &mut Mesh, task: Task) {
        if matches!(task, Task::Node(NodeTask::Rewrite { .. })) {
            self.begin_rewrite(view, mesh, "rewrite");
        } else if task.needs_segments() && view.has_segments() {
            let id = self.all.add(view.id(), Transaction::AwaitingSegments(task));
            self.awaiting_rewrite.push_back(id);
            self.order_awaited_segments(view);
        } else {
            self.begin_on_shards(view, connections, mesh, task, None);
        }
    }

    /// Whether a client's transaction cannot begin before a rewrite has ended.
    pub(crate) fn awaits_rewrite(&self) -> bool {
        !self.awaiting_rewrite.is_empty()
    }

    /// Orders the segments of clients' transactions, unless there are too many files and a rewrite is on its way.
    pub(super) fn order_awaited_segments(&mut self, view: &CoreView) {
        let persistence = &view.node().persistence;
        let is_rewriting = || {
            view.config().auto_aof_rewrite_percentage > 0
                && !persistence.aof().last_failed
                && persistence.phase() == Phase::Serving
        };
        let is_full = |ordered: usize| {
            view.is_logging() && persistence.earlier_sets(view.node().cores) + ordered >= SETS_MAX && is_rewriting()
        };
        while !self.awaiting_rewrite.is_empty()
            && !is_full(self.awaiting_segments.len())
            && let Some(id) = self.awaiting_rewrite.pop_front()
        {
            self.order_segments(view, id, false, "a change of all cores");
        }
    }

    /// Asks the coordinator to create new segments for transaction `id`.
    pub(super) fn order_segments(&mut self, view: &CoreView, id: PendingId, turning_on: bool, why: &'static str) {
        self.awaiting_segments.push_back(OrderedBy::Transaction(id));
        // If the coordinator is gone, the node is shutting down.
        let _gone = view.node().to_coordinator.send(Order::OpenSegments { core: view.id(), turning_on, why });
    }

    /// Asks for segments that come as [`Event::LayoutSegments`].
    pub(crate) fn order_for_layout(&mut self, view: &CoreView) {
        self.awaiting_segments.push_back(OrderedBy::Layout);
        let _gone = view.node().to_coordinator.send(Order::OpenSegments {
            core: view.id(),
            turning_on: false,
            why: "merging or splitting the shards",
        });
    }

    /// Handles the coordinator's response: the new segments, or an error.
    pub(crate) fn segments_opened(&mut self, host: &mut Host, opened: Result<Vec<Segment>, String>) {
        let opened = opened.map_err(|why| Error::Owned(format!("MISCONF Errors writing to the AOF file: {why}")));
        match self.awaiting_segments.pop_front().expect("segments are made for somebody") {
            OrderedBy::Transaction(id) => self.resume_with_segments(host, id, opened),
            OrderedBy::Layout => host.mesh.emit(Event::LayoutSegments(opened.ok())),
            OrderedBy::Nobody => {}
        }
    }

    fn resume_with_segments(&mut self, host: &mut Host, id: PendingId, opened: Result<Vec<Segment>, Error>) {
        if let Some(Transaction::Suspended(..)) = self.all.get(id) {
            return self.wake(id, Wake::Segments(opened));
        }
        let Some(Transaction::AwaitingSegments(task)) = self.all.remove(id) else { unreachable!("it has ordered segments") };
        match (opened, &task) {
            (Ok(segments), _) => {
                self.begin_on_shards(&host.core.view, &host.core.connections, &mut host.mesh, task, Some(segments))
            }
            // A replica must apply its primary's commands even if its own disk fails. Its logs are switched off, and logging begins
            // again with a new base.
            (Err(_), Task::Client(body, _)) if body.caller.session.is_loader => {
                self.begin_on_shards(&host.core.view, &host.core.connections, &mut host.mesh, task, Some(Vec::new()));
            }
            (Err(error), Task::Client(..)) => fail(host, task, &Recheck::Failed(error)),
            (Err(_), Task::Node(_)) => {
                host.core.view.node().replication.release_stream();
                let persistence = &host.core.view.node().persistence;
                persistence.rdb().has_ended();
                let mut aof = persistence.aof();
                aof.last_try_ms = host.core.view.steady();
                aof.rewrite_failed();
            }
        }
    }

    /// Keeps the replication stream and scripts from waiting for segments during a load, which would deadlock. The coordinator
    /// creates none then. It needs the shards that a script holds, and gets the end of a primary's data set only once the earlier
    /// stream is fully applied. Call this several times a second.
    pub(crate) fn free_stream_of_segments(&mut self, host: &mut Host) {
        let phase = host.core.view.node().persistence.phase();
        for at in 0..self.awaiting_segments.len() {
            let OrderedBy::Transaction(id) = self.awaiting_segments[at] else { continue };
            let goes_on = match self.all.get(id) {
                Some(Transaction::Suspended(..)) => phase.is_loading(),
                _ if !matches!(phase, Phase::LoadingBeside { .. }) => false,
                Some(Transaction::AwaitingSegments(Task::Client(body, _))) => body.caller.session.is_loader,
                _ => {
                    host.core.view.node().replication.release_stream();
                    false
                }
            };
            if goes_on {
                self.awaiting_segments[at] = OrderedBy::Nobody;
                self.resume_with_segments(host, id, Err(LOADING));
            }
        }
    }

    /// Whether a transaction that switches logging off is under way.
    pub(crate) fn is_stopping_to_append(&self) -> bool {
        self.all.iter().filter_map(Transaction::plan).any(|plan| matches!(plan.task, Task::Node(NodeTask::StopAppending(_))))
    }
}

/// Whether a transaction that has all its grants has the segments that it needs. If not, its task says what it needs now. `runs`:
/// its commands are admitted.
pub(crate) fn are_right(view: &CoreView, plan: &mut Plan, grants: &[Grant], runs: bool) -> bool {
    if runs
        && has_large_move(view, &plan.task, grants)
        && let Task::Client(body, group) = &mut plan.task
    {
        body.needs_segments = true;
        group.iter_mut().for_each(|group| group.kind = GroupKind::AllShards);
        return false;
    }
    match (plan.segments.as_deref(), &plan.task) {
        (None, task) => !(view.has_segments() && task.needs_segments()),
        (Some([]), _) => true,
        (Some([first, ..]), _) if view.is_logging() => {
            view.node().persistence.segments().last().is_none_or(|newest| *newest < first.seq)
        }
        (Some(_), Task::Node(task)) => matches!(task, NodeTask::Rewrite { begins_appending: true }),
        (Some(_), Task::Client(..)) => {
            plan.segments = None;
            true
        }
    }
}

fn has_large_move(view: &CoreView, task: &Task, grants: &[Grant]) -> bool {
    // A group of that kind cannot ask again: its clients' later commands may have run.
    if !view.has_segments() || task.needs_segments() || task.kind() == Some(GroupKind::Keys) {
        return false;
    }
    task.bodies().any(|body| {
        let db = body.caller.session.db as usize;
        body.commands().any(|(command, args)| large_move::is_large(view, command, args, |key| value_in(grants, db, key)))
    })
}
