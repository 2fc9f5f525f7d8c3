//! An aggregation whose rows are fetched in passes, so that a cursor holds a part of them at a time.
//!
//! Rows have a total order. A pass runs the query again, and each shard keeps as many of its first rows behind the last pass as fit.
//! The merge takes them up to the first place at which a shard has stopped. If all rows fit, there is one pass.

use super::merge::Merge;
use super::order::OrderKey;
use super::partial::{Batch, Partial};
use super::pipeline::{End, Pipeline};
use super::table::Table;
use crate::command::{Context, SearchAction};
use crate::matching;
use crate::query::Query;
use kvshard::{Error, Reply};
use std::sync::Arc;

/// The next pass of an aggregation.
pub(crate) struct Pass {
    query: Arc<Query>,
    pipeline: Arc<Pipeline>,
    /// The place of the last row of earlier passes, and the number of their rows.
    after: OrderKey,
    taken: usize,
}

pub(crate) struct Fetched {
    pub table: Table,
    /// `None`: these are the last rows.
    pub next: Option<Pass>,
    /// A pattern had more terms than it may stand for.
    pub is_truncated: bool,
}

impl Pass {
    pub(crate) fn first(query: Query, pipeline: Arc<Pipeline>) -> Pass {
        Pass { query: Arc::new(query), pipeline, after: OrderKey::new(), taken: 0 }
    }

    /// Gives the rows to `then`. It may stop after `rows_min` of them, unless a later stage needs all.
    pub(crate) fn run(
        self,
        context: &Context<'_>,
        rows_min: usize,
        then: impl FnOnce(Fetched, &mut Context<'_>, &mut Reply<'_>) -> Result<SearchAction, Error> + 'static,
    ) -> SearchAction {
        let end = match &self.pipeline.stages[0].end {
            End::Sort { window, .. } if self.pipeline.stages.len() == 1 && rows_min < usize::MAX => Some(window.end),
            _ => None,
        };
        let bytes_max = end.map_or(usize::MAX, |_| (context.batch_bytes)() / context.shards);
        let batch = Batch { after: self.after.clone(), rows_min: rows_min.div_ceil(context.shards), bytes_max };
        let knn_distance = self.query.nearest.and(self.query.distance_names().count().checked_sub(1));
        let partials = (0..context.shards).map(|_| Partial::for_shard(&self.pipeline, knn_distance, batch.clone())).collect();
        matching::run(self.query.clone(), partials, move |mut found, context, reply| {
            let horizon = found.collectors.iter().filter_map(Partial::horizon).min().cloned();
            if let Some(horizon) = &horizon {
                found.collectors.iter_mut().for_each(|partial| partial.rows.truncate_after(horizon));
            }
            let earlier = self.taken;
            let taken = earlier + found.collectors.iter().map(|partial| partial.rows.len()).sum::<usize>();
            let next = horizon.filter(|_| Some(taken) < end).map(|after| Pass { after, taken, ..self });
            let is_truncated = found.is_truncated;
            Merge::of_shards(found.collectors, earlier)
                .run(context, reply, move |table, context, reply| then(Fetched { table, next, is_truncated }, context, reply))
        })
    }
}
