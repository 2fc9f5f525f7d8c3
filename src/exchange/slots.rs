//! The newest slot map of the cluster. [`Peers`](crate::peers::Peers) replaces it, and each core picks it up between two turns.

use kvcluster::slot_map::SlotMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

pub(crate) struct NewestSlots {
    /// The version of `map`, so that a core can check whether its copy is stale without locking.
    version: AtomicU64,
    map: Mutex<Arc<SlotMap>>,
    /// Connections of the cluster's bus, for INFO.
    pub connections: AtomicU64,
    /// The memory of these connections.
    pub link_bytes: AtomicU64,
    /// Bytes of a slot export that are on their way to the target.
    pub export_bytes: AtomicU64,
}

impl NewestSlots {
    pub(crate) fn new(map: Arc<SlotMap>) -> NewestSlots {
        NewestSlots {
            version: AtomicU64::new(map.version),
            map: Mutex::new(map),
            connections: AtomicU64::new(0),
            link_bytes: AtomicU64::new(0),
            export_bytes: AtomicU64::new(0),
        }
    }

    #[inline]
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    pub(crate) fn map(&self) -> Arc<SlotMap> {
        self.map.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn replace(&self, map: Arc<SlotMap>) {
        let mut newest = self.map.lock().unwrap_or_else(PoisonError::into_inner);
        *newest = map;
        self.version.store(newest.version, Ordering::Release);
    }
}
