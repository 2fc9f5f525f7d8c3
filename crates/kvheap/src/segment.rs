//! Segments and their slabs. A segment is aligned to its size, so an address leads to the header, which takes the first slab's place.
//!
//! ```text
//! header: arena, slab size, a record for each region; an account, a mark and a record for each slab │ slab 1 │ slab 2 │ …
//! ```
//!
//! Segments are never unmapped. An empty one keeps at most 8 KiB resident.

use crate::account::Account;
use crate::class::{Class, SLAB_BYTES};
use crate::free_list::{Block, FreeList};
use crate::region::{HUGE_PAGE_BYTES, REGIONS, Region};
use std::cell::Cell;
use std::ptr::{self, NonNull};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

pub(crate) const SEGMENT_BYTES: usize = if cfg!(miri) { 1 << 20 } else { 8 << 20 };
const SLABS_MAX: usize = SEGMENT_BYTES / SLAB_BYTES[0];
const HEADER_BYTES: usize = 8 << 10;
/// Linux maps nothing above 48 bits unless it is asked to.
const ADDRESSES: usize = if cfg!(miri) { 1 << 34 } else { 1 << 48 };

/// A bit for each address at which a segment can be. Only the pages with set bits are resident.
static IS_SEGMENT: [AtomicU64; ADDRESSES / SEGMENT_BYTES / 64] = [const { AtomicU64::new(0) }; _];

/// Where a heap gets its memory.
///
/// # Safety
/// [`System::map`] must return zeroed memory that is aligned to its size and belongs to the caller for ever. No function may use the
/// heap, and only [`System::release`] may change what memory holds.
pub unsafe trait System {
    /// `bytes` is a power of two. `None`: there is no memory.
    fn map(bytes: usize) -> Option<NonNull<u8>>;

    /// Returns the physical memory of a range, which stays usable.
    ///
    /// # Safety
    /// The range must be mapped by [`System::map`] and aligned to 64 KiB, or to 8 KiB if it has been part of a huge page. Nobody may
    /// use it during the call or need its contents.
    unsafe fn release(start: *mut u8, bytes: usize);

    /// How many of the [`HUGE_PAGE_BYTES`] from `start` on are not resident.
    fn missing(start: usize) -> usize;

    /// Moves the [`HUGE_PAGE_BYTES`] from `start` on to a huge page, while other threads use them. False if it has not.
    fn collapse(start: usize) -> bool;

    /// Turns the huge page at `start` into small pages, so that each can be returned by itself.
    fn split(start: usize);
}

/// A segment's header. All zeros are a valid one. `slabs` is used only under the arena's lock.
#[repr(C)]
pub(crate) struct Segment {
    pub arena: usize,
    slab_shift: u32,
    /// For each 64 KiB, so that freeing a block reads one byte of the header. Written only while the slab has no block in use.
    accounts: [Cell<Account>; SLABS_MAX],
    /// Apart from the slabs' records, so that a walk over all data reads few cache lines, which nobody writes.
    marks: [AtomicBool; SLABS_MAX],
    /// The segment that the arena has mapped before this one for slabs of this size.
    pub older: Option<&'static Segment>,
    regions: [Region; REGIONS],
    slabs: [Slab; SLABS_MAX],
}

const _: () = assert!(size_of::<Segment>() <= HEADER_BYTES);

/// The account of a slab's block.
///
/// # Safety
/// `pointer` must lie in a block that [`Heap::allocate`](crate::Heap::allocate) has given, and that is not freed.
#[inline]
pub unsafe fn account_of(pointer: *const u8) -> Account {
    // SAFETY: such a block lies in a segment.
    unsafe { Segment::around(pointer.addr()) }.account(pointer.addr()).get()
}

/// Whether an address, which may be any number, is one of the slabs'.
pub fn is_in_slab(address: usize) -> bool {
    Segment::find(address).is_some()
}

/// To be called before some pages of a slab are returned to the system. `address` may be any number.
pub fn split_huge_page<S: System>(address: usize) {
    if let Some(segment) = Segment::find(address) {
        segment.split::<S>(address);
    }
}

