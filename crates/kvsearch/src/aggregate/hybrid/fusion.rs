//! Each shard's best matches of the two queries, and their fusion into one ranking on the client's core.

use super::request::Method;
use crate::aggregate::best::Best;
use crate::aggregate::merge::Merge;
use crate::aggregate::order::{self, OrderKey};
use crate::aggregate::partial::check_held;
use crate::aggregate::pipeline::{End, Pipeline};
use crate::aggregate::table::{Column, Row, Table, decode_row, encode_row, row_bytes};
use crate::budget::Budget;
use crate::cluster::Transfer;
use crate::command::{Context, SearchAction, Then};
use crate::expression::{Text, Value, Work};
use crate::matching::{Collector, Hit};
use crate::vector::Metric;
use crate::wire::{Decoder, Encoder};
use kvshard::{Error, Reply};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The positions of the two queries in arrays.
pub(super) const TEXT: usize = 0;
pub(super) const VECTOR: usize = 1;

const COMPARE_NANOS: usize = 40;
const INSERT_NANOS: usize = 300;

/// A column that the fusion fills.
#[derive(Clone, Copy)]
pub(super) enum Given {
    Key,
    FusedScore,
    ScoreOf(usize),
}

/// What all cores know of the command.
pub(super) struct Plan {
    pub pipeline: Arc<Pipeline>,
    /// The first columns of a row.
    pub given: Vec<Given>,
    /// As the reply shows them.
    pub columns: Arc<[Column]>,
    pub method: Method,
    pub metric: Metric,
    /// How many matches of each query count.
    pub windows: [usize; 2],
}

/// One shard's best matches of one query.
pub(super) struct Window {
    plan: Arc<Plan>,
    matches: Best<Match>,
}

struct Match {
    key: Text,
    score: f64,
    row: Row,
}

impl Window {
    /// Makes the collectors for one of the queries.
    pub(super) fn maker(plan: &Arc<Plan>, query: usize) -> impl Fn() -> Window + Clone + use<> {
        let plan = plan.clone();
        move || Window { plan: plan.clone(), matches: Best::new(plan.windows[query]) }
    }
}

impl Collector for Window {
    fn collect(&mut self, hit: &Hit<'_>, budget: &mut Budget) -> Result<(), Error> {
        budget.spend_on_reads(hit.view.shard);
        let (sorted_by, score) = match (hit.distances, self.plan.metric) {
            (&[Some(distance)], Metric::L2) => (distance, 1.0 / (1.0 + distance)),
            (&[Some(distance)], Metric::Ip | Metric::Cosine) => (distance, 1.0 - distance / 2.0),
            _ => (-hit.score, hit.score),
        };
        let order_key = order::rank(Some(sorted_by), hit.key());
        budget.spend(COMPARE_NANOS);
        if self.matches.admits(&order_key) && !hit.is_deferred(|| self.plan.pipeline.needs_document()) {
            let mut work = Work::default();
            let row = self.plan.pipeline.load(hit, &mut work)?;
            let bytes = row_bytes(&row) + hit.key().len();
            self.matches.insert(order_key, Match { key: Text::from(hit.key()), score, row }, bytes);
            budget.spend(INSERT_NANOS + work.nanos());
        }
        check_held(self.matches.bytes())
    }

    fn is_full(&self) -> bool {
        self.matches.is_full()
    }

    fn last_field(&self) -> Option<usize> {
        self.plan.pipeline.last_field()
    }
}

impl Transfer for Window {
    fn items(&self) -> usize {
        self.matches.len()
    }

    fn encode_item(&mut self, out: &mut Encoder) {
        let Some((order_key, Match { key, score, row })) = self.matches.pop_first() else { return };
        encode_row(&row, out.bytes(&order_key).bytes(&key).double(score));
    }

