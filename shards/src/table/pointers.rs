//! A table that owns the allocations that its words point to.
//!
//! It makes pointers in words safe: adding an element consumes the allocation's owner ([`Pointer`]), removing it returns an
//! owner, and in between the allocation is reached only through handles that borrow the table.
//!
//! All closures may panic. An owner that a closure has received is freed by it; all other elements stay in the table.

use super::{Cursor, PAYLOAD, Table, TableHash, prefetch_target};
use crate::defrag::{Mover, Progress};
use crate::random::Random;
use std::marker::PhantomData;

/// The owner of one allocation, which a table stores as one word.
///
/// # Safety
///
/// [`Pointer::into_payload`] gives a word other than 0 of at most 48 bits. The allocation is neither moved nor freed until
/// [`Pointer::from_payload`] has returned an owner for that word.
pub unsafe trait Pointer: Sized + 'static {
    /// A handle for reading the allocation.
    type Ref<'a>: Copy;

    fn into_payload(self) -> u64;

    /// # Safety
    ///
    /// `payload` must come from [`Pointer::into_payload`]. This function must be called once for each such call, and no handle may
    /// be used afterwards.
    unsafe fn from_payload(payload: u64) -> Self;

    /// # Safety
    ///
    /// `payload` must come from [`Pointer::into_payload`], and [`Pointer::from_payload`] must not be called for it during `'a`.
    unsafe fn borrow<'a>(payload: u64) -> Self::Ref<'a>;

    /// False for a word that holds its element itself.
    #[inline]
    fn is_address(_payload: u64) -> bool {
        true
    }
}

/// A [`Table`] of owners.
pub struct PointerTable<P: Pointer> {
    /// Each payload comes from the [`Pointer::into_payload`] of an element that is in the table.
    words: Table,
    owns: PhantomData<P>,
}

impl<P: Pointer> Default for PointerTable<P> {
    fn default() -> Self {
        PointerTable { words: Table::new(), owns: PhantomData }
    }
}

impl<P: Pointer> PointerTable<P> {
    /// See [`Table::with_capacity`].
    pub fn with_capacity(len: usize) -> Self {
        PointerTable { words: Table::with_capacity(len), owns: PhantomData }
    }

    /// A table that ignores the top `bits` bits of positions, and so can be joined with others. It counts flagged elements.
    pub fn part(bits: u8) -> Self {
        PointerTable { words: Table::counting(bits), owns: PhantomData }
    }

    /// One table of several [parts](PointerTable::part). The ignored bits of an element's position must be its part's index.
    pub fn join(parts: Vec<Self>) -> Self {
        let parts = parts.into_iter().map(|mut part| std::mem::take(&mut part.words));
        PointerTable { words: Table::join(parts.collect()), owns: PhantomData }
    }

    /// Undoes [`PointerTable::join`]. Empty parts may follow.
    pub fn into_parts(mut self) -> Vec<Self> {
        std::mem::take(&mut self.words).into_parts().map(|words| PointerTable { words, owns: PhantomData }).collect()
    }

    /// The plain table, for what reads no element.
    #[inline]
    pub fn words(&self) -> &Table {
        &self.words
    }

    pub fn len(&self) -> usize {
        self.words.len()
    }

    pub fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    /// Heap bytes of the table itself, without the elements.
    pub fn bytes(&self) -> usize {
        self.words.bytes()
    }

