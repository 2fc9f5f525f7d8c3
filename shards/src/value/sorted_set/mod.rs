//! Sorted sets: members with scores, in the order of (score, member).
//!
//! There are two encodings. A range by score or by member is first converted to a range of ranks, in O(log n) for the large
//! encoding; ranges of ranks can then be walked, counted or removed.
//!
//! Small sets are one packed buffer in order ([`small`]); past the thresholds a set becomes a table and a B+-tree ([`tree`])
//! and stays that. Scores are never NaN.
//!
//! As in redis-server, a score of -0 becomes 0 when it is added to the small form, and stays -0 in the large one. So the moment at
//! which a set becomes large is visible: code that builds a set must choose the form when redis-server does.

mod bounds;
mod small;
mod tree;

pub use bounds::{LexBound, LexRange, ScoreRange};

use super::item::Item;
use super::packed::Packed;
use super::packed_box::PackedBox;
use super::scored::Scored;
use crate::defrag::{Mover, Progress};
use crate::random::Random;
use crate::settings::Settings;
use crate::table::{Cursor, Table};
use ahash::RandomState;
use std::iter::Rev;
use std::ops::Range;
use tree::{Ranks, Tree};

/// A sorted set.
#[derive(Clone)]
pub struct SortedSet(Form);

#[derive(Clone)]
enum Form {
    Packed(Packed),
    Tree(PackedBox<Tree>),
}

const _: () = assert!(size_of::<SortedSet>() == 9);

/// Bytes a packed buffer may have, whatever the thresholds say.
const PACKED_BYTES_MAX: usize = 1 << 30;

/// The thresholds up to which a sorted set stays small, and the hash function for the members of a large one.
#[derive(Clone)]
pub struct Limits {
    pub entries: usize,
    pub value: usize,
    pub hasher: RandomState,
}

impl Limits {
    pub fn new(settings: &Settings, hasher: &RandomState) -> Self {
        Limits { entries: settings.zset_max_listpack_entries, value: settings.zset_max_listpack_value, hasher: hasher.clone() }
    }
}

/// Conditions and meaning of an addition (ZADD's options).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct AddOptions {
    /// Only members that are not there.
    pub absent: bool,
    /// Only members that are there.
    pub present: bool,
    /// Only to a greater score.
    pub greater: bool,
    /// Only to a lesser score.
    pub less: bool,
    /// The score is added to the old one.
    pub increment: bool,
}

/// The result of an addition, with the member's new score.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Added {
    New(f64),
    Changed(f64),
    Same(f64),
    /// The options did not allow it. Nothing was changed.
    Skipped,
    /// The sum would not be a number. Nothing was changed.
    NotANumber,
}

/// Which end a walk begins at.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Direction {
    Ascending,
    Descending,
}

/// The score that a member gets when it is added to the small form.
pub fn small_score(score: f64) -> f64 {
    if score == 0.0 { 0.0 } else { score }
}

pub fn is_negative_zero(score: f64) -> bool {
    score == 0.0 && score.is_sign_negative()
}

impl Default for SortedSet {
    fn default() -> Self {
        Self::new()
    }
}

impl SortedSet {
    pub const fn new() -> Self {
        SortedSet(Form::Packed(Packed::new()))
    }

    /// An empty set in the form that a set of `entries` members has, the longest of `longest` bytes.
    pub fn sized(entries: usize, longest: usize, limits: &Limits) -> Self {
        if entries > limits.entries || longest > limits.value {
            SortedSet(Form::Tree(PackedBox::new(Tree::with_capacity(entries, limits.hasher.clone()))))
        } else {
            SortedSet::new()
        }
    }

