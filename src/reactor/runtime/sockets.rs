//! The receives, sends and closes on clients' sockets. The engine decides which are due, and what their results mean.

use super::{Runtime, is_of, kind};
use crate::core::io_queue::{SocketId, Transmit};
use crate::core::sockets::sending::{Flush, Sendable};
use crate::core::sockets::{Ending, SocketStatus};
use crate::dispatch::engine::sockets::Read;
use crate::exchange::ConnectionId;
use crate::observe::log;
use crate::reactor::{Completion, Errno, Kernel, Output, Token};

/// The errors of a socket whose client has closed it without reading all replies.
const RESET: Errno = Errno(libc::ECONNRESET);
const BROKEN_PIPE: Errno = Errno(libc::EPIPE);

/// Most connections whose output is sent with one system call.
const OUTPUTS_MAX: usize = 32;
/// Most bytes of a long argument that are read straight into its buffer in one turn.
const IN_PLACE_BYTES_MAX: usize = 1 << 20;

impl<K: Kernel> Runtime<K> {
    pub(super) fn arm_receives(&mut self) {
        for socket in self.engine.sockets().receives_to_cancel() {
            self.ring.cancel(token_for(kind::RECEIVE, socket));
        }
        for (socket, bytes_max) in self.engine.sockets().receives_to_arm() {
            let token = token_for(kind::RECEIVE, socket);
            match bytes_max {
                Some(bytes_max) => self.ring.recv_once(socket.fd, bytes_max, token),
                None => self.ring.recv(socket.fd, token),
            }
        }
    }

    pub(super) fn received(&mut self, completion: Completion) {
        let Completion { token, result, more, received, bytes } = completion;
        if let Some(index) = self.connection_of(token) {
            let read = match &received {
                Some(received) => Read::Continuous(self.ring.bytes(received)),
                None => Read::Single(bytes.as_deref().unwrap_or_default()),
            };
            if self.engine.handle_read(index, read, |seen| self.coalescer.note(seen)) && more {
                self.ring.cancel(token);
            }
        }
        drop(bytes);
        if let Some(received) = received {
            self.ring.recycle(received);
        }
        if !more && let Some(index) = self.connection_of(token) {
            self.end_receive(index, result);
        }
    }

    fn end_receive(&mut self, index: ConnectionId, result: Result<usize, Errno>) {
        let status = match result {
            Ok(0) | Err(RESET | BROKEN_PIPE) => SocketStatus::ClosedByClient,
            Ok(_) | Err(Errno::NOBUFS | Errno::CANCELED) => SocketStatus::Open,
            Err(errno) => {
                log::verbose(&format!("Reading from client: {errno}"));
                SocketStatus::Failed
            }
        };
        if let Some((fd, buffer)) = self.engine.sockets().disarm_receive(index, status) {
            let len = self.ring.recv_now(fd, buffer, IN_PLACE_BYTES_MAX);
            // The client may have sent these bytes after the mail was read.
            self.read_mail();
            self.engine.receive_in_place(index, len);
        }
        self.engine.end_receive(index, status);
    }

    /// Sends the pending output of all connections.
    pub(super) fn flush_output(&mut self) {
        // Clients that wait for a reply come first. Their next requests then arrive while messages go to many subscribers, and
        // share the next turn's sends.
        let replies = self.engine.sockets().due_replies();
        self.flush(&replies);
        drop(replies);
        let mut rest = self.engine.sockets().begin_flush();
        // A connection that could send only part of its output is due again, so that the rest begins to wait for its commit.
        while self.engine.sockets().take_due(&mut rest) {
            self.flush(&rest);
        }
        self.engine.sockets().end_flush();
    }

    pub(super) fn flush(&mut self, flush: &Flush) {
        for indices in flush.due.chunks(OUTPUTS_MAX) {
            for &index in indices {
                match self.engine.flush_connection(index, flush) {
                    Some(Sendable::Bytes(transmit)) => self.add_output(transmit),
                    Some(Sendable::Queue) => self.send_queue(index),
                    None => {}
                }
            }
            self.send_outputs();
        }
    }

    /// Sends the output that the engine has kept until a commit, after an earlier flush.
    #[inline]
    pub(super) fn send_committed(&mut self) {
        while self.engine.sockets().has_commit() {
            while let Some(transmit) = self.engine.sockets().next_committed() {
                self.add_output(transmit);
                if self.outputs.len() == OUTPUTS_MAX {
                    self.send_outputs();
                }
            }
            self.send_outputs();
        }
    }

    #[inline]
    fn add_output(&mut self, Transmit { socket, bytes }: Transmit) {
        self.outputs.push(Output { fd: socket.fd, bytes, done: 0, token: token_for(kind::SEND, socket) });
    }

    fn send_queue(&mut self, index: ConnectionId) {
        let waiting = self.engine.sockets().send_queue(index, |fd, pieces| self.ring.send_vectored_now(fd, pieces));
        if let Some(Transmit { socket, bytes }) = waiting {
            self.ring.send(socket.fd, bytes, 0, token_for(kind::SEND, socket));
        }
    }

    /// Sends as much of each output as its socket takes at once; the ring sends the rest later.
    fn send_outputs(&mut self) {
        if self.outputs.is_empty() {
            return;
        }
        self.ring.send_all_now(&mut self.outputs);
        for Output { fd, bytes, done, token } in self.outputs.drain(..) {
            if done < bytes.len() {
                self.ring.send(fd, bytes, done, token);
            } else {
                self.engine.sockets().recycle(bytes);
                self.engine.sockets().end_send(ConnectionId(token.index()), SocketStatus::Open);
            }
        }
    }

    pub(super) fn sent(&mut self, completion: Completion) {
        let Completion { token, result, more, bytes, .. } = completion;
        if let Some(bytes) = bytes {
            self.engine.sockets().recycle(bytes);
        }
        let Some(index) = self.connection_of(token) else { return };
        self.engine.sockets().note_progress(index);
        if more {
            return;
        }
        let status = match result {
            Ok(_) => SocketStatus::Open,
            Err(RESET | BROKEN_PIPE) => SocketStatus::ClosedByClient,
            Err(Errno::CANCELED) => SocketStatus::Failed,
            Err(errno) => {
                log::verbose(&format!("Error writing to client: {errno}"));
                SocketStatus::Failed
            }
        };
        self.engine.sockets().end_send(index, status);
    }

    pub(super) fn close_connections(&mut self) {
        for index in self.engine.sockets().take_closing() {
            match self.engine.sockets().ending(index) {
                Some(Ending::HandOver(fd)) => self.engine.end_connection(index, Some(self.ring.give_away(fd))),
                Some(Ending::Close { fd, farewell }) => {
                    if let Some(farewell) = farewell {
                        self.ring.send_now(fd, &farewell);
                    }
                    self.engine.end_connection(index, None);
                    if fd >= 0 {
                        self.ring.close(fd);
                    }
                }
                None => {}
            }
        }
    }

    /// The connection whose operation `token` names. `None` if that connection has ended since.
    #[inline]
    fn connection_of(&mut self, token: Token) -> Option<ConnectionId> {
        let index = ConnectionId(token.index());
        is_of(token, self.engine.sockets().generation(index)?).then_some(index)
    }
}

#[inline]
fn token_for(kind: u8, socket: SocketId) -> Token {
    Token::new(kind, socket.generation, socket.index.0)
}
