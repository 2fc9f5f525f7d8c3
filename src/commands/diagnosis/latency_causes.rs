//! The rules that name a cause of latency: pure functions of the evidence. docs/diagnosis.md lists their thresholds.

use super::finding::{Finding, Level, Subject, percent};
use crate::core::diagnosis::timeline::{Activity, CallKind, Counts, INTERVAL_MS, Interval, SlowCall, SlowCalls};
use crate::core::registry::shown;
use crate::core::shared::ScriptFacts;
use kvops::monitor::BUSY_SCRIPT;
use kvshard::keyspace::census::ShortName;

/// For so long a single event stays a finding. Rates are those of the shorter span.
pub(super) const EVENTS_MS: i64 = 300_000;
pub(super) const RATES_MS: i64 = 60_000;
/// Slow commands are a finding if one takes this long, or those of an interval do together. Of the latter, each kind with a third of
/// the time is named.
const CALL_NANOS: u64 = 200_000_000;
const CALLS_NANOS: u64 = 2_000_000_000;
const BUSY_PERCENT: u64 = 75;
const HOT_USES_PER_SECOND: u64 = 1000;
/// A key is hot with twice a core's share of all uses, within these bounds.
const HOT_PERCENT_MIN: u64 = 10;
const HOT_PERCENT_MAX: u64 = 40;
/// Split shards suffer from so many requests on several cores, if they are this share of all commands.
const SPANNING_MIN: u64 = 1000;
const SPANNING_PERCENT: u64 = 5;
/// The fewest that have merged the shards.
const MERGING_MIN: u64 = 30;
const DISK_WAIT_MS: u64 = 1000;
/// A disk is slow if so many transfers that clients wait for take this long on average.
const TRANSFERS_MIN: u64 = 20;
const TRANSFER_MS: u64 = 10;
/// Eviction is heavy from so many keys, if they are this share of the keys that are left, or of the commands.
const EVICTED_MIN: u64 = 1000;
const EVICTED_PERCENT: u64 = 20;

#[derive(Default)]
pub(super) struct Evidence {
    /// Milliseconds since 1970.
    pub now: i64,
    pub intervals: Vec<Interval>,
    /// The long scripts that are running, each after the milliseconds that it has taken so far.
    pub scripts: Vec<(i64, ScriptFacts)>,
    /// The hottest is first.
    pub hot_keys: Vec<HotKey>,
    /// By core.
    pub load_percents: Vec<u64>,
    /// Requests need several cores' keys at present. Light traffic merges the shards too.
    pub is_entangled: bool,
    /// If the node has chosen merged shards: the last command that has held several cores.
    pub merged_after: Option<&'static str>,
    pub syncs_always: bool,
    pub keys: u64,
}

pub(super) struct HotKey {
    pub name: ShortName,
    pub command: &'static str,
    pub core: usize,
    pub uses_per_second: u64,
    /// Of the uses of all keys.
    pub percent: u64,
}

impl Evidence {
    /// The gravest is first.
    pub(super) fn findings(&self) -> Vec<Finding> {
        let slow = [CallKind::Script, CallKind::Other, CallKind::Trivial].map(|kind| self.slow_calls(kind));
        let others = [self.slow_log(), self.slow_tier(), self.heavy_eviction(), self.spanning_commands(), self.hot_key()];
        let of_users = [self.evicting_user(), self.surge()];
        let mut findings: Vec<_> =
            [self.running_script()].into_iter().chain(slow).chain(others).chain(of_users).flatten().collect();
        findings.sort_by_key(|finding| finding.level);
        findings
    }

    fn running_script(&self) -> Option<Finding> {
        let (ms, script) = self.scripts.iter().max_by_key(|(ms, _)| *ms)?;
        let ms = u64::try_from(*ms).ok().filter(|ms| *ms >= CALL_NANOS / 1_000_000)?;
        let remedy = if script.is_of_primary {
            "It comes from the primary, so it cannot be killed. Wait for it, or end the node with SHUTDOWN NOSAVE."
        } else if script.has_written {
            "It has written, so it cannot be killed. Wait for it, or end the node with SHUTDOWN NOSAVE, \
             which loses the data that no file or replica has."
        } else if script.is_function {
            "It has not written, so FUNCTION KILL ends it."
        } else {
            "It has not written, so SCRIPT KILL ends it."
        };
        Some(Finding {
            level: Level::Warning,
            title: BUSY_SCRIPT,
            evidence: format!("It has been running for {}.", duration(ms)),
            remedy,
            subject: script.command.args().get(1).map(|name| Subject::Script(ShortName::of(name))),
        })
    }

