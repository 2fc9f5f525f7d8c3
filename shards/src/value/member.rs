//! The large form of hashes: a table of fields, each in ONE allocation with its value. Large sets use such blocks without a value.
//!
//! Owns the blocks' layout and the unsafe code that reads it. Knows neither encoding names nor thresholds.
//!
//! ```text
//! set    [len][member]                        rounded up to 2 bytes
//! hash   [time?][len][len][field][value]      rounded up to 2 bytes
//!
//! len    00..=fc        the length itself
//!        fe u16         little endian
//!        ff u32         little endian
//! time   fd u48         little endian: when the field expires, milliseconds since 1970; most fields do not, and have none
//!        fd ff*6 i64    a time that needs more bits
//! ```
//!
//! So a set's member of 11 bytes takes 12 bytes and its share of the table, 10 to 12 bytes. A block's size follows from its
//! head and is stored nowhere; a value that is replaced by one of the same rounded size is overwritten in place.

use crate::defrag::{Mover, Progress};
use crate::random::Random;
use crate::table::{Cursor, Pointer, PointerTable, Table, TableHash};
use ahash::RandomState;
use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::marker::PhantomData;
use std::mem::ManuallyDrop;
use std::ptr::NonNull;

/// The fields of a hash with their values, without an order.
pub struct Members {
    table: PointerTable<OwnedBlock<true>>,
    hasher: RandomState,
    /// Bytes of all blocks.
    block_bytes: usize,
}

impl Members {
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

    /// The value of a member; `None` when it is not there.
    #[inline]
    pub fn get(&self, member: &[u8]) -> Option<&[u8]> {
        self.table.get(self.table_hash(member), |block| block.member() == member).map(Block::value)
    }

    #[inline]
    pub fn contains(&self, member: &[u8]) -> bool {
        self.table.get(self.table_hash(member), |block| block.member() == member).is_some()
    }

    /// The table, for prefetching. [`KeyHasher::member`](crate::keyspace::KeyHasher::member) computes the hashes of members.
    #[inline]
    pub fn table(&self) -> &Table {
        self.table.words()
    }

    /// Sets the value of a member, which need not exist and does not expire from then on. True if the member is new.
    pub fn put(&mut self, member: &[u8], value: &[u8]) -> bool {
        self.put_until(member, value, None)
    }

    /// As [`Members::put`], for a field that expires at `at_ms`, milliseconds since 1970.
    pub fn put_until(&mut self, member: &[u8], value: &[u8], at_ms: Option<i64>) -> bool {
        let hash = self.table_hash(member);
        let Some(block) = self.table.get(hash, |block| block.member() == member) else {
            self.add(hash, member, value, at_ms);
            return true;
        };
        // SAFETY: the table is borrowed exclusively, so nothing is borrowed from its blocks, and `value` cannot be.
        if block.time() != at_ms || !unsafe { block.overwrite(value) } {
            self.replace(hash, member, OwnedBlock::new(member, value, at_ms));
        }
        false
    }

    /// Puts a new block in the place of a member's present one.
    fn replace(&mut self, hash: TableHash, member: &[u8], new: OwnedBlock<true>) {
        self.block_bytes += new.block().size();
        let old = self.table.replace(hash, |block| block.member() == member, new);
        self.has_left(&old.unwrap_or_else(|_| unreachable!("a member just found can be replaced")));
    }

