//! Which part of the stream was written in which second, for an archiver. The stream has no times, and an archiver that catches up
//! cannot take them from its own clock.
//!
//! A replica notes when its primary's commands arrive, so the timeline goes on after a promotion. A replica's time for a write
//! can only be too late, so a restore to a point in time then has fewer writes, never more.
//!
//! A step of the clock begins the timeline anew. So the seconds that it skips have no position, and later writes get the new time.

use super::Primary;
use crate::history::Offset;
use std::collections::VecDeque;

/// Seconds with writes that are remembered: four and a half hours of a busy node, in 256 KiB.
const MARKS_MAX: usize = 16384;

/// A smaller step of the clock only moves some writes to a later second.
const STEP_MS_MIN: u64 = 2000;

/// The writes of `second`, in Unix time, end at `end`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Mark {
    pub second: i64,
    pub end: Offset,
}

/// The stream's position at each moment from `first` to `last`: the end of the last mark before that moment, or else `floor`.
#[derive(PartialEq, Eq, Debug)]
pub struct Period {
    pub first: i64,
    pub last: i64,
    pub floor: Offset,
    pub marks: Vec<Mark>,
}

pub(super) struct Timeline {
    /// The start of the timeline: the seconds of the writes up to this mark are not known.
    oldest: Mark,
    marks: VecDeque<Mark>,
    /// The latest second seen. It stays if the clock goes back, so that a period that was reported does not change.
    second: i64,
    /// The value of [`Primary::wall_offset_ms`] when the timeline began.
    wall_offset_ms: i64,
}

impl Timeline {
    fn new(now: i64, end: Offset) -> Timeline {
        Timeline { oldest: Mark { second: now / 1000, end }, marks: VecDeque::new(), second: now / 1000, wall_offset_ms: 0 }
    }

    pub(super) fn note(&mut self, now: i64, end: Offset) {
        self.second = self.second.max(now / 1000);
        match self.marks.back_mut() {
            Some(last) if last.second == self.second => last.end = end,
            _ => self.marks.push_back(Mark { second: self.second, end }),
        }
        if self.marks.len() > MARKS_MAX
            && let Some(oldest) = self.marks.pop_front()
        {
            self.oldest = oldest;
        }
    }

    /// See [`Primary::period`]. `now` is in milliseconds since 1970.
    fn period(&mut self, now: i64, first: i64, limit: Offset) -> Option<Period> {
        self.second = self.second.max(now / 1000);
        let first = first.max(self.oldest.second + 1);
        let earlier = self.marks.partition_point(|mark| mark.second < first);
        let floor = earlier.checked_sub(1).map_or(self.oldest, |index| self.marks[index]).end;
        let last = self.marks.range(earlier..).find(|mark| mark.end > limit).map_or(self.second, |mark| mark.second);
        let marks = self.marks.range(earlier..).take_while(|mark| mark.second < last).copied().collect();
        (first <= last && floor <= limit).then_some(Period { first, last, floor, marks })
    }
}

impl Primary {
    /// The moments from `first` on whose writes all lie before `limit`. `None`: there is no such moment yet.
    pub fn period(&mut self, now: i64, first: i64, limit: Offset) -> Option<Period> {
        let wall_ms = now + self.wall_offset_ms;
        self.timeline(now)?.period(wall_ms, first, limit)
    }

    /// The current second in Unix time, or the latest second that the timeline has seen if the clock has gone back.
    pub fn second(&mut self, now: i64) -> i64 {
        self.timeline(now).map_or(0, |timeline| timeline.second).max((now + self.wall_offset_ms) / 1000)
    }

    /// Returns the timeline, and begins a new one if there is none or the clock has stepped. `None`: there is no backlog.
    pub(super) fn timeline(&mut self, now: i64) -> Option<&mut Timeline> {
        let end = self.backlog.as_ref()?.end();
        let wall_offset_ms = self.wall_offset_ms;
        self.timeline.take_if(|timeline| timeline.wall_offset_ms.abs_diff(wall_offset_ms) >= STEP_MS_MIN);
        Some(self.timeline.get_or_insert_with(|| Timeline { wall_offset_ms, ..Timeline::new(now + wall_offset_ms, end) }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(second: i64, end: u64) -> Mark {
        Mark { second, end: Offset(end) }
    }

    #[test]
    fn a_period_has_only_seconds_that_are_over_and_committed() {
        let mut timeline = Timeline::new(10_500, Offset(1));
        assert_eq!(timeline.period(10_900, 0, Offset(99)), None);
        for (now, end) in [(10_950, 2), (11_000, 3), (11_999, 4), (14_000, 5), (9_000, 6), (15_000, 7)] {
            timeline.note(now, Offset(end));
        }
        let period =
            |first, last, floor, marks: &[Mark]| Some(Period { first, last, floor: Offset(floor), marks: marks.to_vec() });
        assert_eq!(timeline.period(15_100, 0, Offset(99)), period(11, 15, 2, &[mark(11, 4), mark(14, 6)]));
        assert_eq!(timeline.period(15_100, 12, Offset(5)), period(12, 14, 4, &[]));
        assert_eq!(timeline.period(15_100, 15, Offset(5)), None);
    }

    #[test]
    fn the_oldest_seconds_are_forgotten() {
        let mut timeline = Timeline::new(0, Offset(0));
        for second in 1..=MARKS_MAX as u64 + 2 {
            timeline.note(second as i64 * 1000, Offset(second));
        }
        let period = timeline.period(0, 0, Offset(u64::MAX)).unwrap();
        assert_eq!((period.first, period.floor, period.marks[0]), (3, Offset(2), mark(3, 3)));
    }
}
