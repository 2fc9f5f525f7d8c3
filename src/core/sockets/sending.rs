//! The way of a connection's output to its socket: which bytes may leave, and what follows a send.
//!
//! A connection has at most one send in flight. Output that waits for a [majority](crate::core::journal::majority) counts as one.

use super::{SocketStatus, Sockets};
use crate::core::connection::Connection;
use crate::core::connections::Connections;
use crate::core::io_queue::{Io, Transmit};
use crate::core::link::Output;
use crate::core::view::CoreView;
use crate::exchange::ConnectionId;
use std::io::IoSlice;
use std::os::fd::RawFd;

/// Most pieces of a connection's queued output that are sent with one system call.
const PIECES_MAX: usize = 64;
/// Most bytes of queued output that are copied for the ring, which waits with them for room in the socket.
const WAITING_BYTES_MAX: usize = 4 << 10;
/// Most bytes of queued output that are copied for one send: to be encrypted, or to wait for a majority.
const ENCRYPTED_BYTES_MAX: usize = 128 << 10;
const COMMITTED_BYTES_MAX: usize = 1 << 20;

/// A pass over the connections that have output.
pub(crate) struct Flush {
    pub due: Vec<ConnectionId>,
    /// The place whose commit new output has to wait for, as read when the pass began. `None`: all places are committed.
    uncommitted: Option<u64>,
}

/// A connection's output that may leave now.
pub(crate) enum Sendable {
    Bytes(Transmit),
    /// The output is queued in pieces, which [`Sockets::send_queue`] sends without copying them.
    Queue,
}

