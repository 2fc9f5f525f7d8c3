//! The entries of a stream, in blocks, and metadata about past additions and deletions.

use super::block::{Block, BlockLimits, Entry};
use super::id::StreamId;
use super::sorted::{HasId, Sorted};
use crate::defrag::{Mover, Progress};
use crate::value::item::Item;
use crate::{Change, Version};

/// Maximum number of bytes preallocated for a new block.
const RESERVED_BYTES_MAX: usize = 4096;

#[derive(Clone, Default)]
pub struct Log {
    blocks: Sorted<Block>,
    len: usize,
    /// The greatest id that the stream has had; new entries have greater ones.
    pub last_id: StreamId,
    /// The greatest id deleted individually (not by trimming the front); 0-0 if none.
    pub max_deleted_id: StreamId,
    /// Entries that were ever added.
    pub added: u64,
}

/// A log's counters and some of its blocks, the last one last.
pub struct LogImage {
    counters: Log,
    blocks: Vec<Block>,
}

/// Which entries stay when a stream is trimmed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keep {
    /// So many of the newest.
    Newest(u64),
    /// Those with this id and greater ones.
    From(StreamId),
}

impl Log {
    pub(super) fn unshare(&mut self) {
        self.blocks.unshare();
    }

    pub(super) fn run_count(&self) -> usize {
        self.blocks.run_count()
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn blocks(&self) -> impl Iterator<Item = &Block> {
        self.blocks.iter()
    }

    /// The blocks from a position on, each with its position. The first position is at least [`StreamId::MIN`].
    pub fn blocks_from(&self, position: StreamId) -> impl Iterator<Item = (StreamId, &Block)> {
        self.blocks.from(position).map(|block| (block.id(), block)).skip_while(move |(id, _)| *id < position)
    }

    pub fn last_block(&self) -> Option<&Block> {
        self.blocks.last()
    }

    /// The block that would have an entry.
    pub fn block_of(&self, id: StreamId) -> Option<&Block> {
        self.blocks.up_to(id).next()
    }

    /// The blocks that a trim may change, after `added` more entries.
    pub fn blocks_to_trim(&self, keep: Keep, added: usize) -> impl Iterator<Item = &Block> {
        let mut left = self.len + added;
        self.blocks.iter().take_while(move |block| {
            left -= block.len();
            match keep {
                Keep::Newest(count) => (left + block.len()) as u64 > count,
                Keep::From(id) => block.id() < id,
            }
        })
    }

    /// `blocks`: copies of those that are about to change, and then of [`Log::last_block`].
    pub fn image(&self, blocks: Vec<Block>) -> LogImage {
        LogImage { counters: Log { blocks: Sorted::default(), ..*self }, blocks }
    }

    pub fn restore(&mut self, image: &LogImage) {
        let mut blocks = std::mem::take(&mut self.blocks);
        let last = image.blocks.last().map(Block::id);
        while let Some(added) = blocks.last().map(Block::id).filter(|id| Some(*id) > last) {
            blocks.remove(added);
        }
        for block in &image.blocks {
            blocks.remove(block.id());
            blocks.insert(block.clone());
        }
        *self = Log { blocks, ..image.counters };
    }

    pub fn block_count(&self) -> usize {
        self.blocks.len()
    }

    /// Number of nodes in the index of blocks.
    pub fn node_count(&self) -> usize {
        1 + self.blocks.run_count()
    }

    /// The id of the oldest entry; 0-0 if there is none.
    pub fn first(&self) -> StreamId {
        self.blocks.first().and_then(|block| block.entries().next()).map(|entry| entry.id).unwrap_or_default()
    }

    /// The id of the newest entry; 0-0 if there is none.
    pub fn newest(&self) -> StreamId {
        self.blocks.last().map(Block::last).unwrap_or_default()
    }

    /// Adds an entry. Its id must be greater than `last_id`.
    pub fn push<'f>(&mut self, id: StreamId, fields: impl Iterator<Item = (Item<'f>, Item<'f>)> + Clone, limits: &BlockLimits) {
        debug_assert!(id > self.last_id || self.len == 0 && id > StreamId::MIN);
        let is_in = self.blocks.last_mut().is_some_and(|block| {
            block.push(id, fields.clone(), limits) || {
                block.finish();
                false
            }
        });
        if !is_in {
            let mut block = Block::new(id);
            // It will be about as large as the one before.
            block.reserve(self.blocks.last().map_or(0, Block::bytes).min(RESERVED_BYTES_MAX));
            let fits = block.push(id, fields, limits);
            debug_assert!(fits, "a block takes one entry of any size");
            self.blocks.insert(block);
        }
        self.count_new(id);
    }

