//! Memory for an interpreter's small objects, all in one block.
//!
//! Every script leaves a few tables and strings to the collector. The node's allocator would put these into the gaps between keys,
//! where each costs a cache miss when it is made and another when it is collected. Whatever does not fit here comes from there.

use std::alloc::{Layout, alloc, dealloc, realloc};
use std::ptr::null_mut;

/// Lua's own alignment: that of doubles and pointers. Also the step between size classes.
const ALIGNMENT: usize = align_of::<f64>();
/// Room for the libraries, and for the garbage of short scripts between two collections.
const ARENA_BYTES: usize = 64 << 10;
const OBJECT_BYTES_MAX: usize = 128;

pub(crate) struct Arena {
    start: *mut u8,
    /// Bytes from `start` on that have been given a size class.
    used: usize,
    /// For each size class the object freed last, or null. A free object begins with the address of the next.
    free: [*mut u8; OBJECT_BYTES_MAX / ALIGNMENT + 1],
}

fn layout(len: usize) -> Layout {
    Layout::from_size_align(len, ALIGNMENT).expect("Lua asks for less than half of the address space")
}

impl Arena {
    /// `None` if there is no memory.
    pub fn new() -> Option<Arena> {
        // SAFETY: the size is not zero.
        let start = unsafe { alloc(layout(ARENA_BYTES)) };
        (!start.is_null()).then(|| Arena { start, used: 0, free: [null_mut(); _] })
    }

    fn contains(&self, object: *mut u8) -> bool {
        object.addr().wrapping_sub(self.start.addr()) < ARENA_BYTES
    }

    /// Null if there is no memory.
    ///
    /// # Safety
    /// `len` is not zero.
    #[inline]
    pub unsafe fn allocate(&mut self, len: usize) -> *mut u8 {
        let class = len.div_ceil(ALIGNMENT);
        let end = self.used + class * ALIGNMENT;
        // SAFETY: a free object holds an address, and `used` stays within the block.
        unsafe {
            match self.free.get_mut(class) {
                Some(last) if !last.is_null() => std::mem::replace(last, last.cast::<*mut u8>().read()),
                Some(_) if end <= ARENA_BYTES => self.start.add(std::mem::replace(&mut self.used, end)),
                _ => alloc(layout(len)),
            }
        }
    }

    /// # Safety
    /// This arena has given out `object` for `len` bytes, and nobody uses it any more.
    #[inline]
    pub unsafe fn free(&mut self, object: *mut u8, len: usize) {
        // SAFETY: the caller's promise. Every object has the size and the alignment of an address.
        unsafe {
            match self.contains(object) {
                true => object.cast::<*mut u8>().write(std::mem::replace(&mut self.free[len.div_ceil(ALIGNMENT)], object)),
                false => dealloc(object, layout(len)),
            }
        }
    }

    /// Null if there is no memory: the object is then as it was.
    ///
    /// # Safety
    /// As for [`Arena::free`], and `new_len` is not zero.
    pub unsafe fn resize(&mut self, object: *mut u8, len: usize, new_len: usize) -> *mut u8 {
        // SAFETY: the caller's promise. Live objects do not overlap.
        unsafe {
            if !self.contains(object) {
                return realloc(object, layout(len), new_len);
            }
            let new = self.allocate(new_len);
            if !new.is_null() {
                new.copy_from_nonoverlapping(object, len.min(new_len));
                self.free(object, len);
            }
            new
        }
    }
}

impl Drop for Arena {
    fn drop(&mut self) {
        // SAFETY: allocated by `new`.
        unsafe { dealloc(self.start, layout(ARENA_BYTES)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvshard::random::Random;

    #[test]
    fn objects_keep_their_bytes_within_and_beyond_the_block() {
        let (mut arena, mut random, mut objects) = (Arena::new().unwrap(), Random::new(1), vec![(null_mut::<u8>(), 0); 2000]);
        // SAFETY: each object is used with the length that it was given out for.
        unsafe {
            for _ in 0..20_000 {
                let (at, new_len) = (random.below(2000) as usize, 1 + random.below(160) as usize);
                let (old, len) = objects[at];
                let new = if old.is_null() { arena.allocate(new_len) } else { arena.resize(old, len, new_len) };
                assert!(new.cast::<f64>().is_aligned() && (0..len.min(new_len)).all(|byte| *new.add(byte) == at as u8));
                new.write_bytes(at as u8, new_len);
                objects[at] = (new, new_len);
            }
            assert!(arena.used > ARENA_BYTES - OBJECT_BYTES_MAX);
            objects.into_iter().filter(|(_, len)| *len > 0).for_each(|(object, len)| arena.free(object, len));
            let again = arena.allocate(64);
            assert!(arena.contains(again), "freed objects are used again");
        }
    }
}
