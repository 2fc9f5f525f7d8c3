//! The heap: the threads' caches and arenas, and who may take which lock.
//!
//! Outside [`Heap::release_all`] and [`Heap::collapse_each`], a thread waits only for its own arena. One with an enabled cache also
//! uses other arenas, if they are not locked. Other threads may have a low priority and be preempted for long, so they never lock
//! another's arena: they leave its blocks in a lock-free list.

use crate::account::{Account, SLAB_ACCOUNTS};
use crate::arena::{Arena, Usage};
use crate::class::{CLASSES, Class};
use crate::free_list::{Block, FreeList, SharedFreeList};
use crate::region::{Collapse, HUGE_PAGE_BYTES, Padding};
use crate::segment::{Segment, Slab, System, account_of};
use std::cell::Cell;
use std::marker::PhantomData;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Further threads share arenas. An unused arena takes only address space.
const ARENAS: usize = if cfg!(miri) { 3 } else { 256 };
/// Bytes of one class that a cache keeps, within these numbers of blocks.
const CACHED_BYTES: usize = 32 << 10;
const CACHED_MIN: usize = 2;
const CACHED_MAX: usize = 256;
/// Blocks of other threads that one step puts back, and slabs that it marks or unmarks: some tens of microseconds.
const STEP: usize = 256;

/// The arenas of a process. Each thread passes its own [`Cache`], which must be used with one heap only.
pub struct Heap<S> {
    /// Some slabs may be marked.
    is_evacuating: AtomicBool,
    /// See [`Heap::set_pressure`].
    is_under_pressure: AtomicBool,
    threads: AtomicUsize,
    arenas: [SharedArena; ARENAS],
    system: PhantomData<S>,
}

#[repr(align(128))]
struct SharedArena {
    arena: Mutex<Arena>,
    returned: SharedFreeList,
    /// The arena's [`Usage`] when it was last unlocked.
    usage: [AtomicUsize; 4],
}

/// A thread's state. It keeps no blocks until [`Cache::enable`].
pub struct Cache {
    bins: [[CachedBlocks; CLASSES]; SLAB_ACCOUNTS],
    is_enabled: Cell<bool>,
    /// `None` before the thread's first block.
    arena: Cell<Option<usize>>,
    /// The arena of the marked block that the thread has freed last.
    evacuated: Cell<usize>,
    /// The other arena to which the thread has last returned data. A huge value is loaded by one thread and changed by another.
    lender: Cell<Option<usize>>,
    /// A released slab whose arena was locked meanwhile, with that arena's number.
    released: Cell<Option<(usize, &'static Slab)>>,
}

struct CachedBlocks {
    blocks: FreeList,
    /// How many more it may keep.
    room: Cell<u32>,
}

/// The progress of work that visits all arenas in steps.
#[derive(Clone, Copy, Default, Debug)]
pub struct Sweep {
    arena: usize,
    /// Bytes of the slabs that it has marked, unmarked or released.
    pub bytes: usize,
}

impl Cache {
    pub const fn new() -> Self {
        Cache {
            bins: [const { [const { CachedBlocks { blocks: FreeList::new(), room: Cell::new(0) } }; _] }; _],
            is_enabled: Cell::new(false),
            arena: Cell::new(None),
            evacuated: Cell::new(0),
            lender: Cell::new(None),
            released: Cell::new(None),
        }
    }

    /// Lets the cache keep blocks. They pin their slabs, so the thread must call [`Heap::flush`] from time to time.
    pub fn enable(&self) {
        if !self.is_enabled.replace(true) {
            for bins in &self.bins {
                Class::all().for_each(|class| bins[class.index()].room.set(self.capacity(class)));
            }
        }
    }

    /// Whether the next block of this kind that the thread frees stays with it.
    pub fn has_room(&self, account: Account, class: Class) -> bool {
        self.bins[account as usize][class.index()].room.get() > 0
    }

