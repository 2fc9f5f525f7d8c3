//! A connection's link to its peer: the socket, the input that is not parsed yet, and the output on its way.
//!
//! Knows nothing of the client's requests. Replies leave in the order of their commands: those of other cores take a place in
//! `reorder`, and later ones wait behind them. An idle link keeps no buffers.

use super::commit::Obligation;
use super::output_meter::OutputMeter;
use super::reorder::{Reorder, ReplyPlace};
use bytes::{Buf, Bytes};
use kvheap::Account;
use kvprotocol::Parser;
use kvreplication::primary::request::SyncRequest;
use kvshard::command::SHARED_SLACK;
use std::collections::VecDeque;
use std::io::IoSlice;
use std::os::fd::RawFd;

/// Minimum size at which output is queued as a separate piece while a send is in flight, bytes.
const QUEUED_MIN: usize = 64 << 10;

/// An argument of which so many bytes are still missing is read into a buffer of its own size, in which it can stay.
pub(crate) const LONG_ARGUMENT: usize = if cfg!(test) { 32 } else { 32 << 10 };

/// Output of at least this size is sent without waiting for replies of other cores, bytes.
const HELD_OUTPUT_MAX: usize = 64 << 10;

/// Limit on the replies that one connection may await from other cores at once: initial, minimum and maximum value.
const AWAITED_FIRST: u16 = 256;
const AWAITED_MIN: u16 = 16;
const AWAITED_MAX: u16 = 4096;
/// A reply from another core that is longer than this halves that limit, bytes.
pub(crate) const LONG_REPLY: usize = 16 << 10;

pub(crate) struct Link {
    /// -1: there is no socket (see [`Special::LOADER`](super::client::Special::LOADER)).
    pub fd: RawFd,
    /// The two ends' addresses, as `CLIENT LIST` shows them.
    pub peer: Box<str>,
    pub local: Box<str>,
    pub is_unix: bool,
    pub tls: Option<Box<Tls>>,
    /// The client connected to this core's own port, so the connection never moves to another core.
    pub is_direct: bool,
    /// The connection has been sent to another core for its [`Affinity`](super::affinity::Affinity), which is tried only once.
    pub has_chosen_core: bool,
    /// Until then the connection belongs on the core that holds the merged shards, milliseconds since 1970.
    pub bound_until_ms: i64,

    pub parser: Parser,
    /// Input not yet consumed: a partial request, or requests that wait while the connection is stalled. Begins at `query_at`.
    pub query: Vec<u8>,
    pub query_at: usize,
    /// A long argument has begun, and is not received further until there is memory for it.
    pub awaits_buffer: bool,
    /// `query` was made for a request with a long argument, which is complete at this length. 0: it was not.
    pub long_end: usize,
    /// The latest request had a long argument, so the next one may have one too.
    pub sends_long: bool,
    /// Size of the read whose commands are running, bytes; CLIENT LIST counts it as query buffer.
    pub in_hand: usize,
    /// A receive is armed in the ring.
    pub receiving: bool,
    /// The peer has sent its last byte.
    pub input_ended: bool,

    /// Output that may be sent.
    pub out: Vec<u8>,
    /// Replies that wait for those of other cores, which are due before them.
    pub reorder: Reorder,
    /// The place in `reorder` of the latest PUBLISH that went to other cores.
    pub published: Option<ReplyPlace>,
    /// `total_net_in` when a PUBLISH last waited for the input of other cores; see [`Needs::Input`](super::command::Needs::Input).
    pub ordered_input: u64,
    /// The place of a script that was sent to its shard, and for which the connection does not wait.
    pub sent_script: Option<ReplyPlace>,
    /// The same for the latest search. Only further searches may begin before it is answered.
    pub sent_search: Option<ReplyPlace>,
    /// `(position, len)`: the first `len` bytes of `out` wait until the log is durable up to `position`. `None`: no output waits.
    pub held: Option<(u64, usize)>,
    /// With `sentinel-fencing`: replies to writes may be pending, and must not be sent once the lease has expired.
    pub owes_writes: bool,
    /// The same for scripts, if any has written since this time (by `Node::steady_ms`), when the first of them was admitted.
    pub owes_scripts_since_ms: Option<i64>,
    pub obligation: Obligation,
    /// A command that may write has begun, and not all replies have left since. Other clients do not wait for a failing disk.
    pub may_have_written: bool,
    /// A command has run in this turn whose reply is suppressed by CLIENT REPLY, or comes in a later turn. Further output must
    /// wait for the log as that reply would have.
    pub has_absent_reply: bool,
    /// The last of the awaited replies that the output waits for; see [`Link::waits_for_replies`].
    held_until: Option<ReplyPlace>,
    /// Bytes handed to the kernel and not yet sent.
    pub sending: usize,
    /// Output that goes after what is being sent and before `out`. `None` unless the client reads slowly, or gets a long value.
    queued: Option<Box<Queued>>,
    /// Bytes of `out` that could not be sent when that was last tried.
    pub unsent: usize,
    pub(super) meter: OutputMeter,
    /// Current limit on replies awaited from other cores at once; it shrinks while they are long.
    awaited_max: u16,
    /// The connection is in the list of those whose output is to be sent.
    pub flush_wanted: bool,

