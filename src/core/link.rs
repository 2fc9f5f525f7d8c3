//! A connection's link to its peer: the socket, the input that is not parsed yet, and the output on its way.
//!
//! Knows nothing of the client's requests. Replies leave in the order of their commands: those of other cores take a place in
//! `reorder`, and later ones wait behind them. An idle link keeps no buffers.

use super::reorder::{Place, Reorder};
use crate::protocol::Parser;
use crate::replication::primary::request::Request;
use std::collections::VecDeque;
use std::os::fd::RawFd;

/// Output, bytes, that is put aside while other output is being sent.
const QUEUED_MIN: usize = 64 << 10;

/// Output that does not wait for replies of other cores, bytes.
const HELD_OUTPUT_MAX: usize = 16 << 10;

/// Replies of other cores that one connection may await at once: at first, at least and at most.
const AWAITED_FIRST: u16 = 256;
const AWAITED_MIN: u16 = 16;
const AWAITED_MAX: u16 = 4096;
/// Bytes of a reply from another core, above which fewer are awaited at once.
const LONG_REPLY: usize = 16 << 10;

pub struct Link {
    /// -1: there is no socket (see [`Special::LOADER`](super::client::Special::LOADER)).
    pub fd: RawFd,
    /// The two ends' addresses, as `CLIENT LIST` shows them.
    pub peer: Box<str>,
    pub local: Box<str>,
    pub is_unix: bool,
    /// The client has called this core by its own port, and stays with it.
    pub is_direct: bool,

    pub parser: Parser,
    /// Input not yet consumed: a cut request, or requests that wait while the connection is stalled. Begins at `query_at`.
    pub query: Vec<u8>,
    pub query_at: usize,
    /// Bytes of the read whose commands run now; CLIENT LIST counts them as query buffer.
    pub in_hand: usize,
    /// A receive is armed in the ring.
    pub receiving: bool,
    /// The peer has sent its last byte.
    pub input_ended: bool,

    /// Output that may be sent.
    pub out: Vec<u8>,
    /// Replies that wait for those of other cores, which are due before them.
    pub reorder: Reorder,
    /// So many bytes at the beginning of `out` wait until the log is durable up to this position. `None`: none wait.
    pub held: Option<(u64, usize)>,
    /// With `sentinel-fencing`: the client may have answers to writes to come, which must not leave once the lease is over.
    pub owes_writes: bool,
    /// A reply was dropped in this turn, as CLIENT REPLY says: what is sent later waits for the log as that reply would have.
    pub has_dropped: bool,
    /// The last of the awaited replies that the output waits for; see [`Link::waits_for_replies`].
    held_until: Option<Place>,
    /// Bytes handed to the kernel and not yet sent.
    pub sending: usize,
    /// Output that goes after what is being sent and before `out`. `None` unless the client reads slowly.
    queued: Option<Box<Queued>>,
    /// Bytes of `out` that could not be sent when that was last tried.
    pub unsent: usize,
    /// Replies of other cores that may be awaited at once: fewer while they are long.
    awaited_max: u16,
    /// The connection is in the list of those whose output is to be sent.
    pub flush_wanted: bool,

    /// No more commands are to be run; the socket goes at the end of the turn.
    pub closing: bool,
    pub close_after_output: bool,
    /// The socket goes on as a replica's, with this request, when the connection has closed.
    pub leaving: Option<Box<Request>>,

    /// The reactor's mark of the last measure of load in which this connection was active.
    pub active_in: u32,
    /// Milliseconds since 1970.
    pub created_ms: i64,
    pub last_interaction_ms: i64,
    /// Since when the output has been above its soft limit, milliseconds since 1970; 0: it is not.
    pub soft_limit_since_ms: i64,
    pub total_net_in: u64,
    pub total_net_out: u64,
}

/// Much unread output, in pieces: one buffer for all of it would be copied whenever it grows.
#[derive(Default)]
struct Queued {
    pieces: VecDeque<Vec<u8>>,
    bytes: usize,
}

