//! Decides whether the shards are merged, from measurements alone. It has no clock and touches no shard.
//!
//! The cores measure the time that commands take, and count what splitting adds to it, in either layout. So the policy can estimate the
//! other layout without trying it. Shards are merged while that addition is a large part of the work, unless the first core is full
//! and the others could help.

use crate::core::layout::Workload;

/// Measurements in a row that have to give a reason for a merge or for relieving the first core, and (`CAUSE_ENDED`) for another split.
const LASTING: usize = 3;
const CAUSE_ENDED: usize = 10;
/// Fewer entangled requests and visits in a second are no reason to merge.
const RATE_MIN: f64 = 100.0;
/// What a command takes besides its execution: parsing, the reply, the log.
const COMMAND_SECONDS: f64 = 0.3e-6;
/// What each core of an entangled request adds to it.
const PARTICIPANT_SECONDS: f64 = 1.5e-6;
/// What a batch for another shard takes, however few its commands are.
const VISIT_SECONDS: f64 = 3e-6;
/// What it takes in addition if that shard's core has to wake up, and the sender again for the answer.
const WAKE_SECONDS: f64 = 20e-6;
/// For how long work that holds all shards keeps the cores from other work, relative to its own time.
const EXCLUSIVE_FACTOR: f64 = 1.5;
/// The part of a split core's time that is left beside the exchange of ordinary commands.
const EFFICIENCY: f64 = 0.6;
/// The overhead of split shards, relative to the work, from which they are merged. They stay so down to half of it.
const OVERHEAD_MIN: f64 = 0.5;
/// One core can carry what keeps fewer CPUs busy than this with the overhead, unless the first core is full already.
const CARRIED_CPUS_MAX: f64 = 1.2;
/// A switch moves the keys that clients track one by one, while all clients wait.
const TRACKED_KEYS_MAX: usize = 50_000;
/// The gain that a split has to promise a full first core.
const SPEED_UP_MIN: f64 = 1.2;

/// One measurement of the node.
#[derive(Clone, Copy)]
pub(crate) struct Measurement {
    pub is_merged: bool,
    /// Per second.
    pub workload: Workload,
    /// How many cores can have a CPU at once.
    pub cpus: usize,
    pub is_first_full: bool,
    pub tracked_keys: usize,
}

#[derive(Default)]
pub(crate) struct Policy {
    /// The latest measurements in a row that have given a reason for a switch.
    reasons: usize,
}

impl Policy {
    /// Whether to switch to the other layout. If so, the next measurement must be of that one.
    pub(crate) fn wants_switch(&mut self, now: &Measurement) -> bool {
        let needed = now.lasting_for_switch();
        self.reasons = needed.map_or(0, |_| self.reasons + 1);
        let switches = needed.is_some_and(|needed| self.reasons >= needed);
        if switches {
            self.reasons = 0;
        }
        switches
    }
}

impl Measurement {
    /// For how many measurements the reason for a switch has to last. `None`: there is none.
    fn lasting_for_switch(&self) -> Option<usize> {
        if !self.is_merged {
            let is_carried = (self.workload.cpu < CARRIED_CPUS_MAX && !self.is_first_full) || self.speed_up_of_split() < 1.0;
            (self.has_overhead(1.0) && is_carried && self.tracked_keys <= TRACKED_KEYS_MAX).then_some(LASTING)
        } else if self.is_first_full && (self.speed_up_of_split() >= SPEED_UP_MIN || !self.has_overhead(0.5)) {
            Some(LASTING)
        } else {
            (!self.has_overhead(0.5)).then_some(CAUSE_ENDED)
        }
    }

    /// Whether split shards add much to the work. `part`: of the thresholds.
    fn has_overhead(&self, part: f64) -> bool {
        let Workload { entangled, visits, exclusive, .. } = self.workload;
        entangled + visits >= part * RATE_MIN && self.overhead_seconds() + exclusive >= part * OVERHEAD_MIN * self.work_seconds()
    }

    /// What split shards add to the work, apart from scripts that hold them all.
    fn overhead_seconds(&self) -> f64 {
        let Workload { participants, visits, wakes, .. } = self.workload;
        participants * PARTICIPANT_SECONDS + visits * VISIT_SECONDS + wakes * WAKE_SECONDS
    }

    /// What the commands would take on one core.
    fn work_seconds(&self) -> f64 {
        self.workload.executing + self.workload.commands * COMMAND_SECONDS
    }

