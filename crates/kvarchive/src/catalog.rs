//! What the names of an archive's objects say: which moments it has, and which objects make up each.
//!
//! A *history* is the stream under one replication id. A position in it can be restored from a base in it or in one of its ancestors,
//! if the logs between the two are there. Two archivers' logs may overlap; where they do, their bytes are equal.

use crate::moment::Position;
use crate::object::{Kind, Name, Span, Start};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Object {
    pub name: Name,
    /// Its size in the store.
    pub bytes: u64,
}

#[derive(Clone, Default)]
struct History {
    shard: String,
    logs: BTreeMap<Span, Object>,
    /// The parts of each base, by their indexes.
    bases: BTreeMap<Start, BTreeMap<u64, Object>>,
    forks: BTreeMap<u64, Object>,
}

#[derive(Clone, Default)]
pub(crate) struct Catalog {
    histories: BTreeMap<String, History>,
}

/// The objects that make up one position.
pub(crate) struct Plan<'a> {
    pub start: Start,
    pub base: Vec<&'a Object>,
    /// In their order, each with the offsets that count.
    pub logs: Vec<(&'a Object, Range<u64>)>,
    pub forks: Vec<&'a Object>,
}

impl<'a> Plan<'a> {
    pub(crate) fn objects(&self) -> impl Iterator<Item = &'a Object> {
        self.base.iter().chain(&self.forks).chain(self.logs.iter().map(|(log, _)| log)).copied()
    }
}

/// Logs of one history that follow each other without a gap in their offsets.
pub(crate) struct Run<'a> {
    pub id: &'a str,
    pub logs: Vec<(Span, &'a Object)>,
}

impl Run<'_> {
    fn first_moment(&self) -> i64 {
        self.logs.iter().map(|(span, _)| span.first).find(|first| *first > 0).unwrap_or(i64::MAX)
    }
}

impl Catalog {
    pub(crate) fn add(&mut self, object: Object) {
        let history = self.histories.entry(object.name.id.clone()).or_default();
        history.shard.clone_from(&object.name.shard);
        match object.name.kind {
            Kind::Log(span) => history.logs.insert(span, object),
            Kind::Base { start, index, .. } => history.bases.entry(start).or_default().insert(index, object),
            Kind::Fork { offset, .. } => history.forks.insert(offset, object),
        };
    }

    pub(crate) fn objects(&self) -> impl Iterator<Item = &Object> {
        self.histories.values().flat_map(|history| {
            history.forks.values().chain(history.bases.values().flat_map(BTreeMap::values)).chain(history.logs.values())
        })
    }

    pub(crate) fn shards(&self) -> BTreeSet<&str> {
        self.histories.values().map(|history| &*history.shard).collect()
    }

    fn logs_of(&self, shard: &str) -> impl Iterator<Item = (&Span, &Object)> {
        self.histories.values().filter(move |history| history.shard == shard).flat_map(|history| &history.logs)
    }

    /// The shard's log with this moment. At a failover two have it, and the old primary's counts.
    pub(crate) fn log_at(&self, shard: &str, moment: i64) -> Option<&Object> {
        let logs = self.logs_of(shard).filter(|(span, _)| span.first > 0 && (span.first..=span.last).contains(&moment));
        logs.min_by_key(|(span, _)| span.first).map(|(_, log)| log)
    }

    /// The shard's log that has this position.
    pub(crate) fn log_with(&self, shard: &str, position: &Position) -> Option<&Object> {
        let mut logs = self.logs_of(shard).filter(|(_, log)| log.name.id.starts_with(&position.history));
        logs.find(|(span, _)| (span.from..=span.to).contains(&position.offset)).map(|(_, log)| log)
    }

    /// The shard's last moment, restorable or not, and the last log of the history that has it.
    pub(crate) fn newest(&self, shard: &str) -> Option<(i64, &Object)> {
        let (span, log) =
            self.logs_of(shard).filter(|(span, _)| span.last > 0).max_by_key(|(span, _)| (span.last, span.first))?;
        Some((span.last, self.histories[&log.name.id].logs.values().next_back()?))
    }

