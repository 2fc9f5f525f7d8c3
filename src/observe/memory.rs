//! Memory in use, counted exactly: every allocation of the process goes through here.
//!
//! Each thread counts for itself, on a cache line of its own; the sum over all threads is what is in use. Memory allocated on
//! one core and freed on another shows as plus there and minus here, so only the sum has a meaning.
//!
//! Blocks of up to 64 KiB come from [`slabs`], and larger ones from mimalloc. The largest are mappings of their own: when such a buffer
//! grows, the kernel moves its pages instead of copying them, which would take the memory twice.

use super::mimalloc::{
    mi_collect, mi_free, mi_malloc_aligned, mi_option_get, mi_option_set, mi_realloc_aligned, mi_stats_print_out,
    mi_zalloc_aligned,
};
use super::slabs;
use kvheap::Class;
use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int, c_long, c_void};
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

pub struct CountingAllocator;

/// Threads beyond this many share the last counter; cores and a few helpers are far fewer.
const THREADS_MAX: usize = 2048;

#[repr(align(128))]
struct Count(AtomicI64);

static COUNTS: [Count; THREADS_MAX] = [const { Count(AtomicI64::new(0)) }; THREADS_MAX];
static THREADS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static PLACE: Cell<usize> = const { Cell::new(usize::MAX) };
    /// See [`free_in_slices`].
    static FREES_IN_SLICES: Cell<bool> = const { Cell::new(false) };
}

#[inline]
fn add(bytes: i64) {
    let place = PLACE.try_with(|place| {
        if place.get() == usize::MAX {
            place.set(THREADS.fetch_add(1, Ordering::Relaxed).min(THREADS_MAX - 1));
        }
        place.get()
    });
    let place = place.unwrap_or(THREADS_MAX - 1);
    let count = &COUNTS[place].0;
    if place == THREADS_MAX - 1 {
        count.fetch_add(bytes, Ordering::Relaxed);
    } else {
        // Only this thread writes here: a plain addition, visible to readers.
        count.store(count.load(Ordering::Relaxed) + bytes, Ordering::Relaxed);
    }
}

/// The most memory in use that has been seen, and when.
#[derive(Default)]
pub struct Peak {
    bytes: AtomicU64,
    at_ms: AtomicI64,
}

impl Peak {
    /// Takes note of the bytes in use at `now` (milliseconds since 1970); returns the peak.
    pub fn note(&self, used: u64, now: i64) -> u64 {
        let earlier = self.bytes.fetch_max(used, Ordering::Relaxed);
        if used > earlier {
            self.at_ms.store(now, Ordering::Relaxed);
        }
        earlier.max(used)
    }

    /// Seconds since 1970.
    pub fn at_seconds(&self) -> i64 {
        self.at_ms.load(Ordering::Relaxed) / 1000
    }
}

/// Bytes allocated and not freed, over all threads, rounded up as the allocator's size classes are.
pub fn used() -> u64 {
    #[cfg(test)]
    if super::clock::simulated::is_on() {
        return simulated::used();
    }
    let threads = THREADS.load(Ordering::Relaxed).min(THREADS_MAX - 1);
    let sum: i64 = COUNTS[..threads].iter().chain(COUNTS.last()).map(|count| count.0.load(Ordering::Relaxed)).sum();
    sum.max(0) as u64
}

/// Bytes that this thread has allocated, less those that it has freed, also for other threads: only differences have a meaning.
pub fn of_this_thread() -> i64 {
    #[cfg(test)]
    if super::clock::simulated::is_on() {
        return simulated::used() as i64;
    }
    COUNTS[PLACE.with(Cell::get).min(THREADS_MAX - 1)].0.load(Ordering::Relaxed)
}

/// The sum of all [`Uncounted`].
static UNCOUNTED: Count = Count(AtomicI64::new(0));

/// Stands for a buffer whose memory is no reason to evict keys, until it is dropped.
#[derive(Default)]
pub struct Uncounted(usize);

