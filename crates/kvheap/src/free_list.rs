//! Free blocks, and lists that are linked through their first 8 bytes. No other module touches a block's memory.

use std::cell::Cell;
use std::ptr;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The owner of an unused block of a slab.
pub(crate) struct Block(usize);

impl Block {
    /// # Safety
    /// `address` must be the start of a block in a segment, which nothing else uses or owns.
    #[inline]
    pub(crate) unsafe fn at(address: usize) -> Block {
        Block(address)
    }

    #[inline]
    pub(crate) fn address(&self) -> usize {
        self.0
    }

    #[inline]
    pub(crate) fn into_pointer(self) -> *mut u8 {
        ptr::with_exposed_provenance_mut(self.0)
    }

    #[inline]
    fn link(&self, next: usize) {
        // SAFETY: a block has at least 8 bytes, and this is its owner.
        unsafe { ptr::with_exposed_provenance_mut::<usize>(self.0).write_unaligned(next) }
    }
}

/// A stack of blocks: the address of the first, or 0.
pub(crate) struct FreeList(Cell<usize>);

impl FreeList {
    pub(crate) const fn new() -> Self {
        FreeList(Cell::new(0))
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.get() == 0
    }

    #[inline]
    pub(crate) fn push(&self, block: Block) {
        block.link(self.0.replace(block.0));
    }

    #[inline]
    pub(crate) fn pop(&self) -> Option<Block> {
        let first = Some(self.0.get()).filter(|&first| first != 0)?;
        // SAFETY: the list owns the block, and has written its link.
        self.0.set(unsafe { ptr::with_exposed_provenance::<usize>(first).read_unaligned() });
        Some(Block(first))
    }

    /// Forgets all blocks.
    pub(crate) fn clear(&self) {
        self.0.set(0);
    }
}

/// A stack to which any thread may add. It is only taken as a whole, so it has no ABA problem.
pub(crate) struct SharedFreeList(AtomicUsize);

impl SharedFreeList {
    pub(crate) const fn new() -> Self {
        SharedFreeList(AtomicUsize::new(0))
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.load(Ordering::Relaxed) == 0
    }

    pub(crate) fn push(&self, block: Block) {
        let _always_ok = self.0.try_update(Ordering::Release, Ordering::Relaxed, |first| {
            block.link(first);
            Some(block.0)
        });
    }

    pub(crate) fn take(&self) -> FreeList {
        FreeList(Cell::new(self.0.swap(0, Ordering::Acquire)))
    }
}
