//! Sixteen decimal digits at once.

use fearless_simd::{Level, dispatch, prelude::*, u16x8, u32x4};

/// Numbers below this one have sixteen digits or fewer.
pub const SIXTEEN_LIMIT: u64 = 10u64.pow(16);

/// Writes the digits of a number below [`SIXTEEN_LIMIT`], with leading zeros. Returns how many are left without the trailing
/// zeros.
#[inline]
pub fn sixteen(level: Level, number: u64, out: &mut [u8; 16]) -> usize {
    debug_assert!(number < SIXTEEN_LIMIT);
    dispatch!(level, simd => halve_lanes(simd, number, out))
}

/// Splits four lanes of four digits into eight of two, and those into sixteen of one.
#[inline(always)]
fn halve_lanes<S: Simd>(simd: S, number: u64, out: &mut [u8; 16]) -> usize {
    let (high, low) = ((number / 100_000_000) as u32, (number % 100_000_000) as u32);
    let fours = u32x4::from_slice(simd, &[high / 10_000, high % 10_000, low / 10_000, low % 10_000]);
    // Vectors have no division. 5243 / 2^19 divides by 100 below 10,000, and 103 / 2^10 by 10 below 100.
    let hundreds = (fours * 5243) >> 19;
    let twos: u16x8<S> = (hundreds | ((fours - hundreds * 100) << 16)).bitcast();
    let tens = (twos * 103) >> 10;
    let digits = (tens | ((twos - tens * 10) << 8)).to_bytes();
    (digits + b'0').store_slice(out);
    16 - (digits.simd_eq(0).to_bitmask() as u16).leading_ones() as usize
}

/// The same in a plain loop.
pub mod scalar {
    pub fn sixteen(mut number: u64, out: &mut [u8; 16]) -> usize {
        for digit in out.iter_mut().rev() {
            (*digit, number) = (b'0' + (number % 10) as u8, number / 10);
        }
        out.iter().rposition(|&digit| digit != b'0').map_or(0, |last| last + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vector::levels;

    #[test]
    fn every_level_writes_every_group_in_every_lane_as_the_scalar_twin() {
        for (name, level) in levels() {
            for factor in [1, 10u64.pow(4), 10u64.pow(8), 10u64.pow(12), 1_0001_0001_0001] {
                for number in (0..10_000).map(|group| group * factor) {
                    let (mut vector, mut plain) = ([0; 16], [0; 16]);
                    let lens = (sixteen(level, number, &mut vector), scalar::sixteen(number, &mut plain));
                    assert_eq!((lens.0, vector), (lens.1, plain), "{name} {number}");
                }
            }
        }
    }
}
