use crate::{Account, BLOCK_BYTES_MAX, Cache, Class, Collapse, HUGE_PAGE_BYTES, Heap, Sweep, System, Usage};
use std::alloc::{Layout, alloc_zeroed};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ptr::{self, NonNull};
use std::sync::atomic::AtomicPtr;
use std::sync::{Mutex, mpsc};

struct Mock;

thread_local! {
    /// The huge pages that this thread has made and not split.
    static HUGE: RefCell<BTreeSet<usize>> = const { RefCell::new(BTreeSet::new()) };
    /// The bytes that are missing from each region.
    static MISSING: Cell<usize> = const { Cell::new(0) };
    /// What another thread does just before the next collapse.
    static MEANWHILE: Cell<Option<Box<dyn FnOnce()>>> = const { Cell::new(None) };
    static RELEASED: RefCell<Vec<usize>> = const { RefCell::new(Vec::new()) };
}

// SAFETY: the memory is zeroed and aligned as demanded, and never freed.
unsafe impl System for Mock {
    fn map(bytes: usize) -> Option<NonNull<u8>> {
        /// Keeps segments from counting as leaks.
        static SEGMENTS: Mutex<Vec<AtomicPtr<u8>>> = Mutex::new(Vec::new());
        // SAFETY: the size is not 0.
        let start = unsafe { alloc_zeroed(Layout::from_size_align(bytes, bytes).unwrap()) };
        SEGMENTS.lock().unwrap().push(start.into());
        NonNull::new(start)
    }

    unsafe fn release(start: *mut u8, bytes: usize) {
        assert!(!HUGE.with_borrow(|huge| huge.contains(&(start.addr() & !(HUGE_PAGE_BYTES - 1)))), "part of a huge page");
        RELEASED.with_borrow_mut(|released| released.push(start.addr()));
        // SAFETY: the caller gives the contents up.
        unsafe { start.write_bytes(0xdd, bytes) }
    }

    fn missing(_: usize) -> usize {
        MISSING.get()
    }

    fn collapse(start: usize) -> bool {
        if let Some(meanwhile) = MEANWHILE.take() {
            meanwhile();
        }
        HUGE.with_borrow_mut(|huge| huge.insert(start))
    }

    fn split(start: usize) {
        assert!(HUGE.with_borrow_mut(|huge| huge.remove(&start)));
    }
}

/// A block that has its own address in its first and last word.
struct Stamped(usize, Class);

impl Stamped {
    fn new(heap: &Heap<Mock>, cache: &Cache, class: Class) -> Self {
        let block = Stamped(heap.allocate(cache, Account::Data, class).addr(), class);
        // SAFETY: the words are the block's.
        block.words().into_iter().for_each(|word| unsafe { word.write_unaligned(block.0) });
        block
    }

    fn words(&self) -> [*mut usize; 2] {
        [0, self.1.bytes() - 8].map(|offset| ptr::with_exposed_provenance_mut(self.0 + offset))
    }

    fn free(self, heap: &Heap<Mock>, cache: &Cache) {
        // SAFETY: the block is this value's.
        unsafe {
            assert_eq!(self.words().map(|word| word.read_unaligned()), [self.0; 2]);
            assert_eq!(heap.free(cache, self.1, self.words()[0].cast()), Account::Data);
        }
    }
}

/// Boxed and not inlined: the optimizer takes a quarter of a minute for caches on the stack.
#[inline(never)]
fn disabled() -> Box<Cache> {
    Box::default()
}

fn enabled() -> Box<Cache> {
    let cache = disabled();
    cache.enable();
    cache
}

fn sweep(step: impl Fn(&mut Sweep) -> bool) -> usize {
    let mut sweep = Sweep::default();
    while step(&mut sweep) {}
    sweep.bytes
}

fn release(heap: &Heap<Mock>, cache: &Cache) -> usize {
    heap.age();
    sweep(|sweep| heap.release_some(cache, sweep))
}

