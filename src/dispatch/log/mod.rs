//! The append-only file as the dispatcher sees it: effects on their way to this core's log, and replies that wait for the disk.
//!
//! With `appendfsync always` no change is visible before it is durable. Everything that leaves a core is tagged with the current
//! log position and held until that position is on disk: connection output, answers to other cores, and the completion of a
//! transaction. Under the other policies that holds only behind a transaction of several logs. The core itself never blocks.
//! Messages to subscribers and the replication stream are sent at once and held by the receiver: see
//! [`durability`](crate::core::journal::durability).

pub(crate) mod effects;
mod holding;
pub(crate) mod large_move;

use crate::core::Core;
use crate::core::connection::Connection;
use crate::core::connections::Connections;
use crate::core::journal::Journal;
use crate::core::log::{Completed, Log, LogOperation};
use crate::core::store::Store;
use crate::core::subscribers::Subscribers;
use crate::core::view::CoreView;
use crate::dispatch::mesh::Mesh;
use crate::dispatch::mesh::message::{Answer, Job, MeshRequest};
use crate::dispatch::publish;
use crate::exchange::ConnectionId;
use crate::exchange::durability::{Mark, Until};
use crate::observe::{events, log};
use crate::persistence::checkpoint::Checkpoint;
use crate::persistence::spanning::SegmentSeq;
use holding::{Held, Holding};
use kvconfig::structures::os_reason;
use kvconfig::values::AppendFsync;
use kvshard::ShardId;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Drives a core's [`Log`], and keeps what waits for it.
#[derive(Default)]
pub(crate) struct LogWriter {
    holding: Holding,
    /// When the write that DEBUG AOF-FLUSH-SLEEP delays under `always` may start, milliseconds since 1970.
    flush_due_ms: Option<i64>,
    /// Answers have come without waiting for the disk, and the log stands in for them up to this position.
    owed_until: u64,
}

impl LogWriter {
    pub(crate) fn is_at_rest(&self) -> bool {
        self.holding.is_at_rest()
    }

    /// Makes every core record `mark` in its log, after this core's earlier requests.
    pub(crate) fn mark_logs(
        &mut self,
        view: &CoreView,
        store: &mut Store,
        journal: &mut Journal,
        mesh: &mut Mesh,
        mark: Arc<Mark>,
        checkpoint: Option<Checkpoint>,
    ) {
        journal.mark_log(view, store, &mark, checkpoint);
        let job: Job = Arc::new(move |core| {
            core.journal.mark_log(&core.view, &mut core.store, &mark, checkpoint);
            Box::new(())
        });
        mesh.tell_others(&job);
    }

    /// How many bytes of a connection's output may be sent, given `hold` from [`Journal::hold_position`]; the rest is held.
    pub(crate) fn sendable(&mut self, connections: &mut Connections, log: &Log, index: ConnectionId, hold: Option<u64>) -> usize {
        self.holding.sendable(hold, log.durable(), index, &mut connections[index])
    }

    /// Holds a connection's output until `position` is durable, even though it cannot be sent yet anyway.
    pub(crate) fn hold_output(&mut self, connections: &mut Connections, index: ConnectionId, position: u64) {
        self.holding.hold_output(position, index, &mut connections[index]);
    }

    /// Sends an answer that reveals this shard's state, once that state is durable.
    pub(crate) fn answer_when_durable(
        &mut self,
        view: &CoreView,
        store: &mut Store,
        journal: &mut Journal,
        mesh: &mut Mesh,
        to: ShardId,
        answer: Answer,
    ) {
        match journal.hold_position(view, store) {
            Some(position) => self.holding.hold_answer(position, to, answer),
            None => mesh.answer(to, answer),
        }
    }

    /// Releases what has waited for other cores' logs, and no longer needs to.
    #[inline]
    pub(crate) fn poll(&mut self, core: &mut Core, mesh: &mut Mesh) {
        if core.journal.log.is_dependent() || core.journal.log.is_refused() {
            core.journal.log.poll(
                core.view.now(),
                core.view.config().appendfsync,
                core.view.node().persistence.aof_error().is_some(),
            );
            self.release_durable(core, mesh);
            if core.journal.log.is_refused() && core.view.config().appendfsync == AppendFsync::Always {
                self.release_readers(core, mesh);
            }
        }
    }

