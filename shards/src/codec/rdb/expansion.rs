//! How much larger than its payload a value is, found before the value is built.

use super::super::listpack::Elements;
use super::file::inflated_bytes;
use super::{Dialect, Reader, kind};
use crate::error::CommandResult;
use crate::types::Allowance;
use crate::value::item::Item;

/// Names of fields that fill a stream's block of the default size. A payload has them once for all entries of a listpack, but in
/// memory each entry then begins a block, with a copy of them.
const LONG_NAMES_BYTES: usize = 4096;
/// The elements of a stream's entry beside its values: flags, the two parts of the id, and a count.
const ENTRY_ELEMENTS: usize = 4;

/// Checks the expansion of `body`, the type and value in a payload. Damage is left to the decoder.
pub fn admit_payload(body: &[u8], dialect: Dialect, allowance: Allowance) -> CommandResult {
    let mut bytes = inflated_bytes(body, dialect);
    allowance.admit_expansion(0, bytes)?;
    let mut reader = Reader::new(body);
    if reader.byte().is_ok_and(kind::is_stream) {
        for _ in 0..reader.length().unwrap_or(0) {
            let Ok(listpack) = reader.skip_string().and_then(|()| reader.string()) else { break };
            bytes += listpack.with_bytes(copied_names_bytes).unwrap_or(0);
            allowance.admit_expansion(0, bytes)?;
        }
    }
    Ok(())
}

/// `None`: the names are short, or the listpack is damaged.
fn copied_names_bytes(listpack: &[u8]) -> Option<usize> {
    let mut elements = Elements::new(listpack)?;
    let mut items = std::iter::from_fn(|| elements.next().ok()?).fuse();
    let Item::Int(fields) = items.nth(2)? else { return None };
    let fields = usize::try_from(fields).ok()?;
    let names_bytes: usize = items.by_ref().take(fields).map(|name| name.len()).sum();
    (names_bytes >= LONG_NAMES_BYTES).then(|| names_bytes * (items.count() / (ENTRY_ELEMENTS + fields)).saturating_sub(1))
}
