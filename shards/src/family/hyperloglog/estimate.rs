//! The arithmetic of HyperLogLogs: from an element to its register and rank, and from the registers' ranks to a count.
//!
//! The results must be exactly those of redis-server, as values with registers and counts are exchanged with it.

use crate::murmur::murmur_64a;
use crate::vector::Level;
use crate::vector::registers::{self, RANKS, REGISTERS, Registers};

/// Bits of the hash that choose the register.
const REGISTER_BITS: u32 = REGISTERS.trailing_zeros();
/// Bits of the hash that give the rank.
const RANK_BITS: u32 = 64 - REGISTER_BITS;
const SEED: u64 = 0xADC8_3B19;

/// The register of an element, and its rank: 1 to [`RANK_BITS`] + 1.
pub(crate) fn register_and_rank(element: &[u8]) -> (usize, u8) {
    let hash = murmur_64a(element, SEED);
    let rest = hash >> REGISTER_BITS | 1 << RANK_BITS;
    ((hash as usize) & (REGISTERS - 1), rest.trailing_zeros() as u8 + 1)
}

/// How many registers have each rank. (Six bits hold more ranks than there are; a value made by hand may contain those.)
pub(crate) struct Histogram(pub [u64; RANKS]);

impl Histogram {
    pub(crate) fn of_registers(registers: &Registers) -> Self {
        Histogram(registers::histogram(Level::new(), registers))
    }
}

/// The improved estimator of Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog sketches"
/// (arXiv:1702.01284), algorithm 6, which needs no bias correction.
pub(crate) fn estimate(histogram: &Histogram) -> u64 {
    /// 1 / (2 ln 2)
    const ALPHA: f64 = 0.721_347_520_444_481_7;
    let registers = REGISTERS as f64;
    let of_rank = |rank: u32| histogram.0[rank as usize] as f64;
    let mut z = registers * tau((registers - of_rank(RANK_BITS + 1)) / registers);
    for rank in (1..=RANK_BITS).rev() {
        z = (z + of_rank(rank)) * 0.5;
    }
    z += registers * sigma(of_rank(0) / registers);
    (ALPHA * registers * registers / z).round() as u64
}

/// x + Σ x^(2^k) · 2^(k-1), k from 1 on.
fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let (mut y, mut sum) = (1.0, x);
    loop {
        x *= x;
        let before = sum;
        sum += x * y;
        y += y;
        if sum == before {
            return sum;
        }
    }
}

/// (1 - x - Σ (1 - x^(2^-k))² · 2^-k) / 3, k from 1 on.
fn tau(mut x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let (mut y, mut sum) = (1.0, 1.0 - x);
    loop {
        x = x.sqrt();
        let before = sum;
        y *= 0.5;
        sum -= (1.0 - x) * (1.0 - x) * y;
        if sum == before {
            return sum / 3.0;
        }
    }
}
