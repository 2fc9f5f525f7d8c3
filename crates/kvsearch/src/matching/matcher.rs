//! One shard's way through a query. Where it needs [`Totals`] that it lacks, it stops with its own part of them.

use super::candidates::{Candidates, Gathering, Sources};
use super::hit::{Collector, Demand, Hit, Ranking};
use super::nearest::Nearest;
use super::ordered::OrderedScan;
use super::scoring::{Effort, Scoring};
use super::totals::{Statistics, Totals};
use super::visitor::Visitor;
use super::vocabulary::Vocabulary;
use super::walk::Walk;
use crate::budget::Budget;
use crate::indexes::View;
use crate::query::{Kind, Query, Scorer, Target};
use kvshard::Error;
use roaring::RoaringBitmap;
use std::sync::Arc;

pub(super) struct Matcher {
    query: Arc<Query>,
    /// Those of this node that may have the index's documents.
    shards: usize,
    /// `None`: no other shard takes part.
    totals: Option<Arc<Totals>>,
    stage: Stage,
    vocabulary: Vocabulary,
    scoring: Scoring,
    /// The number of matches, if the collector gets only the first.
    count: Option<usize>,
}

/// In the order in which a query passes them. Each query skips most.
enum Stage {
    Bind,
    AwaitStatistics,
    Gather(Gathering),
    /// Finds the highest score.
    Peak(Walk, f64),
    AwaitPeak(Candidates, f64),
    /// Reduces the candidates to the matches, for their number or as the filter of KNN.
    Refine(Walk),
    Nearest(Box<Nearest>),
    Scan(OrderedScan),
    Collect(Walk),
    Revisit(Walk),
    Done,
}

impl Matcher {
    pub(super) fn new(query: Arc<Query>, shards: usize, totals: Option<Arc<Totals>>) -> Matcher {
        Matcher {
            scoring: Scoring::new(&query),
            query,
            shards,
            totals,
            stage: Stage::Bind,
            vocabulary: Vocabulary::default(),
            count: None,
        }
    }

    pub(super) fn query(&self) -> &Query {
        &self.query
    }

    /// Whether a pattern has more terms than it may stand for.
    pub(super) fn is_truncated(&self) -> bool {
        self.vocabulary.bindings.iter().any(|binding| binding.cut.is_some())
    }

    /// This shard's part of the totals that it waits for, if it does.
    pub(super) fn awaited(&self) -> Option<Totals> {
        let totals = self.totals.as_ref()?;
        match self.stage {
            Stage::AwaitStatistics if totals.statistics.is_none() => {
                Some(Totals { statistics: Some(Statistics::of(&self.vocabulary, &self.query)), peak: None })
            }
            Stage::AwaitPeak(_, peak) if totals.peak.is_none() => Some(Totals { statistics: None, peak: Some(peak) }),
            _ => None,
        }
    }

    pub(super) fn learn(&mut self, totals: &Arc<Totals>) {
        self.totals = Some(totals.clone());
    }

    pub(super) fn is_done(&self) -> bool {
        matches!(self.stage, Stage::Done)
    }

    /// Goes on by collecting these matches again, and no others.
    pub(super) fn revisit(&mut self, ids: RoaringBitmap) {
        self.stage = Stage::Revisit(Walk::closed(ids));
    }

    /// Looks for no further matches. False if it has all already.
    pub(super) fn stop(&mut self) -> bool {
        let is_searching = !matches!(self.stage, Stage::Revisit(_));
        if is_searching {
            self.stage = Stage::Done;
        }
        is_searching
    }

