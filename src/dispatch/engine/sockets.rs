//! The events of a socket that concern more rooms than the core's [`Sockets`]: a connection begins, receives, is flushed, ends.

use crate::core::io_queue::Io;
use crate::core::sockets::sending::{Flush, Sendable};
use crate::core::sockets::{LONG_INPUT_BYTES, SocketStatus, Sockets};
use crate::dispatch::Engine;
use crate::dispatch::clients::{self, TOO_MANY_CLIENTS, balance};
use crate::dispatch::host::Host;
use crate::dispatch::mesh::message::Adopted;
use crate::exchange::ConnectionId;
use std::net::IpAddr;
use std::os::fd::{OwnedFd, RawFd};

/// Most TLS clients beyond `maxclients` that may be in their handshake, after which they are told why they are refused.
const SURPLUS_MAX: usize = 128;
/// In a cluster, most connections beyond `maxclients` that may wait for their first command, which shows whether they come from
/// other nodes.
const POSSIBLE_PEERS_MAX: usize = 1024;

/// Permission for a new connection, from [`Engine::admit_socket`].
pub(crate) struct Admitted {
    pub keepalive_seconds: u32,
    tls: Option<Box<crate::tls::Session>>,
    is_surplus: bool,
}

/// The socket of a new connection. The fields are those of [`Adopted`].
pub(crate) struct Accepted {
    pub fd: RawFd,
    pub peer: String,
    pub local: String,
    pub is_unix: bool,
    pub is_direct: bool,
}

/// The bytes of one completion of a receive.
#[derive(Clone, Copy)]
pub(crate) enum Read<'a> {
    /// From a receive that stays armed, in one of the ring's buffers.
    Continuous(&'a [u8]),
    /// From a single read; empty if the completion has brought no bytes.
    Single(&'a [u8]),
}

impl Engine {
    #[inline]
    pub(crate) fn sockets(&mut self) -> Sockets<'_> {
        Sockets::of(&mut self.host.core)
    }

    /// Decides whether the node takes a new connection. The error is the text to send before the socket is closed.
    pub(crate) fn admit_socket(
        &mut self,
        has_tls: bool,
        peer: impl FnOnce() -> Option<IpAddr>,
    ) -> Result<Admitted, &'static str> {
        let view = &self.host.core.view;
        let maxclients = view.config().maxclients_for(peer);
        let surplus = view.node().connections().checked_sub(maxclients as usize);
        let may_be_peer = view.slots().is_some() && view.node().clients.surplus.get() < POSSIBLE_PEERS_MAX;
        let surplus_max = if view.slots().is_some() { 0 } else { SURPLUS_MAX };
        let may_shake_hands = has_tls && (may_be_peer || surplus.is_none_or(|surplus| surplus < surplus_max));
        let tls = may_shake_hands.then(|| view.node().tls.get()).flatten().map(|context| context.accept_client());
        if tls.is_none() && (has_tls || (surplus.is_some() && !may_be_peer)) {
            self.host.core.counters.rejected_connections += 1;
            return Err(if has_tls { "" } else { TOO_MANY_CLIENTS });
        }
        Ok(Admitted { keepalive_seconds: view.config().tcp_keepalive, tls, is_surplus: surplus.is_some() })
    }

    /// Gives a new connection to a core.
    pub(crate) fn begin_connection(&mut self, admitted: Admitted, accepted: Accepted) {
        let Host { core, mesh, .. } = &mut self.host;
        let Accepted { fd, peer, local, is_unix, is_direct } = accepted;
        let id = core.view.node().clients.new_id();
        let to = if is_direct { core.view.id() } else { balance::core_for_new(&core.view) };
        let adopted = Adopted { id, fd, peer, local, is_unix, is_direct, tls: admitted.tls, is_surplus: admitted.is_surplus };
        clients::hand_over(&core.view, &mut core.connections, &mut core.counters, mesh, to, adopted);
    }

    /// Handles the bytes of a receive. `note_active` maps the connection's `active_in` to its new value. True if the receive
    /// should be cancelled, because long input is taken in single reads.
    #[inline]
    pub(crate) fn handle_read(&mut self, index: ConnectionId, read: Read<'_>, note_active: impl FnOnce(u32) -> u32) -> bool {
        let link = &mut self.host.core.connections[index].link;
        match read {
            Read::Continuous(bytes) | Read::Single(bytes) if link.tls.is_some() => {
                link.active_in = note_active(link.active_in);
                !bytes.is_empty() && self.receive_encrypted(index, bytes)
            }
            Read::Continuous(bytes) => {
                link.active_in = note_active(link.active_in);
                let pending = link.input.pending();
                let becomes_long = (pending + 1..=pending + bytes.len()).contains(&LONG_INPUT_BYTES);
                let sent_long = link.input.sends_long();
                self.receive(index, bytes);
                let sends_long =
                    self.host.core.connections.get(index).is_some_and(|connection| connection.link.input.sends_long());
                becomes_long || (sends_long && !sent_long)
            }
            Read::Single([]) => false,
            Read::Single(bytes) => {
                self.receive(index, bytes);
                false
            }
        }
    }

    /// Handles the end of a connection's receive, after [`Sockets::disarm_receive`].
    pub(crate) fn end_receive(&mut self, index: ConnectionId, status: SocketStatus) {
        let connections = &mut self.host.core.connections;
        match status {
            SocketStatus::Open => connections.io.push(Io::Receive, index),
            SocketStatus::ClosedByClient if connections[index].link.tls.is_some() => _ = self.receive_encrypted(index, &[]),
            SocketStatus::ClosedByClient => self.end_input(index),
            SocketStatus::Failed => connections.close(index, false),
        }
        let connections = &mut self.host.core.connections;
        if connections.get(index).is_some_and(|connection| connection.link.closing.hands_over()) {
            connections.io.push(Io::Close, index);
        }
    }

    /// Takes the output of a connection that may leave now. The log holds back the output that waits for a commit.
    #[inline]
    pub(crate) fn flush_connection(&mut self, index: ConnectionId, flush: &Flush) -> Option<Sendable> {
        let Host { core, log, .. } = &mut self.host;
        Sockets::of(core).flush(index, flush, |view, connections, uncommitted| log.hold(view, connections, index, uncommitted))
    }

    /// Forgets a connection whose socket is closed or about to be. With `socket`, the connection goes to the peers thread
    /// instead.
    pub(crate) fn end_connection(&mut self, index: ConnectionId, socket: Option<OwnedFd>) {
        match socket {
            Some(socket) => clients::hand_to_peers(&mut self.host.core, &mut self.host.mesh, &mut self.blocked, index, socket),
            None => clients::connection_ended(&mut self.host.core, &mut self.host.mesh, &mut self.blocked, index),
        }
        self.settle();
    }
}
