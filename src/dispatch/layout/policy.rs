//! Decides whether the shards are merged, from measurements alone. It has no clock and touches no shard.
//!
//! Lasting entanglement merges them, and they stay so while the first core has time. A busy node tries the other layout, keeps the
//! one that has run more commands, and tries again ever more seldom, or when its clients' commands change. So does a node whose
//! cores keep waiting for each other, as they do when other programs take their CPUs.

use crate::core::layout::Workload;

/// Measurements after a switch that do not count, as connections are still moving.
const SETTLING: usize = 2;
/// Measurements in a row that have to give a reason for a switch.
const LASTING: usize = 3;
/// Work is entangled from so many such requests in a second, and this share of all commands. One costs as much as dozens of those.
const ENTANGLED_RATE_MIN: f64 = 100.0;
const ENTANGLED_SHARE_MIN: f64 = 0.01;
/// Cores are stalled from so many commands in a second, if they wait for each other this long for a second of CPU time.
const STALLED_RATE_MIN: f64 = 10_000.0;
const STALLED_SECONDS_MIN: f64 = 0.3;
/// Commands that keep more cores busy cannot be faster on one. Entanglement may have doubled their times.
const EXECUTING_MAX: f64 = 2.5;
/// The load from which the first core may be the limit of a merged node, percent.
const BUSY_PERCENT: u64 = 75;
/// The rate, relative to that of merged shards, above which split ones win. With entangled work they take more CPU time. With other
/// work they win a tie, as they have room for more.
const ENTANGLED_LEAD_MIN: f64 = 1.05;
const STALLED_LEAD_MIN: f64 = 0.9;
/// A first win of merged shards by less is checked again: the split ones may have been measured while connections were spreading.
const CLEAR_LEAD_MIN: f64 = 1.25;
/// How long the result of a comparison holds.
const HOLD_MS_MIN: i64 = 30_000;
const HOLD_MS_MAX: i64 = 3_600_000;
/// It ends sooner if this share of the commands are others.
const CHANGED_SHARE: f64 = 0.3;

/// One measurement of the node.
#[derive(Clone, Copy)]
pub(crate) struct Measurement {
    pub now_ms: i64,
    pub is_merged: bool,
    pub workload: Workload,
    pub are_clients_spread: bool,
    pub first_load_percent: u64,
    /// The sets of segments in the append-only directory. Each switch adds one.
    pub segment_sets: usize,
}

#[derive(Default)]
pub(crate) struct Policy {
    settling: usize,
    /// Commands per second in the latest measurements that have given a reason for a switch.
    rates: Vec<f64>,
    /// How the other layout has done, while this one is on trial.
    rival: Option<Performance>,
    verdict: Option<Verdict>,
    /// No trial begins before.
    pause_until_ms: i64,
}

/// What may keep a layout from running more commands.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Bottleneck {
    Entanglement,
    Stalls,
    FirstCore,
}

#[derive(Clone, Copy)]
struct Performance {
    /// Commands per second.
    rate: f64,
    bottleneck: Bottleneck,
}

/// The last comparison.
struct Verdict {
    workload: Workload,
    at_ms: i64,
    hold_ms: i64,
}

impl Policy {
    /// Whether to switch to the other layout. If so, the next measurement must be of that one.
    pub(crate) fn wants_switch(&mut self, now: &Measurement) -> bool {
        if self.settling > 0 {
            self.settling -= 1;
            return false;
        }
        // Shards that were merged for stalls have to prove faster, even if the first core has time.
        let needs_verdict = self.rival.is_some_and(|rival| rival.bottleneck == Bottleneck::Stalls);
        let Some(bottleneck) = now.bottleneck().or(needs_verdict.then_some(Bottleneck::FirstCore)) else {
            self.rates.clear();
            self.rival = None;
            return false;
        };
        self.rates.push(now.workload.all_commands());
        if self.rates.len() < LASTING {
            return false;
        }
        // Other processes only ever lower a rate.
        let own = Performance { rate: self.rates.drain(..).fold(0.0, f64::max), bottleneck };
        let switches = match self.rival.take() {
            Some(rival) => self.loses_trial(now, own, rival),
            None => self.begins_trial(now, own),
        };
        self.settling = if switches { SETTLING } else { 0 };
        switches
    }