    /// Sees to it that a core that is about to sleep is woken for [`LogWriter::poll`]. False: that is due now.
    #[inline]
    pub(crate) fn may_sleep(&self, view: &CoreView, journal: &Journal) -> bool {
        (self.is_at_rest() && !journal.is_awaited()) || journal.log.wake_at_commit(view.id())
    }

    /// Releases the output and answers whose log position has become durable.
    fn release_durable(&mut self, core: &mut Core, mesh: &mut Mesh) {
        let durable = core.journal.log.durable();
        if core.journal.reach_awaited(durable) {
            publish::announce_durable(&core.view, &mut core.connections, &mut core.subscribers, mesh);
        }
        if core.journal.log.take_dependents() {
            mesh.nudge_others();
        }
        while let Some(sleeper) = core.journal.log.next_sleeper() {
            if sleeper != core.view.id() {
                mesh.request(sleeper, MeshRequest::Committed);
            }
        }
        while let Some(held) = self.holding.next_durable(durable) {
            self.pass_on(&mut core.connections, &core.journal.log, mesh, held);
        }
    }

    fn pass_on(&mut self, connections: &mut Connections, log: &Log, mesh: &mut Mesh, held: Held) {
        match held {
            Held::Answer { to, answer } => mesh.answer(to, answer),
            Held::Connection { index, generation } => {
                if let Some(connection) = connections.get_mut(index).filter(|found| found.generation == generation) {
                    connection.link.output.end_empty_hold(log.durable());
                    connections.want_flush(index);
                }
            }
        }
    }

    // ---- the disk ----

    /// The next write or fsync for the log, if any.
    pub(crate) fn next_operation(&mut self, core: &mut Core, mesh: &mut Mesh, flush: bool) -> Option<LogOperation> {
        core.seal();
        if core.journal.log.doubtful().is_some() {
            self.check_new_base(core, mesh);
        }
        self.poll(core, mesh);
        if core.journal.log.is_left_failing() {
            log::warning("Giving up what could not be written to the AOF file, as appending has stopped.");
            self.advance(core, mesh, |log, _| {
                log.abandon();
                Completed::Progress
            });
        }
        let policy = core.view.config().appendfsync;
        let now = core.view.now();
        if core.view.config().no_appendfsync_on_rewrite && policy == AppendFsync::EverySec {
            core.journal.log.skip_sync_if(now, || core.view.node().persistence.rdb().running.is_some());
        }
        let flush_sleep = core.requests.flush_sleep;
        if flush_sleep.is_zero() || flush {
            return core.journal.log.next_operation(now, policy, flush);
        }
        if policy == AppendFsync::Always && core.journal.log.waiting_bytes() > 0 {
            // DEBUG AOF-FLUSH-SLEEP simulates a slow disk: delay the write without blocking the core.
            let due_ms = *self.flush_due_ms.get_or_insert(now + flush_sleep.as_millis() as i64);
            if now < due_ms {
                return None;
            }
            self.flush_due_ms = None;
        }
        let next = core.journal.log.next_operation(now, policy, flush);
        if policy != AppendFsync::Always && matches!(next, Some(LogOperation::Write { .. })) {
            crate::wait::sleep(flush_sleep);
        }
        next
    }

    /// The next write for the log, if a thread can do it without this core's ring.
    pub(crate) fn next_direct_write(&mut self, core: &mut Core, mesh: &mut Mesh) -> Option<LogOperation> {
        core.seal();
        core.journal.log.has_direct_write(core.view.config().appendfsync).then(|| self.next_operation(core, mesh, false))?
    }

    /// Tells the log of a completion or a refusal, and releases what waits no longer.
    pub(crate) fn advance(&mut self, core: &mut Core, mesh: &mut Mesh, go_on: impl FnOnce(&mut Log, i64) -> Completed) {
        let was_failing = core.journal.log.is_failing();
        match go_on(&mut core.journal.log, core.view.now()) {
            Completed::Progress => {
                self.release_durable(core, mesh);
                core.journal.count_synced_marks(&core.view);
            }
            Completed::Failed { errno, writing } => {
                let what = if writing { "Error writing to the AOF file" } else { "Fail to fsync the AOF file" };
                log::warning(&format!("{what}: {}", os_reason(&std::io::Error::from_raw_os_error(errno))));
                let persistence = &core.view.node().persistence;
                persistence.aof_errno.store(errno, Ordering::Release);
                if let Some(segment) = core.journal.log.doubtful() {
                    persistence.doubtful_segment.fetch_max(segment.0, Ordering::AcqRel);
                }
                self.poll(core, mesh);
            }
        }
        let is_failing = core.journal.log.is_failing();
        if is_failing != was_failing {
            publish_failure(&core.view, &mut core.connections, &mut core.subscribers, mesh, is_failing);
        }
    }

