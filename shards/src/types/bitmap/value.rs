//! A bitmap: its length, and the containers that have set bits.
//!
//! The map of containers is kept here and not by the `roaring` crate, whose maps can be neither saved nor freed in slices.

use super::container::{CONTAINER_BITS, CONTAINER_BYTES, Container, OVERHEAD_BYTES};
use crate::defrag::Mover;
use roaring::RoaringBitmap;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;

/// Bytes of contents that weigh as much as one element of a collection.
const BYTES_PER_WEIGHT: usize = 32;

/// Stands for a string of `len` bytes. Positions of bits are those of SETBIT.
#[derive(Clone, Default)]
pub(crate) struct Bitmap {
    /// In bytes. No bit behind them is set.
    len: usize,
    /// By the position of their first bit, divided by [`CONTAINER_BITS`].
    containers: BTreeMap<usize, Box<Container>>,
    /// The sum of the containers' [`Container::encoded_bytes`].
    contents_bytes: usize,
}

impl Bitmap {
    pub(crate) fn of_string(bytes: &[u8]) -> Bitmap {
        let containers = bytes.chunks(CONTAINER_BYTES).map(Container::of_string);
        Bitmap::of_containers(bytes.len(), containers.enumerate().filter_map(|(index, container)| Some((index, container?))))
    }

    pub(super) fn of_containers(len: usize, containers: impl IntoIterator<Item = (usize, Box<Container>)>) -> Bitmap {
        let containers = BTreeMap::from_iter(containers);
        let contents_bytes = containers.values().map(|container| container.encoded_bytes()).sum();
        Bitmap { len, containers, contents_bytes }
    }

    /// Combines bitmaps into one that is as long as the longest. `combine` gets the same 65,536 bits of each, and must make no bit
    /// where none of them has one.
    pub(crate) fn combined(sources: &[&Bitmap], combine: impl Fn(&[&RoaringBitmap]) -> RoaringBitmap) -> Bitmap {
        let len = sources.iter().map(|source| source.len).max().unwrap_or(0);
        let mut indexes = BTreeSet::new();
        sources.iter().for_each(|source| indexes.extend(source.containers.keys().copied()));
        let none = RoaringBitmap::new();
        let container_at = |index: usize| {
            let parts: Vec<_> = sources.iter().map(|source| source.bits_at(index).unwrap_or(&none)).collect();
            Some((index, Container::new(combine(&parts))?))
        };
        Bitmap::of_containers(len, indexes.into_iter().filter_map(container_at))
    }

    /// The bitmap with all bits inverted. That takes [`Bitmap::inverting_bytes`], which the caller has to limit.
    pub(crate) fn inverted(&self) -> Bitmap {
        let container_at = |index: usize| {
            let mut bits = RoaringBitmap::new();
            bits.insert_range(0..(self.len * 8 - index * CONTAINER_BITS).min(CONTAINER_BITS) as u32);
            self.bits_at(index).into_iter().for_each(|own| bits -= own);
            Some((index, Container::new(bits)?))
        };
        Bitmap::of_containers(self.len, (0..self.len.div_ceil(CONTAINER_BYTES)).filter_map(container_at))
    }

    /// About how much more memory the inverted bitmap takes than this one.
    pub(crate) fn inverting_bytes(&self) -> usize {
        (self.len.div_ceil(CONTAINER_BYTES) - self.containers.len()) * OVERHEAD_BYTES
    }

    /// The length in bytes.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Sets the length in bytes. No bit behind it may be set.
    pub(crate) fn set_len(&mut self, len: usize) {
        self.len = len;
    }

    pub(crate) fn get(&self, at: usize) -> bool {
        self.bits_at(at / CONTAINER_BITS).is_some_and(|bits| bits.contains(within(at)))
    }

