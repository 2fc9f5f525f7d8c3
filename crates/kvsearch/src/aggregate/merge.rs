//! The client's core's part of a pipeline: reads the results of a stage in order, and feeds them to the next stage.

use super::partial::{Group, Partial, check_held};
use super::pipeline::{End, Grouping, Pipeline, run_steps};
use super::table::{Row, Table, row_bytes};
use crate::budget::Budget;
use crate::command::{Context, SearchAction, Then};
use crate::expression::Work;
use kvshard::{Error, Reply};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// What it costs to look at the first row or group of one shard.
const COMPARE_NANOS: usize = 30;

pub(crate) struct Merge {
    pipeline: Arc<Pipeline>,
    /// The caller's rows, which the first stage has not seen.
    given: std::vec::IntoIter<Row>,
    /// The results of the last complete stage.
    sources: Vec<Partial>,
    /// How many rows or groups have been taken from `given` or `sources`.
    taken: usize,
    /// The shards' parts of the group that is being merged.
    parts: Vec<Group>,
    /// The stage that gets the rows. `None`: they go to `table`.
    target: Option<Partial>,
    table: Table,
    table_bytes: usize,
}

impl Merge {
    /// Continues where the shards have stopped. `earlier`: the number of rows of earlier passes.
    pub(super) fn of_shards(partials: Vec<Partial>, earlier: usize) -> Merge {
        let mut merge = Merge::of_rows(&partials[0].pipeline, Vec::new());
        merge.advance(partials);
        merge.taken = earlier;
        merge
    }

    /// Runs all stages on rows from [`Pipeline::load`]. Their order breaks ties.
    pub(crate) fn of_rows(pipeline: &Arc<Pipeline>, rows: Vec<Row>) -> Merge {
        Merge {
            pipeline: pipeline.clone(),
            given: rows.into_iter(),
            sources: Vec::new(),
            taken: 0,
            parts: Vec::new(),
            target: Some(Partial::new(pipeline, 0)),
            table: Table { columns: pipeline.columns.clone(), rows: VecDeque::new(), total: 0 },
            table_bytes: 0,
        }
    }

    /// Gives the result to `then`, after as many pauses as it takes.
    pub(crate) fn run(
        mut self,
        context: &mut Context<'_>,
        reply: &mut Reply<'_>,
        then: impl Then<Table>,
    ) -> Result<SearchAction, Error> {
        let (pipeline, mut budget) = (self.pipeline.clone(), Budget::SLICE);
        while !budget.is_spent() {
            budget.spend(COMPARE_NANOS * self.sources.len());
            let has_more = match self.sources.first().map(|source| &pipeline.stages[source.stage].end) {
                None => self.given.next().map(|row| self.pass_on(row, &mut budget)).transpose()?.is_some(),
                Some(End::Sort { window, .. }) => self.next_row(window, &mut budget)?,
                Some(End::Group(grouping)) => self.next_group(grouping, &mut budget)?,
            };
            if !has_more {
                let Some(complete) = self.target.take() else {
                    self.table.total = self.table.total.max(self.table.rows.len());
                    return then(self.table, context, reply);
                };
                self.advance(vec![complete]);
            }
        }
        crate::memory::check()?;
        Ok(SearchAction::pause(move |context, reply| self.run(context, reply, then)))
    }

    fn advance(&mut self, sources: Vec<Partial>) {
        let next = sources[0].stage + 1;
        self.target = (next < self.pipeline.stages.len()).then(|| Partial::new(&self.pipeline, next));
        self.table.total = sources.iter().map(|source| source.sorted).sum();
        (self.sources, self.taken) = (sources, 0);
    }

    /// Returns false at the end. The rows behind the window are taken too, so that they are freed in slices.
    fn next_row(&mut self, window: &Range<usize>, budget: &mut Budget) -> Result<bool, Error> {
        let mut candidates = self.sources.iter_mut().map(|source| &mut source.rows).filter(|rows| rows.len() > 0);
        let first =
            if self.taken < window.end { candidates.min_by(|a, b| a.first_key().cmp(&b.first_key())) } else { candidates.next() };
        let Some((_, row)) = first.and_then(|rows| rows.pop_first()) else { return Ok(false) };
        if window.contains(&self.taken) {
            self.pass_on(row, budget)?;
        } else {
            self.taken += 1;
            budget.spend(row_bytes(&row));
        }
        Ok(true)
    }

    /// Returns false at the end. A large group takes several calls.
    fn next_group(&mut self, grouping: &Grouping, budget: &mut Budget) -> Result<bool, Error> {
        if self.parts.is_empty() {
            let first = self.sources.iter().filter_map(|source| source.groups.by_key.keys().next()).min().cloned();
            let entries = self.sources.iter_mut().filter_map(|source| source.groups.by_key.first_entry());
            self.parts.extend(entries.filter(|entry| Some(entry.key()) == first.as_ref()).map(|entry| entry.remove()));
        }
        while let [whole, .., part] = &mut self.parts[..] {
            match part.reductions.len().checked_sub(1) {
                Some(last) if whole.reductions[last].merge(&mut part.reductions[last], budget) => part.reductions.truncate(last),
                Some(_) => return Ok(true),
                None => drop(self.parts.pop()),
            }
        }
        let Some(group) = self.parts.pop() else { return Ok(false) };
        budget.spend(group.bytes());
        let mut row = group.values;
        row.extend(group.reductions.into_iter().zip(&grouping.reducers).map(|(reduction, reducer)| reduction.finish(reducer)));
        self.pass_on(row, budget).map(|()| true)
    }

    fn pass_on(&mut self, mut row: Row, budget: &mut Budget) -> Result<(), Error> {
        let mut work = Work::default();
        self.taken += 1;
        if let Some(target) = &mut self.target {
            target.add(&mut row, &self.taken.to_be_bytes(), None, &mut work)?;
        } else if run_steps(&self.pipeline.tail, &mut row, &mut work)? {
            self.table_bytes += row_bytes(&row) + self.table.name_bytes();
            self.table.rows.push_back(row);
        }
        budget.spend(work.nanos());
        check_held(self.table_bytes)
    }
}
