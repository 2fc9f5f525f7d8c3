//! A paged array as one string field of a module's value.
//!
//! A compressed string begins with its compressed length, so a first pass measures and a second one writes. Only runs of zeros are
//! compressed. That is nearly as fast as copying, and the rest of a filter is noise.

use super::{BYTES_PER_WEIGHT, PAGE_BYTES, Paged, ZEROS, page_len};
use crate::codec::lzf;
use crate::codec::rdb::{CodecError, Reader, ValueWriter};
use crate::types::{Digest, RESERVED_BYTES_MAX};

/// A cursor has the next page's number in so many low bits. Above them is [`PLAIN`], [`COMPRESSED`], or during the first pass the
/// compressed length so far.
const NUMBER_BITS: u32 = 24;
const PLAIN: u64 = u64::MAX >> NUMBER_BITS;
const COMPRESSED: u64 = PLAIN - 1;

impl Paged {
    /// Writes the next slice of the field, of about the weight `want`. The first call has the cursor 0, and each further one what
    /// the call before has returned, which is never 0. `None`: the field is complete.
    pub fn encode(&self, cursor: u64, want: usize, out: &mut ValueWriter<'_>) -> Option<u64> {
        if self.len() <= PAGE_BYTES {
            out.module_string(self.written_page(0).unwrap_or(&ZEROS[..self.len()]));
            return None;
        }
        let (mut state, first) = (cursor >> NUMBER_BITS, cursor as usize % (1 << NUMBER_BITS));
        let end = self.page_count().min(first + (want / (PAGE_BYTES / BYTES_PER_WEIGHT)).max(1));
        match state {
            PLAIN => self.parts(first * PAGE_BYTES..self.len().min(end * PAGE_BYTES)).for_each(|part| out.bytes(part)),
            COMPRESSED => (first..end).for_each(|number| self.compress(number, &mut |bytes| out.bytes(bytes))),
            _ if !out.compresses() => return Some(self.begin(None, out)),
            _ => {
                (first..end).for_each(|number| self.compress(number, &mut |bytes| state += bytes.len() as u64));
                if end == self.page_count() {
                    return Some(self.begin(Some(state as usize).filter(|len| *len < self.len()), out));
                }
            }
        }
        (end < self.page_count()).then_some(state << NUMBER_BITS | end as u64)
    }

    /// Reads a string field. Pages of zeros are not allocated.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Paged, CodecError> {
        let string = reader.module_long_string()?;
        if string.len as u64 > RESERVED_BYTES_MAX {
            return Err(CodecError::Damaged("a filter or sketch is too large"));
        }
        let (mut array, mut at) = (Paged::new(string.len), 0);
        string.for_each_part(|part| {
            array.write(at, part);
            at += part.len();
        })?;
        Ok(array)
    }

    /// Mixes in the pages that are not all zeros.
    pub fn digest(&self, digest: &mut dyn Digest) {
        for number in 0..self.page_count() {
            if let Some(page) = self.written_page(number).filter(|page| **page != ZEROS[..page.len()]) {
                digest.mix(&(number as u64).to_le_bytes());
                digest.mix(page);
            }
        }
    }

    /// Writes the field's head, and returns the cursor of the second pass.
    fn begin(&self, compressed_len: Option<usize>, out: &mut ValueWriter<'_>) -> u64 {
        out.module_string_head(self.len(), compressed_len);
        compressed_len.map_or(PLAIN, |_| COMPRESSED) << NUMBER_BITS
    }

    fn compress(&self, number: usize, emit: &mut impl FnMut(&[u8])) {
        match self.written_page(number) {
            Some(page) => lzf::compress_sparse(page, emit),
            None => lzf::compress_zeros(page_len(self.len(), number), emit),
        }
    }
}
