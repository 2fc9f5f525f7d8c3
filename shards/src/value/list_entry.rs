//! The form of an element in a list's buffers: an [`item`](super::item) followed by the size of its encoding, so that the elements can
//! be walked both ways.
//!
//! ```text
//! item size │ item size │ …         size: u8 up to 253, else u16 254, else u32 255
//! ```

use super::item::{Encoded, Item, encoded_size};

const SIZE16: u8 = 254;
const SIZE32: u8 = 255;

/// Bytes that an item of this size takes with its size behind it.
#[inline]
pub(crate) fn entry_size(item: usize) -> usize {
    item + match item {
        0..=253 => 1,
        254..=0xffff => 3,
        _ => 5,
    }
}

/// The size suffix for an item of this size: a buffer, and the number of its bytes used.
#[inline]
pub(crate) fn entry_tail(item: usize) -> ([u8; 5], usize) {
    let [a, b, c, d] = (item as u32).to_le_bytes();
    match item {
        0..=253 => ([a, 0, 0, 0, 0], 1),
        254..=0xffff => ([a, b, SIZE16, 0, 0], 3),
        _ => ([a, b, c, d, SIZE32], 5),
    }
}

/// Writes an item and its size into `out`, which must be exactly `entry_size` bytes.
#[inline]
pub(crate) fn write_entry(item: &Encoded<'_>, out: &mut [u8]) {
    item.write(out);
    let size = item.size();
    match &mut out[size..] {
        [one] => *one = size as u8,
        behind => behind.copy_from_slice(&entry_tail(size).0[..entry_tail(size).1]),
    }
}

/// The first element of `entries` and the bytes it takes.
#[inline]
pub(crate) fn first(entries: &[u8]) -> Option<(Item<'_>, usize)> {
    let (item, size) = Item::decode(entries)?;
    Some((item, entry_size(size)))
}

/// The last element of `entries` and the bytes it takes.
#[inline]
pub(crate) fn last(entries: &[u8]) -> Option<(Item<'_>, usize)> {
    let size = match *entries {
        [.., a, b, c, d, SIZE32] => u32::from_le_bytes([a, b, c, d]) as usize,
        [.., a, b, SIZE16] => u16::from_le_bytes([a, b]) as usize,
        [.., size] => size as usize,
        [] => return None,
    };
    let whole = entry_size(size);
    let (item, _) = Item::decode(entries.get(entries.len().checked_sub(whole)?..)?)?;
    Some((item, whole))
}

/// Byte offset of the element number `index` of the `count` that `entries` holds; the end if there is none. Walks from the nearer end.
pub(crate) fn offset(entries: &[u8], count: usize, index: usize) -> usize {
    if index >= count {
        return entries.len();
    }
    let mut at = 0;
    if index <= count / 2 {
        for _ in 0..index {
            at += entry_size(encoded_size(&entries[at..]));
        }
    } else {
        at = entries.len();
        for _ in index..count {
            at -= last(&entries[..at]).map_or(0, |(_, size)| size);
        }
    }
    at
}