    /// No more commands are to be run; the socket goes at the end of the turn.
    pub closing: bool,
    pub close_after_output: bool,
    /// Set if the socket is handed over to replication, with this request, when the connection closes.
    pub leaving: Option<Box<SyncRequest>>,

    /// The reactor's id of the last load measurement in which this connection was active.
    pub active_in: u32,
    /// Milliseconds since 1970.
    pub created_ms: i64,
    pub last_interaction_ms: i64,
    /// Since when the output has been above its soft limit, milliseconds since 1970; 0: it is not.
    pub soft_limit_since_ms: i64,
    pub total_net_in: u64,
    pub total_net_out: u64,
}

/// The TLS of a client's connection.
pub(crate) struct Tls {
    pub session: Box<crate::tls::Session>,
    /// Input that waits for its turn in the handshake, and whether the client has closed the socket behind it.
    pub waiting: Vec<u8>,
    pub is_at_end: bool,
    /// The error with which the client is sent away as soon as it can read one.
    pub refusal: Option<&'static str>,
}

/// A large amount of unread output, kept in pieces: a single buffer would be copied whenever it grows, and values are shared.
#[derive(Default)]
struct Queued {
    pieces: VecDeque<Bytes>,
    bytes: usize,
}

/// A copy of `bytes` with parts inserted, each at its position.
fn with_parts(bytes: &[u8], parts: &[(usize, Bytes)]) -> Vec<u8> {
    let mut whole = Vec::with_capacity(bytes.len() + parts.iter().map(|(_, part)| part.len()).sum::<usize>());
    let mut done = 0;
    for (at, part) in parts {
        whole.extend_from_slice(&bytes[done..*at]);
        whole.extend_from_slice(part);
        done = *at;
    }
    whole.extend_from_slice(&bytes[done..]);
    whole
}

