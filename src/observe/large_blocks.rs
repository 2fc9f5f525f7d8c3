//! Blocks that are too large for a slab: their memory, their account, and their reuse.
//!
//! mimalloc gives a freed block only to the thread that has allocated it, and late. Large blocks mostly die on another thread, so
//! mimalloc only manages their addresses here. A freed block goes into a small stock that all threads share, or its pages go back
//! to the system at once. Resident memory thus exceeds the accounts by no more than the stock.
//!
//! The largest blocks are mappings: when one grows, the kernel moves its pages instead of copying them.
//!
//! ```text
//! the layout's bytes │ account │ unused, up to the class's size and one byte
//! ```

use kvheap::{Account, BLOCK_BYTES_MAX, LARGE_STEPS, MAPPED_BYTES_MIN, block_bytes, budget};
use libmimalloc_sys::{mi_free, mi_malloc_aligned, mi_option_arena_reserve, mi_option_set, mi_zalloc_aligned};
use std::alloc::Layout;
use std::cell::Cell;
use std::ffi::{c_long, c_void};
use std::ptr::null_mut;
use std::sync::Once;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicPtr, AtomicUsize};

/// The alignment of every block.
const ALIGN: usize = 4096;
const CLASSES: usize = LARGE_STEPS * (MAPPED_BYTES_MIN / BLOCK_BYTES_MAX).ilog2() as usize;
/// The stock has at most so many blocks of a class, and so many bytes or a quarter of the headroom.
const STOCKED_MAX: usize = 128;
const STOCK_BYTES_MAX: u64 = 64 << 20;
/// The addresses that mimalloc reserves at a time. Its default is a gigabyte, which `ulimit -v` and strict overcommit count. Without
/// any, it maps each block at a new address, and keeps a page of its own tables for every such address.
const ARENA_KIB: c_long = 64 << 10;
/// The calls of [`age`] after which an unused block leaves the stock.
const AGE_MAX: usize = 4;
/// Bytes that go back to the system in one call, if the thread [frees in slices](free_in_slices).
const SLICE_BYTES: usize = 256 << 10;

/// By class: null, or a block's address plus its age.
static STOCK: [[AtomicPtr<u8>; STOCKED_MAX]; CLASSES] = [const { [const { AtomicPtr::new(null_mut()) }; _] }; _];
static STOCK_BYTES: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static FREES_IN_SLICES: Cell<bool> = const { Cell::new(false) };
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Contents {
    Any,
    Zeros,
}

/// Makes the calling thread yield its CPU while it returns a large block to the system.
pub(crate) fn free_in_slices() {
    FREES_IN_SLICES.set(true);
}

/// Null if there is no memory.
#[cold]
pub(super) fn allocate(account: Account, layout: Layout, contents: Contents) -> *mut u8 {
    static CONFIGURED: Once = Once::new();
    let bytes = block_bytes(layout.size());
    // SAFETY: mimalloc takes any size, and the alignment is a power of two. A block has at least one byte more than its layout.
    unsafe {
        let block = if is_mapped(layout) {
            map(bytes + 1)
        } else if let Some(block) = take_stocked(layout) {
            block.write_bytes(0, if contents == Contents::Zeros { layout.size() } else { 0 });
            block
        } else {
            CONFIGURED.call_once(|| mi_option_set(mi_option_arena_reserve, ARENA_KIB));
            let allocate = if contents == Contents::Zeros { mi_zalloc_aligned } else { mi_malloc_aligned };
            allocate(bytes + 1, layout.align().max(ALIGN)).cast()
        };
        if !block.is_null() {
            enter_in(account, block, layout);
        }
        block
    }
}

/// # Safety
/// `block` must be a block of this module with this layout.
pub(super) unsafe fn account_of(block: *mut u8, layout: Layout) -> Account {
    // SAFETY: `enter_in` has written it.
    unsafe { block.add(layout.size()).cast::<Account>().read() }
}

/// # Safety
/// As for [`account_of`].
unsafe fn enter_in(account: Account, block: *mut u8, layout: Layout) {
    account.add(block_bytes(layout.size()) as i64);
    // SAFETY: the block has this byte, and its user does not.
    unsafe { block.add(layout.size()).cast::<Account>().write(account) }
}

/// Gives a block another large layout and an account, if that needs no copy. `None`: the block is as it was.
///
/// # Safety
/// As for [`account_of`]. The layouts must have the same alignment.
#[cold]
pub(super) unsafe fn resize(account: Account, block: *mut u8, old: Layout, new: Layout) -> Option<*mut u8> {
    let old_bytes = block_bytes(old.size());
    let new_bytes = block_bytes(new.size());
    // SAFETY: the caller's promise. The resized block has the size that `allocate` gives the new layout.
    unsafe {
        let former = account_of(block, old);
        let resized = match is_mapped(old) && is_mapped(new) {
            _ if old_bytes == new_bytes => block,
            true => mapped(libc::mremap(block.cast(), old_bytes + 1, new_bytes + 1, libc::MREMAP_MAYMOVE))?,
            false => return None,
        };
        former.add(-(old_bytes as i64));
        enter_in(account, resized, new);
        Some(resized)
    }
}

