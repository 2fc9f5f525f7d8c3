//! A connection's input: the receive in the ring, the bytes that are not consumed yet, and the parser's state.

use kvheap::Account;
use kvprotocol::Parser;
use kvshard::command::SHARED_SLACK;

/// An argument of which at least this many bytes are still missing is read into a buffer of its own size, in which it can stay.
const LONG_ARGUMENT: usize = if cfg!(test) { 32 } else { 32 << 10 };

#[derive(Default)]
pub(crate) struct Input {
    pub parser: Parser,
    /// Input not yet consumed: a partial request, or requests that wait while the connection is stalled. Begins at `start`.
    buffer: Vec<u8>,
    start: usize,
    /// A long argument has begun, and is not received further until there is memory for it.
    awaits_buffer: bool,
    /// `buffer` was made for a request with a long argument, which is complete at this length. 0: `buffer` is an ordinary one.
    long_end: usize,
    /// The latest request had a long argument, so the next one may have one too.
    sends_long: bool,
    /// Size of the read whose commands are running, bytes; CLIENT LIST counts it as query buffer.
    in_hand: usize,
    /// A receive is armed in the ring.
    is_receiving: bool,
    /// The peer has sent its last byte.
    has_ended: bool,
    /// Bytes received since the connection began.
    received: u64,
    /// `received` when a PUBLISH last waited for the input of other cores; see [`Needs::Input`](crate::core::command::Needs::Input).
    ordered: u64,
}

impl Input {
    #[inline]
    pub(crate) fn is_receiving(&self) -> bool {
        self.is_receiving
    }

    #[inline]
    pub(crate) fn set_receiving(&mut self, is_receiving: bool) {
        self.is_receiving = is_receiving;
    }

