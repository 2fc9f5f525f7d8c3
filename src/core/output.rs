//! A connection's replies: their order, CLIENT REPLY, and the limits on unread output.

use super::Core;
use super::client::{ReplyMode, Special};
use super::client_line;
use super::connection::Connection;
use crate::exchange::ConnectionId;
use crate::observe::log;
use kvconfig::values::AppendFsync;
use kvheap::Account;
use kvshard::Reply;
use kvshard::keyspace::ClientId;
use std::sync::atomic::Ordering;

/// Replies of at least this many bytes are moved into an empty output buffer instead of being copied.
const TAKEN_BYTES_MIN: usize = 1 << 20;

impl Core {
    /// Writes an immediate reply, queued behind any replies that are still outstanding.
    pub(crate) fn reply_with(&mut self, index: ConnectionId, write: impl FnOnce(&mut Reply<'_>)) {
        let resp3 = self.connections[index].client.session.resp3;
        let mut bytes = std::mem::take(&mut self.reply_buffer);
        bytes.clear();
        write(&mut Reply::new(&mut bytes, resp3));
        self.counters.replied(&bytes);
        self.append_reply(index, &bytes);
        self.reply_buffer = bytes;
    }

    /// Like [`Core::reply_with`], for an encoded reply. Does not count errors; they are counted where they arise.
    pub(crate) fn append_reply(&mut self, index: ConnectionId, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        let connection = &mut self.connections[index];
        if connection.client.special.has(Special::REPLY_MODE) && connection.reply_dropped() {
            return self.connections.want_flush(index);
        }
        connection.link.output.write(|buffer| buffer.extend_from_slice(bytes));
        self.connections.want_flush(index);
        self.release_messages(index);
    }

    /// Like [`Core::append_reply`], but a long reply becomes the output buffer if no other output is pending: a copy would
    /// double the memory.
    pub(crate) fn take_reply(&mut self, index: ConnectionId, reply: Vec<u8>) {
        let connection = &mut self.connections[index];
        let is_first = connection.link.output.buffered().is_empty()
            && !connection.link.output.awaits_replies()
            && !connection.client.special.has(Special::REPLY_MODE);
        if reply.len() < TAKEN_BYTES_MIN || !is_first {
            return self.append_reply(index, &reply);
        }
        connection.link.output.set_buffer(Account::Clients.adopt(reply));
        self.connections.want_flush(index);
    }

    /// Call this when a client of this core has written to this core's log, and its reply may come in a later turn. If the disk
    /// fails meanwhile, the output of that turn is not held, so the client must wait from now on.
    #[inline]
    pub(crate) fn hold_later_reply(&mut self, client: ClientId) {
        if self.config.appendfsync == AppendFsync::Always
            && let Some(index) = self.connections.of_client(client)
        {
            self.connections[index].link.output.note_absent_reply();
            self.connections.want_flush(index);
        }
    }

    /// Called when a connection's output has grown. Enforces the output limits, and keeps replies to writes from being sent after
    /// the lease has ended, as a new primary may lack these writes. True if the client was closed.
    pub(crate) fn check_output(&mut self, index: ConnectionId) -> bool {
        let Some(connection) = self.connections.get_mut(index) else { return true };
        if connection.link.closing.is_aborted() {
            return true;
        }
        let obligations = &connection.link.obligations;
        let has_script_written =
            |since_ms| self.node.each_core().any(|(_, core)| core.script_write_ms.load(Ordering::Relaxed) >= since_ms);
        if obligations.may_need_lease() && self.node.is_lease_over(0) && obligations.needs_lease(has_script_written) {
            log::warning(&format!(
                "Client {} is closed: its writes came too late for their answers to be true.",
                log::user_data(&self.describe_client(index))
            ));
            self.connections.close(index, false);
            return true;
        }
        let pending = connection.link.output.pending() as u64;
        let limits = &self.config.client_output_buffer_limit;
        let limit = if connection.client.is_subscribed() { limits.pubsub } else { limits.normal };
        let hard = limit.hard_bytes > 0 && pending > limit.hard_bytes;
        let above_soft_ms = connection.link.output.above_soft_limit_ms(limit.soft_bytes, self.time.now());
        let soft = above_soft_ms.is_some_and(|ms| ms > limit.soft_seconds as i64 * 1000);
        if hard || soft {
            self.close_for_output(index);
        }
        hard || soft || super::client_budget::limit_output(self, index)
    }

    /// Closes a client whose unread output exceeds, or would exceed, its limit.
    #[cold]
    pub(crate) fn close_for_output(&mut self, index: ConnectionId) {
        if self.connections[index].link.closing.is_aborted() {
            return;
        }
        let shown = self.describe_client(index);
        let shown = log::user_data(&shown);
        log::warning(&format!("Client {shown} scheduled to be closed ASAP for overcoming of output buffer limits."));
        self.counters.output_buffer_limit_disconnections += 1;
        self.connections.close(index, false);
    }

    /// A client as CLIENT LIST shows it, for the log.
    pub(crate) fn describe_client(&self, index: ConnectionId) -> String {
        let line = client_line::line(&self.connections[index], self.time.now(), 0, self.config.redis_version);
        String::from_utf8_lossy(line.trim_ascii_end()).into_owned()
    }
}

impl Connection {
    /// Like [`Connection::reply_mode_passed`], for a command that ran on this core: later output waits for the log as the dropped
    /// reply would have.
    pub(crate) fn reply_dropped(&mut self) -> bool {
        let is_dropped = self.reply_mode_passed();
        if is_dropped {
            self.link.output.note_absent_reply();
        }
        is_dropped
    }

    /// Advances the CLIENT REPLY state by one command; true if that command's reply must be dropped.
    pub(crate) fn reply_mode_passed(&mut self) -> bool {
        let mode = self.client.reply_mode;
        match mode {
            ReplyMode::On | ReplyMode::Off => {}
            ReplyMode::SkipNext => self.client.set_reply_mode(ReplyMode::Skip),
            ReplyMode::Skip => self.client.set_reply_mode(ReplyMode::On),
        }
        matches!(mode, ReplyMode::Off | ReplyMode::Skip)
    }
}
