//! Restores reply order: holds the part of a connection's output that waits for other cores.
//!
//! A command sent to another core takes a place; replies of later commands that are ready sooner are held behind it. With nothing
//! waiting this is empty and replies go straight to the output.

use std::collections::VecDeque;

/// The place of one awaited reply.
pub type ReplyPlace = u32;

/// Bytes that a connection may keep allocated for replies that have left.
const KEPT_BYTES_MAX: usize = 256 << 10;

#[derive(Default)]
pub struct Reorder {
    /// The place of `entries[0]`; places count up and wrap.
    first: ReplyPlace,
    entries: VecDeque<Entry>,
    held: Vec<u8>,
    /// Bytes of `held` that have been moved to the output already.
    passed_bytes: usize,
    /// Messages that go out before the reply of a place, and after all replies before that one.
    messages: VecDeque<(ReplyPlace, Vec<u8>)>,
}

enum Entry {
    Awaited,
    /// Awaited, but nobody wants to see it (CLIENT REPLY OFF).
    Unwanted,
    /// A range of `held`.
    Held {
        start: usize,
        end: usize,
    },
}

impl Reorder {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Number of replies that are awaited or held.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Bytes held behind awaited replies.
    pub fn held_bytes(&self) -> usize {
        self.held.len() - self.passed_bytes + self.messages.iter().map(|(_, messages)| messages.len()).sum::<usize>()
    }

    /// Takes the place for a reply that another core will give.
    pub fn await_reply(&mut self) -> ReplyPlace {
        self.entries.push_back(Entry::Awaited);
        self.youngest()
    }

    /// The place of the youngest reply that is awaited or held; there is one.
    pub fn youngest(&self) -> ReplyPlace {
        debug_assert!(!self.is_empty());
        self.first.wrapping_add(self.entries.len() as ReplyPlace - 1)
    }

    /// Whether the reply for a reserved place has already been moved to the output.
    pub fn has_passed(&self, place: ReplyPlace) -> bool {
        (place.wrapping_sub(self.first) as i32) < 0
    }

    /// Whether the reply for `place` is the next to go to the output, and is shown.
    pub fn is_next(&self, place: ReplyPlace) -> bool {
        place == self.first && matches!(self.entries.front(), Some(Entry::Awaited))
    }

    /// The buffer for a local reply while others are awaited. After appending, call [`Reorder::held_reply`] with the buffer's
    /// previous length.
    pub fn held(&mut self) -> &mut Vec<u8> {
        &mut self.held
    }

    /// What was appended to [`Reorder::held`] since `start` is one reply.
    pub fn held_reply(&mut self, start: usize) {
        let end = self.held.len();
        self.entries.push_back(Entry::Held { start, end });
    }

    /// The buffer for a message that must go out before the reply of `place`, which may take long. `out`: the connection's
    /// output.
    pub fn message_before<'a>(&'a mut self, place: ReplyPlace, out: &'a mut Vec<u8>) -> &'a mut Vec<u8> {
        if place == self.first || self.has_passed(place) {
            return out;
        }
        if self.messages.back().is_none_or(|(last, _)| *last != place) {
            self.messages.push_back((place, Vec::new()));
        }
        &mut self.messages.back_mut().expect("just looked at").1
    }

    /// The reply for `place` will not be shown.
    pub fn discard(&mut self, place: ReplyPlace) {
        if let Some(entry) = self.entries.get_mut(place.wrapping_sub(self.first) as usize) {
            *entry = Entry::Unwanted;
        }
    }

    /// Stores the reply for `place`, and appends all replies that are now in order to `out`. False if this reply is discarded.
    #[inline]
    pub(super) fn fill(&mut self, place: ReplyPlace, reply: &[u8], out: &mut Vec<u8>) -> bool {
        self.fill_with(place, |buffer| buffer.extend_from_slice(reply), out)
    }

    /// Like [`Reorder::fill`], for a reply that `write` appends to a buffer.
    pub(super) fn fill_with(&mut self, place: ReplyPlace, write: impl FnOnce(&mut Vec<u8>), out: &mut Vec<u8>) -> bool {
        let index = place.wrapping_sub(self.first) as usize;
        let is_wanted = !matches!(self.entries.get(index), Some(Entry::Unwanted));
        let write = |buffer: &mut Vec<u8>| is_wanted.then(|| write(buffer));
        if index == 0 && matches!(self.entries.front(), Some(Entry::Awaited | Entry::Unwanted)) {
            write(out);
            self.advance(out);
            while let Some(Entry::Held { start, end }) = self.entries.front() {
                out.extend_from_slice(&self.held[*start..*end]);
                self.passed_bytes += *end - *start;
                self.advance(out);
            }
            self.free_passed();
        } else if let Some(entry @ (Entry::Awaited | Entry::Unwanted)) = self.entries.get_mut(index) {
            let start = self.held.len();
            write(&mut self.held);
            *entry = Entry::Held { start, end: self.held.len() };
        } else {
            debug_assert!(false, "a reply came for a place that awaits none");
        }
        is_wanted
    }

