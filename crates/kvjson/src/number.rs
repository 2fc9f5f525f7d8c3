//! Numbers: their packed forms and their text. A number takes the shortest form that gives it back exactly.
//!
//! A *decimal* is a float such as 19.99, stored as the signed integer `digits × 32 + scale`. Its value is `digits / 10^scale`. With
//! up to 15 digits and a scale of up to 22 both operands are exact, so the quotient is the float that the text means.

use crate::error::Error;
use crate::packed::{self, BF16, DECIMAL, F16, F32, F64, INT, NARROW, Packed, SMALL, UINT};
use half::{bf16, f16};

const SCALE_BITS: u32 = 5;
const POWERS_OF_TEN: [f64; 23] = [
    1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15, 1e16, 1e17, 1e18, 1e19, 1e20, 1e21,
    1e22,
];

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Number {
    Int(i64),
    /// Only above `i64::MAX`.
    Uint(u64),
    /// Always finite.
    Float(f64),
}

/// A float type to which JSON.SET's option FPHA rounds the numbers of arrays.
///
/// A rounded number stands for the shortest decimal that rounds to it. So it keeps its value when it is saved as text.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Precision {
    Bf16,
    F16,
    F32,
    F64,
}

impl Number {
    #[inline]
    pub fn to_f64(self) -> f64 {
        match self {
            Number::Int(int) => int as f64,
            Number::Uint(uint) => uint as f64,
            Number::Float(float) => float,
        }
    }

    /// Appends the shortest text that gives the number back. A float has a point or an exponent.
    #[inline]
    pub fn write(self, out: &mut Vec<u8>) {
        match self {
            Number::Int(int) => out.extend_from_slice(itoa::Buffer::new().format(int).as_bytes()),
            Number::Uint(uint) => out.extend_from_slice(itoa::Buffer::new().format(uint).as_bytes()),
            Number::Float(float) => append_float(float, zmij::Buffer::new().format_finite(float), out),
        }
    }

    pub(crate) fn unsigned(uint: u64) -> Number {
        i64::try_from(uint).map_or(Number::Uint(uint), Number::Int)
    }
}

/// A number in a packed form. An integer or decimal is sign-extended, so its bits suit each wider tag too.
#[derive(Clone, Copy)]
pub(crate) struct Scalar {
    pub tag: u8,
    pub bits: u64,
}

impl Scalar {
    #[inline]
    pub(crate) fn of(number: Number) -> Scalar {
        match number {
            Number::Int(int @ 0..64) => Scalar { tag: SMALL + int as u8, bits: 0 },
            Number::Int(int) => Scalar::signed(INT, int),
            Number::Uint(bits) => Scalar { tag: UINT, bits },
            Number::Float(float) => Scalar::decimal(float).or_else(|| Scalar::narrow(float)).unwrap_or(Scalar::wide(float)),
        }
    }

    /// `family` is [`INT`] or [`DECIMAL`].
    #[inline]
    pub(crate) fn signed(family: u8, int: i64) -> Scalar {
        Scalar { tag: family + ((64 - (int ^ (int >> 63)).leading_zeros()) / 8) as u8, bits: int as u64 }
    }

    #[inline]
    pub(crate) fn decimal(float: f64) -> Option<Scalar> {
        if float.to_bits() == 0 {
            return Some(Scalar::signed(DECIMAL, 0));
        }
        // This scale gives 14 or 15 digits: 1233 / 4096 is the decimal logarithm of 2.
        let exponent = (float.to_bits() >> 52 & 0x7FF) as i64 - 1023;
        let mut scale = usize::try_from(13 - ((exponent * 1233) >> 12)).ok()?.min(POWERS_OF_TEN.len() - 1);
        let mut digits = (float * POWERS_OF_TEN[scale] + 0.5f64.copysign(float)) as i64;
        if (digits as f64 / POWERS_OF_TEN[scale]).to_bits() != float.to_bits() {
            return None;
        }
        for (zeros, power) in [(8, 100_000_000), (4, 10_000), (2, 100), (1, 10)] {
            if scale >= zeros && digits % power == 0 {
                (digits, scale) = (digits / power, scale - zeros);
            }
        }
        Some(Scalar::signed(DECIMAL, digits << SCALE_BITS | scale as i64))
    }

    #[inline]
    pub(crate) fn narrow(float: f64) -> Option<Scalar> {
        (f64::from(float as f32) == float).then_some(Scalar { tag: NARROW, bits: (float as f32).to_bits().into() })
    }

    pub(crate) fn wide(float: f64) -> Scalar {
        Scalar { tag: F64, bits: float.to_bits() }
    }

    pub(crate) fn rounded(float: f64, precision: Precision) -> Result<Scalar, Error> {
        let (name, tag, bits, is_finite) = match precision {
            Precision::Bf16 => ("BF16", BF16, bf16::from_f64(float).to_bits().into(), bf16::from_f64(float).is_finite()),
            Precision::F16 => ("F16", F16, to_f16(float).to_bits().into(), to_f16(float).is_finite()),
            Precision::F32 => ("F32", F32, (float as f32).to_bits().into(), (float as f32).is_finite()),
            Precision::F64 => return Ok(Scalar::wide(float)),
        };
        if is_finite { Ok(Scalar { tag, bits }) } else { Err(Error::OutOfRange(name)) }
    }