    /// Sets or clears a bit within the length, and returns what it was.
    pub(crate) fn set(&mut self, at: usize, bit: bool) -> bool {
        debug_assert!(!bit || at / 8 < self.len);
        if self.get(at) == bit {
            return bit;
        }
        let index = at / CONTAINER_BITS;
        if let Some(container) = self.containers.get_mut(&index) {
            self.contents_bytes -= container.encoded_bytes();
            container.flip(within(at));
            self.contents_bytes += container.encoded_bytes();
            if container.count() == 0 {
                self.containers.remove(&index);
            }
        } else if let Some(container) = Container::new(RoaringBitmap::from([within(at)])) {
            self.contents_bytes += container.encoded_bytes();
            self.containers.insert(index, container);
        }
        !bit
    }

    /// The string's bytes from number `first` on. Zeros follow its end.
    pub(crate) fn read<const N: usize>(&self, first: usize) -> [u8; N] {
        std::array::from_fn(|byte| (0..8).fold(0, |bits, bit| bits << 1 | u8::from(self.get((first + byte) * 8 + bit))))
    }

    /// Overwrites the string's bytes from number `first` on. Those behind its end must be zero.
    pub(crate) fn write(&mut self, first: usize, bytes: &[u8]) {
        (0..bytes.len() * 8).for_each(|bit| _ = self.set(first * 8 + bit, bytes[bit / 8] & (0x80 >> (bit % 8)) != 0));
    }

    /// Set bits from `first` to `last`.
    pub(crate) fn count_ones(&self, first: usize, last: usize) -> u64 {
        let count = |(index, container): (usize, &Container)| {
            let start = index * CONTAINER_BITS;
            container.bits().range_cardinality(within(first.max(start))..=within(last.min(start + CONTAINER_BITS - 1)))
        };
        self.containers(first / CONTAINER_BITS..=last / CONTAINER_BITS).map(count).sum()
    }

    /// The first bit from `first` to `last` that is `bit`.
    pub(crate) fn find(&self, first: usize, last: usize, bit: bool) -> Option<usize> {
        let mut from = first;
        for (index, container) in self.containers(first / CONTAINER_BITS..=last / CONTAINER_BITS) {
            let start = index * CONTAINER_BITS;
            if !bit && from < start {
                break;
            }
            if let Some(at) = container.find(within(from.max(start)), bit) {
                return Some(start + at as usize).filter(|at| *at <= last);
            }
            from = start + CONTAINER_BITS;
        }
        (!bit && from <= last).then_some(from)
    }

    /// The containers with these indexes, in order.
    pub(super) fn containers(
        &self,
        indexes: impl RangeBounds<usize>,
    ) -> impl DoubleEndedIterator<Item = (usize, &Container)> + Clone {
        self.containers.range(indexes).map(|(index, container)| (*index, &**container))
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.containers.len() * OVERHEAD_BYTES + self.contents_bytes
    }

    /// One for each container, and more for its contents.
    pub(super) fn total_weight(&self) -> usize {
        self.containers.len() + self.contents_bytes / BYTES_PER_WEIGHT
    }

    /// Drops containers of about this weight, and at least one. True if none is left.
    pub(super) fn drop_containers(&mut self, weight: usize) -> bool {
        let left = self.total_weight().saturating_sub(weight.max(1));
        while self.total_weight() > left
            && let Some((_, container)) = self.containers.pop_last()
        {
            self.contents_bytes -= container.encoded_bytes();
        }
        self.containers.is_empty()
    }

    /// Moves the first container from index `from` on, and returns its index. The crate does not tell where its blocks are, so they
    /// move with the box that was allocated beside them.
    pub(super) fn defragment_container(&mut self, from: usize, mover: &mut Mover) -> Option<usize> {
        let (index, container) = self.containers.range_mut(from..).next()?;
        if mover.wants(&**container) {
            *container = container.clone();
        }
        Some(*index)
    }

    fn bits_at(&self, index: usize) -> Option<&RoaringBitmap> {
        self.containers.get(&index).map(|container| container.bits())
    }
}

/// A bit's position in its container.
fn within(at: usize) -> u32 {
    (at % CONTAINER_BITS) as u32
}

/// A container's part of [`Bitmap::total_weight`].
pub(super) fn weight_of(container: &Container) -> usize {
    1 + container.encoded_bytes() / BYTES_PER_WEIGHT
}
