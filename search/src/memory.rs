//! The memory of queries: they fail at their account's [budget](kvheap::budget).
//!
//! The node looks between the slices of a query. A row is made within one slice, so a large one looks for itself.

use kvheap::{Account, budget};
use kvshard::Error;

const EXHAUSTED: Error =
    Error::Text("OOM the query needs more memory than the node can spare; use LIMIT or WITHCURSOR, or load fewer fields");

/// A row up to this size is made without a look, bytes.
const SMALL_ROW_BYTES: usize = 256 << 10;

/// The bytes that queries may still allocate.
pub fn room() -> usize {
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
