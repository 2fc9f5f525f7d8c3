//! Finds out whether the data that cannot go to the tier exceeds `maxmemory` by itself. Only then is the tier *exhausted*, and keys
//! are evicted although it has room.
//!
//! That the sweeps find nothing proves little: a value may have come into memory behind a hand, or be in use on another core. So when
//! all cores rest and the data is still beyond the limit, an *audit* notes its size, and each core goes round once more and stores all
//! that it can. If the noted size less all values that they have met is still beyond the limit, the tier is exhausted. Later
//! arrivals are not in that size, so they cannot falsify the result.
//!
//! The result holds while the data stays near the limit, so a full cache of small keys needs no further audit.

use kvshard::ShardId;
use kvshard::tier::margin_of;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// A value may take more memory than its bytes say, as the allocator rounds them up.
const BYTES_PER_VALUE_BYTE: u64 = 2;
/// How far below the limit the data of an exhausted tier may fall, at most. An eviction frees a little more than it has to.
const SLACK_BYTES_MAX: u64 = 64 << 10;

/// The node's data at one moment, bytes.
#[derive(Clone, Copy)]
pub(crate) struct Usage {
    pub used: u64,
    /// Without the cold values that commands are using.
    pub settled: u64,
    pub limit: u64,
}

pub(crate) struct Audit {
    /// For each core: its last revolutions have stored next to nothing.
    resting: Box<[AtomicBool]>,
    /// The number of the audit under way; 0: there is none.
    number: AtomicU64,
    count: Mutex<Count>,
    /// The size of the data up to which the tier is exhausted; 0: the tier is not exhausted.
    exhausted_up_to: AtomicU64,
}

#[derive(Default)]
struct Count {
    begun: u64,
    /// The cores that have yet to go round.
    awaited: Vec<ShardId>,
    /// The least settled size since the beginning, and the bytes of the values that the cores have met.
    least_bytes: u64,
    met_bytes: u64,
}

impl Audit {
    pub(crate) fn new(cores: usize) -> Audit {
        Audit {
            resting: (0..cores).map(|_| false.into()).collect(),
            number: 0.into(),
            count: Mutex::default(),
            exhausted_up_to: 0.into(),
        }
    }

    pub(crate) fn is_exhausted(&self, used: u64) -> bool {
        used <= self.exhausted_up_to.load(Relaxed)
    }

    pub(crate) fn all_rest(&self) -> bool {
        self.resting.iter().all(|rests| rests.load(Relaxed))
    }

    pub(crate) fn set_rest(&self, core: ShardId, rests: bool) {
        if self.resting[core.index()].swap(rests, Relaxed) && !rests {
            self.exhausted_up_to.store(0, Relaxed);
        }
    }

    /// The cores that may still make room by storing values in the tier.
    pub(crate) fn awaited_cores(&self) -> Vec<ShardId> {
        match self.under_way() {
            Some(_) => self.count().awaited.clone(),
            None => ShardId::all(self.resting.len()).filter(|core| !self.resting[core.index()].load(Relaxed)).collect(),
        }
    }

    pub(crate) fn under_way(&self) -> Option<u64> {
        Some(self.number.load(Relaxed)).filter(|number| *number > 0)
    }

    /// Follows the size of the data. True if an audit begins, which all cores have to hear of.
    pub(crate) fn observe(&self, Usage { used, settled, limit }: Usage) -> bool {
        let margin = margin_of(limit);
        let ceiling = self.exhausted_up_to.load(Relaxed);
        if used + margin.min(SLACK_BYTES_MAX) < limit || settled > ceiling {
            if ceiling > 0 {
                self.exhausted_up_to.store(0, Relaxed);
            }
        } else if ceiling > 0 {
            if ceiling < u64::MAX && used.max(limit) + margin < ceiling {
                self.exhausted_up_to.fetch_min(used.max(limit) + margin, Relaxed);
            }
            return false;
        }
        if self.under_way().is_some() {
            let mut count = self.count();
            count.least_bytes = count.least_bytes.min(settled);
            if used <= limit - margin {
                self.number.store(0, Relaxed);
            }
        } else if settled > limit && self.all_rest() {
            let mut count = self.count();
            if self.under_way().is_none() && self.exhausted_up_to.load(Relaxed) == 0 {
                let awaited = ShardId::all(self.resting.len()).collect();
                *count = Count { begun: count.begun + 1, awaited, least_bytes: settled, met_bytes: 0 };
                self.number.store(count.begun, Relaxed);
                return true;
            }
        }
        false
    }

    /// A core has gone round for audit `number`. `keeps_all`: the node cannot refuse its data, which may grow far beyond the limit, and
    /// must not wait for an audit at every margin. True if this ends the audit.
    pub(crate) fn report(&self, core: ShardId, number: u64, met_bytes: u64, usage: Usage, keeps_all: bool) -> bool {
        let mut count = self.count();
        if self.under_way() != Some(number) {
            return false;
        }
        count.met_bytes += met_bytes * BYTES_PER_VALUE_BYTE;
        count.least_bytes = count.least_bytes.min(usage.settled);
        count.awaited.retain(|awaited| *awaited != core);
        if !count.awaited.is_empty() {
            return false;
        }
        let unstorable_bytes = count.least_bytes.saturating_sub(count.met_bytes);
        let margin = margin_of(usage.limit);
        if unstorable_bytes > usage.limit {
            let is_unbounded = keeps_all && unstorable_bytes > usage.limit + margin;
            self.exhausted_up_to.store(if is_unbounded { u64::MAX } else { count.least_bytes + margin }, Relaxed);
        }
        self.number.store(0, Relaxed);
        true
    }

    fn count(&self) -> MutexGuard<'_, Count> {
        self.count.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
