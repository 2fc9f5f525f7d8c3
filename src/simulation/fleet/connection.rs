//! A client's connection to one node of a fleet. It sends one pipeline at a time, and connects again when it has to.

use super::{BOUND, Fleet, port_of};
use crate::observe::clock::simulated::now;
use crate::simulation::kernel::ClientEnd;
use crate::simulation::workload;
use std::time::Duration;

pub(crate) struct Connection {
    pub node: usize,
    /// The socket's index in the node's world; `None`: the client is not connected.
    socket: Option<usize>,
    /// The number of commands in the pipeline that is under way, and the replies to them so far.
    due: usize,
    replies: Vec<Vec<u8>>,
    sent_at: Duration,
}

/// The outcome of a pipeline.
pub(crate) enum Heard {
    /// Replies are missing, or no pipeline is under way.
    Nothing,
    Replies(Vec<Vec<u8>>),
    /// The node has closed the connection. Any of the commands may have run.
    Closed,
}

impl Connection {
    pub(crate) fn to(node: usize) -> Connection {
        Connection { node, socket: None, due: 0, replies: Vec::new(), sent_at: Duration::ZERO }
    }

    pub(crate) fn waits(&self) -> bool {
        self.due > 0
    }

    /// Sends a pipeline. Returns false if the node does not listen.
    pub(crate) fn send(&mut self, fleet: &Fleet, lines: &[String]) -> bool {
        if self.socket.is_some_and(|socket| fleet.worlds[self.node].borrow().sockets[socket].is_closed) {
            self.leave(fleet);
        }
        let world = &mut *fleet.worlds[self.node].borrow_mut();
        self.socket = self.socket.or_else(|| world.connect());
        let Some(socket) = self.socket else { return false };
        world.sockets[socket].is_quiet = true;
        lines.iter().for_each(|line| world.client_sends(socket, format!("{line}\r\n").as_bytes()));
        (self.due, self.sent_at) = (lines.len(), now());
        true
    }

    pub(crate) fn hear(&mut self, fleet: &Fleet) -> Heard {
        let Some(socket) = self.socket.filter(|_| self.waits()) else { return Heard::Nothing };
        let is_closed = {
            let socket = &mut fleet.worlds[self.node].borrow_mut().sockets[socket];
            let replies = workload::replies(&socket.to_client);
            socket.to_client.drain(..replies.iter().map(Vec::len).sum::<usize>());
            self.replies.extend(replies);
            socket.is_closed
        };
        if self.replies.len() >= self.due {
            self.due = 0;
            return Heard::Replies(std::mem::take(&mut self.replies));
        }
        if is_closed {
            self.leave(fleet);
            return Heard::Closed;
        }
        Heard::Nothing
    }

    /// Checks that the node, while it was healthy, has not let the client wait for longer than [`BOUND`].
    pub(crate) fn check_wait(&self, fleet: &Fleet) -> Result<(), String> {
        let host = &fleet.hosts[self.node];
        if self.waits() && host.is_healthy() && now() > self.sent_at.max(host.healthy_from) + BOUND {
            return Err(format!("node {} is healthy, and has not answered within {BOUND:?}", port_of(self.node)));
        }
        Ok(())
    }

    /// Closes the connection without waiting for replies.
    pub(crate) fn close(&mut self, fleet: &Fleet, end: ClientEnd) {
        if let Some(socket) = self.socket {
            let world = &mut *fleet.worlds[self.node].borrow_mut();
            world.client_ends(socket, end);
            world.client_leaves(socket);
        }
        *self = Connection::to(self.node);
    }

    pub(crate) fn leave(&mut self, fleet: &Fleet) {
        self.close(fleet, ClientEnd::Reset);
    }
}
