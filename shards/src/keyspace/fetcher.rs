//! What a shard keeps for [fetching](super::fetch) values from the tier.

use super::waiters::DbKey;
use super::{KeyName, OwnedEntry};
use crate::tier::{Fetches, Loan, Reads};
use kvheap::Account;
use std::cell::{Cell, OnceCell, RefCell};
use std::sync::Arc;

/// Values with expired fields that wait for their reads.
const OVERDUE_MAX: usize = 64;

/// A shard's state for the tier.
#[derive(Default)]
pub struct Fetcher {
    /// Stored values with expired fields, which the expiry cycle has passed.
    pub(super) overdue: Vec<(usize, KeyName)>,
    /// The keys whose values are to go back to the tier.
    pub(super) leaving: Vec<(DbKey, Arc<Loan>)>,
    /// The values that [`readable`](crate::Shard::readable) has decoded.
    pub(super) borrowed: OnceCell<Box<typed_arena::Arena<OwnedEntry>>>,
    pub(super) borrowed_count: Cell<usize>,
    pub(super) has_failed: Cell<bool>,
    /// Set within [`without_blocking`](crate::Shard::without_blocking).
    pub(super) begun: RefCell<Option<(Reads, Fetches)>>,
    pub(super) is_waiting: Cell<bool>,
}

impl Fetcher {
    pub(super) fn note_overdue(&mut self, db: usize, name: &[u8]) {
        if self.overdue.len() < OVERDUE_MAX && !self.overdue.iter().any(|known| (known.0, &*known.1) == (db, name)) {
            Account::Other.within(|| self.overdue.push((db, KeyName::from(name))));
        }
    }

    pub(super) fn note_leaving(&mut self, loan: &Arc<Loan>, db: usize, name: &[u8]) {
        Account::Other.within(|| self.leaving.push(((db, name.into()), loan.clone())));
    }

    pub fn has_overdue(&self) -> bool {
        !self.overdue.is_empty()
    }

    /// Whether [`is_at_hand`](crate::Shard::is_at_hand) has said no in this slice.
    #[inline]
    pub fn is_waiting(&self) -> bool {
        self.is_waiting.get()
    }

    /// How many values [`readable`](crate::Shard::readable) has read since the last call.
    #[inline]
    pub fn take_reads(&self) -> usize {
        self.borrowed_count.take()
    }

    /// Whether one was unreadable since the last call.
    pub fn take_failure(&self) -> bool {
        self.has_failed.take()
    }

    pub(crate) fn end_borrowing(&mut self) {
        self.borrowed.take();
    }
}
