//! Restores reply order: holds the part of a connection's output that waits for other cores.
//!
//! A command sent to another core reserves a sequence number for its reply; replies of later commands that are ready sooner are
//! held behind it. With nothing waiting this is empty and replies go straight to the output.

use bytes::Bytes;
use std::collections::VecDeque;

/// The sequence number of a reply among those that one connection awaits or holds.
pub(crate) type ReplySeq = u32;

/// Bytes that a connection may keep allocated for replies that have left.
const KEPT_BYTES_MAX: usize = 256 << 10;

#[derive(Default)]
pub(crate) struct Reorder {
    /// The sequence number of `entries[0]`; the numbers count up and wrap.
    first: ReplySeq,
    entries: VecDeque<Entry>,
    held: Vec<u8>,
    /// Bytes of `held` that have been moved to the output already.
    passed_bytes: usize,
    /// Messages that go out before the reply with a sequence number, and after all replies before that one.
    messages: VecDeque<(ReplySeq, Vec<u8>)>,
    /// `None` unless a reply has long parts that are not copied.
    shared: Option<Box<SharedParts>>,
}

#[derive(Default)]
struct SharedParts {
    /// In the order of the output: the sequence number of its reply, its position in that, and the part.
    waiting: VecDeque<(ReplySeq, usize, Bytes)>,
    waiting_bytes: usize,
    /// Those whose replies have gone to the output, each with its position there.
    passed: Vec<(usize, Bytes)>,
}

