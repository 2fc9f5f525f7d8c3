//! Samples a core's commands for their durations and keys, and notes every slow one.
//!
//! A command pays for a countdown. The gap between samples is random, so that it follows no pattern of a pipeline, and grows with the
//! commands of the present second: a quiet core samples all, and one with a million about 700. A sample stands for its gap.

use super::timeline::{Activity, CallKind, Counts, SlowCall, SlowCalls, Timeline};
use super::top_keys::TopKeys;
use super::top_users::TopUsers;
use crate::core::counters::{BUCKETS, bucket};
use crate::core::registry::{Plan, Registered};
use crate::core::slot_use::SlotUse;
use crate::observe::clock::{SteadyMs, wall_ms};
use kvheap::Account;
use kvshard::command::KeyUse;
use kvshard::keyspace::census::ShortName;
use kvshard::random::Random;
use kvshard::{Args, Flags, Group};

/// From this duration on a command is slow, whatever the slow log's threshold is.
pub(crate) const SLOW_NANOS: u64 = 10_000_000;
const PERIOD_MS: i64 = 1000;
/// The greatest gap is this part of the period's commands.
const GAP_DIVISOR: u64 = 32;
/// The hot keys are those of one to two such spans.
const KEYS_SPAN_MS: u64 = 5000;
const TRIVIAL_BYTES_MAX: u64 = 1024;
/// The scratch space for a command's keys is kept up to this size.
const KEY_USES_KEPT: usize = 64;

pub(crate) struct Sampler {
    /// Commands until the next sample, which stands for `gap` of them.
    countdown: i64,
    gap: u64,
    random: Random,
    /// The present period: its beginning, the commands that its samples stand for, and the findings of those samples.
    began_ms: SteadyMs,
    sampled_commands: u64,
    histogram: Box<[u32; BUCKETS]>,
    activity: Activity,
    /// The totals at its beginning, and the time of the slow commands in the period before.
    totals: Counts,
    earlier_slow_nanos: u64,
    /// The present span's keys, and the last one's.
    keys: [TopKeys; 2],
    key_uses: Vec<KeyUse>,
}

impl Sampler {
    pub(crate) fn new(now: SteadyMs) -> Sampler {
        Sampler {
            countdown: 1,
            gap: 1,
            random: Random::new(0),
            began_ms: now,
            sampled_commands: 0,
            histogram: Box::new([0; BUCKETS]),
            activity: Activity::default(),
            totals: Counts::default(),
            earlier_slow_nanos: 0,
            keys: [TopKeys::new(now), TopKeys::new(now)],
            key_uses: Vec::with_capacity(KEY_USES_KEPT),
        }
    }

    /// Counts a command. True: the caller should pass the command to [`Sampler::inspect`].
    #[inline]
    pub(crate) fn count_down(&mut self) -> bool {
        self.countdown -= 1;
        self.countdown <= 0
    }

    /// Looks at a command that may be due as a sample, or slow.
    pub(crate) fn inspect(&mut self, command: &'static Registered, args: Args<'_>, used: &SlotUse) {
        let is_due = self.countdown <= 0;
        if (!is_due && used.nanos < SLOW_NANOS) || is_report(command) {
            return;
        }
        let _account = Account::Other.enter();
        self.activity.longest_nanos = self.activity.longest_nanos.max(used.nanos);
        if used.nanos >= SLOW_NANOS {
            self.note_slow(command, args, used);
        }
        if is_due {
            self.sample(command, args, used.nanos);
        }
        self.key_uses.clear();
        self.key_uses.shrink_to(KEY_USES_KEPT);
    }

    /// So many requests have held keys of several cores.
    #[inline]
    pub(crate) fn note_spanning(&mut self, command: &'static Registered, requests: u64) {
        self.activity.spanning += requests;
        self.activity.last_spanning = Some(command.spec.name);
    }

    /// Takes the users' activity in the period that is about to end.
    pub(crate) fn note_users(&mut self, users: TopUsers) {
        self.activity.users = users;
    }

    pub(crate) fn is_period_over(&self, now: SteadyMs) -> bool {
        now - self.began_ms >= PERIOD_MS
    }

    /// Adds the period to the timeline, and begins the next. `totals` count from the start or the last CONFIG RESETSTAT.
    pub(crate) fn end_period(&mut self, now: SteadyMs, totals: Counts, disk_wait_ms: u64, timeline: &mut Timeline) {
        let mut activity = std::mem::take(&mut self.activity);
        let earlier = std::mem::replace(&mut self.totals, totals);
        activity.counts = totals.combined(earlier, |total, earlier| total.checked_sub(earlier).unwrap_or(total));
        // During a slow command the core does not see that the disk is done.
        let slow_nanos = activity.slow_nanos();
        let blind_ms = (slow_nanos + std::mem::replace(&mut self.earlier_slow_nanos, slow_nanos)) / 1_000_000;
        activity.disk_wait_ms = disk_wait_ms.saturating_sub(blind_ms);
        activity.counts.sync_ms = activity.counts.sync_ms.saturating_sub(blind_ms);
        timeline.add(now.to_wall_ms(), &activity, &self.histogram);
        self.histogram.fill(0);
        self.began_ms = now;
        self.sampled_commands = 0;
        self.draw_gap();
        if self.keys[0].age_ms(now) >= KEYS_SPAN_MS {
            self.keys.swap(0, 1);
            self.keys[0].restart(now);
        }
    }