impl Uncounted {
    /// `bytes`: the buffer's capacity.
    #[inline]
    pub fn set(&mut self, bytes: usize) {
        if bytes != self.0 {
            UNCOUNTED.0.fetch_add(bytes as i64 - std::mem::replace(&mut self.0, bytes) as i64, Ordering::Relaxed);
        }
    }

    /// Whether this stands for any memory.
    pub fn is_set(&self) -> bool {
        self.0 > 0
    }

    /// Reserves `more` elements in a buffer, for whose growth this stands too.
    #[inline]
    pub fn reserve<T>(&mut self, buffer: &mut Vec<T>, more: usize) {
        if buffer.capacity() - buffer.len() < more {
            self.grow(buffer, more);
        }
    }

    /// The growth is announced first: another core may look at the memory at any moment, and would evict as much.
    #[cold]
    fn grow<T>(&mut self, buffer: &mut Vec<T>, more: usize) {
        let others = self.0.saturating_sub(allocated(buffer));
        self.set(others + 3 * (buffer.capacity() + more) * size_of::<T>());
        buffer.reserve(more);
        self.set(others + allocated(buffer));
    }
}

/// What a buffer adds to [`used`], bytes.
#[inline]
pub fn allocated<T>(buffer: &Vec<T>) -> usize {
    class_size(buffer.capacity() * size_of::<T>()) as usize
}

impl Drop for Uncounted {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Bytes of the buffers that are [`Uncounted`].
pub fn uncounted() -> u64 {
    #[cfg(test)]
    if super::clock::simulated::is_on() {
        return 0;
    }
    UNCOUNTED.0.load(Ordering::Relaxed).max(0) as u64
}

/// The process's resident bytes, if the kernel reports them.
pub fn resident() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/self/statm").ok()?;
    let pages: u64 = text.split(' ').nth(1)?.parse().ok()?;
    Some(pages * system_figure(libc::_SC_PAGESIZE))
}

/// Bytes of memory the machine has.
pub fn of_the_machine() -> u64 {
    system_figure(libc::_SC_PHYS_PAGES) * system_figure(libc::_SC_PAGESIZE)
}

fn system_figure(name: i32) -> u64 {
    // SAFETY: the call takes a number and touches no memory of ours; an unknown name gives -1.
    unsafe { libc::sysconf(name) }.max(0) as u64
}

/// The size an allocation of `size` bytes takes. Above the slabs' classes there are four per doubling.
#[inline]
fn class_size(size: usize) -> i64 {
    match Class::of_size(size) {
        Some(class) => class.bytes() as i64,
        None if size == 0 => 0,
        None => size.next_multiple_of(1 << ((size - 1).ilog2() - 2)) as i64,
    }
}

/// Blocks from this size on are mappings, bytes. Creating one costs little compared with filling it.
const MAPPED_BYTES_MIN: usize = 32 << 20;
/// Alignment that every mapping has.
const MAPPING_ALIGN: usize = 4096;

/// Whether a block is a mapping, and not mimalloc's.
#[inline]
fn is_mapped(size: usize, align: usize) -> bool {
    size >= MAPPED_BYTES_MIN && align <= MAPPING_ALIGN
}

