//! The short form of doubles that Redis has since 7.2: the digits of Grisu2 (Loitsch, 2010), with or without an exponent.
//!
//! Grisu2 misses the shortest or the closest digits for some numbers, and its implementations differ in which. Clients and
//! DEBUG DIGEST see the digits, so this one takes the same power of ten and rounds as Redis does.

use super::long_double::LongDouble;
use super::text::{Decimal, Text};
use std::sync::LazyLock;

/// The cached powers are `10^(POWER_MIN + POWER_STEP · i)`.
const POWER_MIN: i32 = -348;
const POWER_STEP: i32 = 8;
const POWER_COUNT: usize = 87;
/// The binary exponents of a scaled number: its integer part has at most 32 bits, and ten times its fraction fits in 64.
const SCALED: std::ops::RangeInclusive<i32> = -60..=-32;

/// Each power as `mantissa · 2^exponent`.
static POWERS: LazyLock<[(u64, i32); POWER_COUNT]> = LazyLock::new(|| {
    std::array::from_fn(|index| {
        let text = format!("1e{}", POWER_MIN + POWER_STEP * index as i32);
        LongDouble::parse(text.as_bytes()).and_then(LongDouble::parts).expect("a long double has this range")
    })
});

/// The text of a finite number other than 0.
#[inline]
pub(crate) fn text(value: f64) -> Text {
    let interval = Interval::around(value.abs());
    let (digits, scale) = interval.digits_at_once().unwrap_or_else(|| interval.digits_one_by_one());
    let (decimal, mut text) = (Decimal::new(digits, scale - interval.power), Text::sign(value < 0.0));
    if (-6..8).contains(&decimal.scale()) || (decimal.scale() < 0 && decimal.exponent().abs() < 4) {
        decimal.write_plain(&mut text);
    } else {
        decimal.write_scientific(1, &mut text);
    }
    text
}

/// The power that brings a number with this binary exponent into [`SCALED`]: mantissa, the product's exponent, decimal exponent.
fn power_for(exponent: i32) -> (u64, i32, i32) {
    let estimate = (f64::from(-exponent - POWER_COUNT as i32) * std::f64::consts::LOG10_2) as i32;
    let mut index = (estimate - POWER_MIN) / POWER_STEP;
    let powers = &*POWERS;
    loop {
        let (mantissa, own) = powers[index as usize];
        let product = exponent + own + 64;
        if SCALED.contains(&product) {
            return (mantissa, product, POWER_MIN + POWER_STEP * index);
        }
        index += if product < *SCALED.start() { 1 } else { -1 };
    }
}

/// The numbers that read back as one double, times `10^power`, in fixed point.
struct Interval {
    /// The upper end, its distance from the lower end, and that from the double itself.
    high: u64,
    width: u64,
    above: u64,
    /// Bits behind the point.
    shift: u32,
    power: i32,
}

impl Interval {
    #[inline]
    fn around(value: f64) -> Interval {
        let (biased, fraction) = ((value.to_bits() >> 52) as i32, value.to_bits() & ((1 << 52) - 1));
        let mantissa = if biased == 0 { fraction } else { fraction | 1 << 52 };
        // The value and the midpoints to its neighbours, in quarters of its last bit. Below a power of two the gap is half as wide.
        let quarters = [4 * mantissa - if fraction == 0 { 1 } else { 2 }, 4 * mantissa, 4 * mantissa + 2];
        let shift = quarters[2].leading_zeros();
        let (factor, exponent, power) = power_for(biased.max(1) - 1077 - shift as i32);
        let [low, exact, high] = quarters.map(|part| ((u128::from(part << shift) * u128::from(factor) + (1 << 63)) >> 64) as u64);
        // The products may be off by one.
        let (low, high) = (low + 1, high - 1);
        Interval { high, width: high - low, above: high - exact, shift: exponent.unsigned_abs(), power }
    }

    /// `(digits, scale)` such that `digits · 10^scale` lies in the interval, as Grisu2 defines them: digits are taken from `high`
    /// until the rest is within the interval.
    #[cold]
    fn digits_one_by_one(&self) -> (u64, i32) {
        let (mut width, mut above, mut rest) = (u128::from(self.width), u128::from(self.above), u128::from(self.high));
        // `unit` is the weight of the last digit.
        let (mut digits, mut scale, mut unit) = (0, 10, 10_000_000_000u128 << self.shift);
        loop {
            if scale > 0 {
                unit /= 10;
            } else {
                (width, above, rest) = (10 * width, 10 * above, 10 * rest);
            }
            (digits, rest, scale) = (10 * digits + (rest / unit) as u64, rest % unit, scale - 1);
            if rest < width || (rest == width && scale >= 0) {
                break;
            }
        }
        while rest < above && width - rest >= unit && (rest + unit < above || above - rest > rest + unit - above) {
            (digits, rest) = (digits - 1, rest + unit);
        }
        (digits, scale)
    }