    pub(crate) fn top_keys(&self) -> [TopKeys; 2] {
        self.keys.clone()
    }

    pub(crate) fn forget_keys(&mut self, now: SteadyMs) {
        self.keys.iter_mut().for_each(|keys| keys.restart(now));
    }

    fn sample(&mut self, command: &'static Registered, args: Args<'_>, nanos: u64) {
        let count = &mut self.histogram[bucket(nanos)];
        *count = count.saturating_add(self.gap as u32);
        // A script's keys count with its commands.
        let keys = if command.is_script() { 0 } else { command.keys_in(args, &mut self.key_uses).count() as u64 };
        if keys > 0 {
            let chosen = &self.key_uses[self.random.below(keys) as usize];
            self.keys[0].add(args.at(chosen.index), command.spec.name, self.gap * keys);
        }
        self.sampled_commands += self.gap;
        self.draw_gap();
    }

    fn draw_gap(&mut self) {
        self.gap = 1 + self.random.below(1 + self.sampled_commands / GAP_DIVISOR);
        self.countdown = self.gap as i64;
    }

    fn note_slow(&mut self, command: &'static Registered, args: Args<'_>, used: &SlotUse) {
        let kind = if command.is_script() {
            CallKind::Script
        } else if command.flags().has(Flags::FAST) && used.bytes_in + used.bytes_out <= TRIVIAL_BYTES_MAX {
            CallKind::Trivial
        } else {
            CallKind::Other
        };
        let subject = if command.is_script() { args.get(1) } else { command.keys_in(args, &mut self.key_uses).next() };
        let subject = subject.map(ShortName::of);
        let call = SlowCall { command: command.spec.name, kind, subject, nanos: used.nanos, at_ms: wall_ms() };
        self.activity.add_slow(&SlowCalls { count: 1, nanos: used.nanos, slowest: call });
    }
}

/// Whether the command only tells about the node, like INFO. Looking for a cause must not become one.
fn is_report(command: &Registered) -> bool {
    command.plan == Plan::Node && matches!(command.spec.group, Group::Server) && !command.flags().has(Flags::ADMIN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing;
    use kvshard::command::ArgsBuf;

    /// Returns whether the command was a sample.
    fn get(sampler: &mut Sampler, command: &'static Registered, key: &str, nanos: u64) -> bool {
        let is_due = sampler.count_down();
        sampler.inspect(
            command,
            ArgsBuf::from_slices(&[b"get", key.as_bytes()]).args(),
            &SlotUse { nanos, ..SlotUse::default() },
        );
        is_due
    }

    fn command() -> &'static Registered {
        testing::view(Default::default()).node().registry.by_full_name(b"get").unwrap()
    }

    #[test]
    fn few_samples_tell_the_shares_of_a_regular_pipeline() {
        let command = command();
        let mut sampler = Sampler::new(SteadyMs(0));
        let mut timeline = Timeline::default();
        for second in 1..=4 {
            let pipeline = [("hot", 100), ("a", 100), ("hot", 100), ("b", 50_000)].into_iter().cycle().take(100_000);
            assert!(pipeline.filter(|(key, nanos)| get(&mut sampler, command, key, *nanos)).count() < 700);
            sampler.end_period(SteadyMs(second * 1000), Counts::default(), 0, &mut timeline);
        }
        let keys = TopKeys::joined(sampler.top_keys().into_iter(), SteadyMs(4000));
        assert!(keys.keys()[0].name.bytes() == b"hot" && keys.keys()[0].uses.abs_diff(200_000) < 30_000);
        assert_eq!(timeline.intervals().next().unwrap().p99_nanos, 50_000);
    }

    #[test]
    fn a_slow_command_is_not_taken_for_a_slow_disk() {
        let mut sampler = Sampler::new(SteadyMs(0));
        let mut timeline = Timeline::default();
        get(&mut sampler, command(), "key", 3_000_000_000);
        (0..3).for_each(|period| sampler.end_period(SteadyMs(period * 10_000), Counts::default(), 3005, &mut timeline));
        assert_eq!(timeline.intervals().map(|interval| interval.activity.disk_wait_ms).collect::<Vec<_>>(), [5, 5, 3005]);
    }
}