    /// How many times as many commands split shards could run.
    fn speed_up_of_split(&self) -> f64 {
        let exclusive = self.workload.exclusive;
        let shared = (self.work_seconds() - exclusive).max(0.0) + self.overhead_seconds();
        self.work_seconds() / (EXCLUSIVE_FACTOR * exclusive + shared / (EFFICIENCY * self.cpus as f64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One request of each kind; all but `LONE_GET` are in long pipelines.
    const GET: Workload = Workload {
        commands: 1.0,
        visits: 0.0,
        wakes: 0.0,
        executing: 0.1e-6,
        entangled: 0.0,
        participants: 0.0,
        exclusive: 0.0,
        cpu: 0.5e-6,
    };
    const LONE_GET: Workload = Workload { visits: 1.0, cpu: 10e-6, ..GET };
    const LMOVE: Workload = Workload { executing: 0.3e-6, entangled: 1.0, participants: 2.0, cpu: 3e-6, ..GET };
    const JOB: Workload = Workload { commands: 5.0, executing: 6e-6, exclusive: 6e-6, participants: 0.0, cpu: 12e-6, ..LMOVE };
    const LONG_STORE: Workload = Workload { executing: 200e-6, cpu: 210e-6, ..LMOVE };

    /// Requests with their rates, for so many tenths of a second.
    type Phase<'a> = (&'a [(Workload, f64)], usize);

    /// The tenths of a second at which the layout changes.
    fn switches(cpus: usize, phases: &[Phase<'_>]) -> Vec<usize> {
        let mut policy = Policy::default();
        let mut switches = Vec::new();
        for (tenth, mix) in (1..).zip(phases.iter().flat_map(|(mix, tenths)| vec![*mix; *tenths])) {
            let add = |sum: Workload, (one, rate): &(Workload, f64)| sum.combined(one, |sum, one| sum + one * rate);
            let mut now = Measurement {
                is_merged: switches.len() % 2 == 1,
                workload: mix.iter().fold(Workload::default(), add),
                cpus,
                is_first_full: false,
                tracked_keys: 0,
            };
            now.is_first_full = now.work_seconds() >= 0.85;
            switches.extend(policy.wants_switch(&now).then_some(tenth));
        }
        switches
    }

    #[test]
    fn independent_rare_or_heavy_work_is_never_merged() {
        for mix in [(GET, 1e3), (GET, 1e7), (LMOVE, 50.0), (LONG_STORE, 1e3)] {
            assert_eq!(switches(8, &[(&[mix], 600)]), [0; 0]);
        }
    }

    #[test]
    fn light_traffic_is_merged_until_a_load_fills_the_first_core() {
        assert_eq!(switches(8, &[(&[(LONE_GET, 50.0)], 600)]), [0; 0]);
        let script = Workload { executing: 20e-6, wakes: 1.0, cpu: 60e-6, ..LONE_GET };
        for request in [LONE_GET, script] {
            assert_eq!(switches(8, &[(&[(request, 1e4)], 600)]), [3]);
        }
        for cpus in [2, 8] {
            assert_eq!(switches(cpus, &[(&[(LONE_GET, 1e4)], 20), (&[(LONE_GET, 1e4), (GET, 2.3e6)], 600)]), [3, 23]);
        }
    }

    #[test]
    fn light_traffic_leaves_long_commands_their_cores() {
        let query = Workload { executing: 5e-3, cpu: 5e-3, ..LONE_GET };
        assert_eq!(switches(8, &[(&[(LONE_GET, 1e3), (query, 10.0)], 600)]), [0; 0]);
    }

    #[test]
    fn many_tracked_keys_prevent_a_merge() {
        let workload = LONE_GET.combined(&LONE_GET, |one, _| one * 1e4);
        let now = |tracked_keys| Measurement { is_merged: false, workload, cpus: 8, is_first_full: false, tracked_keys };
        assert_eq!([TRACKED_KEYS_MAX, TRACKED_KEYS_MAX + 1].map(|keys| now(keys).lasting_for_switch()), [Some(LASTING), None]);
    }

    #[test]
    fn a_job_queue_beside_a_cache_leaves_it_its_cores() {
        for rate in [1e4, 1e6] {
            assert_eq!(switches(8, &[(&[(GET, rate), (JOB, rate / 20.0)], 600)]), [0; 0]);
        }
    }

    #[test]
    fn the_shards_are_split_a_second_after_the_cause_has_ended() {
        for later in [&[(GET, 300.0)][..], &[]] {
            assert_eq!(switches(8, &[(&[(LMOVE, 300.0)], 20), (later, 600)]), [3, 30]);
        }
    }

    #[test]
    fn a_full_first_core_is_relieved_if_other_cpus_can_help() {
        let growing: [Phase<'_>; 2] = [(&[(LMOVE, 1e4)], 20), (&[(LMOVE, 1.5e6)], 600)];
        assert_eq!(switches(16, &growing), [3, 23]);
        assert_eq!(switches(2, &growing), [3]);
        assert_eq!(switches(16, &[(&[(JOB, 1.3e5)], 600)]), [3]);
    }

    #[test]
    fn a_core_gets_no_more_than_it_can_carry() {
        assert_eq!(switches(16, &[(&[(LMOVE, 1e6)], 600)]), [0; 0]);
    }
}