    fn slow_calls(&self, kind: CallKind) -> Option<Finding> {
        let grave = self.recent(EVENTS_MS).filter_map(|activity| {
            let calls = activity.slow.iter().find(|calls| calls.slowest.kind == kind)?;
            let all_nanos = activity.slow_nanos();
            (calls.slowest.nanos >= CALL_NANOS || (all_nanos >= CALLS_NANOS && 3 * calls.nanos >= all_nanos)).then_some(calls)
        });
        let SlowCalls { count, nanos, slowest: call } = grave.max_by_key(|calls| calls.slowest.nanos)?;
        let (title, remedy) = match kind {
            CallKind::Script => (
                "A slow script holds up other clients",
                "Divide its work among several calls. Pass all its keys in KEYS, so that other cores can go on meanwhile.",
            ),
            CallKind::Other => (
                "A slow command holds up other clients",
                "Ask for less at a time: SCAN instead of KEYS, and ranges, limits or cursors instead of whole values.",
            ),
            CallKind::Trivial => (
                "A core has had to wait for its CPU",
                "That command has little to do. Look for a container's CPU limit, other programs on these CPUs, and swapping.",
            ),
        };
        let ago_s = (self.now - call.at_ms).max(0) / 1000;
        let mut evidence = format!("{} took {}, {ago_s} s ago.", shown(call.command), duration(call.nanos / 1_000_000));
        if *count > 1 {
            evidence += &format!(" {count} slow calls took {} around then.", duration(nanos / 1_000_000));
        }
        Some(Finding { level: Level::Warning, title, evidence, remedy, subject: subject_of(call) })
    }

    fn slow_log(&self) -> Option<Finding> {
        let counts = self.sum(RATES_MS).counts;
        let longest_ms = self.sum(EVENTS_MS).disk_wait_ms;
        let (evidence, remedy) = match slow_mean_ms(counts.sync_ms, counts.syncs).filter(|_| self.syncs_always) {
            Some(mean_ms) => (
                format!("Each write waits for a sync of the append-only file, which takes {}.", duration(mean_ms)),
                "Put dir on a faster disk, or set appendfsync everysec if a crash may lose a second of writes.",
            ),
            None if longest_ms >= DISK_WAIT_MS => (
                format!("A write or sync of the append-only file took {} in the last five minutes.", duration(longest_ms)),
                "Put dir on a local SSD that nothing else writes to, or raise the volume's limits. Save and rewrite less often.",
            ),
            None => return None,
        };
        Some(Finding { level: Level::Warning, title: "The disk is slow", evidence, remedy, subject: None })
    }

    fn slow_tier(&self) -> Option<Finding> {
        let counts = self.sum(RATES_MS).counts;
        let mean_ms = slow_mean_ms(counts.tier_read_nanos / 1_000_000, counts.tier_reads)?;
        Some(Finding {
            level: Level::Warning,
            title: "The disk of cold values is slow",
            evidence: format!("{} reads in the last minute took {} each.", counts.tier_reads, duration(mean_ms)),
            remedy: "Put tiering-dir on a faster disk, or raise maxmemory so that fewer values are read.",
            subject: None,
        })
    }

    pub(super) fn heavy_eviction(&self) -> Option<Finding> {
        let counts = self.sum(RATES_MS).counts;
        let evicted = counts.evicted_keys;
        self.is_eviction_heavy(counts).then(|| Finding {
            level: Level::Warning,
            title: "Keys are evicted heavily",
            evidence: format!("{evicted} keys were evicted in the last minute, and {} are left.", self.keys),
            remedy: "The data in use does not fit. Raise maxmemory, store less, or set compress-idle-ms or tiering-dir.",
            subject: None,
        })
    }