    /// The offset at which the history's logs end.
    pub(crate) fn end_of(&self, id: &str) -> Option<u64> {
        self.histories.get(id)?.logs.keys().map(|span| span.to).max()
    }

    /// How to get the data at `offset` of a history, as of `moment`. `None`: a base or a log is missing.
    ///
    /// A base from before the moment may lie beyond the offset, but only by what changes no data, such as PING.
    pub(crate) fn plan(&self, id: &str, offset: u64, moment: i64) -> Option<Plan<'_>> {
        let mut history = self.histories.get(id)?;
        let mut end = offset;
        let mut shared_end = u64::MAX;
        let mut logs = Vec::new();
        let mut forks = Vec::new();
        // Each history at most once, whatever the names claim.
        for _ in 0..self.histories.len() {
            let mut bases = history.whole_bases().rev().filter(|(start, _)| start.second < moment && start.offset <= shared_end);
            if let Some((start, parts)) = bases.next() {
                logs.splice(0..0, history.cover(start.offset..end)?);
                return Some(Plan { start: *start, base: parts.values().collect(), logs, forks });
            }
            let fork = history.forks.values().next_back()?;
            let Kind::Fork { offset, parent } = &fork.name.kind else { return None };
            logs.splice(0..0, history.cover(*offset..end)?);
            forks.push(fork);
            end = end.min(*offset);
            shared_end = shared_end.min(*offset);
            history = self.histories.get(parent)?;
        }
        None
    }

    /// The shard's logs, in the order of their moments.
    pub(crate) fn runs(&self, shard: &str) -> Vec<Run<'_>> {
        let mut runs: Vec<Run<'_>> = Vec::new();
        for (id, history) in self.histories.iter().filter(|(_, history)| history.shard == shard) {
            let mut end = None;
            for (span, log) in &history.logs {
                match runs.last_mut().filter(|_| end >= Some(span.from)) {
                    Some(run) => run.logs.push((*span, log)),
                    None => runs.push(Run { id, logs: vec![(*span, log)] }),
                }
                end = end.max(Some(span.to));
            }
        }
        runs.sort_by_key(Run::first_moment);
        runs
    }

    /// The moments of a shard that can be restored, the oldest first.
    pub(crate) fn windows(&self, shard: &str) -> Vec<RangeInclusive<i64>> {
        let mut pieces = Vec::new();
        for run in self.runs(shard) {
            let Some(earliest) = self.earliest(&run) else { continue };
            let spans = run.logs.iter().map(|(span, _)| span).filter(|span| span.last >= earliest);
            pieces.extend(spans.map(|span| (span.first.max(earliest), span.last)));
        }
        pieces.sort_unstable();
        let mut windows: Vec<RangeInclusive<i64>> = Vec::new();
        for (first, last) in pieces {
            match windows.last_mut().filter(|window| first <= window.end() + 1) {
                Some(window) => *window = *window.start()..=last.max(*window.end()),
                None => windows.push(first..=last),
            }
        }
        windows
    }

    /// The moment from which a run has a base: its own, or an earlier one that its beginning follows from.
    fn earliest(&self, run: &Run<'_>) -> Option<i64> {
        let from = run.logs.first()?.0.from;
        let own = self.histories[run.id].whole_bases().find(|(start, _)| start.offset >= from).map(|(start, _)| start.second + 1);
        let mut inherited = None;
        while let Some(plan) = self.plan(run.id, from, inherited.or(own).unwrap_or(i64::MAX) - 1) {
            inherited = Some(plan.start.second + 1);
        }
        inherited.or(own)
    }

    /// Forgets all but what a follower needs to go on after this base: the base, and the history's last log.
    pub(crate) fn keep_from(&mut self, id: &str, start: Start) {
        self.histories.retain(|other, _| other == id);
        for history in self.histories.values_mut() {
            let last = history.logs.keys().next_back().copied();
            history.logs.retain(|span, _| span.to >= start.offset || Some(*span) == last);
            history.bases.retain(|other, _| *other == start);
        }
    }
}

