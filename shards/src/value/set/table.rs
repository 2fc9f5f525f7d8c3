//! The large form of a set. An integer of up to 47 bits is the table's word itself; any other member has a block.
//!
//! ```text
//! integer │ 1          address of a block, which is even
//! ```
//!
//! An integer is hashed as its digits, so that a request's bytes lead to its position without being parsed.

use crate::defrag::{Mover, Progress};
use crate::random::Random;
use crate::table::{Cursor, PAYLOAD, Pointer, PointerTable, Table, TableHash};
use crate::value::item::Item;
use crate::value::member::{OwnedBlock, sample};
use ahash::RandomState;

/// Most candidates of [`SetTable::sieve`].
pub(crate) const BATCH: usize = 64;
/// Fewer members are likely to be in the cache after their first use, and searching twice in order to prefetch them would not pay.
const UNCACHED_MIN: usize = 4096;
const INLINE: u64 = 1;
const INLINE_INTS: std::ops::Range<i64> = -(1 << 46)..1 << 46;

pub struct SetTable {
    table: PointerTable<Member>,
    hasher: RandomState,
    /// Bytes of all blocks.
    block_bytes: usize,
}

enum Member {
    Inline(i64),
    Block(OwnedBlock<false>),
}

impl Member {
    fn new(member: Item<'_>) -> Self {
        match member.canonical() {
            Item::Int(int) if INLINE_INTS.contains(&int) => Member::Inline(int),
            _ => Member::Block(member.with_bytes(|member| OwnedBlock::new(member, b"", None))),
        }
    }

    fn heap_bytes(&self) -> usize {
        if let Member::Block(block) = self { block.size() } else { 0 }
    }
}

#[inline]
fn inline_int(payload: u64) -> Option<i64> {
    (payload & INLINE != 0).then_some((payload << 16) as i64 >> 17)
}

// SAFETY: an integer's word has its lowest bit set, which a block's word has not. Blocks keep the contract themselves.
unsafe impl Pointer for Member {
    type Ref<'a> = Item<'a>;

    fn into_payload(self) -> u64 {
        match self {
            Member::Inline(int) => (int << 1) as u64 & PAYLOAD | INLINE,
            Member::Block(block) => block.into_payload(),
        }
    }

    #[inline]
    unsafe fn from_payload(payload: u64) -> Self {
        // SAFETY: a word that is no integer is a block's, for which the caller's promise holds.
        inline_int(payload).map_or_else(|| Member::Block(unsafe { OwnedBlock::from_payload(payload) }), Member::Inline)
    }

    #[inline]
    unsafe fn borrow<'a>(payload: u64) -> Item<'a> {
        // SAFETY: as above.
        inline_int(payload).map_or_else(|| Item::Bytes(unsafe { OwnedBlock::<false>::borrow(payload) }.member()), Item::Int)
    }

    #[inline]
    fn is_address(payload: u64) -> bool {
        payload & INLINE == 0
    }
}

#[inline]
fn table_hash(hasher: &RandomState, member: Item<'_>) -> TableHash {
    TableHash::of_hash(member.with_bytes(|member| hasher.hash_one(member)))
}

#[inline]
fn is_same(first: Item<'_>, second: Item<'_>) -> bool {
    match (first, second) {
        (item, Item::Bytes(bytes)) | (Item::Bytes(bytes), item) => item.eq_bytes(bytes),
        _ => first == second,
    }
}

impl SetTable {
    /// Without members, but with a table for `len` of them.
    pub fn with_capacity(len: usize, hasher: RandomState) -> Self {
        SetTable { table: PointerTable::with_capacity(len), hasher, block_bytes: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.table.len()
    }

    /// Heap bytes, without this struct itself.
    pub fn bytes(&self) -> usize {
        self.table.bytes() + self.block_bytes
    }

    /// The table, for prefetching. [`KeyHasher::member`](crate::keyspace::KeyHasher::member) computes the hashes of members.
    #[inline]
    pub fn table(&self) -> &Table {
        self.table.words()
    }

    #[inline]
    pub fn contains(&self, member: &[u8]) -> bool {
        self.has(table_hash(&self.hasher, Item::Bytes(member)), Item::Bytes(member))
    }

    #[inline]
    fn has(&self, hash: TableHash, member: Item<'_>) -> bool {
        self.table.get(hash, |other| is_same(other, member)).is_some()
    }

    /// Keeps those of at most [`BATCH`] candidates whose presence here equals `is_present`. The cache misses of their lookups overlap.
    pub fn sieve(&self, candidates: &mut Vec<Item<'_>>, is_present: bool) {
        let mut hashes = [TableHash::of_hash(0); BATCH];
        for (found, &candidate) in hashes.iter_mut().zip(&*candidates) {
            *found = table_hash(&self.hasher, candidate);
            self.table().prefetch(*found);
        }
        if self.len() >= UNCACHED_MIN && self.block_bytes > 0 {
            hashes[..candidates.len()].iter().for_each(|&hash| self.table().prefetch_payload(hash));
        }
        let mut hashes = hashes.into_iter();
        candidates.retain(|&member| self.has(hashes.next().expect("a batch has at most BATCH candidates"), member) == is_present);
    }

    /// True if the member is new.
    #[inline]
    pub fn add(&mut self, member: Item<'_>) -> bool {
        let (at, hasher) = (table_hash(&self.hasher, member), &self.hasher);
        if self.has(at, member) {
            return false;
        }
        let new = Member::new(member);
        self.block_bytes += new.heap_bytes();
        self.table.insert(at, new, |other| table_hash(hasher, other).position);
        true
    }

    /// True if the member was there.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        let removed = self.table.remove(table_hash(&self.hasher, Item::Bytes(member)), |other| other.eq_bytes(member));
        removed.map(|old| self.block_bytes -= old.heap_bytes()).is_some()
    }

