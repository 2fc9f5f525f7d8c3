//! A value that all cores read and that rarely changes. A core keeps its own reference, and takes the lock only after a change.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

#[derive(Default)]
pub(crate) struct Newest<T> {
    value: Mutex<Arc<T>>,
    version: AtomicU64,
}

impl<T> Newest<T> {
    fn lock(&self) -> MutexGuard<'_, Arc<T>> {
        self.value.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// How often the value has been set.
    #[inline]
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    pub(crate) fn get(&self) -> Arc<T> {
        self.lock().clone()
    }

    pub(crate) fn set(&self, value: impl Into<Arc<T>>) {
        *self.lock() = value.into();
        self.version.fetch_add(1, Ordering::Release);
    }
}