    fn capacity(&self, class: Class) -> u32 {
        if self.is_enabled.get() { (CACHED_BYTES / class.bytes()).clamp(CACHED_MIN, CACHED_MAX) as u32 } else { 0 }
    }
}

impl Default for Cache {
    fn default() -> Self {
        Cache::new()
    }
}

impl CachedBlocks {
    #[inline]
    fn pop(&self) -> Option<Block> {
        self.blocks.pop().inspect(|_| self.room.set(self.room.get() + 1))
    }
}

impl<S: System> Heap<S> {
    #[expect(clippy::new_without_default, reason = "a heap is too large for a stack")]
    pub const fn new() -> Self {
        Heap {
            is_evacuating: AtomicBool::new(false),
            is_under_pressure: AtomicBool::new(false),
            threads: AtomicUsize::new(0),
            arenas: [const { SharedArena::new() }; _],
            system: PhantomData,
        }
    }

    /// An uninitialized block outside the marked slabs, if the cache was flushed since the marking. Null if there is no memory.
    #[inline]
    pub fn allocate(&self, cache: &Cache, account: Account, class: Class) -> *mut u8 {
        let block = cache.bins[account as usize][class.index()].pop().or_else(|| self.refill(cache, account, class));
        block.map_or(std::ptr::null_mut(), Block::into_pointer)
    }

    #[cold]
    #[inline(never)]
    fn refill(&self, cache: &Cache, account: Account, class: Class) -> Option<Block> {
        let (own, bin, want) =
            (self.own(cache), &cache.bins[account as usize][class.index()], (cache.capacity(class) / 4).max(1));
        let mut arena = self.arenas[own].lock();
        arena.collect();
        // The marking has counted on moved blocks filling the gaps of the arena that they come from.
        let borrow = || {
            let lender = cache.lender.get().filter(|_| account == Account::Data);
            let other =
                self.is_evacuating.load(Relaxed).then(|| cache.evacuated.get()).or(lender).filter(|_| cache.is_enabled.get())?;
            self.arenas[other].try_lock()?.take(account, class, want, &bin.blocks)
        };
        let taken = arena.take(account, class, want, &bin.blocks).or_else(borrow).or_else(|| {
            arena.grow::<S>(own, account, class, self.is_under_pressure())?;
            arena.take(account, class, want, &bin.blocks)
        })?;
        bin.room.set(bin.room.get() + 1 - taken);
        bin.blocks.pop()
    }

    /// Returns the block's account.
    ///
    /// # Safety
    /// `pointer` must come from [`Heap::allocate`] of this heap with this class, and must not be used afterwards.
    #[inline]
    pub unsafe fn free(&self, cache: &Cache, class: Class, pointer: *mut u8) -> Account {
        // SAFETY: the block is still allocated.
        let account = unsafe { account_of(pointer) };
        // SAFETY: the caller gives the block up.
        let (block, bin) = (unsafe { Block::at(pointer.addr()) }, &cache.bins[account as usize][class.index()]);
        debug_assert!(Segment::of(&block).slab_of(&block).class() == class, "a block is freed with its own size");
        if bin.room.get() == 0 || self.is_evacuating.load(Relaxed) && Segment::of(&block).is_marked(block.address()) {
            self.free_uncached(cache, account, class, block);
            return account;
        }
        bin.room.set(bin.room.get() - 1);
        bin.blocks.push(block);
        account
    }

    #[cold]
    #[inline(never)]
    fn free_uncached(&self, cache: &Cache, account: Account, class: Class, block: Block) {
        let (segment, bin) = (Segment::of(&block), &cache.bins[account as usize][class.index()]);
        if segment.is_marked(block.address()) {
            cache.evacuated.set(segment.arena);
        }
        if account == Account::Data && segment.arena != self.own(cache) {
            cache.lender.set(Some(segment.arena));
        }
        let surplus = if bin.room.get() == 0 { cache.capacity(class) / 2 } else { 0 };
        self.give(cache, std::iter::once(block).chain((0..surplus).map_while(|_| bin.pop())));
    }

    /// Empties a cache.
    pub fn flush(&self, cache: &Cache) {
        self.give(cache, cache.bins.as_flattened().iter().flat_map(|bin| std::iter::from_fn(|| bin.pop())));
    }