    /// A random member; each is equally likely.
    pub fn random(&self, random: &mut Random) -> Option<Item<'_>> {
        self.table.random(random)
    }

    /// Calls `visit` with a random member, each being equally likely, and then removes the member; false when there is none.
    pub fn pop(&mut self, random: &mut Random, visit: &mut dyn FnMut(Item<'_>)) -> bool {
        let removed = self.table.remove_random(random, |member| {
            visit(member);
            table_hash(&self.hasher, member)
        });
        removed.map(|old| self.block_bytes -= old.heap_bytes()).is_some()
    }

    /// Visits `count` different random members, or all if there are fewer. Every choice is equally likely.
    pub fn sample(&self, count: usize, random: &mut Random, visit: &mut dyn FnMut(Item<'_>)) {
        sample(&self.table, count, (random, &self.hasher), |member| member, visit);
    }

    #[inline]
    pub fn for_each<'a>(&'a self, mut visit: impl FnMut(Item<'a>)) {
        self.table.for_each(&mut visit);
    }

    /// Every member. Unlike [`SetTable::for_each`] it does not prefetch them.
    pub fn iter(&self) -> impl Iterator<Item = Item<'_>> + '_ {
        self.table.iter()
    }

    /// Visits about `want` members from `cursor` on; see [`Table::scan`].
    pub fn scan(&self, cursor: Cursor, want: usize, mut visit: &mut dyn FnMut(Item<'_>)) -> Option<Cursor> {
        self.table.scan(cursor, want, &mut visit)
    }

    /// Frees about `budget` members; true when none is left.
    pub fn free_some(&mut self, budget: usize) -> bool {
        self.table.drain_some(budget, &mut |old| self.block_bytes -= old.heap_bytes())
    }

    pub fn defragment(&mut self, from: Progress, mover: &mut Mover) -> Option<Progress> {
        self.table.defragment(from, mover, |member, mover| {
            if let Member::Block(block) = member {
                block.relocate(mover);
            }
        })
    }

    /// Panics unless every member is found where it belongs, and the bytes add up. For tests.
    pub fn check_invariants(&self) {
        self.table.check_invariants(&|member| table_hash(&self.hasher, member).position);
        assert!(self.iter().all(|member| member.with_bytes(|member| self.contains(member))));
        assert_eq!(self.iter().map(|member| Member::new(member).heap_bytes()).sum::<usize>(), self.block_bytes);
    }
}

impl Clone for SetTable {
    fn clone(&self) -> Self {
        let mut copy = SetTable::with_capacity(self.len(), self.hasher.clone());
        self.for_each(|member| _ = copy.add(member));
        copy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn empty() -> SetTable {
        SetTable::with_capacity(0, RandomState::with_seeds(1, 2, 3, 4))
    }

    #[test]
    fn only_integers_in_their_one_spelling_need_no_block() {
        let inline = ["0", "-1", "70368744177663", "-70368744177664"].map(|member| (member, 0));
        let others = [("70368744177664", 16), ("-70368744177665", 16), ("-0", 4), ("01", 4), ("", 2), ("member:1234", 12)];
        for (member, bytes) in inline.into_iter().chain(others).map(|(member, bytes)| (member.as_bytes(), bytes)) {
            let mut set = empty();
            assert!(set.add(Item::Bytes(member)) && !set.add(Item::Bytes(member).canonical()));
            assert_eq!(set.defragment(Progress::START, &mut Mover::new(|_| true, 1000)), None);
            assert_eq!((set.iter().map(Item::to_vec).collect(), set.block_bytes), (vec![member.to_vec()], bytes));
            assert!(set.clone().remove(member) && set.pop(&mut Random::new(1), &mut |item| assert!(item.eq_bytes(member))));
            set.check_invariants();
        }
    }

    #[test]
    fn a_panic_while_a_member_is_shown_leaves_it_there() {
        let mut set = empty();
        (0..10u32).for_each(|i| assert!(set.add(Item::Bytes(&i.to_le_bytes()))));
        let pop = std::panic::AssertUnwindSafe(|| set.pop(&mut Random::new(1), &mut |_| panic!("a visitor")));
        assert!(std::panic::catch_unwind(pop).is_err());
        assert_eq!(set.len(), 10);
        set.check_invariants();
    }
}
