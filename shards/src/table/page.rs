//! A page: a small open-addressing table of chunks that grows in small steps.
//!
//! An element's home chunk follows from its order alone (`order × chunks / 65536`), so that a page can have any number of chunks.
//! Successive chunks hold ascending orders, which lets a scan remember its position within a page as an order. An element whose
//! home is full goes to a later chunk, and each chunk that it passes counts it. Removal decrements these counts, so that there
//! are no tombstones.

use super::chunk::{Chunk, Matches, SLOTS};
use super::{FLAG, PAYLOAD, TableHash};
use crate::defrag::Mover;
use crate::random::Random;

/// Chunk counts a page grows through: 4 per doubling, each exactly a size class of the allocator.
const STEPS: [usize; 21] = [0, 1, 2, 3, 4, 5, 6, 7, 8, 10, 12, 14, 16, 20, 24, 28, 32, 40, 48, 56, 64];
/// Fill at which a page of more than one chunk grows: 12 of 14, above which displaced elements become common.
const FILL: usize = 12;
/// Most elements in a page; one more and it is split.
pub const PAGE_MAX: usize = STEPS[STEPS.len() - 1] * FILL;

/// Slots of a page of the largest size.
pub(crate) const SLOTS_MAX: usize = STEPS[STEPS.len() - 1] * SLOTS;

/// Chunks whose elements [`Page::update_some`] prefetches together.
const UPDATED_CHUNKS: usize = 8;

/// Where an element stands in its page.
#[derive(Clone, Copy, Debug)]
pub(crate) struct At {
    chunk: u32,
    slot: u32,
}

#[derive(Default)]
pub(crate) struct Page {
    chunks: Box<[Chunk]>,
    /// The chunks that have a word with the bit [`FLAG`].
    flagged: Matches,
    len: u32,
    step: u8,
}

const _: () = assert!(STEPS[STEPS.len() - 1] <= u64::BITS as usize, "a mask has a bit for each chunk");

fn capacity(step: usize) -> usize {
    if STEPS[step] <= 1 { STEPS[step] * SLOTS } else { STEPS[step] * FILL }
}

fn step_for(len: usize) -> usize {
    (0..STEPS.len()).find(|&step| capacity(step) >= len).unwrap_or(STEPS.len() - 1)
}

fn order_of(word: u64) -> u16 {
    (word >> 48) as u16
}

impl Page {
    pub(crate) fn with_capacity(len: usize) -> Self {
        let step = step_for(len);
        Page { chunks: vec![Chunk::EMPTY; STEPS[step]].into_boxed_slice(), flagged: Matches::NONE, len: 0, step: step as u8 }
    }

    pub(crate) fn len(&self) -> usize {
        self.len as usize
    }

    pub(crate) fn chunks(&self) -> u32 {
        self.chunks.len() as u32
    }

    pub(crate) fn slots(&self) -> usize {
        self.chunks.len() * SLOTS
    }

    pub(crate) fn is_full(&self) -> bool {
        self.len() >= PAGE_MAX
    }

    #[inline]
    fn home(&self, order: u16) -> usize {
        (usize::from(order) * self.chunks.len()) >> 16
    }

    #[inline]
    pub(crate) fn prefetch(&self, hash: TableHash) {
        if let Some(chunk) = self.chunks.get(self.home(hash.order)) {
            prefetch(std::ptr::from_ref(chunk).cast());
            prefetch(std::ptr::from_ref(chunk).cast::<u8>().wrapping_add(64));
        }
    }

    #[inline]
    pub(crate) fn find(&self, hash: TableHash, mut is: impl FnMut(u64) -> bool) -> Option<At> {
        let count = self.chunks.len();
        let mut index = self.home(hash.order);
        for _ in 0..count {
            let chunk = &self.chunks[index];
            for slot in chunk.matching(hash.tag) {
                let word = chunk.word(slot);
                if order_of(word) == hash.order && is(word & PAYLOAD) {
                    return Some(At { chunk: index as u32, slot: slot as u32 });
                }
            }
            if !chunk.overflowed() {
                return None;
            }
            index = if index + 1 == count { 0 } else { index + 1 };
        }
        None
    }

