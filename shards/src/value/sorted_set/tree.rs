//! The large form: members by a table, order by a B+-tree, and one block for each member that both point to.
//!
//! The tree's items carry the upper part of the score beside the pointer, in 12 bytes together: a search touches blocks only
//! where those parts are equal, which at a million members is the difference between one cache miss a level and a dozen.

use super::bounds::{LexRange, ScoreRange};
use crate::defrag::{Mover, Progress};
use crate::number::sort_key;
use crate::random::Random;
use crate::table::{Cursor, Pointer, PointerTable, Table, TableHash};
use crate::value::bptree::{self, BPlusTree};
use crate::value::scored::{OwnedScored, Scored};
use ahash::RandomState;
use std::cmp::Ordering;
use std::mem::ManuallyDrop;
use std::ops::Range;

/// Freeing a leaf of the order counts as freeing this many members.
const LEAF_ITEMS: usize = 64;
/// A search in the order takes as long as a [`Mover`] needs to examine this many blocks.
const SEARCH_WORK: usize = 50;

/// A sorted set's large form.
pub(crate) struct Tree {
    /// Owns the blocks.
    table: PointerTable<OwnedScored>,
    /// Every item points to a block of `table`. An item is added after its block and removed before it.
    order: BPlusTree<Ranked>,
    hasher: RandomState,
    /// Bytes of all blocks.
    block_bytes: usize,
}

/// An item of the order: the upper 48 bits of the score's sort key and a pointer of 48 bits.
///
/// ```text
/// key bits 63…32 │ key bits 31…16, pointer bits 47…32 │ pointer bits 31…0
/// ```
#[derive(Clone, Copy, PartialEq, Debug)]
struct Ranked([u32; 3]);

const _: () = assert!(size_of::<Ranked>() == 12);
const POINTER_BITS: u32 = 48;
const KEY_BITS_LEFT_OUT: u32 = 16;

/// A score as an integer of the same order, without its lowest bits. The two zeros have one key.
#[inline]
fn key_of(score: f64) -> u64 {
    sort_key(score) >> KEY_BITS_LEFT_OUT
}

impl Ranked {
    #[inline]
    fn new(block: Scored<'_>) -> Self {
        let (key, pointer) = (key_of(block.score()), block.address());
        debug_assert!(pointer >> POINTER_BITS == 0);
        Ranked([(key >> 16) as u32, (key << 16) as u32 | (pointer >> 32) as u32, pointer as u32])
    }

    #[inline]
    fn key(self) -> u64 {
        u64::from(self.0[0]) << 16 | u64::from(self.0[1] >> 16)
    }

    /// # Safety
    /// The item must be in the order of a tree that keeps its members during `'a`, or point to a block that lives as long.
    #[inline]
    unsafe fn block<'a>(self) -> Scored<'a> {
        // SAFETY: the pointer is that of a live block, as the caller promises.
        unsafe { OwnedScored::borrow(u64::from(self.0[1] & 0xFFFF) << 32 | u64::from(self.0[2])) }
    }

    /// Compares the item with a member whose score is `score` and has the sort key `key`.
    ///
    /// # Safety
    /// As for [`Ranked::block`], during the call.
    #[inline]
    unsafe fn compare(self, key: u64, score: f64, member: &[u8]) -> Ordering {
        self.key().cmp(&key).then_with(|| {
            // SAFETY: the caller's promise.
            let block = unsafe { self.block() };
            block.score().partial_cmp(&score).unwrap_or(Ordering::Equal).then_with(|| block.member().cmp(member))
        })
    }
}

/// A closure that compares items of the order with the item of `block`.
///
/// # Safety
/// Only items of an order whose blocks are live may be given to the result.
unsafe fn probe(block: Scored<'_>) -> impl Fn(&Ranked) -> Ordering + '_ {
    let (sought, score, member) = (Ranked::new(block), block.score(), block.member());
    move |item| {
        if *item == sought {
            return Ordering::Equal;
        }
        // SAFETY: the caller's promise.
        unsafe { item.compare(sought.key(), score, member) }
    }
}

/// Adds the item of a block that has just come into the table.
///
/// # Safety
/// `item` must point to a block of the table that belongs to `order`.
unsafe fn put_in_order(order: &mut BPlusTree<Ranked>, item: Ranked, score: f64, member: &[u8]) {
    let key = item.key();
    // SAFETY: an order's items point to live blocks.
    let added = order.insert(item, |other, _| unsafe { other.compare(key, score, member) });
    assert!(added, "a member stands in the order once");
}

/// Removes a block's item from the order, before the block is freed or its score changes.
fn take_out_of_order(order: &mut BPlusTree<Ranked>, block: Scored<'_>) {
    // SAFETY: an order's items point to live blocks.
    let removed = order.remove_by(unsafe { probe(block) });
    assert!(removed == Some(Ranked::new(block)), "an item that stays behind would point to a freed block");
}

/// Blocks by rank, from either end.
pub(crate) struct Ranks<'a>(bptree::Range<'a, Ranked>);

