//! The reactor's view of a core's connections: which socket operations they need, and what each result means for them.
//!
//! This file covers receiving and closing, and [`sending`] covers the output. Neither makes a system call.

pub(crate) mod sending;

use super::Core;
use super::connection::Stall;
use super::io_queue::{Io, SocketId};
use crate::exchange::ConnectionId;
use std::os::fd::RawFd;

/// With this much unprocessed input, a connection is read only once a turn, bytes. A fast sender of a huge value would otherwise
/// take all of the ring's buffers, turn after turn, before the other connections get one.
pub(crate) const LONG_INPUT_BYTES: usize = 256 << 10;
/// The size of such a read, bytes.
const LONG_READ_BYTES: u32 = 64 << 10;
/// The size of a read that should bring only the beginning of a long argument, bytes.
const HEAD_READ_BYTES: u32 = 2 << 10;

pub(crate) struct Sockets<'a> {
    core: &'a mut Core,
}

/// The state of a socket after a receive or a send has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SocketStatus {
    Open,
    ClosedByClient,
    Failed,
}

/// How the reactor disposes of the socket of a connection that has ended.
pub(crate) enum Ending {
    /// The client is a replica: the socket goes to the peers thread.
    HandOver(RawFd),
    /// `farewell`: the last bytes of a TLS session, to be sent first.
    Close { fd: RawFd, farewell: Option<Vec<u8>> },
}

impl<'a> Sockets<'a> {
    #[inline]
    pub(crate) fn of(core: &'a mut Core) -> Self {
        Sockets { core }
    }

    /// The generation of the connection that has this index now, if there is one.
    #[inline]
    pub(crate) fn generation(&self, index: ConnectionId) -> Option<u32> {
        self.core.connections.get(index).map(|connection| connection.generation)
    }

    /// The sockets whose receive must be cancelled, because the connection wants no more input. A cancelled receive counts as
    /// armed until its last completion, which arms it again if the connection wants input by then.
    #[inline]
    pub(crate) fn receives_to_cancel(self) -> impl Iterator<Item = SocketId> {
        let connections = &mut self.core.connections;
        connections.io.take(Io::CancelReceive).into_iter().filter_map(move |index| {
            let connection = connections.get(index)?;
            (connection.link.input.is_receiving() && !connection.wants_input()).then(|| connection.socket_id(index))
        })
    }

    /// The sockets that need a receive: those of new connections, and of connections that may read again. Each comes with the
    /// size of a single read, or with `None` for a receive that stays armed.
    #[inline]
    pub(crate) fn receives_to_arm(self) -> impl Iterator<Item = (SocketId, Option<u32>)> {
        let connections = &mut self.core.connections;
        connections.io.take(Io::Receive).into_iter().filter_map(move |index| {
            let connection = connections.get_mut(index).filter(|c| !c.link.input.is_receiving() && c.wants_input())?;
            let link = &mut connection.link;
            link.input.set_receiving(true);
            let bytes_max = if link.input.sends_long() && connection.stall == Stall::None && link.tls.is_none() {
                Some(HEAD_READ_BYTES)
            } else {
                (link.input.pending() >= LONG_INPUT_BYTES).then_some(LONG_READ_BYTES)
            };
            Some((connection.socket_id(index), bytes_max))
        })
    }

    /// Notes that a connection's receive is no longer armed. If the connection lacks the rest of a long argument, returns its
    /// socket and the buffer into which the reactor may read that rest directly.
    #[inline]
    pub(crate) fn disarm_receive(self, index: ConnectionId, status: SocketStatus) -> Option<(RawFd, &'a mut Vec<u8>)> {
        let link = &mut self.core.connections[index].link;
        link.input.set_receiving(false);
        let reads_on = status == SocketStatus::Open && link.input.lacks_long() && !link.closing.has_begun() && link.tls.is_none();
        reads_on.then_some((link.socket.fd(), link.input.buffer_to_fill()))
    }

    /// The connections that may be ready to end. [`Sockets::ending`] decides for each.
    #[inline]
    pub(crate) fn take_closing(self) -> Vec<ConnectionId> {
        self.core.connections.io.take(Io::Close)
    }

    /// `None`: the connection is not closing, or still waits for a transaction, its output or its receive.
    pub(crate) fn ending(self, index: ConnectionId) -> Option<Ending> {
        let connection = self.core.connections.get_mut(index)?;
        let link = &mut connection.link;
        let has_output = link.output.pending() > 0 || link.output.awaits_replies() || connection.stall == Stall::Pending;
        if !link.closing.has_begun() || connection.client.in_transaction || (link.closing.is_draining() && has_output) {
            return None;
        }
        let fd = link.socket.fd();
        if link.closing.hands_over() {
            return (!link.input.is_receiving() && !has_output).then_some(Ending::HandOver(fd));
        }
        let farewell = link.tls.as_mut().filter(|_| !link.output.is_sending()).map(|tls| tls.session.farewell());
        Some(Ending::Close { fd, farewell })
    }

    /// The sockets of all clients, which the reactor closes at shutdown.
    pub(crate) fn all(self) -> Vec<RawFd> {
        self.core.connections.clients().map(|(_, connection)| connection.link.socket.fd()).collect()
    }
}
