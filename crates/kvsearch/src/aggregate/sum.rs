//! Sums of doubles that are rounded once, at the end, and so do not depend on the order of the terms.
//!
//! A sum is kept as an expansion: doubles of growing magnitude whose bits do not overlap (Shewchuk's method). Usual data needs two.

use crate::wire::{Decoder, Encoder, MALFORMED};
use kvshard::Error;
use smallvec::SmallVec;

/// 2^900. Terms from here on are divided by it and summed apart, so that no order of the terms overflows.
const LARGE: f64 = f64::from_bits((1023 + 900) << 52);

#[derive(Clone, Default, Debug)]
pub(crate) struct Sum {
    small: Expansion,
    large: Expansion,
    /// The sum of the terms that are infinite or NaN.
    not_finite: f64,
}

impl Sum {
    pub(crate) fn add(&mut self, term: f64) {
        if term.abs() < LARGE {
            self.small.add(term);
        } else if term.is_finite() {
            self.large.add(term / LARGE);
        } else {
            self.not_finite += term;
        }
    }

    /// Adds the product with its rounding error.
    pub(crate) fn add_product(&mut self, left: f64, right: f64) {
        let product = left * right;
        self.add(product);
        self.add(left.mul_add(right, -product));
    }

    pub(crate) fn merge(&mut self, other: &Sum) {
        other.small.0.iter().for_each(|part| self.small.add(*part));
        other.large.0.iter().for_each(|part| self.large.add(*part));
        self.not_finite += other.not_finite;
    }

    pub(crate) fn total(&self) -> f64 {
        // The sign of a NaN depends on the order of the terms.
        Some(self.large.rounded() * LARGE + self.small.rounded() + self.not_finite)
            .filter(|total| !total.is_nan())
            .unwrap_or(f64::NAN)
    }

    pub(super) fn encode<'e>(&self, out: &'e mut Encoder) -> &'e mut Encoder {
        out.list(self.small.0.iter().copied(), Encoder::double)
            .list(self.large.0.iter().copied(), Encoder::double)
            .double(self.not_finite)
    }

    pub(super) fn decode(input: &mut Decoder<'_>) -> Result<Sum, Error> {
        /// Parts do not overlap, so each has an exponent of its own.
        const PARTS_MAX: usize = 2100;
        let mut expansion =
            || Some(Expansion(input.list(Decoder::double)?)).filter(|parts| parts.0.len() <= PARTS_MAX).ok_or(MALFORMED);
        Ok(Sum { small: expansion()?, large: expansion()?, not_finite: input.double()? })
    }

    /// The total, and what its rounding has lost: about 106 bits.
    fn double_double(&self) -> [f64; 2] {
        let (high, mut rest) = (self.total(), self.clone());
        rest.add(-high);
        [high, rest.total()]
    }
}

/// The standard deviation of a sample, from `n Σx² - (Σx)²`. The extra bits make up for the cancellation in this formula.
pub(crate) fn deviation(count: u64, sum: &Sum, squares: &Sum) -> f64 {
    if count < 2 {
        return 0.0;
    }
    let (count, [high, low], mut spread) = (count as f64, sum.double_double(), Sum::default());
    squares.double_double().iter().for_each(|part| spread.add_product(count, *part));
    for (left, right) in [(high, high), (2.0 * high, low), (low, low)] {
        spread.add_product(-left, right);
    }
    // What is left of equal terms is the error of the 106 bits.
    if spread.total() <= (high * f64::EPSILON).powi(2) { 0.0 } else { (spread.total() / count / (count - 1.0)).sqrt() }
}

#[derive(Clone, Default, Debug)]
struct Expansion(SmallVec<f64, 2>);

impl Expansion {
    fn add(&mut self, mut carry: f64) {
        self.0.retain_mut(|part| {
            (carry, *part) = two_sum(carry, *part);
            *part != 0.0
        });
        self.0.push(carry);
    }

    fn rounded(&self) -> f64 {
        let mut parts = self.0.iter().rev();
        let (mut total, mut error) = (0.0, 0.0);
        while error == 0.0 {
            let Some(part) = parts.next() else { return total };
            (total, error) = two_sum(total, *part);
        }
        // If the last addition was a tie, the smaller parts decide it.
        let (neighbour, miss) = two_sum(total, 2.0 * error);
        if miss == 0.0 && parts.next().is_some_and(|part| part.signum() == error.signum()) { neighbour } else { total }
    }
}

/// The rounded sum and its error.
fn two_sum(left: f64, right: f64) -> (f64, f64) {
    let sum = left + right;
    let of_right = sum - left;
    (sum, (left - (sum - of_right)) + (right - of_right))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn sum(terms: impl IntoIterator<Item = f64>) -> Sum {
        let mut sum = Sum::default();
        terms.into_iter().for_each(|term| sum.add(term));
        sum
    }

    #[test]
    fn neither_overflow_nor_a_tie_spoils_a_sum() {
        assert_eq!(sum([f64::MAX, f64::MAX, 1.0, -f64::MAX, -f64::MAX]).total(), 1.0);
        assert_eq!(sum([1e16, 1.0, 1e-16]).total(), 1e16 + 2.0);
        assert_eq!(sum([1.0, f64::INFINITY]).total(), f64::INFINITY);
    }

    #[test]
    fn a_small_deviation_of_large_terms_is_found() {
        for (terms, want) in [(vec![1e13 + 1.0, 1e13 + 2.0, 1e13 + 3.0], 1.0), (vec![0.1; 777], 0.0)] {
            let mut squares = Sum::default();
            terms.iter().for_each(|term| squares.add_product(*term, *term));
            assert_eq!(deviation(terms.len() as u64, &sum(terms), &squares), want);
        }
    }

    proptest! {
        #[test]
        fn merged_sums_are_rounded_once(terms in prop::collection::vec((-9..9i128, 0..115u32), 4..30)) {
            let terms: Vec<i128> = terms.iter().map(|(digit, shift)| digit << shift).collect();
            let mut total = sum(terms[..3].iter().map(|term| *term as f64));
            total.merge(&sum(terms[3..].iter().map(|term| *term as f64)));
            prop_assert_eq!(total.total(), terms.iter().sum::<i128>() as f64);
        }
    }
}