    /// Builds the small form from sorted, distinct members, ignoring the thresholds (for loading); `None` if they do not fit.
    /// A score of -0, which Redis 6 writes into its small form, stays.
    pub fn from_sorted<'a>(members: impl IntoIterator<Item = (Item<'a>, f64)>) -> Option<Self> {
        let mut packed = Packed::new();
        let fits = members.into_iter().all(|(member, score)| small::append(&mut packed, member, score));
        (fits && packed.encoded_bytes() <= PACKED_BYTES_MAX).then_some(SortedSet(Form::Packed(packed)))
    }

    pub fn len(&self) -> usize {
        match &self.0 {
            Form::Packed(packed) => packed.len() / 2,
            Form::Tree(tree) => tree.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The table of a large one, for prefetching.
    #[inline]
    pub fn table(&self) -> Option<&Table> {
        if let Form::Tree(tree) = &self.0 { Some(tree.table()) } else { None }
    }

    /// The name that OBJECT ENCODING returns.
    pub fn encoding(&self) -> &'static str {
        match &self.0 {
            Form::Packed(_) => "listpack",
            Form::Tree(_) => "skiplist",
        }
    }

    /// Heap bytes.
    pub fn bytes(&self) -> usize {
        match &self.0 {
            Form::Packed(packed) => packed.bytes(),
            Form::Tree(tree) => tree.bytes(),
        }
    }

    pub fn score(&self, member: &[u8]) -> Option<f64> {
        match &self.0 {
            Form::Packed(packed) => small::find(packed, member).map(|found| found.score),
            Form::Tree(tree) => tree.score(member),
        }
    }

    /// Sets the score of a member, which need not exist. Returns whether the member is new.
    pub fn insert(&mut self, member: &[u8], score: f64, limits: &Limits) -> bool {
        matches!(self.add(member, score, AddOptions::default(), limits), Added::New(_))
    }

    /// Adds a member or changes its score, as the options allow. `score` is no NaN.
    pub fn add(&mut self, member: &[u8], score: f64, options: AddOptions, limits: &Limits) -> Added {
        match &mut self.0 {
            Form::Packed(packed) => {
                let Some(found) = small::find(packed, member) else {
                    if options.present {
                        return Added::Skipped;
                    }
                    self.make_room(member, limits);
                    self.insert_new(member, score);
                    return Added::New(score);
                };
                let outcome = options.decide(found.score, score);
                if let Added::Changed(score) = outcome {
                    small::remove(packed, found.pos);
                    small::insert(packed, member, small_score(score));
                }
                outcome
            }
            Form::Tree(tree) => {
                let mut outcome = Added::Skipped;
                let found = tree.update(member, |old| {
                    outcome = options.decide(old, score);
                    if let Added::Changed(score) = outcome { Some(score) } else { None }
                });
                match found {
                    Err(hash) if !options.present => {
                        tree.insert(hash, member, score);
                        Added::New(score)
                    }
                    _ => outcome,
                }
            }
        }
    }

    fn insert_new(&mut self, member: &[u8], score: f64) {
        match &mut self.0 {
            Form::Packed(packed) => small::insert(packed, member, small_score(score)),
            Form::Tree(tree) => tree.add_new(member, score),
        }
    }

    /// Adds a new member that comes after all others in the order. The fastest way to build a set.
    pub fn push_last(&mut self, member: &[u8], score: f64, limits: &Limits) {
        self.make_room(member, limits);
        match &mut self.0 {
            Form::Packed(packed) => {
                assert!(small::append(packed, Item::Bytes(member), small_score(score)), "a small sorted set is far below 4 GiB")
            }
            Form::Tree(tree) => tree.push_last(member, score),
        }
    }

    /// Converts the set to the large form if the small one cannot hold another member.
    fn make_room(&mut self, member: &[u8], limits: &Limits) {
        let Form::Packed(packed) = &self.0 else { return };
        let too_many = packed.len() / 2 >= limits.entries;
        if too_many || member.len() > limits.value || packed.encoded_bytes() + member.len() > PACKED_BYTES_MAX {
            self.make_large(&limits.hasher);
        }
    }

    /// Converts the set to the large form if `count` members are too many for the small one.
    pub fn reserve(&mut self, count: usize, limits: &Limits) {
        if count > limits.entries {
            self.make_large(&limits.hasher);
        }
    }

    /// Converts the set to the large form.
    pub fn make_large(&mut self, hasher: &RandomState) {
        if let Form::Packed(packed) = &self.0 {
            let mut tree = Tree::with_capacity(self.len(), hasher.clone());
            small::pairs(packed).for_each(|(member, score)| member.with_bytes(|member| tree.push_last(member, score)));
            self.0 = Form::Tree(PackedBox::new(tree));
        }
    }

    pub fn is_large(&self) -> bool {
        matches!(self.0, Form::Tree(_))
    }

    /// Removes a member; its score if it was there.
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        match &mut self.0 {
            Form::Packed(packed) => {
                let found = small::find(packed, member)?;
                small::remove(packed, found.pos);
                Some(found.score)
            }
            Form::Tree(tree) => tree.remove(member),
        }
    }

    /// Removes the members of these ranks (cut to the length); returns how many.
    pub fn remove_ranks(&mut self, ranks: Range<usize>) -> usize {
        let end = ranks.end.min(self.len());
        let ranks = ranks.start.min(end)..end;
        match &mut self.0 {
            Form::Packed(packed) => small::remove_ranks(packed, ranks.clone()),
            Form::Tree(tree) => tree.remove_ranks(ranks.clone()),
        }
        ranks.len()
    }

    /// Ascending rank (from 0) and score of a member.
    pub fn rank(&self, member: &[u8]) -> Option<(usize, f64)> {
        match &self.0 {
            Form::Packed(packed) => small::rank(packed, member),
            Form::Tree(tree) => tree.rank(member),
        }
    }

    pub fn by_rank(&self, rank: usize) -> Option<(Item<'_>, f64)> {
        match &self.0 {
            Form::Packed(packed) => small::pairs(packed).nth(rank),
            Form::Tree(tree) => tree.by_rank(rank).map(|(member, score)| (Item::Bytes(member), score)),
        }
    }

    /// The ranks of the members with scores in `range`.
    pub fn score_ranks(&self, range: &ScoreRange) -> Range<usize> {
        match &self.0 {
            Form::Packed(packed) => small::score_ranks(packed, range),
            Form::Tree(tree) => tree.score_ranks(range),
        }
    }

    /// The ranks of the members with a score of 0 or -0.
    pub fn zero_ranks(&self) -> Range<usize> {
        self.score_ranks(&ScoreRange { min: 0.0, max: 0.0, min_excluded: false, max_excluded: false })
    }

    /// The ranks of the members in `range`, where all scores are equal.
    pub fn lex_ranks(&self, range: &LexRange<'_>) -> Range<usize> {
        match &self.0 {
            Form::Packed(packed) => small::lex_ranks(packed, range),
            Form::Tree(tree) => tree.lex_ranks(range),
        }
    }

    /// The members of these ranks (cut to the length) with their scores, from either end of them.
    pub fn range(&self, ranks: Range<usize>, direction: Direction) -> Entries<'_> {
        let end = ranks.end.min(self.len());
        let ranks = ranks.start.min(end)..end;
        Entries(match (&self.0, direction) {
            (Form::Packed(packed), Direction::Ascending) => {
                let mut pairs = small::pairs(packed);
                if ranks.start > 0 {
                    pairs.nth(ranks.start - 1);
                }
                Walk::Packed(pairs.take(ranks.len()))
            }
            (Form::Packed(packed), Direction::Descending) => {
                let pairs: Vec<_> = small::pairs(packed).skip(ranks.start).take(ranks.len()).collect();
                Walk::PackedBack(pairs.into_iter().rev())
            }
            (Form::Tree(tree), Direction::Ascending) => Walk::Tree(Ahead::new(tree.ranks(ranks))),
            (Form::Tree(tree), Direction::Descending) => Walk::TreeBack(Ahead::new(tree.ranks(ranks).rev())),
        })
    }

    /// All members in ascending order.
    pub fn iter(&self) -> Entries<'_> {
        self.range(0..self.len(), Direction::Ascending)
    }

    /// A random member; each is equally likely.
    pub fn random(&self, random: &mut Random) -> Option<(Item<'_>, f64)> {
        match &self.0 {
            Form::Packed(_) => self.by_rank(random.below(self.len() as u64) as usize),
            Form::Tree(tree) => tree.random(random).map(|(member, score)| (Item::Bytes(member), score)),
        }
    }

    /// Visits at least `want` members from `cursor` on; `None`: the end was reached. The small form is visited whole.
    pub fn scan(&self, cursor: Cursor, want: usize, visit: &mut impl FnMut(&[u8], f64)) -> Option<Cursor> {
        match &self.0 {
            Form::Packed(packed) => {
                small::pairs(packed).for_each(|(member, score)| member.with_bytes(|member| visit(member, score)));
                None
            }
            Form::Tree(tree) => tree.scan(cursor, want, visit),
        }
    }

    /// Moves some of the blocks. Returns where to go on; `None` at the end.
    pub fn defragment(&mut self, from: Progress, mover: &mut Mover) -> Option<Progress> {
        match &mut self.0 {
            Form::Packed(packed) => {
                packed.defragment(mover);
                None
            }
            Form::Tree(tree) => tree.moved(mover).defragment(from, mover),
        }
    }

    /// Frees about `budget` members; true when nothing is left. The set must not be used otherwise afterwards.
    pub fn free_some(&mut self, budget: usize) -> bool {
        match &mut self.0 {
            Form::Packed(packed) => {
                packed.clear();
                true
            }
            Form::Tree(tree) => tree.free_some(budget),
        }
    }

    /// Panics if order, table or counts are wrong. For tests.
    pub fn check_invariants(&self) {
        match &self.0 {
            Form::Packed(packed) => {
                packed.check_invariants();
                assert_eq!(packed.len() % 2, 0, "a score for each member");
                let pairs: Vec<_> = small::pairs(packed).map(|(member, score)| (score, member.to_vec())).collect();
                assert!(pairs.is_sorted_by(|a, b| a < b), "members ascend by (score, member)");
            }
            Form::Tree(tree) => tree.check_invariants(),
        }
    }
}

