//! Kernels in vector instructions: loops over bitmaps, the registers of HyperLogLogs, and decimal digits.
//!
//! Each kernel is written once, in the portable vectors of `fearless_simd`, and compiled for every instruction set of the target:
//! SSE2, SSE4.2, AVX2 and AVX-512 on x86-64, NEON on aarch64. Its first argument chooses among them; `Level::new()` is the best
//! that the processor has. A call costs one indirect jump, and needs no `unsafe` here.
//!
//! Each file has a module `scalar` with the same functions in plain loops. They define the results: the tests compare them with
//! every level that the machine has, and `benches/vector.rs` times both.
//!
//! Whatever a kernel calls must be `#[inline(always)]`, and no closure: other functions are compiled for the baseline.

pub mod bits;
pub mod digits;
pub mod registers;

pub use fearless_simd::Level;

const _: () = assert!(cfg!(target_endian = "little"), "the kernels read bytes as wider lanes");

/// Every instruction set that this processor has, with its name. For tests and benchmarks.
pub fn levels() -> Vec<(&'static str, Level)> {
    let best = Level::new();
    #[cfg(target_arch = "x86_64")]
    let levels = [
        ("sse2", best.as_sse2().map(Level::Sse2)),
        ("sse4.2", best.as_sse4_2().map(Level::Sse4_2)),
        ("avx2", best.as_avx2().map(Level::Avx2)),
        ("avx512", best.as_avx512().map(Level::Avx512)),
    ];
    #[cfg(not(target_arch = "x86_64"))]
    let levels = [(if cfg!(target_arch = "aarch64") { "neon" } else { "portable" }, Some(best))];
    levels.into_iter().filter_map(|(name, level)| Some((name, level?))).collect()
}
