//! Writes the reply in slices, and reduces the groups on the way.

use super::SeriesJob;
use super::merge::SortedSeries;
use super::query::{Selection, ShownLabels};
use super::tasks::FoundSeries;
use crate::budget::Budget;
use crate::command::SearchAction;
use kvshard::series_settings::Aggregator;
use kvshard::types::time_series::replies::{begin_entry, begin_named, write_labels, write_row};
use kvshard::types::time_series::{Accumulator, RangeQuery};
use kvshard::{Error, Reply};
use std::collections::BTreeMap;
use std::sync::Arc;

const STEP_NANOS: usize = 100;

pub(super) struct Rendering {
    job: Arc<SeriesJob>,
    rest: SortedSeries,
    group: SeriesGroup,
    out: Vec<u8>,
    entries: usize,
}

/// The group that is being reduced, or written.
#[derive(Default)]
struct SeriesGroup {
    keys: Vec<Box<[u8]>>,
    /// How many rows of the next series are in `rows`.
    taken: usize,
    rows: BTreeMap<u64, Accumulator>,
    is_complete: bool,
}

impl Rendering {
    pub(super) fn new(job: Arc<SeriesJob>, rest: SortedSeries) -> Rendering {
        Rendering { job, rest, group: SeriesGroup::default(), out: Vec::new(), entries: 0 }
    }

    pub(super) fn run(mut self, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
        let job = self.job.clone();
        let mut budget = Budget::SLICE;
        while !self.rest.0.is_empty() || self.group.is_complete {
            if budget.is_spent() {
                return crate::memory::check().map(|()| SearchAction::pause(move |_, reply| self.run(reply)));
            }
            let before = self.out.len();
            match (&job.query.grouping, &job.query.selection) {
                (Some((_, reducer)), Selection::Range(range)) if self.group.is_complete => self.write_reduced(*reducer, range),
                (Some((label, reducer)), Selection::Range(range)) => self.reduce(label, *reducer, range),
                _ => self.rest.0.pop_first().into_iter().for_each(|([_, name], series)| self.write_series(&name, &series)),
            }
            budget.spend(STEP_NANOS + (self.out.len() - before) / 4);
        }
        if job.query.reads_samples() {
            begin_named(reply, self.entries)
        } else {
            reply.set(self.entries)
        }
        reply.encoded(&self.out);
        Ok(SearchAction::Done)
    }

    fn write_series(&mut self, name: &[u8], series: &FoundSeries) {
        let query = &self.job.query;
        let r = &mut self.job.reply(&mut self.out);
        self.entries += 1;
        if !query.reads_samples() {
            return r.bulk(name);
        }
        let range = if let Selection::Range(range) = &query.selection { Some(range) } else { None };
        begin_entry(r, name, 2 + usize::from(r.resp3 && range.is_some()));
        write_shown(r, &query.shown, series.labels.iter());
        range
            .iter()
            .for_each(|range| write_metadata(r, b"aggregators", range.aggregators(0).iter().map(|aggregator| aggregator.name())));
        if range.is_some() || series.rows == 0 {
            r.array(series.rows);
        }
        r.encoded(&series.body);
    }

    /// Takes one row, or ends a series.
    fn reduce(&mut self, label: &[u8], reducer: Aggregator, range: &RangeQuery) {
        let group = &mut self.group;
        if let Some(sample) = self.rest.0.values().next().and_then(|series| series.samples(group.taken).next()) {
            group.taken += 1;
            group
                .rows
                .entry(if range.is_reverse { !sample.time } else { sample.time })
                .or_insert_with(|| Accumulator::new(reducer))
                .add(sample);
            if group.rows.len() > range.rows_max {
                group.rows.pop_last();
            }
            return;
        }
        let Some(([value, key], _)) = self.rest.0.pop_first() else { return };
        group.taken = 0;
        group.keys.push(key);
        group.is_complete = self.rest.0.keys().next().is_none_or(|[next, _]| *next != value);
        if group.is_complete {
            let r = &mut self.job.reply(&mut self.out);
            let shown = &self.job.query.shown;
            let sources = group.keys.join(&b',');
            let labels = [[label, &value], [b"__reducer__", reducer.name().as_bytes()], [b"__source__", &sources]];
            begin_entry(r, &[label, &value].join(&b'='), if r.resp3 { 4 } else { 2 });
            write_shown(r, shown, labels.into_iter().take(if r.resp3 && matches!(shown, ShownLabels::All) { 1 } else { 3 }));
            write_metadata(r, b"reducers", [reducer.name()].into_iter());
            write_metadata(r, b"sources", group.keys.iter());
            r.array(group.rows.len());
            self.entries += 1;
        }
    }

    /// Writes one row, or ends the group.
    fn write_reduced(&mut self, reducer: Aggregator, range: &RangeQuery) {
        let Some((order_key, accumulator)) = self.group.rows.pop_first() else { return self.group = SeriesGroup::default() };
        let empty = if matches!(reducer, Aggregator::Count | Aggregator::CountNan) { 0.0 } else { f64::NAN };
        write_row(
            &mut self.job.reply(&mut self.out),
            if range.is_reverse { !order_key } else { order_key },
            &[accumulator.result().unwrap_or(empty)],
        );
    }
}

fn write_shown<'a>(r: &mut Reply<'_>, shown: &'a ShownLabels, labels: impl Iterator<Item = [&'a [u8]; 2]> + Clone) {
    match shown {
        ShownLabels::None => begin_named(r, 0),
        ShownLabels::All => write_labels(r, labels),
        ShownLabels::Selected(names) => {
            let find = |wanted| labels.clone().find(|[name, _]| name.eq_ignore_ascii_case(wanted)).unwrap_or([wanted, b""]);
            write_labels(r, names.args().iter().map(find));
        }
    }
}

/// Only RESP3 has these.
fn write_metadata(r: &mut Reply<'_>, name: &[u8], texts: impl ExactSizeIterator<Item: AsRef<[u8]>>) {
    if r.resp3 {
        r.map(1);
        r.bulk(name);
        r.array(texts.len());
        texts.for_each(|text| r.bulk(text.as_ref()));
    }
}
