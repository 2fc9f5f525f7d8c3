//! What the names of an archive's objects say: which moments it has, and which objects make up each.
//!
//! A *history* is the stream under one replication id. A position in it can be restored from a base in it or in one of its ancestors,
//! if the logs between the two are there. Two archivers' logs may overlap; where they do, their bytes are equal.
//!
//! Turns order the histories, and offsets the logs of each. Moments only label positions: after a step of a clock they leap or repeat.

use crate::moment::Position;
use crate::object::{Kind, Name, Span, Start};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};

/// How far a log's last moment may be behind its last bytes.
const LAG_SECONDS_MAX: i64 = 5;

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
    /// By their numbers and tags.
    turns: BTreeMap<(u32, u32), Object>,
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
    /// The offset at which it ends, and its last moment or 0.
    fn end(&self) -> (u64, i64) {
        let spans = || self.logs.iter().map(|(span, _)| span);
        (spans().map(|span| span.to).max().unwrap_or(0), spans().map(|span| span.last).rfind(|last| *last > 0).unwrap_or(0))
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
            Kind::Turn { number, tag } => history.turns.insert((number, tag), object),
        };
    }

    pub(crate) fn objects(&self) -> impl Iterator<Item = &Object> {
        self.histories.values().flat_map(|history| {
            let parts = history.bases.values().flat_map(BTreeMap::values);
            history.turns.values().chain(history.forks.values()).chain(parts).chain(history.logs.values())
        })
    }

    pub(crate) fn has_history(&self, id: &str) -> bool {
        self.histories.contains_key(id)
    }

    /// The highest number of a turn; 0: there is none.
    pub(crate) fn last_turn(&self) -> u32 {
        self.histories.values().filter_map(History::last_turn).map(|(number, _)| number).max().unwrap_or(0)
    }

    /// Whether no turn is later than that to this history.
    pub(crate) fn has_last_turn(&self, id: &str) -> bool {
        let last = self.histories.values().filter_map(History::last_turn).max();
        last.is_some() && self.histories.get(id).and_then(History::last_turn) == last
    }

    pub(crate) fn shards(&self) -> BTreeSet<&str> {
        self.histories.values().map(|history| &*history.shard).collect()
    }

    /// The oldest first. Those without a turn are from 0.3.0, and only their moments order them.
    fn histories_of(&self, shard: &str) -> Vec<(&String, &History)> {
        let mut histories = Vec::from_iter(self.histories.iter().filter(|(_, history)| history.shard == shard));
        histories.sort_by_cached_key(|(_, history)| {
            (history.last_turn(), history.logs.keys().map(|span| (span.last, span.first)).max())
        });
        histories
    }

    fn logs_of(&self, shard: &str) -> impl DoubleEndedIterator<Item = (&Span, &Object)> {
        self.histories_of(shard).into_iter().flat_map(|(_, history)| &history.logs)
    }

    /// The shard's logs with this moment: one for each time that a primary's clock has shown it.
    ///
    /// Of logs that share it where one ends and the next begins, the first stands for all. So at a failover, that is the old primary's.
    pub(crate) fn logs_at(&self, shard: &str, moment: i64) -> Vec<&Object> {
        let mut logs = Vec::new();
        // The last of these, until the clock has left the moment.
        let mut standing: Option<(&Span, &Object)> = None;
        for (span, log) in self.logs_of(shard).filter(|(span, _)| span.last > 0) {
            let is_covered = standing.is_some_and(|(earlier, other)| match other.name.id == log.name.id {
                true => span.first == earlier.last || span.from < earlier.to,
                false => span.first + LAG_SECONDS_MAX >= earlier.last,
            });
            if span.has(moment) && !is_covered {
                logs.push(log);
                standing = Some((span, log));
            } else if !(span.first - LAG_SECONDS_MAX..=span.last + LAG_SECONDS_MAX).contains(&moment) {
                standing = None;
            }
        }
        logs
    }

    /// The history in which this offset of `id` was written: up to its fork, a history shares its parent's stream.
    pub(crate) fn writer_of<'a>(&'a self, id: &'a str, offset: u64) -> &'a str {
        let parent = |id: &&'a str| {
            let (_, forked, parent) = self.histories.get(*id)?.fork()?;
            (offset <= forked).then_some(parent)
        };
        // Each history at most once, whatever the names claim.
        std::iter::successors(Some(id), parent).take(self.histories.len()).last().unwrap_or(id)
    }

    /// The shard's log that has this position.
    pub(crate) fn log_with(&self, shard: &str, position: &Position) -> Option<&Object> {
        let mut logs = self.logs_of(shard).filter(|(_, log)| log.name.id.starts_with(&position.history));
        logs.find(|(span, _)| (span.from..=span.to).contains(&position.offset)).map(|(_, log)| log)
    }

    /// The moment of the shard's last log that has one, restorable or not, and the last log of that history.
    pub(crate) fn newest(&self, shard: &str) -> Option<(i64, &Object)> {
        let (span, log) = self.logs_of(shard).rfind(|(span, _)| span.last > 0)?;
        Some((span.last, self.histories[&log.name.id].logs.values().next_back()?))
    }

    /// Where a history is to go on: the end of its logs, or a hole in them that no base has closed. With it comes the last moment
    /// before there, or 0.
    pub(crate) fn end_of(&self, id: &str) -> Option<(u64, i64)> {
        let runs = self.histories.get(id)?.runs(id);
        let ends = Vec::from_iter(runs.iter().map(Run::end));
        ends.iter().rfind(|(end, _)| self.plan_from(id, *end, |_| true).is_some()).or(ends.last()).copied()
    }

    /// Whether the last log of a shard follows a hole that no base has closed.
    pub(crate) fn has_open_hole(&self) -> bool {
        self.shards()
            .into_iter()
            .filter_map(|shard| self.logs_of(shard).next_back())
            .any(|(span, log)| self.end_of(&log.name.id).is_some_and(|(end, _)| end < span.from))
    }

    /// Takes the logs of a later listing that end before their history does here.
    pub(crate) fn fill_holes(&mut self, later: &Catalog) {
        for (id, history) in &mut self.histories {
            let end = history.logs.keys().next_back().map_or(0, |span| span.from);
            let logs = later.histories.get(id).into_iter().flat_map(|later| &later.logs);
            history.logs.extend(logs.filter(|(span, _)| span.to <= end).map(|(span, log)| (*span, log.clone())));
        }
    }

    /// How to get the data at `offset` of a history, which is its position at `moment`. `None`: a base or a log is missing.
    ///
    /// A base from before the moment may lie beyond the offset, but only by what changes no data, such as PING.
    pub(crate) fn plan(&self, id: &str, offset: u64, moment: i64) -> Option<Plan<'_>> {
        let logs = self.histories.get(id)?.logs.keys();
        let is_labelled = |span: &&Span| span.has(moment) && span.to >= offset;
        let reach = logs.filter(is_labelled).map(|span| span.to).min().unwrap_or(offset);
        self.plan_from(id, offset, |start| start.offset <= offset || (start.second < moment && start.offset <= reach))
    }

    /// The way to `offset` of a history from the last base that `fits`. That may lie beyond the offset.
    pub(crate) fn plan_from(&self, id: &str, offset: u64, fits: impl Fn(&Start) -> bool) -> Option<Plan<'_>> {
        let mut history = self.histories.get(id)?;
        let mut end = offset;
        let mut shared_end = u64::MAX;
        let mut logs = Vec::new();
        let mut forks = Vec::new();
        // Each history at most once, whatever the names claim.
        for _ in 0..self.histories.len() {
            if let Some((start, parts)) = history.whole_bases().rfind(|(start, _)| fits(start) && start.offset <= shared_end) {
                logs.splice(0..0, history.cover(start.offset..end)?);
                return Some(Plan { start: *start, base: parts.values().collect(), logs, forks });
            }
            let (fork, offset, parent) = history.fork()?;
            logs.splice(0..0, history.cover(offset..end)?);
            forks.push(fork);
            end = end.min(offset);
            shared_end = shared_end.min(offset);
            history = self.histories.get(parent)?;
        }
        None
    }

    /// The shard's logs, in the order in which they were written.
    pub(crate) fn runs(&self, shard: &str) -> Vec<Run<'_>> {
        self.histories_of(shard).into_iter().flat_map(|(id, history)| history.runs(id)).collect()
    }

    /// The moments before and after each place where the shard's stream is not whole. A step of a clock leaves it whole.
    pub(crate) fn gaps(&self, shard: &str) -> Vec<[i64; 2]> {
        let mut gaps = Vec::new();
        let mut last = 0;
        for run in self.runs(shard) {
            let first = run.logs.iter().map(|(span, _)| span.first).find(|first| *first > 0);
            if last > 0 && !self.follows_parent(&run) {
                gaps.push([last, first.unwrap_or(last)]);
            }
            if first.is_some() {
                last = run.end().1;
            }
        }
        gaps
    }

    /// Whether the run begins at its history's fork, and the parent's logs reach there.
    fn follows_parent(&self, run: &Run<'_>) -> bool {
        let Some((_, offset, parent)) = self.histories[run.id].fork() else { return false };
        run.logs.first().is_some_and(|(span, _)| span.from <= offset) && self.end_of(parent).is_some_and(|(end, _)| end >= offset)
    }

    /// A history's whole bases, each with its parts, in the order of their offsets.
    pub(crate) fn bases(&self, id: &str) -> impl Iterator<Item = (u64, Vec<&Object>)> {
        let bases = self.histories.get(id).into_iter().flat_map(History::whole_bases);
        bases.map(|(start, parts)| (start.offset, parts.values().collect()))
    }

    /// The moments of a shard that can be restored, in the order in which they were written. A clock that went back begins a new window.
    pub(crate) fn windows(&self, shard: &str) -> Vec<RangeInclusive<i64>> {
        let mut windows: Vec<RangeInclusive<i64>> = Vec::new();
        for run in self.runs(shard) {
            let Some(base) = self.first_base(&run) else { continue };
            let earliest = base.second + 1;
            // A log beyond the base may end just before it. If it ends much earlier, the clock has gone back.
            let precedes =
                |span: &&Span| span.last < earliest && (span.to <= base.offset || span.last + LAG_SECONDS_MAX >= earliest);
            let spans = run.logs.iter().map(|(span, _)| span).filter(|span| span.last > 0);
            for span in spans.skip_while(precedes) {
                let first = if span.has(earliest) { earliest } else { span.first };
                match windows.last_mut().filter(|window| first <= window.end() + 1 && span.last + 1 >= *window.start()) {
                    Some(window) => *window = first.min(*window.start())..=span.last.max(*window.end()),
                    None => windows.push(first..=span.last),
                }
            }
        }
        windows
    }

    /// A run's first base: its own, or an earlier one that its beginning follows from.
    fn first_base(&self, run: &Run<'_>) -> Option<Start> {
        let from = run.logs.first()?.0.from;
        let mut first = self.histories[run.id].whole_bases().map(|(start, _)| *start).find(|start| start.offset >= from);
        // The stream orders them, as a clock may have gone back.
        let place = |start: &Start| (start.offset, start.second);
        while let Some(plan) = self.plan_from(run.id, from, |start| first.is_none_or(|first| place(start) < place(&first))) {
            first = Some(plan.start);
        }
        first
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
    fn last_turn(&self) -> Option<(u32, u32)> {
        self.turns.keys().next_back().copied()
    }

    /// The object, its offset and the parent's id.
    fn fork(&self) -> Option<(&Object, u64, &str)> {
        let fork = self.forks.values().next_back()?;
        let Kind::Fork { offset, parent } = &fork.name.kind else { return None };
        Some((fork, *offset, parent))
    }

    fn runs<'a>(&'a self, id: &'a str) -> Vec<Run<'a>> {
        let mut runs: Vec<Run<'_>> = Vec::new();
        let mut end = None;
        for (span, log) in &self.logs {
            match runs.last_mut().filter(|_| end >= Some(span.from)) {
                Some(run) => run.logs.push((*span, log)),
                None => runs.push(Run { id, logs: vec![(*span, log)] }),
            }
            end = end.max(Some(span.to));
        }
        runs
    }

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

    /// Each line is a history's letter, and `log FROM TO FIRST LAST`, `base OFFSET SECOND`, `turn NUMBER` or `fork PARENT OFFSET`.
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
                "turn" => Kind::Turn { number: number(2) as u32, tag: 0 },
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
    fn a_new_primary_s_moments_before_its_base_are_listed_though_its_clock_is_behind() {
        let lines =
            ["a turn 1", "a base 0 900", "a log 0 10 900 910", "b turn 2", "b fork a 10", "b log 10 30 100 110", "b base 20 105"];
        assert_eq!(catalog(&lines).windows(MAIN_SHARD), [901..=910, 100..=110]);
    }

    #[test]
    fn an_offset_before_a_fork_was_written_in_the_parent() {
        let line = catalog(&["a base 0 100", "a log 0 10 100 110", "b fork a 10", "b log 10 20 110 120", "c fork b 20"]);
        assert_eq!([5, 10, 11, 20, 21].map(|offset| line.writer_of("c", offset)), ["a", "a", "b", "b", "c"]);
    }

    /// The clock was ahead for the last log of `a`, and for the second of `b`, where it has come by again.
    pub(crate) const STEPS: &[&str] = &[
        "a turn 1",
        "a base 0 100",
        "a log 0 10 100 110",
        "a log 10 20 9000 9003",
        "b turn 2",
        "b base 0 115",
        "b log 0 10 115 120",
        "b log 10 20 140 143",
        "b log 20 30 124 130",
        "b log 30 40 130 150",
    ];

    #[test]
    fn positions_order_the_moments() {
        let steps = catalog(STEPS);
        assert_eq!(steps.newest(MAIN_SHARD).map(|(last, log)| (last, &*log.name.id)), Some((150, "b")));
        assert_eq!(steps.windows(MAIN_SHARD), [101..=110, 9000..=9003, 116..=120, 140..=143, 124..=150]);
        assert_eq!([112, 130, 141].map(|moment| steps.logs_at(MAIN_SHARD, moment).len()), [0, 1, 2]);
        assert_eq!(catalog(FAILOVER).logs_at(MAIN_SHARD, 120).iter().map(|log| &*log.name.id).collect::<Vec<_>>(), ["a"]);
    }

    /// Logs were taken for one if their times or their offsets touched, so a second that had been twice gave the data of either.
    #[test]
    fn a_second_that_comes_again_has_a_log_for_each_time() {
        let count = |lines: &[&str], moment| catalog(lines).logs_at(MAIN_SHARD, moment).len();
        assert_eq!(count(&["a log 0 10 100 105", "a log 10 20 50 55", "a log 20 30 95 100"], 100), 2);
        assert_eq!(count(&["a log 0 10 95 100", "a log 10 20 50 55", "a log 20 30 100 105"], 100), 2);
        assert_eq!(count(&["a log 0 10 100 110", "a log 10 20 103 108"], 105), 2);
        assert_eq!(count(&["a turn 1", "a log 0 10 100 110", "b turn 2", "b fork a 10", "b log 10 20 103 108"], 105), 2);
        assert_eq!(count(&["a log 0 10 100 105", "a log 10 20 0 0", "a log 20 30 105 110"], 105), 1);
        assert_eq!(count(&["a log 0 10 100 105", "a log 2 12 101 106", "a log 10 20 105 110"], 105), 1, "of two archivers");
    }

    #[test]
    fn a_gap_is_where_writes_are_missing() {
        assert_eq!(catalog(FAILOVER).gaps(MAIN_SHARD), [[140, 140]]);
        assert_eq!(catalog(STEPS).gaps(MAIN_SHARD), [[9003, 115]]);
        let lacking = Vec::from_iter(FAILOVER.iter().copied().filter(|line| *line != "a log 70 100 110 120"));
        assert_eq!(catalog(&lacking).gaps(MAIN_SHARD), [[110, 120], [140, 140]]);
    }

    #[test]
    fn a_successor_with_a_slow_clock_has_its_moments() {
        let catalog =
            catalog(&["a turn 1", "a base 0 100", "a log 0 10 100 110", "b turn 2", "b fork a 10", "b log 10 20 50 53"]);
        assert_eq!(catalog.windows(MAIN_SHARD), [101..=110, 50..=53]);
    }

    #[test]
    fn a_base_with_an_early_time_serves_no_earlier_position() {
        let catalog = catalog(&["a base 0 100", "a log 0 10 100 110", "a log 10 30 50 53", "a base 25 51"]);
        assert_eq!(shape(catalog.plan("a", 5, 105)), Some((0, vec!["a 0..5".to_owned()])));
    }

    #[test]
    fn a_history_goes_on_at_a_hole_that_no_base_has_closed() {
        let mut lines = vec!["a base 0 1", "a log 0 10 1 5", "a log 20 30 7 9"];
        assert_eq!(catalog(&lines).end_of("a"), Some((10, 5)));
        let mut listed = catalog(&lines);
        assert!(listed.has_open_hole());
        listed.fill_holes(&catalog(&["a log 10 20 5 7", "a log 40 50 11 13"]));
        assert_eq!((listed.has_open_hole(), listed.end_of("a")), (false, Some((30, 9))));
        lines.push("a base 25 8");
        assert_eq!(catalog(&lines).end_of("a"), Some((30, 9)));
    }

    #[test]
    fn logs_may_overlap_and_forks_may_lie() {
        let overlapping = catalog(&["a base 0 1", "a log 0 10 1 5", "a log 4 8 2 3", "a log 6 20 3 9"]);
        assert_eq!(shape(overlapping.plan("a", 15, 7)), Some((0, vec!["a 0..10".to_owned(), "a 10..15".to_owned()])));
        assert!(catalog(&["a fork b 0", "b fork a 0"]).plan("a", 0, 7).is_none());
    }
}