impl Segment {
    pub(crate) fn map<S: System>(arena: usize, tier: usize, older: Option<&'static Segment>) -> Option<&'static Segment> {
        let start = S::map(SEGMENT_BYTES)?.as_ptr();
        let (number, header) = (start.expose_provenance() / SEGMENT_BYTES, start.cast::<Segment>());
        // SAFETY: the memory is zeroed, aligned, large enough, and ours for ever. No other thread knows of it yet.
        let segment = unsafe {
            ((*header).arena, (*header).slab_shift) = (arena, SLAB_BYTES[tier].ilog2());
            (*header).older = older;
            &*header
        };
        segment.regions[0].enter(0, SLAB_BYTES[tier]);
        IS_SEGMENT.get(number / 64)?.fetch_or(1 << (number % 64), Ordering::Release);
        Some(segment)
    }

    /// The segment that contains an address, which may be any number.
    #[inline]
    pub(crate) fn find(address: usize) -> Option<&'static Segment> {
        let number = address / SEGMENT_BYTES;
        let is_segment = IS_SEGMENT.get(number / 64)?.load(Ordering::Acquire) & 1 << (number % 64) != 0;
        // SAFETY: the bit is set after the header is written.
        is_segment.then(|| unsafe { Segment::around(address) })
    }

    #[inline]
    pub(crate) fn of(block: &Block) -> &'static Segment {
        // SAFETY: a block lies in a segment.
        unsafe { Segment::around(block.address()) }
    }

    /// # Safety
    /// The address must lie in a segment.
    #[inline]
    unsafe fn around(address: usize) -> &'static Segment {
        // SAFETY: the header is at the segment's start, and is never freed. Its fields are constant, atomic, or cells.
        unsafe { &*ptr::with_exposed_provenance(address & !(SEGMENT_BYTES - 1)) }
    }

    #[inline]
    fn index(&self, address: usize) -> usize {
        (address % SEGMENT_BYTES) >> self.slab_shift
    }

    #[inline]
    fn account(&self, address: usize) -> &Cell<Account> {
        &self.accounts[address % SEGMENT_BYTES / SLAB_BYTES[0]]
    }

    #[inline]
    pub(crate) fn is_marked(&self, address: usize) -> bool {
        self.marks[self.index(address)].load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn slab_of(&self, block: &Block) -> &Slab {
        &self.slabs[self.index(block.address())]
    }

    pub(crate) fn region(&self, address: usize) -> &Region {
        &self.regions[address % SEGMENT_BYTES / HUGE_PAGE_BYTES]
    }

    /// The address at which each region starts.
    pub(crate) fn region_starts(&self) -> impl Iterator<Item = usize> {
        (ptr::from_ref(self).addr()..).step_by(HUGE_PAGE_BYTES).take(REGIONS)
    }

    /// Puts the region around an address on small pages. Without this, the system would keep a huge page of which a part is released.
    fn split<S: System>(&self, address: usize) {
        if self.region(address).set_small() {
            let start = address & !(HUGE_PAGE_BYTES - 1);
            S::split(start);
            if start == ptr::from_ref(self).addr() {
                // SAFETY: the range is the rest of the header's slab, which is never used.
                unsafe {
                    S::release(ptr::with_exposed_provenance_mut(start + HEADER_BYTES), (1 << self.slab_shift) - HEADER_BYTES)
                }
            }
        }
    }

    /// Returns the memory of the region's clean slabs once more, as a collapse may have brought it back.
    ///
    /// # Safety
    /// The caller must have the arena's lock.
    pub(crate) unsafe fn release_again<S: System>(&self, region_start: usize) {
        let bytes = 1 << self.slab_shift;
        for start in (region_start..region_start + HUGE_PAGE_BYTES).step_by(bytes) {
            if !self.region(start).uses(start, bytes) {
                // SAFETY: the slab is empty, and only a thread with the arena's lock can start to use it.
                unsafe { self.release::<S>(start) }
            }
        }
    }

    /// # Safety
    /// A slab must begin at `start`, and nobody may use it during the call or need its contents.
    unsafe fn release<S: System>(&self, start: usize) {
        self.region(start).leave(start, 1 << self.slab_shift);
        self.split::<S>(start);
        // SAFETY: the caller's promise.
        unsafe { S::release(ptr::with_exposed_provenance_mut(start), 1 << self.slab_shift) }
    }

    /// Starts to use the slab with this index, from 1 on. `None` behind the last.
    pub(crate) fn open(&self, index: usize) -> Option<&Slab> {
        let offset = Some(index << self.slab_shift).filter(|offset| (1..SEGMENT_BYTES).contains(offset))?;
        self.slabs[index].start.set(ptr::from_ref(self).addr() + offset);
        Some(&self.slabs[index])
    }
}

