//! The way of a core's effects: from its shard into its part of the append-only file, and into the replication stream ([`feed`]).
//! The journal also knows what waits for the disk ([`durability`]) or for a majority ([`commit`]).

pub(crate) mod commit;
pub(crate) mod durability;
mod feed;

use super::connections::Connections;
use super::log::Log;
use super::store::Store;
use super::view::CoreView;
use crate::exchange::ConnectionId;
use crate::exchange::durability::{LogEnd, Mark, Undurable};
use crate::exchange::peers::ToPeers;
use crate::persistence::checkpoint::Checkpoint;
use kvconfig::values::AppendFsync;
use kvheap::{Account, budget};
use kvreplication::encoded::Encoded;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Bytes of a core's log that may always wait for the disk.
const WAITING_LOG_MIN: usize = 256 << 10;

#[derive(Default)]
pub(crate) struct Journal {
    /// This core's part of the append-only file.
    pub log: Log,
    /// So much of the log is unwritten that writes must wait; counted in `full_logs`.
    is_log_full: bool,
    /// Changes not yet queued for the replication stream.
    feed: feed::Feed,
    pub tickets: commit::Tickets,
    /// Positions of this log for which messages that have been sent, and other cores' logs, wait.
    awaited_elsewhere: durability::AwaitedElsewhere,
}

impl Journal {
    /// Follows a new configuration. `before`: the policy until now.
    pub(super) fn configure(&mut self, view: &CoreView, store: &mut Store, before: AppendFsync) {
        let config = view.config();
        self.log.set_timestamps(config.aof_timestamp_enabled);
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

    /// Sends the effects so far to the replication stream. This must happen before anybody can observe them.
    #[inline]
    pub(crate) fn seal_and_feed(&mut self, view: &CoreView, store: &mut Store) {
        if view.is_feeding() {
            self.seal(view, store);
            self.send_feed(view, store);
        }
    }

    /// Sends a transaction's effects to the replication stream. This must happen before the transaction releases any keys.
    pub(crate) fn feed_transaction(
        &mut self,
        view: &CoreView,
        store: &mut Store,
        undurable: Option<&Undurable>,
        whole: impl FnOnce() -> Option<Encoded>,
    ) {
        if !view.is_feeding() {
            return;
        }
        self.seal(view, store);
        match undurable {
            None => {
                self.feed.add(whole());
                self.send_feed(view, store);
            }
            Some(undurable) => {
                // This core's earlier effects are sent separately: they wait only for its own log.
                self.send_feed(view, store);
                self.feed.add(whole());
                self.send_feed_held(view, undurable.until());
            }
        }
    }

    /// The log position that must be durable before anything produced so far may leave this core, if any.
    #[inline]
    pub(crate) fn hold_position(&mut self, view: &CoreView, store: &mut Store) -> Option<u64> {
        if !self.holds_replies(view) {
            return None;
        }
        self.seal(view, store);
        self.log.hold_position()
    }

    /// Whether replies may have to wait for more than the write at the end of the slice.
    #[inline]
    pub(crate) fn holds_replies(&self, view: &CoreView) -> bool {
        self.log.is_dependent() || (view.config().appendfsync == AppendFsync::Always && self.log.is_on())
    }

    /// Places a primary's mark, with the checkpoint if the log has exactly its share of the stream's first `feeds` batches. Pass none
    /// while keys are locked: a transaction feeds the stream before its shards log it.
    pub(crate) fn mark_if_quiet(
        &mut self,
        view: &CoreView,
        store: &mut Store,
        mark: &Arc<Mark>,
        checkpoint: Option<Checkpoint>,
        feeds: u64,
    ) {
        self.seal_and_feed(view, store);
        let checkpoint =
            checkpoint.filter(|_| view.is_feeding() && view.node().replication.feeds.load(Ordering::Acquire) == feeds);
        if checkpoint.is_none() {
            mark.note_inexact();
        }
        self.mark_log(view, store, mark, checkpoint);
    }

    /// The state of this core's log, for a transaction that locks keys here.
    pub(crate) fn log_end(&mut self, view: &CoreView, store: &mut Store) -> LogEnd {
        self.seal(view, store);
        LogEnd { bytes: self.log.bytes(), is_pending: self.log.is_pending() }
    }

    /// [`Journal::hold_position`], unless the disk fails and the connection has only read.
    #[inline]
    pub(crate) fn hold_of(&self, connections: &Connections, index: ConnectionId, hold: Option<u64>) -> Option<u64> {
        hold.filter(|_| !self.log.is_refused() || connections[index].link.obligations.may_have_written())
    }

    /// Places a mark at the current end of this core's log.
    pub(crate) fn mark_log(&mut self, view: &CoreView, store: &mut Store, mark: &Arc<Mark>, checkpoint: Option<Checkpoint>) {
        self.seal(view, store);
        if let Some(checkpoint) = checkpoint {
            self.log.annotate(&checkpoint.line(self.log.bytes()));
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

    /// Makes the node's writes wait while this core's log is beyond its part of the budget. A failing disk refuses them instead.
    pub(super) fn watch_log(&mut self, view: &CoreView) {
        let most = || (budget::share(Account::Log) as usize / view.node().cores).max(WAITING_LOG_MIN);
        let is_full = self.log.is_pending() && !self.log.is_failing() && self.log.waiting_bytes() > most();
        match (std::mem::replace(&mut self.is_log_full, is_full), is_full) {
            (false, true) => _ = view.node().full_logs.fetch_add(1, Ordering::Relaxed),
            (true, false) => _ = view.node().full_logs.fetch_sub(1, Ordering::Relaxed),
            _ => {}
        }
    }
}
