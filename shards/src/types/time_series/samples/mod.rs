//! The samples of a series, in the order of their times.
//!
//! ```text
//! blocks (pco) ─ head (Gorilla) ─ last
//! ```
//!
//! Appending, and changing the last sample, decode nothing. Any other change rewrites one block. Copies share their blocks. No reply
//! and no file shows where the blocks end.

mod block;
mod gorilla;
mod reader;

pub(super) use gorilla::Gorilla;
pub(super) use reader::{SampleFilter, SampleReader};

use crate::defrag::Mover;
use block::Block;
use std::collections::VecDeque;
use std::sync::Arc;

const BLOCK_SAMPLES: usize = if cfg!(test) { 16 } else { 1024 };
/// A new block has so many before it packed again, if late samples have loosened them.
const REPACKED_BLOCKS: usize = 3;
/// The counters of an [`Arc`].
const SHARING_BYTES: usize = 16;

type Blocks = VecDeque<Arc<Block>>;

#[derive(Clone, Copy, Default, Debug)]
pub struct Sample {
    /// Milliseconds since 1970.
    pub time: u64,
    pub value: f64,
}

#[derive(Clone, Default)]
pub(super) struct Samples {
    blocks: Option<Arc<Blocks>>,
    head: Option<Box<Gorilla>>,
    /// `None`: there are no samples at all.
    last: Option<Sample>,
    /// Earlier samples are removed, although the first block or the head may still hold them.
    floor: u64,
}

/// Decoded samples.
#[derive(Default)]
struct Columns {
    times: Vec<u64>,
    values: Vec<f64>,
}

impl Columns {
    #[inline]
    fn push(&mut self, sample: Sample) {
        self.times.push(sample.time);
        self.values.push(sample.value);
    }

    fn get(&self, at: usize) -> Option<Sample> {
        Some(Sample { time: *self.times.get(at)?, value: self.values[at] })
    }

    fn iter(&self) -> impl DoubleEndedIterator<Item = Sample> {
        self.times.iter().zip(&self.values).map(|(&time, &value)| Sample { time, value })
    }

    /// The positions of the samples from `from` to `to`.
    fn within(&self, from: u64, to: u64) -> std::ops::Range<usize> {
        let start = self.times.partition_point(|&time| time < from);
        start..start + self.times[start..].partition_point(|&time| time <= to)
    }

    fn remove(&mut self, from: u64, to: u64) -> usize {
        let range = self.within(from, to);
        self.times.drain(range.clone());
        self.values.drain(range).len()
    }
}

impl Samples {
    pub(super) fn last(&self) -> Option<Sample> {
        self.last
    }

    /// About the number of samples.
    pub(super) fn weight(&self) -> usize {
        self.blocks().len() * BLOCK_SAMPLES + self.head.as_ref().map_or(0, |head| head.len)
    }

    pub(super) fn count_from(&self, from: u64) -> usize {
        let from = from.max(self.floor);
        let at = self.part_of(from);
        let rest =
            self.blocks().range(at..).map(|block| block.len()).sum::<usize>() + self.head.as_ref().map_or(0, |head| head.len);
        let earlier = if from == 0 { 0 } else { self.columns(at).within(0, from - 1).len() };
        rest + usize::from(self.last.is_some()) - earlier
    }

    pub(super) fn bytes(&self) -> usize {
        let list =
            self.blocks.as_ref().map_or(0, |list| SHARING_BYTES + size_of::<Blocks>() + list.capacity() * size_of::<usize>());
        let blocks: usize = self.blocks().iter().map(|block| SHARING_BYTES + size_of::<Block>() + block.bytes()).sum();
        list + blocks + self.head.as_ref().map_or(0, |head| size_of::<Gorilla>() + 8 * head.words.capacity())
    }

    /// Adds a sample that is later than all others.
    pub(super) fn push(&mut self, sample: Sample) {
        let Some(former) = self.last.replace(sample) else { return };
        let Some(head) = &mut self.head else { return self.head = Some(Box::new(Gorilla::new(former))) };
        head.push(former);
        if head.len >= BLOCK_SAMPLES {
            self.seal_head();
        }
    }

    /// Sets the value at a time to what `choose` makes of the present one. Nothing changes if that fails.
    pub(super) fn upsert<E>(&mut self, time: u64, choose: impl FnOnce(Option<f64>) -> Result<f64, E>) -> Result<f64, E> {
        if let Some(last) = self.last.as_mut().filter(|last| last.time == time) {
            return choose(Some(last.value)).inspect(|&value| last.value = value);
        } else if self.last.is_none_or(|last| last.time < time) {
            return choose(None).inspect(|&value| self.push(Sample { time, value }));
        } else if time < self.floor {
            self.purge();
        }
        let part = self.part_of(time);
        let mut columns = self.columns(part);
        let same = columns.within(time, time);
        let value = choose(columns.values[same.clone()].first().copied())?;
        columns.times.splice(same.clone(), [time]);
        columns.values.splice(same, [value]);
        self.replace(part, &columns);
        Ok(value)
    }

    /// Removes the samples from `from` to `to`, and returns their number.
    pub(super) fn remove(&mut self, from: u64, to: u64) -> usize {
        self.purge();
        let first = self.part_of(from);
        let last = self.part_of(to);
        let mut removed = self.remove_in(last, from, to);
        if first < last {
            removed += self.blocks_mut().drain(first + 1..last).map(|block| block.len()).sum::<usize>();
            removed += self.remove_in(first, from, to);
        }
        if let Some(newest) = self.blocks().len().checked_sub(1).filter(|_| self.last.is_none()) {
            let columns = self.columns(newest);
            self.blocks_mut().pop_back();
            self.replace(newest, &columns);
        }
        self.shrink();
        removed
    }

