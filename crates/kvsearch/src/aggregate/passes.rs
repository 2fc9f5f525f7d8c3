//! An aggregation whose rows are fetched in passes, so that a cursor computes and holds a part of them at a time.
//!
//! Rows have a total order. A pass runs the query again, and each shard keeps its first rows behind the last pass. The merge takes
//! them up to the first order key at which a shard has stopped.
//!
//! Without SORTBY, a pass reads about as many rows as all passes before it, which spreads the cost of running the query again.
//! With SORTBY it reads all that fit, because a write can move a row across the border of two passes.

use super::merge::Merge;
use super::order::OrderKey;
use super::partial::{Batch, Partial};
use super::pipeline::{End, Pipeline, Stage};
use super::table::Table;
use crate::cluster::{Job, Role};
use crate::command::{Context, SearchAction, Then};
use crate::matching;
use crate::matching::Warnings;
use crate::query::Query;
use kvshard::Error;
use std::sync::Arc;

/// The most rows that a pass without SORTBY reads ahead.
const AHEAD_ROWS_MAX: usize = 8192;

/// The next pass of an aggregation.
pub(crate) struct Pass {
    job: Job,
    query: Arc<Query>,
    pipeline: Arc<Pipeline>,
    /// The order key of the last row of earlier passes, and the number of their rows.
    after: OrderKey,
    taken: usize,
    /// The number that replies start with; `None` until it is counted.
    total: Option<usize>,
}

pub(crate) struct Fetched {
    pub table: Table,
    /// `None`: these are the last rows.
    pub next: Option<Pass>,
    pub warnings: Warnings,
}

impl Pass {
    pub(crate) fn first(job: Job, query: Query, mut pipeline: Pipeline, counts: bool) -> Pass {
        if let Some(k) = query.nearest {
            pipeline.stages.insert(0, Stage { steps: Vec::new(), end: End::Sort { keys: Vec::new(), window: 0..k } });
        }
        Pass {
            job,
            query: Arc::new(query),
            pipeline: Arc::new(pipeline),
            after: OrderKey::new(),
            taken: 0,
            total: (!counts).then_some(0),
        }
    }

    /// Gives the rows to `then`. It may stop after `rows_min` of them, unless a later stage needs all.
    pub(crate) fn run(self, context: &Context<'_>, rows_min: usize, then: impl Then<Fetched>) -> Result<SearchAction, Error> {
        let batch = self.job.step().map_or_else(|| Ok(self.batch(context, rows_min)), |mut step| Batch::decode(&mut step))?;
        let nodes = if let Role::Coordinator { primaries } = context.role { primaries } else { 1 };
        let job = self.job.at_step(|out| batch.share(nodes).encode(out));
        let batch = batch.share(context.shards);
        let knn_distance = self.query.nearest.and(self.query.distance_names().count().checked_sub(1));
        let pipeline = self.pipeline.clone();
        let partial = move || Partial::for_shard(&pipeline, knn_distance, batch.clone());
        matching::run(context, job, self.query.clone(), partial, move |mut found, context, reply| {
            let horizon = found.collectors.iter().filter_map(Partial::horizon).min().cloned();
            if let Some(horizon) = &horizon {
                found.collectors.iter_mut().for_each(|partial| partial.rows.truncate_after(horizon));
            }
            let taken = self.taken + found.collectors.iter().map(|partial| partial.rows.len()).sum::<usize>();
            let warnings = found.warnings;
            let has_more =
                !warnings.has_timed_out && matches!(&self.pipeline.stages[0].end, End::Sort { window, .. } if taken < window.end);
            Merge::of_shards(found.collectors, self.taken).run(context, reply, move |mut table, context, reply| {
                table.total = self.total.unwrap_or(table.total);
                let next = horizon.filter(|_| has_more).map(|after| Pass { after, taken, total: Some(table.total), ..self });
                then(Fetched { table, next, warnings }, context, reply)
            })
        })
    }

    /// For all shards together.
    fn batch(&self, context: &Context<'_>, rows_min: usize) -> Batch {
        let all =
            Batch { after: self.after.clone(), counts: self.total.is_none() && self.pipeline.stages.len() == 1, ..Batch::ALL };
        match &self.pipeline.stages[..] {
            [Stage { end: End::Sort { keys, .. }, .. }] if rows_min < usize::MAX => {
                let rows_max = if keys.is_empty() { rows_min.max(self.taken.min(AHEAD_ROWS_MAX)) } else { usize::MAX };
                Batch { rows_min, rows_max, bytes_max: (context.batch_bytes)(), ..all }
            }
            _ => all,
        }
    }
}