impl Sockets<'_> {
    /// Begins a pass, without connections so far. The core must have posted its messages.
    #[inline]
    pub(crate) fn begin_flush(&self) -> Flush {
        Flush { due: Vec::new(), uncommitted: self.core.view.node().order.uncommitted() }
    }

    /// Gives a pass the next connections that have output. False if there are none.
    #[inline]
    pub(crate) fn take_due(self, flush: &mut Flush) -> bool {
        flush.due = self.core.connections.io.take(Io::Flush);
        !flush.due.is_empty()
    }

    /// Begins a pass over the connections that have output and are not about to get more in this turn.
    #[inline]
    pub(crate) fn due_replies(self) -> Flush {
        let mut flush = self.begin_flush();
        let connections = &mut self.core.connections;
        flush.due = connections.io.take(Io::Flush);
        flush.due.retain(|&index| {
            let waits = connections.get(index).is_some_and(Connection::expects_more_output);
            if waits {
                connections.io.push(Io::Flush, index);
            }
            !waits
        });
        flush
    }

    /// Call this before commands run again: a barrier that was sent for earlier replies does not cover theirs.
    #[inline]
    pub(crate) fn end_flush(self) {
        self.core.journal.tickets.expire();
    }

    /// Takes the output of a connection that may leave now. `hold` holds back the output that has to wait for the given place.
    #[inline]
    pub(crate) fn flush(
        self,
        index: ConnectionId,
        flush: &Flush,
        hold: impl FnOnce(&CoreView, &mut Connections, Option<u64>),
    ) -> Option<Sendable> {
        let core = &mut *self.core;
        let link = &mut core.connections.get_mut(index)?.link;
        link.output.begin_flush();
        if link.closing.has_begun() {
            // The connection's last pending reply may have arrived without producing output, so check again whether it can close.
            core.connections.io.push(Io::Close, index);
        }
        if core.connections.check_output(&core.view, &mut core.counters, index) {
            return None;
        }
        let connection = &mut core.connections[index];
        let awaits_replies =
            !connection.link.output.is_sending() && connection.link.output.sendable() > 0 && connection.holds_output();
        // Unless a send is in flight, this leaves the buffer empty whenever the queue is not. So only one of the two has to be
        // sent.
        if connection.link.output.is_backed_up() {
            connection.link.output.queue_buffer();
        }
        if !awaits_replies {
            hold(&core.view, &mut core.connections, flush.uncommitted);
        }
        let link = &mut core.connections[index].link;
        let output = &mut link.output;
        output.mark_unsent();
        let queued = output.released_from_queue();
        let bytes = match &link.tls {
            _ if output.is_sending() => return None,
            _ if queued > 0 && link.obligations.tenure().is_some() => copy_queued(output, COMMITTED_BYTES_MAX),
            None if queued > 0 && !awaits_replies => return Some(Sendable::Queue),
            Some(tls) if queued > 0 || tls.session.has_output() => copy_queued(output, ENCRYPTED_BYTES_MAX),
            _ if output.released() > 0 && output.queued_bytes() == 0 && !awaits_replies => output.take_front(output.released()),
            _ => return None,
        };
        self.begin_send(index, bytes).map(Sendable::Bytes)
    }

    /// Counts and encrypts the bytes of a send. `None`: the bytes wait for a majority first.
    #[inline]
    fn begin_send(self, index: ConnectionId, mut bytes: Vec<u8>) -> Option<Transmit> {
        let core = self.core;
        let connection = &mut core.connections[index];
        let owed = core.journal.owed_tenure(&core.view, &mut core.store, &connection.link.obligations);
        connection.note_sending(core.view.steady());
        connection.count_sent(&mut core.counters, bytes.len());
        if let Some(tls) = &mut connection.link.tls {
            let plain = std::mem::replace(&mut bytes, core.spare_output.take());
            tls.session.encrypt(&plain, &mut bytes);
            core.spare_output.give_back(plain);
        }
        connection.link.output.begin_send(bytes.len());
        let transmit = Transmit { socket: connection.socket_id(index), bytes };
        let Some(tenure) = owed else { return Some(transmit) };
        core.journal.await_majority(&core.view, &mut core.store, tenure, transmit);
        None
    }

    /// Passes a connection's queued output to `send_now`, which returns how many bytes the socket has taken. If the socket
    /// becomes full, returns the next few bytes, with which the ring should wait for room.
    pub(crate) fn send_queue(
        self,
        index: ConnectionId,
        mut send_now: impl FnMut(RawFd, &[IoSlice<'_>]) -> usize,
    ) -> Option<Transmit> {
        let core = self.core;
        let connection = &mut core.connections[index];
        let socket = connection.socket_id(index);
        let output = &mut connection.link.output;
        let before = output.queued_bytes();
        let mut waiting = None;
        while output.released_from_queue() > 0 && !output.is_sending() {
            let pieces: Vec<_> = output.queued_slices().take(PIECES_MAX).collect();
            let sent = send_now(socket.fd, &pieces);
            let all = pieces.iter().map(|piece| piece.len()).sum();
            output.dequeue(sent);
            let next = output.queued_slices().next().filter(|_| sent < all);
            if let Some(bytes) = next.map(|piece| piece[..piece.len().min(WAITING_BYTES_MAX)].to_vec()) {
                output.dequeue(bytes.len());
                output.begin_send(bytes.len());
                waiting = Some(Transmit { socket, bytes });
            }
        }
        let sent = before - output.queued_bytes();
        if output.buffered().is_empty() {
            core.spare_output.give_back(output.take_buffer());
        }
        connection.note_sending(core.view.steady());
        connection.count_sent(&mut core.counters, sent);
        waiting
    }

    /// Whether a majority has answered a barrier, so that [`Sockets::next_committed`] may have output.
    #[inline]
    pub(crate) fn has_commit(&self) -> bool {
        self.core.journal.tickets.has_returned()
    }

    /// The next output that the oldest such answer lets leave. `None`: that answer is used up.
    pub(crate) fn next_committed(self) -> Option<Transmit> {
        self.core.journal.tickets.next_committed(&mut self.core.connections)
    }

    /// Takes back the buffer of a send that has ended.
    #[inline]
    pub(crate) fn recycle(self, bytes: Vec<u8>) {
        self.core.spare_output.give_back(bytes);
    }

    /// Notes that a send has made progress, so the client is not idle.
    pub(crate) fn note_progress(self, index: ConnectionId) {
        self.core.connections[index].link.note_interaction(self.core.view.steady());
    }

    /// Ends a connection's send, and queues the connection for its next send or for closing.
    #[inline]
    pub(crate) fn end_send(self, index: ConnectionId, status: SocketStatus) {
        let core = self.core;
        let link = &mut core.connections[index].link;
        link.output.end_send();
        match status {
            SocketStatus::Open => {}
            // The commands that the client has sent still run. The end of its input then closes the connection.
            SocketStatus::ClosedByClient => link.output.dequeue(link.output.queued_bytes()),
            SocketStatus::Failed => {
                drop(link.output.take_buffer());
                return core.connections.close(index, false);
            }
        }
        let has_tls_output = link.tls.as_ref().is_some_and(|tls| tls.session.has_output());
        if !link.output.buffered().is_empty() || link.output.queued_bytes() > 0 || has_tls_output {
            return core.connections.want_flush(index);
        }
        core.spare_output.give_back(link.output.take_buffer());
        if link.closing.has_begun() {
            core.connections.io.push(Io::Close, index);
        }
    }
}

/// Moves up to `bytes_max` released bytes from the front of the queue into one buffer.
fn copy_queued(output: &mut Output, bytes_max: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    for piece in output.queued_slices() {
        bytes.extend_from_slice(&piece[..piece.len().min(bytes_max - bytes.len())]);
        if bytes.len() == bytes_max {
            break;
        }
    }
    output.dequeue(bytes.len());
    bytes
}
