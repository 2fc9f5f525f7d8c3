//! The input of connections with TLS. It is decrypted here, so the rest of the engine sees only plain bytes.
//!
//! A handshake costs as much as a thousand commands. So handshakes wait in a queue, and each turn advances only a few.

use crate::core::sockets::LONG_INPUT_BYTES;
use crate::dispatch::{Engine, clients};
use crate::exchange::ConnectionId;
use crate::observe::clock::SteadyMs;
use crate::observe::log;
use kvheap::Account;
use std::collections::VecDeque;

/// Most bytes of one connection that wait in that queue. No handshake is so long, so the rest are the client's first commands,
/// and the handshake advances at once.
const WAITING_BYTES_MAX: usize = 128 << 10;
/// The log gets at most one line about failed connections in this time, milliseconds.
const WARNING_PAUSE_MS: i64 = 1000;

#[derive(Default)]
pub(super) struct Secured {
    /// The connections whose handshake has input, each with its generation.
    handshakes: VecDeque<(ConnectionId, u32)>,
    /// The plain bytes of one receive; kept for its memory.
    plain: Vec<u8>,
    next_warning_ms: SteadyMs,
}

impl Engine {
    /// Takes bytes from a connection's socket; `bytes` is empty if the client has closed the socket. True if the input has just
    /// become long.
    pub(super) fn receive_encrypted(&mut self, index: ConnectionId, bytes: &[u8]) -> bool {
        let connection = &mut self.host.core.connections[index];
        let before = connection.link.input.pending();
        let Some(tls) = &mut connection.link.tls else { return false };
        if tls.session.is_handshaking() {
            if tls.waiting.is_empty() && !tls.is_at_end {
                self.secured.handshakes.push_back((index, connection.generation));
            }
            tls.waiting.extend_from_slice(bytes);
            tls.is_at_end |= bytes.is_empty();
            if tls.waiting.len() <= WAITING_BYTES_MAX {
                return false;
            }
            let waiting = std::mem::take(&mut tls.waiting);
            self.decrypt(index, &waiting, false);
        } else {
            self.decrypt(index, bytes, bytes.is_empty());
        }
        let after = self.host.core.connections.get(index).map_or(0, |connection| connection.link.input.pending());
        before < LONG_INPUT_BYTES && after >= LONG_INPUT_BYTES
    }

    /// Advances the next few handshakes. True if more are waiting.
    #[inline]
    pub(crate) fn shake_hands(&mut self) -> bool {
        if self.secured.handshakes.is_empty() {
            return false;
        }
        for _ in 0..self.host.core.view.config().max_new_tls_connections_per_cycle {
            let Some((index, generation)) = self.secured.handshakes.pop_front() else { break };
            let connection = self.host.core.connections.get_mut(index).filter(|connection| connection.generation == generation);
            if let Some(tls) = connection.and_then(|connection| connection.link.tls.as_mut()) {
                let bytes = std::mem::take(&mut tls.waiting);
                let is_at_end = tls.is_at_end;
                self.decrypt(index, &bytes, is_at_end);
            }
        }
        !self.secured.handshakes.is_empty()
    }

    fn decrypt(&mut self, index: ConnectionId, bytes: &[u8], is_at_end: bool) {
        let core = &mut self.host.core;
        let link = &mut core.connections[index].link;
        let Some(tls) = link.tls.as_mut().filter(|_| !link.closing.has_begun() || link.closing.hands_over()) else { return };
        let was_handshaking = tls.session.is_handshaking();
        let session = &mut tls.session;
        self.secured.plain.clear();
        if let Err(why) = Account::Other.within(|| session.decrypt(bytes, &mut self.secured.plain)) {
            return self.close_broken_session(index, &why);
        }
        let has_output = session.has_output();
        let has_ended = (is_at_end || session.has_ended()) && !link.input.has_ended();
        if was_handshaking && !session.is_handshaking() {
            clients::finish_handshake(&core.view, &mut core.connections, &mut core.counters, index);
        }
        if has_output {
            core.connections.want_flush(index);
        }
        if !self.secured.plain.is_empty() {
            let plain = std::mem::take(&mut self.secured.plain);
            self.receive(index, &plain);
            self.secured.plain = plain;
        }
        if has_ended && self.host.core.connections.get(index).is_some() {
            self.end_input(index);
        }
    }

    #[cold]
    fn close_broken_session(&mut self, index: ConnectionId, why: &str) {
        let core = &mut self.host.core;
        let link = &mut core.connections[index].link;
        if core.view.steady() >= self.secured.next_warning_ms {
            self.secured.next_warning_ms = core.view.steady() + WARNING_PAUSE_MS;
            log::warning(&format!("Error on a client's TLS connection: {why} (addr={})", link.socket.peer()));
        }
        link.closing.take_handover();
        core.connections.close(index, false);
    }
}
