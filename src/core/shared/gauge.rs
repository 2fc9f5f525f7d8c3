//! A count of things that come and go on any thread.

use std::sync::atomic::{AtomicUsize, Ordering};

/// All accesses are sequentially consistent, so one thread that counts itself and another that looks cannot miss each other.
#[derive(Default)]
pub(crate) struct Gauge(AtomicUsize);

impl Gauge {
    #[inline]
    pub(crate) fn add(&self, count: usize) {
        self.0.fetch_add(count, Ordering::SeqCst);
    }

    #[inline]
    pub(crate) fn remove(&self, count: usize) {
        let before = self.0.fetch_sub(count, Ordering::SeqCst);
        debug_assert!(before >= count, "only what was counted is removed");
    }

    #[inline]
    pub(crate) fn get(&self) -> usize {
        self.0.load(Ordering::SeqCst)
    }

    #[inline]
    pub(crate) fn any(&self) -> bool {
        self.get() > 0
    }
}