/// Moves the marked blocks, and returns the bytes of the slabs that stay.
fn evacuate(heap: &Heap<Mock>, cache: &Cache, blocks: &mut [Stamped]) -> usize {
    sweep(|sweep| heap.mark_some(sweep));
    heap.flush(cache);
    for block in blocks.iter_mut().filter(|block| heap.is_marked(block.0 + 7)) {
        std::mem::replace(block, Stamped::new(heap, cache, block.1)).free(heap, cache);
    }
    heap.flush(cache);
    sweep(|sweep| heap.unmark_some(sweep))
}

/// Fills 8 slabs, and frees three blocks of four.
fn thinned(heap: &Heap<Mock>, cache: &Cache, class: Class) -> Vec<Stamped> {
    let mut blocks: Vec<_> = (0..8 * class.per_slab()).map(|_| Stamped::new(heap, cache, class)).collect();
    let mut numbers = 0..;
    blocks.extract_if(.., |_| numbers.next().unwrap() % 4 > 0).for_each(|block| block.free(heap, cache));
    heap.flush(cache);
    blocks
}

#[test]
fn a_class_is_the_smallest_with_the_size_and_alignment() {
    let mut below = 0;
    for class in Class::all() {
        assert_eq!([below + 1, class.bytes()].map(Class::of_size), [Some(class); 2]);
        assert!(class.bytes() - below <= (below / 16).max(8) && class.per_slab() >= 4);
        for align in [4, 8, 16, 4096] {
            assert_eq!(Class::of(Layout::from_size_align(below + 1, align).unwrap()).unwrap().bytes() % align, 0);
        }
        below = class.bytes();
    }
    assert_eq!((below, Class::of_size(below + 1), Class::of_size(0)), (BLOCK_BYTES_MAX, None, None));
}

#[test]
fn an_evacuation_frees_all_that_is_reclaimable_also_in_another_arena() {
    static HEAP: Heap<Mock> = Heap::new();
    let (first, second) = (enabled(), enabled());
    let sizes: &[usize] = if cfg!(miri) { &[32 << 10] } else { &[8, 64, 2048, 8192, 32 << 10] };
    for (class, mover) in sizes.iter().flat_map(|&bytes| [&first, &second].map(|mover| (Class::of_size(bytes).unwrap(), mover))) {
        let (mut blocks, slab) = (thinned(&HEAP, &first, class), class.slab_bytes());
        assert_eq!(HEAP.usage(), Usage { active: 8 * slab, reclaimable: 6 * slab, dirty: 0, gaps: 6 * slab });
        assert_eq!(evacuate(&HEAP, mover, &mut blocks), 0);
        assert_eq!(HEAP.usage(), Usage { active: 2 * slab, reclaimable: 0, dirty: 6 * slab, gaps: 0 });
        blocks.into_iter().for_each(|block| block.free(&HEAP, mover));
        HEAP.flush(mover);
        assert_eq!([release(&HEAP, mover), release(&HEAP, mover)], [0, 8 * slab], "after a whole period without use");
    }
}

#[test]
fn slabs_whose_blocks_stay_are_used_again() {
    static HEAP: Heap<Mock> = Heap::new();
    let (cache, class) = (enabled(), Class::of_size(BLOCK_BYTES_MAX).unwrap());
    let mut blocks = thinned(&HEAP, &cache, class);
    assert_eq!(evacuate(&HEAP, &cache, &mut []), 6 * class.slab_bytes());
    assert!(!blocks.iter().map(|block| block.0).chain([0, 8, usize::MAX]).any(|address| HEAP.is_marked(address)));
    blocks.extend((0..24).map(|_| Stamped::new(&HEAP, &cache, class)));
    assert_eq!(HEAP.usage(), Usage { active: 8 * class.slab_bytes(), reclaimable: 0, dirty: 0, gaps: 0 });
}

#[test]
fn under_pressure_a_class_gets_no_resident_slab() {
    static HEAP: Heap<Mock> = Heap::new();
    let cache = disabled();
    for (bytes, is_under_pressure, releases) in [(4096, true, 0), (8192, false, 0), (16 << 10, true, 1)] {
        HEAP.set_pressure(is_under_pressure);
        Stamped::new(&HEAP, &cache, Class::of_size(bytes).unwrap()).free(&HEAP, &cache);
        assert_eq!(RELEASED.take().len(), releases, "{bytes} bytes");
    }
}