    /// Frees the replies that have left `held`. The queue of a client that sends without a break never becomes empty.
    #[inline]
    fn free_passed(&mut self) {
        if self.entries.is_empty() && self.held.capacity() <= KEPT_BYTES_MAX {
            self.held.clear();
            self.passed_bytes = 0;
        } else if self.entries.is_empty() || self.passed_bytes > KEPT_BYTES_MAX.max(self.held.len() / 2) {
            self.compact();
        }
    }

    /// Moves the replies that are still held into a new buffer.
    #[cold]
    fn compact(&mut self) {
        let old = std::mem::take(&mut self.held);
        for entry in &mut self.entries {
            if let Entry::Held { start, end } = entry {
                let reply = &old[*start..*end];
                (*start, *end) = (self.held.len(), self.held.len() + reply.len());
                self.held.extend_from_slice(reply);
            }
        }
        self.passed_bytes = 0;
    }

    fn advance(&mut self, out: &mut Vec<u8>) {
        self.entries.pop_front();
        self.first = self.first.wrapping_add(1);
        if self.messages.front().is_some_and(|(place, _)| *place == self.first)
            && let Some((_, messages)) = self.messages.pop_front()
        {
            out.extend(messages);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_leave_in_the_order_of_their_commands() {
        let mut reorder = Reorder { first: ReplyPlace::MAX, ..Reorder::default() };
        let mut out = Vec::new();
        let a = reorder.await_reply();
        let start = reorder.held().len();
        reorder.held().extend_from_slice(b"b");
        reorder.held_reply(start);
        let c = reorder.await_reply();
        let d = reorder.await_reply();
        reorder.fill(d, b"d", &mut out);
        assert!(out.is_empty());
        reorder.fill(a, b"a", &mut out);
        assert_eq!(out, b"ab");
        assert!(reorder.has_passed(a) && !reorder.has_passed(c) && reorder.youngest() == d);
        reorder.fill(c, b"c", &mut out);
        assert!(reorder.has_passed(d));
        assert_eq!((out.as_slice(), reorder.is_empty(), reorder.held_bytes()), (&b"abcd"[..], true, 0));
    }

    #[test]
    fn a_message_overtakes_only_the_reply_that_its_client_waits_for() {
        let (mut reorder, mut out) = (Reorder::default(), Vec::new());
        let first = reorder.await_reply();
        let start = reorder.held().len();
        reorder.held().extend_from_slice(b"subscribed ");
        reorder.held_reply(start);
        let blocked = reorder.await_reply();
        reorder.message_before(blocked, &mut out).extend_from_slice(b"message ");
        assert!(out.is_empty());
        reorder.fill(first, b"first ", &mut out);
        reorder.message_before(blocked, &mut out).extend_from_slice(b"another ");
        reorder.fill(blocked, b"served", &mut out);
        assert_eq!(String::from_utf8_lossy(&out), "first subscribed message another served");
    }

    /// Regression: such replies counted against the client's output limit, and their memory stayed with the connection.
    #[test]
    fn replies_that_have_left_are_freed() {
        let (mut reorder, reply) = (Reorder::default(), |round: u8| vec![round; KEPT_BYTES_MAX / 3]);
        let mut awaited = Vec::new();
        for round in 0..50 {
            awaited.push(reorder.await_reply());
            let start = reorder.held().len();
            reorder.held().extend(reply(round));
            reorder.held_reply(start);
            if round > 0 {
                let mut out = Vec::new();
                reorder.fill(awaited[usize::from(round) - 1], b"", &mut out);
                assert!(out == reply(round - 1) && reorder.held_bytes() == out.len() && reorder.held.len() < 2 * KEPT_BYTES_MAX);
            }
        }
        reorder.held().reserve(2 * KEPT_BYTES_MAX);
        reorder.fill(awaited[49], b"", &mut Vec::new());
        assert_eq!(reorder.held.capacity(), 0);
    }
}
