//! The way of a core's effects into the [one order](crate::exchange::order) ([`feed`]), and from there into a log ([`windows`]).
//! The journal also keeps the output that waits for a majority ([`majority`]).

mod feed;
pub(crate) mod majority;
mod windows;

use super::log::Log;
use super::store::Store;
use super::view::CoreView;
use crate::exchange::durability::Mark;
use crate::exchange::order::{Appended, LogTask, PlacePart};
use crate::exchange::peers::ToPeers;
use crate::persistence::checkpoint::Checkpoint;
use kvconfig::values::AppendFsync;
use kvheap::{Account, budget};
use std::sync::Arc;

/// Bytes of a core's log that may always wait for the disk.
const WAITING_LOG_MIN: usize = 256 << 10;

#[derive(Default)]
pub(crate) struct Journal {
    /// This core's part of the append-only file.
    pub log: Log,
    /// So much of the log is unwritten, or for so long, that writes must wait; counted in `full_logs`.
    is_log_full: bool,
    /// The changes of the core's next part.
    feed: feed::Feed,
    /// The parts, each with its place, and the logged windows that the next `deliver` hands to the order.
    parts: Vec<(u64, PlacePart)>,
    appended: Vec<Appended>,
    /// Empty, and kept for its memory.
    tasks: Vec<LogTask>,
    pub tickets: majority::Tickets,
}

impl Journal {
    /// Follows a new configuration. `before`: the policy until now.
    pub(super) fn configure(&mut self, view: &CoreView, before: AppendFsync) {
        let config = view.config();
        self.log.set_timestamps(config.aof_timestamp_enabled);
        if config.appendfsync == AppendFsync::Always && before != AppendFsync::Always {
            self.log.begin_always();
        }
    }

    /// Whether all changes that this core has seen are in some core's log.
    pub(crate) fn are_changes_appended(&mut self, view: &CoreView, store: &mut Store) -> bool {
        self.seal(view, store);
        !self.has_unplaced_writes() && view.node().order.are_writes_appended()
    }

    /// Sets a primary's mark, with the checkpoint if the log has exactly its share of the stream's first `feeds` windows.
    pub(crate) fn mark_if_quiet(
        &mut self,
        view: &CoreView,
        store: &mut Store,
        mark: &Arc<Mark>,
        checkpoint: Checkpoint,
        feeds: u64,
    ) {
        self.seal(view, store);
        let is_quiet = view.is_feeding() && !self.has_unplaced_writes() && view.node().order.is_quiet_since(feeds);
        if !is_quiet {
            mark.note_inexact();
        }
        self.mark_log(view, mark, is_quiet.then_some(checkpoint));
    }

    /// Sets a mark at the current end of this core's log.
    pub(crate) fn mark_log(&mut self, view: &CoreView, mark: &Arc<Mark>, checkpoint: Option<Checkpoint>) {
        if let Some(checkpoint) = checkpoint {
            self.log.append_checkpoint(checkpoint);
        }
        self.log.mark(mark);
        // Count synced marks first: a thread that sees the mark set on all cores must also see on which cores it is already on
        // disk.
        self.count_synced_marks(view);
        if mark.place() {
            view.node().replication.mailbox().tell_on(view.id(), ToPeers::Marked);
        }
    }

    /// Reports the marks that are now on disk. Called when the log has made progress.
    pub(crate) fn count_synced_marks(&mut self, view: &CoreView) {
        while let Some(mark) = self.log.next_synced_mark() {
            if mark.sync() {
                view.node().replication.mailbox().tell_on(view.id(), ToPeers::Marked);
            }
        }
    }

    /// Makes the node's writes wait while this core's log is overdue, or piles up beyond the budget. A failing disk refuses them
    /// instead. The account is several times the waiting bytes: buffers grow by doubling, and others are being written.
    pub(super) fn watch_log(&mut self, view: &CoreView) {
        let is_beyond_budget =
            || self.log.waiting_bytes() > WAITING_LOG_MIN && Account::Log.bytes() > budget::share(Account::Log);
        let is_full = self.log.is_pending() && !self.log.is_failing() && (is_beyond_budget() || self.log.is_overdue());
        match (std::mem::replace(&mut self.is_log_full, is_full), is_full) {
            (false, true) => view.node().full_logs.add(1),
            (true, false) => view.node().full_logs.remove(1),
            _ => {}
        }
    }
}