impl<'a> Iterator for Ranks<'a> {
    type Item = Scored<'a>;

    #[inline]
    fn next(&mut self) -> Option<Scored<'a>> {
        // SAFETY: the order's tree is borrowed for 'a.
        self.0.next().map(|item| unsafe { item.block() })
    }
}

impl DoubleEndedIterator for Ranks<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        // SAFETY: as in `next`.
        self.0.next_back().map(|item| unsafe { item.block() })
    }
}

impl Tree {
    /// Without members, but with a table for `len` of them.
    pub(crate) fn with_capacity(len: usize, hasher: RandomState) -> Self {
        Tree { table: PointerTable::with_capacity(len), order: BPlusTree::new(), hasher, block_bytes: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.order.len()
    }

    /// Heap bytes of everything.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Tree>() + self.table.bytes() + self.order.bytes() + self.block_bytes
    }

    #[inline]
    fn table_hash(&self, member: &[u8]) -> TableHash {
        TableHash::of_hash(self.hasher.hash_one(member))
    }

    #[inline]
    fn find(&self, member: &[u8]) -> Option<Scored<'_>> {
        self.table.get(self.table_hash(member), |block| block.member() == member)
    }

    pub(crate) fn score(&self, member: &[u8]) -> Option<f64> {
        self.find(member).map(Scored::score)
    }

    /// Changes the score of a member. `change` returns the new score for the present one, or `None` to keep it. If the set does
    /// not have the member the error is its hash, with which [`Tree::insert`] can add it.
    #[inline]
    pub(crate) fn update(&mut self, member: &[u8], change: impl FnOnce(f64) -> Option<f64>) -> Result<(), TableHash> {
        let hash = self.table_hash(member);
        let Some(block) = self.table.get(hash, |block| block.member() == member) else { return Err(hash) };
        let Some(score) = change(block.score()) else { return Ok(()) };
        assert!(!score.is_nan(), "scores have an order");
        take_out_of_order(&mut self.order, block);
        // SAFETY: the tree is borrowed mutably.
        let item = if unsafe { block.set_score(score) } {
            Ranked::new(block)
        } else {
            let new = OwnedScored::new(member, score);
            let (item, bytes) = (Ranked::new(new.block()), new.block().bytes());
            let old = self.table.replace(hash, |block| block.member() == member, new);
            let old = old.unwrap_or_else(|_| unreachable!("a member just found can be replaced"));
            self.block_bytes = self.block_bytes + bytes - old.block().bytes();
            item
        };
        // SAFETY: the item points to the member's block in the table.
        unsafe { put_in_order(&mut self.order, item, score, member) };
        Ok(())
    }

    /// Adds a new member. `hash` must come from [`Tree::update`].
    pub(crate) fn insert(&mut self, hash: TableHash, member: &[u8], score: f64) {
        let item = self.put_in_table(hash, member, score);
        // SAFETY: the item points to the block that has just come into the table.
        unsafe { put_in_order(&mut self.order, item, score, member) };
    }

    /// Adds a new member that comes after all others in the order.
    pub(crate) fn push_last(&mut self, member: &[u8], score: f64) {
        let item = self.put_in_table(self.table_hash(member), member, score);
        // SAFETY: an order's items point to live blocks, and so does this one.
        debug_assert!(self.order.last().is_none_or(|last| unsafe { last.compare(item.key(), score, member) }.is_lt()));
        self.order.push_last(item);
    }

    /// Adds a new block to the table, and returns its item, which the caller must add to the order.
    fn put_in_table(&mut self, hash: TableHash, member: &[u8], score: f64) -> Ranked {
        assert!(!score.is_nan(), "scores have an order");
        let new = OwnedScored::new(member, score);
        let item = Ranked::new(new.block());
        self.block_bytes += new.block().bytes();
        let hasher = &self.hasher;
        self.table.insert(hash, new, |block| TableHash::of_hash(hasher.hash_one(block.member())).position);
        item
    }

    pub(crate) fn add_new(&mut self, member: &[u8], score: f64) {
        self.insert(self.table_hash(member), member, score);
    }

    pub(crate) fn remove(&mut self, member: &[u8]) -> Option<f64> {
        // If removing the item panics the block is leaked: the order may still point to it.
        let old = ManuallyDrop::new(self.table.remove(self.table_hash(member), |block| block.member() == member)?);
        take_out_of_order(&mut self.order, old.block());
        let old = ManuallyDrop::into_inner(old);
        self.block_bytes -= old.block().bytes();
        Some(old.block().score())
    }

    /// Removes the members of these ranks.
    pub(crate) fn remove_ranks(&mut self, ranks: Range<usize>) {
        // The order is moved out of the tree while blocks are freed. If anything panics here, the tree is left without items that
        // point to freed blocks.
        let mut order = std::mem::take(&mut self.order);
        order.remove_range(ranks, |item| {
            // SAFETY: the item stood in the order, so its block is live until it is removed from the table below.
            let block = unsafe { item.block() };
            let (hash, address) = (self.table_hash(block.member()), block.address());
            let old = self.table.remove(hash, |block| block.address() == address);
            self.block_bytes -= old.expect("a member in the order stands in the table").block().bytes();
        });
        self.order = order;
    }

    pub(crate) fn rank(&self, member: &[u8]) -> Option<(usize, f64)> {
        let block = self.find(member)?;
        // SAFETY: the order's items point to live blocks.
        let rank = self.order.find(unsafe { probe(block) }).ok()?;
        Some((rank, block.score()))
    }

    pub(crate) fn ranks(&self, ranks: Range<usize>) -> Ranks<'_> {
        Ranks(self.order.range(ranks))
    }

    pub(crate) fn by_rank(&self, rank: usize) -> Option<(&[u8], f64)> {
        self.ranks(rank..rank + 1).next().map(|block| (block.member(), block.score()))
    }

    pub(crate) fn score_ranks(&self, range: &ScoreRange) -> Range<usize> {
        let (min, max) = (key_of(range.min), key_of(range.max));
        let start = self.score_rank(min, |score| range.is_above(score));
        let end = self.score_rank(max, |score| !range.is_below(score));
        start..end.max(start)
    }

    /// How many scores satisfy `holds`, which must hold for a prefix of the order that ends among the scores with the key `bound`.
    #[inline]
    fn score_rank(&self, bound: u64, holds: impl Fn(f64) -> bool) -> usize {
        self.order.partition_point(|item| match item.key().cmp(&bound) {
            Ordering::Less => true,
            // SAFETY: the order's items point to live blocks.
            Ordering::Equal => holds(unsafe { item.block() }.score()),
            Ordering::Greater => false,
        })
    }

    pub(crate) fn lex_ranks(&self, range: &LexRange<'_>) -> Range<usize> {
        // SAFETY: the order's items point to live blocks.
        let rank = |holds: &dyn Fn(&[u8]) -> bool| self.order.partition_point(|item| holds(unsafe { item.block() }.member()));
        let start = rank(&|member| range.is_above(member));
        let end = rank(&|member| !range.is_below(member));
        start..end.max(start)
    }

    pub(crate) fn random(&self, random: &mut Random) -> Option<(&[u8], f64)> {
        self.table.random(random).map(|block| (block.member(), block.score()))
    }

    pub(crate) fn scan(&self, cursor: Cursor, want: usize, visit: &mut impl FnMut(&[u8], f64)) -> Option<Cursor> {
        self.table.scan(cursor, want, &mut |block| visit(block.member(), block.score()))
    }

    /// The table, for prefetching. [`KeyHasher::member`](crate::keyspace::KeyHasher::member) computes the hashes of members.
    #[inline]
    pub(crate) fn table(&self) -> &Table {
        self.table.words()
    }

    /// Moves some of the blocks. Returns where to go on; `None` at the end.
    pub(crate) fn defragment(&mut self, from: Progress, mover: &mut Mover) -> Option<Progress> {
        if from.stage > 0 {
            return self.order.defragment(from, mover);
        }
        let next = self.table.defragment(from, mover, |old, mover| {
            let new = OwnedScored::new(old.block().member(), old.block().score());
            // SAFETY: the order's items point to live blocks.
            let replaced = self.order.replace(Ranked::new(new.block()), unsafe { probe(old.block()) });
            assert!(replaced.is_some(), "an item that stays behind would point to a freed block");
            mover.moved(new.block().bytes());
            mover.spend(SEARCH_WORK);
            *old = new;
        });
        next.or(Some(from.next_stage()))
    }

    /// Frees about `budget` members; true when nothing is left.
    pub(crate) fn free_some(&mut self, budget: usize) -> bool {
        if !self.order.is_empty() {
            self.order.free_some(budget / LEAF_ITEMS + 1);
            return false;
        }
        self.table.drain_some(budget, &mut drop)
    }

    pub(crate) fn check_invariants(&self) {
        // SAFETY: the order's items point to live blocks.
        self.order.check_invariants(|a, b| unsafe { probe(b.block()) }(a));
        self.table.check_invariants(&|block| self.table_hash(block.member()).position);
        assert_eq!(self.table.len(), self.order.len());
        let mut bytes = 0;
        for (item, block) in self.order.iter().zip(self.ranks(0..self.len())) {
            assert_eq!(item, Ranked::new(block));
            assert_eq!(self.find(block.member()), Some(block));
            bytes += block.bytes();
        }
        assert_eq!(bytes, self.block_bytes);
    }
}

impl Clone for Tree {
    fn clone(&self) -> Self {
        let mut copy = Tree::with_capacity(self.len(), self.hasher.clone());
        for block in self.ranks(0..self.len()) {
            copy.push_last(block.member(), block.score());
        }
        copy
    }
}
