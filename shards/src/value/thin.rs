//! `Thin`: a byte buffer behind one 8-byte pointer.
//!
//! Owns the allocation of the packed values, and with it all of their unsafe code. Does not interpret the bytes. A `Vec<u8>`
//! costs 24 bytes besides its heap block, which for a hash of ten fields is a tenth of the value; here the length and one spare
//! number (`tag`, used as an element count) are stored in the pointer's top 16 bits if both are below 256, and else in the block:
//!
//! ```text
//! short   len: u8 │ tag: u8 │ address ──► byte 0 … byte len-1 │ slack up to the allocator's size class
//! long          0 │       0 │ address ──► len: u32 │ tag: u32 │ byte 0 … byte len-1 │ slack
//! ```
//!
//! The capacity is not stored: it is the size class the allocator would hand out anyway, so growing inside a class is free and
//! growing past it is one realloc. An empty buffer has no block and a tag of 0.

use crate::defrag::Mover;
use kvheap::Class;
use std::alloc::{Layout, alloc, dealloc, handle_alloc_error, realloc};
use std::ptr::NonNull;

/// Heap buffer of at most `u32::MAX` bytes with one free `u32` beside them. Not aligned, so that an enum of it has no padding.
#[repr(C, packed)]
pub struct Thin(NonNull<u8>);

#[derive(Clone, Copy)]
#[repr(C)]
struct Header {
    len: u32,
    tag: u32,
}

const HEADER: usize = size_of::<Header>();
const SHORT_MAX: usize = u8::MAX as usize;
const ADDRESS_BITS: u32 = 48;
const PAGE: usize = 4096;
/// What an empty buffer points at: never written, never freed.
static EMPTY: Header = Header { len: 0, tag: 0 };

const _: () = assert!(HEADER == 8 && size_of::<Thin>() == 8 && size_of::<Option<Thin>>() == 8);
const _: () = assert!(usize::BITS == 64, "a block of u32::MAX bytes must have a valid Layout");

// SAFETY: `Thin` owns its block exclusively, and the shared EMPTY header is never written.
unsafe impl Send for Thin {}
// SAFETY: as above; `&Thin` only gives out shared access.
unsafe impl Sync for Thin {}

/// These are for a buffer that is not empty.
impl Header {
    #[inline]
    fn is_short(self) -> bool {
        (self.len | self.tag) as usize <= SHORT_MAX
    }

    #[inline]
    fn layout(self) -> Layout {
        let size = class(self.len as usize + if self.is_short() { 0 } else { HEADER });
        Layout::from_size_align(size, 1).expect("a block is far below isize::MAX")
    }
}

