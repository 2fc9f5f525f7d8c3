//! One shard's way through a query. Where it needs the other shards' results, it stops until [`Matcher::exchange`].

use super::candidates::{Candidates, Gathering, Sources};
use super::evaluator::Evaluator;
use super::hit::{Collector, Hit, View, key_order};
use super::scoring::{Effort, Scoring};
use super::vocabulary::Vocabulary;
use super::walk::Walk;
use crate::budget::Budget;
use crate::command::Slice;
use crate::query::{Kind, Query, Scorer, Target};
use crate::text::Derived;
use crate::vector::{Scope, VectorSearch};
use kvshard::Error;
use roaring::RoaringBitmap;
use std::sync::Arc;

pub(crate) struct Matcher {
    pub query: Arc<Query>,
    shards: usize,
    has_synonyms: bool,
    /// The generation of the index, and the version of its documents, at the first slice.
    start: Option<(u64, u64)>,
    stage: Stage,
    vocabulary: Vocabulary,
    scoring: Scoring,
    walk: Walk,
}

/// In the order in which a query passes them. Most queries skip all from `Peak` to `AwaitNearest`.
enum Stage {
    Bind,
    AwaitStatistics,
    Gather(Gathering),
    /// Finds the highest score.
    Peak(f64),
    AwaitPeak(f64),
    /// Reduces the candidates to the matches, which are the filter of KNN.
    Filter(RoaringBitmap),
    Nearest(Box<VectorSearch>),
    AwaitNearest(Vec<Neighbour>),
    Collect,
    Done,
}

struct Neighbour {
    distance: f64,
    key: Box<[u8]>,
    id: u32,
}

impl Matcher {
    pub(crate) fn new(query: Arc<Query>, shards: usize) -> Matcher {
        let has_synonyms = query.lookups.iter().any(|lookup| Derived::of(lookup.target.text()) == Some(Derived::SynonymGroup));
        let (scoring, vocabulary, walk) = (Scoring::new(&query), Vocabulary::default(), Walk::default());
        Matcher { query, shards, has_synonyms, start: None, stage: Stage::Bind, vocabulary, scoring, walk }
    }

    pub(crate) fn is_done(&self) -> bool {
        matches!(self.stage, Stage::Done)
    }

    /// Whether a pattern has more terms than it may stand for.
    pub(crate) fn is_truncated(&self) -> bool {
        self.vocabulary.bindings.iter().any(|binding| binding.cut.is_some())
    }

    /// Goes on by collecting these matches and no others.
    pub(crate) fn select(&mut self, ids: RoaringBitmap) {
        self.walk = Walk { candidates: Candidates { ids, needs_test: false }, is_closed: true, next: 0 };
        self.stage = Stage::Collect;
    }

    /// Runs one slice, and returns whether the matcher is done or waits for the others.
    pub(crate) fn run(&mut self, slice: &mut Slice<'_>, collector: &mut impl Collector) -> Result<bool, Error> {
        let (shard, now, budget) = (slice.shard, slice.now, &mut slice.budget);
        if self.has_synonyms {
            slice.indexes.complete_synonyms(self.query.definition.id, shard, now, budget);
        }
        let Some(index) = slice.indexes.ready(&self.query.definition, shard, now, budget)? else { return Ok(false) };
        let (generation, version) = *self.start.get_or_insert((index.generation, index.documents.version()));
        if generation != index.generation {
            return Err(Error::Text("The database was replaced while the query ran"));
        }
        loop {
            match self.stage {
                Stage::Done => return Ok(true),
                Stage::AwaitStatistics | Stage::AwaitPeak(_) | Stage::AwaitNearest(_) => return Ok(true),
                _ if budget.is_spent() => return Ok(false),
                _ => self.advance(View { index, shard, now }, version, collector, budget)?,
            }
        }
    }