    fn begins_trial(&mut self, now: &Measurement, own: Performance) -> bool {
        let is_decided = self.verdict_on(now).is_some_and(|verdict| now.now_ms < verdict.at_ms + verdict.hold_ms);
        if is_decided || now.now_ms < self.pause_until_ms {
            return false;
        }
        if now.is_merged {
            self.pause(now);
        }
        self.rival = Some(own);
        true
    }

    fn loses_trial(&mut self, now: &Measurement, own: Performance, rival: Performance) -> bool {
        let loses = if now.is_merged { rival.beats_merged(own) } else { !own.beats_merged(rival) };
        let hold_ms = match self.verdict_on(now) {
            Some(verdict) => (2 * verdict.hold_ms).clamp(HOLD_MS_MIN, HOLD_MS_MAX),
            None if now.is_merged && !loses && own.rate < rival.rate * CLEAR_LEAD_MIN => 0,
            None => HOLD_MS_MIN,
        };
        self.verdict = Some(Verdict { workload: now.workload, at_ms: now.now_ms, hold_ms });
        self.pause(now);
        loses
    }

    /// The pause grows with the files, so that a node that never rewrites them does not pile them up.
    fn pause(&mut self, now: &Measurement) {
        self.pause_until_ms = now.now_ms + 1000 + 250 * (now.segment_sets as i64).pow(2);
    }

    /// The last verdict, unless the commands have changed since.
    fn verdict_on(&self, now: &Measurement) -> Option<&Verdict> {
        let shares = |workload: &Workload| workload.commands.map(|rate| rate / workload.all_commands().max(1.0));
        self.verdict.as_ref().filter(|verdict| {
            let differences =
                shares(&verdict.workload).into_iter().zip(shares(&now.workload)).map(|(old, new)| (old - new).abs());
            differences.sum::<f64>() / 2.0 < CHANGED_SHARE
        })
    }
}

impl Performance {
    fn beats_merged(self, merged: Performance) -> bool {
        let lead_min = if self.bottleneck == Bottleneck::Stalls { STALLED_LEAD_MIN } else { ENTANGLED_LEAD_MIN };
        self.rate > merged.rate * lead_min
    }
}

impl Measurement {
    /// The reason, if any, why the other layout may be better.
    fn bottleneck(&self) -> Option<Bottleneck> {
        let work = &self.workload;
        if self.is_merged {
            (self.first_load_percent >= BUSY_PERCENT).then_some(Bottleneck::FirstCore)
        } else if work.executing.min(work.cpu) >= EXECUTING_MAX {
            None
        } else if work.entangled >= ENTANGLED_RATE_MIN.max(work.all_commands() * ENTANGLED_SHARE_MIN) {
            Some(Bottleneck::Entanglement)
        } else {
            let is_busy = self.are_clients_spread && work.all_commands() >= STALLED_RATE_MIN;
            (is_busy && work.stalled >= work.cpu * STALLED_SECONDS_MIN).then_some(Bottleneck::Stalls)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, Copy)]
    struct Traffic {
        command: usize,
        split_rate: f64,
        merged_rate: f64,
        entangled_share: f64,
        executing: f64,
        cpus: f64,
        stalled: f64,
        is_spread: bool,
        load: u64,
    }

    const QUEUES: Traffic = Traffic {
        command: 0,
        split_rate: 1e5,
        merged_rate: 5e5,
        entangled_share: 0.5,
        executing: 0.5,
        cpus: 8.0,
        stalled: 0.5,
        is_spread: true,
        load: 100,
    };
    const CACHE: Traffic = Traffic { command: 1, split_rate: 4e6, merged_rate: 1e6, entangled_share: 0.0, ..QUEUES };
    const CACHE_ON_SHARED_CPUS: Traffic = Traffic { split_rate: 5e5, cpus: 0.8, ..CACHE };

