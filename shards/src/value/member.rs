//! The large form of sets and hashes: a table of members, each in ONE allocation with its value, if it has one.
//!
//! Owns the blocks' layout and all unsafe code of sets and hashes. Knows neither encoding names nor thresholds.
//!
//! ```text
//! set    [len][member]                        rounded up to 8 bytes
//! hash   [time?][len][len][field][value]      rounded up to 8 bytes
//!
//! len    00..=fc        the length itself
//!        fe u16         little endian
//!        ff u32         little endian
//! time   fd u48         little endian: when the field expires, milliseconds since 1970; most fields do not, and have none
//!        fd ff*6 i64    a time that needs more bits
//! ```
//!
//! So a set's member of 11 bytes takes 16 bytes and its share of the table, 10 to 12 bytes. A block's size follows from its
//! head and is stored nowhere; a value that is replaced by one of the same rounded size is overwritten in place.

use super::item::Item;
use crate::random::Random;
use crate::table::{Cursor, Place, Pointer, PointerTable, Table};
use ahash::RandomState;
use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::marker::PhantomData;
use std::mem::ManuallyDrop;
use std::ptr::NonNull;

/// Most candidates of [`Members::sieve`].
pub const BATCH: usize = 64;
/// Fewer members are likely to be in the cache after their first use, and searching twice in order to prefetch them would not pay.
const UNCACHED_MIN: usize = 4096;

/// Members without an order. With `VALUED` each has a value: these are the fields of a hash.
pub struct Members<const VALUED: bool> {
    table: PointerTable<OwnedBlock<VALUED>>,
    hasher: RandomState,
    /// Bytes of all blocks.
    block_bytes: usize,
}

impl<const VALUED: bool> Members<VALUED> {
    pub fn new(hasher: RandomState) -> Self {
        Members::with_capacity(0, hasher)
    }

    /// Without members, but with a table for `len` of them.
    pub fn with_capacity(len: usize, hasher: RandomState) -> Self {
        Members { table: PointerTable::with_capacity(len), hasher, block_bytes: 0 }
    }

    pub fn len(&self) -> usize {
        self.table.len()
    }

    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// Heap bytes, without this struct itself.
    pub fn bytes(&self) -> usize {
        self.table.bytes() + self.block_bytes
    }

    /// The value of a member (empty in a set); `None` when it is not there.
    #[inline]
    pub fn get(&self, member: &[u8]) -> Option<&[u8]> {
        self.table.get(self.place(member), |block| block.member() == member).map(Block::value)
    }

    #[inline]
    pub fn contains(&self, member: &[u8]) -> bool {
        self.table.get(self.place(member), |block| block.member() == member).is_some()
    }

    /// Keeps those of at most [`BATCH`] candidates whose presence here equals `is_present`. The cache misses of their lookups overlap.
    pub fn sieve(&self, candidates: &mut Vec<Item<'_>>, is_present: bool) {
        let mut places = [Place::of_hash(0); BATCH];
        for (place, candidate) in places.iter_mut().zip(&*candidates) {
            *place = candidate.with_bytes(|member| self.place(member));
            self.table().prefetch(*place);
        }
        if self.len() >= UNCACHED_MIN {
            places[..candidates.len()].iter().for_each(|&place| self.table().prefetch_payload(place));
        }
        let mut places = places.into_iter();
        candidates.retain(|candidate| {
            let place = places.next().expect("a batch has at most BATCH candidates");
            candidate.with_bytes(|member| self.table.get(place, |block| block.member() == member)).is_some() == is_present
        });
    }

    /// The table, for prefetching. [`KeyHasher::member`](crate::keyspace::KeyHasher::member) computes the places of members.
    #[inline]
    pub fn table(&self) -> &Table {
        self.table.words()
    }

    /// Sets the value of a member, which need not exist and does not expire from then on. In a set the value is empty. True if the
    /// member is new.
    pub fn put(&mut self, member: &[u8], value: &[u8]) -> bool {
        self.put_until(member, value, None)
    }