    /// Returns blocks to their arenas, with one lock for each run of the same arena.
    fn give(&self, cache: &Cache, blocks: impl Iterator<Item = Block>) {
        let (own, mut current, mut locked) = (self.own(cache), usize::MAX, None);
        for block in blocks {
            let number = Segment::of(&block).arena;
            if number != current {
                drop(locked.take());
                current = number;
                locked = (number == own || cache.is_enabled.get()).then(|| self.arenas[number].try_lock()).flatten();
            }
            match &mut locked {
                Some(arena) => arena.give(block),
                None => self.arenas[number].returned.push(block),
            }
        }
    }

    fn own(&self, cache: &Cache) -> usize {
        let number = cache.arena.get().unwrap_or_else(|| self.threads.fetch_add(1, Relaxed) % ARENAS);
        cache.arena.set(Some(number));
        number
    }

    fn used_arenas(&self) -> &[SharedArena] {
        &self.arenas[..self.threads.load(Relaxed).min(ARENAS)]
    }

    /// The sum over all arenas. Takes no lock.
    pub fn usage(&self) -> Usage {
        let [active, reclaimable, dirty, gaps]: [usize; _] =
            [0, 1, 2, 3].map(|figure| self.used_arenas().iter().map(|arena| arena.usage[figure].load(Relaxed)).sum());
        Usage { active, reclaimable: if self.is_under_pressure() { reclaimable.max(gaps) } else { reclaimable }, dirty, gaps }
    }

    /// Under pressure the heap spends page faults and moves to keep the empty parts of its slabs from being resident.
    pub fn set_pressure(&self, is_under_pressure: bool) {
        // All threads read it, so it is written only when it changes.
        if self.is_under_pressure() != is_under_pressure {
            self.is_under_pressure.store(is_under_pressure, Relaxed);
        }
    }

    #[inline]
    pub fn is_under_pressure(&self) -> bool {
        self.is_under_pressure.load(Relaxed)
    }

    /// A step of marking the slabs that are to be evacuated; false after the last. A locked arena is tried again by the next step.
    pub fn mark_some(&self, sweep: &mut Sweep) -> bool {
        self.is_evacuating.store(true, Relaxed);
        self.step(sweep, |arena| arena.mark(STEP, self.is_under_pressure()))
    }

    /// Whether an address, which may be any number, lies in a marked slab.
    #[inline]
    pub fn is_marked(&self, address: usize) -> bool {
        Segment::find(address).is_some_and(|segment| segment.is_marked(address))
    }

    /// A step of ending the evacuation, as [`Heap::mark_some`]. The sweep counts the slabs that have not become empty.
    pub fn unmark_some(&self, sweep: &mut Sweep) -> bool {
        let has_more = self.step(sweep, |arena| arena.unmark_some(STEP));
        self.is_evacuating.store(has_more, Relaxed);
        has_more
    }

    fn step(&self, sweep: &mut Sweep, work: impl FnOnce(&mut Arena) -> usize) -> bool {
        let Some(shared) = self.used_arenas().get(sweep.arena) else { return false };
        if let Some(mut arena) = shared.try_lock()
            && !arena.collect()
        {
            let bytes = work(&mut arena);
            *sweep = Sweep { arena: sweep.arena + usize::from(bytes == 0), bytes: sweep.bytes + bytes };
        }
        true
    }

    /// Makes the empty slabs due for release that have not been needed since the last call.
    pub fn age(&self) {
        self.used_arenas().iter().filter_map(SharedArena::try_lock).for_each(|mut arena| arena.age());
    }

    /// A step of putting back the blocks that other threads have freed, and of releasing the slabs that are due; false after the last.
    /// A locked arena is left for the next sweep.
    pub fn release_some(&self, cache: &Cache, sweep: &mut Sweep) -> bool {
        if let Some((number, slab)) = cache.released.get() {
            let Some(mut arena) = self.arenas[number].try_lock() else { return false };
            arena.push_clean(slab);
            cache.released.set(None);
        }
        let Some(shared) = self.used_arenas().get(sweep.arena) else { return false };
        match shared.try_lock().map(|mut arena| (arena.collect(), arena.pop_due())) {
            Some((_, Some(slab))) => {
                slab.release::<S>();
                sweep.bytes += slab.class().slab_bytes();
                cache.released.set(Some((sweep.arena, slab)));
            }
            Some((true, None)) => {}
            Some((false, None)) | None => sweep.arena += 1,
        }
        true
    }

