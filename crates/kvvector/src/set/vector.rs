//! A vector as a set keeps it: divided by its norm, and quantized.
//!
//! Replicas repeat this arithmetic, so each step rounds as it does in Redis on x86-64.

use crate::format::Element;

/// The numbers are those of RDB files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quantization {
    Float = 0,
    Int8 = 1,
    /// A bit for each component, set if that is positive; padded to 64 bits.
    Binary = 2,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    pub quantization: Quantization,
    pub dim: usize,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Vector {
    pub bytes: Vec<u8>,
    /// 1 for the zero vector.
    pub norm: f32,
    /// With `Int8`, the value of a byte 127; otherwise 0.
    pub range: f32,
}

impl Shape {
    pub fn vector_bytes(self) -> usize {
        match self.quantization {
            Quantization::Float => 4 * self.dim,
            Quantization::Int8 => self.dim,
            Quantization::Binary => 8 * self.dim.div_ceil(64),
        }
    }

    /// Whether a vector of this shape can have these bytes.
    pub fn admits(self, bytes: &[u8]) -> bool {
        bytes.len() == self.vector_bytes() && !(self.quantization == Quantization::Int8 && bytes.contains(&(i8::MIN as u8)))
    }

    pub fn quantize(self, mut components: Vec<f32>) -> Vector {
        assert_eq!(components.len(), self.dim);
        let (norm, mut range, mut bytes) = (norm(&components), 0.0, vec![0; self.vector_bytes()]);
        components.iter_mut().for_each(|component| *component /= norm);
        match self.quantization {
            Quantization::Float => {
                bytes.as_chunks_mut().0.iter_mut().zip(components).for_each(|(to, from)| *to = from.to_le_bytes())
            }
            Quantization::Int8 => {
                // The bits of positive floats have the order of their values, and the compiler vectorizes their maximum.
                range = f32::from_bits(
                    components.iter().fold(0, |largest, component| largest.max(component.abs().max(0.0).to_bits())),
                );
                let scale = 127.0 / range;
                if scale.is_finite() {
                    bytes.iter_mut().zip(components).for_each(|(to, from)| *to = round(from * scale) as u8);
                }
            }
            Quantization::Binary => (0..self.dim).for_each(|at| bytes[at / 8] |= u8::from(components[at] > 0.0) << (at % 8)),
        }
        Vector { bytes, norm, range }
    }

    /// About the components that were quantized; with `Binary`, 1 and -1.
    pub fn dequantize(self, Vector { bytes, norm, range }: &Vector) -> Vec<f32> {
        match self.quantization {
            Quantization::Float => floats(bytes).into_iter().map(|component| component * norm).collect(),
            Quantization::Int8 => bytes.iter().map(|&byte| f32::from(byte as i8) * range / 127.0 * norm).collect(),
            Quantization::Binary => (0..self.dim).map(|at| if bytes[at / 8] >> (at % 8) & 1 == 1 { 1.0 } else { -1.0 }).collect(),
        }
    }
}

/// Reads little-endian floats.
pub fn floats(bytes: &[u8]) -> Vec<f32> {
    Element::Float32.decode(bytes)
}

/// As `f32::round`, which is a call on x86-64: halves go away from zero.
fn round(number: f32) -> i8 {
    (number + 0.5f32.next_down().copysign(number)) as i8
}

fn norm(components: &[f32]) -> f32 {
    let (groups, rest) = components.as_chunks::<4>();
    let squares = groups.iter().map(|[a, b, c, d]| a * a + b * b + c * c + d * d).chain(rest.iter().map(|a| a * a));
    Some(squares.sum::<f32>().sqrt()).filter(|&norm| norm != 0.0).unwrap_or(1.0)
}