    /// As [`Members::put`], for a field that expires at `at_ms`, milliseconds since 1970.
    pub fn put_until(&mut self, member: &[u8], value: &[u8], at_ms: Option<i64>) -> bool {
        debug_assert!(VALUED || value.is_empty());
        let place = self.place(member);
        let Some(block) = self.table.get(place, |block| block.member() == member) else {
            self.add(place, member, value, at_ms);
            return true;
        };
        // SAFETY: the table is borrowed exclusively, so nothing is borrowed from its blocks, and `value` cannot be.
        if VALUED && (block.time() != at_ms || !unsafe { block.overwrite(value) }) {
            self.replace(place, member, OwnedBlock::new(member, value, at_ms));
        }
        false
    }

    /// Puts a new block in the place of a member's present one.
    fn replace(&mut self, place: Place, member: &[u8], new: OwnedBlock<VALUED>) {
        self.block_bytes += new.block().size();
        let old = self.table.replace(place, |block| block.member() == member, new);
        self.has_left(&old.unwrap_or_else(|_| unreachable!("a member just found can be replaced")));
    }

    /// True if the member was there.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        let removed = self.table.remove(self.place(member), |block| block.member() == member);
        removed.is_some_and(|old| {
            self.has_left(&old);
            true
        })
    }

    /// A random member with its value; each is equally likely.
    pub fn random(&self, random: &mut Random) -> Option<(&[u8], &[u8])> {
        self.table.random(random).map(Block::parts)
    }

    /// Calls `visit` with a random member, each being equally likely, and then removes the member; false when there is none.
    pub fn pop(&mut self, random: &mut Random, visit: &mut dyn FnMut(&[u8])) -> bool {
        let Some(block) = self.table.random(random) else { return false };
        let (place, start) = (self.place(block.member()), block.0);
        visit(block.member());
        let removed = self.table.remove(place, |block| block.0 == start);
        self.has_left(&removed.expect("a member just drawn can be removed"));
        true
    }

    /// Visits `count` different random members, or all if there are fewer. Every choice is equally likely.
    pub fn sample(&self, count: usize, random: &mut Random, visit: &mut dyn FnMut(&[u8], &[u8])) {
        if count.saturating_mul(SPARSE) > self.len() {
            let mut chooser = Chooser::new(count, self.len());
            return self.for_each(&mut |member, value| {
                if chooser.takes_next(random) {
                    visit(member, value);
                }
            });
        }
        let mut seen = hashbrown::HashSet::with_capacity_and_hasher(count, self.hasher.clone());
        while seen.len() < count {
            let block = self.table.random(random).expect("count is below the length, so there is a member");
            if seen.insert(block.0) {
                let (member, value) = block.parts();
                visit(member, value);
            }
        }
    }

    /// Visits every member with its value.
    #[inline]
    pub fn for_each<'a>(&'a self, visit: &mut impl FnMut(&'a [u8], &'a [u8])) {
        self.table.for_each(&mut |block| {
            let (member, value) = block.parts();
            visit(member, value);
        });
    }

    /// Every member with its value. Unlike [`Members::for_each`] it does not prefetch them.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> + '_ {
        self.table.iter().map(Block::parts)
    }

    /// Visits about `want` members from `cursor` on; see [`Table::scan`].
    pub fn scan(&self, cursor: Cursor, want: usize, visit: &mut dyn FnMut(&[u8], &[u8])) -> Option<Cursor> {
        self.table.scan(cursor, want, &mut |block| {
            let (member, value) = block.parts();
            visit(member, value);
        })
    }

    /// Frees about `budget` members; true when none is left.
    pub fn free_some(&mut self, budget: usize) -> bool {
        let bytes = &mut self.block_bytes;
        self.table.drain_some(budget, &mut |old| *bytes -= old.block().size())
    }

    /// Panics unless every member is found where it belongs, and the bytes add up. For tests.
    pub fn check_invariants(&self) {
        self.table.check_invariants(&|block| self.place(block.member()).position);
        let mut bytes = 0;
        self.table.for_each(&mut |block| {
            assert!(VALUED || block.value().is_empty());
            assert_eq!(self.get(block.member()), Some(block.value()));
            bytes += block.size();
        });
        assert_eq!(bytes, self.block_bytes);
    }

    #[inline]
    fn place(&self, member: &[u8]) -> Place {
        Place::of_hash(self.hasher.hash_one(member))
    }

    /// Adds a member that is not there yet.
    fn add(&mut self, place: Place, member: &[u8], value: &[u8], at_ms: Option<i64>) {
        let new = OwnedBlock::new(member, value, at_ms);
        self.block_bytes += new.block().size();
        let hasher = &self.hasher;
        self.table.insert(place, new, |block| Place::of_hash(hasher.hash_one(block.member())).position);
    }

    fn has_left(&mut self, old: &OwnedBlock<VALUED>) {
        self.block_bytes -= old.block().size();
    }
}

