//! Bitmaps: counting bits, finding a byte, and combining two strings.

use fearless_simd::{Level, dispatch, prelude::*, u8x64};

/// Bytes of one step: a cache line.
const STEP: usize = 64;

/// How [`combine`] changes a byte `to` by a byte `from`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Logic {
    And,
    Or,
    Xor,
    /// `to & !from`
    Clear,
}

/// The number of set bits.
pub fn count_ones(level: Level, bytes: &[u8]) -> u64 {
    let (steps, rest) = bytes.as_chunks();
    dispatch!(level, simd => count_steps(simd, steps)) + scalar::count_ones(rest)
}

#[inline(always)]
fn count_steps<S: Simd>(simd: S, steps: &[[u8; STEP]]) -> u64 {
    /// A step adds at most 8 to a lane of one byte.
    const STEPS_MAX: usize = u8::MAX as usize / 8;
    let mut total = 0;
    for run in steps.chunks(STEPS_MAX) {
        let mut counts = u8x64::splat(simd, 0);
        for step in run {
            counts += u8x64::from_slice(simd, step).count_ones();
        }
        total += u64::from(counts.pairwise_widening_add().reduce_sum());
    }
    total
}

/// The position of the first byte that is not `skipped`.
pub fn find_other(level: Level, bytes: &[u8], skipped: u8) -> Option<usize> {
    let start = dispatch!(level, simd => skip_steps(simd, bytes, skipped));
    scalar::find_other(&bytes[start..], skipped).map(|at| start + at)
}

/// The length of the leading pairs of steps that consist of `skipped`, in bytes.
#[inline(always)]
fn skip_steps<S: Simd>(simd: S, bytes: &[u8], skipped: u8) -> usize {
    let (skipped, mut at) = (u8x64::splat(simd, skipped), 0);
    for pair in bytes.as_chunks::<{ 2 * STEP }>().0 {
        let differences = (u8x64::from_slice(simd, &pair[..STEP]) ^ skipped) | (u8x64::from_slice(simd, &pair[STEP..]) ^ skipped);
        let (low, high) = differences.split();
        if !(low | high).simd_eq(0).all_true() {
            break;
        }
        at += pair.len();
    }
    at
}

/// Changes each byte of `to` by the byte of `from` at the same position. Both must have the same length.
pub fn combine(level: Level, logic: Logic, to: &mut [u8], from: &[u8]) {
    assert_eq!(to.len(), from.len());
    let ((to, to_rest), (from, from_rest)) = (to.as_chunks_mut(), from.as_chunks());
    // Each arm gets a loop of its own, without a branch on `logic`.
    dispatch!(level, simd => match logic {
        Logic::And => combine_steps(simd, Logic::And, to, from),
        Logic::Or => combine_steps(simd, Logic::Or, to, from),
        Logic::Xor => combine_steps(simd, Logic::Xor, to, from),
        Logic::Clear => combine_steps(simd, Logic::Clear, to, from),
    });
    scalar::combine(logic, to_rest, from_rest);
}

#[inline(always)]
fn combine_steps<S: Simd>(simd: S, logic: Logic, to: &mut [[u8; STEP]], from: &[[u8; STEP]]) {
    for (to, from) in to.iter_mut().zip(from) {
        combine_step(simd, logic, to, from).store_slice(to);
    }
}

/// Appends what [`combine`] would make of `first`, in one pass. Both must have the same length.
pub fn append_combined(level: Level, logic: Logic, first: &[u8], second: &[u8], out: &mut Vec<u8>) {
    assert_eq!(first.len(), second.len());
    let ((first, first_rest), (second, second_rest)) = (first.as_chunks(), second.as_chunks());
    dispatch!(level, simd => match logic {
        Logic::And => append_steps(simd, Logic::And, first, second, out),
        Logic::Or => append_steps(simd, Logic::Or, first, second, out),
        Logic::Xor => append_steps(simd, Logic::Xor, first, second, out),
        Logic::Clear => append_steps(simd, Logic::Clear, first, second, out),
    });
    let start = out.len();
    out.extend_from_slice(first_rest);
    scalar::combine(logic, &mut out[start..], second_rest);
}

