//! What Bloom and cuckoo filters share. Both are a header and a chain of sub-filters, each with one array of bytes.
//!
//! SCANDUMP and LOADCHUNK move the header, and then the arrays in chunks. Their iterator is 1 for the header; for a chunk it is one
//! more than the offset of the chunk's end, with the arrays laid end to end.

pub(crate) mod commands;
mod storage;

use super::paged::Paged;
use super::{Allowance, Identity};
use crate::codec::rdb::ValueWriter;
use crate::error::Error;

/// The most bytes in all arrays of a filter. It bounds the work that a short header can cause.
pub(crate) const FILTER_BYTES_MAX: u64 = 16_000_000_000;
/// The largest capacity that a command may ask for, as in Redis.
pub(crate) const CAPACITY_MAX: u64 = 1 << 30;
/// The largest factor from one sub-filter to the next, as in Redis.
pub(crate) const EXPANSION_MAX: u64 = 1 << 15;

/// Every filter is a [`DataType`](super::DataType).
pub trait Filter: Clone + Send + 'static {
    const IDENTITY: &'static Identity;
    /// The name of the command that loads a header or a chunk.
    const LOADCHUNK: &'static [u8];

    /// The arrays of the sub-filters, oldest first. There is at least one, and none is empty.
    fn arrays(&self) -> impl ExactSizeIterator<Item = &Paged>;

    fn arrays_mut(&mut self) -> impl Iterator<Item = &mut Paged>;

    /// All but the arrays' contents, as SCANDUMP returns it.
    fn header(&self) -> Vec<u8>;

    /// Writes the RDB fields that precede array `number`. With the count of arrays: those that follow the last.
    fn encode_before(&self, number: usize, out: &mut ValueWriter<'_>);

    fn contains(&self, item: &[u8]) -> bool;

    /// Says that the item will soon be looked up or added.
    fn prefetch_item(&self, _item: &[u8]) {}

    fn array_bytes(&self) -> usize {
        self.arrays().map(Paged::len).sum()
    }

    /// The array that has the byte `offset` of all arrays, and the offset within it.
    fn locate(&self, mut offset: usize) -> Option<(&Paged, usize)> {
        let array = self.arrays().find(|array| is_within(array, &mut offset))?;
        Some((array, offset))
    }

    /// The array and the offset at which LOADCHUNK's data begins. The data may be too long for the array.
    fn locate_chunk(&mut self, iterator: i64, data: &[u8]) -> Option<(&mut Paged, usize)> {
        let mut offset = usize::try_from(iterator).ok()?.checked_sub(data.len() + 1)?;
        let array = self.arrays_mut().find(|array| is_within(array, &mut offset))?;
        Some((array, offset))
    }

    /// An array for one more sub-filter, if the limits allow it.
    fn new_array(&self, bytes: u64, allowance: Allowance) -> Result<Paged, Error> {
        let held = self.array_bytes();
        let len = allowance.admit(held, bytes)?;
        if held as u64 + bytes > FILTER_BYTES_MAX {
            return Err(Error::Owned(format!("ERR a filter cannot have more than {FILTER_BYTES_MAX} bytes")));
        }
        Ok(Paged::new(len))
    }
}

/// What became of an item that was to be added. Only `New` has changed the filter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Added {
    New,
    Present,
    /// There is no room, and the filter's own parameters allow no further sub-filter.
    NoRoom,
}

/// Takes little-endian numbers of these widths, in bytes, from the front of a header.
pub(crate) fn split_fields<const N: usize>(header: &mut &[u8], widths: [usize; N]) -> Option<[u64; N]> {
    let mut fields = [[0; 8]; N];
    for (field, width) in fields.iter_mut().zip(widths) {
        field[..width].copy_from_slice(header.split_off(..width)?);
    }
    Some(fields.map(u64::from_le_bytes))
}

/// The reverse of [`split_fields`].
pub(crate) fn join_fields<const N: usize>(fields: [u64; N], widths: [usize; N]) -> impl Iterator<Item = u8> {
    fields.into_iter().zip(widths).flat_map(|(field, width)| field.to_le_bytes().into_iter().take(width))
}

/// If `offset` is beyond the array, makes it relative to the next one.
fn is_within(array: &Paged, offset: &mut usize) -> bool {
    offset.checked_sub(array.len()).map(|rest| *offset = rest).is_none()
}

#[cfg(test)]
mod tests;
