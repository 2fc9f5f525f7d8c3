//! A connection's output. Replies leave in the order of their commands, through four stages:
//!
//! ```text
//! reorder (behind replies of other cores) ─▶ buffer ─▶ queued ─▶ with the kernel
//! ```
//!
//! Of the queue and the buffer, only a released prefix may leave. The rest waits until a [place](crate::exchange::order) is committed.

use super::meter::OutputMeter;
use crate::core::reorder::{Reorder, ReplySeq};
use crate::observe::clock::SteadyMs;
use bytes::{Buf, Bytes};
use kvheap::budget;
use std::collections::VecDeque;
use std::io::IoSlice;

/// Minimum size at which output is queued as a separate piece while a send is in flight, bytes.
const QUEUED_MIN: usize = 64 << 10;
/// Output that waits for a commit or for an earlier reply goes on in pieces beyond this size, bytes. One buffer would take twice its
/// memory whenever it grows.
const HELD_BUFFER_MAX: usize = 256 << 10;
/// Output of at least this size is sent without waiting for replies of other cores, bytes.
const HELD_OUTPUT_MAX: usize = 64 << 10;
/// Limit on the replies that one connection may await from other cores at once: initial, minimum and maximum value.
const AWAITED_FIRST: u16 = 256;
const AWAITED_MIN: u16 = 16;
const AWAITED_MAX: u16 = 4096;
/// A reply from another core that is longer than this halves that limit, bytes.
pub(crate) const LONG_REPLY: usize = 16 << 10;

pub(crate) struct Output {
    /// Replies that wait for those of other cores, which are due before them.
    pub reorder: Reorder,
    /// Output that may be sent.
    buffer: Vec<u8>,
    /// The sequence number in `reorder` of the latest PUBLISH that went to other cores.
    published: Option<ReplySeq>,
    /// The sequence number of a command that was sent to its shard without a successor. The next command waits for it.
    sent_alone: Option<ReplySeq>,
    /// The same for the latest search. Only further searches may begin before it is answered.
    sent_search: Option<ReplySeq>,
    /// How many bytes of the queue and the buffer may leave.
    released: usize,
    /// `(place, len)`: the next `len` bytes wait until that place of the order is committed. `None`: no output waits.
    held: Option<(u64, usize)>,
    /// A command has run whose reply is suppressed by CLIENT REPLY. The connection is held as it would be for that reply.
    has_absent_reply: bool,
    /// The last of the awaited replies that the output waits for; see [`Output::waits_for_replies`].
    held_until: Option<ReplySeq>,
    /// Bytes handed to the kernel and not yet sent.
    sending: usize,
    /// Output that goes after what is being sent and before `buffer`. `None` unless the client reads slowly, or gets a long value.
    queued: Option<Box<Queued>>,
    /// Bytes of `buffer` that could not be sent when that was last tried.
    unsent: usize,
    meter: OutputMeter,
    /// Current limit on replies awaited from other cores at once; it shrinks while they are long.
    awaited_max: u16,
    /// The length of the last reply of another core, if it was long and memory is limited; otherwise 0.
    expected_bytes: u32,
    /// Replies of a [tail](super::tail) are being discarded. They say nothing about the length of the next ones.
    is_discarding: bool,
    /// The connection is in the list of those whose output is to be sent.
    is_flush_wanted: bool,
    /// Since when the output has been above its soft limit; 0: it is not.
    soft_limit_since_ms: SteadyMs,
    /// Bytes sent since the connection began.
    sent: u64,
    /// The first bytes of the connection's output that are counted for a user before they are sent; see [`Output::count_unsent`].
    counted: u64,
}

/// A large amount of unread output, kept in pieces: a single buffer would be copied whenever it grows, and values are shared.
#[derive(Default)]
struct Queued {
    pieces: VecDeque<(Bytes, Origin)>,
    bytes: usize,
}

/// Whose memory a queued piece is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Buffer,
    Value,
}

impl Output {
    pub(super) fn new() -> Self {
        Output {
            reorder: Reorder::default(),
            buffer: Vec::new(),
            published: None,
            sent_alone: None,
            sent_search: None,
            released: 0,
            held: None,
            has_absent_reply: false,
            held_until: None,
            sending: 0,
            queued: None,
            unsent: 0,
            meter: OutputMeter::default(),
            awaited_max: AWAITED_FIRST,
            expected_bytes: 0,
            is_discarding: false,
            is_flush_wanted: false,
            soft_limit_since_ms: SteadyMs::default(),
            sent: 0,
            counted: 0,
        }
    }