    /// `counts`: those of a minute.
    pub(super) fn is_eviction_heavy(&self, counts: Counts) -> bool {
        counts.evicted_keys >= EVICTED_MIN && counts.evicted_keys * 100 >= EVICTED_PERCENT * self.keys.min(counts.commands)
    }

    pub(super) fn has_busy_core(&self) -> bool {
        self.load_percents.iter().any(|load| *load >= BUSY_PERCENT)
    }

    fn spanning_commands(&self) -> Option<Finding> {
        let is_busy = self.has_busy_core();
        let recent = self.sum(RATES_MS);
        let evidence = if let Some(command) = self.merged_after {
            let matters =
                (is_busy && self.is_entangled) || self.recent(EVENTS_MS).any(|activity| activity.spanning >= MERGING_MIN);
            let load = self.load_percents.first().filter(|_| matters)?;
            format!("Commands such as {} need several cores' keys, so core 0 has taken all. It is {load}% busy.", shown(command))
        } else {
            let matters = recent.spanning >= SPANNING_MIN && percent(recent.spanning, recent.counts.commands) >= SPANNING_PERCENT;
            let most = self.recent(RATES_MS).max_by_key(|activity| activity.spanning).filter(|_| matters)?;
            format!(
                "{} requests of the last minute, such as {}, held several cores' keys.",
                recent.spanning,
                shown(most.last_spanning?)
            )
        };
        Some(Finding {
            level: if is_busy { Level::Warning } else { Level::Notice },
            title: "The cores cannot work side by side",
            evidence,
            remedy: "Give keys that are used together one hash tag, as in {user1}:cart, and pass all of a script's keys in KEYS.",
            subject: None,
        })
    }

    fn hot_key(&self) -> Option<Finding> {
        let HotKey { name, command, core, uses_per_second, percent } = *self.hot_keys.first()?;
        let least_percent = (200 / self.load_percents.len() as u64).clamp(HOT_PERCENT_MIN, HOT_PERCENT_MAX);
        let load = self.load_percents[core];
        (uses_per_second >= HOT_USES_PER_SECOND && percent >= least_percent).then(|| Finding {
            level: if load >= BUSY_PERCENT { Level::Warning } else { Level::Notice },
            title: if load >= BUSY_PERCENT { "One key is hot" } else { "One key is popular, and its core has room" },
            evidence: format!(
                "It gets {percent}% of all uses of keys, {uses_per_second} a second, such as {}. Core {core} has it, and is {load}% busy.",
                shown(command)
            ),
            remedy: "More cores do not help one key. Divide it into several, or cache it in the clients with CLIENT TRACKING.",
            subject: Some(Subject::Key(name)),
        })
    }

    fn recent(&self, span_ms: i64) -> impl Iterator<Item = &Activity> {
        let since = self.now - span_ms - INTERVAL_MS / 2;
        self.intervals.iter().filter(move |interval| interval.began_ms >= since).map(|interval| &interval.activity)
    }

    fn sum(&self, span_ms: i64) -> Activity {
        let mut sum = Activity::default();
        self.recent(span_ms).for_each(|activity| sum.add(activity));
        sum
    }
}

pub(super) fn subject_of(call: &SlowCall) -> Option<Subject> {
    call.subject.map(if call.kind == CallKind::Script { Subject::Script } else { Subject::Key })
}

fn slow_mean_ms(total_ms: u64, transfers: u64) -> Option<u64> {
    total_ms.checked_div(transfers).filter(|mean_ms| transfers >= TRANSFERS_MIN && *mean_ms >= TRANSFER_MS)
}