    /// Releases all empty slabs. Unlike a sweep, this waits for each arena.
    pub fn release_all(&self) {
        for shared in self.used_arenas() {
            while shared.lock().collect() {}
            // Twice: a slab is due after a whole period without use.
            shared.lock().age();
            shared.lock().age();
            for slab in std::iter::from_fn(|| shared.lock().pop_due()) {
                slab.release::<S>();
                shared.lock().push_clean(slab);
            }
        }
    }

    /// Each item is an attempt to put a region whose slabs are all in use on a huge page. For one thread at a time, which may wait:
    /// for the system, and for a moment for each arena.
    pub fn collapse_each(&self) -> impl Iterator<Item = Collapse> {
        let regions = || {
            let segments = self.used_arenas().iter().flat_map(|shared| shared.lock().segments());
            segments.flat_map(|segment| segment.region_starts().map(move |start| (segment, start)))
        };
        let mut padding = Padding::default();
        for bytes in regions().filter_map(|(segment, start)| segment.region(start).padding()) {
            padding.add_page(bytes);
        }
        regions().filter_map(move |(segment, start)| {
            let region = segment.region(start);
            (region.padding().is_none() && region.uses(start, HUGE_PAGE_BYTES))
                .then(|| self.collapse(segment, start, &mut padding))
        })
    }

    fn collapse(&self, segment: &Segment, start: usize, padding: &mut Padding) -> Collapse {
        let missing = S::missing(start);
        if missing > padding.left() {
            return Collapse::TooSparse;
        }
        if !S::collapse(start) {
            return Collapse::Refused;
        }
        padding.add_page(missing);
        let region = segment.region(start);
        region.set_huge(missing);
        if !region.uses(start, HUGE_PAGE_BYTES) {
            let _arena = self.arenas[segment.arena].lock();
            // SAFETY: the lock is held.
            unsafe { segment.release_again::<S>(start) };
        }
        Collapse::Done
    }
}

impl SharedArena {
    const fn new() -> Self {
        SharedArena {
            arena: Mutex::new(Arena::new()),
            returned: SharedFreeList::new(),
            usage: [const { AtomicUsize::new(0) }; _],
        }
    }

    fn lock(&self) -> Locked<'_> {
        Locked { arena: self.arena.lock().unwrap_or_else(PoisonError::into_inner), shared: self }
    }

    fn try_lock(&self) -> Option<Locked<'_>> {
        Some(Locked { arena: self.arena.try_lock().ok()?, shared: self })
    }
}

/// A locked arena. Publishes its usage when it is dropped.
struct Locked<'a> {
    arena: MutexGuard<'a, Arena>,
    shared: &'a SharedArena,
}

impl Locked<'_> {
    /// Puts back up to [`STEP`] blocks that other threads have freed; true if more may be left.
    fn collect(&mut self) -> bool {
        for _ in 0..STEP {
            if self.arena.returned.is_empty() && !self.shared.returned.is_empty() {
                self.arena.returned = self.shared.returned.take();
            }
            let Some(block) = self.arena.returned.pop() else { return false };
            self.arena.give(block);
        }
        true
    }
}

impl Deref for Locked<'_> {
    type Target = Arena;

    fn deref(&self) -> &Arena {
        &self.arena
    }
}

impl DerefMut for Locked<'_> {
    fn deref_mut(&mut self) -> &mut Arena {
        &mut self.arena
    }
}

impl Drop for Locked<'_> {
    fn drop(&mut self) {
        let Usage { active, reclaimable, dirty, gaps } = self.arena.usage;
        for (figure, bytes) in self.shared.usage.iter().zip([active, reclaimable, dirty, gaps]) {
            figure.store(bytes, Relaxed);
        }
    }
}
