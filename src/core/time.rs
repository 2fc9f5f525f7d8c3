//! A core's time: the wall time by which keys expire, the steady time of periods and timeouts, and the stamps by which commands are measured.

use crate::observe::clock::{Clock, SteadyMs, wall_ms};

/// Greatest age of `now` when newly received commands begin, nanoseconds.
const NOW_NANOS_MAX: u64 = 500_000;

pub(crate) struct CoreTime {
    /// Milliseconds since 1970, as of this turn of the loop; read again within a turn that takes long.
    now: i64,
    /// Read together with `now`.
    steady: SteadyMs,
    clock: Clock,
    /// End of the last measured command, nanoseconds on `clock`.
    last_stamp: u64,
    /// Once `last_stamp` reaches this value, [`CoreTime::begin_commands`] reads the wall clock again.
    now_is_old_at: u64,
}

impl CoreTime {
    pub(super) fn new() -> Self {
        CoreTime { now: wall_ms(), steady: SteadyMs::now(), clock: Clock::new(), last_stamp: 0, now_is_old_at: 0 }
    }

    /// The wall time at the last reading of the clock, milliseconds since 1970.
    #[inline]
    pub(crate) fn now(&self) -> i64 {
        self.now
    }

    /// The steady time of the same moment as [`CoreTime::now`].
    #[inline]
    pub(crate) fn steady(&self) -> SteadyMs {
        self.steady
    }

    /// Reads the wall clock and the steady one.
    #[inline]
    pub(crate) fn refresh(&mut self) {
        self.now = wall_ms();
        self.steady = SteadyMs::now();
    }

    #[cfg(test)]
    pub(crate) fn set_now(&mut self, now: i64) {
        self.now = now;
        self.steady = SteadyMs(now);
    }

    /// Reads the core's steady clock.
    #[inline]
    pub(crate) fn nanos(&self) -> u64 {
        self.clock.nanos()
    }

    /// When the running measurement began, nanoseconds on the steady clock.
    #[inline]
    pub(crate) fn last_stamp(&self) -> u64 {
        self.last_stamp
    }

    /// Begins the next measurement at the present moment, and returns that.
    #[inline]
    pub(crate) fn stamp(&mut self) -> u64 {
        self.last_stamp = self.clock.nanos();
        self.last_stamp
    }

    /// Nanoseconds since `last_stamp`, which becomes the present moment.
    #[inline]
    pub(crate) fn lap(&mut self) -> u64 {
        let stamp = self.clock.nanos();
        stamp - std::mem::replace(&mut self.last_stamp, stamp)
    }

    /// Starts timing newly received commands, and refreshes `now` if it is stale. The commands may have been sent after the
    /// turn began, while a slow command ran: with the turn's timestamp their keys would expire early, and a client's lock would
    /// end before its holder expects.
    #[inline]
    pub(crate) fn begin_commands(&mut self) {
        self.last_stamp = self.clock.nanos();
        if self.last_stamp >= self.now_is_old_at {
            self.refresh();
            self.now_is_old_at = self.last_stamp + NOW_NANOS_MAX;
        }
    }
}
