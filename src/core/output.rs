//! A connection's replies: their order, CLIENT REPLY, and the limits on unread output.

use super::client::{ReplyMode, Special};
use super::client_line;
use super::connection::Connection;
use super::connections::Connections;
use super::counters::Counters;
use super::view::CoreView;
use crate::exchange::ConnectionId;
use crate::observe::log;
use kvheap::Account;
use kvshard::Change;
use std::sync::atomic::Ordering;

/// Replies of at least this many bytes are moved into an empty output buffer instead of being copied.
const TAKEN_BYTES_MIN: usize = 1 << 20;

/// Bytes of messages that may wait for a reply. Beyond that, the messages go ahead of the reply, into the output, whose limits
/// then apply.
const HELD_BYTES_MAX: usize = 1 << 20;

impl Connections {
    /// Like [`Connections::reply_with`], for an encoded reply. Does not count errors; they are counted where they arise.
    pub(crate) fn append_reply(&mut self, view: &CoreView, index: ConnectionId, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        let connection = &mut self[index];
        if connection.client.special.has(Special::REPLY_MODE) && connection.reply_dropped() {
            return self.want_flush(index);
        }
        connection.link.output.write(|buffer| buffer.extend_from_slice(bytes));
        self.want_flush(index);
        self.release_messages(view, index);
    }

    /// Like [`Connections::append_reply`], but a long reply becomes the output buffer if no other output is pending: a copy would
    /// double the memory.
    pub(crate) fn take_reply(&mut self, view: &CoreView, index: ConnectionId, reply: Vec<u8>) {
        let connection = &mut self[index];
        let is_first = connection.link.output.buffered().is_empty()
            && !connection.link.output.awaits_replies()
            && !connection.client.special.has(Special::REPLY_MODE);
        if reply.len() < TAKEN_BYTES_MIN || !is_first {
            return self.append_reply(view, index, &reply);
        }
        connection.link.output.set_buffer(Account::Clients.adopt(reply));
        self.want_flush(index);
    }

    /// Called when a connection's output has grown. Enforces the output limits, and keeps replies to writes from being sent after
    /// the lease has ended, as a new primary may lack these writes. True if the client was closed.
    pub(crate) fn check_output(&mut self, view: &CoreView, counters: &mut Counters, index: ConnectionId) -> bool {
        let Some(connection) = self.get_mut(index) else { return true };
        if connection.link.closing.is_aborted() {
            return true;
        }
        let obligations = &connection.link.obligations;
        let has_script_written =
            |since_ms| view.node().each_core().any(|(_, core)| core.script_write_ms.load(Ordering::Relaxed) >= since_ms);
        if obligations.may_need_lease() && view.node().is_lease_over(0) && obligations.needs_lease(has_script_written) {
            log::warning(&format!(
                "Client {} is closed: its writes came too late for their answers to be true.",
                log::user_data(&self.describe_client(view, index))
            ));
            self.close(index, false);
            return true;
        }
        let pending = connection.link.output.pending() as u64;
        let limits = &view.config().client_output_buffer_limit;
        let limit = if connection.client.is_subscribed() { limits.pubsub } else { limits.normal };
        let hard = limit.hard_bytes > 0 && pending > limit.hard_bytes;
        let above_soft_ms = connection.link.output.above_soft_limit_ms(limit.soft_bytes, view.steady());
        let soft = above_soft_ms.is_some_and(|ms| ms > limit.soft_seconds as i64 * 1000);
        if hard || soft {
            self.close_for_output(view, counters, index);
        }
        hard || soft || super::client_budget::limit_output(view, self, counters, index)
    }

    /// Closes a client whose unread output exceeds, or would exceed, its limit.
    #[cold]
    pub(crate) fn close_for_output(&mut self, view: &CoreView, counters: &mut Counters, index: ConnectionId) {
        if self[index].link.closing.is_aborted() {
            return;
        }
        let shown = self.describe_client(view, index);
        let shown = log::user_data(&shown);
        log::warning(&format!("Client {shown} scheduled to be closed ASAP for overcoming of output buffer limits."));
        counters.output_buffer_limit_disconnections += 1;
        self.close(index, false);
    }

    /// A client as CLIENT LIST shows it, for the log.
    pub(crate) fn describe_client(&self, view: &CoreView, index: ConnectionId) -> String {
        let line = client_line::line(&self[index], view.steady(), 0, view.config().redis_version);
        String::from_utf8_lossy(line.trim_ascii_end()).into_owned()
    }

    /// Sends a subscriber a published message. Since [`Change::ReplyBeforeOwnMessage`] the message follows the reply of a command
    /// that is running, as that command may have published it.
    pub(super) fn push_message(&mut self, view: &CoreView, index: ConnectionId, write: impl FnOnce(&mut Vec<u8>)) {
        let connection = &mut self[index];
        let is_held = connection.awaits_values() && view.config().has(Change::ReplyBeforeOwnMessage);
        if let Some(held) = connection.client.held_messages.take_if(|held| !is_held || held.len() > HELD_BYTES_MAX) {
            self.push_to(index, |out| out.extend_from_slice(&held));
        }
        match is_held {
            true => write(self[index].client.held_messages.get_or_insert_default()),
            false => self.push_to(index, write),
        }
    }

    /// Sends the messages that [`Connections::push_message`] has held back, if the client has its reply.
    #[inline]
    pub(crate) fn release_messages(&mut self, view: &CoreView, index: ConnectionId) {
        let connection = &self[index];
        if connection.client.held_messages.is_some() && !connection.awaits_values() {
            self.push_message(view, index, |_| {});
        }
    }

    /// Puts held messages behind the replies so far, before a command that may end subscriptions or change the protocol.
    pub(crate) fn queue_held_messages(&mut self, index: ConnectionId) {
        if let Some(held) = self[index].client.held_messages.take() {
            self.push_to(index, |out| out.extend_from_slice(&held));
        }
    }
}

impl Connection {
    /// Like [`Connection::reply_mode_passed`], for a command that ran on this core: later output waits for the commit as the dropped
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
