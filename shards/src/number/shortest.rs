//! The short form of doubles that Redis has since 7.2: the digits of Grisu2 (Loitsch, 2010), with or without an exponent.
//!
//! Grisu2 misses the shortest or the closest digits for some numbers, and its implementations differ in which. Clients and
//! DEBUG DIGEST see the digits, so this one takes the same power of ten and rounds as Redis does.

use super::LongDouble;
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

/// Writes a finite number other than 0.
pub fn write(out: &mut Vec<u8>, value: f64) {
    let (digits, scale) = grisu2(value.abs());
    if value < 0.0 {
        out.push(b'-');
    }
    lay_out(out, itoa::Buffer::new().format(digits).as_bytes(), scale);
}

/// The power that brings a number with this binary exponent into [`SCALED`]: mantissa, the product's exponent, decimal exponent.
fn power_for(exponent: i32) -> (u64, i32, i32) {
    let estimate = (f64::from(-exponent - POWER_COUNT as i32) * std::f64::consts::LOG10_2) as i32;
    let mut index = (estimate - POWER_MIN) / POWER_STEP;
    loop {
        let (mantissa, own) = POWERS[index as usize];
        let product = exponent + own + 64;
        if SCALED.contains(&product) {
            return (mantissa, product, POWER_MIN + POWER_STEP * index);
        }
        index += if product < *SCALED.start() { 1 } else { -1 };
    }
}

/// `(digits, scale)` such that `digits · 10^scale` reads back as the positive `value`.
fn grisu2(value: f64) -> (u64, i32) {
    let (biased, fraction) = ((value.to_bits() >> 52) as i32, value.to_bits() & ((1 << 52) - 1));
    let mantissa = if biased == 0 { fraction } else { fraction | 1 << 52 };
    // The value and the midpoints to its neighbours, in quarters of its last bit. Below a power of two the gap is half as wide.
    let quarters = [4 * mantissa - if fraction == 0 { 1 } else { 2 }, 4 * mantissa, 4 * mantissa + 2];
    let shift = quarters[2].leading_zeros();
    let (power, exponent, decimal) = power_for(biased.max(1) - 1077 - shift as i32);
    let [low, exact, high] = quarters.map(|part| ((u128::from(part << shift) * u128::from(power) + (1 << 63)) >> 64) as u64);
    // The products may be off by one.
    let (low, high) = (low + 1, high - 1);

    // Digits are taken from `high` until the rest is within the interval. `unit` is the weight of the last one.
    let (mut width, mut above, mut rest) = (u128::from(high - low), u128::from(high - exact), u128::from(high));
    let (mut digits, mut scale, mut unit) = (0, 10, 10_000_000_000u128 << -exponent);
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
    (digits, scale - decimal)
}

/// Writes `digits · 10^scale`.
fn lay_out(out: &mut Vec<u8>, digits: &[u8], scale: i32) {
    let zeros = |count: i32| std::iter::repeat_n(b'0', count.max(0) as usize);
    let before_point = digits.len() as i32 + scale;
    let exponent = before_point - 1;
    if (0..8).contains(&scale) {
        out.extend(digits.iter().copied().chain(zeros(scale)));
    } else if scale < 0 && (scale > -7 || exponent.abs() < 4) {
        let (whole, fraction) = digits.split_at(before_point.max(0) as usize);
        out.extend_from_slice(if whole.is_empty() { b"0" } else { whole });
        out.push(b'.');
        out.extend(zeros(-before_point).chain(fraction.iter().copied()));
    } else {
        out.push(digits[0]);
        if digits.len() > 1 {
            out.push(b'.');
            out.extend_from_slice(&digits[1..]);
        }
        out.extend_from_slice(if exponent < 0 { b"e-" } else { b"e+" });
        out.extend_from_slice(itoa::Buffer::new().format(exponent.abs()).as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    fn text(value: f64) -> String {
        let mut out = Vec::new();
        super::write(&mut out, value);
        String::from_utf8(out).unwrap()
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
            "166.27415156960032",
        ] {
            assert_eq!(text(form.parse().unwrap()), form);
        }
    }

    proptest! {
        #[test]
        fn every_number_reads_back(value in proptest::num::f64::NORMAL | proptest::num::f64::SUBNORMAL) {
            prop_assert_eq!(text(value).parse::<f64>(), Ok(value));
        }
    }
}