    #[inline]
    pub(crate) fn word(&self, at: At) -> u64 {
        self.chunks[at.chunk as usize].word(at.slot as usize)
    }

    /// Gives an element another payload, and returns the old one.
    pub(crate) fn replace(&mut self, at: At, payload: u64) -> u64 {
        let word = self.word_mut(at);
        let old = std::mem::replace(word, *word & !PAYLOAD | payload) & PAYLOAD;
        if (old ^ payload) & FLAG != 0 {
            self.note_flags(at.chunk as usize);
        }
        old
    }

    fn note_flags(&mut self, chunk: usize) {
        self.flagged.set(chunk, self.chunks[chunk].flagged().next().is_some());
    }

    /// The word, whose order bits must stay, and its flag if the table counts that.
    pub(crate) fn word_mut(&mut self, at: At) -> &mut u64 {
        self.chunks[at.chunk as usize].word_mut(at.slot as usize)
    }

    /// Adds an element that is not there yet. The page must not be full.
    pub(crate) fn insert(&mut self, hash: TableHash, payload: u64) {
        debug_assert!(payload & !PAYLOAD == 0 && !self.is_full());
        if self.len() >= capacity(usize::from(self.step)) {
            self.resize(usize::from(self.step) + 1);
        }
        self.put(hash.order, hash.tag, payload | u64::from(hash.order) << 48);
    }

    fn put(&mut self, order: u16, tag: u8, word: u64) {
        let mut index = self.home(order);
        loop {
            let chunk = &mut self.chunks[index];
            if let Some(slot) = chunk.first_empty() {
                chunk.put(slot, tag, word);
                self.len += 1;
                self.flagged.insert_if(index, word & FLAG != 0);
                return;
            }
            chunk.passed_by();
            index = if index + 1 == self.chunks.len() { 0 } else { index + 1 };
        }
    }

    pub(crate) fn remove(&mut self, at: At) -> u64 {
        let word = self.word(at);
        let mut index = self.home(order_of(word));
        while index != at.chunk as usize {
            self.chunks[index].passed_by_less();
            index = if index + 1 == self.chunks.len() { 0 } else { index + 1 };
        }
        self.chunks[at.chunk as usize].clear(at.slot as usize);
        self.len -= 1;
        if word & FLAG != 0 {
            self.note_flags(at.chunk as usize);
        }
        if self.len == 0 {
            *self = Page::default();
        } else if self.step > 2 && self.len() * 2 < capacity(usize::from(self.step)) {
            self.resize(step_for(self.len() * 5 / 4));
        }
        word & PAYLOAD
    }

    fn resize(&mut self, step: usize) {
        let old = std::mem::take(&mut self.chunks);
        self.chunks = vec![Chunk::EMPTY; STEPS[step]].into_boxed_slice();
        self.step = step as u8;
        self.len = 0;
        self.flagged = Matches::NONE;
        self.put_all(&old);
    }

    fn put_all(&mut self, chunks: &[Chunk]) {
        for chunk in chunks {
            for slot in chunk.occupied() {
                let word = chunk.word(slot);
                self.put(order_of(word), chunk.tag(slot), word);
            }
        }
    }

    /// Two pages with the elements of this one: those for which `upper(payload)` is false, and the others.
    pub(crate) fn split(&self, mut upper: impl FnMut(u64) -> bool) -> (Page, Page) {
        let mut sides = Vec::with_capacity(self.len());
        let mut uppers = 0;
        for chunk in &self.chunks {
            chunk.occupied().for_each(|slot| prefetch((chunk.word(slot) & PAYLOAD & !7) as *const u8));
        }
        for chunk in &self.chunks {
            for slot in chunk.occupied() {
                let is_upper = upper(chunk.word(slot) & PAYLOAD);
                uppers += usize::from(is_upper);
                sides.push((chunk.word(slot), chunk.tag(slot), is_upper));
            }
        }
        let mut low = Page::with_capacity(sides.len() - uppers);
        let mut high = Page::with_capacity(uppers);
        for (word, tag, is_upper) in sides {
            let side = if is_upper { &mut high } else { &mut low };
            side.put(order_of(word), tag, word);
        }
        (low, high)
    }