#[test]
fn under_pressure_the_gaps_of_a_last_slab_are_closed_once() {
    static HEAP: Heap<Mock> = Heap::new();
    let cache = disabled();
    let class = Class::of_size(4096).unwrap();
    let mut blocks = Vec::from_iter((0..40).map(|_| Stamped::new(&HEAP, &cache, class)));
    HEAP.set_pressure(true);
    for block in blocks.drain(..16) {
        assert_eq!([HEAP.usage().reclaimable, evacuate(&HEAP, &cache, &mut [])], [0, 0], "less than a quarter of a slab");
        block.free(&HEAP, &cache);
    }
    HEAP.set_pressure(false);
    assert_eq!([HEAP.usage().reclaimable, evacuate(&HEAP, &cache, &mut [])], [0, 0]);
    HEAP.set_pressure(true);
    assert_eq!([HEAP.usage().reclaimable, evacuate(&HEAP, &cache, &mut [])], [16 * 4096, class.slab_bytes()]);
    assert_eq!(evacuate(&HEAP, &cache, &mut blocks), 0);
    assert_eq!(HEAP.usage(), Usage { active: class.slab_bytes(), reclaimable: 0, dirty: class.slab_bytes(), gaps: 0 });
    assert_eq!(evacuate(&HEAP, &cache, &mut []), 0);
}

#[test]
fn a_thread_fills_the_gaps_that_it_leaves_in_another_s_data() {
    static HEAP: Heap<Mock> = Heap::new();
    let class = Class::of_size(4096).unwrap();
    let [loader, core] = [enabled(), enabled()];
    let loaded: Vec<_> = (0..64).map(|_| Stamped::new(&HEAP, &loader, class)).collect();
    let addresses = loaded[0].0 - (1 << 19)..loaded[0].0 + (1 << 19);
    loaded.into_iter().step_by(2).for_each(|block| block.free(&HEAP, &core));
    assert!((0..32).all(|_| addresses.contains(&Stamped::new(&HEAP, &core, class).0)));
}

#[test]
fn threads_free_each_other_s_blocks_while_slabs_are_evacuated_and_released() {
    static HEAP: Heap<Mock> = Heap::new();
    let (rounds, kept) = if cfg!(miri) { (60, 20) } else { (200_000, 3000) };
    let (mut senders, receivers): (Vec<_>, Vec<_>) = (0..3).map(|_| mpsc::channel::<Stamped>()).unzip();
    senders.rotate_left(1);
    let run = |thread: usize, next: mpsc::Sender<Stamped>, received: mpsc::Receiver<Stamped>| {
        let (cache, mut blocks, mut random) = (if thread < 2 { enabled() } else { disabled() }, Vec::new(), thread);
        for round in 1..=rounds {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            blocks.push(Stamped::new(&HEAP, &cache, Class::of_size([18, 1000, 2000, 3000][random >> 62]).unwrap()));
            if round % 3 > 0 || blocks.len() > kept {
                next.send(blocks.swap_remove((random >> 32) % blocks.len())).unwrap();
            }
            received.try_iter().for_each(|block| block.free(&HEAP, &cache));
            match (thread, round % kept) {
                (0, 0) => _ = evacuate(&HEAP, &cache, &mut blocks),
                (1, 0) => _ = release(&HEAP, &cache),
                (2, 0) => HEAP.release_all(),
                (2, 1) => HEAP.set_pressure(!HEAP.is_under_pressure()),
                _ => {}
            }
        }
        drop(next);
        blocks.into_iter().chain(received).for_each(|block| block.free(&HEAP, &cache));
        HEAP.flush(&cache);
    };
    std::thread::scope(|scope| {
        for (thread, (next, received)) in senders.into_iter().zip(receivers).enumerate() {
            scope.spawn(move || run(thread, next, received));
        }
    });
    HEAP.release_all();
    assert_eq!(HEAP.usage(), Usage::default());
}

