//! The types of elements and the metrics. A vector is its elements in little-endian order, as clients send it.

use half::{bf16, f16};

/// The most dimensions. A sum of this many squared differences of bytes fits an `i32`.
pub const DIM_MAX: usize = 32_768;
const _: () = assert!(DIM_MAX * 255 * 255 <= i32::MAX as usize);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Format {
    pub element: Element,
    /// From 1 to [`DIM_MAX`].
    pub dim: usize,
    pub metric: Metric,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Element {
    Float32,
    Float64,
    BFloat16,
    Float16,
    Int8,
    Uint8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Metric {
    /// The square of the Euclidean distance.
    L2,
    /// One minus the inner product.
    Ip,
    /// One minus the cosine of the angle; NaN for a zero vector.
    Cosine,
}

impl Format {
    pub fn vector_bytes(self) -> usize {
        self.dim * self.element.bytes()
    }
}

impl Element {
    pub const ALL: [Element; 6] = [Self::Float32, Self::Float64, Self::BFloat16, Self::Float16, Self::Int8, Self::Uint8];

    pub fn name(self) -> &'static str {
        match self {
            Element::Float32 => "FLOAT32",
            Element::Float64 => "FLOAT64",
            Element::BFloat16 => "BFLOAT16",
            Element::Float16 => "FLOAT16",
            Element::Int8 => "INT8",
            Element::Uint8 => "UINT8",
        }
    }

    pub fn bytes(self) -> usize {
        match self {
            Element::Float64 => 8,
            Element::Float32 => 4,
            Element::BFloat16 | Element::Float16 => 2,
            Element::Int8 | Element::Uint8 => 1,
        }
    }

    pub fn is_integer(self) -> bool {
        matches!(self, Element::Int8 | Element::Uint8)
    }

    /// Appends a number as an element. Floats are rounded; integers are truncated, and saturate.
    pub fn encode(self, number: f64, out: &mut Vec<u8>) {
        match self {
            Element::Float32 => out.extend((number as f32).to_le_bytes()),
            Element::Float64 => out.extend(number.to_le_bytes()),
            Element::BFloat16 => out.extend(bf16::from_f64_const(number).to_le_bytes()),
            Element::Float16 => out.extend(f16::from_f64_const(number).to_le_bytes()),
            Element::Int8 => out.push(number as i8 as u8),
            Element::Uint8 => out.push(number as u8),
        }
    }

    /// The elements of a vector, in single precision.
    pub(crate) fn decode(self, vector: &[u8]) -> Vec<f32> {
        fn each<const N: usize>(vector: &[u8], read: impl Fn([u8; N]) -> f32) -> Vec<f32> {
            vector.as_chunks().0.iter().copied().map(read).collect()
        }
        match self {
            Element::Float32 => each(vector, f32::from_le_bytes),
            Element::Float64 => each(vector, |bytes| f64::from_le_bytes(bytes) as f32),
            Element::BFloat16 => each(vector, read_bfloat16),
            Element::Float16 => each(vector, read_float16),
            Element::Int8 => each(vector, |[byte]| f32::from(byte as i8)),
            Element::Uint8 => each(vector, |[byte]| f32::from(byte)),
        }
    }
}

impl Metric {
    pub const ALL: [Metric; 3] = [Metric::L2, Metric::Ip, Metric::Cosine];

    pub fn name(self) -> &'static str {
        match self {
            Metric::L2 => "L2",
            Metric::Ip => "IP",
            Metric::Cosine => "COSINE",
        }
    }
}

#[inline(always)]
pub(crate) fn read_bfloat16(bytes: [u8; 2]) -> f32 {
    f32::from_bits(u32::from(u16::from_le_bytes(bytes)) << 16)
}

/// Unlike the conversion of the crate `half`, the compiler vectorizes this one.
#[inline(always)]
pub(crate) fn read_float16(bytes: [u8; 2]) -> f32 {
    let bits = u32::from(u16::from_le_bytes(bytes));
    let magnitude = bits & 0x7fff;
    let subnormal = (magnitude as f32 / (1 << 24) as f32).to_bits();
    // The exponent's bias goes from 15 to 127, and the exponent of infinity and NaN from 31 to 255.
    let rebias = if magnitude < 0x7c00 { (127 - 15) << 23 } else { (255 - 31) << 23 };
    f32::from_bits((bits & 0x8000) << 16 | if magnitude < 0x0400 { subnormal } else { (magnitude << 13) + rebias })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_float16_is_read_as_by_half() {
        for bits in 0..=u16::MAX {
            let (own, theirs) = (read_float16(bits.to_le_bytes()), f16::from_bits(bits).to_f32());
            assert!(own.to_bits() == theirs.to_bits() || own.is_nan() && theirs.is_nan(), "{bits:x}");
        }
    }
}
