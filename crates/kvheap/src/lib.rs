//! A slab allocator for blocks of up to 64 KiB, made for defragmentation; and the [`account`]s of all memory, with their [`budget`]s.
//!
//! A general allocator cannot say which blocks keep memory from being returned, nor keep new blocks out of the pages that are being
//! emptied. This one does both: [`Heap::mark_some`] chooses the sparsest slabs, [`Heap::is_marked`] tells the owner of a block to copy
//! it, and [`Heap::release_some`] returns the emptied slabs.
//!
//! ```text
//! cache     a thread's free blocks, by size class; no lock, no atomic
//! arena     a thread's slabs, by size class and fill; behind a lock that the thread takes for a batch of blocks
//! slab      64 or 256 KiB of blocks of one size class and one account
//! region    2 MiB of a segment; becomes a huge page while all its slabs are in use
//! segment   8 MiB of address space: a header, and slabs of one arena and one size
//! ```
//!
//! Any thread may free any block, and none waits for another thread's arena. The crate has no clock, thread or system call.

pub mod account;
mod arena;
pub mod budget;
mod class;
mod free_list;
mod heap;
mod region;
mod segment;
#[cfg(test)]
mod tests;

pub use account::Account;
pub use arena::Usage;
pub use class::{BLOCK_BYTES_MAX, Class, LARGE_STEPS, MAPPED_BYTES_MIN, block_bytes};
pub use heap::{Cache, Heap, Sweep};
pub use region::{Collapse, HUGE_PAGE_BYTES};
pub use segment::{System, account_of, is_in_slab, split_huge_page};