impl History {
    fn whole_bases(&self) -> impl DoubleEndedIterator<Item = (&Start, &BTreeMap<u64, Object>)> {
        self.bases.iter().filter(|(_, parts)| {
            let last = parts.values().next_back().map(|part| &part.name.kind);
            matches!(last, Some(Kind::Base { index, is_last: true, .. }) if *index == parts.len() as u64 - 1)
        })
    }

    fn cover(&self, wanted: Range<u64>) -> Option<Vec<(&Object, Range<u64>)>> {
        let mut at = wanted.start;
        let mut logs = Vec::new();
        for (span, log) in &self.logs {
            if at >= wanted.end || span.from > at {
                break;
            }
            if span.to > at {
                logs.push((log, at..span.to.min(wanted.end)));
                at = span.to;
            }
        }
        (at >= wanted.end).then_some(logs)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::object::MAIN_SHARD;

    /// Each line is a history's letter, and `log FROM TO FIRST LAST`, `base OFFSET SECOND` or `fork PARENT OFFSET`.
    pub(crate) fn catalog(lines: &[&str]) -> Catalog {
        let mut catalog = Catalog::default();
        for line in lines {
            let words: Vec<&str> = line.split(' ').collect();
            let number = |index: usize| words[index].parse::<u64>().expect("a number");
            let kind = match words[1] {
                "log" => Kind::Log(Span { from: number(2), to: number(3), first: number(4) as i64, last: number(5) as i64 }),
                "base" => {
                    Kind::Base { start: Start { offset: number(2), second: number(3) as i64, tag: 0 }, index: 0, is_last: true }
                }
                _ => Kind::Fork { offset: number(3), parent: words[2].to_owned() },
            };
            catalog.add(Object { name: Name { shard: MAIN_SHARD.to_owned(), id: words[0].to_owned(), kind }, bytes: 1 });
        }
        catalog
    }

    pub(crate) const FAILOVER: &[&str] = &[
        "a base 10 101",
        "a log 0 50 100 110",
        "a log 50 70 0 0",
        "a log 70 100 110 120",
        "a base 95 118",
        "b fork a 90",
        "b log 90 150 120 130",
        "b base 160 132",
        "b log 150 200 130 140",
        "b log 300 400 140 150",
        "b base 350 145",
    ];

    fn shape(plan: Option<Plan<'_>>) -> Option<(u64, Vec<String>)> {
        plan.map(|plan| (plan.start.offset, plan.logs.iter().map(|(log, range)| format!("{} {range:?}", log.name.id)).collect()))
    }

    #[test]
    fn a_plan_leaves_out_the_old_primary_s_tail_and_its_base_there() {
        let catalog = catalog(FAILOVER);
        let logs = ["a 10..50", "a 50..70", "a 70..90", "b 90..120"].map(str::to_owned).to_vec();
        assert_eq!(shape(catalog.plan("b", 120, 125)), Some((10, logs)));
        assert_eq!(shape(catalog.plan("a", 100, 120)), Some((95, vec!["a 95..100".to_owned()])));
        assert_eq!(shape(catalog.plan("b", 320, 143)), None);
    }

    #[test]
    fn windows_end_at_a_gap_and_begin_after_a_base() {
        assert_eq!(catalog(FAILOVER).windows(MAIN_SHARD), [102..=140, 146..=150]);
        let lacking: Vec<&str> = FAILOVER.iter().copied().filter(|line| *line != "a log 50 70 0 0").collect();
        assert_eq!(catalog(&lacking).windows(MAIN_SHARD), [102..=110, 119..=120, 133..=140, 146..=150]);
    }

    #[test]
    fn logs_may_overlap_and_forks_may_lie() {
        let overlapping = catalog(&["a base 0 1", "a log 0 10 1 5", "a log 4 8 2 3", "a log 6 20 3 9"]);
        assert_eq!(shape(overlapping.plan("a", 15, 7)), Some((0, vec!["a 0..10".to_owned(), "a 10..15".to_owned()])));
        assert!(catalog(&["a fork b 0", "b fork a 0"]).plan("a", 0, 7).is_none());
    }
}