/// A field of a hash, its value, and when it expires, if it does (milliseconds since 1970).
pub type TimedField<'a> = (&'a [u8], &'a [u8], Option<i64>);

/// Fields that expire.
impl Members<true> {
    /// The value of a field, and when it expires.
    pub fn get_timed(&self, field: &[u8]) -> Option<(&[u8], Option<i64>)> {
        let block = self.table.get(self.place(field), |block| block.member() == field)?;
        Some((block.value(), block.time()))
    }

    /// Sets when a field expires; `None`: never. False if there is no such field.
    pub fn set_time(&mut self, field: &[u8], at_ms: Option<i64>) -> bool {
        let place = self.place(field);
        let Some(block) = self.table.get(place, |block| block.member() == field) else { return false };
        if block.time() != at_ms {
            let new = OwnedBlock::new(field, block.value(), at_ms);
            self.replace(place, field, new);
        }
        true
    }

    /// The hash of a field's name, by which [`Members::find_timed`] finds the field.
    pub fn hash_of(&self, field: &[u8]) -> u64 {
        self.hasher.hash_one(field)
    }

    /// The name of the field whose name has this hash and which expires at this time.
    pub fn find_timed(&self, hash: u64, at_ms: i64) -> Option<&[u8]> {
        let is = |block: Block<'_, true>| block.time() == Some(at_ms) && self.hash_of(block.member()) == hash;
        self.table.get(Place::of_hash(hash), is).map(Block::member)
    }

    pub fn iter_timed(&self) -> impl Iterator<Item = TimedField<'_>> + '_ {
        self.table.iter().map(Block::timed_parts)
    }

    pub fn random_timed(&self, random: &mut Random) -> Option<TimedField<'_>> {
        self.table.random(random).map(Block::timed_parts)
    }

    /// As [`Members::scan`].
    pub fn scan_timed(&self, cursor: Cursor, want: usize, visit: &mut dyn FnMut(TimedField<'_>)) -> Option<Cursor> {
        self.table.scan(cursor, want, &mut |block| visit(block.timed_parts()))
    }
}

impl<const VALUED: bool> Clone for Members<VALUED> {
    fn clone(&self) -> Self {
        let mut copy = Members::with_capacity(self.len(), self.hasher.clone());
        self.table.for_each(&mut |block| {
            let (member, value) = block.parts();
            copy.add(copy.place(member), member, value, block.time());
        });
        copy
    }
}

/// If fewer than one in this many members is wanted, drawing random members until enough differ is cheaper than walking through
/// all.
const SPARSE: usize = 3;

/// Chooses `wanted` out of `left` elements that are visited one after another. Every choice is equally likely.
pub struct Chooser {
    wanted: usize,
    left: usize,
}

impl Chooser {
    pub fn new(wanted: usize, of: usize) -> Self {
        Chooser { wanted, left: of }
    }