/// A new mapping, zeroed; null if there is no memory.
#[cold]
pub(super) fn map(size: usize) -> *mut u8 {
    let (access, kind) = (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
    // SAFETY: the kernel chooses an unused address range.
    given(unsafe { libc::mmap(std::ptr::null_mut(), size, access, kind, -1, 0) })
}

fn given(address: *mut c_void) -> *mut u8 {
    if address == libc::MAP_FAILED { std::ptr::null_mut() } else { address.cast() }
}

/// Blocks from this size on take a millisecond to return to the system, bytes.
const LARGE_BYTES_MIN: usize = 4 << 20;
/// A multiple of every page size.
const SLICE_BYTES: usize = 256 << 10;

/// Makes the calling thread return the large blocks that it frees to the system itself, and yield its CPU in between. Otherwise
/// the allocator leaves that to whichever thread comes next, which may be a core.
pub fn free_in_slices() {
    FREES_IN_SLICES.set(true);
}

/// Frees a block that is too large for a slab.
///
/// # Safety
/// As for [`GlobalAlloc::dealloc`].
#[cold]
unsafe fn free_large(pointer: *mut u8, layout: Layout) {
    if layout.size() >= LARGE_BYTES_MIN && FREES_IN_SLICES.get() {
        let (first, mut offer_cpu) = (pointer.align_offset(SLICE_BYTES), crate::wait::yielding());
        for slice in 0..layout.size().saturating_sub(first) / SLICE_BYTES {
            // SAFETY: these pages lie within the block, whose contents nobody needs any more.
            unsafe { libc::madvise(pointer.add(first + slice * SLICE_BYTES).cast(), SLICE_BYTES, libc::MADV_DONTNEED) };
            offer_cpu();
        }
    }
    // SAFETY: the layout tells where the block has come from.
    unsafe {
        match is_mapped(layout.size(), layout.align()) {
            true => _ = libc::munmap(pointer.cast(), layout.size()),
            false => mi_free(pointer.cast()),
        }
    }
}

/// Changes the size of a block that is and stays too large for a slab. Null if there is no memory: the block is then as it was.
///
/// # Safety
/// As for [`GlobalAlloc::realloc`].
#[cold]
unsafe fn resize(pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
    add(class_size(new_size) - class_size(layout.size()));
    let (is_mapped, will_be) = (is_mapped(layout.size(), layout.align()), is_mapped(new_size, layout.align()));
    // SAFETY: the caller guarantees that `pointer` is a block of `layout`; the new block is large enough for the copied bytes,
    // and does not overlap the old one.
    unsafe {
        if !is_mapped && !will_be {
            return mi_realloc_aligned(pointer.cast(), new_size, layout.align()).cast();
        }
        if is_mapped && will_be {
            return given(libc::mremap(pointer.cast(), layout.size(), new_size, libc::MREMAP_MAYMOVE));
        }
        let new = if will_be { map(new_size) } else { mi_malloc_aligned(new_size, layout.align()).cast() };
        if !new.is_null() {
            std::ptr::copy_nonoverlapping(pointer, new, layout.size().min(new_size));
            free_large(pointer, layout);
        }
        new
    }
}

/// A block that is too large for a slab: a mapping, or one from this function of mimalloc.
#[cold]
fn allocate_large(layout: Layout, allocate: unsafe extern "C" fn(usize, usize) -> *mut c_void) -> *mut u8 {
    add(class_size(layout.size()));
    if is_mapped(layout.size(), layout.align()) {
        return map(layout.size());
    }
    // SAFETY: any size is valid; the alignment is a power of two, by Layout.
    unsafe { allocate(layout.size(), layout.align()).cast() }
}

// SAFETY: a block's layout alone says whether it is a slab's, mimalloc's or a mapping, and each of these has the layout's size and
// alignment. Counting touches no memory of the caller's. Neither it nor the slabs allocate: their thread-locals are const-initialised
// and have no destructor.
unsafe impl GlobalAlloc for CountingAllocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let Some(class) = Class::of(layout) else { return allocate_large(layout, mi_malloc_aligned) };
        add(class.bytes() as i64);
        slabs::allocate(class)
    }

    #[inline]
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        let class = Class::of(layout);
        add(-class.map_or_else(|| class_size(layout.size()), |class| class.bytes() as i64));
        // SAFETY: the caller guarantees that `pointer` came from this allocator with this layout.
        unsafe {
            match class {
                Some(class) => slabs::free(class, pointer),
                None => free_large(pointer, layout),
            }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if Class::of(layout).is_none() {
            return allocate_large(layout, mi_zalloc_aligned);
        }
        // SAFETY: the caller of this function gives the same guarantees, and the block has the layout's size.
        unsafe {
            let new = self.alloc(layout);
            if !new.is_null() {
                new.write_bytes(0, layout.size());
            }
            new
        }
    }

    #[inline]
    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that `pointer` is a block of `layout`, and that the new layout is valid. A new block does
        // not overlap the old one, and both have the bytes that are copied.
        unsafe {
            let new_layout = Layout::from_size_align_unchecked(new_size, layout.align());
            match (Class::of(layout), Class::of(new_layout)) {
                (None, None) => resize(pointer, layout, new_size),
                (old, new) if old == new => pointer,
                _ => {
                    let new = self.alloc(new_layout);
                    if !new.is_null() {
                        new.copy_from_nonoverlapping(pointer, layout.size().min(new_size));
                        self.dealloc(pointer, layout);
                    }
                    new
                }
            }
        }
    }
}

