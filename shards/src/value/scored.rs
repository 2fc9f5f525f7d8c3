//! `Scored`: a sorted set's member with its score, in one allocation.
//!
//! Owns the layout of that block, and the unsafe code that reads it. Knows nothing of ordering.
//!
//! ```text
//! pointer ──► head: u8 │ score: i32 or f64 │ byte 0 … len-1                 members of up to 126 bytes
//!             head: u8 │ score: i32 or f64 │ len: u32 │ byte 0 … len-1      longer ones
//!
//! head        bits 0–6 length (127: the long form), bit 7 the score is an f64
//! ```
//!
//! Most scores are small integers, or times in seconds: with four bytes for those, a member of 11 bytes fits a block of 16.
//! Nothing behind the head is aligned.
//!
//! [`OwnedScored`] owns a block, in a member table or outside; [`Scored`] is a handle that borrows it.

use crate::table::{Pointer, prefetch};
use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::marker::PhantomData;
use std::mem::ManuallyDrop;
use std::ptr::NonNull;

/// The owner of a block; frees it on drop.
pub(crate) struct OwnedScored(NonNull<u8>);

/// A live block, borrowed from its owner or from the table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Scored<'a>(NonNull<u8>, PhantomData<&'a [u8]>);

const HEAD: usize = 1;
const WIDE: u8 = 0x80;
const LEN_BITS: u8 = 0x7F;
/// Value of the length in the head that says that a length of 4 bytes follows.
const LONG: u8 = LEN_BITS;
const LONG_LEN: usize = size_of::<u32>();
const ALIGN: usize = 2;

// SAFETY: a block is plain bytes, which only its owner changes (see `set_score`).
unsafe impl Send for OwnedScored {}
// SAFETY: as above.
unsafe impl Sync for OwnedScored {}

/// The score as four bytes, if that is exact (which it is not for -0).
fn narrow(score: f64) -> Option<i32> {
    let int = score as i32;
    (f64::from(int).to_bits() == score.to_bits()).then_some(int)
}

impl OwnedScored {
    pub(crate) fn new(member: &[u8], score: f64) -> Self {
        let len = member.len();
        let narrow = narrow(score);
        let wide = if narrow.is_none() { WIDE } else { 0 };
        let head = wide | if len < usize::from(LONG) { len as u8 } else { LONG };
        let offset = offset_of(head);
        let layout = layout(offset + len);
        // SAFETY: the layout's size is not 0. The writes stay inside it: `offset_of(head)` bytes of head, score and long length,
        // and `len` bytes from there on; the score and the long length are written unaligned. `member` is a borrow of other
        // memory, so it cannot overlap the fresh block.
        unsafe {
            let Some(block) = NonNull::new(alloc(layout)) else { handle_alloc_error(layout) };
            block.write(head);
            match narrow {
                Some(int) => block.add(HEAD).cast::<i32>().write_unaligned(int),
                None => block.add(HEAD).cast::<f64>().write_unaligned(score),
            }
            if head & LEN_BITS == LONG {
                let long = u32::try_from(len).expect("a member is shorter than 4 GiB");
                block.add(offset - LONG_LEN).cast::<u32>().write_unaligned(long);
            }
            std::ptr::copy_nonoverlapping(member.as_ptr(), block.as_ptr().add(offset), len);
            OwnedScored(block)
        }
    }

    #[inline]
    pub(crate) fn block(&self) -> Scored<'_> {
        Scored(self.0, PhantomData)
    }
}

impl Drop for OwnedScored {
    fn drop(&mut self) {
        let (offset, len) = self.block().extent();
        // SAFETY: the block came from `alloc` with the same layout, which follows from the head and the length alone.
        unsafe { dealloc(self.0.as_ptr(), layout(offset + len)) }
    }
}

// SAFETY: the word is the block's address, which has at most 47 bits.
unsafe impl Pointer for OwnedScored {
    type Ref<'a> = Scored<'a>;

    fn into_payload(self) -> u64 {
        ManuallyDrop::new(self).block().address()
    }

    #[inline]
    unsafe fn from_payload(payload: u64) -> Self {
        // SAFETY: the word is a non-null address, and the caller guarantees that only one owner is created from it.
        OwnedScored(unsafe { NonNull::new_unchecked(payload as *mut u8) })
    }

