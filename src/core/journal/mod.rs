//! The way of a core's effects: from its shard into its segment, and into the [one order](crate::exchange::commit) ([`feed`]).
//! The journal also knows what waits for a majority ([`commit`]).

pub(crate) mod commit;
mod feed;

pub(crate) use feed::Overtaken;

use super::log::Log;
use super::store::Store;
use super::view::CoreView;
use crate::exchange::commit::PlaceNeed;
use crate::exchange::durability::Mark;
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
    /// Changes that the order has yet to get.
    feed: feed::Feed,
    pub tickets: commit::Tickets,
}

impl Journal {
    /// Follows a new configuration. `before`: the policy until now.
    pub(super) fn configure(&mut self, view: &CoreView, store: &mut Store, before: AppendFsync) {
        let config = view.config();
        self.log.set_timestamps(config.aof_timestamp_enabled);
        self.log.set_places(view.node().cores > 1);
        self.log.set_time_marks(config.maxmemory > 0 && view.node().cores > 1);
        if config.appendfsync == AppendFsync::Always && before != AppendFsync::Always {
            self.seal(view, store);
            self.log.begin_always();
        }
    }

    /// Whether all changes so far have been written to the file.
    pub(crate) fn log_is_written(&mut self, view: &CoreView, store: &mut Store) -> bool {
        self.seal(view, store);
        self.log.is_idle(false)
    }

    /// Places a primary's mark, with the checkpoint if the log has exactly its share of the stream's first `feeds` windows.
    pub(crate) fn mark_if_quiet(
        &mut self,
        view: &CoreView,
        store: &mut Store,
        mark: &Arc<Mark>,
        checkpoint: Checkpoint,
        feeds: u64,
    ) {
        self.seal(view, store);
        let has_writes = self.need(store, Overtaken::default()) == PlaceNeed::Writes;
        let is_quiet = view.is_feeding() && !has_writes && view.node().order.is_quiet_since(feeds);
        if !is_quiet {
            mark.note_inexact();
        }
        self.mark_log(view, store, mark, is_quiet.then_some(checkpoint));
    }

    /// Places a mark at the current end of this core's log.
    pub(crate) fn mark_log(&mut self, view: &CoreView, store: &mut Store, mark: &Arc<Mark>, checkpoint: Option<Checkpoint>) {
        self.seal(view, store);
        if let Some(checkpoint) = checkpoint {
            self.log.append_checkpoint(checkpoint);
        }
        self.log.mark(mark);
        // Count synced marks first: a thread that sees the mark placed on all cores must also see where it is already on disk.
        self.count_synced_marks(view);
        if mark.place() {
            view.node().replication.tell(ToPeers::Marked);
        }
    }

    /// Reports the marks that are now on disk. Called when the log has made progress.
    pub(crate) fn count_synced_marks(&mut self, view: &CoreView) {
        while let Some(mark) = self.log.next_synced_mark() {
            if mark.sync() {
                view.node().replication.tell(ToPeers::Marked);
            }
        }
    }

    /// Whether this core's shard records effects, for the log or for replicas. Data being loaded is in the log already.
    pub(crate) fn records_effects(&self, view: &CoreView) -> bool {
        view.is_feeding() || (self.log.is_on() && !view.is_loading())
    }

    /// Makes the node's writes wait while this core's log is overdue, or beyond its part of the budget. A failing disk refuses
    /// them instead.
    pub(super) fn watch_log(&mut self, view: &CoreView) {
        let most = || (budget::share(Account::Log) as usize / view.node().cores).max(WAITING_LOG_MIN);
        let is_full =
            self.log.is_pending() && !self.log.is_failing() && (self.log.waiting_bytes() > most() || self.log.is_overdue());
        match (std::mem::replace(&mut self.is_log_full, is_full), is_full) {
            (false, true) => view.node().full_logs.add(1),
            (true, false) => view.node().full_logs.remove(1),
            _ => {}
        }
    }
}
