//! A chunk: 14 words and their tags in two cache lines.
//!
//! ```text
//! byte 0 …  13   tags, 0 = empty
//! byte 14        how many elements that belong here or before have been pushed past this chunk (saturates at 255)
//! byte 15        unused
//! byte 16 … 127  14 words
//! ```

use crate::random::Random;

/// Bit of a payload by which a table that counts it finds an element among many others.
pub const FLAG: u64 = 1;
/// Words in a chunk.
pub(crate) const SLOTS: usize = 14;
const OVERFLOW: usize = 14;

/// Aligned to 8 bytes only. The allocator places blocks of whole chunks on cache lines anyway; a greater alignment would make it
/// allocate more.
#[repr(C)]
#[derive(Clone, Copy)]
pub(crate) struct Chunk {
    tags: [u8; 16],
    words: [u64; SLOTS],
}

const _: () = assert!(size_of::<Chunk>() == 128);

/// Positions in a chunk, or chunks of a page, as a bit mask.
#[derive(Clone, Copy, Default)]
pub(crate) struct Matches(u64);

impl Matches {
    pub(crate) const NONE: Matches = Matches(0);

    pub(crate) fn insert(&mut self, at: usize) {
        self.0 |= 1 << at;
    }

    #[inline]
    pub(crate) fn insert_if(&mut self, at: usize, is_wanted: bool) {
        self.0 |= u64::from(is_wanted) << at;
    }

    pub(crate) fn set(&mut self, at: usize, is_wanted: bool) {
        self.0 &= !(1 << at);
        self.insert_if(at, is_wanted);
    }

    /// Those from `first` on.
    pub(crate) fn starting_at(self, first: usize) -> Matches {
        Matches(self.0 & u64::MAX.unbounded_shl(first as u32))
    }

    /// A random one.
    pub(crate) fn draw(mut self, random: &mut Random) -> Option<usize> {
        self.nth(random.below(self.0.count_ones().into()) as usize)
    }
}

impl Iterator for Matches {
    type Item = usize;
    #[inline]
    fn next(&mut self) -> Option<usize> {
        if self.0 == 0 {
            return None;
        }
        let bit = self.0.trailing_zeros() as usize;
        self.0 &= self.0 - 1;
        Some(bit)
    }
}

impl Chunk {
    pub(crate) const EMPTY: Chunk = Chunk { tags: [0; 16], words: [0; SLOTS] };

    /// The positions whose tag is `tag`.
    #[inline]
    pub(crate) fn matching(&self, tag: u8) -> Matches {
        Matches((equal_bytes(&self.tags, tag) & ((1 << SLOTS) - 1)).into())
    }

    #[inline]
    pub(crate) fn occupied(&self) -> Matches {
        Matches((!equal_bytes(&self.tags, 0) & ((1 << SLOTS) - 1)).into())
    }

    /// The positions whose words have the bit [`FLAG`]. An empty position's word is 0.
    #[inline]
    pub(crate) fn flagged(&self) -> Matches {
        Matches(self.words.iter().rfold(0, |mask, word| mask << 1 | word & FLAG))
    }

    pub(crate) fn first_empty(&self) -> Option<usize> {
        self.matching(0).next()
    }

    #[inline]
    pub(crate) fn word(&self, at: usize) -> u64 {
        self.words[at]
    }

    pub(crate) fn word_mut(&mut self, at: usize) -> &mut u64 {
        &mut self.words[at]
    }

    pub(crate) fn tag(&self, at: usize) -> u8 {
        self.tags[at]
    }

    pub(crate) fn put(&mut self, at: usize, tag: u8, word: u64) {
        self.tags[at] = tag;
        self.words[at] = word;
    }

    pub(crate) fn clear(&mut self, at: usize) {
        self.tags[at] = 0;
        self.words[at] = 0;
    }

    /// Whether an element whose home is this chunk or an earlier one may be in a later chunk.
    #[inline]
    pub(crate) fn overflowed(&self) -> bool {
        self.tags[OVERFLOW] != 0
    }

    pub(crate) fn passed_by(&mut self) {
        self.tags[OVERFLOW] = self.tags[OVERFLOW].saturating_add(1);
    }

    /// Undoes one [`Chunk::passed_by`]; a saturated count stays.
    pub(crate) fn passed_by_less(&mut self) {
        if self.tags[OVERFLOW] != u8::MAX {
            self.tags[OVERFLOW] -= 1;
        }
    }
}

#[cfg(target_arch = "x86_64")]
#[inline]
fn equal_bytes(bytes: &[u8; 16], byte: u8) -> u32 {
    use std::arch::x86_64::{_mm_cmpeq_epi8, _mm_loadu_si128, _mm_movemask_epi8, _mm_set1_epi8};
    // SAFETY: SSE2 is part of x86_64; the load is unaligned and reads exactly the 16 bytes of the array.
    unsafe {
        let group = _mm_loadu_si128(bytes.as_ptr().cast());
        _mm_movemask_epi8(_mm_cmpeq_epi8(group, _mm_set1_epi8(byte as i8))) as u32
    }
}

/// NEON has no instruction that gathers a bit of each lane. So each equal lane keeps its own bit, and each half is summed.
#[cfg(all(target_arch = "aarch64", not(miri)))]
#[inline]
fn equal_bytes(bytes: &[u8; 16], byte: u8) -> u32 {
    use std::arch::aarch64::{vaddv_u8, vandq_u8, vceqq_u8, vdupq_n_u8, vget_high_u8, vget_low_u8, vld1q_u8};
    const LANE_BITS: [u8; 16] = [1, 2, 4, 8, 16, 32, 64, 128, 1, 2, 4, 8, 16, 32, 64, 128];
    // SAFETY: NEON is part of aarch64 on Linux; each load needs no alignment and reads exactly the 16 bytes of its array.
    unsafe {
        let bits = vandq_u8(vceqq_u8(vld1q_u8(bytes.as_ptr()), vdupq_n_u8(byte)), vld1q_u8(LANE_BITS.as_ptr()));
        u32::from(vaddv_u8(vget_low_u8(bits))) | u32::from(vaddv_u8(vget_high_u8(bits))) << 8
    }
}

#[cfg(not(any(target_arch = "x86_64", all(target_arch = "aarch64", not(miri)))))]
use equal_bytes_portable as equal_bytes;

/// The portable form, against which the vector forms are tested.
#[cfg(any(test, not(any(target_arch = "x86_64", all(target_arch = "aarch64", not(miri))))))]
fn equal_bytes_portable(bytes: &[u8; 16], byte: u8) -> u32 {
    bytes.iter().enumerate().fold(0, |mask, (i, &b)| mask | u32::from(b == byte) << i)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::miri;

    #[test]
    fn vector_and_portable_agree() {
        let mut seed = Random::new(7);
        for _ in 0..miri::size(1000, 10) {
            let mut bytes = [0u8; 16];
            bytes.iter_mut().for_each(|b| *b = seed.below(4) as u8);
            for byte in 0..5 {
                assert_eq!(equal_bytes(&bytes, byte), equal_bytes_portable(&bytes, byte));
            }
        }
    }
}