/// # Safety
/// As for [`account_of`], and the block must not be used afterwards.
#[cold]
pub(super) unsafe fn free(block: *mut u8, layout: Layout) {
    let bytes = block_bytes(layout.size());
    // SAFETY: the caller gives the block up, and its layout tells where it has come from.
    unsafe {
        account_of(block, layout).add(-(bytes as i64));
        if is_mapped(layout) {
            release_pages(block, bytes);
            libc::munmap(block.cast(), bytes + 1);
        } else if !stock(block, layout) {
            release_pages(block, bytes);
            mi_free(block.cast());
        }
    }
}

/// Makes the blocks in the stock older.
pub(super) fn age() {
    if STOCK_BYTES.load(Relaxed) > 0 {
        let older = |block: *mut u8| (!block.is_null() && block.addr() % ALIGN < AGE_MAX).then(|| block.wrapping_add(1));
        STOCK.as_flattened().iter().for_each(|cell| _ = cell.try_update(Relaxed, Relaxed, older));
    }
}

/// Returns an old block of the stock to the system; false if there is none.
pub(super) fn release_some() -> bool {
    release_one(AGE_MAX)
}

pub(super) fn release_all() {
    while release_one(0) {}
}

fn release_one(age_min: usize) -> bool {
    if STOCK_BYTES.load(Relaxed) == 0 {
        return false;
    }
    let Some((class, block)) = (0..CLASSES).find_map(|class| Some((class, take(class, age_min)?))) else { return false };
    // SAFETY: the block is mimalloc's, has the size of its class, and had no owner but the stock.
    unsafe {
        release_pages(block, class_bytes(class));
        mi_free(block.cast());
    }
    true
}

/// `None`: such blocks are not stocked.
fn class_of(layout: Layout) -> Option<usize> {
    let last = layout.size() - 1;
    let doublings = (last / BLOCK_BYTES_MAX).checked_ilog2()? as usize;
    let class = doublings * LARGE_STEPS + (last >> (last.ilog2() - LARGE_STEPS.ilog2())) % LARGE_STEPS;
    (class < CLASSES && layout.align() <= ALIGN).then_some(class)
}

fn class_bytes(class: usize) -> usize {
    ((BLOCK_BYTES_MAX / LARGE_STEPS) << (class / LARGE_STEPS)) * (LARGE_STEPS + class % LARGE_STEPS + 1)
}

fn take_stocked(layout: Layout) -> Option<*mut u8> {
    take(class_of(layout)?, 0)
}

fn take(class: usize, age_min: usize) -> Option<*mut u8> {
    let emptied = |block: *mut u8| (!block.is_null() && block.addr() % ALIGN >= age_min).then_some(null_mut());
    let block = STOCK[class].iter().find_map(|cell| cell.try_update(Acquire, Relaxed, emptied).ok())?;
    STOCK_BYTES.fetch_sub(class_bytes(class), Relaxed);
    Some(block.map_addr(|address| address & !(ALIGN - 1)))
}

/// False: the stock is full.
fn stock(block: *mut u8, layout: Layout) -> bool {
    let Some(class) = class_of(layout) else { return false };
    let bytes = class_bytes(class);
    let fits = (STOCK_BYTES.fetch_add(bytes, Relaxed) + bytes) as u64 <= STOCK_BYTES_MAX.min(budget::headroom() / 4);
    let filled = |old: *mut u8| old.is_null().then_some(block);
    let is_stocked = fits && STOCK[class].iter().any(|cell| cell.try_update(Release, Relaxed, filled).is_ok());
    if !is_stocked {
        STOCK_BYTES.fetch_sub(bytes, Relaxed);
    }
    is_stocked
}

/// # Safety
/// Nobody may need the contents of the range.
pub(super) unsafe fn release_pages(start: *mut u8, bytes: usize) {
    // SAFETY: the call takes a number, and touches no memory.
    let page = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize;
    let first = start.align_offset(page);
    let end = first + bytes.saturating_sub(first) / page * page;
    let step = if FREES_IN_SLICES.get() { SLICE_BYTES } else { bytes };
    let mut offer_cpu = (bytes > step).then(crate::wait::yielding);
    for at in (first..end).step_by(step) {
        // SAFETY: these are whole pages within the range.
        unsafe { libc::madvise(start.add(at).cast(), step.min(end - at), libc::MADV_DONTNEED) };
        offer_cpu.iter_mut().for_each(|offer_cpu| offer_cpu());
    }
}

fn is_mapped(layout: Layout) -> bool {
    block_bytes(layout.size()) >= MAPPED_BYTES_MIN && layout.align() <= ALIGN
}

/// A new mapping, zeroed; null if there is no memory.
pub(super) fn map(bytes: usize) -> *mut u8 {
    let access = libc::PROT_READ | libc::PROT_WRITE;
    // SAFETY: the kernel chooses an unused address range.
    mapped(unsafe { libc::mmap(null_mut(), bytes, access, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS, -1, 0) }).unwrap_or(null_mut())
}

fn mapped(address: *mut c_void) -> Option<*mut u8> {
    (address != libc::MAP_FAILED).then_some(address.cast())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_class_has_the_blocks_of_one_size() {
        let mut below = BLOCK_BYTES_MAX;
        for class in 0..CLASSES {
            for size in [below + 1, class_bytes(class)] {
                assert_eq!(class_of(Layout::from_size_align(size, 8).unwrap()), Some(class));
                assert_eq!(block_bytes(size), class_bytes(class));
            }
            below = class_bytes(class);
        }
        assert_eq!(below, MAPPED_BYTES_MIN);
    }
}