    // ---- replies of this core ----

    /// Appends a reply or a message, behind the replies that are still awaited.
    #[inline]
    pub(crate) fn write(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let start = self.next_reply().len();
        write(self.next_reply());
        self.end_reply(start, None);
    }

    /// Like [`Output::write`], but ahead of the reply with number `seq`.
    #[inline]
    pub(crate) fn write_before(&mut self, seq: ReplySeq, write: impl FnOnce(&mut Vec<u8>)) {
        if self.reorder.is_empty() { write(&mut self.buffer) } else { write(self.reorder.message_before(seq, &mut self.buffer)) }
    }

    /// The buffer to which a command appends its reply. [`Output::end_reply`] follows.
    #[inline]
    pub(crate) fn next_reply(&mut self) -> &mut Vec<u8> {
        if self.reorder.is_empty() { &mut self.buffer } else { self.reorder.held() }
    }

    /// Ends the reply that began at `start`. `string` completes the bulk string whose header that is.
    #[inline]
    pub(crate) fn end_reply(&mut self, start: usize, string: Option<Bytes>) {
        if !self.reorder.is_empty() {
            self.hold_reply(start, string);
        } else if let Some(string) = string {
            self.push_shared(string);
        }
    }

    #[inline]
    fn hold_reply(&mut self, start: usize, string: Option<Bytes>) {
        let Some(string) = string else { return self.reorder.held_reply(start) };
        let at = self.reorder.held().len() - start;
        self.reorder.held().extend_from_slice(b"\r\n");
        self.reorder.held_reply(start);
        self.reorder.share(self.reorder.youngest(), at, string);
    }

    /// Completes the bulk string whose header ends `buffer`, without copying it.
    fn push_shared(&mut self, string: Bytes) {
        self.queue_copy();
        self.queue(string, Origin::Value);
        self.unsent = 0;
        self.buffer.extend_from_slice(b"\r\n");
    }

    #[inline]
    pub(crate) fn buffered(&self) -> &[u8] {
        &self.buffer
    }

    #[inline]
    pub(crate) fn capacity(&self) -> usize {
        self.buffer.capacity()
    }

    /// Takes a buffer in place of an empty one: a spare one, or a long reply.
    #[inline]
    pub(crate) fn set_buffer(&mut self, buffer: Vec<u8>) {
        debug_assert!(self.buffer.is_empty());
        self.buffer = buffer;
    }

    /// Takes the buffer away, with any replies in it.
    #[inline]
    pub(crate) fn take_buffer(&mut self) -> Vec<u8> {
        self.released = self.released.min(self.queued_bytes());
        std::mem::take(&mut self.buffer)
    }

    /// Frees the buffer and the replies that wait for other cores. Only for a closed client, between two of its replies.
    pub(crate) fn discard(&mut self) {
        drop(self.take_buffer());
        self.reorder.free_held();
    }

    // ---- replies of other cores ----

    #[inline]
    pub(crate) fn note_publish(&mut self, seq: ReplySeq) {
        self.published = Some(seq);
    }

    #[inline]
    pub(crate) fn note_alone(&mut self, seq: ReplySeq) {
        self.sent_alone = Some(seq);
    }

    #[inline]
    pub(crate) fn note_search(&mut self, seq: ReplySeq) {
        self.sent_search = Some(seq);
    }

    #[inline]
    pub(crate) fn awaits_replies(&self) -> bool {
        !self.reorder.is_empty()
    }

    /// Whether no more commands may be sent to other cores before some are answered.
    #[inline]
    pub(crate) fn awaits_enough(&self) -> bool {
        self.awaitable() == 0
    }

    /// How many more may be sent.
    #[inline]
    pub(crate) fn awaitable(&self) -> usize {
        usize::from(self.awaited_max).saturating_sub(self.reorder.len())
    }

    #[inline]
    pub(crate) fn awaits_lone_command(&mut self) -> bool {
        self.sent_alone.take_if(|seq| self.reorder.has_passed(*seq));
        self.sent_alone.is_some()
    }

    #[inline]
    pub(crate) fn awaits_search(&mut self) -> bool {
        self.sent_search.take_if(|seq| self.reorder.has_passed(*seq));
        self.sent_search.is_some()
    }

    /// Whether the last reply that is awaited is that of a PUBLISH. All earlier ones are then of the same kind.
    pub(crate) fn awaits_publish(&self) -> bool {
        !self.reorder.is_empty() && self.published == Some(self.reorder.youngest())
    }