    /// While the disk fails: lets go of all that is held, except the output of clients that may have written. A message may have
    /// replies for both kinds, so its receiver holds its own writers instead.
    #[cold]
    fn release_readers(&mut self, core: &mut Core, mesh: &mut Mesh) {
        let connections = &core.connections;
        let only_reads = |index, generation| {
            connections
                .get(index)
                .is_none_or(|found| found.generation != generation || !found.link.obligations.may_have_written())
        };
        let mut told = Vec::new();
        for held in self.holding.take_unwritten(only_reads) {
            match held {
                Held::Connection { index, generation } => {
                    let connection = core.connections.get_mut(index).filter(|found| found.generation == generation);
                    connection.into_iter().for_each(|connection| connection.link.output.end_hold());
                }
                Held::Answer { to, .. } if told.contains(&to) => {}
                Held::Answer { to, .. } => {
                    told.push(to);
                    if to == core.view.id() {
                        self.hold_writers(&core.view, &mut core.store, &mut core.journal, &mut core.connections, None);
                    } else if let Some(position) = core.journal.position_for_dependent(&core.view) {
                        mesh.request(to, MeshRequest::HoldWriters(position));
                    }
                }
            }
            self.pass_on(&mut core.connections, &core.journal.log, mesh, held);
        }
    }

    /// What writers on other cores have to wait for, if this core may have got a confirmation without waiting for the disk.
    pub(crate) fn owed_position(&self, view: &CoreView, journal: &mut Journal) -> Option<Until> {
        (self.owed_until > journal.log.durable()).then(|| journal.position_for_dependent(view))?
    }

    /// Makes the clients that await replies to writes wait for this core's log, and that for `position` of another core's.
    #[cold]
    pub(crate) fn hold_writers(
        &mut self,
        view: &CoreView,
        store: &mut Store,
        journal: &mut Journal,
        connections: &mut Connections,
        position: Option<Until>,
    ) {
        journal.seal(view, store);
        position.into_iter().for_each(|position| journal.log.depend_on(position));
        let is_writer =
            |connection: &Connection| connection.link.obligations.may_have_written() && !connection.client.session.is_loader;
        let writers: Vec<ConnectionId> =
            connections.iter().filter(|(_, connection)| is_writer(connection)).map(|(index, _)| index).collect();
        let Some(position) = journal.log.pending_end() else { return };
        self.owed_until = position;
        writers.into_iter().for_each(|index| self.hold_next_output(connections, index, position));
    }

    /// Holds a connection's output until `position` is durable, even if it has none yet.
    pub(crate) fn hold_next_output(&mut self, connections: &mut Connections, index: ConnectionId, position: u64) {
        connections[index].link.output.note_absent_reply();
        self.hold_output(connections, index, position);
        connections[index].link.output.forget_absent_reply();
    }

    /// Checks whether a new base has replaced the data that a failed fsync may have lost.
    #[cold]
    fn check_new_base(&mut self, core: &mut Core, mesh: &mut Mesh) {
        let first_kept = core.view.node().persistence.first_kept.load(Ordering::Acquire);
        self.advance(core, mesh, |log, _| {
            log.is_founded_anew(SegmentSeq(first_kept));
            Completed::Progress
        });
    }
}

/// Publishes whether this core's log is failing. The node refuses writes while any core's log is.
#[cold]
fn publish_failure(
    view: &CoreView,
    connections: &mut Connections,
    subscribers: &mut Subscribers,
    mesh: &mut Mesh,
    is_failing: bool,
) {
    let persistence = &view.node().persistence;
    if is_failing {
        if persistence.failing_logs.fetch_add(1, Ordering::AcqRel) == 0 {
            events::note(events::Kind::Trouble, "Writing to the append-only file has failed.");
        }
        mesh.nudge_others();
        publish::announce_durable(view, connections, subscribers, mesh);
    } else if persistence.failing_logs.fetch_sub(1, Ordering::AcqRel) == 1 {
        log::warning("AOF write error looks solved, Redis can write again.");
        events::note(events::Kind::Success, "Writing to the append-only file works again.");
    }
}
