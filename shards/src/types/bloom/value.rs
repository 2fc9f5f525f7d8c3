//! A chain of Bloom filters that grows with its items.
//!
//! Items go to the newest sub-filter. When that has its capacity, a larger one with half the error rate follows. An item has two
//! hashes `a` and `b`; its bits in a sub-filter are `a + i·b`, first modulo 2⁶⁴ and then modulo the number of bits.

use crate::error::Error;
use crate::murmur::{FACTOR_64, murmur_32, murmur_64a};
use crate::table::prefetch;
use crate::types::Allowance;
use crate::types::filter::{Added, Filter};
use crate::types::paged::Paged;
use smallvec::SmallVec;

/// The bits of [`Bloom::options`]. A new filter has `EXACT_SIZE` and `WIDE_HASH`; one from an early RedisBloom may lack them.
pub(crate) mod option {
    /// A sub-filter is not rounded up to a power of two.
    pub(crate) const EXACT_SIZE: u32 = 1;
    /// The hashes have 64 bits, not 32.
    pub(crate) const WIDE_HASH: u32 = 4;
    pub(crate) const NONSCALING: u32 = 8;
}

/// An error rate that is halved so often is 0. This bounds the sub-filters, and the hashes of each.
pub(crate) const HALVINGS_MAX: u64 = 1075;
/// ln 2 and its square, with the 15 digits that give Redis's sizes.
#[allow(clippy::approx_constant)]
const LN_2: f64 = 0.693_147_180_559_945;
const LN_2_SQUARED: f64 = 0.480_453_013_918_201;
const NARROW_SEED: u32 = 0x9747_B28C;
/// Bits that a lookup reads before it branches on them, so that their cache misses overlap.
const BITS_AT_ONCE: usize = 4;
/// A smaller array is likely to be in the cache, and not worth hashing an item twice.
const PREFETCHED_BYTES_MIN: usize = 2 << 20;

#[derive(Clone)]
pub(crate) struct Bloom {
    pub options: u32,
    /// The factor from one sub-filter's capacity to the next one's.
    pub expansion: u32,
    pub chain: SmallVec<SubFilter, 1>,
}

#[derive(Clone)]
pub(crate) struct SubFilter {
    pub shape: Shape,
    pub items: u64,
    pub array: Paged,
    modulus: Modulus,
}

/// The parameters of a sub-filter.
#[derive(Clone, Copy)]
pub(crate) struct Shape {
    pub capacity: u64,
    pub error_rate: f64,
    pub bits_per_item: f64,
    pub hashes: u64,
    pub bits: u64,
    /// If not 0, two to this power is the number of bits in use.
    pub power: u64,
}

impl Bloom {
    pub(crate) fn scales(&self) -> bool {
        self.options & option::NONSCALING == 0
    }

    pub(crate) fn items(&self) -> u64 {
        self.chain.iter().fold(0, |sum, sub| sum.wrapping_add(sub.items))
    }

    #[inline]
    pub(crate) fn has(&self, item: &[u8]) -> bool {
        let hashes = self.hash(item);
        self.chain.iter().rev().any(|sub| sub.has(hashes))
    }

    /// Prefetches an item's bits in the newest sub-filter, which is the largest.
    #[inline]
    pub(crate) fn prefetch_bits(&self, item: &[u8]) {
        let Some(sub) = self.chain.last().filter(|sub| sub.array.len() >= PREFETCHED_BYTES_MIN) else { return };
        let hashes = self.hash(item);
        for first in (0..sub.shape.hashes).step_by(BITS_AT_ONCE) {
            sub.group(hashes, first).0.into_iter().for_each(|byte| prefetch(byte));
        }
    }

    /// Fails if a limit forbids the sub-filter that the item needs.
    pub(crate) fn add(&mut self, item: &[u8], allowance: Allowance) -> Result<Added, Error> {
        let hashes = self.hash(item);
        let (newest, older) = self.chain.split_last_mut().expect("a filter has a sub-filter");
        if older.iter().rev().any(|sub| sub.has(hashes)) {
            return Ok(Added::Present);
        }
        if newest.items < newest.shape.capacity {
            return Ok(newest.add(hashes));
        }
        if newest.has(hashes) {
            return Ok(Added::Present);
        }
        let (capacity, error_rate) = (newest.shape.capacity.saturating_mul(self.expansion.into()), newest.shape.error_rate / 2.0);
        match Shape::new(capacity, error_rate, self.options) {
            Some(shape) if self.scales() && (self.chain.len() as u64) < HALVINGS_MAX => {
                Ok(self.grow(shape, allowance)?.add(hashes))
            }
            _ => Ok(Added::NoRoom),
        }
    }

    /// Appends an empty sub-filter of a valid shape.
    pub(crate) fn grow(&mut self, shape: Shape, allowance: Allowance) -> Result<&mut SubFilter, Error> {
        let array = self.new_array(shape.bits / 8, allowance)?;
        let modulus = Modulus::new(if shape.power > 0 { 1 << shape.power } else { shape.bits });
        self.chain.push(SubFilter { shape, items: 0, array, modulus });
        Ok(self.chain.last_mut().expect("one was just added"))
    }