/// A slab's record.
pub(crate) struct Slab {
    start: Cell<usize>,
    /// The free blocks among the first `carved`. The memory behind these has not been touched since the slab was empty.
    free: FreeList,
    carved: Cell<u16>,
    /// Blocks that are allocated, in a cache, or on their way back from another thread.
    used: Cell<u16>,
    class: Cell<Class>,
    /// Its neighbours in a [`SlabList`].
    previous: Cell<Option<&'static Slab>>,
    next: Cell<Option<&'static Slab>>,
}

impl Slab {
    /// Gives an empty slab an account, and a class of its tier.
    pub(crate) fn reset(&self, account: Account, class: Class) {
        assert!(self.used() == 0 && class.slab_bytes() == 1 << self.segment().slab_shift);
        self.free.clear();
        self.carved.set(0);
        self.class.set(class);
        self.segment().region(self.start.get()).enter(self.start.get(), class.slab_bytes());
        for offset in (0..class.slab_bytes()).step_by(SLAB_BYTES[0]) {
            self.segment().account(self.start.get() + offset).set(account);
        }
    }

    #[inline]
    pub(crate) fn account(&self) -> Account {
        self.segment().account(self.start.get()).get()
    }

    #[inline]
    pub(crate) fn class(&self) -> Class {
        self.class.get()
    }

    #[inline]
    pub(crate) fn used(&self) -> u32 {
        self.used.get().into()
    }

    /// Its free blocks that have been in use.
    #[inline]
    pub(crate) fn gaps(&self) -> u32 {
        (self.carved.get() - self.used.get()).into()
    }

    /// Moves up to `want` blocks to `out`, and returns their number.
    #[inline]
    pub(crate) fn take(&self, want: u32, out: &FreeList) -> u32 {
        let mut taken = 0;
        while taken < want
            && let Some(block) = self.free.pop()
        {
            out.push(block);
            taken += 1;
        }
        if taken == 0 {
            let (carved, bytes) = (u32::from(self.carved.get()), self.class().bytes());
            taken = want.min(self.class().per_slab() - carved);
            for number in (carved..carved + taken).rev() {
                // SAFETY: the block lies within the slab, and has not been handed out since the slab was empty.
                out.push(unsafe { Block::at(self.start.get() + number as usize * bytes) });
            }
            self.carved.set((carved + taken) as u16);
        }
        self.used.set((self.used() + taken) as u16);
        taken
    }

    /// Takes one of its blocks back.
    #[inline]
    pub(crate) fn give(&self, block: Block) {
        self.free.push(block);
        self.used.set(self.used.get() - 1);
    }

    pub(crate) fn set_marked(&self, is_marked: bool) {
        let segment = self.segment();
        segment.marks[segment.index(self.start.get())].store(is_marked, Ordering::Relaxed);
    }

    /// Returns the memory of an empty slab that is in no list. This needs no lock, as no other thread can reach the slab.
    pub(crate) fn release<S: System>(&self) {
        assert_eq!(self.used(), 0);
        // SAFETY: no block of the slab is used. `reset` precedes its next use, and reads none of it.
        unsafe { self.segment().release::<S>(self.start.get()) }
    }

    fn segment(&self) -> &'static Segment {
        // SAFETY: a record is a part of a segment's header.
        unsafe { Segment::around(ptr::from_ref(self).addr()) }
    }
}

/// A doubly linked list of slabs. A slab is in at most one.
pub(crate) struct SlabList(Option<&'static Slab>);

impl SlabList {
    pub(crate) const fn new() -> Self {
        SlabList(None)
    }

    #[inline]
    pub(crate) fn first(&self) -> Option<&'static Slab> {
        self.0
    }

    pub(crate) fn push(&mut self, slab: &'static Slab) {
        slab.previous.set(None);
        slab.next.set(self.0);
        self.0.replace(slab).inspect(|next| next.previous.set(Some(slab)));
    }

    pub(crate) fn pop(&mut self) -> Option<&'static Slab> {
        self.0.inspect(|first| self.remove(first))
    }

    pub(crate) fn remove(&mut self, slab: &Slab) {
        let (previous, next) = (slab.previous.get(), slab.next.get());
        next.inspect(|next| next.previous.set(previous));
        match previous {
            Some(previous) => previous.next.set(next),
            None => self.0 = next,
        }
    }
}