    /// The element for which `is` holds among those with this `hash`.
    #[inline]
    pub fn get<'a>(&'a self, hash: TableHash, mut is: impl FnMut(P::Ref<'a>) -> bool) -> Option<P::Ref<'a>> {
        // SAFETY: the word is this table's, which is borrowed for 'a.
        let payload = self.words.get(hash, |payload| is(unsafe { P::borrow(payload) }))?;
        // SAFETY: as above.
        Some(unsafe { P::borrow(payload) })
    }

    /// Adds an element that is not there yet; see [`Table::insert`]. If `position_of` panics, `new` is leaked.
    pub fn insert(&mut self, hash: TableHash, new: P, position_of: impl Fn(P::Ref<'_>) -> u64 + Copy) {
        // SAFETY: `insert` asks about words of this table, and the handle ends with the call.
        self.words.insert(hash, new.into_payload(), |payload| position_of(unsafe { P::borrow(payload) }));
    }

    /// Replaces the element for which `is` holds by `new`, and returns the old one. If there is none `new` is returned as the
    /// error.
    pub fn replace(&mut self, hash: TableHash, mut is: impl FnMut(P::Ref<'_>) -> bool, new: P) -> Result<P, P> {
        let new = new.into_payload();
        // SAFETY: `replace` asks about words of this table, and the handle ends with the call.
        match self.words.replace(hash, |payload| is(unsafe { P::borrow(payload) }), new) {
            // SAFETY: the word has just left the table, and no handle can have outlived the exclusive borrow.
            Some(old) => Ok(unsafe { P::from_payload(old) }),
            // SAFETY: the word was made above and did not enter the table.
            None => Err(unsafe { P::from_payload(new) }),
        }
    }

    /// Removes and returns the element for which `is` holds.
    pub fn remove(&mut self, hash: TableHash, is: impl Fn(P::Ref<'_>) -> bool + Copy) -> Option<P> {
        // SAFETY: `remove` asks about words of this table, and the handle ends with the call.
        let payload = self.words.remove(hash, |payload| is(unsafe { P::borrow(payload) }))?;
        // SAFETY: the word has just left the table, and no handle can have outlived the exclusive borrow.
        Some(unsafe { P::from_payload(payload) })
    }

    /// Removes a random element; each is equally likely. `hash_of` must return its hash.
    pub fn remove_random(&mut self, random: &mut Random, hash_of: impl FnOnce(P::Ref<'_>) -> TableHash) -> Option<P> {
        let drawn = self.words.random(random)?;
        // SAFETY: the word is this table's, and the handle ends with the call.
        let payload = self.words.remove(hash_of(unsafe { P::borrow(drawn) }), |payload| payload == drawn)?;
        // SAFETY: the word has just left the table, and no handle can have outlived the exclusive borrow.
        Some(unsafe { P::from_payload(payload) })
    }

    /// Lends the owner of the element for which `is` holds to `update`, which may replace it by one with the same hash and flag.
    pub fn update<R>(&mut self, hash: TableHash, is: impl Fn(P::Ref<'_>) -> bool, update: impl FnOnce(&mut P) -> R) -> Option<R> {
        // SAFETY: `word_mut` asks about words of this table, and the handle ends with the call.
        let word = self.words.word_mut(hash, |payload| is(unsafe { P::borrow(payload) }))?;
        // SAFETY: the word is this table's, which is borrowed exclusively.
        Some(unsafe { with_owner(word, update) })
    }

    /// As [`PointerTable::update`], for those of about a hundred elements from `cursor` on whose words are selected. If `update`
    /// returns false, at most 13 more follow. Unlike a scan, a run of calls may miss elements of a page that changes in between.
    #[inline]
    pub fn update_some<C>(
        &mut self,
        cursor: Cursor,
        context: &mut C,
        selects: impl FnMut(&mut C, u64) -> bool,
        mut update: impl FnMut(&mut C, &mut P) -> bool,
    ) -> Option<Cursor> {
        let (page, depth) = self.words.page_mut(cursor.position);
        // SAFETY: the word is this table's, which is borrowed exclusively.
        let update = |context: &mut C, word: &mut u64| unsafe { with_owner(word, |owner| update(context, owner)) };
        match page.update_some(cursor.order_at(depth), context, selects, update) {
            Some(order) => Some(Cursor { order, depth, ..cursor }),
            None => self.words.position_after(cursor.position, depth).map(Cursor::at),
        }
    }

    /// Moves the table's own blocks for the page that begins at `cursor`, if one does.
    pub fn defragment_page(&mut self, cursor: Cursor, mover: &mut Mover) {
        mover.spend(1);
        if cursor.order == 0 {
            self.words.defragment(cursor.position, mover);
        }
    }

    /// A step of moving the table and its elements. `relocate` gets those that are to move.
    pub fn defragment(
        &mut self,
        from: Progress,
        mover: &mut Mover,
        mut relocate: impl FnMut(&mut P, &mut Mover),
    ) -> Option<Progress> {
        let cursor = Cursor::of_progress(from);
        self.defragment_page(cursor, mover);
        let selects = |mover: &mut Mover, payload| P::is_address(payload) && mover.examine(payload as usize);
        let next = self.update_some(cursor, mover, selects, |mover, element| {
            relocate(element, mover);
            !mover.is_spent()
        });
        next.map(|next| from.at(next.to_index()))
    }

    /// A random element; each is equally likely.
    pub fn random(&self, random: &mut Random) -> Option<P::Ref<'_>> {
        // SAFETY: the word is this table's, which is borrowed as long as the handle.
        self.words.random(random).map(|payload| unsafe { P::borrow(payload) })
    }

    /// Visits every element. Its memory has been prefetched.
    #[inline]
    pub fn for_each<'a>(&'a self, visit: &mut impl FnMut(P::Ref<'a>)) {
        // SAFETY: the word is this table's, which is borrowed for 'a.
        let mut delay = Delay::new(|payload| visit(unsafe { P::borrow(payload) }));
        self.words.for_each(&mut |payload| delay.push::<P>(payload));
        delay.finish();
    }

    /// Every element, in the same order, without prefetching.
    pub fn iter(&self) -> impl Iterator<Item = P::Ref<'_>> + '_ {
        // SAFETY: the word is this table's, which is borrowed as long as the handle.
        self.words.iter().map(|payload| unsafe { P::borrow(payload) })
    }

    /// Visits at least `want` elements from `cursor` on; see [`Table::scan`].
    pub fn scan<'a>(&'a self, cursor: Cursor, want: usize, visit: &mut impl FnMut(P::Ref<'a>)) -> Option<Cursor> {
        self.scan_below(cursor, want, u64::MAX, visit)
    }

    /// As [`PointerTable::scan`], ending after the page that contains position `last`.
    pub fn scan_below<'a>(
        &'a self,
        cursor: Cursor,
        want: usize,
        last: u64,
        visit: &mut impl FnMut(P::Ref<'a>),
    ) -> Option<Cursor> {
        // SAFETY: the word is this table's, which is borrowed for 'a.
        let mut delay = Delay::new(|payload| visit(unsafe { P::borrow(payload) }));
        let next = self.words.scan_below(cursor, want, last, &mut |payload| delay.push::<P>(payload));
        delay.finish();
        next
    }

    /// Counts elements by the first bits of their positions; see [`Table::count_by_prefix`].
    pub fn count_by_prefix(
        &self,
        bits: u32,
        range: (u64, u64),
        prefix_of: impl Fn(P::Ref<'_>) -> u64,
        add: &mut dyn FnMut(u64, usize),
    ) {
        // SAFETY: the word is this table's, and the handle ends with the call.
        self.words.count_by_prefix(bits, range, &|payload| prefix_of(unsafe { P::borrow(payload) }), add);
    }

    /// See [`Table::visit_flagged`].
    pub fn visit_flagged<'a>(&'a self, cursor: Cursor, count: usize, visit: &mut dyn FnMut(P::Ref<'a>)) -> Cursor {
        // SAFETY: the word is this table's, which is borrowed for 'a.
        let mut delay = Delay::new(|payload| visit(unsafe { P::borrow(payload) }));
        let next = self.words.visit_flagged(cursor, count, &mut |payload| delay.push::<P>(payload));
        delay.finish();
        next
    }

    /// Removes all elements of some pages; see [`Table::drain_some`].
    pub fn drain_some(&mut self, budget: usize, take: &mut dyn FnMut(P)) -> bool {
        // SAFETY: the word has just left the table, and no handle can have outlived the exclusive borrow.
        self.words.drain_some(budget, &mut |payload| take(unsafe { P::from_payload(payload) }))
    }

    /// Panics unless every element is found by its hash, and counts agree. For tests.
    pub fn check_invariants(&self, position_of: &dyn Fn(P::Ref<'_>) -> u64) {
        // SAFETY: the word is this table's, and the handle ends with the call.
        self.words.check_invariants(&|payload| position_of(unsafe { P::borrow(payload) }));
    }
}

/// Lends the owner of a word's element to `update`, and stores the owner that it leaves, also if it panics.
///
/// # Safety
/// The word must be in a table of `P` from which nothing is borrowed.
#[inline]
unsafe fn with_owner<P: Pointer, R>(word: &mut u64, update: impl FnOnce(&mut P) -> R) -> R {
    struct Lent<'a, P: Pointer>(&'a mut u64, Option<P>);

    impl<P: Pointer> Drop for Lent<'_, P> {
        fn drop(&mut self) {
            self.1.take().into_iter().for_each(|owner| *self.0 = *self.0 & !PAYLOAD | owner.into_payload());
        }
    }
    // SAFETY: nobody reads the word until `Lent` has overwritten it.
    let owner = unsafe { P::from_payload(*word & PAYLOAD) };
    update(Lent(word, None).1.insert(owner))
}

/// How many elements are prefetched ahead of the one that is visited.
const AHEAD: usize = 16;

/// Visits payloads in their order, each some time after prefetching its memory. Elements are spread over the heap, and a walk
/// would otherwise wait for one cache miss after the other.
struct Delay<F> {
    visit: F,
    ring: [u64; AHEAD],
    pushed: usize,
}

impl<F: FnMut(u64)> Delay<F> {
    fn new(visit: F) -> Self {
        Delay { visit, ring: [0; AHEAD], pushed: 0 }
    }

    #[inline(always)]
    fn push<P: Pointer>(&mut self, payload: u64) {
        if P::is_address(payload) {
            prefetch_target(payload);
        }
        let oldest = std::mem::replace(&mut self.ring[self.pushed % AHEAD], payload);
        self.pushed += 1;
        if self.pushed > AHEAD {
            (self.visit)(oldest);
        }
    }

    fn finish(mut self) {
        (self.pushed.saturating_sub(AHEAD)..self.pushed).for_each(|number| (self.visit)(self.ring[number % AHEAD]));
    }
}

impl<P: Pointer> Drop for PointerTable<P> {
    fn drop(&mut self) {
        while !self.drain_some(usize::MAX, &mut drop) {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::miri;
    use std::cell::Cell;
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::rc::Rc;

    /// Counts how often a number was dropped.
    struct Counted(u64, Rc<[Cell<u32>]>);

    impl Drop for Counted {
        fn drop(&mut self) {
            let count = &self.1[self.0 as usize];
            count.set(count.get() + 1);
        }
    }

    // SAFETY: a box is an allocation of its own, its address is not 0 and has at most 47 bits.
    unsafe impl Pointer for Box<Counted> {
        type Ref<'a> = &'a Counted;

        fn into_payload(self) -> u64 {
            Box::into_raw(self) as u64
        }

        unsafe fn from_payload(payload: u64) -> Self {
            // SAFETY: the caller's promise.
            unsafe { Box::from_raw(payload as *mut Counted) }
        }

        unsafe fn borrow<'a>(payload: u64) -> &'a Counted {
            // SAFETY: the caller's promise.
            unsafe { &*(payload as *const Counted) }
        }
    }

    fn hash_of(number: u64) -> TableHash {
        TableHash::of_hash(Random::new(number).next())
    }

    /// All in one slot of 14 bits: pages become tables of their own.
    fn crowded(number: u64) -> TableHash {
        TableHash::of_key(5 << 50, 14, Random::new(number).next())
    }

    fn filled(count: u64, hash_of: fn(u64) -> TableHash) -> (PointerTable<Box<Counted>>, Rc<[Cell<u32>]>) {
        let drops: Rc<[Cell<u32>]> = (0..count).map(|_| Cell::new(0)).collect();
        let mut table = PointerTable::default();
        for number in 0..count {
            table.insert(hash_of(number), Box::new(Counted(number, drops.clone())), |other| hash_of(other.0).position);
        }
        (table, drops)
    }

    /// Regression: when the closure panicked, all elements of its page stayed in the table, and those that it had received were
    /// freed twice.
    #[test]
    fn a_panic_in_a_drain_loses_nothing_and_frees_nothing_twice() {
        let count = miri::size(20_000, 800);
        for hash_of in [hash_of as fn(u64) -> TableHash, crowded] {
            let (mut table, drops) = filled(count, hash_of);
            for panics in 1..=3 {
                let mut seen = 0;
                let drained = catch_unwind(AssertUnwindSafe(|| {
                    table.drain_some(usize::MAX, &mut |_element| {
                        seen += 1;
                        assert!(seen < 100, "in the middle of a page");
                    })
                }));
                assert!(drained.is_err());
                assert_eq!((table.len(), table.iter().count()), (count as usize - 100 * panics, count as usize - 100 * panics));
            }
            drop(table);
            assert!(drops.iter().all(|count| count.get() == 1));
        }
    }

    #[test]
    fn a_panic_while_a_page_is_split_leaves_the_table_whole() {
        let (mut table, drops) = filled(super::super::PAGE_MAX as u64, hash_of);
        let new = Box::into_raw(Box::new(Counted(0, drops.clone())));
        let inserted = catch_unwind(AssertUnwindSafe(|| {
            // SAFETY: the pointer comes from a box.
            let new = unsafe { Box::from_raw(new) };
            table.insert(hash_of(1 << 40), new, |_| panic!("the page is split"));
        }));
        assert!(inserted.is_err());
        table.check_invariants(&|element| hash_of(element.0).position);
        // SAFETY: the table has neither kept nor freed the new element, so this is its only owner.
        drop(unsafe { Box::from_raw(new) });
        drop(table);
        assert_eq!(drops[0].get(), 2, "the new element has the number of another");
        assert!(drops[1..].iter().all(|count| count.get() == 1));
    }

    #[test]
    fn a_panic_after_an_element_was_replaced_leaves_the_new_one_in_the_table() {
        let (mut table, drops) = filled(10, hash_of);
        let replace = |element: &mut Box<Counted>| {
            drop(std::mem::replace(element, Box::new(Counted(4, drops.clone()))));
            panic!("after the old one is freed");
        };
        assert!(catch_unwind(AssertUnwindSafe(|| table.update(hash_of(4), |element| element.0 == 4, replace))).is_err());
        drop(table);
        assert_eq!(drops.iter().map(Cell::get).collect::<Vec<_>>(), [1, 1, 1, 1, 2, 1, 1, 1, 1, 1]);
    }

    #[test]
    fn what_leaves_the_table_is_owned_by_the_caller() {
        let (mut table, drops) = filled(10, hash_of);
        drop(table.remove(hash_of(3), |element| element.0 == 3));
        assert!(table.remove(hash_of(3), |element| element.0 == 3).is_none());
        let new = || Box::new(Counted(4, drops.clone()));
        assert!(table.replace(hash_of(4), |element| element.0 == 4, new()).is_ok());
        assert!(table.replace(hash_of(3), |element| element.0 == 3, new()).is_err());
        drop(table);
        let counts: Vec<u32> = drops.iter().map(Cell::get).collect();
        assert_eq!(counts, [1, 1, 1, 1, 3, 1, 1, 1, 1, 1]);
    }
}