    /// Adds an entry with the field names of the newest one, if [`Block::push_like`] can. False: nothing is changed.
    #[inline]
    pub fn push_like(&mut self, id: StreamId, values: &[Item<'_>], limits: &BlockLimits) -> bool {
        let is_in = self.blocks.last_mut().is_some_and(|block| block.push_like(id, values, limits));
        if is_in {
            self.count_new(id);
        }
        is_in
    }

    /// Appends a log from which no entry was removed. Returns false and changes nothing unless all its ids are greater than
    /// `last_id`.
    pub fn append(&mut self, later: Log) -> bool {
        if later.is_empty() || later.first() <= self.last_id {
            return later.is_empty();
        }
        (self.len, self.added, self.last_id) = (self.len + later.len, self.added + later.added, later.last_id);
        self.blocks.append(later.blocks);
        true
    }

    fn count_new(&mut self, id: StreamId) {
        self.len += 1;
        self.added = self.added.wrapping_add(1);
        self.last_id = id;
    }

    /// Removes an entry; false if it is not there.
    pub fn delete(&mut self, id: StreamId) -> bool {
        let Some(block) = self.blocks.at_or_before(id) else { return false };
        if !block.remove(id) {
            return false;
        }
        let (block_id, is_empty) = (block.id(), block.is_empty());
        if is_empty {
            self.blocks.remove(block_id);
        }
        self.len -= 1;
        self.max_deleted_id = self.max_deleted_id.max(id);
        true
    }

    /// First step of an unlimited trim: detaches the oldest entries thousands at a time, and returns them to be freed later.
    pub fn take_oldest(&mut self, keep: Keep) -> Log {
        let (before, len) = (self.len, &mut self.len);
        let blocks = self.blocks.take_runs(|run| {
            let left = *len - run.iter().map(Block::len).sum::<usize>();
            let goes = match keep {
                Keep::Newest(count) => left as u64 >= count,
                Keep::From(id) => run.last().is_some_and(|block| block.last() < id),
            };
            *len = if goes { left } else { *len };
            goes
        });
        Log { blocks, len: before - self.len, ..Log::default() }
    }

    /// Removes the oldest entries and returns their number. `whole_blocks`: removes whole blocks only. `limit`: stops before a
    /// block that would take the total above this many entries; 0: no limit.
    pub fn trim(&mut self, keep: Keep, whole_blocks: bool, limit: u64) -> usize {
        let before = self.len;
        while let Some(block) = self.blocks.first_mut() {
            let entries = block.len();
            let surplus = match keep {
                Keep::Newest(count) => (self.len as u64).saturating_sub(count).min(entries as u64) as usize,
                Keep::From(id) if block.last() < id => entries,
                Keep::From(_) if whole_blocks => 0,
                Keep::From(id) => block.entries().take_while(|entry| entry.id < id).count(),
            };
            let is_over = limit != 0 && (before - self.len + entries) as u64 > limit;
            if surplus == 0 || is_over || whole_blocks && surplus < entries {
                break;
            }
            self.len -= surplus;
            if surplus < entries {
                block.remove_first(surplus);
                break;
            }
            let id = block.id();
            self.blocks.remove(id);
        }
        before - self.len
    }

    /// The entries from `from` to `to`, both included.
    pub fn range(&self, from: StreamId, to: StreamId) -> impl Iterator<Item = Entry<'_>> {
        let entries = self.blocks.from(from).flat_map(Block::entries);
        entries.skip_while(move |entry| entry.id < from).take_while(move |entry| entry.id <= to)
    }

    /// The same, the newest first.
    pub fn range_back(&self, from: StreamId, to: StreamId) -> impl Iterator<Item = Entry<'_>> {
        let entries = self.blocks.up_to(to).flat_map(|block| block.entries().collect::<Vec<_>>().into_iter().rev());
        entries.skip_while(move |entry| entry.id > to).take_while(move |entry| entry.id >= from)
    }

    pub fn get(&self, id: StreamId) -> Option<Entry<'_>> {
        self.range(id, id).next()
    }

    /// Whether an entry from `id` on may have been deleted individually, so that the number of entries after `id` is unknown.
    pub(super) fn may_lack_after(&self, id: StreamId, version: Version) -> bool {
        let deleted = self.max_deleted_id;
        self.len > 0 && deleted != StreamId::MIN && id <= deleted && (self.first() <= deleted || version.has(Change::StreamLag))
    }

    /// How many entries had been added when `id` was the newest; `None` if that cannot be told.
    pub fn added_up_to(&self, id: StreamId, version: Version) -> Option<u64> {
        if self.added == 0 {
            return Some(0);
        }
        if id > self.last_id {
            return None;
        }
        if self.len > 0 && id != StreamId::MIN && id < self.max_deleted_id && version.has(Change::StreamLag) {
            return None;
        }
        if self.len == 0 || id == self.last_id {
            return Some(self.added);
        }
        let first = self.first();
        let gone = self.added.wrapping_sub(self.len as u64);
        let is_whole = self.max_deleted_id == StreamId::MIN || self.max_deleted_id < first;
        (is_whole && id <= first).then(|| gone.wrapping_add(u64::from(id == first)))
    }

    /// Moves some of the blocks. Returns where to go on; `None` at the end.
    pub fn defragment(&mut self, from: Progress, mover: &mut Mover) -> Option<Progress> {
        self.blocks.defragment(from, mover, Block::defragment)
    }

    /// Frees some of the entries. False: there are none any more.
    pub(super) fn free_some(&mut self) -> bool {
        let freed = self.blocks.pop_run();
        self.len -= freed.iter().flat_map(|run| run.iter()).map(Block::len).sum::<usize>();
        freed.is_some()
    }

    /// Heap bytes.
    pub fn bytes(&self) -> usize {
        self.blocks.bytes() + self.blocks.iter().map(Block::bytes).sum::<usize>()
    }

    #[cfg(test)]
    pub fn check_invariants(&self) {
        self.blocks.check_invariants();
        self.blocks.iter().for_each(Block::check_invariants);
        assert_eq!(self.len, self.blocks.iter().map(Block::len).sum::<usize>());
        assert!(self.range(StreamId::MIN, StreamId::MAX).map(|entry| entry.id).is_sorted_by(|a, b| a < b));
        assert!(self.newest() <= self.last_id);
    }
}