    /// Whether the next element is chosen.
    pub fn takes_next(&mut self, random: &mut Random) -> bool {
        let takes = random.below(self.left as u64) < self.wanted as u64;
        self.left = self.left.saturating_sub(1);
        self.wanted -= usize::from(takes && self.wanted > 0);
        takes
    }
}

/// The owner of a block; frees it on drop.
struct OwnedBlock<const VALUED: bool>(NonNull<u8>);

/// A live block, borrowed from its owner or from the table.
#[derive(Clone, Copy)]
struct Block<'a, const VALUED: bool>(NonNull<u8>, PhantomData<&'a [u8]>);

// SAFETY: a block is plain bytes, which only its owner changes (see `overwrite`).
unsafe impl<const VALUED: bool> Send for OwnedBlock<VALUED> {}
// SAFETY: as above.
unsafe impl<const VALUED: bool> Sync for OwnedBlock<VALUED> {}

const TIME: u8 = 0xfd;
const LEN16: u8 = 0xfe;
const LEN32: u8 = 0xff;
/// Bytes of a time with the byte before it.
const TIME_BYTES: usize = 7;
/// In the place of a time: the time is this one or later, and follows in 8 bytes.
const FAR: i64 = (1 << 48) - 1;
const FAR_TIME_BYTES: usize = TIME_BYTES + 8;
/// Bytes of the longest head: a time and two lengths.
const HEAD_MAX: usize = FAR_TIME_BYTES + 2 * 5;
/// Size and address step of blocks: the table needs 3 free bits in a pointer.
const ALIGN: usize = 8;

/// Lengths and the place of the first byte behind them.
#[derive(Clone, Copy)]
struct Head {
    member: usize,
    value: usize,
    end: usize,
}

impl Head {
    fn size(self) -> usize {
        (self.end + self.member + self.value).next_multiple_of(ALIGN)
    }
}

impl<const VALUED: bool> OwnedBlock<VALUED> {
    fn new(member: &[u8], value: &[u8], at_ms: Option<i64>) -> Self {
        let value = if VALUED { value } else { b"" };
        let (mut head_bytes, mut end) = ([0u8; HEAD_MAX], 0);
        if let Some(at_ms) = at_ms.filter(|_| VALUED) {
            assert!(at_ms >= 0, "a time is not before 1970");
            head_bytes[0] = TIME;
            head_bytes[1..TIME_BYTES].copy_from_slice(&at_ms.min(FAR).to_le_bytes()[..TIME_BYTES - 1]);
            end = TIME_BYTES;
            if at_ms >= FAR {
                head_bytes[TIME_BYTES..FAR_TIME_BYTES].copy_from_slice(&at_ms.to_le_bytes());
                end = FAR_TIME_BYTES;
            }
        }
        write_len(&mut head_bytes, &mut end, member.len());
        if VALUED {
            write_len(&mut head_bytes, &mut end, value.len());
        }
        let size = Head { member: member.len(), value: value.len(), end }.size();
        let layout = layout(size);
        // SAFETY: the layout is never of size 0. Head, member and value follow each other and end within `size`, and the
        // fresh allocation cannot overlap the borrowed bytes.
        unsafe {
            let Some(start) = NonNull::new(alloc(layout)) else { handle_alloc_error(layout) };
            std::ptr::copy_nonoverlapping(head_bytes.as_ptr(), start.as_ptr(), end);
            std::ptr::copy_nonoverlapping(member.as_ptr(), start.as_ptr().add(end), member.len());
            std::ptr::copy_nonoverlapping(value.as_ptr(), start.as_ptr().add(end + member.len()), value.len());
            OwnedBlock(start)
        }
    }

    #[inline]
    fn block(&self) -> Block<'_, VALUED> {
        Block(self.0, PhantomData)
    }
}

