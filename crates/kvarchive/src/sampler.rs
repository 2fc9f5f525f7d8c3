//! Gives times to the stream of Redis or Valkey, which keep none: the archiver asks for the offset often, and reads its own clock.
//!
//! A moment gets the last offset that was seen before it. So it has no later write, and may lack those since that sample.

use crate::object::Mark;
use crate::source::Period;
use std::time::Duration;

pub(crate) const SAMPLE_PERIOD: Duration = Duration::from_millis(100);
/// If two samples are further apart, the archiver has stalled or its clock was stepped. The moments between them are unknown.
const DISTANCE_MS_MAX: u64 = 1500;

#[derive(Default)]
pub(crate) struct Sampler {
    /// The time of the last sample in Unix milliseconds, and its offset.
    last: Option<(i64, u64)>,
    /// The position when that sample's second began, if it is known.
    floor: Option<u64>,
}

impl Sampler {
    /// `now_ms`: when the reply with this offset arrived. Returns the moments that have become known.
    pub(crate) fn add(&mut self, now_ms: i64, offset: u64) -> Option<Period> {
        let Some((before_ms, end)) = self.last.filter(|(before_ms, _)| before_ms.abs_diff(now_ms) <= DISTANCE_MS_MAX) else {
            *self = Sampler { last: Some((now_ms, offset)), floor: None };
            return None;
        };
        let now_ms = now_ms.max(before_ms);
        self.last = Some((now_ms, offset));
        let second = before_ms / 1000;
        let last = now_ms / 1000;
        (last > second).then(|| match self.floor.replace(end) {
            Some(floor) => {
                Period { first: second, last, floor, marks: Vec::from_iter((end > floor).then_some(Mark { second, end })) }
            }
            None => Period { first: second + 1, last, floor: end, marks: Vec::new() },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_has_no_later_write_and_a_stall_has_no_moments() {
        let mut sampler = Sampler::default();
        let samples = [
            (10_800, 1),
            (10_900, 2),
            (11_000, 3),
            (11_900, 4),
            (12_100, 9),
            (15_900, 10),
            (16_000, 11),
            (9_900, 12),
            (10_000, 13),
        ];
        let periods = samples.into_iter().filter_map(|(now_ms, offset)| sampler.add(now_ms, offset));
        let shapes = Vec::from_iter(periods.map(|period| (period.first..=period.last, period.floor..=period.end())));
        assert_eq!(shapes, [(11..=11, 2..=2), (11..=12, 2..=4), (16..=16, 10..=10), (10..=10, 12..=12)]);
    }
}
