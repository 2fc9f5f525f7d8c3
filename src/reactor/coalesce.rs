//! Decides how long a busy core waits for more requests before it serves those that have arrived.
//!
//! Owns: the measurement of a core's load, and the wait derived from it. Refuses to know: what the completions are.
//!
//! A core that is faster than its clients wakes, or enters the kernel, once per request, although a dozen would arrive within a
//! few tens of microseconds. So a core near its limit sleeps until a quarter of its recently active connections have input, or
//! some tens of microseconds have passed. A core with spare time answers at once: at up to 70,000 independently arriving requests
//! a second, waiting would triple the median latency and save a tenth of the CPU. Measured (GET, 50 connections that each wait
//! for the reply before sending again): 0.73 of redis-server's CPU per request, or 0.9 without waiting. Throughput is the same,
//! because the client is the bottleneck. A core that stays near its limit all the same waits for half of the connections.

use std::time::Duration;

/// The longest that the first request waits for others: two microseconds for each active connection, and no more than this.
const WITHIN_MAX: Duration = Duration::from_micros(100);
/// The most completions worth waiting for. Larger batches save little more.
const MOST: u32 = 32;
/// Fewer active connections than these are not made to wait for each other.
const ACTIVE_MIN: u32 = 8;
/// How long load is measured before the next decision.
const WINDOW_NANOS: u64 = 2_000_000;
/// CPU use, in percent of a window, at which a core starts coalescing, and at which it keeps coalescing.
const BEGIN_PERCENT: u64 = 70;
const KEEP_PERCENT: u64 = 50;

/// The load of one core, window by window.
pub(crate) struct Coalescer {
    window: u32,
    began: u64,
    cpu_at_begin: u64,
    /// The number of connections that have sent bytes in this window.
    active: u32,
    wanted: u32,
    within: Duration,
}

impl Coalescer {
    pub(crate) fn new() -> Self {
        Coalescer { window: 1, began: 0, cpu_at_begin: 0, active: 0, wanted: 1, within: WITHIN_MAX }
    }

    /// Counts a connection as active in this window. `seen` is the result of the last call for that connection, initially 0.
    #[inline]
    pub(crate) fn note(&mut self, seen: u32) -> u32 {
        self.active += u32::from(seen != self.window);
        self.window
    }

    /// How many completions to wait for at the time `now` (nanoseconds of a steady clock); 1: the first one is enough.
    /// `cpu_nanos` tells how long the thread has worked so far; it is called once per window.
    #[inline]
    pub(crate) fn wanted(&mut self, now: u64, cpu_nanos: impl FnOnce() -> u64) -> u32 {
        let passed = now.saturating_sub(self.began);
        if passed >= WINDOW_NANOS {
            self.next_window(now, passed, cpu_nanos());
        }
        self.wanted
    }

    /// The longest time to wait for the [`Self::wanted`] completions.
    #[inline]
    pub(crate) fn within(&self) -> Duration {
        self.within
    }

    fn next_window(&mut self, now: u64, passed: u64, cpu: u64) {
        let percent = (cpu - self.cpu_at_begin).saturating_mul(100) / passed;
        let enough = if self.wanted > 1 { KEEP_PERCENT } else { BEGIN_PERCENT };
        let is_still_busy = self.wanted > 1 && percent >= BEGIN_PERCENT;
        let batch = self.active / if is_still_busy { 2 } else { 4 };
        self.wanted = if percent >= enough && self.active >= ACTIVE_MIN { batch.min(MOST) } else { 1 };
        self.within = Duration::from_micros(2 * u64::from(self.active)).min(WITHIN_MAX);
        self.window = self.window.wrapping_add(1).max(1);
        self.began = now;
        self.cpu_at_begin = cpu;
        self.active = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Windows of 10 ms, in each of which `connections` send and the core works for `busy_percent`.
    fn decided(coalescer: &mut Coalescer, windows: u64, connections: usize, busy_percent: u64) -> u32 {
        let mut seen = vec![0; connections];
        for _ in 0..windows {
            for mark in &mut seen {
                *mark = coalescer.note(*mark);
                *mark = coalescer.note(*mark);
            }
            let now = coalescer.began + 10_000_000;
            let cpu = coalescer.cpu_at_begin + 100_000 * busy_percent;
            coalescer.wanted(now, || cpu);
        }
        coalescer.wanted
    }

    #[test]
    fn a_core_with_time_to_spare_answers_at_once() {
        assert_eq!(decided(&mut Coalescer::new(), 3, 50, 55), 1);
    }

    #[test]
    fn a_busy_core_waits_for_a_quarter_of_its_active_connections() {
        let mut coalescer = Coalescer::new();
        assert_eq!(decided(&mut coalescer, 1, 20, 80), 5);
        assert_eq!(decided(&mut coalescer, 1, 20, 80), 10, "a quarter has brought no relief");
        assert_eq!(decided(&mut coalescer, 1, 20, 50), 5, "it goes on a little below");
        assert_eq!(decided(&mut coalescer, 1, 20, 40), 1);
        assert_eq!(decided(&mut coalescer, 1, 1000, 90), MOST);
        assert_eq!(decided(&mut coalescer, 1, 7, 90), 1, "few connections are not made to wait for each other");
    }

    #[test]
    fn within_a_window_nothing_is_asked() {
        let mut coalescer = Coalescer::new();
        let began = 5_000_000;
        let first = coalescer.wanted(began, || 0);
        assert_eq!(coalescer.wanted(began + WINDOW_NANOS - 1, || panic!("asked again")), first);
    }
}