#[inline(always)]
fn append_steps<S: Simd>(simd: S, logic: Logic, first: &[[u8; STEP]], second: &[[u8; STEP]], out: &mut Vec<u8>) {
    for (first, second) in first.iter().zip(second) {
        out.extend_from_slice(&combine_step(simd, logic, first, second).to_array());
    }
}

#[inline(always)]
fn combine_step<S: Simd>(simd: S, logic: Logic, first: &[u8; STEP], second: &[u8; STEP]) -> u8x64<S> {
    let (first, second) = (u8x64::from_slice(simd, first), u8x64::from_slice(simd, second));
    match logic {
        Logic::And => first & second,
        Logic::Or => first | second,
        Logic::Xor => first ^ second,
        Logic::Clear => first & !second,
    }
}

/// The same in plain loops.
pub mod scalar {
    use super::Logic;

    pub fn count_ones(bytes: &[u8]) -> u64 {
        let (words, rest) = bytes.as_chunks::<8>();
        let ones = |word: &[u8; 8]| u64::from(u64::from_ne_bytes(*word).count_ones());
        words.iter().map(ones).sum::<u64>() + rest.iter().map(|byte| u64::from(byte.count_ones())).sum::<u64>()
    }

    pub fn find_other(bytes: &[u8], skipped: u8) -> Option<usize> {
        let (words, _) = bytes.as_chunks::<8>();
        let start = words.iter().position(|word| *word != [skipped; 8]).unwrap_or(words.len()) * 8;
        bytes[start..].iter().position(|&byte| byte != skipped).map(|at| start + at)
    }

    pub fn combine(logic: Logic, to: &mut [u8], from: &[u8]) {
        let pairs = to.iter_mut().zip(from);
        match logic {
            Logic::And => pairs.for_each(|(to, from)| *to &= from),
            Logic::Or => pairs.for_each(|(to, from)| *to |= from),
            Logic::Xor => pairs.for_each(|(to, from)| *to ^= from),
            Logic::Clear => pairs.for_each(|(to, from)| *to &= !from),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;
    use crate::vector::levels;

    fn noise(seed: u64, len: usize) -> Vec<u8> {
        let mut random = Random::new(seed);
        (0..len).map(|_| random.next() as u8).collect()
    }

    #[test]
    fn every_level_counts_as_the_scalar_twin() {
        // All ones fill the lanes' counters to their limit.
        for bytes in [noise(1, 5000), vec![0xFF; 5000]] {
            for (name, level) in levels() {
                for len in (0..200).chain([1983, 1984, 1985, 2048, 4990]) {
                    let bytes = &bytes[len % 7..][..len];
                    assert_eq!(count_ones(level, bytes), scalar::count_ones(bytes), "{name} {len}");
                }
            }
        }
    }

    #[test]
    fn every_level_finds_a_byte_at_every_position() {
        for (name, level) in levels() {
            for skipped in [0, 0xFF] {
                let mut bytes = vec![skipped; 300];
                assert_eq!(find_other(level, &bytes, skipped), None, "{name}");
                for at in (0..bytes.len()).rev() {
                    bytes[at] ^= 1 << (at % 8);
                    assert_eq!((find_other(level, &bytes, skipped), scalar::find_other(&bytes, skipped)), (Some(at), Some(at)));
                    bytes[at] = skipped;
                }
            }
        }
    }

    #[test]
    fn every_level_combines_as_the_scalar_twin() {
        for (name, level) in levels() {
            for logic in [Logic::And, Logic::Or, Logic::Xor, Logic::Clear] {
                for len in [0, 1, 63, 64, 65, 128, 300] {
                    let (mut vector, mut plain, from) = (noise(1, len), noise(1, len), noise(2, len));
                    let mut appended = vec![7];
                    append_combined(level, logic, &vector, &from, &mut appended);
                    combine(level, logic, &mut vector, &from);
                    scalar::combine(logic, &mut plain, &from);
                    assert!(vector == plain && appended[1..] == plain, "{name} {logic:?} {len}");
                }
            }
        }
    }
}