impl Thin {
    pub const fn new() -> Self {
        Thin(NonNull::from_ref(&EMPTY).cast())
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.parts().0.len as usize
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    #[inline]
    pub fn tag(&self) -> u32 {
        self.parts().0.tag
    }

    /// Sets the tag. An empty buffer has no memory for it, and keeps the tag 0.
    #[inline]
    pub fn set_tag(&mut self, tag: u32) {
        let old = self.parts().0;
        match (Header { tag, ..old }) {
            _ if old.len == 0 => {}
            // SAFETY: the block is this buffer's, and its layout stays.
            new if new.is_short() == old.is_short() => self.0 = unsafe { pointer(self.block(), new) },
            new => *self = self.copy(new),
        }
    }

    /// Bytes of heap this buffer occupies.
    pub fn heap_bytes(&self) -> usize {
        if self.is_empty() { 0 } else { self.parts().0.layout().size() }
    }

    #[inline]
    pub fn bytes(&self) -> &[u8] {
        let (header, data) = self.parts();
        // SAFETY: `len` bytes are initialised and owned; for an empty buffer the pointer, one past EMPTY, is not null.
        unsafe { std::slice::from_raw_parts(data, header.len as usize) }
    }

    #[inline]
    pub fn bytes_mut(&mut self) -> &mut [u8] {
        let (header, data) = self.parts();
        // SAFETY: as in `bytes`, and `&mut self` makes the access exclusive.
        unsafe { std::slice::from_raw_parts_mut(data, header.len as usize) }
    }

    /// Changes the length; bytes below both lengths stay, new ones are zero. The tag stays unless the length becomes 0.
    pub fn resize(&mut self, len: u32) {
        let old = self.parts().0;
        let new = Header { len, ..old };
        if len == old.len {
            return;
        }
        if len == 0 || old.len == 0 || new.is_short() != old.is_short() {
            *self = self.copy(new);
            return;
        }
        let (from, to) = (old.layout(), new.layout());
        // SAFETY: the block is this buffer's and has the layout `from`; then it has `to`, with the bytes at the same offset. The
        // zeroing initialises the new ones.
        unsafe {
            self.0 = pointer(if from == to { self.block() } else { realloc(self.block(), from, to.size()) }, new);
            if len > old.len {
                self.parts().1.add(old.len as usize).write_bytes(0, (len - old.len) as usize);
            }
        }
    }

    pub fn defragment(&mut self, mover: &mut Mover) {
        if mover.wants(self.bytes()) {
            *self = self.clone();
        }
    }

    /// A buffer with this header and these bytes, cut or filled up with zeros.
    fn copy(&self, header: Header) -> Thin {
        let len = header.len as usize;
        if len == 0 {
            return Thin::new();
        }
        let kept = len.min(self.len());
        // SAFETY: the layout's size is not 0. The new block has room for `len` bytes, which are all written.
        unsafe {
            let new = Thin(pointer(alloc(header.layout()), header));
            new.parts().1.copy_from_nonoverlapping(self.parts().1, kept);
            new.parts().1.add(kept).write_bytes(0, len - kept);
            new
        }
    }

    #[inline]
    fn block(&self) -> *mut u8 {
        self.0.as_ptr().map_addr(|word| word % (1 << ADDRESS_BITS))
    }

    /// The header, and the start of the bytes.
    #[inline]
    fn parts(&self) -> (Header, *mut u8) {
        match (self.0.addr().get() >> ADDRESS_BITS) as u32 {
            // SAFETY: the pointer is EMPTY or an owned block that begins with its header.
            0 => unsafe { (self.0.cast::<Header>().read_unaligned(), self.0.as_ptr().add(HEADER)) },
            short => (Header { len: short >> 8, tag: short & 0xff }, self.block()),
        }
    }
}

/// Stores a header in a block or in its pointer, and returns the pointer.
///
/// # Safety
/// The length must not be 0. `block` must be the caller's own and have the header's layout, or be null after a failed allocation.
#[inline]
unsafe fn pointer(block: *mut u8, header: Header) -> NonNull<u8> {
    let Some(block) = NonNull::new(block) else { handle_alloc_error(header.layout()) };
    if header.is_short() {
        return block.map_addr(|address| address | ((header.len << 8 | header.tag) as usize) << ADDRESS_BITS);
    }
    // SAFETY: the layout begins with room for the header.
    unsafe { block.cast::<Header>().write_unaligned(header) };
    block
}

impl Drop for Thin {
    fn drop(&mut self) {
        if !self.is_empty() {
            // SAFETY: a non-empty buffer owns a block of exactly this layout, and nobody uses it after drop.
            unsafe { dealloc(self.block(), self.parts().0.layout()) }
        }
    }
}

impl Default for Thin {
    fn default() -> Self {
        Thin::new()
    }
}

impl Clone for Thin {
    fn clone(&self) -> Self {
        self.copy(self.parts().0)
    }
}

/// The largest length whose allocation is not larger than that for `len`, with a tag of at most the length. A growing structure can
/// use it at no cost.
pub fn fill_class(len: usize) -> usize {
    if len <= SHORT_MAX { class(len).min(SHORT_MAX) } else { class(HEADER + len) - HEADER }
}

/// The allocator's size class for a block; whole pages when it is large.
#[inline]
fn class(size: usize) -> usize {
    Class::of_size(size).map_or_else(|| size.next_multiple_of(PAGE), Class::bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::miri;

    #[test]
    fn classes_are_the_allocators() {
        for (size, want) in [(1, 8), (9, 10), (57, 58), (65, 72), (80, 80), (128, 128), (257, 272), (8185, 8192)] {
            assert_eq!(class(size), want, "{size}");
        }
        for size in 1..miri::size(400_000, 400) {
            let class_size = class(size);
            assert!(class_size >= size && class(class_size) == class_size, "{size}");
            assert!(class(size + 1) >= class_size, "{size}");
        }
        assert_eq!([17, 250, 256].map(fill_class), [18, 255, 264]);
    }

    #[test]
    fn only_a_long_buffer_or_a_large_tag_needs_a_header() {
        let mut thin = Thin::new();
        thin.resize(1);
        thin.bytes_mut()[0] = 7;
        for (len, tag, heap_bytes) in [(20, 0, 20), (20, 256, 28), (30, 256, 38), (255, 255, 256), (256, 0, 272), (20, 255, 20)] {
            thin.resize(len);
            thin.set_tag(tag);
            thin.defragment(&mut Mover::new(|_| true, 1));
            assert_eq!((thin.len(), thin.tag(), thin.heap_bytes()), (len as usize, tag, heap_bytes));
            assert!(thin.bytes()[0] == 7 && thin.bytes()[1..].iter().all(|&byte| byte == 0));
        }
    }

    #[test]
    fn growing_and_shrinking_keep_bytes_and_tag() {
        let mut thin = Thin::new();
        thin.set_tag(7);
        assert_eq!((thin.len(), thin.tag(), thin.heap_bytes()), (0, 0, 0));
        for len in (1..miri::size(3000u32, 200)).chain([miri::size(200_000, 2000), 100, 9, 3]) {
            let old = thin.len();
            thin.resize(len);
            thin.set_tag(len);
            if len as usize > old {
                assert!(thin.bytes()[old..].iter().all(|&b| b == 0));
                thin.bytes_mut()[old..].fill(len as u8);
            }
            assert_eq!(thin.bytes()[0], 1);
            assert_eq!((thin.len(), thin.tag()), (len as usize, len));
        }
        let copy = thin.clone();
        assert_eq!((copy.bytes(), copy.tag()), (thin.bytes(), 3));
        thin.resize(0);
        assert_eq!((thin.tag(), thin.heap_bytes(), thin.bytes()), (0, 0, &[][..]));
        thin.clone().resize(5);
    }
}