    /// Works on the stage until it is complete or the budget is spent. `slice` is the whole budget of a slice.
    pub(super) fn advance(
        &mut self,
        view: View<'_>,
        collector: &mut impl Collector,
        slice: Budget,
        budget: &mut Budget,
    ) -> Result<(), Error> {
        let stage = std::mem::replace(&mut self.stage, Stage::Done);
        self.stage = match stage {
            Stage::Bind if !self.vocabulary.bind(&self.query, view, budget) => Stage::Bind,
            Stage::Bind if self.needs_statistics() => Stage::AwaitStatistics,
            Stage::Bind | Stage::AwaitStatistics => self.plan(view, collector, budget),
            Stage::Gather(mut gathering) => match gathering.run(&self.sources(view), budget) {
                None => Stage::Gather(gathering),
                Some(candidates) => {
                    self.vocabulary.trees = gathering.into_trees();
                    self.after_gathering(candidates, view, collector)
                }
            },
            Stage::Peak(mut walk, mut peak) => {
                let note = &mut |hit: &Hit<'_>, _: &mut Budget| {
                    peak = peak.max(hit.score);
                    Ok(())
                };
                match walk.run(&mut self.visitor(view), budget, note)? {
                    true => Stage::AwaitPeak(Candidates { ids: walk.into_found(), needs_test: false }, peak),
                    false => Stage::Peak(walk, peak),
                }
            }
            Stage::AwaitPeak(candidates, own) => {
                self.scoring.peak = self.totals.as_ref().and_then(|totals| totals.peak).unwrap_or(own);
                self.after_peak(candidates, view, collector)
            }
            Stage::Refine(mut walk) => {
                match walk.run(&mut self.tester(view), budget, &mut |_: &Hit<'_>, _: &mut Budget| Ok(()))? {
                    true => self.after_refining(walk.into_found(), view, collector),
                    false => Stage::Refine(walk),
                }
            }
            stage => self.collect(stage, view, collector, slice, budget)?,
        };
        Ok(())
    }

    /// The stages that feed the collector.
    fn collect(
        &self,
        mut stage: Stage,
        view: View<'_>,
        collector: &mut impl Collector,
        slice: Budget,
        budget: &mut Budget,
    ) -> Result<Stage, Error> {
        let mut visitor = self.visitor(view).with_distances();
        let is_done = match &mut stage {
            Stage::Nearest(nearest) => nearest.run(&self.query, [self.tester(view), visitor], collector, slice, budget)?,
            Stage::Scan(scan) => return Ok(scan.run(&mut visitor, collector, budget)?.map_or(stage, Stage::Collect)),
            Stage::Collect(walk) | Stage::Revisit(walk) => {
                budget.raise(slice, walk.repetitions());
                walk.run(&mut visitor, budget, &mut |hit: &Hit<'_>, budget: &mut Budget| collector.collect(hit, budget))?
            }
            _ => true,
        };
        if let (true, Stage::Collect(walk)) = (is_done, &mut stage) {
            if collector.is_full() || collector.last_number().is_some() {
                self.count.into_iter().for_each(|count| collector.count(count));
            } else if walk.next_lap(&view.index.documents) {
                budget.raise(slice, walk.repetitions());
                return Ok(stage);
            }
        }
        Ok(if is_done { Stage::Done } else { stage })
    }

    fn needs_statistics(&self) -> bool {
        self.scoring.needs_statistics() || self.query.lookups.iter().any(|lookup| matches!(lookup.target, Target::Pattern(_)))
    }

    fn needs_peak(&self) -> bool {
        self.scoring.scorer == Scorer::Bm25StdNorm && self.scoring.effort == Effort::Clauses && !self.query.hides_scores
    }

    /// What the collector needs, as far as an index has that order.
    fn demand(&self, collector: &impl Collector) -> Demand {
        match collector.demand() {
            _ if self.query.nearest.is_some() => Demand::All,
            Demand::First { order: Ranking::Score, .. } if self.scoring.effort != Effort::None => Demand::All,
            demand => demand,
        }
    }

    /// Takes the statistics, and decides whether the bitmaps are needed.
    fn plan(&mut self, view: View<'_>, collector: &mut impl Collector, budget: &mut Budget) -> Stage {
        if let Some(statistics) = self.totals.as_ref().and_then(|totals| totals.statistics.as_ref()) {
            statistics.apply(&mut self.vocabulary, &self.query);
        }
        if self.scoring.needs_statistics() {
            self.scoring.prepare(&mut self.vocabulary);
        }
        let sources = self.sources(view);
        match (self.demand(collector), sources.count().filter(|_| !view.hides_any())) {
            _ if self.query.nearest.is_some() && matches!(self.query.nodes[self.query.root].kind, Kind::All) => {
                Stage::Nearest(Box::new(Nearest::new(None, self.shards)))
            }
            (Demand::Count, Some(count)) => {
                collector.count(count);
                Stage::Done
            }
            (Demand::First { order, rows, counts }, count)
                if (count.is_some() || !counts) && !self.needs_peak() && sources.prefers_tests(rows, budget) =>
            {
                self.count = count;
                let all = Candidates { ids: view.index.documents.ids().clone(), needs_test: true };
                Stage::Scan(OrderedScan::new(order, all, &self.query, view))
            }
            _ => Stage::Gather(Gathering::default()),
        }
    }

    fn after_gathering(&self, candidates: Candidates, view: View<'_>, collector: &impl Collector) -> Stage {
        match self.totals.as_ref().and_then(|totals| totals.peak) {
            Some(peak) => Stage::AwaitPeak(candidates, peak),
            None if self.needs_peak() => Stage::Peak(Walk::new(candidates, RoaringBitmap::new(), view), 0.0),
            None => self.after_peak(candidates, view, collector),
        }
    }

    fn after_peak(&self, candidates: Candidates, view: View<'_>, collector: &impl Collector) -> Stage {
        let has_many = |rows: usize| candidates.ids.len() as usize / 2 > rows;
        match self.demand(collector) {
            Demand::First { order, rows, counts: false } if has_many(rows) => {
                Stage::Scan(OrderedScan::new(order, candidates, &self.query, view))
            }
            Demand::First { rows, .. } if has_many(rows) => Stage::Refine(Walk::refining(candidates, view)),
            Demand::All | Demand::First { .. } if self.query.nearest.is_none() => {
                Stage::Collect(Walk::new(candidates, RoaringBitmap::new(), view))
            }
            _ => Stage::Refine(Walk::refining(candidates, view)),
        }
    }

    fn after_refining(&mut self, ids: RoaringBitmap, view: View<'_>, collector: &mut impl Collector) -> Stage {
        match self.demand(collector) {
            Demand::All => Stage::Nearest(Box::new(Nearest::new(Some(ids), self.shards))),
            Demand::Count => {
                collector.count(ids.len() as usize);
                Stage::Done
            }
            Demand::First { order, .. } => {
                self.count = Some(ids.len() as usize);
                Stage::Scan(OrderedScan::new(order, Candidates { ids, needs_test: false }, &self.query, view))
            }
        }
    }

    fn sources<'a>(&'a self, view: View<'a>) -> Sources<'a> {
        Sources { query: &self.query, vocabulary: &self.vocabulary, index: view.index, shards: self.shards }
    }

    fn visitor<'a>(&'a self, view: View<'a>) -> Visitor<'a> {
        Visitor::new(&self.query, &self.vocabulary, self.scoring, view)
    }

    fn tester<'a>(&'a self, view: View<'a>) -> Visitor<'a> {
        Visitor::new(&self.query, &self.vocabulary, self.scoring.disabled(), view)
    }
}