#[derive(Clone, Copy)]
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
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Number of replies that are awaited or held.
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Bytes held behind awaited replies.
    pub(crate) fn held_bytes(&self) -> usize {
        self.copied_bytes() + self.shared.as_ref().map_or(0, |shared| shared.waiting_bytes)
    }

    /// [`Reorder::held_bytes`] without the shared parts.
    pub(crate) fn copied_bytes(&self) -> usize {
        self.held.len() - self.passed_bytes + self.messages.iter().map(|(_, messages)| messages.len()).sum::<usize>()
    }

    /// The sequence number that the next reply takes.
    #[inline]
    pub(crate) fn next_seq(&self) -> ReplySeq {
        self.first.wrapping_add(self.entries.len() as ReplySeq)
    }

    /// Reserves sequence numbers for replies that other cores will give. `are_dropped`: they will not be shown.
    #[inline]
    pub(crate) fn await_replies(&mut self, count: usize, are_dropped: bool) {
        self.entries.extend(std::iter::repeat_n(if are_dropped { Entry::Unwanted } else { Entry::Awaited }, count));
    }

    #[cfg(test)]
    pub(crate) fn await_reply(&mut self) -> ReplySeq {
        self.await_replies(1, false);
        self.youngest()
    }

    /// Whether the youngest reply will not be shown.
    #[inline]
    pub(crate) fn drops_youngest(&self) -> bool {
        matches!(self.entries.back(), Some(Entry::Unwanted))
    }

    /// Gives up `count` awaited entries from `seq` on, whose replies come together with the next one.
    #[inline]
    pub(super) fn join_next(&mut self, seq: ReplySeq, count: u32) {
        let index = seq.wrapping_sub(self.first) as usize;
        if index == 0 {
            self.entries.drain(..count as usize);
            self.first = self.first.wrapping_add(count);
        } else {
            for entry in self.entries.range_mut(index..index + count as usize) {
                *entry = Entry::Held { start: 0, end: 0 };
            }
        }
    }

    /// The sequence number of the youngest reply that is awaited or held; there is one.
    pub(crate) fn youngest(&self) -> ReplySeq {
        debug_assert!(!self.is_empty());
        self.first.wrapping_add(self.entries.len() as ReplySeq - 1)
    }

    /// Whether the reply with this sequence number has already been moved to the output.
    pub(crate) fn has_passed(&self, seq: ReplySeq) -> bool {
        (seq.wrapping_sub(self.first) as i32) < 0
    }

    /// Adds a part that belongs at position `at` of an awaited or held reply, behind its earlier parts.
    pub(super) fn share(&mut self, seq: ReplySeq, at: usize, part: Bytes) {
        let index_of = |seq: ReplySeq| seq.wrapping_sub(self.first) as usize;
        if matches!(self.entries.get(index_of(seq)), Some(Entry::Awaited | Entry::Held { .. })) {
            let shared = self.shared.get_or_insert_default();
            let before = shared.waiting.partition_point(|(other, ..)| index_of(*other) <= index_of(seq));
            shared.waiting_bytes += part.len();
            shared.waiting.insert(before, (seq, at, part));
        }
    }

    /// The shared parts of the replies that [`Reorder::fill`] has just appended to the output, each with its position there.
    #[inline]
    pub(super) fn take_passed(&mut self) -> Option<Vec<(usize, Bytes)>> {
        let passed = std::mem::take(&mut self.shared.as_mut()?.passed);
        self.shared.take_if(|shared| shared.waiting.is_empty());
        (!passed.is_empty()).then_some(passed)
    }

    /// Notes that the first reply goes to position `start` of the output.
    #[inline]
    fn pass_shared(&mut self, start: usize) {
        let Some(shared) = &mut self.shared else { return };
        let count = shared.waiting.iter().take_while(|(seq, ..)| *seq == self.first).count();
        for (_, at, part) in shared.waiting.drain(..count) {
            shared.waiting_bytes -= part.len();
            shared.passed.push((start + at, part));
        }
    }

    /// The buffer for a local reply while others are awaited. After appending, call [`Reorder::held_reply`] with the buffer's
    /// previous length.
    pub(crate) fn held(&mut self) -> &mut Vec<u8> {
        &mut self.held
    }

    /// What was appended to [`Reorder::held`] since `start` is one reply.
    pub(crate) fn held_reply(&mut self, start: usize) {
        let end = self.held.len();
        self.entries.push_back(Entry::Held { start, end });
    }

    /// The buffer for a message that must go out before the reply of `seq`, which may take long. `out`: the connection's
    /// output.
    pub(crate) fn message_before<'a>(&'a mut self, seq: ReplySeq, out: &'a mut Vec<u8>) -> &'a mut Vec<u8> {
        if seq == self.first || self.has_passed(seq) {
            return out;
        }
        if self.messages.back().is_none_or(|(last, _)| *last != seq) {
            self.messages.push_back((seq, Vec::new()));
        }
        &mut self.messages.back_mut().expect("just looked at").1
    }

    /// Discards the replies from the awaited `seq` on, whether they have come or not.
    pub(super) fn discard_from(&mut self, seq: ReplySeq) {
        let index_of = |seq: ReplySeq| seq.wrapping_sub(self.first) as usize;
        for entry in self.entries.range_mut(index_of(seq)..) {
            *entry = match *entry {
                Entry::Awaited | Entry::Unwanted => Entry::Unwanted,
                Entry::Held { start, end } => {
                    self.passed_bytes += end - start;
                    Entry::Held { start: 0, end: 0 }
                }
            };
        }
        if let Some(shared) = &mut self.shared {
            let kept = shared.waiting.partition_point(|(other, ..)| index_of(*other) < index_of(seq));
            shared.waiting_bytes -= shared.waiting.drain(kept..).map(|(.., part)| part.len()).sum::<usize>();
        }
    }

    /// Frees the replies and messages that are held. The entries stay, as other cores still answer them.
    pub(super) fn free_held(&mut self) {
        for entry in &mut self.entries {
            if let Entry::Held { .. } = entry {
                *entry = Entry::Held { start: 0, end: 0 };
            }
        }
        *self = Reorder { first: self.first, entries: std::mem::take(&mut self.entries), ..Reorder::default() };
    }

    /// Stores the reply for `seq`, and appends all replies that are now in order to `out`. False if this reply is discarded.
    #[inline]
    pub(super) fn fill(&mut self, seq: ReplySeq, reply: &[u8], out: &mut Vec<u8>) -> bool {
        let index = seq.wrapping_sub(self.first) as usize;
        let is_wanted = !matches!(self.entries.get(index), Some(Entry::Unwanted));
        let write = |buffer: &mut Vec<u8>| is_wanted.then(|| buffer.extend_from_slice(reply));
        if index == 0 && matches!(self.entries.front(), Some(Entry::Awaited | Entry::Unwanted)) {
            self.pass_shared(out.len());
            write(out);
            self.advance(out);
            while let Some(&Entry::Held { start, end }) = self.entries.front() {
                self.pass_shared(out.len());
                out.extend_from_slice(&self.held[start..end]);
                self.passed_bytes += end - start;
                self.advance(out);
            }
            self.free_passed();
        } else if let Some(entry @ (Entry::Awaited | Entry::Unwanted)) = self.entries.get_mut(index) {
            let start = self.held.len();
            write(&mut self.held);
            *entry = Entry::Held { start, end: self.held.len() };
        } else {
            debug_assert!(false, "a reply came for an entry that awaits none");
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
                *start = self.held.len();
                *end = self.held.len() + reply.len();
                self.held.extend_from_slice(reply);
            }
        }
        self.passed_bytes = 0;
    }

    fn advance(&mut self, out: &mut Vec<u8>) {
        self.entries.pop_front();
        self.first = self.first.wrapping_add(1);
        if let Some((_, messages)) = self.messages.pop_front_if(|(seq, _)| *seq == self.first) {
            out.extend(messages);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_leave_in_the_order_of_their_commands() {
        let mut reorder = Reorder { first: ReplySeq::MAX, ..Reorder::default() };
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
    fn the_replies_of_a_run_come_as_one() {
        let mut reorder = Reorder { first: ReplySeq::MAX, ..Reorder::default() };
        let mut out = Vec::new();
        reorder.await_replies(5, false);
        reorder.join_next(1, 2);
        reorder.fill(3, b"cde", &mut out);
        assert!(out.is_empty());
        reorder.join_next(ReplySeq::MAX, 1);
        reorder.fill(0, b"ab", &mut out);
        assert_eq!((&out[..], reorder.is_empty(), reorder.next_seq()), (&b"abcde"[..], true, 4));
    }

    #[test]
    fn shared_parts_wait_without_a_copy() {
        let mut reorder = Reorder { first: ReplySeq::MAX, ..Reorder::default() };
        let mut out = Vec::new();
        let seqs = [false, false, true, false].map(|is_dropped| {
            reorder.await_replies(1, is_dropped);
            reorder.youngest()
        });
        for (at, part) in [(3, "ddd"), (1, "bb"), (2, "c")] {
            reorder.share(seqs[at], 1, part.into());
            reorder.fill(seqs[at], b"<>", &mut out);
        }
        assert_eq!((reorder.held_bytes(), reorder.copied_bytes(), reorder.take_passed()), (9, 4, None));
        reorder.fill(seqs[0], b"a", &mut out);
        assert_eq!(reorder.take_passed(), Some(vec![(2, "bb".into()), (4, "ddd".into())]));
        assert_eq!((&out[..], reorder.held_bytes()), (&b"a<><>"[..], 0));
    }

    #[test]
    fn a_message_overtakes_only_the_reply_that_its_client_waits_for() {
        let mut reorder = Reorder::default();
        let mut out = Vec::new();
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
        let mut reorder = Reorder::default();
        let reply = |round: u8| vec![round; KEPT_BYTES_MAX / 3];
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
