//! An arena: decides which slab serves the next block, which are to be evacuated, and which go back to the system.
//!
//! ```text
//! clean ──► partial ◄──► full          blocks come from the fullest partial slab
//!   ▲        ▲ │  ▲
//!   │        │ ▼  └────► marked        gives no blocks
//!   └─────── dirty ◄───────┘           empty, but still resident
//! ```
//!
//! Each class has up to a slab of free blocks that no other class can use. With values of many sizes these add up to tens of megabytes
//! for each arena, but they cost nothing while they are untouched. So under *pressure* a class gets only clean slabs. And if its *gaps*,
//! the free blocks that have been in use, add up to a part of a slab, its sparsest slab is evacuated into them and into a clean one.
//!
//! Every step is O(1).

use crate::account::{Account, SLAB_ACCOUNTS};
use crate::class::{CLASSES, Class, SLAB_BYTES, TIERS};
use crate::free_list::{Block, FreeList};
use crate::segment::{Segment, Slab, SlabList, System};

/// Partial slabs are sorted into this many levels of fill.
const LEVELS: usize = 8;
/// Under pressure, a class's gaps are worth closing from this part of a slab on.
const GAPS_PART: u32 = 4;

/// Bytes of slabs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Usage {
    /// Slabs with blocks in use.
    pub active: usize,
    /// Those that would be empty if the blocks of each arena and class were moved together. Under pressure it is at least `gaps`.
    pub reclaimable: usize,
    /// Empty slabs that are still resident.
    pub dirty: usize,
    /// Free blocks of the data that have been in use, in the classes where they are worth closing under pressure.
    pub gaps: usize,
}

pub(crate) struct Arena {
    bins: [[Bin; CLASSES]; SLAB_ACCOUNTS],
    pools: [Pool; TIERS],
    marked: SlabList,
    /// Blocks that other threads have freed, and that are not back in their slabs yet.
    pub returned: FreeList,
    pub usage: Usage,
}

// SAFETY: a slab's record is used only by the thread that has the slab's arena, or that has taken the empty slab out of it.
unsafe impl Send for Arena {}

/// The slabs of one account and class.
struct Bin {
    partial: [SlabList; LEVELS],
    /// The free blocks of all its slabs, as a number of whole slabs and a rest.
    free_slabs: u32,
    free_blocks: u32,
    marked: u32,
    /// The sum of [`Slab::gaps`] in the data's account, and otherwise 0. Buffers cannot move, and long strings leave little resident.
    gaps: u32,
}

/// The empty slabs of one tier.
struct Pool {
    dirty: SlabList,
    dirty_len: usize,
    /// How many dirty slabs have not been needed since the last [`Arena::age`], and (`due`) since the one before.
    idle: usize,
    due: usize,
    clean: SlabList,
    /// The newest segment, and the index of its last opened slab.
    segment: Option<&'static Segment>,
    opened: usize,
}

/// The index of a slab's list in [`Bin::partial`]; [`LEVELS`] if it is full.
#[inline]
fn level(slab: &Slab) -> usize {
    let class = slab.class();
    let bytes = slab.used() as usize * class.bytes();
    if slab.used() == class.per_slab() { LEVELS } else { (bytes * LEVELS) >> class.slab_bytes().trailing_zeros() }
}

impl Arena {
    pub(crate) const fn new() -> Self {
        Arena {
            bins: [const { [const { Bin::new() }; _] }; _],
            pools: [const { Pool::new() }; _],
            marked: SlabList::new(),
            returned: FreeList::new(),
            usage: Usage { active: 0, reclaimable: 0, dirty: 0, gaps: 0 },
        }
    }