impl<const VALUED: bool> Drop for OwnedBlock<VALUED> {
    fn drop(&mut self) {
        // SAFETY: `new` allocated the block with this layout, as its rounded size never changes.
        unsafe { dealloc(self.0.as_ptr(), layout(self.block().size())) };
    }
}

// SAFETY: the word is the block's address, a multiple of 8 of at most 47 bits.
unsafe impl<const VALUED: bool> Pointer for OwnedBlock<VALUED> {
    type Ref<'a> = Block<'a, VALUED>;

    fn into_payload(self) -> u64 {
        ManuallyDrop::new(self).0.as_ptr() as u64
    }

    #[inline]
    unsafe fn from_payload(payload: u64) -> Self {
        // SAFETY: the word is a non-null address, and the caller guarantees that only one owner is created from it.
        OwnedBlock(unsafe { NonNull::new_unchecked(payload as *mut u8) })
    }

    #[inline]
    unsafe fn borrow<'a>(payload: u64) -> Block<'a, VALUED> {
        // SAFETY: as above; the block is live during 'a, as the caller promises.
        Block(unsafe { NonNull::new_unchecked(payload as *mut u8) }, PhantomData)
    }
}

impl<'a, const VALUED: bool> Block<'a, VALUED> {
    #[inline]
    fn head(self) -> Head {
        // SAFETY: the length of the member stands at `lengths_at`, and in a hash that of the value follows.
        unsafe {
            let (member, end) = self.read_len(self.lengths_at());
            let (value, end) = if VALUED { self.read_len(end) } else { (0, end) };
            Head { member, value, end }
        }
    }

    /// Where the lengths begin: behind the time, if there is one.
    #[inline]
    fn lengths_at(self) -> usize {
        match self.short_time() {
            None => 0,
            Some(FAR) => FAR_TIME_BYTES,
            Some(_) => TIME_BYTES,
        }
    }

    /// When the field expires, milliseconds since 1970.
    #[inline]
    fn time(self) -> Option<i64> {
        match self.short_time()? {
            // SAFETY: `OwnedBlock::new` has written 8 bytes behind this mark.
            FAR => Some(i64::from_le_bytes(unsafe { self.0.add(TIME_BYTES).cast::<[u8; 8]>().read() })),
            at_ms => Some(at_ms),
        }
    }

    /// The time of 48 bits, or [`FAR`].
    #[inline]
    fn short_time(self) -> Option<i64> {
        // SAFETY: a block has at least one byte.
        if !VALUED || unsafe { self.0.read() } != TIME {
            return None;
        }
        let mut bytes = [0u8; 8];
        // SAFETY: 6 bytes follow the byte `TIME`.
        unsafe { std::ptr::copy_nonoverlapping(self.0.as_ptr().add(1), bytes.as_mut_ptr(), TIME_BYTES - 1) };
        Some(i64::from_le_bytes(bytes))
    }

    /// The length at `at` and the offset behind it.
    ///
    /// # Safety
    /// [`OwnedBlock::new`] must have written a length at `at`.
    #[inline]
    unsafe fn read_len(self, at: usize) -> (usize, usize) {
        // SAFETY: a length has as many bytes as its first byte says.
        unsafe {
            let start = self.0.add(at);
            match start.read() {
                LEN16 => (usize::from(start.add(1).cast::<u16>().read_unaligned()), at + 3),
                LEN32 => (start.add(1).cast::<u32>().read_unaligned() as usize, at + 5),
                len => (usize::from(len), at + 1),
            }
        }
    }

    #[inline]
    fn parts(self) -> (&'a [u8], &'a [u8]) {
        let Head { member, value, end } = self.head();
        // SAFETY: so many bytes of the member and then of the value stand behind the head. The block lives for 'a, and `overwrite`
        // is not called meanwhile.
        unsafe {
            let start = self.0.as_ptr().add(end);
            (std::slice::from_raw_parts(start, member), std::slice::from_raw_parts(start.add(member), value))
        }
    }

