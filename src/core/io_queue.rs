//! The socket work that a core's logic asks of its reactor, which performs it at the end of the turn.
//!
//! A queue may name a connection twice, or one that has closed since: [`Sockets`](super::sockets::Sockets) checks each
//! connection before the reactor acts on it.

use crate::exchange::ConnectionId;
use std::os::fd::RawFd;

/// A kind of work on a connection.
#[derive(Clone, Copy)]
pub(crate) enum Io {
    /// Send the connection's output. Queued only by `Connections::want_flush`.
    Flush,
    /// Close the connection, if it is closing and has nothing left to wait for.
    Close,
    /// Arm the connection's receive, if it wants input.
    Receive,
    /// Cancel the connection's receive, if it wants no input.
    CancelReceive,
    /// Hand the connection to another core, once it has nothing in flight. Must remain the last kind.
    Move,
}

/// A connection's socket, as an operation in the kernel names it. The operation may outlive the connection; `generation` then
/// tells that connection from a later one with the same index.
#[derive(Clone, Copy)]
pub(crate) struct SocketId {
    pub fd: RawFd,
    pub index: ConnectionId,
    pub generation: u32,
}

/// The bytes of one send.
pub(crate) struct Transmit {
    pub socket: SocketId,
    pub bytes: Vec<u8>,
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
