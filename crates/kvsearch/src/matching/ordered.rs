//! Visits the documents in the order of the result, and stops when the collector is full.
//!
//! If the matches are so rare that a walk of all candidates is cheaper, the scan gives way to that.

use super::candidates::Candidates;
use super::hit::{Collector, Hit, Ranking};
use super::visitor::{BATCH, Visitor};
use super::walk::Walk;
use crate::budget::Budget;
use crate::index::{Numbers, Pair};
use crate::indexes::View;
use crate::query::Query;
use kvshard::Error;
use roaring::RoaringBitmap;
use smallvec::SmallVec;
use std::ops::RangeInclusive;

/// Estimated nanoseconds to pass over a document.
const SKIP_COST: usize = 15;
/// Visiting a candidate costs about as much as passing over so many documents.
const SKIPS_PER_CANDIDATE: u64 = 4;

pub(super) struct OrderedScan {
    position: Position,
    candidates: Candidates,
    found: RoaringBitmap,
    skips_left: u64,
}

/// Behind the last document that the scan has looked at.
enum Position {
    Key(Option<Vec<u8>>),
    /// If there are `bounds`, every match that can be in the result has its number within them.
    Number {
        field: usize,
        is_descending: bool,
        bounds: Option<RangeInclusive<f64>>,
        last: Option<Pair>,
    },
}

impl OrderedScan {
    /// [`Ranking::Score`] is for equal scores.
    pub(super) fn new(order: Ranking, candidates: Candidates, query: &Query, view: View<'_>) -> OrderedScan {
        let position = match order {
            Ranking::Score => Position::Key(None),
            Ranking::Key(last) => Position::Key(last),
            Ranking::Number { field, is_descending } => {
                let bounds = query.required_range(field, query.root).filter(|_| numbers(view, field).is_single_valued());
                Position::Number { field, is_descending, bounds, last: None }
            }
        };
        OrderedScan { position, skips_left: SKIPS_PER_CANDIDATE * candidates.ids.len(), candidates, found: RoaringBitmap::new() }
    }

    /// Runs one slice. At its end, returns the walk of the documents that may still belong to the result.
    pub(super) fn run(
        &mut self,
        visitor: &mut Visitor<'_>,
        collector: &mut impl Collector,
        budget: &mut Budget,
    ) -> Result<Option<Walk>, Error> {
        let view = visitor.view();
        let are_matches = !self.candidates.needs_test;
        if let (Position::Number { is_descending, bounds, .. }, Some(last)) = (&mut self.position, collector.last_number()) {
            let (low, high) = bounds.take().map_or((f64::NEG_INFINITY, f64::INFINITY), RangeInclusive::into_inner);
            *bounds = Some(if *is_descending { low.max(last)..=high } else { low..=high.min(last) });
        }
        while !budget.is_spent() {
            let batch = self.position.ahead(view);
            if batch.is_empty() || self.skips_left == 0 {
                let has_rest = !batch.is_empty() || matches!(self.position, Position::Number { bounds: None, .. });
                let rest = if has_rest { std::mem::take(&mut self.candidates) } else { Candidates::default() };
                return Ok(Some(self.end(rest, view)));
            }
            let ids: SmallVec<u32, BATCH> =
                batch.iter().map(|pair| pair.id).filter(|&id| self.candidates.ids.contains(id)).collect();
            visitor.prefetch(&ids, are_matches);
            let mut wanted = ids.into_iter().peekable();
            let mut last = if let Position::Number { last, .. } = self.position { last } else { None };
            for pair in batch {
                // Equal numbers are in the order of their ids, and not in that of the result.
                if collector.is_full() && last.is_none_or(|last| last.number != pair.number) {
                    return Ok(Some(self.end(Candidates::default(), view)));
                }
                budget.spend(SKIP_COST);
                let take = &mut |hit: &Hit<'_>, budget: &mut Budget| collector.collect(hit, budget);
                if wanted.next_if_eq(&pair.id).is_none() || !self.position.sorts_at(pair, view) || self.found.contains(pair.id) {
                    self.skips_left = self.skips_left.saturating_sub(1);
                } else {
                    let is_match = visitor.visit(pair.id, are_matches, budget, take)?;
                    if visitor.is_deferred() {
                        visitor.await_reads(wanted, are_matches, budget, take)?;
                        break;
                    }
                    if is_match {
                        self.found.insert(pair.id);
                    }
                }
                last = Some(pair);
                if budget.is_spent() {
                    break;
                }
            }
            match &mut self.position {
                Position::Key(key) => *key = last.map(|last| view.index.documents.key(last.id).to_vec()).or(key.take()),
                Position::Number { last: own, .. } => *own = last,
            }
        }
        Ok(None)
    }

    /// The walk also has the changed documents, whose numbers may have moved behind the scan.
    fn end(&mut self, rest: Candidates, view: View<'_>) -> Walk {
        Walk::new(rest, std::mem::take(&mut self.found), view)
    }
}

impl Position {
    /// The next documents. Keys never tie, so their numbers are NaN.
    fn ahead(&self, view: View<'_>) -> SmallVec<Pair, BATCH> {
        match self {
            Position::Key(last) => {
                view.index.documents.after(last.as_deref()).take(BATCH).map(|id| Pair { number: f64::NAN, id }).collect()
            }
            Position::Number { field, is_descending, bounds, last } => {
                let bounds = bounds.as_ref().unwrap_or(&(f64::NEG_INFINITY..=f64::INFINITY));
                numbers(view, *field).after(bounds, *is_descending, *last).take(BATCH).collect()
            }
        }
    }

    /// A document with several numbers is sorted by its first.
    fn sorts_at(&self, pair: Pair, view: View<'_>) -> bool {
        let Position::Number { field, .. } = *self else { return true };
        numbers(view, field).first(pair.id) == Some(pair.number)
    }
}

fn numbers(view: View<'_>, field: usize) -> &Numbers {
    view.index.fields[field].numbers().expect("the order is by a NUMERIC field")
}