    #[inline]
    fn member(self) -> &'a [u8] {
        self.parts().0
    }

    fn timed_parts(self) -> (&'a [u8], &'a [u8], Option<i64>) {
        let (member, value) = self.parts();
        (member, value, self.time())
    }

    #[inline]
    fn value(self) -> &'a [u8] {
        self.parts().1
    }

    /// Puts `value` in the place of the present one if it needs the same length bytes and the same rounded size.
    ///
    /// # Safety
    /// `value` must not be borrowed from the block, and no earlier borrow from the block may be used afterwards.
    unsafe fn overwrite(self, value: &[u8]) -> bool {
        let old = self.head();
        let mut bytes = [0u8; HEAD_MAX];
        let mut end = 0;
        write_len(&mut bytes, &mut end, value.len());
        // SAFETY: the length of the member stands there.
        let head_start = unsafe { self.read_len(self.lengths_at()) }.1;
        let new = Head { value: value.len(), ..old };
        if head_start + end != old.end || new.size() != old.size() {
            return false;
        }
        // SAFETY: both writes end within the block, as the sizes are equal; `value` is not the block's own, as the caller promises.
        unsafe {
            std::ptr::copy_nonoverlapping(bytes.as_ptr(), self.0.as_ptr().add(head_start), end);
            std::ptr::copy_nonoverlapping(value.as_ptr(), self.0.as_ptr().add(old.end + old.member), value.len());
        }
        true
    }

    fn size(self) -> usize {
        self.head().size()
    }
}

fn layout(size: usize) -> Layout {
    Layout::from_size_align(size, ALIGN).expect("two lengths of 32 bits are far below isize::MAX")
}