    /// Moves up to `want` blocks to `out`, and returns their number. `None`: the class has no partial slab.
    pub(crate) fn take(&mut self, account: Account, class: Class, want: u32, out: &FreeList) -> Option<u32> {
        let bin = &mut self.bins[account as usize][class.index()];
        let slab = bin.partial.iter().rev().find_map(SlabList::first)?;
        let gaps = slab.gaps();
        let (before, taken) = (level(slab), slab.take(want, out));
        bin.count_gaps(slab, gaps, slab.gaps(), &mut self.usage);
        bin.relist(slab, before);
        if bin.free_blocks < taken {
            (bin.free_slabs, bin.free_blocks) = (bin.free_slabs - 1, bin.free_blocks + class.per_slab());
            self.usage.reclaimable -= class.slab_bytes();
        }
        bin.free_blocks -= taken;
        Some(taken)
    }

    /// Adds an empty slab to a class, for the next [`Arena::take`]. `number` is this arena's. `None`: there is no memory.
    pub(crate) fn grow<S: System>(
        &mut self,
        number: usize,
        account: Account,
        class: Class,
        is_under_pressure: bool,
    ) -> Option<()> {
        let dirty = self.pop_dirty(class.tier());
        if is_under_pressure && let Some(slab) = dirty {
            slab.release::<S>();
        }
        let slab = dirty.or_else(|| self.pools[class.tier()].pop_clean::<S>(number, class.tier()))?;
        slab.reset(account, class);
        let bin = &mut self.bins[account as usize][class.index()];
        bin.partial[0].push(slab);
        bin.free_slabs += 1;
        self.usage.reclaimable += class.slab_bytes();
        self.usage.active += class.slab_bytes();
        Some(())
    }

    /// Takes one of this arena's blocks back.
    #[inline]
    pub(crate) fn give(&mut self, block: Block) {
        let segment = Segment::of(&block);
        let (slab, is_marked) = (segment.slab_of(&block), segment.is_marked(block.address()));
        let (class, before) = (slab.class(), level(slab));
        slab.give(block);
        let bin = &mut self.bins[slab.account() as usize][class.index()];
        bin.count_gaps(slab, slab.gaps() - 1, slab.gaps(), &mut self.usage);
        bin.free_blocks += 1;
        if bin.free_blocks == class.per_slab() {
            (bin.free_slabs, bin.free_blocks) = (bin.free_slabs + 1, 0);
            self.usage.reclaimable += class.slab_bytes();
        }
        if !is_marked {
            bin.relist(slab, before);
        }
        if slab.used() == 0 {
            if is_marked {
                self.unmark(slab);
            }
            self.retire(slab);
        }
    }

    /// Takes an empty slab from its class.
    fn retire(&mut self, slab: &'static Slab) {
        let class = slab.class();
        let (bin, pool) = (&mut self.bins[slab.account() as usize][class.index()], &mut self.pools[class.tier()]);
        bin.partial[0].remove(slab);
        bin.count_gaps(slab, slab.gaps(), 0, &mut self.usage);
        bin.free_slabs -= 1;
        pool.dirty.push(slab);
        pool.dirty_len += 1;
        self.usage.reclaimable -= class.slab_bytes();
        self.usage.active -= class.slab_bytes();
        self.usage.dirty += class.slab_bytes();
    }

    /// Marks up to `most` of the sparsest slabs: in each class as many as the others have room for, and under pressure at least
    /// one if it has many gaps. Returns their bytes.
    pub(crate) fn mark(&mut self, mut most: usize, is_under_pressure: bool) -> usize {
        let mut bytes = 0;
        for bin in self.bins.as_flattened_mut() {
            let sparsest = bin.partial.iter().find_map(SlabList::first);
            let needs_one = is_under_pressure && sparsest.is_some_and(|slab| bin.has_many_gaps(slab.class()));
            while most > 0
                && bin.marked < bin.free_slabs.max(needs_one.into())
                && let Some(slab) = bin.partial.iter_mut().find_map(SlabList::pop)
            {
                slab.set_marked(true);
                self.marked.push(slab);
                (bin.marked, most, bytes) = (bin.marked + 1, most - 1, bytes + slab.class().slab_bytes());
            }
        }
        bytes
    }