    #[inline]
    fn hash(&self, item: &[u8]) -> [u64; 2] {
        if self.options & option::WIDE_HASH == 0 {
            let first = murmur_32(item, NARROW_SEED);
            return [first, murmur_32(item, first)].map(u64::from);
        }
        let first = murmur_64a(item, FACTOR_64);
        [first, murmur_64a(item, first)]
    }
}

impl SubFilter {
    #[inline]
    fn has(&self, hashes: [u64; 2]) -> bool {
        (0..self.shape.hashes).step_by(BITS_AT_ONCE).all(|first| {
            let (bytes, masks) = self.group(hashes, first);
            bytes.into_iter().zip(masks).fold(0, |missing, (byte, mask)| missing | mask & !byte) == 0
        })
    }

    /// The bytes and masks of an item's bits from number `first` on. The last bit repeats to fill the group.
    #[inline(always)]
    fn group(&self, hashes: [u64; 2], first: u64) -> ([&u8; BITS_AT_ONCE], [u8; BITS_AT_ONCE]) {
        let (mut offsets, mut masks) = ([0; BITS_AT_ONCE], [0; BITS_AT_ONCE]);
        for at in 0..BITS_AT_ONCE {
            (offsets[at], masks[at]) = self.bit(hashes, (first + at as u64).min(self.shape.hashes - 1));
        }
        (self.array.gather(offsets), masks)
    }

    #[inline]
    fn add(&mut self, hashes: [u64; 2]) -> Added {
        let mut missing = 0;
        for number in 0..self.shape.hashes {
            let (at, mask) = self.bit(hashes, number);
            let [byte] = self.array.get_mut(at);
            missing |= mask & !*byte;
            *byte |= mask;
        }
        self.items += u64::from(missing != 0);
        if missing == 0 { Added::Present } else { Added::New }
    }

    /// The byte and the mask of one of an item's bits.
    #[inline]
    fn bit(&self, [first, step]: [u64; 2], number: u64) -> (usize, u8) {
        let bit = self.modulus.reduce(first.wrapping_add(number.wrapping_mul(step)));
        ((bit / 8) as usize, 1 << (bit % 8))
    }
}

impl Shape {
    /// `None`: the capacity or the error rate is 0, or the bits cannot be counted in 64 bits.
    pub(crate) fn new(mut capacity: u64, error_rate: f64, options: u32) -> Option<Shape> {
        let bits_per_item = -error_rate.ln() / LN_2_SQUARED;
        let needed = capacity as f64 * bits_per_item;
        let (mut bits, mut power) = ((needed as u64).max(1), 0);
        if options & option::EXACT_SIZE == 0 {
            power = bits.ilog2() + 1;
            bits = 1u64.checked_shl(power)?;
            capacity = capacity.checked_add(((bits as f64 - needed).trunc() / bits_per_item) as u64)?;
        }
        let (hashes, bits) = (best_hashes(bits_per_item), bits.checked_next_multiple_of(64)?);
        let shape = Shape { capacity, error_rate, bits_per_item, hashes, bits, power: power.into() };
        (capacity > 0 && error_rate > 0.0).then_some(shape)
    }

    /// Whether a sub-filter with an array of `bytes` can have this shape, which comes from outside.
    pub(crate) fn is_valid(&self, bytes: u64) -> bool {
        bytes.checked_mul(8) == Some(self.bits)
            && self.bits.checked_ilog2().is_some_and(|most| self.power <= most.into())
            && (self.error_rate > 0.0 && self.error_rate < 1.0)
            && (1..=HALVINGS_MAX).contains(&self.hashes)
            && self.hashes == best_hashes(self.bits_per_item)
    }
}

fn best_hashes(bits_per_item: f64) -> u64 {
    (LN_2 * bits_per_item).ceil() as u64
}

/// Remainders without a division (Barrett reduction).
#[derive(Clone, Copy)]
struct Modulus {
    divisor: u64,
    reciprocal: u64,
}

impl Modulus {
    fn new(divisor: u64) -> Modulus {
        Modulus { divisor, reciprocal: u64::MAX / divisor }
    }

    #[inline]
    fn reduce(self, number: u64) -> u64 {
        // This is the quotient, or one less.
        let quotient = ((u128::from(number) * u128::from(self.reciprocal)) >> 64) as u64;
        let rest = number - quotient * self.divisor;
        rest.min(rest.wrapping_sub(self.divisor))
    }
}

#[cfg(test)]
mod tests {
    use super::Modulus;

    proptest::proptest! {
        #[test]
        fn remainders_are_exact(number: u64, divisor in 1..1u64 << 36, power in 1..36) {
            for divisor in [divisor, 1u64 << power] {
                for number in [number, number - number % divisor, divisor - 1, u64::MAX] {
                    assert_eq!(Modulus::new(divisor).reduce(number), number % divisor);
                }
            }
        }
    }
}