impl AddOptions {
    /// The result for a member that exists, with the score `old`.
    fn decide(self, old: f64, given: f64) -> Added {
        if self.absent {
            return Added::Skipped;
        }
        let new = if self.increment { old + given } else { given };
        if new.is_nan() {
            Added::NotANumber
        } else if (self.greater && new <= old) || (self.less && new >= old) {
            Added::Skipped
        } else if new == old {
            Added::Same(old)
        } else {
            Added::Changed(new)
        }
    }
}

/// Members with their scores, walked in one direction.
pub struct Entries<'a>(Walk<'a>);

enum Walk<'a> {
    Packed(std::iter::Take<small::Pairs<'a>>),
    PackedBack(Rev<std::vec::IntoIter<(Item<'a>, f64)>>),
    Tree(Ahead<'a, Ranks<'a>>),
    TreeBack(Ahead<'a, Rev<Ranks<'a>>>),
}

impl<'a> Iterator for Entries<'a> {
    type Item = (Item<'a>, f64);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let block = match &mut self.0 {
            Walk::Packed(pairs) => return pairs.next(),
            Walk::PackedBack(pairs) => return pairs.next(),
            Walk::Tree(ranks) => ranks.next()?,
            Walk::TreeBack(ranks) => ranks.next()?,
        };
        Some((Item::Bytes(block.member()), block.score()))
    }
}

/// An iterator that prefetches the next blocks, as these are spread over the heap.
struct Ahead<'a, I> {
    blocks: I,
    /// Blocks already taken from `blocks`, the next one at `at`.
    ring: [Option<Scored<'a>>; AHEAD],
    at: usize,
}

/// How many blocks are prefetched.
const AHEAD: usize = 8;

impl<'a, I: Iterator<Item = Scored<'a>>> Ahead<'a, I> {
    fn new(mut blocks: I) -> Self {
        let ring = std::array::from_fn(|_| blocks.next().inspect(|block| block.prefetch()));
        Ahead { blocks, ring, at: 0 }
    }

    #[inline]
    fn next(&mut self) -> Option<Scored<'a>> {
        let following = self.blocks.next().inspect(|block| block.prefetch());
        let block = std::mem::replace(&mut self.ring[self.at], following);
        self.at = (self.at + 1) % AHEAD;
        block
    }
}

#[cfg(test)]
mod tests;
