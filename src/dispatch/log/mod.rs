//! Drives a core's part of the append-only file, and holds the output that waits for a [commit](crate::exchange::order).
//!
//! A reply may show any change that has a place, so the reply leaves when the last such place is committed. Only the core with
//! the socket holds anything back: answers and messages between cores leave at once, and no core blocks.

mod holding;

use crate::core::Core;
use crate::core::connections::Connections;
use crate::core::log::{Completed, Log, LogOperation};
use crate::core::subscribers::Subscribers;
use crate::core::view::CoreView;
use crate::dispatch::mesh::Mesh;
use crate::dispatch::outlook::Outlook;
use crate::dispatch::publish;
use crate::exchange::ConnectionId;
use crate::exchange::peers::ToPeers;
use crate::observe::clock::SteadyMs;
use crate::observe::watchdog;
use crate::observe::{events, log};
use crate::persistence::segment::SegmentSeq;
use holding::Holding;
use kvconfig::structures::os_reason;
use kvconfig::values::AppendFsync;
use std::sync::atomic::Ordering;

/// Drives a core's [`Log`], and keeps the list of the connections whose output waits for a commit.
#[derive(Default)]
pub(crate) struct LogWriter {
    holding: Holding,
    /// No commit is to be expected soon, so clients that only read do not wait for one.
    spares_readers: bool,
    /// When the write that DEBUG AOF-FLUSH-SLEEP delays under `always` may start.
    flush_due_ms: Option<SteadyMs>,
}

impl LogWriter {
    pub(crate) fn is_at_rest(&self) -> bool {
        self.holding.awaited().is_none()
    }

    #[inline]
    pub(crate) fn outlook(&self, log: &Log) -> Outlook {
        Outlook::UNDER_WAY.when(log.is_pending() || log.has_windows() || log.is_failing() || !self.is_at_rest())
            | Outlook::OWN_THREAD.when(!log.is_idle(false) || log.is_failing())
            | Outlook::due_in_if_any(log.rest())
    }

    /// Releases the part of a connection's output that may leave, and holds the rest until the place `uncommitted` is committed.
    /// The caller must have read that place after this core's last post.
    #[inline]
    pub(crate) fn hold(&mut self, view: &CoreView, connections: &mut Connections, index: ConnectionId, uncommitted: Option<u64>) {
        let obligations = &connections[index].link.obligations;
        // A majority's commit comes later than this one.
        let is_spared = obligations.tenure().is_some() || (self.spares_readers && !obligations.may_have_written());
        self.holding.hold(connections, index, view.node().order.committed(), uncommitted.filter(|_| !is_spared));
    }

    /// Releases the output whose place is committed. While commits are held up, also releases the output of readers.
    #[inline]
    pub(crate) fn poll(&mut self, core: &mut Core) {
        if self.is_at_rest() && !self.spares_readers {
            return;
        }
        self.holding.release_committed(&mut core.connections, core.view.node().order.committed());
        self.spares_readers = is_held_up(&core.view);
        if self.spares_readers {
            self.holding.release_readers(&mut core.connections);
        }
    }

    /// Asks the order to wake this core when [`LogWriter::poll`] has work. False: it has work already, so the core must stay
    /// awake. The core must have announced its sleep.
    #[inline]
    pub(crate) fn may_sleep(&self, view: &CoreView) -> bool {
        let order = &view.node().order;
        !order.has_tasks(view.id()) && self.holding.awaited().is_none_or(|place| order.wake_at(view.id(), place))
    }

    // ---- the disk ----

    /// The next write or fsync for the log, if any.
    pub(crate) fn next_operation(&mut self, core: &mut Core, mesh: &mut Mesh, flush: bool) -> Option<LogOperation> {
        if core.journal.log.doubtful().is_some() {
            self.check_new_base(core, mesh);
        }
        core.journal.log.poll(core.view.steady(), core.view.config().appendfsync);
        if core.journal.log.is_left_failing() {
            log::warning("Giving up what could not be written to the AOF file, as appending has stopped.");
            self.advance(core, mesh, |log, _| {
                log.abandon();
                Completed::Progress
            });
        }
        let policy = core.view.config().appendfsync;
        let now = core.view.steady();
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

    /// The next write for the log, if a thread can make that write without this core's ring.
    pub(crate) fn next_direct_write(&mut self, core: &mut Core, mesh: &mut Mesh) -> Option<LogOperation> {
        core.journal.log.has_direct_write(core.view.config().appendfsync).then(|| self.next_operation(core, mesh, false))?
    }

    /// Tells the log of a completion or a refusal.
    pub(crate) fn advance(&mut self, core: &mut Core, mesh: &mut Mesh, go_on: impl FnOnce(&mut Log, SteadyMs) -> Completed) {
        let was_failing = core.journal.log.is_failing();
        match go_on(&mut core.journal.log, core.view.steady()) {
            Completed::Progress => core.journal.count_synced_marks(&core.view),
            Completed::Failed { errno, writing } => {
                let what = if writing { "Error writing to the AOF file" } else { "Fail to fsync the AOF file" };
                log::warning(&format!("{what}: {}", os_reason(&std::io::Error::from_raw_os_error(errno))));
                let persistence = &core.view.node().persistence;
                persistence.aof_errno.store(errno, Ordering::Release);
                if let Some(segment) = core.journal.log.doubtful() {
                    persistence.doubtful_segment.fetch_max(segment.0, Ordering::AcqRel);
                }
                core.journal.log.poll(core.view.steady(), core.view.config().appendfsync);
            }
        }
        let is_failing = core.journal.log.is_failing();
        if is_failing != was_failing {
            publish_failure(&core.view, &mut core.connections, &mut core.subscribers, mesh, is_failing);
        }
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

/// Whether commits may have stopped for long: the disk fails under `always`, a thread is stuck, or a command waits for a busy script.
/// Operators must still be able to look at the node, and to end the script.
fn is_held_up(view: &CoreView) -> bool {
    let node = view.node();
    let has_busy_script = || node.long_scripts.any() && node.per_core.iter().any(|core| core.is_busy());
    (view.config().appendfsync == AppendFsync::Always && node.persistence.aof_error().is_some())
        || watchdog::has_stuck_threads()
        || (has_busy_script() && node.order.is_open())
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
        if view.node().replication.is_served() {
            view.node().replication.tell(ToPeers::Durable);
        }
        publish::show_held(view, connections, subscribers, mesh);
    } else if persistence.failing_logs.fetch_sub(1, Ordering::AcqRel) == 1 {
        log::warning("AOF write error looks solved, Redis can write again.");
        events::note(events::Kind::Success, "Writing to the append-only file works again.");
    }
}
