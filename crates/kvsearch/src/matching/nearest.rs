//! KNN in one shard: searches the vectors, and collects the hits. If writes take hits away, it searches for the rest.

use super::hit::{Collector, Hit};
use super::visitor::{BATCH, Visitor};
use crate::budget::Budget;
use crate::index::key_order;
use crate::query::Query;
use crate::vector::{Scope, VectorSearch};
use kvshard::Error;
use roaring::RoaringBitmap;
use std::cell::RefCell;

pub(super) struct Nearest {
    /// Has at least the matches. `None`: all documents match.
    filter: Option<RoaringBitmap>,
    shards: usize,
    found: RoaringBitmap,
    /// `None` while the `hits` are collected.
    search: Option<VectorSearch>,
    hits: Vec<crate::vector::Hit>,
    /// The version of the documents when the last search began; `None` before the first, and when a hit was lost.
    version: Option<u64>,
    searches: u32,
}

impl Nearest {
    pub(super) fn new(filter: Option<RoaringBitmap>, shards: usize) -> Nearest {
        Nearest { filter, shards, found: RoaringBitmap::new(), search: None, hits: Vec::new(), version: None, searches: 0 }
    }

    /// Runs one slice, and returns whether the collector has k matches, or all. `tester` computes no scores or distances.
    pub(super) fn run(
        &mut self,
        query: &Query,
        [tester, mut visitor]: [Visitor<'_>; 2],
        collector: &mut impl Collector,
        slice: Budget,
        budget: &mut Budget,
    ) -> Result<bool, Error> {
        let (clause, k) = query.nearest_clause().zip(query.nearest).expect("the query has KNN");
        let view = visitor.view();
        let documents = &view.index.documents;
        let tester = RefCell::new(tester);
        let is_settled = documents.version() == view.version && !view.hides_any();
        // An error shows again when the hit is collected.
        let matches = |id| {
            is_settled
                || tester.borrow_mut().visit(id, true, &mut Budget(0), &mut |_: &Hit<'_>, _: &mut Budget| Ok(())).unwrap_or(true)
        };
        budget.raise(slice, self.searches.saturating_sub(1));
        loop {
            let missing = k - self.found.len() as usize;
            if self.search.is_none() && self.hits.is_empty() {
                if missing == 0 || self.version == Some(documents.version()) {
                    return Ok(true);
                }
                self.filter.iter_mut().for_each(|filter| filter.extend(documents.changed_since(view.version)));
                self.search = Some(clause.query.start_nearest(missing, self.shards));
                self.version = Some(documents.version());
                budget.raise(slice, self.searches);
                self.searches += 1;
            }
            if budget.is_spent() {
                return Ok(false);
            }
            let scope = Scope {
                filter: self.filter.as_ref(),
                accept: &|id| !self.found.contains(id) && matches(id),
                order: &|a, b| key_order(documents.key(a), documents.key(b)),
            };
            let vectors = view.index.fields[clause.field].vectors().expect("KNN has a VECTOR field");
            if let Some(search) = self.search.take_if(|search| search.run(vectors, &scope, budget)) {
                self.hits = search.into_hits();
                // Hits that are collected in the slice of their search cannot be lost.
                budget.raise(slice, 1);
            }
            self.collect(&mut visitor, collector, budget)?;
        }
    }

    fn collect(&mut self, visitor: &mut Visitor<'_>, collector: &mut impl Collector, budget: &mut Budget) -> Result<(), Error> {
        while let Some(near) = self.hits.pop_if(|_| !budget.is_spent()) {
            let mut is_new = false;
            visitor.visit(near.id, true, budget, &mut |hit: &Hit<'_>, budget: &mut Budget| {
                let is_as_near =
                    hit.distances.last().copied().flatten().is_some_and(|distance| distance.total_cmp(&near.distance).is_le());
                is_new = is_as_near && !self.found.contains(hit.id);
                if is_new { collector.collect(hit, budget) } else { Ok(()) }
            })?;
            if visitor.is_deferred() {
                self.hits.push(near);
                let following = self.hits.iter().rev().skip(1).take(BATCH).map(|hit| hit.id);
                let take = &mut |hit: &Hit<'_>, budget: &mut Budget| collector.collect(hit, budget);
                return visitor.await_reads(following, true, budget, take);
            }
            if is_new {
                self.found.insert(near.id);
            }
            self.version.take_if(|_| !self.found.contains(near.id));
        }
        Ok(())
    }
}
