//! Counts the memory that cold values take only while a command uses them. No key is evicted for that.

use super::{Stored, Tier};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

/// A decoded value, and the copy that a change may make of it, are taken to need at most so many times the bytes of the record.
const BYTES_PER_RECORD_BYTE: u64 = 8;

/// Lasts from before a value is decoded until it is stored again, or is known to stay in memory.
pub(crate) struct Loan {
    tier: Arc<Tier>,
    bytes: u64,
}

impl Loan {
    /// `None`: there are no values.
    pub(crate) fn of(values: &[&Stored]) -> Option<Arc<Loan>> {
        let tier = values.first()?.tier().clone();
        let bytes = values.iter().map(|stored| stored.record_bytes() as u64 * BYTES_PER_RECORD_BYTE).sum();
        tier.lent_bytes.fetch_add(bytes, SeqCst);
        Some(Arc::new(Loan { tier, bytes }))
    }

    pub(crate) fn tier(&self) -> &Arc<Tier> {
        &self.tier
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        self.tier.lent_bytes.fetch_sub(self.bytes, SeqCst);
    }
}