    #[inline]
    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended
    }

    #[inline]
    pub(crate) fn end(&mut self) {
        self.has_ended = true;
    }

    /// Whether more bytes may come, and there is memory for them.
    #[inline]
    pub(crate) fn is_open(&self) -> bool {
        !self.has_ended && !self.awaits_buffer
    }

    #[inline]
    pub(crate) fn count_received(&mut self, bytes: usize) {
        self.received += bytes as u64;
    }

    pub(crate) fn total_received(&self) -> u64 {
        self.received
    }

    /// Whether bytes have been received since the last call.
    #[inline]
    pub(crate) fn take_unordered(&mut self) -> bool {
        std::mem::replace(&mut self.ordered, self.received) != self.received
    }

    /// Bytes of input not consumed yet.
    pub(crate) fn pending(&self) -> usize {
        self.buffer.len() - self.start
    }

    /// `qbuf` of CLIENT LIST, bytes.
    #[inline]
    pub(crate) fn used(&self) -> usize {
        self.pending() + self.in_hand
    }

    /// `qbuf-free` of CLIENT LIST, bytes.
    #[inline]
    pub(crate) fn free(&self) -> usize {
        self.buffer.capacity() - self.buffer.len()
    }

    #[inline]
    pub(crate) fn capacity(&self) -> usize {
        self.buffer.capacity()
    }

    #[inline]
    pub(crate) fn heap_bytes(&self) -> usize {
        self.capacity() + self.parser.heap_bytes()
    }

    /// The commands of a read of `len` bytes begin to run in the ring's buffer. No input may be pending.
    #[inline]
    pub(crate) fn begin_read(&mut self, len: usize) {
        debug_assert_eq!(self.pending(), 0);
        self.in_hand = len;
        self.sends_long = false;
    }

    /// Keeps the `rest` of that read, which was not consumed.
    #[inline]
    pub(crate) fn end_read(&mut self, rest: &[u8]) {
        self.in_hand = 0;
        if !rest.is_empty() {
            self.buffer.clear();
            self.start = 0;
            self.append(rest);
        }
    }

    #[inline]
    pub(crate) fn append(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// The buffer, for a receive that appends to it.
    #[inline]
    pub(crate) fn buffer_to_fill(&mut self) -> &mut Vec<u8> {
        &mut self.buffer
    }

    /// Makes `bytes` the whole input of a client without a socket.
    #[inline]
    pub(crate) fn replace(&mut self, bytes: Vec<u8>) {
        self.buffer = bytes;
        self.start = 0;
    }

    /// Takes the buffer out while its commands run, with the position of the first one. [`Input::put_back`] returns it.
    #[inline]
    pub(crate) fn take(&mut self) -> (Vec<u8>, usize) {
        (std::mem::take(&mut self.buffer), std::mem::take(&mut self.start))
    }

    /// The first `used` bytes of `buffer` are consumed. The others move to the front only if they are fewer.
    #[inline]
    pub(crate) fn put_back(&mut self, buffer: Vec<u8>, used: usize) {
        self.buffer = buffer;
        self.start = used;
        if used == self.buffer.len() {
            self.replace(Vec::new());
        } else if used > self.buffer.len() / 2 {
            self.buffer.drain(..used);
            self.start = 0;
        }
    }

    #[inline]
    pub(crate) fn take_pending(&mut self) -> Vec<u8> {
        self.buffer.split_off(self.start)
    }

    #[inline]
    pub(crate) fn discard(&mut self) {
        self.buffer.clear();
        self.start = 0;
        self.long_end = 0;
    }

    /// Whether an argument of which `missing` bytes are still to come needs a new buffer.
    #[inline]
    pub(crate) fn begins_long(&self, missing: usize) -> bool {
        missing >= LONG_ARGUMENT && self.long_end == 0
    }

    /// Receives no more until [`Input::expect_argument`].
    #[inline]
    pub(crate) fn await_buffer(&mut self) {
        self.awaits_buffer = true;
        self.sends_long = true;
    }

    /// Prepares the input buffer for the `missing` bytes of an argument. Growing it later would copy all of it.
    pub(crate) fn expect_argument(&mut self, missing: usize) {
        self.awaits_buffer = false;
        if missing < LONG_ARGUMENT {
            self.buffer.reserve(missing);
        } else if self.long_end == 0 {
            let mut query = Account::Shared.within(|| Vec::with_capacity(self.pending() + missing + SHARED_SLACK));
            query.extend_from_slice(&self.buffer[self.start..]);
            self.long_end = query.len() + missing;
            self.sends_long = true;
            self.buffer = query;
            self.start = 0;
        }
    }

    /// Whether the input buffer waits for the rest of a long argument.
    pub(crate) fn lacks_long(&self) -> bool {
        self.buffer.len() < self.long_end
    }

    /// Lets the one command in the buffer keep the buffer.
    #[inline]
    pub(crate) fn mark_long(&mut self) {
        self.long_end = self.buffer.len();
    }

    /// Whether a request with a long argument has become complete. True once for each.
    #[inline]
    pub(crate) fn finish_long(&mut self) -> bool {
        let is_complete = self.long_end > 0 && !self.lacks_long();
        if is_complete {
            self.long_end = 0;
        }
        is_complete
    }

    /// Pending bytes behind the request with a long argument, if there is one.
    #[inline]
    pub(crate) fn pending_beyond_long(&self) -> usize {
        self.pending().saturating_sub(self.long_end)
    }

    #[inline]
    pub(crate) fn sends_long(&self) -> bool {
        self.sends_long
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unconsumed_bytes_stay_and_an_idle_input_has_no_buffer() {
        for used in 0..=6 {
            let mut input = Input::default();
            input.append(b"abcdef");
            let (buffer, start) = input.take();
            input.put_back(buffer, start + used);
            assert_eq!(input.capacity() == 0, used == 6);
            assert_eq!(input.take_pending(), b"abcdef"[used..]);
        }
    }

    #[test]
    fn a_long_argument_arrives_in_a_buffer_that_does_not_grow() {
        let mut input = Input::default();
        input.append(b"head");
        input.await_buffer();
        assert!(!input.is_open());
        input.expect_argument(LONG_ARGUMENT);
        let capacity = input.capacity();
        assert!(input.is_open() && !input.finish_long());
        input.append(&[0; LONG_ARGUMENT]);
        assert_eq!(input.capacity(), capacity);
        assert!(input.finish_long());
        assert!(!input.finish_long());
    }
}
