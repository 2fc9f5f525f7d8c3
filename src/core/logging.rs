//! What a core knows of the append-only file and the replication stream as a whole: whether they get its effects, and what waits
//! for the disk.

use super::Core;
use crate::exchange::ConnectionId;
use crate::exchange::durability::LogEnd;
use crate::exchange::durability::Mark;
use crate::exchange::durability::Undurable;
use crate::persistence::checkpoint::Checkpoint;
use kvconfig::values::AppendFsync;
use kvreplication::encoded::Encoded;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Core {
    /// Whether the node logs changes. A core is sure to see a switch once it holds all shards, or is granted its first entry after
    /// the switch.
    #[inline]
    pub(crate) fn is_logging(&self) -> bool {
        self.node.persistence.logging.load(Ordering::Acquire) && !self.is_loading()
    }

    /// Whether there are several shards, each with a segment of its own.
    pub(crate) fn has_segments(&self) -> bool {
        self.hasher.shards() > 1 && self.is_logging()
    }

    /// Whether effects are kept: for the log, or for the replication stream.
    pub(crate) fn keeps_effects(&self) -> bool {
        self.is_logging() || self.is_feeding()
    }

    /// Whether all changes so far have been written to the file.
    pub(crate) fn log_is_written(&mut self) -> bool {
        self.seal();
        self.log.is_idle(false)
    }

    /// Sends the effects so far to the replication stream. This must happen before anybody can observe them.
    #[inline]
    pub(crate) fn seal_and_feed(&mut self) {
        if self.is_feeding() {
            self.seal();
            self.send_feed();
        }
    }

    /// A token that stands for a transaction until all its shards confirm that it is on disk. `None` unless logging with `always`,
    /// the only policy under which others wait.
    pub(crate) fn undurable_transaction(&self) -> Option<Undurable> {
        (self.config.appendfsync == AppendFsync::Always && self.is_logging()).then(Undurable::default)
    }

    /// Sends a transaction's effects to the replication stream. This must happen before the transaction releases any keys.
    pub(crate) fn feed_transaction(&mut self, undurable: Option<&Undurable>, whole: impl FnOnce() -> Option<Encoded>) {
        if !self.is_feeding() {
            return;
        }
        self.seal();
        match undurable {
            None => {
                self.feed.add(whole());
                self.send_feed();
            }
            Some(undurable) => {
                // This core's earlier effects are sent separately: they wait only for its own log.
                self.send_feed();
                self.feed.add(whole());
                self.send_feed_held(undurable.until());
            }
        }
    }

    /// The log position that must be durable before anything produced so far may leave this core, if any.
    #[inline]
    pub(crate) fn hold_position(&mut self) -> Option<u64> {
        if !self.holds_replies() {
            return None;
        }
        self.seal();
        self.log.hold_position()
    }

    /// Whether replies may have to wait for more than the write at the end of the slice.
    #[inline]
    pub(crate) fn holds_replies(&self) -> bool {
        self.log.is_dependent() || (self.config.appendfsync == AppendFsync::Always && self.log.is_on())
    }

    /// Places a primary's mark, with the checkpoint if the log has exactly its share of the stream's first `feeds` batches. Pass none
    /// while keys are locked: a transaction feeds the stream before its shards log it.
    pub(crate) fn mark_if_quiet(&mut self, mark: &Arc<Mark>, checkpoint: Option<Checkpoint>, feeds: u64) {
        self.seal_and_feed();
        let checkpoint = checkpoint.filter(|_| self.is_feeding() && self.node.replication.feeds.load(Ordering::Acquire) == feeds);
        if checkpoint.is_none() {
            mark.note_inexact();
        }
        self.mark_log(mark, checkpoint);
    }

    /// The state of this core's log, for a transaction that locks keys here.
    pub(crate) fn log_end(&mut self) -> LogEnd {
        self.seal();
        LogEnd { bytes: self.log.bytes(), is_pending: self.log.is_pending() }
    }

    /// [`Core::hold_position`], unless the disk fails and the connection has only read.
    #[inline]
    pub(crate) fn hold_of(&self, index: ConnectionId, hold: Option<u64>) -> Option<u64> {
        hold.filter(|_| !self.log.is_refused() || self.connections[index].link.obligations.may_have_written())
    }
}
