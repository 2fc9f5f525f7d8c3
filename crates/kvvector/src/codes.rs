//! Scalar quantization: a vector's *code* has a signed byte for each element, and one scale.
//!
//! Each vector has its own scale, so nothing is trained. The code's distance from the vector is kept, and bounds the error of
//! every estimate by the triangle inequality.

use fearless_simd::Level;

pub(crate) const BLOCK_ELEMENTS: usize = 64;
/// Added to the error, as a share of the norm. It covers the rounding of estimates and of exact distances.
const ROUNDING: f32 = 1e-3;
/// With a largest element outside this range, squares overflow or lose digits.
const MAGNITUDES: std::ops::Range<f32> = 1e-15..1e15;

/// A cache line of a code, padded with zeros. No element is -128.
#[derive(Clone, Copy, Debug)]
#[repr(align(64))]
pub(crate) struct Block(pub(crate) [i8; BLOCK_ELEMENTS]);

impl Default for Block {
    fn default() -> Self {
        Block([0; BLOCK_ELEMENTS])
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Header {
    /// The value of a byte 1.
    pub(crate) scale: f32,
    /// The squared norm of the scaled code.
    pub(crate) square: f32,
    /// At least the Euclidean distance between the scaled code and the vector. Infinite if the code is of no use.
    pub(crate) error: f32,
}

/// Writes the code of `elements` times `factor`.
pub(crate) fn quantize(level: Level, elements: &[f32], factor: f32, code: &mut [Block]) -> Header {
    // The bits of positive floats have the order of their values, with NaN last.
    let largest = f32::from_bits(elements.iter().fold(0, |largest, element| largest.max(element.abs().to_bits())));
    if !MAGNITUDES.contains(&largest) {
        return Header { scale: 0.0, square: 0.0, error: f32::INFINITY };
    }
    let inverse = 127.0 / largest;
    let mut residuals = [0.0; BLOCK_ELEMENTS];
    for (block, elements) in code.iter_mut().zip(elements.chunks(BLOCK_ELEMENTS)) {
        for ((byte, residual), element) in block.0.iter_mut().zip(&mut residuals).zip(elements) {
            // Floats of this size are integers, so the addition rounds, and leaves the result in the lowest bits.
            *byte = (element * inverse + (3 << 22) as f32).to_bits() as i8;
            let difference = element * inverse - f32::from(*byte);
            *residual += difference * difference;
        }
    }
    let scale = factor / inverse;
    let square = scale * scale * dot(level, code, code) as f32;
    Header { scale, square, error: scale * residuals.iter().sum::<f32>().sqrt() + ROUNDING * square.sqrt() }
}

#[inline(always)]
pub(crate) fn dot(level: Level, a: &[Block], b: &[Block]) -> i32 {
    #[cfg(target_arch = "x86_64")]
    if let Some(avx512) = level.as_avx512() {
        return x86::dot_avx512(avx512, a, b);
    } else if let Some(avx2) = level.as_avx2() {
        return x86::dot_avx2(avx2, a, b);
    }
    let _only_x86_chooses = level;
    dot_portable(a, b)
}

/// The compiler vectorizes this for SSE2 and NEON.
fn dot_portable(a: &[Block], b: &[Block]) -> i32 {
    let block = |(a, b): (&Block, &Block)| a.0.iter().zip(&b.0).map(|(&a, &b)| i32::from(a) * i32::from(b)).sum::<i32>();
    a.iter().zip(b).map(block).sum()
}

/// x86 multiplies unsigned bytes by signed ones only.
#[cfg(target_arch = "x86_64")]
mod x86 {
    use super::Block;
    use fearless_simd::{i8x32, i8x64, i32x8, kernel, prelude::*};
    use std::arch::x86_64::*;

    kernel!(
        /// Computes (a + 128) · b − 128 · b.
        pub(super) fn dot_avx512(simd: Avx512, a: &[Block], b: &[Block]) -> i32 {
            let bias = _mm512_set1_epi8(i8::MIN);
            let (mut sums, mut excess) = (_mm512_setzero_si512(), _mm512_setzero_si512());
            for (a, b) in a.iter().zip(b) {
                let (a, b) = (i8x64::from_slice(simd, &a.0).into(), i8x64::from_slice(simd, &b.0).into());
                sums = _mm512_dpbusd_epi32(sums, _mm512_xor_si512(a, bias), b);
                excess = _mm512_dpbusd_epi32(excess, bias, b);
            }
            _mm512_reduce_add_epi32(_mm512_sub_epi32(sums, excess))
        }
    );

    kernel!(
        /// Moves the signs of `a` to `b`.
        pub(super) fn dot_avx2(simd: Avx2, a: &[Block], b: &[Block]) -> i32 {
            let mut sums = _mm256_setzero_si256();
            for (a, b) in a.iter().zip(b) {
                for (a, b) in a.0.as_chunks::<32>().0.iter().zip(b.0.as_chunks::<32>().0) {
                    let (a, b) = (i8x32::from_slice(simd, a).into(), i8x32::from_slice(simd, b).into());
                    let pairs = _mm256_maddubs_epi16(_mm256_abs_epi8(a), _mm256_sign_epi8(b, a));
                    sums = _mm256_add_epi32(sums, _mm256_madd_epi16(pairs, _mm256_set1_epi16(1)));
                }
            }
            <[i32; 8]>::from(i32x8::simd_from(simd, sums)).iter().sum()
        }
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_instruction_sets_agree() {
        let mixed = |step: usize| Block(std::array::from_fn(|at| ((at * step) as i8).max(-127)));
        let blocks = [mixed(37), mixed(101), Block([127; 64]), Block([-127; 64])];
        let codes = blocks.map(|block| vec![block; crate::DIM_MAX / BLOCK_ELEMENTS]);
        for a in &codes {
            for b in &codes {
                assert_eq!(dot(Level::new(), a, b), dot_portable(a, b));
                #[cfg(target_arch = "x86_64")]
                if let Some(avx2) = Level::new().as_avx2() {
                    assert_eq!(x86::dot_avx2(avx2, a, b), dot_portable(a, b));
                }
            }
        }
    }
}
