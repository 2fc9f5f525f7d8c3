//! The figures of the last two minutes, for the charts.

use super::format::share;
use crate::info::Fields;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

const SPAN_MAX: Duration = Duration::from_secs(120);
/// A chart of fewer seconds would be stretched too much.
const SPAN_MIN: Duration = Duration::from_secs(20);
/// More frequent requests add no sample. With `SPAN_MAX`, this bounds the history at 150 samples.
const STEP_MIN: Duration = Duration::from_millis(800);
/// Samples that are further apart have a gap between them: nobody was looking, or the node did not answer.
const STEP_MAX: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct History {
    /// The oldest is first.
    samples: VecDeque<Sample>,
    /// The CPU time of each core at the latest sample.
    cpu_micros: Vec<f64>,
}

pub(crate) struct Sample {
    at: Instant,
    pub commands_per_second: f64,
    pub memory_bytes: f64,
    pub clients: f64,
    pub network_bytes_per_second: f64,
    /// The share of a CPU that each core has used since the previous sample. Empty after a gap.
    pub loads: Vec<f64>,
    /// The share of its time in which each core has not slept, by its own latest measurement. Waits for a CPU are left out.
    busy_shares: Vec<f64>,
}

/// Points of a line without gaps: a position in the span from 0 to 1, and a value.
pub(crate) type Run = Vec<(f64, f64)>;

impl Sample {
    /// Without loads, which take two samples.
    pub(crate) fn of(info: &Fields<'_>, now: Instant) -> Sample {
        let kibibytes = info.amount("instantaneous_input_kbps") + info.amount("instantaneous_output_kbps");
        Sample {
            at: now,
            commands_per_second: info.amount("instantaneous_ops_per_sec"),
            memory_bytes: info.amount("used_memory"),
            clients: info.amount("connected_clients"),
            network_bytes_per_second: 1024.0 * kibibytes,
            loads: Vec::new(),
            busy_shares: info.lists("core").map(|(_, core)| core.amount("busy_percent") / 100.0).collect(),
        }
    }
}

impl History {
    pub(crate) fn record(&mut self, info: &Fields<'_>, now: Instant) {
        let step = self.samples.back().map(|latest| now - latest.at);
        if step.is_some_and(|step| step < STEP_MIN) {
            return;
        }
        let cpu_micros: Vec<_> =
            info.lists("core").map(|(_, core)| core.amount("cpu_sys_usec") + core.amount("cpu_user_usec")).collect();
        let loads = step.filter(|step| *step <= STEP_MAX).map(|step| {
            cpu_micros.iter().zip(&self.cpu_micros).map(|(new, old)| share(new - old, step.as_micros() as f64)).collect()
        });
        self.cpu_micros = cpu_micros;
        self.samples.retain(|sample| now - sample.at < SPAN_MAX);
        self.samples.push_back(Sample { loads: loads.unwrap_or_default(), ..Sample::of(info, now) });
    }

    /// The time from the left edge of a chart to its right edge.
    pub(crate) fn span(&self) -> Duration {
        self.samples.front().zip(self.samples.back()).map_or(SPAN_MIN, |(first, last)| (last.at - first.at).max(SPAN_MIN))
    }

    pub(crate) fn runs(&self, value: impl Fn(&Sample) -> Option<f64>) -> Vec<Run> {
        let Some(latest) = self.samples.back() else { return Vec::new() };
        let points: Vec<_> = self.samples.iter().filter_map(|sample| Some((latest.at - sample.at, value(sample)?))).collect();
        let point = |&(age, value): &(Duration, f64)| (1.0 - age.div_duration_f64(self.span()), value);
        points.chunk_by(|(older, _), (newer, _)| *older - *newer <= STEP_MAX).map(|run| run.iter().map(point).collect()).collect()
    }

    /// A core's mean load in up to `samples` of the latest samples. `None`: it has not been measured since the last gap.
    pub(crate) fn load(&self, core: usize, samples: usize) -> Option<f64> {
        let loads: Vec<f64> =
            self.samples.iter().rev().take(samples).map_while(|sample| sample.loads.get(core).copied()).collect();
        (!loads.is_empty()).then(|| loads.iter().sum::<f64>() / loads.len() as f64)
    }

    /// A core's mean busy share in the latest `samples`. Each covers only a moment, so this is `None` until there are so many
    /// since the last gap.
    pub(crate) fn busy_share(&self, core: usize, samples: usize) -> Option<f64> {
        let latest = self.samples.iter().rev().take(samples).take_while(|sample| !sample.loads.is_empty());
        let shares: Vec<f64> = latest.filter_map(|sample| sample.busy_shares.get(core).copied()).collect();
        (shares.len() == samples).then(|| shares.iter().sum::<f64>() / samples as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A core that uses a quarter of a CPU, seen at these times.
    fn seen_at(millis: impl IntoIterator<Item = u64>) -> History {
        let (mut history, start) = (History::default(), Instant::now());
        for ms in millis {
            history.record(&Fields::of_lines(&format!("core0:cpu_user_usec={}", ms * 250)), start + Duration::from_millis(ms));
        }
        history
    }

    #[test]
    fn frequent_requests_keep_the_history_bounded() {
        let history = seen_at((0..400_000).step_by(100));
        assert_eq!((history.samples.len(), history.load(0, 5)), (150, Some(0.25)));
    }

    #[test]
    fn nothing_is_drawn_or_measured_across_a_gap() {
        let history = seen_at([0, 10_000, 40_000]);
        assert_eq!(history.runs(|_| Some(1.0)), [vec![(0.0, 1.0), (0.25, 1.0)], vec![(1.0, 1.0)]]);
        assert_eq!(history.load(0, 5), None);
    }
}