    fn decode_item(&mut self, input: &mut Decoder<'_>) -> Result<(), Error> {
        let order_key = input.bytes()?.into();
        let found =
            Match { key: input.bytes()?.into(), score: input.double()?, row: decode_row(self.plan.pipeline.width, input)? };
        let bytes = row_bytes(&found.row);
        self.matches.insert(order_key, found, bytes);
        Ok(())
    }
}

/// A match moves from `windows` through `by_key` and `by_score` to `rows`.
pub(super) struct Fusion {
    plan: Arc<Plan>,
    windows: [Vec<Window>; 2],
    /// How many matches have been taken from each query's windows.
    ranks: [usize; 2],
    by_key: BTreeMap<Text, Fused>,
    by_score: BTreeMap<OrderKey, Row>,
    rows: Vec<Row>,
}

struct Fused {
    row: Row,
    /// `None` where the document is not in that query's window.
    scores: [Option<f64>; 2],
    total: f64,
}

impl Fusion {
    pub(crate) fn new(plan: Arc<Plan>, windows: [Vec<Window>; 2]) -> Fusion {
        Fusion { plan, windows, ranks: [0; 2], by_key: BTreeMap::new(), by_score: BTreeMap::new(), rows: Vec::new() }
    }

    /// Passes the fused rows through the pipeline, and gives the result to `then`.
    pub(super) fn run(
        mut self,
        context: &mut Context<'_>,
        reply: &mut Reply<'_>,
        then: impl Then<Table>,
    ) -> Result<SearchAction, Error> {
        if !self.advance(Budget::SLICE) {
            return Ok(SearchAction::pause(move |context, reply| self.run(context, reply, then)));
        }
        let columns = self.plan.columns.clone();
        Merge::of_rows(&self.plan.pipeline, self.rows)
            .run(context, reply, |table, context, reply| then(Table { columns, ..table }, context, reply))
    }

    /// Runs one slice, and returns whether `rows` is complete.
    fn advance(&mut self, mut budget: Budget) -> bool {
        while !budget.is_spent() {
            budget.spend(INSERT_NANOS + COMPARE_NANOS * self.windows[TEXT].len());
            if !(self.take_match(TEXT) || self.take_match(VECTOR) || self.complete_row()) {
                let Some((_, row)) = self.by_score.pop_first() else { return true };
                self.rows.push(row);
            }
        }
        false
    }

    /// Adds the query's next match to the score of its document. Returns false at the end.
    fn take_match(&mut self, query: usize) -> bool {
        let shards = self.windows[query].iter_mut().map(|window| &mut window.matches).filter(|matches| matches.len() > 0);
        let first = shards.min_by(|a, b| a.first_key().cmp(&b.first_key())).and_then(Best::pop_first);
        let Some((_, Match { key, score, row })) = first else { return false };
        self.ranks[query] += 1;
        if self.ranks[query] <= self.plan.windows[query] {
            let fused = self.by_key.entry(key).or_insert(Fused { row, scores: [None; 2], total: 0.0 });
            fused.scores[query] = Some(score);
            fused.total += match self.plan.method {
                Method::Rrf(constant) => 1.0 / (constant + self.ranks[query] as f64),
                Method::Linear(weights) => weights[query] * score,
            };
        }
        true
    }

    /// Fills the given columns of the next document. Returns false at the end.
    fn complete_row(&mut self) -> bool {
        let Some((key, Fused { mut row, scores, total })) = self.by_key.pop_first() else { return false };
        for (value, given) in row.iter_mut().zip(&self.plan.given) {
            *value = match *given {
                Given::Key => Value::text(&key),
                Given::FusedScore => Value::Number(total),
                Given::ScoreOf(query) => scores[query].map_or(Value::Missing, Value::Number),
            };
        }
        // A SORTBY replaces the ranking, and its ties go by key.
        let has_sortby = matches!(&self.plan.pipeline.stages[0].end, End::Sort { keys, .. } if !keys.is_empty());
        self.by_score.insert(order::rank((!has_sortby).then_some(-total), &key), row);
        true
    }
}