    /// True if the member was there.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        let removed = self.table.remove(self.table_hash(member), |block| block.member() == member);
        removed.is_some_and(|old| {
            self.has_left(&old);
            true
        })
    }

    /// A random member with its value; each is equally likely.
    pub fn random(&self, random: &mut Random) -> Option<(&[u8], &[u8])> {
        self.table.random(random).map(Block::parts)
    }

    /// Visits `count` different random members, or all if there are fewer. Every choice is equally likely.
    pub fn sample(&self, count: usize, random: &mut Random, visit: &mut dyn FnMut(&[u8], &[u8])) {
        sample(&self.table, count, (random, &self.hasher), |block| block.0, |block| visit(block.member(), block.value()));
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

    pub fn defragment(&mut self, from: Progress, mover: &mut Mover) -> Option<Progress> {
        self.table.defragment(from, mover, OwnedBlock::relocate)
    }

    /// Panics unless every member is found where it belongs, and the bytes add up. For tests.
    pub fn check_invariants(&self) {
        self.table.check_invariants(&|block| self.table_hash(block.member()).position);
        let mut bytes = 0;
        self.table.for_each(&mut |block| {
            assert_eq!(self.get(block.member()), Some(block.value()));
            bytes += block.size();
        });
        assert_eq!(bytes, self.block_bytes);
    }

    #[inline]
    fn table_hash(&self, member: &[u8]) -> TableHash {
        TableHash::of_hash(self.hasher.hash_one(member))
    }

    /// Adds a member that is not there yet.
    fn add(&mut self, hash: TableHash, member: &[u8], value: &[u8], at_ms: Option<i64>) {
        let new = OwnedBlock::new(member, value, at_ms);
        self.block_bytes += new.block().size();
        let hasher = &self.hasher;
        self.table.insert(hash, new, |block| TableHash::of_hash(hasher.hash_one(block.member())).position);
    }

    fn has_left(&mut self, old: &OwnedBlock<true>) {
        self.block_bytes -= old.block().size();
    }
}

/// A field of a hash, its value, and when it expires, if it does (milliseconds since 1970).
pub(crate) type TimedField<'a> = (&'a [u8], &'a [u8], Option<i64>);

/// Fields that expire.
impl Members {
    /// The value of a field, and when it expires.
    pub fn get_timed(&self, field: &[u8]) -> Option<(&[u8], Option<i64>)> {
        let block = self.table.get(self.table_hash(field), |block| block.member() == field)?;
        Some((block.value(), block.time()))
    }