/// Appends a length to a head of which `end` bytes are written.
fn write_len(head: &mut [u8; HEAD_MAX], end: &mut usize, len: usize) {
    let at = *end;
    if len < usize::from(TIME) {
        head[at] = len as u8;
        *end += 1;
    } else if let Ok(short) = u16::try_from(len) {
        head[at] = LEN16;
        head[at + 1..at + 3].copy_from_slice(&short.to_le_bytes());
        *end += 3;
    } else {
        let long = u32::try_from(len).expect("an argument is shorter than 4 GiB");
        head[at] = LEN32;
        head[at + 1..at + 5].copy_from_slice(&long.to_le_bytes());
        *end += 5;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::miri;
    use proptest::prelude::*;
    use std::collections::{BTreeMap, BTreeSet};

    fn hasher() -> RandomState {
        RandomState::with_seeds(1, 2, 3, 4)
    }

    #[test]
    fn blocks_are_as_tight_as_drawn() {
        for (member, value, size) in
            [(11, 5, 24), (0, 0, 8), (252, 0, 256), (253, 0, 264), (65_535, 1, 65_544), (65_536, 300, 65_848)]
        {
            let mut members = Members::<true>::new(hasher());
            let (member, value) = (vec![b'm'; member], vec![b'v'; value]);
            assert!(members.put(&member, &value) && !members.put(&member, &value));
            assert_eq!((members.get(&member), members.block_bytes), (Some(&value[..]), size));
            members.check_invariants();
        }
        let mut set = Members::<false>::new(hasher());
        assert!(set.put(b"member:1234", b""));
        assert_eq!(set.block_bytes, 16);
    }

    #[test]
    fn a_time_takes_eight_bytes_at_most() {
        let mut members = Members::<true>::new(hasher());
        for (at_ms, value, size) in [(None, "value", 24), (Some(1 << 47), "value", 32), (Some(0), "other", 32), (None, "v", 16)] {
            members.put_until(b"field:12345", value.as_bytes(), at_ms);
            assert_eq!((members.get_timed(b"field:12345"), members.block_bytes), (Some((value.as_bytes(), at_ms)), size));
            members.check_invariants();
        }
        let hash = members.hash_of(b"field:12345");
        assert!(members.set_time(b"field:12345", Some(7)) && !members.set_time(b"none", Some(7)));
        assert_eq!((members.find_timed(hash, 7), members.find_timed(hash, 8)), (Some(&b"field:12345"[..]), None));
        assert_eq!(members.clone().iter_timed().collect::<Vec<_>>(), [(&b"field:12345"[..], &b"v"[..], Some(7))]);
    }

    #[test]
    fn a_panic_while_a_member_is_shown_leaves_it_there() {
        let mut set = Members::<false>::new(hasher());
        (0..10u32).for_each(|i| assert!(set.put(&i.to_le_bytes(), b"")));
        let popped = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            set.pop(&mut Random::new(1), &mut |_| panic!("a visitor"));
        }));
        assert!(popped.is_err());
        assert_eq!(set.len(), 10);
        set.check_invariants();
    }

    /// Regression: a set's block was allocated with the value, and freed with a size that did not include it.
    #[test]
    fn a_set_s_block_has_no_value_whatever_it_is_given() {
        assert_eq!(OwnedBlock::<false>::new(b"member", b"a value of some length", None).block().value(), b"");
    }

    #[test]
    fn a_large_one_is_freed_in_slices() {
        let mut members = Members::<false>::new(hasher());
        (0..miri::size(10_000u32, 800)).for_each(|i| assert!(members.put(&i.to_le_bytes(), b"")));
        let mut slices = 1;
        while !members.free_some(100) {
            slices += 1;
        }
        assert!(slices > miri::size(5, 1) && members.is_empty());
        assert_eq!(members.block_bytes, 0);
    }

    #[test]
    fn samples_differ_and_are_even() {
        let mut members = Members::<false>::new(hasher());
        (0..200u32).for_each(|i| assert!(members.put(&i.to_le_bytes(), b"")));
        let mut random = Random::new(3);
        let rounds = miri::size(2000, 2);
        for count in [1, 10, 100, 199] {
            let mut drawn = [0u32; 200];
            for _ in 0..rounds {
                let mut seen = BTreeSet::new();
                members.sample(count, &mut random, &mut |member, _| {
                    let number = u32::from_le_bytes(member.try_into().unwrap());
                    drawn[number as usize] += 1;
                    assert!(seen.insert(number));
                });
                assert_eq!(seen.len(), count);
            }
            let expected = f64::from(rounds) * count as f64 / 200.0;
            assert!(drawn.iter().all(|&n| (f64::from(n) - expected).abs() < 6.0 * expected.max(1.0).sqrt()), "{count}");
        }
    }

    fn bytes() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![9 => "[a-d]{0,3}".prop_map(String::into_bytes), 1 => (250usize..260).prop_map(|len| vec![b'x'; len])]
    }

    proptest! {
        #[test]
        fn behaves_as_a_map(steps in prop::collection::vec((bytes(), bytes(), 0u8..4), 0..miri::size(300, 60))) {
            let (mut members, mut model) = (Members::<true>::new(hasher()), BTreeMap::new());
            let mut random = Random::new(1);
            for (member, value, action) in steps {
                match action {
                    0 => prop_assert_eq!(members.remove(&member), model.remove(&member).is_some()),
                    1 if value.is_empty() => {
                        let had_members = !model.is_empty();
                        let popped = members.pop(&mut random, &mut |member| assert!(model.remove(member).is_some()));
                        prop_assert_eq!(popped, had_members);
                    }
                    _ => {
                        prop_assert_eq!(members.put(&member, &value), !model.contains_key(&member));
                        model.insert(member.clone(), value);
                    }
                }
                prop_assert_eq!(members.get(&member), model.get(&member).map(Vec::as_slice));
                prop_assert_eq!(members.len(), model.len());
            }
            members.check_invariants();
            let copy = members.clone();
            copy.check_invariants();
            let all: BTreeMap<_, _> = copy.iter().map(|(member, value)| (member.to_vec(), value.to_vec())).collect();
            prop_assert_eq!(all, model);
        }
    }
}