    /// The same number, perhaps with trailing zeros, by one multiplication. `None`: the interval is as wide as 1, which only that
    /// of a subnormal number is.
    ///
    /// Take the most decimals whose last unit is still wider than the interval. At most one number with so many lies within it; if
    /// there is one, every shorter result equals it. Otherwise the result has one decimal more.
    #[inline]
    fn digits_at_once(&self) -> Option<(u64, i32)> {
        let one = 1u64 << self.shift;
        let spare_bits = self.shift.checked_sub(u64::BITS - self.width.leading_zeros())?;
        // 1233 / 2^12 is just below log10(2), so that this is right or one too few.
        let mut decimals = (spare_bits as usize * 1233) >> 12;
        decimals += usize::from(self.width * TENS[decimals] * 10 < one);
        let (width, product) = (self.width * TENS[decimals], u128::from(self.high) * u128::from(TENS[decimals]));
        let (digits, rest) = ((product >> self.shift) as u64, product as u64 & (one - 1));
        if rest < width || self.high & (one - 1) == self.width {
            return Some((digits, -(decimals as i32)));
        }
        let (width, above) = (10 * width, 10 * self.above * TENS[decimals]);
        let (mut digits, mut rest) = (10 * digits + ((10 * rest) >> self.shift), (10 * rest) & (one - 1));
        while rest < above && width - rest >= one && (rest + one < above || above - rest > rest + one - above) {
            (digits, rest) = (digits - 1, rest + one);
        }
        Some((digits, -(decimals as i32) - 1))
    }
}

/// The powers of ten that fit 64 bits.
const TENS: [u64; 20] = {
    let (mut tens, mut at) = ([1; 20], 1);
    while at < tens.len() {
        tens[at] = 10 * tens[at - 1];
        at += 1;
    }
    tens
};

#[cfg(test)]
mod tests {
    use super::Interval;
    use crate::random::Random;
    use proptest::prelude::*;

    fn text(value: f64) -> String {
        String::from_utf8(super::text(value).to_vec()).unwrap()
    }

    #[test]
    fn forms_are_those_of_redis() {
        for form in [
            "19.99",
            "-1.1",
            "0.00001",
            "1e-7",
            "1.234e-5",
            "0.3333333333333333",
            "1e+21",
            "1.5e+300",
            "5e-324",
            "0.000001",
            "0.0012345678901234567",
            "12345.678901",
            "1.23456789012e+4",
            "123456789012345670000000",
            "166.27415156960032",
        ] {
            assert_eq!(text(form.parse().unwrap()), form);
        }
    }

    #[test]
    fn digits_at_once_are_those_taken_one_by_one() {
        let trimmed = |(mut digits, mut scale): (u64, i32)| {
            while digits % 10 == 0 {
                (digits, scale) = (digits / 10, scale + 1);
            }
            (digits, scale)
        };
        let mut random = Random::new(1);
        for _ in 0..50_000 {
            let short = format!("{}e{}", 1 + random.below(99_999), random.below(60) as i64 - 30).parse::<f64>().unwrap();
            let (any, subnormal) = (random.below(f64::MAX.to_bits()) + 1, random.next() >> (12 + random.below(52)) | 1);
            for bits in [any, subnormal, (1 + random.below(2046)) << 52, short.to_bits(), short.to_bits() + 1] {
                let interval = Interval::around(f64::from_bits(bits));
                match interval.digits_at_once() {
                    Some(found) => assert_eq!(trimmed(found), trimmed(interval.digits_one_by_one()), "{bits:x}"),
                    None => assert!(f64::from_bits(bits).is_subnormal()),
                }
            }
        }
    }

    proptest! {
        #[test]
        fn every_number_reads_back(value in proptest::num::f64::NORMAL | proptest::num::f64::SUBNORMAL) {
            prop_assert_eq!(text(value).parse::<f64>(), Ok(value));
        }
    }
}
