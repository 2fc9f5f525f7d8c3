//! The process's slab heap ([`kvheap`]): its memory from the kernel, and each thread's cache.
//!
//! All simulated nodes share the real heap, whose state no seed determines. They see one in which every block is always to move.

use super::large_blocks;
use kvheap::{Account, Cache, Class, Collapse, HUGE_PAGE_BYTES, Heap, Sweep, System, Usage};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::ptr::{self, NonNull};

/// A block of this size has a whole page behind its first word.
const RELEASED_BYTES_MIN: usize = 8 << 10;

/// The size of the small pages wherever huge ones have [`HUGE_PAGE_BYTES`].
const PAGE_BYTES: usize = 4 << 10;
/// Since Linux 6.1. The crate libc has it only for glibc.
const MADV_COLLAPSE: i32 = 25;

static HEAP: Heap<Mappings> = Heap::new();

thread_local! {
    static CACHE: Cache = const { Cache::new() };
}

struct Mappings;

// SAFETY: an anonymous mapping is zeroed, and its aligned part is never unmapped. Neither a collapse nor a split changes contents.
unsafe impl System for Mappings {
    fn map(bytes: usize) -> Option<NonNull<u8>> {
        let start = NonNull::new(large_blocks::map(2 * bytes))?;
        // The kernel maps downwards, so the upper part adjoins the last segment, and both count as one mapping.
        let before = bytes - start.addr().get() % bytes;
        // SAFETY: both ranges lie in the new mapping, outside the part that is returned. An empty one is refused without effect.
        unsafe {
            libc::munmap(start.as_ptr().cast(), before);
            libc::munmap(start.add(before + bytes).as_ptr().cast(), bytes - before);
            Some(start.add(before))
        }
    }

    unsafe fn release(start: *mut u8, bytes: usize) {
        // SAFETY: these are whole pages, whose contents nobody needs.
        unsafe { libc::madvise(start.cast(), bytes, libc::MADV_DONTNEED) };
    }

    /// `mincore` would tell the same, but systemd's usual filter of system calls forbids it.
    fn missing(start: usize) -> usize {
        /// The bit of a page that is resident and the process's own, unlike the kernel's page of zeros.
        const EXCLUSIVE: u64 = 1 << 56;
        let mut pages = [[0; size_of::<u64>()]; HUGE_PAGE_BYTES / PAGE_BYTES];
        let offset = (start / PAGE_BYTES * size_of::<u64>()) as u64;
        let _else_all_are_missing =
            File::open("/proc/self/pagemap").and_then(|map| map.read_exact_at(pages.as_flattened_mut(), offset));
        pages.into_iter().filter(|page| u64::from_ne_bytes(*page) & EXCLUSIVE == 0).count() * PAGE_BYTES
    }

    /// Unlike `MADV_HUGEPAGE`, this does not invite the kernel to form the page again after a split.
    fn collapse(start: usize) -> bool {
        // SAFETY: the contents stay.
        unsafe { libc::madvise(ptr::without_provenance_mut(start), HUGE_PAGE_BYTES, MADV_COLLAPSE) == 0 }
    }

    /// The kernel splits a huge page of which a part is declared cold. After `MADV_DONTNEED` alone it waits until memory is short.
    fn split(start: usize) {
        // SAFETY: the contents stay.
        unsafe { libc::madvise(ptr::without_provenance_mut(start), PAGE_BYTES, libc::MADV_COLD) };
    }
}

#[inline]
pub(super) fn allocate(account: Account, class: Class) -> *mut u8 {
    CACHE.with(|cache| HEAP.allocate(cache, account, class))
}

