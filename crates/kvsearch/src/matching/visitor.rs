//! Turns the id of a document into a [`Hit`], if the document matches.

use super::evaluator::Evaluator;
use super::hit::Hit;
use super::scoring::Scoring;
use super::vocabulary::Vocabulary;
use crate::budget::Budget;
use crate::indexes::View;
use crate::query::Query;
use kvshard::Error;

/// How many documents are prefetched together.
pub(super) const BATCH: usize = 32;

pub(super) trait Take: FnMut(&Hit<'_>, &mut Budget) -> Result<(), Error> {}

impl<F: FnMut(&Hit<'_>, &mut Budget) -> Result<(), Error>> Take for F {}

/// Lives for one slice.
pub(super) struct Visitor<'a> {
    query: &'a Query,
    view: View<'a>,
    evaluator: Evaluator<'a>,
    /// Whether hits have their distances.
    measures: bool,
    distances: Vec<Option<f64>>,
}

impl<'a> Visitor<'a> {
    pub(super) fn new(query: &'a Query, vocabulary: &'a Vocabulary, scoring: Scoring, view: View<'a>) -> Self {
        Visitor {
            query,
            view,
            evaluator: Evaluator::new(query, vocabulary, scoring, view),
            measures: false,
            distances: Vec::new(),
        }
    }

    pub(super) fn with_distances(self) -> Self {
        Visitor { measures: !self.query.vectors.is_empty(), ..self }
    }

    pub(super) fn view(&self) -> View<'a> {
        self.view
    }

    pub(super) fn prefetch(&self, ids: &[u32], were_matches: bool) {
        self.evaluator.prefetch(ids, were_matches);
    }

    /// Returns whether the document matches. `was_match`: it does, unless it has changed since the query began.
    #[inline(always)]
    pub(super) fn visit(&mut self, id: u32, was_match: bool, budget: &mut Budget, take: &mut impl Take) -> Result<bool, Error> {
        let Some((key, record)) = self.view.index.documents.get(id) else { return Ok(false) };
        let score = self.evaluator.evaluate(id, record, was_match);
        budget.spend(self.evaluator.cost);
        if let Some(error) = &self.evaluator.error {
            return Err(error.clone());
        }
        let Some(score) = score else { return Ok(false) };
        if self.measures {
            self.measure(id, budget);
        }
        let explanation = self.evaluator.explanations.first();
        take(&Hit { view: &self.view, id, key, query: self.query, score, distances: &self.distances, explanation }, budget)
            .map(|()| true)
    }

    /// Whether the last visit has to be repeated in a later slice; see [`Hit::is_deferred`].
    #[inline]
    pub(super) fn is_deferred(&self) -> bool {
        self.view.shard.fetcher.is_waiting()
    }

    /// Ends the slice after a deferred visit. The `following` documents are visited, so that their reads begin too.
    #[cold]
    pub(super) fn await_reads(
        &mut self,
        mut following: impl Iterator<Item = u32>,
        were_matches: bool,
        budget: &mut Budget,
        take: &mut impl Take,
    ) -> Result<(), Error> {
        *budget = Budget(0);
        following.try_for_each(|id| self.visit(id, were_matches, budget, take).map(drop))
    }

    fn measure(&mut self, id: u32, budget: &mut Budget) {
        let clauses = self.query.vectors.iter().filter(|clause| clause.yields.is_some());
        self.distances.clear();
        self.distances.extend(clauses.map(|clause| self.view.distance(clause, id)));
        budget.spend(self.distances.len() * View::DISTANCE_COST);
    }
}