/// Fills the slabs of so many regions of a new heap with blocks of 2 KiB.
fn fill_regions(heap: &Heap<Mock>, cache: &Cache, regions: usize) -> Vec<Stamped> {
    let class = Class::of_size(2048).unwrap();
    let slabs = regions * HUGE_PAGE_BYTES / class.slab_bytes() - regions.div_ceil(crate::region::REGIONS);
    (0..slabs * class.per_slab() as usize).map(|_| Stamped::new(heap, cache, class)).collect()
}

fn collapsed(heap: &Heap<Mock>) -> usize {
    heap.collapse_each().filter(|outcome| *outcome == Collapse::Done).count()
}

fn free_and_release(heap: &Heap<Mock>, blocks: impl IntoIterator<Item = Stamped>) {
    let cache = enabled();
    for block in blocks {
        block.free(heap, &cache);
    }
    heap.flush(&cache);
    heap.release_all();
}

#[test]
fn a_region_is_a_huge_page_only_while_all_its_slabs_are_in_use() {
    static HEAP: Heap<Mock> = Heap::new();
    let cache = disabled();
    let mut blocks = fill_regions(&HEAP, &cache, 6);
    let class = blocks[0].1;
    blocks.push(Stamped::new(&HEAP, &cache, class));
    assert_eq!([collapsed(&HEAP), HEAP.collapse_each().count()], [6, 0]);
    free_and_release(&HEAP, blocks.drain(..class.per_slab() as usize));
    assert_eq!([HUGE.with_borrow(BTreeSet::len), HEAP.collapse_each().count()], [5, 0]);
    assert_eq!(RELEASED.take().len(), 2, "the slab, and the padding of the header");
    blocks.extend((0..class.per_slab()).map(|_| Stamped::new(&HEAP, &cache, class)));
    assert_eq!(collapsed(&HEAP), 1);
    free_and_release(&HEAP, blocks);
    assert!(HUGE.with_borrow(BTreeSet::is_empty));
}

#[test]
fn padding_is_at_most_a_64th_of_the_huge_pages() {
    static HEAP: Heap<Mock> = Heap::new();
    let _blocks = fill_regions(&HEAP, &disabled(), 8);
    MISSING.set(HUGE_PAGE_BYTES / 32);
    assert!(HEAP.collapse_each().eq([Collapse::TooSparse; 8]));
    MISSING.set(0);
    assert!(HEAP.collapse_each().take(3).eq([Collapse::Done; 3]));
    MISSING.set(HUGE_PAGE_BYTES / 32);
    assert_eq!([collapsed(&HEAP), collapsed(&HEAP)], [3, 0]);
}

#[test]
fn a_slab_that_is_released_during_a_collapse_does_not_stay_resident() {
    static HEAP: Heap<Mock> = Heap::new();
    let mut blocks = fill_regions(&HEAP, &disabled(), 1);
    let last_slab = blocks.split_off(blocks.len() - blocks[0].1.per_slab() as usize);
    let start = last_slab[0].0;
    MEANWHILE.set(Some(Box::new(|| free_and_release(&HEAP, last_slab))));
    assert_eq!(collapsed(&HEAP), 1);
    assert_eq!(RELEASED.take().into_iter().filter(|released| *released == start).count(), 2);
    assert!(HUGE.with_borrow(BTreeSet::is_empty));
    free_and_release(&HEAP, blocks);
}

#[test]
fn without_memory_there_is_no_block() {
    struct Exhausted;
    // SAFETY: it gives no memory.
    unsafe impl System for Exhausted {
        fn map(_: usize) -> Option<NonNull<u8>> {
            None
        }

        unsafe fn release(_: *mut u8, _: usize) {}

        fn missing(_: usize) -> usize {
            0
        }

        fn collapse(_: usize) -> bool {
            false
        }

        fn split(_: usize) {}
    }
    static HEAP: Heap<Exhausted> = Heap::new();
    assert!(HEAP.allocate(&enabled(), Account::Data, Class::of_size(8).unwrap()).is_null());
    assert_eq!(HEAP.usage(), Usage::default());
}
