//! The rules that name a user as a cause: pure functions of the evidence. docs/diagnosis.md lists their thresholds.

use super::finding::{Finding, Level, Subject, percent};
use super::latency_causes::{EVENTS_MS, Evidence, RATES_MS, duration};
use super::memory_causes::size;
use crate::core::diagnosis::timeline::{Activity, INTERVAL_MS, Interval};
use crate::core::diagnosis::top_users::Measure;

/// A user is named if it has this share.
const SHARE_PERCENT: u64 = 50;
/// A surge is so many times the user's mean in the minutes before.
const SURGE_FACTOR: u64 = 4;
/// The least amount of a surge, within one interval. The first that applies is reported.
const SURGES_MIN: [(Measure, u64); 5] = [
    (Measure::Nanos, 1_000_000_000),
    (Measure::Growth, 100 << 20),
    (Measure::Commands, 100_000),
    (Measure::Traffic, 100 << 20),
    (Measure::Errors, 10_000),
];

impl Evidence {
    /// The last minute of the hour in which keys were evicted heavily, mostly for one user's data.
    pub(super) fn evicting_user(&self) -> Option<Finding> {
        let names = |at: &usize| {
            let activity = &self.intervals[*at].activity;
            activity.counts.evicted_keys > 0 && activity.users.of_all(Measure::Displacing) > 0
        };
        (0..self.intervals.len()).rev().filter(names).find_map(|at| {
            let mut minute = Activity::default();
            for interval in self.span_up_to(at, RATES_MS) {
                minute.add(&interval.activity);
            }
            let (user, bytes) = minute.users.first(Measure::Displacing)?;
            // A lower `maxmemory` evicts keys too.
            let share = percent(bytes, minute.users.of_all(Measure::Displacing));
            if !self.is_eviction_heavy(minute.counts) || share.min(percent(bytes, minute.counts.evicted_bytes)) < SHARE_PERCENT {
                return None;
            }
            let age_ms = self.age_ms(at);
            Some(Finding {
                level: if age_ms <= EVENTS_MS { Level::Warning } else { Level::Notice },
                title: "One user's writes have evicted keys",
                evidence: format!(
                    "added {} while the memory was full, {share}% of what all users added. {} keys were evicted in that minute, {}.",
                    size(bytes),
                    minute.counts.evicted_keys,
                    ago(age_ms)
                ),
                remedy: "All users share maxmemory. Have that user store less, or give it a node of its own.",
                subject: Some(Subject::User(user)),
            })
        })
    }

    /// The last surge of the last minutes.
    pub(super) fn surge(&self) -> Option<Finding> {
        let mut recent = (0..self.intervals.len()).rev().take_while(|at| self.age_ms(*at) <= EVENTS_MS);
        recent.find_map(|at| SURGES_MIN.iter().find_map(|(measure, least)| self.surge_in(at, *measure, *least)))
    }

    fn surge_in(&self, at: usize, measure: Measure, least: u64) -> Option<Finding> {
        let users = &self.intervals[at].activity.users;
        let (user, amount) = users.first(measure).filter(|(_, amount)| *amount >= least)?;
        let share = percent(amount, users.of_all(measure));
        // The surge may have begun in the interval just before.
        let before: Vec<_> = self.span_up_to(at, EVENTS_MS).skip(2).collect();
        let usual = before.iter().map(|interval| interval.activity.users.at_most(user, measure)).sum::<u64>();
        let usual = usual.checked_div(before.len() as u64);
        if share < SHARE_PERCENT || amount < SURGE_FACTOR * usual.unwrap_or(0) {
            return None;
        }
        let (verb, noun, text): (_, _, fn(u64) -> String) = match measure {
            Measure::Nanos => ("took", " of CPU time", |nanos| duration(nanos / 1_000_000)),
            Measure::Commands => ("ran", " commands", |count| count.to_string()),
            Measure::Traffic => ("sent and received", "", size),
            Measure::Errors => ("got", " errors", |count| count.to_string()),
            Measure::Growth | Measure::Displacing => ("added", " of data", size),
        };
        let mut evidence = format!(
            "{verb} {}{noun} within ten seconds, {}. That is {share}% of all users' total.",
            text(amount),
            ago(self.age_ms(at))
        );
        if let Some(usual) = usual {
            evidence += &format!(" Its mean before was at most {}.", text(usual));
        }
        Some(Finding {
            level: if self.has_busy_core() { Level::Warning } else { Level::Notice },
            title: "One user's load has surged",
            evidence,
            remedy: "CLIENT LIST USER shows its connections, and INFO userstats its totals. ACL SETUSER with off and CLIENT KILL USER stop it.",
            subject: Some(Subject::User(user)),
        })
    }