    #[inline]
    pub(crate) fn read(Packed { tag, payload }: Packed<'_>) -> Scalar {
        let bits = match (payload.first_chunk(), payload.last_chunk()) {
            (Some(low), Some(high)) => {
                i64::from(i32::from_le_bytes(*high)) << (8 * (payload.len() - 4)) | i64::from(u32::from_le_bytes(*low))
            }
            _ => {
                let sign = payload.last().map_or(0, |high| i64::from(*high as i8) >> 8);
                payload.iter().rfold(sign, |bits, byte| bits << 8 | i64::from(*byte))
            }
        };
        Scalar { tag, bits: bits as u64 }
    }

    #[inline]
    pub(crate) fn pack(self, out: &mut Vec<u8>) {
        out.push(self.tag);
        self.pack_payload(packed::width(self.tag), out);
    }

    #[inline]
    pub(crate) fn pack_payload(self, width: usize, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.bits.to_le_bytes());
        out.truncate(out.len() - 8 + width);
    }

    #[inline]
    pub(crate) fn number(self) -> Number {
        let bits = self.bits;
        match self.tag {
            SMALL.. => Number::Int((self.tag - SMALL).into()),
            INT..DECIMAL => Number::Int(bits as i64),
            DECIMAL..UINT => Number::Float((bits as i64 >> SCALE_BITS) as f64 / POWERS_OF_TEN[bits as usize % (1 << SCALE_BITS)]),
            UINT => Number::Uint(bits),
            F64 => Number::Float(f64::from_bits(bits)),
            NARROW => Number::Float(f32::from_bits(bits as u32).into()),
            _ => Number::Float(self.shortest()),
        }
    }

    #[inline]
    pub(crate) fn write(self, out: &mut Vec<u8>) {
        let single = f32::from_bits(self.bits as u32);
        // In this range floats of both widths are written without an exponent.
        if self.tag == F32 && (1e-4..1e12).contains(&single.abs()) {
            out.extend_from_slice(zmij::Buffer::new().format_finite(single).as_bytes());
        } else {
            self.number().write(out);
        }
    }

    /// The shortest decimal that rounds to a number of a [`Precision`].
    fn shortest(self) -> f64 {
        let (exact, round): (f64, fn(f64) -> u16) = match self.tag {
            F16 => (f16::from_bits(self.bits as u16).into(), |float| to_f16(float).to_bits()),
            BF16 => (bf16::from_bits(self.bits as u16).into(), |float| bf16::from_f64(float).to_bits()),
            _ => return zmij::Buffer::new().format_finite(f32::from_bits(self.bits as u32)).parse().expect("a float's text"),
        };
        let mut decimals = POWERS_OF_TEN.iter().map(|power| (exact * power).round() / power);
        decimals.find(|decimal| round(*decimal) == self.bits as u16).unwrap_or(exact)
    }
}

/// Appends floats of the form [`NARROW`], each with a comma. Formatting several before copying any lets the processor overlap them.
pub(crate) fn write_singles(singles: &[[u8; 4]], out: &mut Vec<u8>) {
    const BATCH: usize = 16;
    let (mut buffers, float) =
        ([(); BATCH].map(|()| zmij::Buffer::new()), |single: &[u8; 4]| f64::from(f32::from_le_bytes(*single)));
    for batch in singles.chunks(BATCH) {
        let mut texts = [""; BATCH];
        for ((text, buffer), single) in texts.iter_mut().zip(&mut buffers).zip(batch) {
            *text = buffer.format_finite(float(single));
        }
        for (text, single) in texts.iter().zip(batch) {
            append_float(float(single), text, out);
            out.push(b',');
        }
    }
}

/// Redis writes no plus sign in an exponent.
#[inline]
fn append_float(float: f64, text: &str, out: &mut Vec<u8>) {
    if float.abs() < 1e16 {
        out.extend_from_slice(text.as_bytes())
    } else {
        out.extend(text.bytes().filter(|byte| *byte != b'+'))
    }
}

/// By way of 32 bits on every processor, so that a replica rounds as its primary does.
fn to_f16(float: f64) -> f16 {
    f16::from_f32(float as f32)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn packed(number: Number) -> usize {
        let mut bytes = Vec::new();
        Scalar::of(number).pack(&mut bytes);
        assert_eq!(format!("{:?}", Scalar::read(Packed::read(&mut &bytes[..])).number()), format!("{number:?}"));
        bytes.len()
    }

    #[test]
    fn short_numbers_take_few_bytes() {
        assert_eq!([0, 63, 64, -128, 128, i64::MIN].map(|int| packed(Number::Int(int))), [1, 1, 2, 2, 3, 9]);
        let floats = [0.0, 4.5, 19.99, -122.419416, 0.1f32.into(), -0.0, 1.0 / 3.0];
        assert_eq!(floats.map(|float| packed(Number::Float(float))), [2, 3, 4, 6, 5, 5, 9]);
    }

    proptest! {
        #[test]
        fn numbers_come_back_exactly(int: i64, shift in 0..64, exponent in -30..20) {
            packed(Number::Int(int >> shift));
            packed(Number::Float(f64::from_bits(int as u64)));
            let float = format!("{}e{exponent}", int >> shift).parse().unwrap();
            packed(Number::Float(float));
            for precision in [Precision::Bf16, Precision::F16, Precision::F32] {
                let Ok(rounded) = Scalar::rounded(float, precision) else { continue };
                prop_assert_eq!(Scalar::rounded(rounded.number().to_f64(), precision).unwrap().bits, rounded.bits);
                let (mut text, mut reloaded) = (Vec::new(), Vec::new());
                rounded.write(&mut text);
                rounded.number().write(&mut reloaded);
                prop_assert_eq!(text, reloaded);
            }
        }
    }
}
