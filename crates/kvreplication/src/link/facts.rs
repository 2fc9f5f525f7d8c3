//! The state of the link to the primary, as INFO and ROLE show it.

use super::{Link, State};
use crate::history::{Offset, Position};
use kvmachine::Address;

/// The progress of a data set that is being received or loaded (`master_sync_…` in INFO).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TransferFacts {
    /// The data set's size. -1: not announced yet; 0: the primary does not know the size and sends an end mark.
    pub total_bytes: i64,
    pub read_bytes: u64,
    /// Seconds since the last bytes came.
    pub last_io_s: i64,
}

impl Link {
    /// The node's primary; `None`: it is a primary itself.
    pub fn primary(&self) -> Option<&Address> {
        self.primary.as_ref()
    }

    /// `master_link_status`.
    pub fn is_up(&self) -> bool {
        matches!(self.state, State::Connected)
    }

    /// Whether the primary may send a key's changes in a wrong order. Valid while the link is up.
    pub fn may_misorder(&self) -> bool {
        self.may_misorder
    }

    /// Whether the node is a replica without a connection.
    pub fn is_idle(&self) -> bool {
        matches!(self.state, State::Connect)
    }

    /// The offset that the primary wants acknowledged once it is on this node's disk. `None`: no such request is open, or the
    /// link is down.
    pub fn awaited_on_disk(&self) -> Option<Offset> {
        self.disk_ack_wanted.filter(|_| self.is_up())
    }

    /// The link state as reported by ROLE.
    pub fn state_name(&self) -> &'static str {
        match self.state {
            State::None => "none",
            State::Connect => "connect",
            State::Connecting => "connecting",
            State::Handshake(_) => "handshake",
            State::Transfer(_) | State::Loading(_) => "sync",
            State::Connected => "connected",
        }
    }

    /// `master_last_io_seconds_ago`.
    pub fn last_io_s(&self, now: i64) -> i64 {
        if self.is_up() { self.seconds_since_io(now) } else { -1 }
    }

    /// `None`: no data set is being received or loaded (`master_sync_in_progress:0`).
    pub fn transfer(&self, now: i64) -> Option<TransferFacts> {
        let (State::Transfer(transfer) | State::Loading(transfer)) = &self.state else { return None };
        let (total_bytes, read_bytes) = (transfer.total(), transfer.read);
        Some(TransferFacts { total_bytes, read_bytes, last_io_s: self.seconds_since_io(now) })
    }

    fn seconds_since_io(&self, now: i64) -> i64 {
        now.saturating_sub(self.last_io_ms).max(0) / 1000
    }

    /// The position in the primary's history up to which commands were fetched; `None`: the node has no data that could be
    /// continued from.
    pub fn position(&self) -> Option<Position> {
        self.position
    }

    /// `slave_read_repl_offset` and `slave_repl_offset`; without a primary's history both are shown as 1.
    pub fn offsets(&self) -> (u64, u64) {
        self.read_offset().map_or((1, 1), |read| (read.0, self.applied.0))
    }

    /// The offset that ROLE shows: -1 while the link is down.
    pub fn role_offset(&self) -> i64 {
        if self.is_up() { i64::try_from(self.applied.0).unwrap_or(i64::MAX) } else { -1 }
    }

    /// The offset up to which the stream is known to be on this node's disk; `None`: there is no append-only file.
    pub fn on_disk(&self) -> Option<Offset> {
        self.on_disk
    }

    /// The offset up to which the shards have executed the stream.
    pub fn applied(&self) -> Offset {
        self.applied
    }

    /// `master_link_down_since_seconds`, -1 if the link never was up; `None` while it is up.
    pub fn down_since_s(&self, now: i64) -> Option<i64> {
        (!self.is_up()).then(|| self.down_since_ms.map_or(-1, |since| now.saturating_sub(since).max(0) / 1000))
    }

    /// Commands of the stream that have failed since the last full synchronization. A partial resynchronization does not reset
    /// the count, because it does not send those commands again.
    pub fn skipped_writes(&self) -> u64 {
        self.skipped_writes
    }

    /// Why the primary's last data set was not loaded; `None` once one was.
    pub fn sync_error(&self) -> Option<&str> {
        self.refused.as_ref().map(|refused| refused.reason.as_str())
    }

    /// Why the last attempt to reach the primary has failed. `None`: none has failed since the primary last accepted this replica.
    pub fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// The time from the primary's offer of the last data set that was loaded to the end of that load.
    pub fn last_sync_ms(&self) -> Option<i64> {
        self.last_sync_ms
    }

    /// Whether more bytes may be received. False while a fully received data set is being loaded.
    pub fn wants_bytes(&self) -> bool {
        match self.state {
            State::Loading(_) => false,
            State::Connected => !self.stream.has_compressed_bytes(),
            _ => true,
        }
    }
}
