//! Exact sums over two vectors, compiled for each instruction set and chosen at run time.
//!
//! Floats are added in a fixed number of lanes and without fused multiplication, so every processor gets the same bits.

use crate::format::{Element, read_bfloat16, read_float16};
use fearless_simd::{Level, dispatch};
use std::ops::{Add, Mul, Sub};

const LANES: usize = 32;

pub(crate) fn dot(level: Level, element: Element, a: &[u8], b: &[u8]) -> f64 {
    dispatch!(level, _simd => sum::<false>(element, a, b))
}

pub(crate) fn squared_l2(level: Level, element: Element, a: &[u8], b: &[u8]) -> f64 {
    dispatch!(level, _simd => sum::<true>(element, a, b))
}

pub(crate) trait Number:
    Copy + Default + Add<Output = Self> + Sub<Output = Self> + Mul<Output = Self> + Into<f64>
{
}
impl Number for f32 {}
impl Number for f64 {}
impl Number for i32 {}

#[inline(always)]
fn sum<const L2: bool>(element: Element, a: &[u8], b: &[u8]) -> f64 {
    match element {
        Element::Float32 => sum_floats::<L2, 4, _>(a, b, f32::from_le_bytes),
        Element::Float64 => sum_floats::<L2, 8, _>(a, b, f64::from_le_bytes),
        Element::BFloat16 => sum_floats::<L2, 2, _>(a, b, read_bfloat16),
        Element::Float16 => sum_floats::<L2, 2, _>(a, b, read_float16),
        Element::Int8 => sum_integers::<L2>(a, b, |byte| i32::from(byte as i8)),
        Element::Uint8 => sum_integers::<L2>(a, b, i32::from),
    }
}

#[inline(always)]
fn term<const L2: bool, T: Number>(a: T, b: T) -> T {
    if L2 { (a - b) * (a - b) } else { a * b }
}

#[inline(always)]
fn sum_floats<const L2: bool, const N: usize, T: Number>(a: &[u8], b: &[u8], read: impl Fn([u8; N]) -> T) -> f64 {
    let (a, a_rest) = a.as_chunks::<N>().0.as_chunks::<LANES>();
    let (b, b_rest) = b.as_chunks::<N>().0.as_chunks::<LANES>();
    let mut total = T::default();
    if !a.is_empty() {
        let mut lanes = [T::default(); LANES];
        for (a, b) in a.iter().zip(b) {
            for lane in 0..LANES {
                lanes[lane] = lanes[lane] + term::<L2, T>(read(a[lane]), read(b[lane]));
            }
        }
        total = add_lanes(lanes);
    }
    for (&a, &b) in a_rest.iter().zip(b_rest) {
        total = total + term::<L2, T>(read(a), read(b));
    }
    total.into()
}

/// If this is inlined, the compiler fits the caller's loop to the narrow additions here.
#[inline(never)]
pub(crate) fn add_lanes<T: Number, const N: usize>(mut lanes: [T; N]) -> T {
    for width in [N / 2, N / 4, N / 8, N / 16, N / 32] {
        for lane in 0..width {
            lanes[lane] = lanes[lane] + lanes[lane + width];
        }
    }
    lanes[0]
}

#[inline(always)]
fn sum_integers<const L2: bool>(a: &[u8], b: &[u8], read: impl Fn(u8) -> i32) -> f64 {
    let mut total = 0i32;
    for (&a, &b) in a.iter().zip(b) {
        total = total.wrapping_add(term::<L2, i32>(read(a), read(b)));
    }
    total.into()
}
