//! Visits the candidates of a query by rising id, and with them the documents that have changed since the query began.

use super::candidates::Candidates;
use crate::budget::Budget;
use crate::index::{Documents, PAGE};

/// The most ids of one step.
const STRIDE: u32 = 64 * PAGE;

/// How many documents are prefetched together.
const PREFETCHED: usize = 32;

#[derive(Default)]
pub(crate) struct Walk {
    pub candidates: Candidates,
    /// No other document can become a match by changing.
    pub is_closed: bool,
    pub next: u32,
}

impl Walk {
    /// Runs one slice, and returns whether the walk has ended. `version` is that of the query's start.
    ///
    /// `visit` gets a few ids at a time. If it spends the budget, it returns the last id that it has visited.
    pub(crate) fn run<E>(
        &mut self,
        documents: &Documents,
        version: u64,
        budget: &mut Budget,
        mut visit: impl FnMut(&[u32], &mut Budget) -> Result<Option<u32>, E>,
    ) -> Result<bool, E> {
        let (ids, end) = (&self.candidates.ids, documents.ids().max().map_or(0, |last| last + 1));
        // About a page of candidates at a time. A bitmap is read fastest in a whole range.
        let span = (u64::from(end) * u64::from(PAGE) / ids.len().max(1)).clamp(PAGE.into(), STRIDE.into()) as u32;
        let mut batch = Vec::new();
        while self.next < end {
            let mut stop = end.min(self.next.saturating_add(span));
            if !self.is_closed && documents.version() != version {
                stop = documents.next_changed(self.next, stop, version).unwrap_or(stop);
            }
            batch.clear();
            if stop == self.next {
                stop = end.min((self.next / PAGE + 1).saturating_mul(PAGE));
                let is_changed = |id| documents.get(id).is_some_and(|(_, record)| record.written > version);
                batch.extend((self.next..stop).filter(|&id| ids.contains(id) || is_changed(id)));
                budget.spend(10 * PAGE as usize);
            } else {
                ids.range(self.next..stop).for_each(|id| batch.push(id));
            }
            for some in batch.chunks(PREFETCHED) {
                if let Some(last) = visit(some, budget)? {
                    stop = last + 1;
                    break;
                }
            }
            self.next = stop;
            budget.spend(200);
            if budget.is_spent() {
                break;
            }
        }
        Ok(self.next >= end)
    }
}
