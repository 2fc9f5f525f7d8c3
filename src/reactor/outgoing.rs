//! A core's own connections to other nodes, over which MIGRATE sends keys. Performs the actions that
//! [`Migrations`](crate::peers::migration::Migrations) requests.
//!
//! `redis-cli --cluster reshard` waits for each batch of ten keys. Sending through the peers' executor would cost two more wakes
//! per batch, so that executor only establishes the connection.

use super::{Completion, Errno, Kernel, Token};
use crate::dispatch::Engine;
use crate::exchange::peers::ToPeers;
use crate::sentinel::Action;
use crossbeam_channel::{Receiver, TryRecvError, bounded};
use kvshard::keyspace::ClientId;
use slab::Slab;
use std::os::fd::{IntoRawFd, OwnedFd, RawFd};

/// Token kinds, in addition to those of [`runtime`](super::runtime).
pub const RECEIVE: u8 = 5;
pub const SEND: u8 = 6;

/// How long the core stays awake after keys were sent or have arrived. The reply, or the next MIGRATE, usually comes sooner than
/// a sleep and a wake would take.
const AWAKE_NANOS: u64 = 200_000;

#[derive(Default)]
pub struct Outgoing {
    sockets: Slab<Socket>,
    /// The core does not sleep before this moment of its clock, nanoseconds.
    awake_until: u64,
}

struct Socket {
    connection: ClientId,
    state: State,
    /// Bytes buffered until the connection is established or the send in flight completes.
    unsent: Vec<u8>,
}

enum State {
    /// The peers' executor is connecting. It drops the channel's sender if that fails.
    Connecting(Receiver<OwnedFd>),
    Open {
        fd: RawFd,
        is_sending: bool,
    },
}

impl Socket {
    fn token(&self, kind: u8, index: usize) -> Token {
        Token::new(kind, self.connection.0 as u32 & Token::GENERATION_MAX, index as u32)
    }

    /// Sends the buffered bytes once the connection is established. Returns false if connecting failed.
    fn go_on(&mut self, index: usize, ring: &mut impl Kernel) -> bool {
        if let State::Connecting(connected) = &self.state {
            let fd = match connected.try_recv() {
                Ok(socket) => socket.into_raw_fd(),
                Err(error) => return error == TryRecvError::Empty,
            };
            ring.recv(fd, self.token(RECEIVE, index));
            self.state = State::Open { fd, is_sending: false };
        }
        if let State::Open { fd, is_sending: false } = self.state
            && !self.unsent.is_empty()
        {
            let bytes = std::mem::take(&mut self.unsent);
            let done = ring.send_now(fd, &bytes);
            if done < bytes.len() {
                ring.send(fd, bytes, done, self.token(SEND, index));
                self.state = State::Open { fd, is_sending: true };
            }
        }
        true
    }
}

impl Outgoing {
    /// Performs pending actions; called once a turn. Returns true if the core must not sleep.
    #[inline]
    pub fn serve(&mut self, ring: &mut impl Kernel, engine: &mut Engine) -> bool {
        !engine.migrations.is_idle() && self.perform(ring, engine)
    }

    fn perform(&mut self, ring: &mut impl Kernel, engine: &mut Engine) -> bool {
        let (actions, done) = engine.migrations.take();
        engine.migrations.count_in(&engine.core.node.migrate_sockets);
        let now = engine.clock.nanos();
        if !actions.is_empty() || !done.is_empty() {
            self.awake_until = now + AWAKE_NANOS;
        }
        for action in actions {
            match action {
                Action::Connect { connection, to } => {
                    let (socket, connected) = bounded(1);
                    engine.core.tell_peers(ToPeers::Connect { to, core: engine.core.id, socket });
                    self.sockets.insert(Socket { connection, state: State::Connecting(connected), unsent: Vec::new() });
                }
                Action::Send { connection, bytes } => {
                    self.find(connection).into_iter().for_each(|index| self.sockets[index].unsent.extend_from_slice(&bytes));
                }
                Action::Close(connection) => self.find(connection).into_iter().for_each(|index| self.close(index, ring)),
            }
        }
        self.sockets.retain(|index, socket| {
            socket.go_on(index, ring) || {
                engine.transfers_are_cut(socket.connection, false);
                false
            }
        });
        done.iter().for_each(|(_, operation)| engine.peers_have_published(*operation, None));
        now < self.awake_until
    }

    fn find(&self, connection: ClientId) -> Option<usize> {
        self.sockets.iter().find(|(_, socket)| socket.connection == connection).map(|(index, _)| index)
    }

    fn close(&mut self, index: usize, ring: &mut impl Kernel) {
        if let State::Open { fd, .. } = self.sockets.remove(index).state {
            ring.close(fd);
        }
    }

    pub fn complete(&mut self, completion: Completion, ring: &mut impl Kernel, engine: &mut Engine) {
        let Completion { token, result, more, received, .. } = completion;
        let index = token.index() as usize;
        let socket = self.sockets.get_mut(index).filter(|socket| socket.token(token.kind(), index) == token);
        if let Some(received) = received {
            socket
                .iter()
                .for_each(|socket| engine.migrations.received(engine.core.now, socket.connection, ring.bytes(&received)));
            ring.recycle(received);
        }
        let Some(Socket { connection, state: State::Open { fd, is_sending }, .. }) = socket else { return };
        match (token.kind(), result) {
            // A failed send does not close the socket: the receive ends too, after delivering the replies that the other node has
            // already sent.
            (SEND, _) => *is_sending = result.is_err(),
            _ if more => {}
            (_, Ok(1..) | Err(Errno::NOBUFS)) => ring.recv(*fd, token),
            _ => {
                engine.transfers_are_cut(*connection, true);
                self.close(index, ring);
            }
        }
    }
}