    /// Lets up to `most` marked slabs give blocks again. Returns their bytes.
    pub(crate) fn unmark_some(&mut self, most: usize) -> usize {
        let unmarked = std::iter::from_fn(|| self.marked.first().inspect(|slab| self.unmark(slab)));
        unmarked.take(most).map(|slab| slab.class().slab_bytes()).sum()
    }

    fn unmark(&mut self, slab: &'static Slab) {
        slab.set_marked(false);
        self.marked.remove(slab);
        let bin = &mut self.bins[slab.account() as usize][slab.class().index()];
        bin.marked -= 1;
        bin.partial[level(slab)].push(slab);
    }

    /// Makes the dirty slabs due that have not been needed since the last call.
    pub(crate) fn age(&mut self) {
        self.pools.iter_mut().for_each(|pool| (pool.due, pool.idle) = (pool.idle, pool.dirty_len));
    }

    /// Takes out a slab that is due for release. [`Arena::push_clean`] brings it back.
    pub(crate) fn pop_due(&mut self) -> Option<&'static Slab> {
        let (tier, pool) = self.pools.iter_mut().enumerate().find(|(_, pool)| pool.due > 0)?;
        (pool.due, pool.idle) = (pool.due - 1, pool.idle - 1);
        self.pop_dirty(tier)
    }

    pub(crate) fn push_clean(&mut self, slab: &'static Slab) {
        self.pools[slab.class().tier()].clean.push(slab);
    }

    /// Its segments so far. The iterator needs no lock.
    pub(crate) fn segments(&self) -> impl Iterator<Item = &'static Segment> + use<> {
        let newest = self.pools.each_ref().map(|pool| pool.segment);
        newest.into_iter().flat_map(|newest| std::iter::successors(newest, |segment| segment.older))
    }

    fn pop_dirty(&mut self, tier: usize) -> Option<&'static Slab> {
        let pool = &mut self.pools[tier];
        let slab = pool.dirty.pop()?;
        pool.dirty_len -= 1;
        (pool.idle, pool.due) = (pool.idle.min(pool.dirty_len), pool.due.min(pool.dirty_len));
        self.usage.dirty -= SLAB_BYTES[tier];
        Some(slab)
    }
}

impl Bin {
    const fn new() -> Self {
        Bin { partial: [const { SlabList::new() }; _], free_slabs: 0, free_blocks: 0, marked: 0, gaps: 0 }
    }

    #[inline]
    fn has_many_gaps(&self, class: Class) -> bool {
        self.gaps >= class.per_slab() / GAPS_PART
    }

    /// Counts the change of a slab's gaps, also in `usage`.
    #[inline]
    fn count_gaps(&mut self, slab: &Slab, before: u32, after: u32, usage: &mut Usage) {
        if slab.account() == Account::Data {
            let class = slab.class();
            let bytes = |bin: &Bin| if bin.has_many_gaps(class) { bin.gaps as usize * class.bytes() } else { 0 };
            usage.gaps -= bytes(self);
            self.gaps = self.gaps + after - before;
            usage.gaps += bytes(self);
        }
    }

    /// Moves a slab whose level was `before` to the list of its level.
    #[inline]
    fn relist(&mut self, slab: &'static Slab, before: usize) {
        let now = level(slab);
        if now != before {
            self.partial.get_mut(before).into_iter().for_each(|list| list.remove(slab));
            self.partial.get_mut(now).into_iter().for_each(|list| list.push(slab));
        }
    }
}

impl Pool {
    const fn new() -> Self {
        Pool { dirty: SlabList::new(), dirty_len: 0, idle: 0, due: 0, clean: SlabList::new(), segment: None, opened: 0 }
    }

    fn pop_clean<S: System>(&mut self, arena: usize, tier: usize) -> Option<&'static Slab> {
        self.clean.pop().or_else(|| self.open()).or_else(|| {
            self.segment = Some(Segment::map::<S>(arena, tier, self.segment)?);
            self.opened = 0;
            self.open()
        })
    }

    fn open(&mut self) -> Option<&'static Slab> {
        self.segment?.open(self.opened + 1).inspect(|_| self.opened += 1)
    }
}
