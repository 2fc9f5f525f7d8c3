//! Size classes: every 2 bytes from 8 to 64, every 8 up to 256, then 16 for each doubling. A larger block loses 3 % to its class on average.

use std::alloc::Layout;

/// The largest block of a slab.
pub const BLOCK_BYTES_MAX: usize = 64 << 10;
pub(crate) const CLASSES: usize = LINEAR + STEPS * (BLOCK_BYTES_MAX / LINEAR_BYTES_MAX).ilog2() as usize;
/// The sizes of slabs, by tier. A partly used slab wastes less if it is small, and the rest behind its last block if it is large.
pub(crate) const SLAB_BYTES: [usize; TIERS] = [64 << 10, 256 << 10];
pub(crate) const TIERS: usize = 2;
const FIRST_TIER_BYTES_MAX: usize = 2 << 10;

const LINEAR_BYTES_MAX: usize = 256;
const FINE_BYTES_MAX: usize = 64;
const LINEAR: usize = 1 + (FINE_BYTES_MAX - 8) / 2 + (LINEAR_BYTES_MAX - FINE_BYTES_MAX) / 8;
const STEPS: usize = 16;

/// For each class the bytes of a block, and the blocks of a slab.
static SHAPES: [(u32, u32); CLASSES] = {
    let (mut shapes, mut index, mut bytes) = ([(0, 0); CLASSES], 0, 0usize);
    while index < CLASSES {
        bytes += match bytes {
            8..FINE_BYTES_MAX => 2,
            LINEAR_BYTES_MAX.. => (1 << bytes.ilog2()) / STEPS,
            _ => 8,
        };
        shapes[index] = (bytes as u32, (SLAB_BYTES[(bytes > FIRST_TIER_BYTES_MAX) as usize] / bytes) as u32);
        index += 1;
    }
    shapes
};

/// The classes of the sizes from 1 to [`LINEAR_BYTES_MAX`].
static OF_SIZES: [Class; LINEAR_BYTES_MAX] = {
    let (mut classes, mut index, mut last) = ([Class(0); _], 0, 0);
    while last < LINEAR_BYTES_MAX {
        index += (last == SHAPES[index].0 as usize) as usize;
        classes[last] = Class(index as u8);
        last += 1;
    }
    classes
};

/// Beyond the slabs there are so many sizes for each doubling, up to the blocks that are mappings of their own.
pub const LARGE_STEPS: usize = 8;
pub const MAPPED_BYTES_MIN: usize = 32 << 20;

/// What an allocation of any size adds to its account, bytes.
#[inline]
pub fn block_bytes(size: usize) -> usize {
    match Class::of_size(size) {
        Some(class) => class.bytes(),
        None if size == 0 => 0,
        None if size > MAPPED_BYTES_MIN => size.next_multiple_of(BLOCK_BYTES_MAX),
        None => size.next_multiple_of((1 << (size - 1).ilog2()) / LARGE_STEPS),
    }
}

/// A size class. Its blocks are aligned to the greatest power of two that divides their size.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Class(u8);

impl Class {
    /// The smallest class that has this size and alignment. `None` for 0 bytes, and above [`BLOCK_BYTES_MAX`].
    #[inline]
    pub fn of(layout: Layout) -> Option<Class> {
        Class::of_size(layout.pad_to_align().size())
    }

    /// As [`Class::of`], for a size that is a multiple of its alignment.
    #[inline]
    pub fn of_size(bytes: usize) -> Option<Class> {
        match bytes.wrapping_sub(1) {
            last @ ..LINEAR_BYTES_MAX => Some(OF_SIZES[last]),
            last @ LINEAR_BYTES_MAX..BLOCK_BYTES_MAX => {
                let doublings = (last.ilog2() - LINEAR_BYTES_MAX.ilog2()) as usize;
                Some(Class((LINEAR + doublings * STEPS + (last >> (last.ilog2() - STEPS.ilog2())) % STEPS) as u8))
            }
            _ => None,
        }
    }

    #[inline]
    pub fn bytes(self) -> usize {
        SHAPES[self.index()].0 as usize
    }

    pub(crate) fn all() -> impl Iterator<Item = Class> {
        (0..CLASSES as u8).map(Class)
    }

    #[inline]
    pub(crate) fn index(self) -> usize {
        self.0.into()
    }

    #[inline]
    pub(crate) fn per_slab(self) -> u32 {
        SHAPES[self.index()].1
    }

    #[inline]
    pub(crate) fn tier(self) -> usize {
        usize::from(self.bytes() > FIRST_TIER_BYTES_MAX)
    }

    #[inline]
    pub(crate) fn slab_bytes(self) -> usize {
        SLAB_BYTES[self.tier()]
    }
}