/// Gives mimalloc's free memory back to the system, as far as this thread can.
pub fn purge() {
    collect(true);
}

/// Makes the large blocks of C libraries mappings from now on. glibc would otherwise raise that threshold with each one that is
/// freed, and then keep megabytes for each thread.
pub fn map_large_c_blocks() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the call takes numbers, and affects only later allocations.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 128 << 10);
    }
}

/// Lets this thread reuse its large blocks that other threads have freed. mimalloc checks for those only every hundred new pages,
/// regardless of their size.
pub fn reclaim() {
    collect(false);
}

fn collect(force: bool) {
    // All threads of all simulated nodes share one heap.
    #[cfg(test)]
    if super::clock::simulated::is_on() {
        return;
    }
    // SAFETY: collects this thread's free pages; no allocation in use is touched.
    unsafe { mi_collect(force) }
}

/// Runs `free`, and returns each large block freed meanwhile to the system immediately. Otherwise mimalloc would return them all
/// later in one pause of 130 ms per GiB.
pub fn purging(free: impl FnOnce()) {
    /// `mi_option_purge_delay` of `mimalloc.h`.
    const PURGE_DELAY: c_int = 15;
    /// The number of threads that are purging, and the delay to restore after the last one.
    static PURGING: Mutex<(usize, c_long)> = Mutex::new((0, 0));
    let count = |by: isize| {
        let (threads, delay) = &mut *PURGING.lock().unwrap_or_else(PoisonError::into_inner);
        // SAFETY: the option is one word, written under the lock; for threads that read it either value is right.
        unsafe {
            if *threads == 0 {
                *delay = mi_option_get(PURGE_DELAY);
            }
            *threads = threads.wrapping_add_signed(by);
            mi_option_set(PURGE_DELAY, if *threads == 0 { *delay } else { 0 });
        }
    };
    count(1);
    free();
    count(-1);
}

/// The allocator's report on itself.
pub fn allocator_report() -> String {
    unsafe extern "C" fn append(text: *const c_char, out: *mut c_void) {
        // SAFETY: mimalloc passes a C string, and `out` as it was given below: the `Vec` that lives in the caller's frame.
        unsafe { (*out.cast::<Vec<u8>>()).extend_from_slice(CStr::from_ptr(text).to_bytes()) };
    }
    let kvheap::Usage { active, reclaimable, dirty } = slabs::usage();
    let mut out = format!("slabs: {active} bytes active, {reclaimable} reclaimable, {dirty} empty and resident\n").into_bytes();
    // SAFETY: `append` expects the argument passed with it, and is called before this returns, on this thread.
    unsafe { mi_stats_print_out(Some(append), (&raw mut out).cast()) };
    String::from_utf8_lossy(&out).into_owned()
}

/// The memory usage of a simulated node. The process's real usage is not reproducible from a seed.
#[cfg(test)]
pub mod simulated {
    use std::cell::Cell;

    /// What a node without keys uses, bytes.
    pub const WITHOUT_KEYS: u64 = 1 << 20;
    /// Replaces `maxmemory` as the limit on what one value may reserve. That limit changes replies, and the oracle is not told when
    /// each shard takes over a new one.
    pub const VALUE_BYTES_MAX: u64 = 64 << 10;

    thread_local! {
        /// Bytes that the node uses, as the simulation says.
        pub static USED: Cell<u64> = const { Cell::new(WITHOUT_KEYS) };
        /// Whether the running node is the one that `USED` describes. Other nodes use no memory for keys.
        pub static HAS_KEYS: Cell<bool> = const { Cell::new(false) };
    }

    pub fn used() -> u64 {
        if HAS_KEYS.get() { USED.get() } else { WITHOUT_KEYS }
    }
}
