//! A number's text on the stack, and the layouts of decimal digits.
//!
//! Digits stand in a buffer that is filled with zeros on both sides. Every part of a layout, with its leading or trailing zeros,
//! is then a range of that buffer, and is copied with a fixed size.

use crate::vector::Level;
use crate::vector::digits::{SIXTEEN_LIMIT, sixteen};

/// Most digits before or behind the point.
const PART_MAX: usize = 32;

/// The text of one number.
pub struct Text {
    /// A sign, two parts with a point between them, and an exponent.
    bytes: [u8; 2 * PART_MAX + 8],
    len: usize,
}

impl Text {
    /// A text that begins with `start`.
    #[inline]
    pub(super) fn new(start: &[u8]) -> Text {
        let mut text = Text { bytes: [0; _], len: 0 };
        text.push(start);
        text
    }

    /// An empty text, or a minus.
    #[inline]
    pub(super) fn sign(is_negative: bool) -> Text {
        Text { len: usize::from(is_negative), ..Text::new(b"-") }
    }

    #[inline]
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.bytes[self.len..][..bytes.len()].copy_from_slice(bytes);
        self.len += bytes.len();
    }

    #[inline]
    fn push_part(&mut self, digits: &[u8], start: usize, end: usize) {
        debug_assert!(end - start <= PART_MAX);
        self.bytes[self.len..][..PART_MAX].copy_from_slice(&digits[start..][..PART_MAX]);
        self.len += end - start;
    }
}

impl std::ops::Deref for Text {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// Where the digits of a [`Decimal`] end in its buffer.
const DIGITS_END: usize = PART_MAX + 16;

/// A positive number in decimal digits.
pub(super) struct Decimal {
    bytes: [u8; DIGITS_END + PART_MAX + 16],
    /// `first..end` are the digits without leading and trailing zeros.
    first: usize,
    end: usize,
    /// The position of the first digit behind the point. It may lie outside of the buffer.
    point: i32,
}

impl Decimal {
    /// `digits · 10^scale`; `digits` is not 0.
    #[inline]
    pub(crate) fn new(digits: u64, scale: i32) -> Decimal {
        let first = DIGITS_END - 1 - digits.ilog10() as usize;
        let mut decimal = Decimal { bytes: [b'0'; _], first, end: DIGITS_END - 16, point: DIGITS_END as i32 + scale };
        let (front, back) = decimal.bytes.split_at_mut(decimal.end);
        let (mut high, low) = (digits / SIXTEEN_LIMIT, digits % SIXTEEN_LIMIT);
        for digit in front.iter_mut().rev().take(4) {
            (*digit, high) = (b'0' + (high % 10) as u8, high / 10);
        }
        decimal.end += sixteen(Level::new(), low, back.first_chunk_mut().expect("the buffer has room for the digits"));
        while low == 0 && decimal.bytes[decimal.end - 1] == b'0' {
            decimal.end -= 1;
        }
        decimal
    }

    /// The power of ten of the first digit.
    pub(crate) fn exponent(&self) -> i32 {
        self.point - self.first as i32 - 1
    }

    /// The power of ten of the last digit that is not 0.
    pub(crate) fn scale(&self) -> i32 {
        self.point - self.end as i32
    }

    /// Appends `120`, `1.2` or `0.012`. The point must be at most 16 places behind the digits, and 24 before the last.
    #[inline]
    pub(crate) fn write_plain(&self, text: &mut Text) {
        let point = self.point as usize;
        text.push_part(&self.bytes, self.first.min(point - 1), point);
        self.write_fraction(point, text);
    }

    /// Appends `1.2e+3`, with at least `exponent_digits` (1 or 2) digits in the exponent.
    pub(crate) fn write_scientific(&self, exponent_digits: usize, text: &mut Text) {
        text.push(&[self.bytes[self.first]]);
        self.write_fraction(self.first + 1, text);
        text.push(if self.exponent() < 0 { b"e-" } else { b"e+" });
        let mut buffer = itoa::Buffer::new();
        let size = buffer.format(self.exponent().unsigned_abs());
        if size.len() < exponent_digits {
            text.push(b"0");
        }
        text.push(size.as_bytes());
    }

    /// Appends the layout of printf's `%.17g`.
    #[inline]
    pub(crate) fn write_general(&self, text: &mut Text) {
        if (-4..17).contains(&self.exponent()) { self.write_plain(text) } else { self.write_scientific(2, text) }
    }

    /// Appends `.012` for a number below 1.
    pub(crate) fn write_decimals(&self, text: &mut Text) {
        self.write_fraction(self.point as usize, text);
    }

    /// Appends a point and the digits from position `from` on, if there are any.
    #[inline]
    fn write_fraction(&self, from: usize, text: &mut Text) {
        if from < self.end {
            text.push(b".");
            text.push_part(&self.bytes, from, self.end);
        }
    }
}
