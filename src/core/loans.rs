//! Room that a cache lends to messages, transactions and scripts.
//!
//! A cache may evict keys, but should not fail such work. So when the work reaches its budget, it borrows room from the data. A
//! loan [counts against `maxmemory`](budget::counted), so eviction and defragmentation make the room as they do for a write, and
//! the process does not grow. Publishers and transactions wait for that at the gate. A script cannot wait while it holds keys, so
//! it starts again when the room is there.

use super::view::CoreView;
use crate::observe::{memory, slabs};
use kvconfig::values::MaxmemoryPolicy;
use kvheap::Account;
use kvheap::budget::{self, BORROWERS, Balances};
use std::sync::atomic::Ordering::Relaxed;

/// A loan lasts at least so long, as its borrower asks ahead of its need.
const TERM_MS: i64 = 1000;
/// The longest that scripts wait for defragmentation. Some slabs cannot be emptied.
const DEFRAGMENTATION_MS: i64 = 10_000;

/// Raises the budget of `account` to `wanted` bytes, or as near to that as the data can afford. False, and nothing is lent, if the
/// loan cannot grow or would leave the budget below `needed`.
#[cold]
pub(crate) fn borrow(view: &CoreView, account: Account, needed: u64, wanted: u64) -> bool {
    let is_granted = may_lend(view) && budget::borrow(account, needed, wanted);
    if is_granted {
        press(view);
    }
    is_granted
}

/// Whether the room that scripts have borrowed is still occupied, by keys or by the gaps that these have left.
#[inline]
pub(crate) fn scripts_await_room(view: &CoreView) -> bool {
    budget::lent_to(Account::Scripts) > 0 && (has_keys_to_evict(view) || has_gaps_to_close(view))
}

/// Ends the loans that are no longer needed. One core calls this several times a second.
pub(crate) fn review(view: &CoreView) {
    if budget::lent() == 0 {
        return;
    }
    if !may_lend(view) {
        budget::end_loans(&BORROWERS);
    } else if has_keys_to_evict(view) {
        press(view);
    } else if age_ms(view) > TERM_MS && !scripts_await_room(view) {
        let balances = Balances::read();
        for account in BORROWERS {
            if balances.of(account) <= balances.own_budget(account) {
                budget::end_loans(&[account]);
            }
        }
    }
}

fn may_lend(view: &CoreView) -> bool {
    let config = view.config();
    let evicts = view.conditions().memory_limited && config.maxmemory_policy != MaxmemoryPolicy::NoEviction;
    evicts && !config.import_mode && view.node().per_core.iter().any(|core| core.candidate().1 > 0)
}

/// Makes this core begin an eviction, as no write may follow that would.
fn press(view: &CoreView) {
    view.node().evictions.borrowed_ms.store(view.steady(), Relaxed);
    view.node().ask_for_room(view.id(), 1);
}

fn age_ms(view: &CoreView) -> i64 {
    view.steady() - view.node().evictions.borrowed_ms.load(Relaxed)
}

/// Writers keep a full cache a little above its limit.
fn has_keys_to_evict(view: &CoreView) -> bool {
    memory::counted() > view.config().maxmemory + budget::headroom() / 8
}

fn has_gaps_to_close(view: &CoreView) -> bool {
    let usage = slabs::usage();
    let gaps = usage.dirty + if view.config().activedefrag { usage.reclaimable } else { 0 };
    gaps as u64 > budget::headroom() / 2 && age_ms(view) < DEFRAGMENTATION_MS
}
