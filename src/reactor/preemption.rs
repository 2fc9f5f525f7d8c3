//! Decides whether a waking core may preempt the process that runs on its CPU.
//!
//! A client on the same machine often shares a CPU with a core. Each request that it sends wakes the core, which takes the CPU
//! away for that one request. Under `SCHED_BATCH` (sched(7)) the client first sends all that it has, and the core serves these
//! requests in one turn. On an idle CPU the policy makes no difference.
//!
//! Beside a process that never sleeps, such a core would wait for the end of that process's time slice. So a core defers only
//! while local clients keep it busy, and a long sleep suspends this, for twice as long each time.

/// Active local connections, and CPU use in percent, from which a core defers to other processes.
const CONNECTIONS_MIN: u32 = 8;
const PERCENT_MIN: u64 = 25;
/// A busy core that has slept this long may have waited for its CPU.
const STALL_NANOS: u64 = 1_000_000;
/// The shortest and the longest suspension after a stall.
const PAUSE_NANOS_MIN: u64 = 10_000_000;
const PAUSE_NANOS_MAX: u64 = 10_000_000_000;
/// Deferring for this long without a stall resets the suspension to the shortest.
const CALM_NANOS: u64 = 50_000_000;

/// Times are nanoseconds of a steady clock.
#[derive(Default)]
pub struct Preemption {
    defers: bool,
    /// Time spent deferring since the last stall.
    calm: u64,
    /// Length and end of the last suspension.
    pause: u64,
    paused_until: u64,
}

impl Preemption {
    /// Whether the core should let a running process go on when it wakes.
    #[inline]
    pub fn defers(&self) -> bool {
        self.defers
    }

    /// Takes the load of the last `passed` nanoseconds: the local connections that have sent something, and the core's CPU use.
    pub fn measured(&mut self, now: u64, passed: u64, local_connections: u32, percent: u64) {
        if self.defers {
            self.calm += passed;
        }
        self.defers = local_connections >= CONNECTIONS_MIN && percent >= PERCENT_MIN && now >= self.paused_until;
    }

    /// Takes the length of a sleep that has just ended.
    #[inline]
    pub fn slept(&mut self, now: u64, nanos: u64) {
        if self.defers && nanos >= STALL_NANOS {
            let pause = if self.calm < CALM_NANOS { self.pause * 2 } else { 0 }.clamp(PAUSE_NANOS_MIN, PAUSE_NANOS_MAX);
            *self = Preemption { defers: false, calm: 0, pause, paused_until: now + pause };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ops::Range;

    const MS: u64 = 1_000_000;

    /// Returns in how many of these milliseconds a busy core defers, if each sleep then takes `sleep` nanoseconds.
    fn deferring(preemption: &mut Preemption, milliseconds: Range<u64>, sleep: u64) -> usize {
        let defers = |ms: &u64| {
            preemption.measured(ms * MS, MS, 25, 40);
            let defers = preemption.defers();
            preemption.slept(ms * MS, sleep);
            defers
        };
        milliseconds.filter(defers).count()
    }

    #[test]
    fn only_a_core_that_is_busy_with_local_clients_defers() {
        let mut preemption = Preemption::default();
        for (connections, percent, want) in [(25, 40, true), (7, 90, false), (8, 25, true), (50, 24, false)] {
            preemption.measured(0, MS, connections, percent);
            assert_eq!(preemption.defers(), want, "{connections} connections, {percent} %");
        }
    }

    #[test]
    fn stalls_become_rare_beside_a_process_that_never_sleeps() {
        let mut preemption = Preemption::default();
        assert_eq!(deferring(&mut preemption, 0..10_000, 3 * MS), 10);
        assert_eq!(deferring(&mut preemption, 10_000..70_000, 3 * MS), 6);
        assert!(deferring(&mut preemption, 70_000..80_000, MS / 10) > 9000, "the process has ended");
        preemption.slept(80_000 * MS, 3 * MS);
        assert_eq!(deferring(&mut preemption, 80_000..80_100, MS / 10), 90, "a single stall counts for little");
    }
}
