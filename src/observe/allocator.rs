//! The global allocator. It enters every block of the process in an [account](kvheap::account).
//!
//! Blocks of up to 64 KiB come from [`slabs`], and the others from [`large_blocks`].

use super::large_blocks::{self, Contents};
use super::slabs;
use kvheap::{Account, Class};
use std::alloc::{GlobalAlloc, Layout};

pub struct CountingAllocator;

/// Above this size, the buffers of accounts other than the data have two classes for each doubling, bytes. They are few, and each
/// class in use costs each thread a partly filled slab.
const FINE_BUFFER_MAX: usize = 2 << 10;

#[cfg(test)]
thread_local! {
    /// The blocks that this thread has allocated, by account.
    pub static ALLOCATIONS: [std::cell::Cell<u64>; Account::Shared as usize + 1] = const { [const { std::cell::Cell::new(0) }; _] };
}

/// The class of a slab's block; `None` for a large block.
#[inline(always)]
fn class_of(layout: Layout, account: impl FnOnce() -> Account) -> Option<Class> {
    let class = Class::of(layout)?;
    if layout.size() <= FINE_BUFFER_MAX || matches!(account(), Account::Data | Account::Shared) {
        return Some(class);
    }
    Class::of_size(class.bytes().next_multiple_of(class.bytes().next_power_of_two() / 4))
}

#[inline(always)]
fn allocate(account: Account, layout: Layout) -> *mut u8 {
    #[cfg(test)]
    ALLOCATIONS.with(|counts| counts[account as usize].update(|count| count + 1));
    let Some(class) = class_of(layout, || account) else { return large_blocks::allocate(account, layout, Contents::Any) };
    let block = slabs::allocate(account, class);
    if !block.is_null() {
        account.add(class.bytes() as i64);
    }
    block
}

// SAFETY: a block's layout alone says whether it is a slab's or a large one, and either has the layout's size and alignment. Counting
// touches no memory of the caller's. Nothing here allocates: the thread-locals are const-initialised and have no destructor.
unsafe impl GlobalAlloc for CountingAllocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        allocate(Account::current(), layout)
    }

    #[inline]
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the caller guarantees that `pointer` came from this allocator with this layout.
        unsafe {
            match class_of(layout, || kvheap::account_of(pointer)) {
                Some(class) => slabs::free(class, pointer).add(-(class.bytes() as i64)),
                None => large_blocks::free(pointer, layout),
            }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if Class::of(layout).is_none() {
            return large_blocks::allocate(Account::current(), layout, Contents::Zeros);
        }
        let new = allocate(Account::current(), layout);
        if !new.is_null() {
            // SAFETY: the block has the layout's size.
            unsafe { new.write_bytes(0, layout.size()) };
        }
        new
    }

    /// The block keeps its account, unless its size stays: that is [`Account::adopt`].
    #[inline]
    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that `pointer` is a block of `layout`, and that the new layout is valid. A new block does
        // not overlap the old one, and both have the bytes that are copied.
        unsafe {
            let new_layout = Layout::from_size_align_unchecked(new_size, layout.align());
            let class = class_of(layout, || kvheap::account_of(pointer));
            let former = if class.is_some() { kvheap::account_of(pointer) } else { large_blocks::account_of(pointer, layout) };
            let account = if new_size == layout.size() { Account::current() } else { former };
            let in_place = match (class, class_of(new_layout, || account)) {
                (None, None) => large_blocks::resize(account, pointer, layout, new_layout),
                (old, new) => (old == new && account == former).then_some(pointer),
            };
            in_place.unwrap_or_else(|| {
                let new = allocate(account, new_layout);
                if !new.is_null() {
                    new.copy_from_nonoverlapping(pointer, layout.size().min(new_size));
                    self.dealloc(pointer, layout);
                }
                new
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use kvheap::{Account, block_bytes};

    const SIZES: [usize; 8] = [1, 100, 64 << 10, 70_000, 70_001, 1 << 20, 33 << 20, 40 << 20];

    fn counts() -> [i64; 2] {
        [Account::Log, Account::Mesh].map(Account::of_this_thread)
    }

    #[test]
    fn a_block_keeps_its_account_at_any_size_until_it_is_adopted() {
        for (first, second) in SIZES.into_iter().flat_map(|first| SIZES.map(|second| (first, second))) {
            let mut buffer = Account::Log.within(|| Vec::<u8>::with_capacity(first));
            buffer.push(7);
            Account::Mesh.within(|| {
                buffer.reserve_exact(second - 1);
                buffer.shrink_to(second);
            });
            assert_eq!(counts(), [block_bytes(second) as i64, 0]);
            let buffer = Account::Mesh.adopt(buffer);
            assert_eq!(counts(), [0, block_bytes(second) as i64]);
            assert_eq!(buffer, [7]);
            drop(buffer);
            assert_eq!(counts(), [0, 0]);
        }
    }

    #[test]
    fn buffers_have_few_classes() {
        for (size, block) in [(2048, 2048), (2049, 3072), (3073, 4096), (33_000, 48 << 10), (50_000, 64 << 10)] {
            let buffer = Account::Log.within(|| std::hint::black_box(vec![0u8; size]));
            assert_eq!(counts(), [block, 0]);
            drop(Account::Data.adopt(buffer));
            assert_eq!(counts(), [0, 0]);
        }
    }

    #[test]
    fn a_reused_block_is_zeroed_on_demand() {
        drop(std::hint::black_box(vec![1u8; 100_000]));
        assert!(std::hint::black_box(vec![0u8; 100_000]).iter().all(|byte| *byte == 0));
    }
}
