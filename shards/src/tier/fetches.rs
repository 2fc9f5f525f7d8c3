//! Keeps records at hand for a piece of work.

use super::fetch::Fetch;
use super::segment::Segment;
use std::sync::Arc;

/// The fetches that a piece of work holds.
#[derive(Default)]
pub struct Fetches(Vec<Held>);

struct Held {
    fetch: Option<Arc<Fetch>>,
    segment: Arc<Segment>,
}

impl Fetches {
    pub(super) fn push(&mut self, fetch: Arc<Fetch>, segment: Arc<Segment>) {
        self.0.push(Held { fetch: Some(fetch), segment });
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &Fetch> {
        self.0.iter().filter_map(|held| held.fetch.as_deref())
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether all reads have ended, well or not.
    pub fn are_done(&self) -> bool {
        self.iter().rev().all(Fetch::is_done)
    }

    pub fn append(&mut self, mut others: Fetches) {
        self.0.append(&mut others.0);
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if self.fetch.take().and_then(Arc::into_inner).is_some() {
            self.segment.forget_fetches();
        }
    }
}