    /// The interval with this index, and those before it within the span. The newest is first.
    fn span_up_to(&self, at: usize, span_ms: i64) -> impl Iterator<Item = &Interval> {
        let since = self.intervals[at].began_ms - span_ms;
        self.intervals[..=at].iter().rev().take_while(move |interval| interval.began_ms > since)
    }

    /// The time since an interval has ended.
    fn age_ms(&self, at: usize) -> i64 {
        (self.now - self.intervals[at].began_ms - INTERVAL_MS).max(0)
    }
}

fn ago(ms: i64) -> String {
    match ms / 1000 {
        0 => "just now".to_owned(),
        seconds @ ..120 => format!("{seconds} s ago"),
        seconds => format!("{} min ago", seconds / 60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acl::{Commands, Unknown, Users};
    use crate::core::diagnosis::timeline::Counts;
    use crate::core::diagnosis::top_users::TopUsers;
    use crate::core::usage::Usage;
    use std::sync::Arc;

    /// An interval for each pair, in which the users `a` and `b` have these amounts.
    fn evidence(amounts: &[[u64; 2]], counts: Counts, usage: fn(u64) -> Usage) -> Evidence {
        let mut users = Users::new(Arc::new(Commands::new(&[])), b"", Unknown::Refused);
        let ids = [b"a", b"b"].map(|name| {
            users.set(name, &[], false).unwrap();
            users.get(name).unwrap().id
        });
        let interval = |(at, pair): (i64, &[u64; 2])| {
            let users = TopUsers::of(&ids.into_iter().zip(pair.map(usage)).collect(), &users);
            Interval { began_ms: at * INTERVAL_MS, p99_nanos: 0, activity: Activity { users, counts, ..Activity::default() } }
        };
        let now = amounts.len() as i64 * INTERVAL_MS;
        Evidence { now, intervals: (0..).zip(amounts).map(interval).collect(), keys: 100, ..Evidence::default() }
    }

    fn named(finding: Option<Finding>) -> Option<(u8, Level)> {
        let finding = finding?;
        let Some(Subject::User(name)) = finding.subject else { panic!("no user") };
        Some((name.bytes()[0], finding.level))
    }

    #[test]
    fn a_steady_load_is_no_surge_and_a_surge_is_named_for_five_minutes() {
        let surge = |amounts: &[&[[u64; 2]]]| {
            named(evidence(&amounts.concat(), Counts::default(), |commands| Usage { commands, ..Usage::default() }).surge())
        };
        let steady = &[[500_000, 1000]; 40];
        assert_eq!(surge(&[steady]), None);
        assert_eq!(surge(&[steady, &[[500_000, 200_000]]]), None);
        assert_eq!(surge(&[steady, &[[500_000, 900_000]], &steady[..29]]), Some((b'b', Level::Notice)));
        assert_eq!(surge(&[steady, &[[500_000, 900_000]], &steady[..31]]), None);
    }

    #[test]
    fn a_writer_is_named_only_if_its_data_explains_the_eviction() {
        let evicting = |bytes| {
            let counts = Counts { evicted_keys: 5000, evicted_bytes: 1 << 20, ..Counts::default() };
            evidence(&[[100, bytes]], counts, |bytes| Usage { added_bytes: bytes, displacing_bytes: bytes, ..Usage::default() })
        };
        assert_eq!(named(evicting(1 << 20).evicting_user()), Some((b'b', Level::Warning)));
        assert_eq!(named(Evidence { now: 3_000_000, ..evicting(1 << 20) }.evicting_user()), Some((b'b', Level::Notice)));
        assert_eq!(named(evicting(1000).evicting_user()), None);
    }
}
