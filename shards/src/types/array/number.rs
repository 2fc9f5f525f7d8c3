//! The values that Redis holds as numbers rather than as text.
//!
//! Here every value is text. The distinction still shows in two places: RDB files tag such values, and AROP computes with the
//! double of a decimal, where it would read other text with more digits.

use crate::Version;
use crate::number::{double_text, parse_f64, parse_i64};

/// The version whose form of doubles is part of the format.
const FORMAT: Version = Version(8, 8, 0);
/// Integers have 62 bits.
const INTEGERS: std::ops::Range<i64> = -(1 << 61)..1 << 61;
/// Doubles lack the last two bits of their mantissa.
const LOST_BITS: u64 = 0b11;
/// No double has a longer text.
const DOUBLE_BYTES_MAX: usize = 32;

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Number {
    Integer(i64),
    Double(f64),
}

impl Number {
    /// The number whose text is exactly `value`, if Redis holds it as one.
    pub(crate) fn of(value: &[u8]) -> Option<Number> {
        if let Some(integer) = parse_i64(value) {
            return INTEGERS.contains(&integer).then_some(Number::Integer(integer));
        }
        if value.len() > DOUBLE_BYTES_MAX || !value.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'-' | b'.')) {
            return None;
        }
        let double = parse_f64(value).filter(|double| double.to_bits() & LOST_BITS == 0)?;
        Number::Double(double).with_text(|text| text == value).then_some(Number::Double(double))
    }

    /// Calls `f` with the number's text. A whole double ends in `.0`.
    pub(crate) fn with_text<R>(self, f: impl FnOnce(&[u8]) -> R) -> R {
        match self {
            Number::Integer(integer) => f(itoa::Buffer::new().format(integer).as_bytes()),
            Number::Double(double) => {
                let text = double_text(f64::from_bits(double.to_bits() & !LOST_BITS), FORMAT);
                if text.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'-')) {
                    f(&[&text, &b".0"[..]].concat())
                } else {
                    f(&text)
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exact_texts_are_numbers() {
        for text in ["0", "-1", "2305843009213693951", "-2305843009213693952"] {
            assert_eq!(Number::of(text.as_bytes()), Some(Number::Integer(text.parse().unwrap())));
        }
        for text in ["1.5", "1.0", "-0.0", "3.141592653589793", "4503599627370496.0"] {
            assert_eq!(Number::of(text.as_bytes()), Some(Number::Double(text.parse().unwrap())));
        }
        for text in
            ["", "01", "-0", "2305843009213693952", "1.50", "0.1", ".5", "1.", "1e+30", "0.0009765625", "inf", "-", "1.2.3"]
        {
            assert_eq!(Number::of(text.as_bytes()), None, "{text}");
        }
    }
}
