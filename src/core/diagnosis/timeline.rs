//! The node's last hour, in intervals of ten seconds. All cores add to it, once a second.

use super::top_users::TopUsers;
use crate::core::counters::{BUCKETS, percentile};
use kvheap::Account;
use kvshard::keyspace::census::ShortName;
use std::collections::VecDeque;

pub(crate) const INTERVAL_MS: i64 = 10_000;
pub(crate) const SPAN_MS: i64 = 3_600_000;

pub(crate) struct Timeline {
    /// The oldest is first.
    intervals: VecDeque<Interval>,
    /// The durations of the last interval's commands.
    histogram: Box<[u32; BUCKETS]>,
    /// The last command that has held several cores, however long ago.
    last_spanning: Option<&'static str>,
}

#[derive(Clone, Default)]
pub(crate) struct Interval {
    /// Milliseconds since 1970.
    pub began_ms: i64,
    pub p99_nanos: u64,
    pub activity: Activity,
}

/// The activity of one core, or of all cores, in a span of time.
#[derive(Clone, Default)]
pub(crate) struct Activity {
    pub counts: Counts,
    pub users: TopUsers,
    /// The longest command that was sampled or slow.
    pub longest_nanos: u64,
    /// The slow commands, with at most one entry for each [`CallKind`], so that no kind hides another.
    pub slow: Vec<SlowCalls>,
    /// The requests that have held keys of several cores, and the command of the last.
    pub spanning: u64,
    pub last_spanning: Option<&'static str>,
    /// The longest write or sync of the log.
    pub disk_wait_ms: u64,
    /// A snapshot was being written: for a save, a rewrite or a replica.
    pub has_saved: bool,
    /// The node has changed its role or its primary.
    pub has_failed_over: bool,
}

/// Figures that are counted elsewhere.
#[derive(Clone, Copy, Default)]
pub(crate) struct Counts {
    pub commands: u64,
    pub evicted_keys: u64,
    pub evicted_bytes: u64,
    pub syncs: u64,
    pub sync_ms: u64,
    pub tier_reads: u64,
    pub tier_read_nanos: u64,
}

/// Slow commands of one kind: their number, their time together, and the slowest.
#[derive(Clone, Copy)]
pub(crate) struct SlowCalls {
    pub count: u64,
    pub nanos: u64,
    pub slowest: SlowCall,
}

#[derive(Clone, Copy)]
pub(crate) struct SlowCall {
    pub command: &'static str,
    pub kind: CallKind,
    /// A script's text, digest or name; another command's first key.
    pub subject: Option<ShortName>,
    pub nanos: u64,
    /// When the command ended, milliseconds since 1970.
    pub at_ms: i64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CallKind {
    Script,
    /// The command takes a constant time, and had a short request and reply.
    Trivial,
    Other,
}

impl Default for Timeline {
    fn default() -> Timeline {
        let intervals = VecDeque::with_capacity((SPAN_MS / INTERVAL_MS) as usize);
        Timeline { intervals, histogram: Box::new([0; BUCKETS]), last_spanning: None }
    }
}

impl Timeline {
    pub(super) fn add(&mut self, now: i64, activity: &Activity, histogram: &[u32; BUCKETS]) {
        let _account = Account::Other.enter();
        self.present(now).activity.add(activity);
        self.last_spanning = activity.last_spanning.or(self.last_spanning);
        self.histogram.iter_mut().zip(histogram).for_each(|(sum, count)| *sum = sum.saturating_add(*count));
        let p99_nanos = percentile(&self.histogram, 99.0);
        let interval = self.present(now);
        interval.p99_nanos = p99_nanos.min(interval.activity.longest_nanos);
    }

    pub(crate) fn mark_save(&mut self, now: i64) {
        self.present(now).activity.has_saved = true;
    }

    pub(crate) fn mark_failover(&mut self, now: i64) {
        self.present(now).activity.has_failed_over = true;
    }

    pub(crate) fn clear(&mut self) {
        self.intervals.clear();
    }

    /// The oldest is first.
    pub(crate) fn intervals(&self) -> impl Iterator<Item = &Interval> {
        self.intervals.iter()
    }

    pub(crate) fn last_spanning(&self) -> Option<&'static str> {
        self.last_spanning
    }

    /// A core whose time is a little behind adds to the last interval. If the clock is set back, the intervals that now lie in
    /// the future are dropped.
    fn present(&mut self, now: i64) -> &mut Interval {
        let began_ms = now - now.rem_euclid(INTERVAL_MS);
        let is_present = |last: &Interval| (began_ms..=began_ms + INTERVAL_MS).contains(&last.began_ms);
        if !self.intervals.back().is_some_and(is_present) {
            self.intervals.retain(|interval| (began_ms - SPAN_MS + 1..began_ms).contains(&interval.began_ms));
            self.intervals.push_back(Interval { began_ms, ..Interval::default() });
            self.histogram.fill(0);
        }
        self.intervals.back_mut().expect("the present interval has been added")
    }
}

impl Activity {
    pub(crate) fn add(&mut self, other: &Activity) {
        self.counts = self.counts.combined(other.counts, u64::saturating_add);
        self.users.add(&other.users);
        self.longest_nanos = self.longest_nanos.max(other.longest_nanos);
        for calls in &other.slow {
            self.add_slow(calls);
        }
        self.spanning += other.spanning;
        self.last_spanning = other.last_spanning.or(self.last_spanning);
        self.disk_wait_ms = self.disk_wait_ms.max(other.disk_wait_ms);
        self.has_saved |= other.has_saved;
        self.has_failed_over |= other.has_failed_over;
    }

    pub(super) fn add_slow(&mut self, calls: &SlowCalls) {
        let Some(own) = self.slow.iter_mut().find(|own| own.slowest.kind == calls.slowest.kind) else {
            // An hour of these is kept, mostly with one entry.
            self.slow.reserve_exact(1);
            return self.slow.push(*calls);
        };
        own.count += calls.count;
        own.nanos += calls.nanos;
        if calls.slowest.nanos > own.slowest.nanos {
            own.slowest = calls.slowest;
        }
    }

    /// The time of all slow commands together.
    pub(crate) fn slow_nanos(&self) -> u64 {
        self.slow.iter().map(|calls| calls.nanos).sum()
    }
}

impl Counts {
    pub(super) fn combined(self, other: Counts, combine: fn(u64, u64) -> u64) -> Counts {
        Counts {
            commands: combine(self.commands, other.commands),
            evicted_keys: combine(self.evicted_keys, other.evicted_keys),
            evicted_bytes: combine(self.evicted_bytes, other.evicted_bytes),
            syncs: combine(self.syncs, other.syncs),
            sync_ms: combine(self.sync_ms, other.sync_ms),
            tier_reads: combine(self.tier_reads, other.tier_reads),
            tier_read_nanos: combine(self.tier_read_nanos, other.tier_read_nanos),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_hour_is_kept_in_order_whatever_the_clock_does() {
        let mut timeline = Timeline::default();
        let times = |timeline: &Timeline| timeline.intervals().map(|interval| interval.began_ms / 1000).collect::<Vec<_>>();
        (0..7200).for_each(|second| timeline.mark_save(second * 1000));
        timeline.mark_failover(7_189_999);
        assert_eq!(times(&timeline), (3600..7200).step_by(10).collect::<Vec<_>>());
        timeline.mark_save(3_615_000);
        assert_eq!(times(&timeline), [3600, 3610]);
        timeline.mark_save(99_000_000);
        assert_eq!(times(&timeline), [99_000]);
    }
}