/// # Safety
/// As for [`Heap::free`].
#[inline]
pub(super) unsafe fn free(class: Class, pointer: *mut u8) -> Account {
    if class.bytes() >= RELEASED_BYTES_MIN
        && is_under_pressure()
        // SAFETY: the block is not freed yet.
        && !is_reused_soon(unsafe { kvheap::account_of(pointer) }, class)
    {
        kvheap::split_huge_page::<Mappings>(pointer.addr());
        // SAFETY: the caller gives the block up, and nobody else has it yet. The heap is about to write its first word.
        unsafe { large_blocks::release_pages(pointer.add(size_of::<usize>()), class.bytes() - size_of::<usize>()) };
    }
    // SAFETY: the caller's promise.
    CACHE.with(|cache| unsafe { HEAP.free(cache, class, pointer) })
}

/// A buffer that the thread's cache takes is likely to be its next one: each reply grows through the same few classes. Values have
/// too many classes to keep a few blocks of each resident.
fn is_reused_soon(account: Account, class: Class) -> bool {
    !matches!(account, Account::Data | Account::Shared) && CACHE.with(|cache| cache.has_room(account, class))
}

/// Under pressure the pages of a freed block go back to the system at once, so whoever frees it pays. See also [`Heap::set_pressure`].
pub(crate) fn set_pressure(is_under_pressure: bool) {
    HEAP.set_pressure(is_under_pressure);
}

#[inline]
pub(crate) fn is_under_pressure() -> bool {
    HEAP.is_under_pressure()
}

/// For a core's thread; see [`Cache::enable`].
pub(crate) fn enable_cache() {
    CACHE.with(Cache::enable);
}

pub(crate) fn flush_cache() {
    CACHE.with(|cache| HEAP.flush(cache));
}

#[inline]
fn is_simulated() -> bool {
    #[cfg(test)]
    return super::clock::simulated::is_on();
    #[cfg(not(test))]
    false
}

pub(crate) fn usage() -> Usage {
    /// Below the default of `active-defrag-ignore-bytes`, so that a simulation chooses by its configuration.
    const SIMULATED: Usage = Usage { active: 2 << 20, reclaimable: 1 << 19, dirty: 0, gaps: 0 };
    if is_simulated() { SIMULATED } else { HEAP.usage() }
}

/// See [`Heap::mark_some`].
pub(crate) fn mark_some(sweep: &mut Sweep) -> bool {
    !is_simulated() && HEAP.mark_some(sweep)
}

/// `address` is that of a block of the data set. So a simulated node checks here that all of these count as data.
pub(crate) fn is_marked(address: usize) -> bool {
    #[cfg(test)]
    if is_simulated() && kvheap::is_in_slab(address) {
        // SAFETY: a value holds the block.
        let account = unsafe { kvheap::account_of(ptr::without_provenance(address)) };
        assert!(matches!(account, Account::Data | Account::Shared), "a block of the data set is in the account {account:?}");
    }
    is_simulated() || HEAP.is_marked(address)
}

/// See [`Heap::unmark_some`].
pub(crate) fn unmark_some(sweep: &mut Sweep) -> bool {
    !is_simulated() && HEAP.unmark_some(sweep)
}

/// See [`Heap::age`].
pub(crate) fn age() {
    if !is_simulated() {
        HEAP.age();
        large_blocks::age();
    }
}

/// See [`Heap::release_some`].
pub(crate) fn release_some(sweep: &mut Sweep) -> bool {
    !is_simulated() && (CACHE.with(|cache| HEAP.release_some(cache, sweep)) || large_blocks::release_some())
}

/// Whether the kernel knows the call that [`collapse_each`] needs.
pub(crate) fn can_collapse() -> bool {
    // SAFETY: the range is empty.
    unsafe { libc::madvise(ptr::null_mut(), 0, MADV_COLLAPSE) == 0 }
}

/// See [`Heap::collapse_each`].
pub(crate) fn collapse_each() -> impl Iterator<Item = Collapse> {
    HEAP.collapse_each()
}

/// Returns all empty slabs and unused large blocks to the system at once.
pub(crate) fn release_all() {
    large_blocks::release_all();
    flush_cache();
    if !is_simulated() {
        HEAP.release_all();
    }
}
