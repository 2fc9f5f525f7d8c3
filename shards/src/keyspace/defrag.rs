//! Defragmentation of a shard: a [`Walk`] that moves tables, entries and values with a [`Mover`].
//!
//! An entry that holds its whole value is judged by its address, and is read only if it moves.

use super::entry::OWNS_BLOCKS;
use super::walk::{Visitor, Walk};
use super::{OwnedEntry, ValueMut};
use crate::defrag::{Mover, Progress};
use crate::shard::{Shard, Stats};
use crate::table::{Cursor, PointerTable};
use kvheap::Account;

/// What it costs to read an entry, in examined blocks.
const READ_WORK: usize = 4;

impl Shard {
    /// Continues a walk for the mover's budget, which must not be 0; false at the end.
    pub fn defragment(&mut self, walk: &mut Walk, mover: Mover) -> bool {
        let _account = Account::Data.enter();
        let mut visitor = Defragmenter { mover, stats: &mut self.stats };
        let has_more = walk.step(&mut self.dbs, &mut visitor);
        visitor.stats.defrag_hits += visitor.mover.hits;
        visitor.stats.defrag_misses += visitor.mover.misses;
        has_more
    }
}

struct Defragmenter<'a> {
    mover: Mover,
    stats: &'a mut Stats,
}

impl Visitor for Defragmenter<'_> {
    fn enter(&mut self, table: &mut PointerTable<OwnedEntry>, cursor: Cursor) {
        table.defragment_page(cursor, &mut self.mover);
    }

    #[inline]
    fn selects(&mut self, word: u64) -> bool {
        let selects = word & OWNS_BLOCKS != 0 || self.mover.examine(word as usize);
        self.stats.defrag_key_misses += u64::from(!selects);
        selects
    }

    fn visit(&mut self, entry: &mut OwnedEntry, from: Progress) -> Option<Progress> {
        let (hits, mover) = (self.mover.hits, &mut self.mover);
        mover.spend(READ_WORK);
        if from == Progress::START {
            entry.defragment(mover);
        }
        let next = match entry.value_mut() {
            ValueMut::Integer(_) | ValueMut::Short(_) | ValueMut::Long(_) | ValueMut::Compressed(_) | ValueMut::Stored(_) => None,
            ValueMut::List(list) => list.defragment(from, mover),
            ValueMut::Hash(hash) => hash.defragment(from, mover),
            ValueMut::Set(set) => set.defragment(from, mover),
            ValueMut::SortedSet(zset) => zset.defragment(from, mover),
            ValueMut::Stream(stream) => stream.defragment(from, mover),
            ValueMut::Extension(value) => value.defragment(from, mover),
        };
        // A key counts once, by its first part.
        let keys = if mover.hits > hits { &mut self.stats.defrag_key_hits } else { &mut self.stats.defrag_key_misses };
        *keys += u64::from(from == Progress::START);
        next
    }

    fn is_spent(&self) -> bool {
        self.mover.is_spent()
    }
}
