//! The socket work that a core's logic asks of its reactor, which performs it at the end of the turn.
//!
//! A queue may name a connection twice, or one that has closed since: the reactor looks at the connection before it acts.

use super::Core;
use super::connection::Stall;
use crate::exchange::ConnectionId;
use kvshard::ShardId;

/// A kind of work on a connection.
#[derive(Clone, Copy)]
pub(crate) enum Io {
    /// Send its output. Queued only by [`Core::want_flush`].
    Flush,
    /// Close it, if it is closing and has nothing left to wait for.
    Close,
    /// Arm its receive, if it wants input.
    Receive,
    /// Cancel its receive, if it wants no input.
    CancelReceive,
    /// Hand it to another core, once it has nothing in flight. Must remain the last kind.
    Move,
}

#[derive(Default)]
pub(crate) struct IoQueue([Vec<ConnectionId>; Io::Move as usize + 1]);

impl IoQueue {
    #[inline]
    pub(crate) fn push(&mut self, work: Io, index: ConnectionId) {
        self.0[work as usize].push(index);
    }

    #[inline]
    pub(crate) fn has(&self, work: Io) -> bool {
        !self.0[work as usize].is_empty()
    }

    /// Empties the queue of one kind. The connections come in the order in which they were queued.
    #[inline]
    pub(crate) fn take(&mut self, work: Io) -> Vec<ConnectionId> {
        std::mem::take(&mut self.0[work as usize])
    }

    /// Whether there is work that takes the core's own ring.
    pub(crate) fn needs_ring(&self) -> bool {
        [Io::Flush, Io::Close, Io::Receive, Io::CancelReceive].into_iter().any(|work| self.has(work))
    }
}

impl Core {
    pub(crate) fn want_flush(&mut self, index: ConnectionId) {
        if self.connections[index].link.output.want_flush() {
            self.io.push(Io::Flush, index);
        }
    }

    /// Closes a connection at the end of this turn. With `after_output`, its pending output is sent first.
    pub(crate) fn close(&mut self, index: ConnectionId, after_output: bool) {
        if let Some(connection) = self.connections.get_mut(index) {
            connection.link.closing.begin(after_output);
            self.io.push(Io::Close, index);
        }
    }

    /// Stops a connection's commands and input, so that it can go to core `to`.
    pub(crate) fn begin_move(&mut self, index: ConnectionId, to: ShardId) {
        self.connections[index].stall = Stall::Moving(to);
        self.io.push(Io::CancelReceive, index);
        self.io.push(Io::Move, index);
    }
}