impl Link {
    pub(crate) fn new(fd: RawFd, peer: String, local: String, is_unix: bool, now: i64) -> Self {
        Link {
            fd,
            peer: peer.into(),
            local: local.into(),
            is_unix,
            tls: None,
            is_direct: false,
            has_chosen_core: false,
            bound_until_ms: 0,
            parser: Parser::new(),
            query: Vec::new(),
            query_at: 0,
            awaits_buffer: false,
            meter: OutputMeter::default(),
            long_end: 0,
            sends_long: false,
            in_hand: 0,
            receiving: false,
            input_ended: false,
            out: Vec::new(),
            reorder: Reorder::default(),
            published: None,
            ordered_input: 0,
            sent_script: None,
            sent_search: None,
            held: None,
            held_until: None,
            sending: 0,
            queued: None,
            unsent: 0,
            awaited_max: AWAITED_FIRST,
            flush_wanted: false,
            has_absent_reply: false,
            owes_writes: false,
            owes_scripts_since_ms: None,
            obligation: Obligation::default(),
            may_have_written: false,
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

    pub(crate) fn is_handshaking(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.session.is_handshaking())
    }

    /// Bytes of input not consumed yet.
    pub(crate) fn pending_input(&self) -> usize {
        self.query.len() - self.query_at
    }

    /// Prepares the input buffer for the `missing` bytes of an argument. Growing it later would copy all of it.
    pub(crate) fn expect_argument(&mut self, missing: usize) {
        if missing < LONG_ARGUMENT {
            self.query.reserve(missing);
        } else if self.long_end == 0 {
            let mut query = Account::Shared.within(|| Vec::with_capacity(self.pending_input() + missing + SHARED_SLACK));
            query.extend_from_slice(&self.query[self.query_at..]);
            self.long_end = query.len() + missing;
            self.sends_long = true;
            self.query = query;
            self.query_at = 0;
        }
    }

    /// Whether the input buffer waits for the rest of a long argument.
    pub(crate) fn lacks_long(&self) -> bool {
        self.query.len() < self.long_end
    }

    /// Bytes of output that have come since output was last sent.
    #[inline]
    pub(crate) fn new_output(&self) -> usize {
        (self.out.len() + self.reorder.held_bytes()).saturating_sub(self.unsent)
    }

    /// Bytes of output in the connection's own buffers.
    #[inline]
    pub(crate) fn copied_output(&self) -> usize {
        self.out.len() + self.reorder.copied_bytes()
    }

    /// Whether commands have run whose replies are not in `out`: absent ones, or ones behind another core's.
    pub(crate) fn has_replies_beside_output(&self) -> bool {
        self.has_absent_reply || self.reorder.held_bytes() > 0
    }

    /// Bytes of output that the client has not read: buffered, waiting for earlier replies, or handed to the kernel.
    pub(crate) fn pending_output(&self) -> usize {
        self.out.len() + self.sending + self.queued_bytes() + self.reorder.held_bytes()
    }

    /// Whether no more commands may be sent to other cores before some are answered.
    #[inline]
    pub(crate) fn awaits_enough(&self) -> bool {
        self.reorder.len() >= usize::from(self.awaited_max)
    }

    #[inline]
    pub(crate) fn awaits_sent_script(&self) -> bool {
        !self.reorder.is_empty() && self.sent_script.is_some_and(|place| !self.reorder.has_passed(place))
    }

    #[inline]
    pub(crate) fn awaits_search(&mut self) -> bool {
        self.sent_search.take_if(|place| self.reorder.has_passed(*place));
        self.sent_search.is_some()
    }

    /// Whether replies are awaited to anything but a run of PUBLISH commands.
    pub(crate) fn awaits_other_than_publish(&self) -> bool {
        !self.reorder.is_empty() && self.published != Some(self.reorder.youngest())
    }

    /// Delivers the reply for a reserved place; false if CLIENT REPLY has suppressed it.
    #[inline]
    pub(crate) fn fill(&mut self, place: ReplyPlace, reply: &[u8]) -> bool {
        let is_shown = self.reorder.fill(place, reply, &mut self.out);
        if let Some(parts) = self.reorder.take_passed() {
            self.insert_shared(parts);
        }
        // The command may have run on this core, after it was parked or blocked.
        self.has_absent_reply |= !is_shown;
        is_shown
    }

    /// Takes a reply from another core; false if it is discarded. Long replies lower the limit on awaited replies, so that no
    /// client makes another core produce many of them in a row.
    #[inline]
    pub(crate) fn take_reply(&mut self, place: ReplyPlace, reply: &[u8]) -> bool {
        let is_shown = self.fill(place, reply);
        if reply.len() > LONG_REPLY {
            self.awaited_max = (self.awaited_max / 2).max(AWAITED_MIN);
        } else if self.awaited_max < AWAITED_MAX {
            self.awaited_max += 1;
        }
        is_shown
    }

    /// Like [`Link::take_reply`], for a reply into which `shared` parts are to be inserted, each at its position. They are copied if
    /// output `may_be_held` for the disk.
    pub(crate) fn take_shared(
        &mut self,
        place: ReplyPlace,
        reply: &[u8],
        shared: Vec<(usize, Bytes)>,
        may_be_held: bool,
    ) -> bool {
        if may_be_held {
            return self.take_reply(place, &with_parts(reply, &shared));
        }
        self.awaited_max = (self.awaited_max / 2).max(AWAITED_MIN);
        shared.into_iter().for_each(|(at, part)| self.reorder.share(place, at, part));
        self.fill(place, reply)
    }

    /// Inserts parts into `out`, each at its position.
    #[inline(never)]
    fn insert_shared(&mut self, parts: Vec<(usize, Bytes)>) {
        if self.held.is_some() {
            self.out = with_parts(&self.out, &parts);
            return;
        }
        let mut done = 0;
        for (at, part) in parts {
            if at > done {
                self.queue(Bytes::copy_from_slice(&self.out[done..at]));
            }
            self.queue(part);
            done = at;
        }
        self.out.drain(..done);
        self.unsent = self.reorder.held_bytes();
    }

    /// Ends the reply that a command on this core has appended to [`Reorder::held`] since `start`. `string` completes the bulk string whose header that is.
    #[inline]
    pub(crate) fn hold_reply(&mut self, start: usize, string: Option<Bytes>) {
        let Some(string) = string else { return self.reorder.held_reply(start) };
        let at = self.reorder.held().len() - start;
        self.reorder.held().extend_from_slice(b"\r\n");
        self.reorder.held_reply(start);
        self.reorder.share(self.reorder.youngest(), at, string);
    }

    /// Whether the output should wait for other cores' replies to commands of the same batch, so that all go out in one send. The
    /// output does not wait for later commands' replies, and does not wait at all if a reply may take long (`awaits_long`).
    pub(super) fn waits_for_replies(&mut self, awaits_long: bool) -> bool {
        if self.reorder.is_empty() || self.closing || awaits_long || self.sendable_output() >= HELD_OUTPUT_MAX {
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

    /// Bytes of output that are in order, and not with the kernel yet.
    pub(crate) fn sendable_output(&self) -> usize {
        self.out.len() + self.queued_bytes()
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        self.queued.as_ref().map_or(0, |queued| queued.bytes)
    }

    fn queue(&mut self, piece: Bytes) {
        let queued = self.queued.get_or_insert_default();
        queued.bytes += piece.len();
        queued.pieces.push_back(piece);
    }

    /// Moves `out` to the queue: if it is large, or can be sent at once with what is there. None of it may be held.
    pub(crate) fn queue_output(&mut self) {
        debug_assert!(self.held.is_none());
        if self.out.len() >= QUEUED_MIN {
            let out = std::mem::take(&mut self.out);
            self.queue(out.into());
        } else if self.sending == 0 && !self.out.is_empty() {
            self.queue_copy();
        }
    }

    fn queue_copy(&mut self) {
        self.queue(Bytes::copy_from_slice(&self.out));
        self.out.clear();
    }

    /// Completes the bulk string whose header ends `out`, without copying it. None of `out` may have to be held.
    pub(crate) fn push_shared(&mut self, string: Bytes) {
        self.queue_copy();
        self.queue(string);
        self.unsent = 0;
        self.out.extend_from_slice(b"\r\n");
    }

    /// The pieces of the queue.
    pub(crate) fn queued_slices(&self) -> impl Iterator<Item = IoSlice<'_>> {
        self.queued.iter().flat_map(|queued| &queued.pieces).map(|piece| IoSlice::new(piece))
    }

    /// Removes so many bytes from the front of the queue.
    pub(crate) fn dequeue(&mut self, mut bytes: usize) {
        let Some(queued) = &mut self.queued else { return };
        queued.bytes -= bytes;
        while let Some(piece) = queued.pieces.front_mut().filter(|_| bytes > 0) {
            let taken = bytes.min(piece.len());
            piece.advance(taken);
            bytes -= taken;
            if piece.is_empty() {
                queued.pieces.pop_front();
            }
        }
        self.queued.take_if(|queued| queued.bytes == 0);
    }

    /// This end's address without its port; empty for a Unix socket.
    pub(crate) fn local_ip(&self) -> String {
        self.local.parse::<std::net::SocketAddr>().map(|address| address.ip().to_canonical().to_string()).unwrap_or_default()
    }

    /// The peer's address without its port.
    pub(crate) fn peer_ip(&self) -> &str {
        self.peer.rsplit_once(':').map_or(&*self.peer, |(ip, _port)| ip).trim_start_matches('[').trim_end_matches(']')
    }

    /// Whether the peer is on this machine (for `protected-mode`).
    pub(crate) fn is_local(&self) -> bool {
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

#[cfg(test)]
mod tests {
    use super::*;

    /// With `always`, later replies must wait for the write whose reply is not shown.
    #[test]
    fn a_reply_that_is_discarded_counts_as_dropped() {
        let mut link = Link::new(-1, String::new(), String::new(), false, 0);
        let place = link.reorder.await_reply();
        link.reorder.discard(place);
        assert!(!link.fill(place, b"+OK\r\n") && link.has_absent_reply);
    }
}
