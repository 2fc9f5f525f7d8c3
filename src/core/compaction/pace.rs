//! Holds background work to a share of a core's time.

use crate::core::time::CoreTime;
use std::time::Duration;

/// Shorter sleeps cost more than they yield.
pub(crate) const REST_MIN: Duration = Duration::from_micros(100);

#[derive(Default)]
pub(crate) struct Pace {
    /// When the next slice may begin, on the core's clock.
    due_nanos: u64,
    percent: u32,
}

impl Pace {
    /// A greater share ends the present rest.
    pub(crate) fn set_share(&mut self, percent: u32) {
        if percent > std::mem::replace(&mut self.percent, percent) {
            self.due_nanos = 0;
        }
    }

    pub(crate) fn is_due(&self, now_nanos: u64) -> bool {
        now_nanos >= self.due_nanos
    }

    pub(crate) fn rest(&self, now_nanos: u64) -> Duration {
        Duration::from_nanos(self.due_nanos.saturating_sub(now_nanos)).max(REST_MIN)
    }

    /// Records a slice of `nanos` that has just ended. A late slice shortens the next rest, as a busy core's turns come when they may.
    pub(crate) fn charge(&mut self, now_nanos: u64, nanos: u64) {
        let period = nanos * 100 / u64::from(self.percent.max(1));
        self.due_nanos = (self.due_nanos + period).max(now_nanos);
    }
}

/// Repeats a step for about `micros`, at least once. Returns whether it has more to do, and the nanoseconds taken.
pub(crate) fn run_slice(time: &CoreTime, micros: u32, mut step: impl FnMut() -> bool) -> (bool, u64) {
    let began = time.nanos();
    let limit = u64::from(micros) * 1000;
    loop {
        let has_more = step();
        let nanos = time.nanos() - began;
        if !has_more || nanos >= limit {
            return (has_more, nanos);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slices_take_their_share_whatever_the_length_of_a_turn() {
        for (percent, turn) in [(1, 7), (25, 7), (25, 1100), (75, 100)] {
            let mut pace = Pace::default();
            let mut now = 50_000_000;
            let mut worked = 0;
            pace.set_share(percent);
            while now < 60_000_000 {
                if pace.is_due(now) {
                    now += 500;
                    worked += 500;
                    pace.charge(now, 500);
                }
                now += turn;
            }
            assert_eq!((worked + 50_000) / 100_000, percent);
        }
    }
}