pub(super) fn duration(ms: u64) -> String {
    if ms < 1000 { format!("{ms} ms") } else { format!("{:.1} s", ms as f64 / 1000.0) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node of two cores and a million keys, which has run a million commands.
    fn evidence(change: impl FnOnce(&mut Activity)) -> Evidence {
        let mut activity = Activity { counts: Counts { commands: 1_000_000, ..Counts::default() }, ..Activity::default() };
        change(&mut activity);
        let intervals = vec![Interval { activity, ..Interval::default() }];
        Evidence { now: 9000, intervals, load_percents: vec![10, 10], keys: 1_000_000, ..Evidence::default() }
    }

    fn titles(evidence: Evidence) -> String {
        evidence.findings().iter().map(|finding| format!("{:?}: {}", finding.level, finding.title)).collect()
    }

    fn calls(kind: CallKind, ms: u64, count: u64) -> SlowCalls {
        let slowest = SlowCall { command: "x", kind, subject: None, nanos: ms * 1_000_000, at_ms: 0 };
        SlowCalls { count, nanos: slowest.nanos * count, slowest }
    }

    #[test]
    fn a_slower_command_does_not_hide_slow_scripts() {
        let both = |scripts, command| titles(evidence(|activity| activity.slow = vec![scripts, command]));
        let single = both(calls(CallKind::Script, 300, 1), calls(CallKind::Other, 5000, 1));
        assert!(single.contains("slow script") && single.contains("slow command"), "{single}");
        let many = both(calls(CallKind::Script, 30, 100), calls(CallKind::Other, 40, 1));
        assert_eq!(many, "Warning: A slow script holds up other clients");
    }

    #[test]
    fn slow_calls_count_alone_or_together_and_for_a_while() {
        let slow = |kind, ms, count| evidence(|activity| activity.slow = vec![calls(kind, ms, count)]);
        assert_eq!(titles(slow(CallKind::Other, 30, 5)), "");
        assert_eq!(titles(slow(CallKind::Other, 30, 100)), "Warning: A slow command holds up other clients");
        assert_eq!(titles(slow(CallKind::Trivial, 300, 1)), "Warning: A core has had to wait for its CPU");
        assert!(titles(Evidence { now: 290_000, ..slow(CallKind::Script, 5000, 1) }).contains("script"));
        assert_eq!(titles(Evidence { now: 310_000, ..slow(CallKind::Script, 5000, 1) }), "");
    }

    #[test]
    fn syncs_matter_if_clients_wait_for_them() {
        let syncs = |sync_ms| evidence(|activity| activity.counts = Counts { syncs: 100, sync_ms, ..activity.counts });
        assert_eq!(titles(syncs(2000)) + &titles(Evidence { syncs_always: true, ..syncs(200) }), "");
        assert_eq!(titles(Evidence { syncs_always: true, ..syncs(2000) }), "Warning: The disk is slow");
        let reads = |tier_read_nanos| evidence(|it| it.counts = Counts { tier_reads: 100, tier_read_nanos, ..it.counts });
        assert_eq!([20_000_000, 2_000_000_000].map(reads).map(titles), ["", "Warning: The disk of cold values is slow"]);
    }

    #[test]
    fn a_cache_may_evict_a_little() {
        let evicting = |keys| evidence(|activity| activity.counts.evicted_keys = keys);
        assert_eq!([50_000, 300_000].map(evicting).map(titles), ["", "Warning: Keys are evicted heavily"]);
    }

    #[test]
    fn an_old_merge_matters_only_on_a_busy_core() {
        let merged =
            |load| Evidence { merged_after: Some("lmove"), is_entangled: true, load_percents: vec![load, 5], ..evidence(|_| {}) };
        assert!(titles(Evidence { is_entangled: false, ..merged(95) }).is_empty());
        assert_eq!([30, 90].map(merged).map(titles), ["", "Warning: The cores cannot work side by side"]);
    }

    #[test]
    fn more_cores_make_a_smaller_share_hot() {
        let hot = |cores| Evidence {
            hot_keys: vec![HotKey { name: ShortName::of(b"k"), command: "get", core: 1, uses_per_second: 9000, percent: 20 }],
            load_percents: vec![80; cores],
            ..evidence(|_| {})
        };
        assert_eq!([2, 16].map(hot).map(titles), ["", "Warning: One key is hot"]);
        assert_eq!(
            titles(Evidence { load_percents: vec![3; 16], ..hot(16) }),
            "Notice: One key is popular, and its core has room"
        );
    }
}