    pub(crate) fn awaits_only_searches(&self) -> bool {
        !self.reorder.is_empty() && self.sent_search == Some(self.reorder.youngest())
    }

    /// Delivers the awaited reply with this sequence number; false if CLIENT REPLY has suppressed it.
    #[inline]
    pub(crate) fn fill(&mut self, seq: ReplySeq, reply: &[u8]) -> bool {
        let is_shown = self.reorder.fill(seq, reply, &mut self.buffer);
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
    pub(crate) fn take_reply(&mut self, seq: ReplySeq, reply: &[u8]) -> bool {
        if reply.len() > LONG_REPLY && self.reorder.copied_bytes() > HELD_BUFFER_MAX {
            return self.take_shared(seq, &[], vec![(0, Bytes::copy_from_slice(reply))]);
        }
        let is_shown = self.fill(seq, reply);
        if reply.len() > LONG_REPLY {
            self.note_long_reply(reply.len());
        } else if is_shown || !self.is_discarding {
            self.note_short_replies(1);
        }
        is_shown
    }

    /// Takes the `count` short replies, from number `seq` on.
    #[inline]
    pub(crate) fn take_replies(&mut self, seq: ReplySeq, count: u32, replies: &[u8]) -> bool {
        self.reorder.join_next(seq, count - 1);
        let is_shown = self.fill(seq.wrapping_add(count - 1), replies);
        if is_shown || !self.is_discarding {
            self.note_short_replies(count);
        }
        is_shown
    }

    /// Like [`Output::take_reply`], for a reply into which `shared` parts are to be inserted, each at its position.
    pub(crate) fn take_shared(&mut self, seq: ReplySeq, reply: &[u8], shared: Vec<(usize, Bytes)>) -> bool {
        self.note_long_reply(reply.len() + shared.iter().map(|(_, part)| part.len()).sum::<usize>());
        shared.into_iter().for_each(|(at, part)| self.reorder.share(seq, at, part));
        self.fill(seq, reply)
    }

    /// Discards the replies from number `seq` on, and awaits no more than `answered` at once from now on.
    pub(super) fn discard_from(&mut self, seq: ReplySeq, answered: u32) {
        self.awaited_max = u32::from(self.awaited_max).min(answered.max(1)) as u16;
        self.is_discarding = true;
        self.reorder.discard_from(seq);
    }

    pub(super) fn end_discarding(&mut self) {
        self.is_discarding = false;
    }

    /// Whether replies of other cores have lately been long, or none has come yet.
    #[inline]
    pub(crate) fn expects_long_replies(&self) -> bool {
        self.awaited_max <= AWAITED_FIRST
    }

    /// What the next reply of another core counts against the core's commands under way, bytes.
    #[inline]
    pub(crate) fn expected_bytes(&self) -> u32 {
        self.expected_bytes
    }

    fn note_long_reply(&mut self, bytes: usize) {
        self.awaited_max = (self.awaited_max / 2).max(AWAITED_MIN).min(self.awaited_max);
        self.expected_bytes = if budget::is_limited() { bytes.try_into().unwrap_or(u32::MAX) } else { 0 };
    }

    #[inline]
    fn note_short_replies(&mut self, count: u32) {
        self.awaited_max = (u32::from(self.awaited_max) + count).min(AWAITED_MAX.into()) as u16;
        self.expected_bytes = 0;
    }

    /// Inserts parts into `buffer`, each at its position.
    #[inline(never)]
    fn insert_shared(&mut self, parts: Vec<(usize, Bytes)>) {
        let mut done = 0;
        for (at, part) in parts {
            if at > done {
                self.queue(Bytes::copy_from_slice(&self.buffer[done..at]), Origin::Buffer);
            }
            self.queue(part, Origin::Value);
            done = at;
        }
        self.buffer.drain(..done);
        self.unsent = self.reorder.held_bytes();
    }

    /// Whether the output should wait for other cores' replies to commands of the same batch, so that all go out in one send. The
    /// output does not wait for later commands' replies, and does not wait at all if a reply may take long (`awaits_long`).
    pub(crate) fn waits_for_replies(&mut self, awaits_long: bool) -> bool {
        if self.reorder.is_empty() || awaits_long || self.sendable() >= HELD_OUTPUT_MAX {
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

    // ---- waiting for a commit ----

    #[inline]
    pub(crate) fn is_held(&self) -> bool {
        self.held.is_some()
    }

    /// A command has run whose reply is suppressed.
    #[inline]
    pub(crate) fn note_absent_reply(&mut self) {
        self.has_absent_reply = true;
    }

    /// Frees the output whose place is `committed`, and holds the rest for `place`. Returns that if a new hold begins.
    #[inline]
    pub(crate) fn release(&mut self, committed: u64, place: Option<u64>) -> Option<u64> {
        if self.held.is_some_and(|(held, _)| held > committed) {
            return None;
        }
        let all = self.sendable();
        self.released = all.min(self.released + self.held.take().map_or(0, |(_, len)| len));
        let has_absent_reply = std::mem::take(&mut self.has_absent_reply);
        let place = place.filter(|_| all > self.released || has_absent_reply);
        match place {
            Some(place) => self.held = Some((place, all - self.released)),
            None => self.released = all,
        }
        place
    }

    /// How many bytes of the queue and the buffer may leave.
    #[inline]
    pub(crate) fn released(&self) -> usize {
        self.released
    }

    #[inline]
    pub(crate) fn end_hold(&mut self) {
        self.held = None;
    }

    // ---- sending ----

    /// Asks for a flush. False: one has been asked for already.
    #[inline]
    pub(crate) fn want_flush(&mut self) -> bool {
        !std::mem::replace(&mut self.is_flush_wanted, true)
    }

    pub(crate) fn is_flush_wanted(&self) -> bool {
        self.is_flush_wanted
    }

    #[inline]
    pub(crate) fn begin_flush(&mut self) {
        self.is_flush_wanted = false;
    }

    /// Makes the output so far count no more for [`Output::new_bytes`].
    #[inline]
    pub(crate) fn mark_unsent(&mut self) {
        self.unsent = self.buffer.len() + self.reorder.held_bytes();
    }

    /// Takes the first `len` buffered bytes for a send, after [`Output::mark_unsent`].
    #[inline]
    pub(crate) fn take_front(&mut self, len: usize) -> Vec<u8> {
        let rest = if len < self.buffer.len() { self.buffer.split_off(len) } else { Vec::new() };
        let front = std::mem::replace(&mut self.buffer, rest);
        self.unsent -= front.len();
        self.released -= front.len();
        front
    }

    #[inline]
    pub(crate) fn is_sending(&self) -> bool {
        self.sending > 0
    }

    #[inline]
    pub(crate) fn begin_send(&mut self, bytes: usize) {
        self.sending = bytes;
    }

    #[inline]
    pub(crate) fn end_send(&mut self) {
        self.sending = 0;
    }

    /// Returns how many of the bytes belong to the connection's present user.
    #[inline]
    pub(crate) fn count_sent(&mut self, bytes: u64) -> u64 {
        self.sent += bytes;
        self.sent.saturating_sub(self.counted).min(bytes)
    }

    /// Call this when the user changes. Returns the bytes of the former user that have yet to be sent.
    pub(crate) fn count_unsent(&mut self) -> u64 {
        let before = self.counted.max(self.sent);
        self.counted = before.max(self.sent + (self.sendable() + self.reorder.held_bytes()) as u64);
        self.counted - before
    }

    pub(crate) fn total_sent(&self) -> u64 {
        self.sent
    }

    fn queue(&mut self, piece: Bytes, origin: Origin) {
        let queued = self.queued.get_or_insert_default();
        queued.bytes += piece.len();
        queued.pieces.push_back((piece, origin));
    }

    /// Whether new output goes behind earlier output that has not left.
    #[inline]
    pub(crate) fn is_backed_up(&self) -> bool {
        self.is_sending() || self.queued_bytes() > 0 || (self.is_held() && self.buffer.len() > HELD_BUFFER_MAX)
    }

    /// Moves `buffer` to the queue: if it is large, or can be sent at once with what is there.
    pub(crate) fn queue_buffer(&mut self) {
        if self.buffer.len() >= QUEUED_MIN {
            let out = std::mem::take(&mut self.buffer);
            self.queue(out.into(), Origin::Buffer);
        } else if self.sending == 0 && !self.buffer.is_empty() {
            self.queue_copy();
        }
    }

    fn queue_copy(&mut self) {
        self.queue(Bytes::copy_from_slice(&self.buffer), Origin::Buffer);
        self.buffer.clear();
    }

    /// The pieces of the queue, as far as they are released.
    pub(crate) fn queued_slices(&self) -> impl Iterator<Item = IoSlice<'_>> {
        self.queued.iter().flat_map(|queued| &queued.pieces).scan(self.released, |left, (piece, _)| {
            let len = piece.len().min(*left);
            *left -= len;
            (len > 0).then(|| IoSlice::new(&piece[..len]))
        })
    }

    /// Bytes of those pieces.
    #[inline]
    pub(crate) fn released_from_queue(&self) -> usize {
        self.released.min(self.queued_bytes())
    }

    /// The unsent parts of the values that the queue refers to.
    pub(crate) fn queued_values(&self) -> impl Iterator<Item = &Bytes> {
        let pieces = self.queued.iter().flat_map(|queued| &queued.pieces);
        pieces.filter(|(_, origin)| *origin == Origin::Value).map(|(piece, _)| piece)
    }

    /// Removes so many bytes from the front of the queue.
    pub(crate) fn dequeue(&mut self, mut bytes: usize) {
        let Some(queued) = &mut self.queued else { return };
        queued.bytes -= bytes;
        self.released = self.released.saturating_sub(bytes);
        while let Some((piece, _)) = queued.pieces.front_mut().filter(|_| bytes > 0) {
            let taken = bytes.min(piece.len());
            piece.advance(taken);
            bytes -= taken;
            if piece.is_empty() {
                queued.pieces.pop_front();
            }
        }
        self.queued.take_if(|queued| queued.bytes == 0);
    }

    // ---- sizes and limits ----

    /// Bytes of output that have come since output was last sent.
    #[inline]
    pub(crate) fn new_bytes(&self) -> usize {
        (self.buffer.len() + self.reorder.held_bytes()).saturating_sub(self.unsent)
    }

    /// Bytes of output in the connection's own buffers.
    #[inline]
    pub(crate) fn copied_bytes(&self) -> usize {
        self.buffer.len() + self.reorder.copied_bytes()
    }

    /// Bytes of output that the client has not read: buffered, waiting for earlier replies, or handed to the kernel.
    pub(crate) fn pending(&self) -> usize {
        self.buffer.len() + self.sending + self.queued_bytes() + self.reorder.held_bytes()
    }

    /// Bytes of output that are in order, and not with the kernel yet.
    pub(crate) fn sendable(&self) -> usize {
        self.buffer.len() + self.queued_bytes()
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        self.queued.as_ref().map_or(0, |queued| queued.bytes)
    }

    #[inline]
    pub(crate) fn heap_bytes(&self) -> usize {
        self.pending() - self.buffer.len() + self.capacity()
    }

    /// The unread bytes without their largest part; see [`OutputMeter`].
    #[inline]
    pub(crate) fn piled_up(&mut self) -> u64 {
        let unread = self.pending();
        self.meter.piled_up(self.sent + (unread - self.sending) as u64, unread as u64)
    }

    /// The length of the longest reply that may be unread.
    #[inline]
    pub(crate) fn longest_unread(&self) -> usize {
        if self.pending() > 0 { self.meter.burst() as usize } else { 0 }
    }

    /// For how many milliseconds the unread output has been above `soft_bytes`. `None`: it is not, or that limit is 0.
    #[inline]
    pub(crate) fn above_soft_limit_ms(&mut self, soft_bytes: u64, now: SteadyMs) -> Option<i64> {
        if soft_bytes == 0 || self.pending() as u64 <= soft_bytes {
            self.soft_limit_since_ms = SteadyMs::default();
            return None;
        }
        if self.soft_limit_since_ms == SteadyMs::default() {
            self.soft_limit_since_ms = now;
        }
        Some(now - self.soft_limit_since_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With `always`, later replies must wait for the write whose reply is not shown.
    #[test]
    fn a_reply_that_is_discarded_counts_as_dropped() {
        let mut output = Output::new();
        let seq = output.reorder.next_seq();
        output.reorder.await_replies(1, true);
        assert!(!output.fill(seq, b"+OK\r\n") && output.has_absent_reply);
    }

    #[test]
    fn the_time_above_the_soft_limit_begins_anew_when_the_client_has_read() {
        let mut output = Output::new();
        for began in [100, 200] {
            output.write(|buffer| buffer.extend_from_slice(b"long"));
            assert_eq!(output.above_soft_limit_ms(3, SteadyMs(began)), Some(0));
            assert_eq!(output.above_soft_limit_ms(3, SteadyMs(began + 50)), Some(50));
            output.take_buffer();
            assert_eq!(output.above_soft_limit_ms(3, SteadyMs(began + 60)), None);
        }
    }
}
