//! Visits documents by rising id, in laps: first the candidates of a query, and then those that have changed meanwhile.

use super::candidates::Candidates;
use super::visitor::{BATCH, Take, Visitor};
use crate::budget::Budget;
use crate::index::Documents;
use crate::indexes::View;
use kvshard::Error;
use roaring::RoaringBitmap;

#[derive(Default)]
pub(super) struct Walk {
    /// The documents of this lap, of which those below `next` are done.
    lap: Candidates,
    next: u32,
    laps: u32,
    /// The matches so far, and the rest of a lap that needs no test.
    found: RoaringBitmap,
    /// The version of the documents when this lap began.
    version: u64,
}

impl Walk {
    /// Visits the candidates, and the documents that have changed since the query began, except for those that are `found` already.
    pub(super) fn new(mut candidates: Candidates, found: RoaringBitmap, view: View<'_>) -> Walk {
        candidates.ids.extend(view.index.documents.changed_since(view.version));
        candidates.ids -= &found;
        let found = if candidates.needs_test { found } else { found | &candidates.ids };
        Walk { lap: candidates, found, version: view.index.documents.version(), ..Walk::default() }
    }

    /// Visits only the candidates that may not match.
    pub(super) fn refining(mut candidates: Candidates, view: View<'_>) -> Walk {
        if candidates.needs_test || view.hides_any() {
            return Walk::new(candidates, RoaringBitmap::new(), view);
        }
        view.index.documents.changed_since(view.version).for_each(|id| _ = candidates.ids.remove(id));
        Walk::new(Candidates::default(), candidates.ids, view)
    }

    /// Visits earlier matches and no others.
    pub(super) fn closed(ids: RoaringBitmap) -> Walk {
        Walk { found: ids.clone(), lap: Candidates { ids, needs_test: false }, ..Walk::default() }
    }

    /// The matches, once a lap has ended.
    pub(super) fn into_found(self) -> RoaringBitmap {
        self.found
    }

    /// Runs one slice, and returns whether the lap has ended.
    pub(super) fn run(&mut self, visitor: &mut Visitor<'_>, budget: &mut Budget, take: &mut impl Take) -> Result<bool, Error> {
        let are_matches = !self.lap.needs_test;
        let mut ids = self.lap.ids.range(self.next..);
        let mut batch = [0; BATCH];
        loop {
            let len = batch.iter_mut().zip(&mut ids).map(|(cell, id)| *cell = id).count();
            if len == 0 {
                return Ok(true);
            }
            visitor.prefetch(&batch[..len], are_matches);
            for (at, &id) in batch[..len].iter().enumerate() {
                if budget.is_spent() {
                    self.next = id;
                    return Ok(false);
                }
                let is_match = visitor.visit(id, are_matches, budget, take)?;
                if visitor.is_deferred() {
                    self.next = id;
                    return visitor.await_reads(batch[at + 1..len].iter().copied(), are_matches, budget, take).map(|()| false);
                }
                match (is_match, are_matches) {
                    (true, false) => _ = self.found.insert(id),
                    (false, true) => _ = self.found.remove(id),
                    _ => {}
                }
            }
        }
    }

    /// Begins a lap of the documents that may have become matches during the last one. False if there are none.
    pub(super) fn next_lap(&mut self, documents: &Documents) -> bool {
        let ids = documents.changed_since(self.version).filter(|&id| !self.found.contains(id)).collect();
        self.lap = Candidates { ids, needs_test: true };
        self.next = 0;
        self.laps += 1;
        self.version = documents.version();
        !self.lap.ids.is_empty()
    }

    pub(super) fn repetitions(&self) -> u32 {
        self.laps
    }
}