    /// Removes the samples before a time that is not later than the last one.
    pub(super) fn trim(&mut self, floor: u64) {
        self.floor = self.floor.max(floor);
        while self.blocks().front().is_some_and(|block| block.span()[1] < floor) {
            self.blocks_mut().pop_front();
            self.shrink();
        }
        // A short series drops the older half of its head, and never fills a block.
        if self
            .head
            .as_ref()
            .is_some_and(|head| head.len >= BLOCK_SAMPLES / 16 && head.first.time.midpoint(head.last.time) < floor)
        {
            self.purge();
        }
    }

    pub(super) fn unshare(&mut self) {
        self.blocks.iter_mut().flat_map(Arc::make_mut).for_each(|block| _ = Arc::make_mut(block));
    }

    /// Frees about so many samples. Returns whether only the head is left.
    pub(super) fn free_some(&mut self, samples: usize) -> bool {
        self.blocks.as_mut().and_then(Arc::get_mut).is_none_or(|blocks| {
            blocks.truncate(blocks.len().saturating_sub(1 + samples / BLOCK_SAMPLES));
            blocks.is_empty()
        })
    }

    /// Moves one block, or behind the last one all the rest. Returns whether more follows.
    pub(super) fn defragment(&mut self, at: usize, mover: &mut Mover) -> bool {
        if let Some(block) = self.blocks.as_mut().and_then(Arc::get_mut).and_then(|blocks| blocks.get_mut(at)) {
            if mover.wants(&**block) {
                *block = Arc::new(Block::clone(block));
            }
            Arc::get_mut(block).into_iter().for_each(|block| block.defragment(mover));
            return true;
        }
        if let Some(blocks) = self.blocks.as_mut().filter(|blocks| mover.wants(&***blocks) | mover.wants(blocks.as_slices().0)) {
            let mut moved = Blocks::with_capacity(blocks.capacity());
            moved.extend(blocks.iter().cloned());
            *blocks = Arc::new(moved);
        }
        if let Some(head) = self.head.as_mut().map(|head| mover.boxed(head)) {
            mover.vec(&mut head.words);
        }
        false
    }

    fn blocks(&self) -> &Blocks {
        static NONE: Blocks = Blocks::new();
        self.blocks.as_deref().unwrap_or(&NONE)
    }

    fn blocks_mut(&mut self) -> &mut Blocks {
        Arc::make_mut(self.blocks.get_or_insert_default())
    }

    fn shrink(&mut self) {
        self.blocks.take_if(|blocks| blocks.is_empty());
        if self.blocks().capacity() > 4 * self.blocks().len() {
            self.blocks_mut().shrink_to_fit();
        }
    }

    /// The part to which a time belongs. Each block is a part, and the head with the last sample is the last part.
    fn part_of(&self, time: u64) -> usize {
        self.blocks().partition_point(|block| block.span()[1] < time)
    }

    fn columns(&self, part: usize) -> Columns {
        let mut columns = Columns::default();
        self.unpack(part, &mut columns);
        columns
    }

    fn unpack(&self, part: usize, out: &mut Columns) {
        out.times.clear();
        out.values.clear();
        if let Some(block) = self.blocks().get(part) {
            return block.unpack(out);
        }
        self.head.iter().for_each(|head| head.unpack(out));
        self.last.into_iter().for_each(|last| out.push(last));
    }

    fn replace(&mut self, part: usize, columns: &Columns) {
        let Columns { times, values } = columns;
        let mut samples = columns.iter();
        if part == self.blocks().len() {
            self.last = samples.next_back();
            self.head = Gorilla::of(samples).map(Box::new);
            if times.len() > BLOCK_SAMPLES {
                self.seal_head();
            }
        } else if times.len() > BLOCK_SAMPLES * 3 / 2 {
            let half = times.len() / 2;
            self.blocks_mut()[part] = Arc::new(Block::packed(&times[half..], &values[half..]));
            self.blocks_mut().insert(part, Arc::new(Block::packed(&times[..half], &values[..half])));
        } else if let Some(loose) = Gorilla::of(samples) {
            self.blocks_mut()[part] = Arc::new(Block::Loose(Box::new(loose)));
        } else {
            self.blocks_mut().remove(part);
        }
    }

    #[cold]
    fn seal_head(&mut self) {
        let head = self.head.take();
        let blocks = self.blocks_mut();
        blocks.extend(head.map(|head| Arc::new(Block::Loose(head))));
        for block in blocks.iter_mut().rev().take(1 + REPACKED_BLOCKS).filter(|block| matches!(***block, Block::Loose(_))) {
            let mut columns = Columns::default();
            block.unpack(&mut columns);
            *block = Arc::new(Block::packed(&columns.times, &columns.values));
        }
    }

    fn remove_in(&mut self, part: usize, from: u64, to: u64) -> usize {
        let mut columns = self.columns(part);
        let removed = columns.remove(from, to);
        if removed > 0 {
            self.replace(part, &columns);
        }
        removed
    }

    /// Drops what is stored below the floor.
    fn purge(&mut self) {
        if let Some(below) = std::mem::take(&mut self.floor).checked_sub(1) {
            self.remove(0, below);
        }
    }
}
