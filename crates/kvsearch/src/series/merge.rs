//! Checks the user's permissions, and sorts the series of all shards or nodes, in slices.

use super::SeriesJob;
use super::query::Selection;
use super::tasks::FoundSeries;
use crate::budget::Budget;
use crate::cluster::Transfer;
use crate::command::{Context, SearchAction, Then};
use crate::wire::{Decoder, Encoder};
use kvshard::types::time_series::Labels;
use kvshard::{Error, Reply};
use std::collections::BTreeMap;
use std::sync::Arc;

const FORBIDDEN: Error =
    Error::Text("NOPERM TSDB: current user doesn't have read permission to one or more keys that match the specified filter");
const SERIES_NANOS: usize = 400;

/// The elements of a reply, by their group and name. That is the key, or a label's name or value.
#[derive(Default)]
pub(super) struct SortedSeries(pub BTreeMap<[Box<[u8]>; 2], FoundSeries>);

impl SortedSeries {
    pub(super) fn add_all(
        mut self,
        job: Arc<SeriesJob>,
        mut found: impl Iterator<Item = FoundSeries> + 'static,
        context: &mut Context<'_>,
        reply: &mut Reply<'_>,
        then: impl Then<SortedSeries>,
    ) -> Result<SearchAction, Error> {
        let mut budget = Budget::SLICE;
        while !budget.is_spent() {
            let Some(series) = found.next() else { return then(self, context, reply) };
            budget.spend(SERIES_NANOS + 4 * series.labels.as_bytes().len());
            if (context.may_read_key)(job.db, &series.key) {
                self.add(&job, series);
            } else if job.query.reads_samples() {
                return Err(FORBIDDEN);
            }
        }
        crate::memory::check()?;
        Ok(SearchAction::pause(move |context, reply| self.add_all(job, found, context, reply, then)))
    }

    fn add(&mut self, job: &SeriesJob, series: FoundSeries) {
        let query = &job.query;
        if let Selection::LabelNames | Selection::ValuesOf(_) = &query.selection {
            for label @ [name, value] in series.labels.iter() {
                let text = if let Selection::ValuesOf(wanted) = &query.selection {
                    (**wanted == *name).then_some(value)
                } else {
                    Some(name)
                };
                let witness =
                    || FoundSeries { key: series.key.clone(), labels: Labels::from_iter(label), ..FoundSeries::default() };
                text.into_iter().for_each(|text| _ = self.0.entry([Box::default(), text.into()]).or_insert_with(witness));
            }
            return;
        }
        let group = match &query.grouping {
            Some((label, _)) => series.labels.iter().find(|[name, _]| **name == **label).map(|[_, value]| value.into()),
            None => (series.rows > 0 || !query.skips_empty).then(Box::default),
        };
        self.0.extend(group.map(|group| ([group, series.key.clone()], series)));
    }
}

impl Transfer for Vec<FoundSeries> {
    fn items(&self) -> usize {
        self.len()
    }

    fn encode_item(&mut self, out: &mut Encoder) {
        if let Some(series) = self.pop() {
            out.bytes(&series.key).bytes(series.labels.as_bytes()).count(series.rows).bytes(&series.body);
        }
    }

    fn decode_item(&mut self, input: &mut Decoder<'_>) -> Result<(), Error> {
        self.push(FoundSeries {
            key: input.bytes()?.into(),
            labels: Labels::from_bytes(input.bytes()?),
            rows: input.addend()?,
            body: input.bytes()?.into(),
        });
        Ok(())
    }
}