    /// The number of switches, and the percentage of the time for which the shards are merged.
    fn run(phases: &[(Traffic, usize)]) -> (usize, usize) {
        let mut policy = Policy::default();
        let mut switches = 0;
        let mut merged = Vec::new();
        for traffic in phases.iter().flat_map(|(traffic, seconds)| vec![*traffic; 10 * seconds]) {
            let is_merged = switches % 2 == 1;
            let mut workload =
                Workload { executing: traffic.executing, cpu: traffic.cpus, stalled: traffic.stalled, ..Workload::default() };
            workload.commands[traffic.command] = if is_merged { traffic.merged_rate } else { traffic.split_rate };
            workload.entangled = if is_merged { 0.0 } else { traffic.split_rate * traffic.entangled_share };
            let now_ms = 100 * merged.len() as i64;
            switches += usize::from(policy.wants_switch(&Measurement {
                now_ms,
                is_merged,
                workload,
                are_clients_spread: traffic.is_spread,
                first_load_percent: traffic.load,
                segment_sets: switches,
            }));
            merged.push(usize::from(is_merged));
        }
        (switches, 100 * merged.iter().sum::<usize>() / merged.len())
    }

    #[test]
    fn the_faster_layout_is_kept_and_the_other_is_tried_seldom() {
        assert_eq!(run(&[(QUEUES, 3600)]), (13, 99));
        assert_eq!(run(&[(Traffic { split_rate: 1e6, ..QUEUES }, 3600)]), (14, 0));
    }

    #[test]
    fn a_narrow_first_win_of_merged_shards_is_checked_once() {
        let tie = Traffic { split_rate: 5e5, ..QUEUES };
        assert_eq!(run(&[(tie, 1), (Traffic { split_rate: 8e5, ..QUEUES }, 20)]).0, 2);
        assert_eq!(run(&[(tie, 21)]).0, 3);
        assert_eq!(run(&[(QUEUES, 21)]).0, 1);
    }

    #[test]
    fn a_first_core_with_time_keeps_the_shards() {
        assert_eq!(run(&[(Traffic { load: 30, ..QUEUES }, 3600)]), (1, 99));
    }

    #[test]
    fn independent_rare_or_heavy_work_is_never_merged() {
        for traffic in [CACHE, Traffic { split_rate: 50.0, ..QUEUES }, Traffic { executing: 3.0, ..QUEUES }] {
            assert_eq!(run(&[(traffic, 600)]), (0, 0));
        }
    }

    #[test]
    fn waiting_for_a_cpu_does_not_make_work_heavy() {
        assert_eq!(run(&[(Traffic { executing: 6.0, cpus: 2.0, ..QUEUES }, 3600)]), (13, 99));
    }

    #[test]
    fn stalled_cores_stay_merged_only_while_that_is_faster() {
        assert_eq!(run(&[(CACHE_ON_SHARED_CPUS, 3600)]), (13, 99));
        assert_eq!(run(&[(CACHE_ON_SHARED_CPUS, 10), (CACHE, 3600)]), (2, 0));
        for load in [30, 100] {
            assert_eq!(run(&[(Traffic { merged_rate: 5e5, load, ..CACHE_ON_SHARED_CPUS }, 3600)]), (14, 0));
        }
    }

    #[test]
    fn stalls_under_light_load_begin_no_trial() {
        assert_eq!(run(&[(Traffic { is_spread: false, ..CACHE_ON_SHARED_CPUS }, 600)]), (0, 0));
        assert_eq!(run(&[(Traffic { split_rate: 5e3, ..CACHE_ON_SHARED_CPUS }, 600)]), (0, 0));
    }

    #[test]
    fn other_commands_end_a_verdict_but_cannot_pile_up_files() {
        assert_eq!(run(&[(QUEUES, 10), (CACHE, 1)]).0, 2);
        assert!(run(&[(QUEUES, 2), (CACHE, 2)].repeat(900)).0 < 50);
    }
}