    /// Shares what the matchers of all shards wait for. They are at the same stage.
    pub(crate) fn exchange(all: &mut [&mut Matcher]) {
        let query = all[0].query.clone();
        let (mut peak, mut neighbours) = (0.0f64, Vec::new());
        for (shard, matcher) in all.iter_mut().enumerate() {
            match &mut matcher.stage {
                Stage::AwaitPeak(own) => peak = peak.max(*own),
                Stage::AwaitNearest(own) => neighbours.extend(own.drain(..).map(|neighbour| (shard, neighbour))),
                _ => {}
            }
        }
        match all[0].stage {
            Stage::AwaitStatistics => {
                Vocabulary::merge(&mut all.iter_mut().map(|matcher| &mut matcher.vocabulary).collect::<Vec<_>>(), &query);
                all.iter_mut().for_each(|matcher| matcher.stage = matcher.after_statistics());
            }
            Stage::AwaitPeak(_) => {
                all.iter_mut().for_each(|matcher| (matcher.scoring.peak, matcher.stage) = (peak, matcher.after_peak()))
            }
            _ => {
                if let Some(k) = query.nearest.filter(|&k| k < neighbours.len()) {
                    neighbours.select_nth_unstable_by(k, |(_, a), (_, b)| {
                        a.distance.total_cmp(&b.distance).then_with(|| key_order(&a.key, &b.key))
                    });
                    neighbours.truncate(k);
                }
                all.iter_mut().for_each(|matcher| matcher.select(RoaringBitmap::new()));
                neighbours.iter().for_each(|(shard, neighbour)| _ = all[*shard].walk.candidates.ids.insert(neighbour.id));
            }
        }
    }

    /// Works on the stage until it is complete or the budget is spent.
    fn advance(
        &mut self,
        view: View<'_>,
        version: u64,
        collector: &mut impl Collector,
        budget: &mut Budget,
    ) -> Result<(), Error> {
        let documents = &view.index.documents;
        let is_exact = !self.walk.candidates.needs_test && self.walk.next == 0 && documents.version() == version;
        self.stage = match std::mem::replace(&mut self.stage, Stage::Done) {
            Stage::Bind if !self.vocabulary.bind(&self.query, view.index, budget) => Stage::Bind,
            Stage::Bind if self.shards > 1 && self.needs_statistics() => Stage::AwaitStatistics,
            Stage::Bind => self.after_statistics(),
            Stage::Gather(mut gathering) => {
                let sources =
                    Sources { query: &self.query, vocabulary: &self.vocabulary, index: view.index, shards: self.shards };
                gathering.run(&sources, budget).map_or(Stage::Gather(gathering), |candidates| self.after_gathering(candidates))
            }
            Stage::Peak(mut peak) => {
                let is_done = self.visit(view, version, self.scoring, budget, |hit, _| {
                    peak = peak.max(hit.score);
                    Ok(())
                })?;
                if is_done { Stage::AwaitPeak(peak) } else { Stage::Peak(peak) }
            }
            Stage::Filter(_) if is_exact => self.start_nearest(),
            Stage::Filter(mut ids) => {
                let is_done = self.visit(view, version, self.scoring.disabled(), budget, |hit, _| {
                    ids.insert(hit.id);
                    Ok(())
                })?;
                if is_done {
                    self.walk.candidates.ids = ids;
                    self.start_nearest()
                } else {
                    Stage::Filter(ids)
                }
            }
            Stage::Nearest(mut search) => match self.search(&mut search, view, version, budget) {
                false => Stage::Nearest(search),
                true if self.shards == 1 || collector.cuts_nearest() => {
                    self.select(search.into_hits().iter().map(|hit| hit.id).collect());
                    Stage::Collect
                }
                true => {
                    let hits = search.into_hits().into_iter();
                    Stage::AwaitNearest(
                        hits.map(|hit| Neighbour { distance: hit.distance, key: documents.key(hit.id).into(), id: hit.id })
                            .collect(),
                    )
                }
            },
            Stage::Collect if is_exact && collector.count(self.walk.candidates.ids.len() as usize) => Stage::Done,
            Stage::Collect if self.collect(view, version, collector, budget)? => Stage::Done,
            stage => stage,
        };
        Ok(())
    }

    fn needs_statistics(&self) -> bool {
        self.scoring.needs_statistics() || self.query.lookups.iter().any(|lookup| matches!(lookup.target, Target::Pattern(_)))
    }

