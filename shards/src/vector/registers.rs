//! The registers of a HyperLogLog: between their packed form and one byte each, and how many have each rank.
//!
//! ```text
//! packed   bbaaaaaa ccccbbbb ddddddcc             four registers in three bytes
//! plain    00aaaaaa 00bbbbbb 00cccccc 00dddddd
//! ```
//!
//! A shuffle gives each group of three bytes a lane of 32 bits, in which shifts move the registers to their bytes.

use fearless_simd::{Level, dispatch, prelude::*, u8x16, u8x32, u8x64, u32x8};

/// Number of registers.
pub const REGISTERS: usize = 1 << 14;
/// The rank of each register; all are below [`RANKS`].
pub type Registers = [u8; REGISTERS];
/// Registers of six bits.
pub type PackedRegisters = [u8; REGISTERS * 6 / 8];
/// Number of values that a register can hold.
pub const RANKS: usize = 64;

/// Registers of one step, and their packed bytes.
const STEP: usize = 32;
const PACKED_STEP: usize = 24;
/// A step's bytes 0..16 and 8..24 are loaded side by side, so that nothing behind it is read. This shuffle of each half gives
/// each group its lane. A lane's fourth byte is not used.
const SPREAD: [u8; STEP] =
    [0, 1, 2, 0, 3, 4, 5, 0, 6, 7, 8, 0, 9, 10, 11, 0, 4, 5, 6, 0, 7, 8, 9, 0, 10, 11, 12, 0, 13, 14, 15, 0];
/// Moves the groups of each half to its first 12 bytes.
const GATHER: [u8; STEP] =
    [0, 1, 2, 4, 5, 6, 8, 9, 10, 12, 13, 14, 0, 0, 0, 0, 0, 1, 2, 4, 5, 6, 8, 9, 10, 12, 13, 14, 0, 0, 0, 0];

/// Raises each register to its rank in `packed`, where that is larger.
pub fn merge(level: Level, packed: &PackedRegisters, registers: &mut Registers) {
    dispatch!(level, simd => merge_steps(simd, packed, registers));
}

#[inline(always)]
fn merge_steps<S: Simd>(simd: S, packed: &PackedRegisters, registers: &mut Registers) {
    let spread = u8x32::from_slice(simd, &SPREAD);
    for (from, to) in packed.as_chunks::<PACKED_STEP>().0.iter().zip(registers.as_chunks_mut::<STEP>().0) {
        let halves = u8x16::from_slice(simd, &from[..16]).combine(u8x16::from_slice(simd, &from[8..]));
        let groups: u32x8<S> = halves.swizzle_dyn_within_blocks(spread).bitcast();
        let ranks = (groups & 0x3F) | ((groups << 2) & 0x3F00) | ((groups << 4) & 0x3F_0000) | ((groups << 6) & 0x3F00_0000);
        u8x32::from_slice(simd, to).max(ranks.to_bytes()).store_slice(to);
    }
}

/// Overwrites `packed` with the registers.
pub fn pack(level: Level, registers: &Registers, packed: &mut PackedRegisters) {
    dispatch!(level, simd => pack_steps(simd, registers, packed));
}

#[inline(always)]
fn pack_steps<S: Simd>(simd: S, registers: &Registers, packed: &mut PackedRegisters) {
    let gather = u8x32::from_slice(simd, &GATHER);
    for (from, to) in registers.as_chunks::<STEP>().0.iter().zip(packed.as_chunks_mut::<PACKED_STEP>().0) {
        let ranks: u32x8<S> = u8x32::from_slice(simd, from).bitcast();
        let groups = (ranks & 0x3F) | ((ranks >> 2) & 0xFC0) | ((ranks >> 4) & 0x3_F000) | ((ranks >> 6) & 0xFC_0000);
        let (low, high) = groups.to_bytes().swizzle_dyn_within_blocks(gather).split();
        low.store_slice(&mut to[..16]);
        to[12..].copy_from_slice(&high.as_slice()[..12]);
    }
}

