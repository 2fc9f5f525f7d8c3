//! The memory of queries: they fail at their account's [budget].
//!
//! The node looks between the slices of a query. A row is made within one slice, so a large one looks for itself.

use kvheap::{Account, budget};
use kvshard::Error;

pub const EXHAUSTED: Error =
    Error::Text("OOM the query needs more memory than the node can spare; use LIMIT or WITHCURSOR, or load fewer fields");

/// A row up to this size is made without a look, bytes.
const SMALL_ROW_BYTES: usize = 256 << 10;

/// Bytes of rows that a cursor may always fetch at once.
const BATCH_BYTES_MIN: usize = 64 << 10;

/// Bytes of rows that a cursor may fetch at once now. Their trees take as much again, and cursors leave half of the budget to other queries.
pub fn batch_bytes() -> usize {
    let balances = budget::Balances::read();
    let room = (balances.budget(Account::Queries) / 2).saturating_sub(balances.of(Account::Queries));
    (room as usize / 2).max(BATCH_BYTES_MIN)
}

fn room() -> usize {
    budget::room(Account::Queries) as usize
}

/// Fails if queries have used their budget up.
pub fn check() -> Result<(), Error> {
    if room() == 0 { Err(EXHAUSTED) } else { Ok(()) }
}

/// Fails unless a row of `bytes` may grow by `more`.
#[inline]
pub(crate) fn check_row(bytes: usize, more: usize) -> Result<(), Error> {
    if bytes / SMALL_ROW_BYTES != (bytes + more) / SMALL_ROW_BYTES && room() < more { Err(EXHAUSTED) } else { Ok(()) }
}