    /// One page with the elements of two.
    pub(crate) fn merged(&self, other: &Page) -> Page {
        let mut merged = Page::with_capacity(self.len() + other.len());
        [self, other].into_iter().for_each(|page| merged.put_all(&page.chunks));
        merged
    }

    pub(crate) fn defragment(&mut self, mover: &mut Mover) {
        mover.slice(&mut self.chunks);
    }

    /// Hands the selected words of a few chunks to `update`, from the home chunk of order `from` on. If that returns false, the
    /// present chunk is the last. Returns the order to go on from, or `None` at the page's end.
    #[inline]
    pub(crate) fn update_some<C>(
        &mut self,
        from: u16,
        context: &mut C,
        mut selects: impl FnMut(&mut C, u64) -> bool,
        mut update: impl FnMut(&mut C, &mut u64) -> bool,
    ) -> Option<u16> {
        let (mut next, count, mut selected) = (self.home(from), self.chunks.len(), [Matches::NONE; UPDATED_CHUNKS]);
        for (chunk, slots) in self.chunks[next..].iter().zip(&mut selected) {
            for slot in chunk.occupied().filter(|&slot| selects(context, chunk.word(slot) & PAYLOAD)) {
                super::prefetch_target(chunk.word(slot) & PAYLOAD);
                slots.insert(slot);
            }
        }
        for (chunk, slots) in self.chunks[next..].iter_mut().zip(selected) {
            next += 1;
            if slots.filter(|&slot| !update(context, chunk.word_mut(slot))).count() > 0 {
                break;
            }
        }
        (next < count).then(|| (next << 16).div_ceil(count) as u16)
    }

    /// Removes about `budget` elements; true when none is left. Each leaves the page before `take` receives it.
    pub(crate) fn drain_some(&mut self, budget: usize, take: &mut dyn FnMut(u64)) -> bool {
        let stay = self.len().saturating_sub(budget);
        for chunk in &mut self.chunks {
            if self.len as usize <= stay {
                break;
            }
            chunk.occupied().for_each(|slot| prefetch((chunk.word(slot) & PAYLOAD & !7) as *const u8));
            for slot in chunk.occupied() {
                let word = chunk.word(slot);
                chunk.clear(slot);
                self.len -= 1;
                take(word & PAYLOAD);
            }
        }
        self.len == 0
    }