/// How many registers have each rank.
pub fn histogram(level: Level, registers: &Registers) -> [u64; RANKS] {
    dispatch!(level, simd => count_ranks(simd, registers))
}

/// Makes a pass over a block for each rank from the block's least to its greatest. These are about 15, whatever the number of
/// elements; a pass compares a whole vector in the time in which a plain loop counts one register.
#[inline(always)]
fn count_ranks<S: Simd>(simd: S, registers: &Registers) -> [u64; RANKS] {
    /// A lane of one byte counts at most 64 registers of a block.
    const BLOCK: usize = 64 * 64;
    let mut histogram = [0; RANKS];
    for block in registers.as_chunks::<BLOCK>().0 {
        let steps = block.as_chunks::<64>().0;
        let (mut least, mut greatest) = (u8x64::splat(simd, u8::MAX), u8x64::splat(simd, 0));
        for step in steps {
            let ranks = u8x64::from_slice(simd, step);
            (least, greatest) = (least.min(ranks), greatest.max(ranks));
        }
        let (least, mut left) = (least.reduce_min(), BLOCK as u64);
        for rank in least + 1..greatest.reduce_max() + 1 {
            let (sought, mut counts) = (u8x64::splat(simd, rank), u8x64::splat(simd, 0));
            for step in steps {
                // An equal lane is -1.
                counts -= u8x64::from_slice(simd, step).simd_eq(sought).to_vector().to_bytes();
            }
            let count = u64::from(counts.pairwise_widening_add().reduce_sum());
            histogram[usize::from(rank)] += count;
            left -= count;
        }
        histogram[usize::from(least)] += left;
    }
    histogram
}

/// The same in plain loops.
pub mod scalar {
    use super::{PackedRegisters, RANKS, Registers};

    pub fn merge(packed: &PackedRegisters, registers: &mut Registers) {
        for (&[a, b, c], to) in packed.as_chunks().0.iter().zip(registers.as_chunks_mut::<4>().0) {
            let ranks = [a & 63, (a >> 6 | b << 2) & 63, (b >> 4 | c << 4) & 63, c >> 2];
            to.iter_mut().zip(ranks).for_each(|(to, rank)| *to = rank.max(*to));
        }
    }

    pub fn pack(registers: &Registers, packed: &mut PackedRegisters) {
        for (&[a, b, c, d], to) in registers.as_chunks().0.iter().zip(packed.as_chunks_mut().0) {
            *to = [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2];
        }
    }

    pub fn histogram(registers: &Registers) -> [u64; RANKS] {
        let mut histogram = [0; RANKS];
        registers.iter().for_each(|&rank| histogram[usize::from(rank)] += 1);
        histogram
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;
    use crate::vector::levels;

    #[test]
    fn every_level_agrees_with_the_scalar_twins() {
        let mut random = Random::new(1);
        for (least, ranks) in [(0, 1), (63, 1), (0, 2), (5, 20), (0, 64)] {
            let registers: Registers = std::array::from_fn(|_| least + random.below(ranks) as u8);
            let others: Registers = std::array::from_fn(|_| random.below(64) as u8);
            let (mut packed, mut merged) = ([0; _], others);
            scalar::pack(&registers, &mut packed);
            scalar::merge(&packed, &mut merged);
            assert!((0..REGISTERS).all(|at| merged[at] == registers[at].max(others[at])));
            for (name, level) in levels() {
                let (mut own_packed, mut own_merged) = ([0xAA; _], others);
                pack(level, &registers, &mut own_packed);
                merge(level, &packed, &mut own_merged);
                assert!(own_packed == packed && own_merged == merged, "{name} {least} {ranks}");
                assert_eq!(histogram(level, &registers), scalar::histogram(&registers), "{name}");
            }
        }
    }
}
