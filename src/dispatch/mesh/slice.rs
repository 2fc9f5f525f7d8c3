//! Time slices: how long a core keeps work for others to itself.
//!
//! Messages and log writes are cheaper in batches, but while a core collects a batch, the other cores wait for it. One rule settles
//! this: **no message is held back for longer than a slice**, and work that is expected to take a slice is not held back at all. So
//! a hundred GETs travel together, and each SORT of a long list travels alone. Replies to clients, which cost much more to send,
//! wait for up to a millisecond while the core has other work.
//!
//! The expectation is the recent average of this core's commands on other shards. A wrong one costs a slice: batches, stolen work and
//! the queue of granted transactions are also cut by the time that they really take.
//!
//! This module knows nothing about the kind of work. All times are nanoseconds on the core's clock.

/// The time that one connection's commands, or one group, may use in a row.
pub(crate) const TURN_NANOS_MAX: u64 = 1_000_000;
/// The shortest slice: somewhat more than the time from waking a core until it works. Short in tests, so that the simulated node has slices.
pub(crate) const SLICE_NANOS_MIN: u64 = if cfg!(test) { 400 } else { 50_000 };
/// A slice lasts this many times as long as the work at its end takes. Many cores and a log thus lengthen the slice, so that this
/// overhead stays a small share.
const WORK_PER_OVERHEAD: u64 = 12;
/// The cost of a post to one mailbox, beyond the sender's measured time: the receiver's cache misses, and those for the answer.
const MAILBOX_NANOS: u64 = if cfg!(test) { 10 } else { 2_000 };
/// The fixed cost of one write of the log. The measured time of a write grows with the slice, so it must not determine the
/// slice's length.
const WRITE_NANOS: u64 = 2 * MAILBOX_NANOS;
/// For how long a busy core collects replies. The first send of a batch wakes the client or the network card, and costs several
/// times as much as the others. Short in tests, so that the simulated node sends amid its input.
const REPLIES_NANOS: u64 = if cfg!(test) { 6 * SLICE_NANOS_MIN } else { TURN_NANOS_MAX };

/// Replaces `REPLIES_NANOS`, and limits the slice's length, while replies wait for the replication stream. The peers thread and
/// the clients then work on the first requests of a turn while the core runs the next.
const REPLICATED_NANOS: u64 = REPLIES_NANOS / 4;

/// An exponential moving average of durations.
#[derive(Clone, Copy, Default)]
pub(crate) struct Average(u64);

impl Average {
    pub(crate) fn starting_at(nanos: u64) -> Average {
        Average(nanos)
    }

    /// Notes that `count` pieces of work have taken `nanos` together.
    #[inline]
    pub(crate) fn note(&mut self, nanos: u64, count: usize) {
        // A thread that has lost its CPU must not make cheap work look expensive for long.
        let each = (nanos / count.max(1) as u64).min(4 * self.0 + SLICE_NANOS_MIN / 32);
        self.0 = (3 * self.0 + each) / 4;
    }

    /// The expected duration of `count` pieces of work.
    #[inline]
    pub(crate) fn of(self, count: usize) -> u64 {
        self.0 * count as u64
    }
}

pub(crate) struct Slice {
    /// The length of a slice, and the least that it may be.
    nanos: u64,
    nanos_min: u64,
    ends_at: u64,
    flushes_at: u64,
    is_replicated: bool,
    /// The time that it takes to write the log and to post at the end of a slice.
    overhead: Average,
    /// The time that a command from this core takes on its shard.
    pub command: Average,
    /// The time that a transaction takes here, once it has its keys.
    pub transaction: Average,
}

impl Slice {
    /// A core that has all keys uses the longest slice: no other core waits for it, and its clients can wait for a whole turn.
    pub(crate) fn new(has_all_keys: bool) -> Slice {
        let nanos = if has_all_keys { TURN_NANOS_MAX } else { SLICE_NANOS_MIN };
        let none = Average::default();
        Slice {
            nanos,
            nanos_min: nanos,
            ends_at: 0,
            flushes_at: 0,
            is_replicated: false,
            overhead: none,
            command: none,
            transaction: none,
        }
    }

    #[inline]
    pub(crate) fn begin(&mut self, now: u64) {
        self.ends_at = now + if self.is_replicated { self.nanos.min(REPLICATED_NANOS) } else { self.nanos };
    }

    #[inline]
    pub(crate) fn is_over(&self, now: u64) -> bool {
        now >= self.ends_at
    }

    /// Notes whether the node has replicas online.
    #[inline]
    pub(crate) fn set_replicated(&mut self, is_replicated: bool) {
        self.is_replicated = is_replicated;
    }

    /// Notes that the core begins to collect replies.
    #[inline]
    pub(crate) fn begin_replies(&mut self, now: u64) {
        self.flushes_at = now + if self.is_replicated { REPLICATED_NANOS } else { REPLIES_NANOS };
    }

    /// Makes the slice end now, and the collected replies due.
    pub(crate) fn hurry_replies(&mut self) {
        self.ends_at = 0;
        self.flushes_at = 0;
    }

    #[inline]
    pub(crate) fn are_replies_due(&self, now: u64) -> bool {
        now >= self.flushes_at
    }

    /// Whether work of this duration is as long as a slice.
    #[inline]
    pub(crate) fn is_filled_by(&self, nanos: u64) -> bool {
        nanos >= self.nanos
    }

    /// How many commands for other shards are expected to fill a slice.
    #[inline]
    pub(crate) fn commands_max(&self) -> usize {
        self.nanos.div_ceil(self.command.of(1).max(1)) as usize
    }

    /// Notes how long it has taken to post, to how many mailboxes the core has posted in this slice, and how often it has written
    /// the log at its end.
    pub(crate) fn note_overhead(&mut self, nanos: u64, mailboxes: usize, log_writes: u64) {
        self.overhead.note(nanos + MAILBOX_NANOS * mailboxes as u64 + WRITE_NANOS * log_writes, 1);
        self.nanos = (WORK_PER_OVERHEAD * self.overhead.of(1)).clamp(self.nanos_min, TURN_NANOS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_average_follows_a_new_workload_and_shrugs_off_one_outlier() {
        let mut average = Average::default();
        (0..30).for_each(|_| average.note(6400, 64));
        assert!((90..=100).contains(&average.of(1)));
        average.note(4_000_000, 1);
        assert!(average.of(1) < 200);
        (0..30).for_each(|_| average.note(80_000, 1));
        assert!((70_000..=80_000).contains(&average.of(1)));
    }

    #[test]
    fn a_slice_grows_with_what_it_costs_to_end_one_up_to_a_turn() {
        let mut slice = Slice::new(false);
        assert!(slice.is_filled_by(SLICE_NANOS_MIN));
        (0..40).for_each(|_| slice.note_overhead(10_000 - 30 * MAILBOX_NANOS - WRITE_NANOS, 30, 1));
        assert!(!slice.is_filled_by(100_000) && slice.is_filled_by(120_000));
        (0..40).for_each(|_| slice.note_overhead(10 * TURN_NANOS_MAX, 0, 0));
        slice.begin(5);
        assert!(!slice.is_over(TURN_NANOS_MAX) && slice.is_over(TURN_NANOS_MAX + 5));
        slice.begin_replies(5);
        assert!(!slice.are_replies_due(REPLIES_NANOS) && slice.are_replies_due(REPLIES_NANOS + 5));
    }
}