    #[inline]
    unsafe fn borrow<'a>(payload: u64) -> Scored<'a> {
        // SAFETY: as above; the block is live during 'a, as the caller promises.
        Scored(unsafe { NonNull::new_unchecked(payload as *mut u8) }, PhantomData)
    }
}

impl<'a> Scored<'a> {
    /// The block's address: the word in the table, and the last 48 bits of the block's item in the B+-tree.
    #[inline]
    pub(crate) fn address(self) -> u64 {
        self.0.as_ptr() as u64
    }

    /// Prefetches the block.
    #[inline]
    pub(crate) fn prefetch(self) {
        prefetch(self.0.as_ptr());
    }

    #[inline]
    fn head(self) -> u8 {
        // SAFETY: a live block begins with its head.
        unsafe { self.0.read() }
    }

    #[inline]
    pub(crate) fn score(self) -> f64 {
        // SAFETY: a live block has its score behind the head, as wide as the head says.
        unsafe {
            if self.head() & WIDE == 0 {
                f64::from(self.0.add(HEAD).cast::<i32>().read_unaligned())
            } else {
                self.0.add(HEAD).cast::<f64>().read_unaligned()
            }
        }
    }

    /// Changes the score; false, and nothing is changed, if the new score needs a block of another layout.
    ///
    /// # Safety
    /// Owner or table must be borrowed mutably, so that no other thread reads the score.
    #[inline]
    #[must_use]
    pub(crate) unsafe fn set_score(self, score: f64) -> bool {
        let (narrow, wide) = (narrow(score), self.head() & WIDE != 0);
        // SAFETY: as in `score`; references exist only to the member's bytes, never to the score.
        unsafe {
            match narrow {
                Some(int) if !wide => self.0.add(HEAD).cast::<i32>().write_unaligned(int),
                None if wide => self.0.add(HEAD).cast::<f64>().write_unaligned(score),
                _ => return false,
            }
        }
        true
    }

    /// Where the member's bytes begin, and how many they are.
    #[inline]
    fn extent(self) -> (usize, usize) {
        let head = self.head();
        let offset = offset_of(head);
        if head & LEN_BITS < LONG {
            return (offset, usize::from(head & LEN_BITS));
        }
        // SAFETY: a block whose head says so has its length in the 4 bytes before the member's.
        let len = unsafe { self.0.add(offset - LONG_LEN).cast::<u32>().read_unaligned() };
        (offset, len as usize)
    }

    #[inline]
    pub(crate) fn member(self) -> &'a [u8] {
        let (offset, len) = self.extent();
        // SAFETY: `len` bytes from `offset` on were written by `new`, and are never written again.
        unsafe { std::slice::from_raw_parts(self.0.as_ptr().add(offset), len) }
    }

    /// Heap bytes of the block.
    pub(crate) fn bytes(self) -> usize {
        let (offset, len) = self.extent();
        layout(offset + len).size()
    }
}

#[inline]
fn layout(size: usize) -> Layout {
    Layout::from_size_align(size.next_multiple_of(ALIGN), ALIGN).expect("a block is far smaller than the address space")
}

/// Bytes before the member's.
#[inline]
fn offset_of(head: u8) -> usize {
    let score = if head & WIDE == 0 { size_of::<i32>() } else { size_of::<f64>() };
    HEAD + score + if head & LEN_BITS == LONG { LONG_LEN } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_of_every_length_class() {
        for len in [0, 1, 11, 126, 127, 128, 70_000] {
            for (score, other, fits) in [
                (-1.5, 0.1, true),
                (3.0, -7.0, true),
                (1.0, 1.5, false),
                (f64::INFINITY, 0.0, false),
                (-0.0, 1e300, true),
                (f64::from(i32::MIN), f64::from(i32::MAX), true),
                (2_147_483_648.0, -2_147_483_649.0, true),
            ] {
                let member = vec![b'm'; len];
                let owned = OwnedScored::new(&member, score);
                let block = owned.block();
                assert_eq!((block.member(), block.score().to_bits()), (&member[..], score.to_bits()));
                // SAFETY: no other thread has the block.
                assert_eq!(unsafe { block.set_score(other) }, fits);
                let now = if fits { other } else { score };
                assert_eq!((block.member(), block.score().to_bits()), (&member[..], now.to_bits()));
                assert!(block.bytes() >= len + 5 && block.bytes() < len + 21);
            }
        }
        assert_eq!(OwnedScored::new(b"member:1234", 1_700_000_000.0).block().bytes(), 16);
    }
}
