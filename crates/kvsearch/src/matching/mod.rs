//! Runs a query on all shards, in slices and in as few rounds as it allows (`docs/design/indexes.md`).

mod candidates;
mod clauses;
mod evaluator;
mod hit;
mod matcher;
mod nearest;
mod ordered;
mod proximity;
mod scoring;
#[cfg(test)]
pub(crate) mod tests;
mod totals;
mod visitor;
mod vocabulary;
mod walk;

pub(crate) use evaluator::DOCUMENT_COST_MAX;
pub(crate) use hit::{Collector, Demand, Hit, Ranking};
pub(crate) use scoring::Explanation;

use crate::cluster::{Job, Transfer};
use crate::command::{Context, SearchAction, Slice, Task, Then};
use crate::indexes::Reader;
use crate::query::Query;
use crate::wire::{Decoder, Encoder, encode};
use kvshard::{Error, Reply};
use matcher::Matcher;
use roaring::RoaringBitmap;
use std::sync::Arc;
use totals::Totals;

pub(crate) struct Found<C> {
    /// In the order of the shards.
    pub collectors: Vec<C>,
    pub warnings: Warnings,
    matchers: Vec<(Reader, Matcher)>,
}

/// Why a result may lack matches.
#[derive(Clone, Copy, Default)]
pub(crate) struct Warnings {
    /// A pattern had more terms than `max_prefix_expansions`.
    pub is_truncated: bool,
    pub has_timed_out: bool,
}

impl Warnings {
    pub(crate) fn texts(self) -> impl Iterator<Item = &'static str> {
        [
            self.has_timed_out.then_some("Timeout limit was reached"),
            self.is_truncated.then_some("Max prefix expansions limit was reached"),
        ]
        .into_iter()
        .flatten()
    }

    pub(crate) fn write(self, reply: &mut Reply<'_>) {
        reply.array(self.texts().count());
        self.texts().for_each(|text| reply.simple(text));
    }
}

/// Gives each shard's matches to a collector of its own, and then the collectors to `then`.
pub(crate) fn run<C: Collector>(
    context: &Context<'_>,
    job: Job,
    query: Arc<Query>,
    collector: impl Fn() -> C + Clone + 'static,
    then: impl Then<Found<C>>,
) -> Result<SearchAction, Error> {
    let totals = job.input().map(|mut input| Totals::decode(&mut input, &query)).transpose()?;
    Run { job, query, collector, then }.begin(context, totals.map(Arc::new))
}

struct Run<F, T> {
    job: Job,
    query: Arc<Query>,
    collector: F,
    then: T,
}

impl<C: Collector, F: Fn() -> C + Clone + 'static, T: Then<Found<C>>> Run<F, T> {
    /// Other nodes keep nothing between rounds, and begin anew with the totals so far.
    fn begin(self, context: &Context<'_>, totals: Option<Arc<Totals>>) -> Result<SearchAction, Error> {
        let shards = if self.job.definition().slot().is_some() { 1 } else { context.shards };
        let totals = totals.or_else(|| (context.shards > 1).then(Arc::default));
        let input = encode(|out| totals.as_deref().unwrap_or(&Totals::default()).encode(out));
        let query = self.query.clone();
        let collector = self.collector.clone();
        let task = move |reader| Matching::new(reader, Matcher::new(query.clone(), shards, totals.clone()), collector());
        self.job
            .clone()
            .gather(context, input.clone(), task, move |tasks, context, reply| self.go_on(tasks, &input, context, reply))
    }

    /// `input`: the totals with which the tasks began.
    fn go_on(
        self,
        mut tasks: Vec<Matching<C>>,
        input: &[u8],
        context: &mut Context<'_>,
        reply: &mut Reply<'_>,
    ) -> Result<SearchAction, Error> {
        if tasks.iter().all(|task| task.awaited.is_none()) || tasks.iter().any(|task| task.warnings.has_timed_out) {
            return (self.then)(Found::of(tasks), context, reply);
        }
        let mut totals = Totals::decode(&mut Decoder::new(input), &self.query)?;
        tasks.iter_mut().filter_map(|task| task.awaited.take()).for_each(|part| totals.add(part));
        let totals = Arc::new(totals);
        if tasks.iter().any(|task| task.is_remote) {
            return self.begin(context, Some(totals));
        }
        tasks.iter_mut().for_each(|task| task.matcher.learn(&totals));
        let input = input.to_vec();
        Ok(SearchAction::scatter(tasks, move |tasks, context, reply| match self.job.is_local(context)? {
            true => self.go_on(tasks, &input, context, reply),
            false => self.begin(context, None),
        }))
    }
}

