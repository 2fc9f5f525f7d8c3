//! The budget of the allocator's own waste: resident memory that is in no account, and beyond `maxmemory`.
//!
//! Beyond the budget the heap is [under pressure](slabs::set_pressure). If the process grows all the same, writers outrun
//! defragmentation or the release of empty slabs, and wait for these a while.

use crate::observe::clock::{AtomicSteadyMs, SteadyMs};
use crate::observe::{memory, slabs};
use kvheap::budget;
use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;

/// The time between two looks, and (`CLOSE_LOOK_MS`) while much is being freed. Writers can add a megabyte in a millisecond.
const LOOK_MS: i64 = 10;
const CLOSE_LOOK_MS: i64 = 2;
/// The longest that writers wait at a time.
const HOLD_MS: i64 = 200;

/// The state of this budget that all cores share.
#[derive(Default)]
pub(crate) struct Waste {
    checked_ms: AtomicSteadyMs,
    holds_until_ms: AtomicSteadyMs,
    last: Mutex<Look>,
}

#[derive(Default)]
struct Look {
    at_ms: SteadyMs,
    /// The resident bytes when the waste was last within its budget or writers last waited, or the least since then.
    tolerated: u64,
    /// The bytes of data. While this number stays the same, writers are not the cause of the process's growth.
    counted: u64,
}

impl Waste {
    #[inline]
    pub(crate) fn holds_writers(&self, now_ms: SteadyMs) -> bool {
        now_ms < self.holds_until_ms.load(Relaxed)
    }

    /// Call this between slices of work. `is_defragmenting`: a cycle is under way.
    #[inline]
    pub(crate) fn watch(&self, now_ms: SteadyMs, maxmemory: u64, is_defragmenting: bool) {
        if now_ms - self.checked_ms.load(Relaxed) >= CLOSE_LOOK_MS {
            self.checked_ms.store(now_ms, Relaxed);
            self.look(now_ms, maxmemory, is_defragmenting);
        }
    }

    #[cold]
    fn look(&self, now_ms: SteadyMs, maxmemory: u64, is_defragmenting: bool) {
        let Ok(mut last) = self.last.try_lock() else { return };
        if maxmemory == 0 || !budget::is_limited() {
            *last = Look::default();
            return slabs::set_pressure(false);
        }
        let allowed = budget::headroom() * 2 / 3;
        let usage = slabs::usage();
        let is_freeing = (usage.dirty + if is_defragmenting { usage.reclaimable } else { 0 }) as u64 > allowed / 4;
        if !is_freeing && now_ms - last.at_ms < LOOK_MS {
            return;
        }
        let resident = memory::anonymous().unwrap_or(0);
        let waste = resident.saturating_sub(memory::used().max(maxmemory));
        slabs::set_pressure(waste > allowed);
        let counted = memory::counted();
        let has_writers = counted != last.counted;
        *last = Look {
            at_ms: now_ms,
            tolerated: if waste <= allowed || last.tolerated == 0 { resident } else { last.tolerated.min(resident) },
            counted,
        };
        if waste <= allowed || !is_freeing {
            self.holds_until_ms.store(SteadyMs::default(), Relaxed);
        } else if has_writers && resident > last.tolerated + allowed / 8 {
            last.tolerated = resident;
            self.holds_until_ms.store(now_ms + HOLD_MS, Relaxed);
        }
    }
}
