//! The part of a core's loop that is about connections with TLS. The engine sees only their plain bytes.
//!
//! A handshake costs as much as a thousand commands. So its input waits in a queue, of which a turn takes only a few.

use super::{LONG_INPUT_BYTES, Runtime};
use crate::dispatch::{Engine, clients};
use crate::exchange::ConnectionId;
use crate::observe::clock::SteadyMs;
use crate::observe::log;
use crate::reactor::{Kernel, Received, Token};
use kvheap::Account;
use std::collections::VecDeque;

/// Most bytes of one connection that wait for their turn. No handshake has as many, so the rest are the client's first commands, and
/// the handshake takes its step at once.
const WAITING_BYTES_MAX: usize = 128 << 10;
/// Failed connections get at most one line in the log in this time, milliseconds.
const WARNING_PAUSE_MS: i64 = 1000;

#[derive(Default)]
pub(crate) struct Secured {
    /// The connections whose handshake has input, each with its generation.
    handshakes: VecDeque<(ConnectionId, u32)>,
    /// The plain bytes of one receive.
    plain: Vec<u8>,
    next_warning_ms: SteadyMs,
}

impl<K: Kernel> Runtime<K> {
    /// Takes the bytes of a receive's completion.
    pub(super) fn received_encrypted(&mut self, token: Token, more: bool, received: Option<Received>, bytes: Option<Vec<u8>>) {
        let index = ConnectionId(token.index());
        let link = &mut self.engine.host.core.connections[index].link;
        link.active_in = self.coalescer.note(link.active_in);
        let encrypted = received.as_ref().map_or(bytes.as_deref().unwrap_or_default(), |part| self.ring.bytes(part));
        if !encrypted.is_empty() && self.secured.receive(&mut self.engine, index, encrypted) && more {
            self.ring.cancel(token);
        }
        received.into_iter().for_each(|received| self.ring.recycle(received));
    }
}

impl Secured {
    /// Takes bytes from a connection's socket; none if the client has closed it. True if the receive is to be cancelled, because
    /// the input has become long.
    pub(super) fn receive(&mut self, engine: &mut Engine, index: ConnectionId, bytes: &[u8]) -> bool {
        let connection = &mut engine.host.core.connections[index];
        let (before, Some(tls)) = (connection.link.input.pending(), &mut connection.link.tls) else { return false };
        if tls.session.is_handshaking() {
            if tls.waiting.is_empty() && !tls.is_at_end {
                self.handshakes.push_back((index, connection.generation));
            }
            tls.waiting.extend_from_slice(bytes);
            tls.is_at_end |= bytes.is_empty();
            if tls.waiting.len() <= WAITING_BYTES_MAX {
                return false;
            }
            let waiting = std::mem::take(&mut tls.waiting);
            self.decrypt(engine, index, &waiting, false);
        } else {
            self.decrypt(engine, index, bytes, bytes.is_empty());
        }
        let after = engine.host.core.connections.get(index).map_or(0, |connection| connection.link.input.pending());
        before < LONG_INPUT_BYTES && after >= LONG_INPUT_BYTES
    }

    /// Lets the next few handshakes take a step. True if more are waiting.
    #[inline]
    pub(super) fn shake_hands(&mut self, engine: &mut Engine) -> bool {
        if self.handshakes.is_empty() {
            return false;
        }
        for _ in 0..engine.host.core.view.config().max_new_tls_connections_per_cycle {
            let Some((index, generation)) = self.handshakes.pop_front() else { break };
            let connection = engine.host.core.connections.get_mut(index).filter(|connection| connection.generation == generation);
            if let Some(tls) = connection.and_then(|connection| connection.link.tls.as_mut()) {
                let bytes = std::mem::take(&mut tls.waiting);
                let is_at_end = tls.is_at_end;
                self.decrypt(engine, index, &bytes, is_at_end);
            }
        }
        !self.handshakes.is_empty()
    }

    fn decrypt(&mut self, engine: &mut Engine, index: ConnectionId, bytes: &[u8], is_at_end: bool) {
        let link = &mut engine.host.core.connections[index].link;
        let Some(tls) = link.tls.as_mut().filter(|_| !link.closing.has_begun() || link.closing.hands_over()) else { return };
        let was_handshaking = tls.session.is_handshaking();
        let session = &mut tls.session;
        self.plain.clear();
        if let Err(why) = Account::Other.within(|| session.decrypt(bytes, &mut self.plain)) {
            return self.fail(engine, index, &why);
        }
        let has_output = session.has_output();
        let has_ended = (is_at_end || session.has_ended()) && !link.input.has_ended();
        if was_handshaking && !session.is_handshaking() {
            let core = &mut engine.host.core;
            clients::finish_handshake(&core.view, &mut core.connections, &mut core.counters, index);
        }
        if has_output {
            engine.host.core.connections.want_flush(index);
        }
        if !self.plain.is_empty() {
            engine.receive(index, &self.plain);
        }
        if has_ended && engine.host.core.connections.get(index).is_some() {
            engine.end_input(index);
        }
    }

    #[cold]
    fn fail(&mut self, engine: &mut Engine, index: ConnectionId, why: &str) {
        let core = &mut engine.host.core;
        if core.view.steady() >= self.next_warning_ms {
            self.next_warning_ms = core.view.steady() + WARNING_PAUSE_MS;
            log::warning(&format!(
                "Error on a client's TLS connection: {why} (addr={})",
                core.connections[index].link.socket.peer()
            ));
        }
        core.connections[index].link.closing.take_handover();
        core.connections.close(index, false);
    }
}