impl<C: Collector> Found<C> {
    fn of(tasks: Vec<Matching<C>>) -> Found<C> {
        let warnings = Warnings {
            is_truncated: tasks.iter().any(|task| task.warnings.is_truncated),
            has_timed_out: tasks.iter().any(|task| task.warnings.has_timed_out),
        };
        let (matchers, collectors) = tasks.into_iter().map(|task| ((task.reader, task.matcher), task.collector)).unzip();
        Found { collectors, warnings, matchers }
    }

    /// Collects some matches again, given by their ids in each shard of this node. Those that no longer match are left out.
    pub(crate) fn revisit(self, ids: Vec<RoaringBitmap>, then: impl Then<Found<C>>) -> SearchAction {
        let tasks = self.matchers.into_iter().zip(self.collectors).zip(ids).map(|(((reader, mut matcher), collector), ids)| {
            if !ids.is_empty() {
                matcher.revisit(ids);
            }
            Matching { warnings: self.warnings, ..Matching::new(reader, matcher, collector) }
        });
        SearchAction::scatter(tasks, |tasks, context, reply| then(Found::of(tasks), context, reply))
    }
}

/// One shard's task.
struct Matching<C> {
    reader: Reader,
    matcher: Matcher,
    collector: C,
    /// The shard's part of the totals, if it needs those to go on.
    awaited: Option<Totals>,
    warnings: Warnings,
    /// The task has not run here, and only holds another one's results.
    is_remote: bool,
}

impl<C> Matching<C> {
    fn new(reader: Reader, matcher: Matcher, collector: C) -> Self {
        Matching { reader, matcher, collector, awaited: None, warnings: Warnings::default(), is_remote: false }
    }
}

impl<C: Collector> Task for Matching<C> {
    fn run(&mut self, slice: &mut Slice<'_>) -> Result<bool, Error> {
        if self.matcher.is_done() {
            return Ok(true);
        }
        let whole = slice.budget;
        let fields = || self.matcher.query().fields_needed().max(self.collector.last_field().map_or(1, |last| last + 1));
        let Some((view, budget)) = self.reader.open_early(slice, &fields)? else { return Ok(false) };
        while !self.matcher.is_done() && self.awaited.is_none() && !budget.is_spent() {
            self.matcher.advance(view, &mut self.collector, whole, budget)?;
            self.awaited = self.matcher.awaited();
        }
        self.collector.end_slice(view, budget)?;
        self.warnings.is_truncated |= self.matcher.is_done() && self.matcher.is_truncated();
        Ok(self.matcher.is_done() || self.awaited.is_some())
    }

    fn stop(&mut self) -> bool {
        self.warnings.has_timed_out |= self.matcher.stop();
        true
    }
}

impl<C: Collector> Transfer for Matching<C> {
    fn encode_head(&self, out: &mut Encoder) {
        out.flag(self.warnings.is_truncated).flag(self.warnings.has_timed_out).list(&self.awaited, |out, part| part.encode(out));
        self.collector.encode_head(out);
    }

    fn decode_head(&mut self, input: &mut Decoder<'_>) -> Result<(), Error> {
        self.is_remote = true;
        self.warnings = Warnings { is_truncated: input.flag()?, has_timed_out: input.flag()? };
        self.awaited = input.option(|input| Totals::decode(input, self.matcher.query()))?;
        self.collector.decode_head(input)
    }

    fn items(&self) -> usize {
        self.collector.items()
    }

    fn encode_item(&mut self, out: &mut Encoder) {
        self.collector.encode_item(out);
    }

    fn decode_item(&mut self, input: &mut Decoder<'_>) -> Result<(), Error> {
        self.collector.decode_item(input)
    }
}