    fn is_unfiltered(&self) -> bool {
        matches!(self.query.nodes[self.query.root].kind, Kind::All)
    }

    fn after_statistics(&mut self) -> Stage {
        if self.scoring.needs_statistics() {
            self.scoring.prepare(&mut self.vocabulary);
        }
        if self.query.nearest.is_some() && self.is_unfiltered() {
            self.start_nearest()
        } else {
            Stage::Gather(Gathering::default())
        }
    }

    fn after_gathering(&mut self, candidates: Candidates) -> Stage {
        self.walk.candidates = candidates;
        let is_normalized = self.scoring.scorer == Scorer::Bm25StdNorm && self.scoring.effort == Effort::Clauses;
        if is_normalized && !self.query.hides_scores { Stage::Peak(0.0) } else { self.after_peak() }
    }

    fn after_peak(&mut self) -> Stage {
        self.walk.next = 0;
        if self.query.nearest.is_some() { Stage::Filter(RoaringBitmap::new()) } else { Stage::Collect }
    }

    fn start_nearest(&self) -> Stage {
        Stage::Nearest(Box::new(self.query.nearest_clause().expect("the query has KNN").query.start(self.shards)))
    }

    fn search(&self, search: &mut VectorSearch, view: View<'_>, version: u64, budget: &mut Budget) -> bool {
        let vectors = self.query.nearest_clause().and_then(|clause| view.index.fields[clause.field].vectors());
        let documents = &view.index.documents;
        let still_matches = |id| {
            let mut evaluator = Evaluator::new(&self.query, &self.vocabulary, self.scoring.disabled(), view, version);
            evaluator.evaluate(id, documents.get(id)?.1, true)
        };
        let scope = Scope {
            filter: (!self.is_unfiltered()).then_some(&self.walk.candidates.ids),
            accept: &|id| documents.version() == version || still_matches(id).is_some(),
            order: &|a, b| key_order(documents.key(a), documents.key(b)),
        };
        search.run(vectors.expect("KNN has a VECTOR field"), &scope, budget)
    }

    fn collect(
        &mut self,
        view: View<'_>,
        version: u64,
        collector: &mut impl Collector,
        budget: &mut Budget,
    ) -> Result<bool, Error> {
        let (query, mut distances) = (self.query.clone(), Vec::new());
        let is_done = self.visit(view, version, self.scoring, budget, |hit, budget| {
            if !query.vectors.is_empty() {
                distances.clear();
                distances.extend(
                    query.vectors.iter().filter(|clause| clause.yields.is_some()).map(|clause| view.distance(clause, hit.id)),
                );
                budget.spend(distances.len() * View::DISTANCE_COST);
            }
            let has_lost_vector = query.nearest.is_some() && distances.last() == Some(&None);
            if has_lost_vector { Ok(()) } else { collector.collect(&Hit { distances: &distances, ..hit }, budget) }
        })?;
        collector.end_slice(view, budget)?;
        Ok(is_done)
    }

    /// Gives the next matches to `take`, without distances. Returns whether none is left.
    fn visit(
        &mut self,
        view: View<'_>,
        version: u64,
        scoring: Scoring,
        budget: &mut Budget,
        mut take: impl FnMut(Hit<'_>, &mut Budget) -> Result<(), Error>,
    ) -> Result<bool, Error> {
        let mut evaluator = Evaluator::new(&self.query, &self.vocabulary, scoring, view, version);
        let (documents, was_match) = (&view.index.documents, !self.walk.candidates.needs_test);
        self.walk.run(documents, version, budget, |ids, budget| {
            evaluator.prefetch(ids, was_match);
            for &id in ids {
                let Some((key, record)) = documents.get(id) else { continue };
                let score = evaluator.evaluate(id, record, was_match);
                budget.spend(evaluator.cost);
                if let Some(error) = &evaluator.error {
                    return Err(error.clone());
                }
                if let Some(score) = score {
                    let explanation = evaluator.explanations.first();
                    take(Hit { view, id, key, query: &self.query, score, distances: &[], explanation }, budget)?;
                }
                if budget.is_spent() {
                    return Ok(Some(id));
                }
            }
            Ok(None)
        })
    }
}