impl Link {
    pub fn new(fd: RawFd, peer: String, local: String, is_unix: bool, now: i64) -> Self {
        Link {
            fd,
            peer: peer.into(),
            local: local.into(),
            is_unix,
            is_direct: false,
            parser: Parser::new(),
            query: Vec::new(),
            query_at: 0,
            in_hand: 0,
            receiving: false,
            input_ended: false,
            out: Vec::new(),
            reorder: Reorder::default(),
            held: None,
            held_until: None,
            sending: 0,
            queued: None,
            unsent: 0,
            awaited_max: AWAITED_FIRST,
            flush_wanted: false,
            has_dropped: false,
            owes_writes: false,
            closing: false,
            close_after_output: false,
            leaving: None,
            active_in: 0,
            created_ms: now,
            last_interaction_ms: now,
            soft_limit_since_ms: 0,
            total_net_in: 0,
            total_net_out: 0,
        }
    }

    /// Bytes of input not consumed yet.
    pub fn pending_input(&self) -> usize {
        self.query.len() - self.query_at
    }

    /// Bytes of output that have come since output was last sent.
    #[inline]
    pub fn new_output(&self) -> usize {
        (self.out.len() + self.reorder.held_bytes()).saturating_sub(self.unsent)
    }

    /// Whether commands have run whose replies are not in `out`: dropped ones, or ones behind another core's.
    pub fn has_replies_beside_output(&self) -> bool {
        self.has_dropped || self.reorder.held_bytes() > 0
    }

    /// Bytes of output that the client has not read: written, waiting for other replies, and in the kernel's hands.
    pub fn pending_output(&self) -> usize {
        self.out.len() + self.sending + self.queued_bytes() + self.reorder.held_bytes()
    }

    /// Whether no more commands may be sent to other cores before some are answered.
    #[inline]
    pub fn awaits_enough(&self) -> bool {
        self.reorder.len() >= usize::from(self.awaited_max)
    }

    /// The reply of another core has come; false if it is not to be shown. Long ones are awaited a few at a time, so that no client has
    /// another core make many of them in a row.
    #[inline]
    pub fn take_reply(&mut self, place: Place, reply: &[u8]) -> bool {
        let is_shown = self.reorder.fill(place, reply, &mut self.out);
        if reply.len() > LONG_REPLY {
            self.awaited_max = (self.awaited_max / 2).max(AWAITED_MIN);
        } else if self.awaited_max < AWAITED_MAX {
            self.awaited_max += 1;
        }
        is_shown
    }

    /// Whether the output is to wait for replies that other cores still owe to commands that came together with those
    /// answered, so that they leave in one send. It waits for these only, not for later commands'; and not at all if one of them may
    /// take long (`awaits_long`).
    pub(super) fn waits_for_replies(&mut self, awaits_long: bool) -> bool {
        if self.reorder.is_empty() || self.closing || awaits_long || self.out.len() >= HELD_OUTPUT_MAX {
            self.held_until = None;
            return false;
        }
        let until = *self.held_until.get_or_insert_with(|| self.reorder.youngest());
        let waits = !self.reorder.has_passed(until);
        if !waits {
            self.held_until = None;
        }
        waits
    }

    fn queued_bytes(&self) -> usize {
        self.queued.as_ref().map_or(0, |queued| queued.bytes)
    }

    /// Other output is being sent: `out` is put aside to go after it, if it is large.
    pub fn queue_output(&mut self) {
        debug_assert!(self.sending > 0 && self.held.is_none());
        if self.out.len() >= QUEUED_MIN {
            let queued = self.queued.get_or_insert_default();
            queued.bytes += self.out.len();
            queued.pieces.push_back(std::mem::take(&mut self.out));
        }
    }

    /// The next piece of the output that was put aside.
    pub fn next_queued(&mut self) -> Option<Vec<u8>> {
        let queued = self.queued.as_mut()?;
        let piece = queued.pieces.pop_front();
        queued.bytes -= piece.as_ref().map_or(0, Vec::len);
        if queued.pieces.is_empty() {
            self.queued = None;
        }
        piece
    }

    /// The peer's address without its port.
    pub fn peer_ip(&self) -> &str {
        self.peer.rsplit_once(':').map_or(&*self.peer, |(ip, _port)| ip).trim_start_matches('[').trim_end_matches(']')
    }

    /// Whether the peer is on this machine (for `protected-mode`).
    pub fn is_local(&self) -> bool {
        self.is_unix || self.peer.starts_with("127.") || self.peer.starts_with("[::1]")
    }

    /// Heap bytes of the buffers.
    pub(super) fn heap_bytes(&self) -> usize {
        self.query.capacity()
            + self.parser.heap_bytes()
            + self.out.capacity()
            + self.sending
            + self.queued_bytes()
            + self.reorder.held_bytes()
    }
}
