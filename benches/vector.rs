//! The kernels with each instruction set that this machine has, beside their scalar twins; checksums, LZF and the text of numbers.
//!
//! `cargo bench --bench vector`; a filter such as `avx2` or `histogram` selects some.

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use kvshard::Version;
use kvshard::codec::{crc64::crc64, lzf};
use kvshard::keyspace::slot::{crc16, crc16_by_tables};
use kvshard::number::{degrees_text, double_text};
use kvshard::random::Random;
use kvshard::vector::bits::{self, Logic};
use kvshard::vector::registers::{self, REGISTERS};
use kvshard::vector::{Level, digits, levels};
use std::hint::black_box;

fn noise(len: usize) -> Vec<u8> {
    let mut random = Random::new(1);
    (0..len).map(|_| random.next() as u8).collect()
}

/// Times `kernel` with each level, and with `None`, which stands for the scalar twin.
fn twins<R>(criterion: &mut Criterion, name: &str, throughput: Throughput, mut kernel: impl FnMut(Option<Level>) -> R) {
    let mut group = criterion.benchmark_group(name);
    group.throughput(throughput);
    for (name, level) in levels().into_iter().map(|(name, level)| (name, Some(level))).chain([("scalar", None)]) {
        group.bench_function(name, |bencher| bencher.iter(|| kernel(level)));
    }
    group.finish();
}

fn bitmaps(criterion: &mut Criterion) {
    const LEN: usize = 1 << 20;
    let (from, zeros, mut to) = (noise(LEN), vec![0; LEN], noise(LEN));
    twins(criterion, "count_ones", Throughput::Bytes(LEN as u64), |level| match level {
        Some(level) => bits::count_ones(level, black_box(&from)),
        None => bits::scalar::count_ones(black_box(&from)),
    });
    twins(criterion, "find_other", Throughput::Bytes(LEN as u64), |level| match level {
        Some(level) => bits::find_other(level, black_box(&zeros), 0),
        None => bits::scalar::find_other(black_box(&zeros), 0),
    });
    twins(criterion, "combine", Throughput::Bytes(LEN as u64), |level| match level {
        Some(level) => bits::combine(level, Logic::Xor, black_box(&mut to), &from),
        None => bits::scalar::combine(Logic::Xor, black_box(&mut to), &from),
    });
}

fn hyperloglogs(criterion: &mut Criterion) {
    let (mut random, mut ranks, mut packed) = (Random::new(1), [0; REGISTERS], [0; _]);
    for _ in 0..100_000 {
        let register = &mut ranks[random.below(REGISTERS as u64) as usize];
        *register = (*register).max((random.next() | 1 << 50).trailing_zeros() as u8 + 1);
    }
    let each = || Throughput::Elements(REGISTERS as u64);
    twins(criterion, "pack", each(), |level| match level {
        Some(level) => registers::pack(level, &ranks, black_box(&mut packed)),
        None => registers::scalar::pack(&ranks, black_box(&mut packed)),
    });
    twins(criterion, "merge", each(), |level| match level {
        Some(level) => registers::merge(level, &packed, black_box(&mut ranks)),
        None => registers::scalar::merge(&packed, black_box(&mut ranks)),
    });
    twins(criterion, "histogram", each(), |level| match level {
        Some(level) => registers::histogram(level, black_box(&ranks)),
        None => registers::scalar::histogram(black_box(&ranks)),
    });
}

fn numbers(criterion: &mut Criterion) {
    let (mut random, mut out) = (Random::new(1), [0; 16]);
    twins(criterion, "sixteen_digits", Throughput::Elements(1), |level| match level {
        Some(level) => digits::sixteen(level, black_box(1_234_567_890_123_400), black_box(&mut out)),
        None => digits::scalar::sixteen(black_box(1_234_567_890_123_400), black_box(&mut out)),
    });
    let values: Vec<f64> = (0..1000).map(|_| random.below(1 << 53) as f64 / 6e13).collect();
    let mut group = criterion.benchmark_group("1000_doubles");
    for (name, version) in [("shortest", Version(7, 4, 0)), ("17_digits", Version::BASE)] {
        group.bench_function(name, |bencher| {
            bencher.iter(|| values.iter().map(|&value| black_box(double_text(value, version)).len()).sum::<usize>());
        });
    }
    group.bench_function("degrees", |bencher| {
        bencher.iter(|| values.iter().map(|&value| black_box(degrees_text(value)).len()).sum::<usize>());
    });
    group.finish();
}

fn checksums(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("checksums");
    for len in [16, 64, 256, 64 << 10] {
        let bytes = noise(len);
        group.throughput(Throughput::Bytes(len as u64));
        group.bench_function(format!("crc64_{len}"), |bencher| bencher.iter(|| crc64(0, black_box(&bytes))));
        group.bench_function(format!("crc16_{len}"), |bencher| bencher.iter(|| crc16(black_box(&bytes))));
        group.bench_function(format!("crc16_by_tables_{len}"), |bencher| bencher.iter(|| crc16_by_tables(black_box(&bytes))));
    }
    group.finish();
}

fn compression(criterion: &mut Criterion) {
    let (mut group, mut out) = (criterion.benchmark_group("lzf_in_pieces_of_100"), Vec::new());
    let digits = noise(100_000).iter().map(|byte| b'0' + byte % 10).collect();
    group.throughput(Throughput::Bytes(100_000));
    for (name, bytes) in [("noise", noise(100_000)), ("digits", digits), ("one_byte", vec![b'v'; 100_000])] {
        group.bench_function(name, |bencher| {
            bencher.iter(|| {
                out.clear();
                bytes.chunks(100).filter(|piece| lzf::compress(piece, piece.len(), &mut out)).count()
            });
        });
    }
    group.finish();
}

criterion_group!(benches, bitmaps, hyperloglogs, numbers, checksums, compression);
criterion_main!(benches);