    /// Every payload, in the order of the slots.
    pub(crate) fn iter(&self) -> Payloads<'_> {
        Payloads { chunk: &Chunk::EMPTY, slots: Chunk::EMPTY.occupied(), rest: &self.chunks }
    }

    /// The flagged payloads, in the order of the slots.
    pub(crate) fn flagged(&self) -> impl Iterator<Item = u64> {
        self.flagged_from(0).map(|(_, payload)| payload)
    }

    /// The flagged payloads from the slot with the order `from` on, each behind the order of its slot.
    pub(crate) fn flagged_from(&self, from: u16) -> impl Iterator<Item = (u16, u64)> {
        let first = (usize::from(from) * self.slots()) >> 16;
        self.flagged.starting_at(first / SLOTS).flat_map(move |index| {
            #[cfg(test)]
            tests::CHUNKS_READ.with(|count| count.update(|count| count + 1));
            let chunk = &self.chunks[index];
            let slots = chunk.flagged().starting_at(first.saturating_sub(index * SLOTS));
            slots.map(move |slot| (self.last_order_of(index * SLOTS + slot), chunk.word(slot) & PAYLOAD))
        })
    }

    /// The order of the slot of a random flagged element.
    pub(crate) fn random_flagged(&self, random: &mut Random) -> Option<u16> {
        let index = self.flagged.draw(random)?;
        Some(self.last_order_of(index * SLOTS + self.chunks[index].flagged().draw(random)?))
    }

    /// The slots divide the orders among them evenly, so that a position in the page keeps its meaning when the page is resized.
    fn last_order_of(&self, slot: usize) -> u16 {
        (((slot + 1) << 16).div_ceil(self.slots()) - 1) as u16
    }

    /// The payload in the `index`-th slot (of [`Page::slots`]), if there is one.
    pub(crate) fn slot(&self, index: usize) -> Option<u64> {
        let chunk = self.chunks.get(index / SLOTS)?;
        (chunk.tag(index % SLOTS) != 0).then(|| chunk.word(index % SLOTS) & PAYLOAD)
    }

    /// Visits the elements with order ≥ `from`, home chunk by home chunk, until at least `want` were visited.
    /// Returns the order to go on from, or `None` at the page's end.
    pub(crate) fn scan(&self, from: u16, want: usize, visit: &mut impl FnMut(u64)) -> Option<u16> {
        let count = self.chunks.len();
        let (mut visited, mut until) = (0, None);
        for home in self.home(from)..count {
            let mut index = home;
            for _ in 0..count {
                let chunk = &self.chunks[index];
                for slot in chunk.occupied() {
                    let word = chunk.word(slot);
                    let order = order_of(word);
                    if self.home(order) == home && order >= from && until.is_none_or(|until| order < until) {
                        visit(word & PAYLOAD);
                        visited += 1;
                    }
                }
                if !chunk.overflowed() {
                    break;
                }
                index = if index + 1 == count { 0 } else { index + 1 };
            }
            if until.is_some() {
                return until;
            }
            if visited >= want && home + 1 < count {
                // The next order that a cursor can hold lies at the beginning of the next home chunk's range.
                let step = 1 << (u16::BITS - super::Cursor::ORDER_BITS);
                until = Some(((home + 1) << 16).div_ceil(count).next_multiple_of(step) as u16);
            }
        }
        None
    }

    /// Panics unless every element is found from its home chunk, and the counts agree. For tests.
    pub(crate) fn check_invariants(&self) {
        let mut seen = 0;
        for chunk in &self.chunks {
            for slot in chunk.occupied() {
                let word = chunk.word(slot);
                let hash = TableHash { position: 0, order: order_of(word), tag: chunk.tag(slot) };
                assert!(self.find(hash, |payload| payload == word & PAYLOAD).is_some(), "an element is out of reach");
                seen += 1;
            }
        }
        assert_eq!(seen, self.len());
        assert_eq!(self.chunks.len(), STEPS[usize::from(self.step)]);
    }
}

/// The payloads of a page.
pub(crate) struct Payloads<'a> {
    chunk: &'a Chunk,
    /// The slots of `chunk` that are still to come.
    slots: Matches,
    rest: &'a [Chunk],
}

impl Iterator for Payloads<'_> {
    type Item = u64;

    #[inline]
    fn next(&mut self) -> Option<u64> {
        loop {
            if let Some(slot) = self.slots.next() {
                return Some(self.chunk.word(slot) & PAYLOAD);
            }
            (self.chunk, self.rest) = self.rest.split_first()?;
            self.slots = self.chunk.occupied();
        }
    }
}

#[inline]
pub fn prefetch(address: *const u8) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch is a hint; it never faults, whatever the address.
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(address.cast());
    }
    // Stable Rust has no intrinsic for this instruction, and Miri runs no assembly.
    #[cfg(all(target_arch = "aarch64", not(miri)))]
    // SAFETY: a prefetch is a hint; it never faults, whatever the address, and changes no register, flag or memory.
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{}]", in(reg) address, options(nostack, readonly, preserves_flags));
    }
    #[cfg(not(any(target_arch = "x86_64", all(target_arch = "aarch64", not(miri)))))]
    let _hint_only = address;
}

/// Like [`prefetch`], for memory that is about to be written while another core may have it in its cache.
#[inline]
pub fn prefetch_to_write(address: *const u8) {
    // Stable Rust has this instruction only for processors that announce it. The others of x86-64 ignore it.
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    // SAFETY: a prefetch is a hint; it never faults, whatever the address, and changes no register, flag or memory.
    unsafe {
        std::arch::asm!("prefetchw [{}]", in(reg) address, options(nostack, readonly, preserves_flags));
    }
    #[cfg(not(all(target_arch = "x86_64", not(miri))))]
    prefetch(address);
}

#[cfg(test)]
pub(super) mod tests {
    thread_local! {
        /// The chunks that this thread has searched for flagged elements.
        pub static CHUNKS_READ: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
    }
}
