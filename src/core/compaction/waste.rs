//! The budget of the allocator's own waste: resident memory that is in no account, and beyond `maxmemory`.
//!
//! Beyond the budget the heap is [under pressure](slabs::set_pressure). If the process grows all the same, writers outrun
//! defragmentation or the release of empty slabs, and wait for these a while.
//!
//! The process then has no room for all accounts to use their shares at once. So above a *ceiling* writers also wait for the
//! buffers that they fill: those of the log, the mesh, a save and the stream.

use crate::core::view::CoreView;
use crate::observe::clock::{AtomicSteadyMs, SteadyMs};
use crate::observe::{memory, slabs};
use kvheap::Account;
use kvheap::budget::{self, Balances};
use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;

/// The time between two looks, and (`CLOSE_LOOK_MS`) while much is being freed. Writers can add a megabyte in a millisecond.
const LOOK_MS: i64 = 10;
const CLOSE_LOOK_MS: i64 = 2;
/// The longest that writers wait at a time.
const HOLD_MS: i64 = 200;
/// The waste that the ceiling allows for each core, and for the other threads together: stacks, receive buffers and last slabs.
const CORE_BYTES: u64 = 4 << 20;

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
    /// The bytes of data. While this number stays the same, writers are not the cause of the waste's growth.
    counted: u64,
}

impl Waste {
    #[inline]
    pub(crate) fn holds_writers(&self, now_ms: SteadyMs) -> bool {
        now_ms < self.holds_until_ms.load(Relaxed)
    }

    /// Call this between slices of work. `is_defragmenting`: a cycle is under way.
    #[inline]
    pub(crate) fn watch(&self, view: &CoreView, is_defragmenting: bool) {
        let now_ms = view.steady();
        if now_ms - self.checked_ms.load(Relaxed) >= CLOSE_LOOK_MS {
            self.checked_ms.store(now_ms, Relaxed);
            self.look(view, is_defragmenting);
        }
    }

    #[cold]
    fn look(&self, view: &CoreView, is_defragmenting: bool) {
        let Ok(mut last) = self.last.try_lock() else { return };
        let now_ms = view.steady();
        let maxmemory = view.config().maxmemory;
        if maxmemory == 0 || !budget::is_limited() {
            *last = Look::default();
            return slabs::set_pressure(false);
        }
        let allowed = budget::headroom() * 2 / 3;
        let usage = slabs::usage();
        let is_freeing = (usage.dirty + if is_defragmenting { usage.reclaimable } else { 0 }) as u64 > allowed / 4;
        let is_buffering = buffered(&memory::balances(), view.config().repl_backlog_size) > budget::headroom() / 2;
        if !is_freeing && !is_buffering && now_ms - last.at_ms < LOOK_MS {
            return;
        }
        let resident = memory::anonymous().unwrap_or(0);
        let waste = resident.saturating_sub(memory::used().max(maxmemory));
        slabs::set_pressure(waste > allowed);
        let counted = memory::counted();
        let changes_data = counted != last.counted;
        *last = Look {
            at_ms: now_ms,
            tolerated: if waste <= allowed || last.tolerated == 0 { resident } else { last.tolerated.min(resident) },
            counted,
        };
        let ceiling = counted.max(maxmemory) + budget::headroom() + allowed.max(CORE_BYTES * (view.node().cores as u64 + 1));
        let lacks_room = is_buffering && resident > ceiling;
        if waste <= allowed || !(is_freeing || lacks_room) {
            self.holds_until_ms.store(SteadyMs::default(), Relaxed);
        } else if (changes_data || lacks_room) && resident > last.tolerated + allowed / 8 {
            last.tolerated = resident;
            self.holds_until_ms.store(now_ms + HOLD_MS, Relaxed);
        }
    }
}

/// The bytes of the buffers that drain while writers wait. The backlog does not.
fn buffered(balances: &Balances, backlog_bytes: u64) -> u64 {
    let own: u64 = [Account::Log, Account::Mesh, Account::Saves].into_iter().map(|account| balances.of(account)).sum();
    own + balances.of(Account::Replication).saturating_sub(backlog_bytes)
}
