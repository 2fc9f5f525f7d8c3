//! A connection's link to its peer, made of parts that own their state.
//!
//! Knows nothing of the client's requests. An idle link keeps no buffers.

mod closing;
mod input;
mod meter;
pub(crate) mod obligations;
mod output;
mod placement;
mod socket;
pub(crate) mod tail;

use crate::observe::clock::SteadyMs;
use closing::Closing;
use input::Input;
use obligations::Obligations;
use socket::Socket;
use std::os::fd::RawFd;
use tail::Tail;

pub(crate) use output::{LONG_REPLY, Output};
pub(crate) use placement::Placement;

pub(crate) struct Link {
    pub socket: Socket,
    pub tls: Option<Box<Tls>>,
    pub input: Input,
    pub output: Output,
    pub obligations: Obligations,
    pub closing: Closing,
    pub placement: Placement,
    /// The reactor's id of the last load measurement in which this connection was active.
    pub active_in: u32,
    /// When bytes last came or left.
    last_interaction_ms: SteadyMs,
    tail: Option<Box<Tail>>,
}

/// The TLS of a client's connection.
pub(crate) struct Tls {
    pub session: Box<crate::tls::Session>,
    /// Input that waits in the queue of handshakes, and whether the client has closed the socket after sending that input.
    pub waiting: Vec<u8>,
    pub is_at_end: bool,
    /// The error with which the client is sent away as soon as it can read one.
    pub refusal: Option<&'static str>,
}

impl Link {
    pub(crate) fn new(fd: RawFd, peer: String, local: String, is_unix: bool, now: SteadyMs) -> Self {
        Link {
            socket: Socket::new(fd, peer, local, is_unix, now),
            tls: None,
            input: Input::default(),
            output: Output::new(),
            obligations: Obligations::default(),
            closing: Closing::default(),
            placement: Placement::default(),
            active_in: 0,
            last_interaction_ms: now,
            tail: None,
        }
    }

    pub(crate) fn is_handshaking(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.session.is_handshaking())
    }

    #[inline]
    pub(crate) fn note_interaction(&mut self, now: SteadyMs) {
        self.last_interaction_ms = now;
    }

    #[inline]
    pub(crate) fn last_interaction_ms(&self) -> SteadyMs {
        self.last_interaction_ms
    }

    /// Heap bytes of the buffers.
    pub(super) fn heap_bytes(&self) -> usize {
        self.input.heap_bytes() + self.output.heap_bytes()
    }
}
