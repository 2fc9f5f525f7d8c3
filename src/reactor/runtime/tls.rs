//! The part of a core's loop that is about connections with TLS. The engine sees only their plain bytes.
//!
//! A handshake costs as much as a thousand commands. So its input waits in a queue, of which a turn takes only a few.

use super::{LONG_INPUT_BYTES, Runtime};
use crate::core::connection::{Connection, Stall};
use crate::exchange::ConnectionId;
use crate::observe::log;
use crate::reactor::{Kernel, Received, Token};
use std::collections::VecDeque;

/// Most bytes of one connection that wait for their turn. A handshake with a long chain of certificates has some ten thousand.
const WAITING_BYTES_MAX: usize = 128 << 10;
/// Bytes of queued output that are encrypted for one send.
const SEND_BYTES_MAX: usize = 128 << 10;
/// Failed connections get at most one line in the log in this time, milliseconds.
const WARNING_PAUSE_MS: i64 = 1000;

#[derive(Default)]
pub struct Secured {
    /// The connections whose handshake has input, each with its generation.
    handshakes: VecDeque<(ConnectionId, u32)>,
    /// For the bytes of one receive.
    encrypted: Vec<u8>,
    plain: Vec<u8>,
    next_warning_ms: i64,
}

impl<K: Kernel> Runtime<K> {
    /// Takes the bytes of a receive's completion.
    pub(super) fn received_encrypted(&mut self, token: Token, more: bool, received: Option<Received>, bytes: Option<Vec<u8>>) {
        let (index, mut encrypted) = (ConnectionId(token.index()), std::mem::take(&mut self.secured.encrypted));
        let link = &mut self.engine.core.connections[index].link;
        link.active_in = self.coalescer.note(link.active_in);
        encrypted.clear();
        encrypted.extend_from_slice(received.as_ref().map_or(bytes.as_deref().unwrap_or_default(), |part| self.ring.bytes(part)));
        received.into_iter().for_each(|received| self.ring.recycle(received));
        if !encrypted.is_empty() && self.receive_encrypted(index, &encrypted) && more {
            self.ring.cancel(token);
        }
        self.secured.encrypted = encrypted;
    }

    /// Takes bytes from a connection's socket; none if the client has closed it. True if the receive is to be cancelled, because
    /// the input has become long.
    pub(super) fn receive_encrypted(&mut self, index: ConnectionId, bytes: &[u8]) -> bool {
        let connection = &mut self.engine.core.connections[index];
        let (before, Some(tls)) = (connection.link.pending_input(), &mut connection.link.tls) else { return false };
        if tls.session.is_handshaking() {
            if tls.waiting.is_empty() && !tls.is_at_end {
                self.secured.handshakes.push_back((index, connection.generation));
            }
            tls.waiting.extend_from_slice(bytes);
            tls.is_at_end |= bytes.is_empty();
            if tls.waiting.len() > WAITING_BYTES_MAX {
                self.fail(index, "too many bytes during the handshake");
            }
            return false;
        }
        self.decrypt(index, bytes, bytes.is_empty());
        let after = self.engine.core.connections.get(index).map_or(0, |connection| connection.link.pending_input());
        before < LONG_INPUT_BYTES && after >= LONG_INPUT_BYTES
    }

    /// Lets the next few handshakes take a step. True if more are waiting.
    #[inline]
    pub(super) fn shake_hands(&mut self) -> bool {
        if self.secured.handshakes.is_empty() {
            return false;
        }
        for _ in 0..self.engine.core.config.max_new_tls_connections_per_cycle {
            let Some((index, generation)) = self.secured.handshakes.pop_front() else { break };
            let connection = self.engine.core.connections.get_mut(index).filter(|connection| connection.generation == generation);
            if let Some(tls) = connection.and_then(|connection| connection.link.tls.as_mut()) {
                let (bytes, is_at_end) = (std::mem::take(&mut tls.waiting), tls.is_at_end);
                self.decrypt(index, &bytes, is_at_end);
            }
        }
        !self.secured.handshakes.is_empty()
    }

    fn decrypt(&mut self, index: ConnectionId, bytes: &[u8], is_at_end: bool) {
        let link = &mut self.engine.core.connections[index].link;
        let Some(tls) = link.tls.as_mut().filter(|_| !link.closing || link.leaving.is_some()) else { return };
        let (was_handshaking, session) = (tls.session.is_handshaking(), &mut tls.session);
        self.secured.plain.clear();
        if let Err(why) = session.decrypt(bytes, &mut self.secured.plain) {
            return self.fail(index, &why);
        }
        let (has_output, has_ended) = (session.has_output(), (is_at_end || session.has_ended()) && !link.input_ended);
        if was_handshaking && !session.is_handshaking() {
            self.engine.secured(index);
        }
        if has_output {
            self.engine.core.want_flush(index);
        }
        if !self.secured.plain.is_empty() {
            self.engine.receive(index, &self.secured.plain);
        }
        if has_ended && self.engine.core.connections.get(index).is_some() {
            self.engine.end_input(index);
        }
    }

    #[cold]
    fn fail(&mut self, index: ConnectionId, why: &str) {
        let core = &mut self.engine.core;
        if core.now >= self.secured.next_warning_ms {
            self.secured.next_warning_ms = core.now + WARNING_PAUSE_MS;
            log::warning(&format!("Error on a client's TLS connection: {why} (addr={})", core.connections[index].link.peer));
        }
        core.connections[index].link.leaving = None;
        core.close(index, false);
    }

    /// Encrypts the beginning of a connection's queued output, and adds it to the next sends.
    pub(super) fn send_queued_encrypted(&mut self, index: ConnectionId) {
        let (core, mut plain) = (&mut self.engine.core, Vec::new());
        let Connection { link, stall, .. } = &mut core.connections[index];
        for piece in link.queued_slices() {
            plain.extend_from_slice(&piece[..piece.len().min(SEND_BYTES_MAX - plain.len())]);
            if plain.len() == SEND_BYTES_MAX {
                break;
            }
        }
        link.dequeue(plain.len());
        link.last_interaction_ms = core.now;
        link.owes_writes &= link.queued_bytes() > 0 || !link.out.is_empty() || !link.reorder.is_empty() || *stall != Stall::None;
        self.add_output(index, plain);
    }
}
