//! Runs a query on all shards, in slices and in as few rounds as it allows (`docs/design/indexes.md`).

mod candidates;
mod evaluator;
mod hit;
mod matcher;
mod proximity;
mod scoring;
#[cfg(test)]
mod tests;
mod vocabulary;
mod walk;

pub use evaluator::DOCUMENT_COST_MAX;
pub use hit::{Collector, Hit, View, key_order};
pub use scoring::Explanation;

use crate::command::{Context, SearchAction, Slice, Task};
use crate::query::Query;
use kvshard::{Error, Reply};
use matcher::Matcher;
use roaring::RoaringBitmap;
use std::sync::Arc;

pub struct Found<C> {
    /// In the order of the shards.
    pub collectors: Vec<C>,
    pub query: Arc<Query>,
    /// A pattern had more terms than `max_prefix_expansions`.
    pub is_truncated: bool,
    matchers: Vec<Matcher>,
}

/// Gives each shard's matches to its collector, and then the collectors to `then`.
pub fn run<C: Collector>(
    query: impl Into<Arc<Query>>,
    collectors: Vec<C>,
    then: impl FnOnce(Found<C>, &mut Context<'_>, &mut Reply<'_>) -> Result<SearchAction, Error> + 'static,
) -> SearchAction {
    let query = query.into();
    let shards = collectors.len();
    rounds(collectors.into_iter().map(|collector| Matching(Matcher::new(query.clone(), shards), collector)).collect(), then)
}

impl<C: Collector> Found<C> {
    /// Collects some matches again, given by their ids in each shard. Those that no longer match are left out.
    pub fn revisit(
        mut self,
        ids: Vec<RoaringBitmap>,
        then: impl FnOnce(Found<C>, &mut Context<'_>, &mut Reply<'_>) -> Result<SearchAction, Error> + 'static,
    ) -> SearchAction {
        self.matchers.iter_mut().zip(ids).for_each(|(matcher, ids)| matcher.select(ids));
        rounds(
            self.matchers.into_iter().zip(self.collectors).map(|(matcher, collector)| Matching(matcher, collector)).collect(),
            then,
        )
    }
}

struct Matching<C>(Matcher, C);

impl<C: Collector> Task for Matching<C> {
    fn run(&mut self, slice: &mut Slice<'_>) -> Result<bool, Error> {
        self.0.run(slice, &mut self.1)
    }
}

fn rounds<C: Collector>(
    tasks: Vec<Matching<C>>,
    then: impl FnOnce(Found<C>, &mut Context<'_>, &mut Reply<'_>) -> Result<SearchAction, Error> + 'static,
) -> SearchAction {
    SearchAction::scatter(tasks, move |mut tasks, context, reply| {
        if !tasks[0].0.is_done() {
            Matcher::exchange(&mut tasks.iter_mut().map(|task| &mut task.0).collect::<Vec<_>>());
            return Ok(rounds(tasks, then));
        }
        let (matchers, collectors): (Vec<_>, _) = tasks.into_iter().map(|task| (task.0, task.1)).unzip();
        let (query, is_truncated) = (matchers[0].query.clone(), matchers[0].is_truncated());
        then(Found { collectors, query, is_truncated, matchers }, context, reply)
    })
}