    /// Sets when a field expires; `None`: never. False if there is no such field.
    pub fn set_time(&mut self, field: &[u8], at_ms: Option<i64>) -> bool {
        let hash = self.table_hash(field);
        let Some(block) = self.table.get(hash, |block| block.member() == field) else { return false };
        if block.time() != at_ms {
            let new = OwnedBlock::new(field, block.value(), at_ms);
            self.replace(hash, field, new);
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
        self.table.get(TableHash::of_hash(hash), is).map(Block::member)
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

impl Clone for Members {
    fn clone(&self) -> Self {
        let mut copy = Members::with_capacity(self.len(), self.hasher.clone());
        self.table.for_each(&mut |block| {
            let (member, value) = block.parts();
            copy.add(copy.table_hash(member), member, value, block.time());
        });
        copy
    }
}

/// If fewer than one in this many members is wanted, drawing random members until enough differ is cheaper than walking through
/// all.
const SPARSE: usize = 3;

/// Visits `count` random elements whose `identity` differs, or all if there are fewer. Every choice is equally likely.
pub(super) fn sample<'a, P: Pointer, I: Eq + std::hash::Hash>(
    table: &'a PointerTable<P>,
    count: usize,
    (random, hasher): (&mut Random, &RandomState),
    identity: impl Fn(P::Ref<'a>) -> I,
    mut visit: impl FnMut(P::Ref<'a>),
) {
    if count.saturating_mul(SPARSE) > table.len() {
        let mut chooser = Chooser::new(count, table.len());
        return table.for_each(&mut |element| {
            if chooser.takes_next(random) {
                visit(element);
            }
        });
    }
    let mut seen = hashbrown::HashSet::with_capacity_and_hasher(count, hasher.clone());
    while seen.len() < count {
        let element = table.random(random).expect("count is below the length, so there is an element");
        if seen.insert(identity(element)) {
            visit(element);
        }
    }
}

/// Chooses `wanted` out of `left` elements that are visited one after another. Every choice is equally likely.
pub(crate) struct Chooser {
    wanted: usize,
    left: usize,
}

impl Chooser {
    pub(crate) fn new(wanted: usize, of: usize) -> Self {
        Chooser { wanted, left: of }
    }

    /// Whether the next element is chosen.
    pub(crate) fn takes_next(&mut self, random: &mut Random) -> bool {
        let takes = random.below(self.left as u64) < self.wanted as u64;
        self.left = self.left.saturating_sub(1);
        self.wanted -= usize::from(takes && self.wanted > 0);
        takes
    }
}

/// The owner of a block; frees it on drop.
pub(super) struct OwnedBlock<const VALUED: bool>(NonNull<u8>);

/// A live block, borrowed from its owner or from the table.
#[derive(Clone, Copy)]
pub(super) struct Block<'a, const VALUED: bool>(NonNull<u8>, PhantomData<&'a [u8]>);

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
/// Size and address step of blocks: a set needs a free bit in a pointer.
const ALIGN: usize = 2;

/// Lengths and the offset of the first byte behind them.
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
    pub(crate) fn new(member: &[u8], value: &[u8], at_ms: Option<i64>) -> Self {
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

    pub(crate) fn size(&self) -> usize {
        self.block().size()
    }

    /// Moves to a new block.
    pub(crate) fn relocate(&mut self, mover: &mut Mover) {
        let (member, value, at_ms) = self.block().timed_parts();
        *self = OwnedBlock::new(member, value, at_ms);
        mover.moved(self.size());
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

// SAFETY: the word is the block's address, which has at most 47 bits.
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
    pub(crate) fn member(self) -> &'a [u8] {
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
            [(11, 5, 18), (0, 0, 2), (252, 0, 254), (253, 0, 258), (65_535, 1, 65_540), (65_536, 300, 65_844)]
        {
            let mut members = Members::new(hasher());
            let (member, value) = (vec![b'm'; member], vec![b'v'; value]);
            assert!(members.put(&member, &value) && !members.put(&member, &value));
            assert_eq!((members.get(&member), members.block_bytes), (Some(&value[..]), size));
            members.check_invariants();
        }
    }

    #[test]
    fn a_time_takes_eight_bytes_at_most() {
        let mut members = Members::new(hasher());
        for (at_ms, value, size) in [(None, "value", 18), (Some(1 << 47), "value", 26), (Some(0), "other", 26), (None, "v", 14)] {
            members.put_until(b"field:12345", value.as_bytes(), at_ms);
            assert_eq!((members.get_timed(b"field:12345"), members.block_bytes), (Some((value.as_bytes(), at_ms)), size));
            members.check_invariants();
        }
        let hash = members.hash_of(b"field:12345");
        assert!(members.set_time(b"field:12345", Some(7)) && !members.set_time(b"none", Some(7)));
        assert_eq!((members.find_timed(hash, 7), members.find_timed(hash, 8)), (Some(&b"field:12345"[..]), None));
        assert_eq!(members.clone().iter_timed().collect::<Vec<_>>(), [(&b"field:12345"[..], &b"v"[..], Some(7))]);
    }

    /// Regression: a set's block was allocated with the value, and freed with a size that did not include it.
    #[test]
    fn a_set_s_block_has_no_value_whatever_it_is_given() {
        assert_eq!(OwnedBlock::<false>::new(b"member", b"a value of some length", None).block().value(), b"");
    }

    #[test]
    fn a_large_one_is_freed_in_slices() {
        let mut members = Members::new(hasher());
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
        let mut members = Members::new(hasher());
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
            let (mut members, mut model) = (Members::new(hasher()), BTreeMap::new());
            for (member, value, action) in steps {
                match action {
                    0 => prop_assert_eq!(members.remove(&member), model.remove(&member).is_some()),
                    1 => _ = members.defragment(Progress::START, &mut Mover::new(|_| true, 100)),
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
