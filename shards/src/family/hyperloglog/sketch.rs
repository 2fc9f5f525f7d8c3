//! The layout of a HyperLogLog in a string, as redis-server has it.
//!
//! ```text
//!  0      4          5      8        16
//!  ├ HYLL ┼ encoding ┼ zeros ┼ count ─┼─ registers …
//!
//!  count      little-endian; the top bit set: not known
//!  dense (0)  16384 registers of 6 bits, from the least significant bit of each byte on: 12288 bytes
//!  sparse (1) runs that cover all registers in order:
//!             00LLLLLL           L + 1 registers of rank 0
//!             01LLLLLL LLLLLLLL  L + 1 registers of rank 0
//!             1RRRRRLL           L + 1 registers of rank R + 1
//! ```
//!
//! A value begins sparse and becomes dense when a rank exceeds 32 or the value `hll-sparse-max-bytes`. The bytes come from
//! clients (a value can be SET), so nothing in them is trusted beyond [`check`].

use super::estimate::Histogram;
use crate::error::Error;
use crate::vector::registers::{self, PackedRegisters, RANKS, REGISTERS, Registers};
use crate::vector::{Level, bits};

pub(crate) const HEADER: usize = 16;
const ENCODING: usize = 4;
const COUNT: usize = 8;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const DENSE_LEN: usize = HEADER + size_of::<PackedRegisters>();

/// A new value: sparse, all registers in one run, its count known to be 0.
pub(crate) const EMPTY: [u8; HEADER + 2] = *b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\0\x7F\xFF";

pub(crate) const NOT_A_SKETCH: Error = Error::Text("WRONGTYPE Key is not a valid HyperLogLog string value.");
const CORRUPTED: Error = Error::Text("INVALIDOBJ Corrupted HLL object detected");

const SPARSE_RANK_MAX: u8 = 32;
const RANK_RUN_MAX: usize = 4;
const SHORT_ZEROS_MAX: usize = 64;
const RANK_BIT: u8 = 0x80;
const LONG_ZEROS_BIT: u8 = 0x40;

/// `value` itself, if it has the form of a HyperLogLog.
pub(crate) fn check(value: &[u8]) -> Result<&[u8], Error> {
    let sound = value.len() >= HEADER
        && value.starts_with(b"HYLL")
        && match value[ENCODING] {
            DENSE => value.len() == DENSE_LEN,
            encoding => encoding == SPARSE,
        };
    if sound { Ok(value) } else { Err(NOT_A_SKETCH) }
}

pub(crate) fn is_dense(value: &[u8]) -> bool {
    value[ENCODING] == DENSE
}

// ---- the remembered count ----

pub(crate) fn remembered_count(value: &[u8]) -> Option<u64> {
    let count = value[COUNT..HEADER].iter().rev().fold(0, |count, &byte| count << 8 | u64::from(byte));
    (count >> 63 == 0).then_some(count)
}

pub(crate) fn remember_count(value: &mut [u8], count: u64) {
    value[COUNT..HEADER].copy_from_slice(&count.to_le_bytes());
}

pub(crate) fn forget_count(value: &mut [u8]) {
    value[HEADER - 1] |= 0x80;
}

// ---- reading ----

/// One run of a sparse value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Run {
    /// 0 for runs of zeros.
    pub rank: u8,
    /// Registers.
    pub len: usize,
    /// Bytes of its code: 2 for the long form of zeros, else 1.
    pub size: usize,
}

/// The runs of a sparse value's registers. A code cut off at the end counts as followed by a zero byte.
pub(crate) struct Runs<'a>(&'a [u8]);

impl<'a> Runs<'a> {
    /// `codes` is the value without its header.
    pub(crate) fn new(codes: &'a [u8]) -> Self {
        Runs(codes)
    }
}

impl Iterator for Runs<'_> {
    type Item = Run;

    #[inline]
    fn next(&mut self) -> Option<Run> {
        let (&code, rest) = self.0.split_first()?;
        let low = usize::from(code & 0x3F);
        let run = if code & RANK_BIT != 0 {
            Run { rank: (code >> 2 & 0x1F) + 1, len: usize::from(code & 3) + 1, size: 1 }
        } else if code & LONG_ZEROS_BIT != 0 {
            Run { rank: 0, len: (low << 8 | usize::from(rest.first().copied().unwrap_or(0))) + 1, size: 2 }
        } else {
            Run { rank: 0, len: low + 1, size: 1 }
        };
        self.0 = rest.get(run.size - 1..).unwrap_or_default();
        Some(run)
    }
}

pub(crate) fn histogram(value: &[u8]) -> Result<Histogram, Error> {
    if is_dense(value) {
        let mut registers = Box::new([0; REGISTERS]);
        merge_into(value, &mut registers)?;
        return Ok(Histogram::of_registers(&registers));
    }
    let mut histogram = Histogram([0; RANKS]);
    let mut covered = 0;
    for run in Runs::new(&value[HEADER..]) {
        histogram.0[usize::from(run.rank)] += run.len as u64;
        covered += run.len;
    }
    if covered == REGISTERS { Ok(histogram) } else { Err(CORRUPTED) }
}

/// Raises each register to the value's rank, where that is larger.
pub(crate) fn merge_into(value: &[u8], registers: &mut Registers) -> Result<(), Error> {
    if is_dense(value) {
        registers::merge(Level::new(), value[HEADER..].try_into().map_err(|_| NOT_A_SKETCH)?, registers);
        return Ok(());
    }
    let mut first = 0;
    for run in Runs::new(&value[HEADER..]) {
        if run.rank > 0 && run.len == 1 {
            // Nearly all runs of a rank; a loop would cost more than the work.
            let register = registers.get_mut(first).ok_or(CORRUPTED)?;
            *register = run.rank.max(*register);
        } else if run.rank > 0 {
            let covered = registers.get_mut(first..first + run.len).ok_or(CORRUPTED)?;
            covered.iter_mut().for_each(|register| *register = run.rank.max(*register));
        }
        first += run.len;
    }
    if first == REGISTERS { Ok(()) } else { Err(CORRUPTED) }
}

// ---- changing ----

/// Raises one register to `rank`; false if it had that rank or a higher one.
pub(crate) fn raise(value: &mut Vec<u8>, register: usize, rank: u8, sparse_max: usize) -> Result<bool, Error> {
    debug_assert!(register < REGISTERS && rank < 64);
    if is_dense(value) {
        return Ok(raise_dense(value, register, rank));
    }
    raise_sparse(value, &mut RunStart::start(), register, rank, sparse_max)
}

/// Raises every register to its rank in `registers`, none of which may be lower than the value's. The bytes are those that
/// [`raise`] would give for one register after the other.
pub(crate) fn raise_all(value: &mut Vec<u8>, registers: &Registers, sparse_max: usize) -> Result<(), Error> {
    let (mut cursor, mut next) = (RunStart::start(), 0);
    while !is_dense(value) {
        let Some(zeros) = bits::find_other(Level::new(), &registers[next..], 0) else { return Ok(()) };
        raise_sparse(value, &mut cursor, next + zeros, registers[next + zeros], sparse_max)?;
        next += zeros + 1;
    }
    pack(registers, value)
}

/// Turns a sparse value into a dense one; false if it was dense. The remembered count stays.
pub(crate) fn make_dense(value: &mut Vec<u8>) -> Result<bool, Error> {
    if is_dense(value) {
        return Ok(false);
    }
    let mut registers = Box::new([0; REGISTERS]);
    merge_into(value, &mut registers)?;
    let mut dense = vec![0; DENSE_LEN];
    dense[..HEADER].copy_from_slice(&value[..HEADER]);
    dense[ENCODING] = DENSE;
    pack(&registers, &mut dense)?;
    *value = dense;
    Ok(true)
}

fn pack(registers: &Registers, dense: &mut [u8]) -> Result<(), Error> {
    registers::pack(Level::new(), registers, (&mut dense[HEADER..]).try_into().map_err(|_| NOT_A_SKETCH)?);
    Ok(())
}

fn raise_dense(value: &mut [u8], register: usize, rank: u8) -> bool {
    let (at, shift) = (HEADER + register * 6 / 8, register * 6 % 8);
    // If the register ends in its first byte the next byte is not read: at the end of the value it does not exist.
    let high = if shift > 2 { value[at + 1] } else { 0 };
    let pair = u16::from_le_bytes([value[at], high]);
    if (pair >> shift & 63) as u8 >= rank {
        return false;
    }
    let [low, high] = (pair & !(63 << shift) | u16::from(rank) << shift).to_le_bytes();
    value[at] = low;
    if shift > 2 {
        value[at + 1] = high;
    }
    true
}

/// Where a run of a sparse value begins.
#[derive(Clone, Copy)]
struct RunStart {
    /// The position of its code in the value.
    at: usize,
    /// Its first register.
    first: usize,
}

impl RunStart {
    fn start() -> RunStart {
        RunStart { at: HEADER, first: 0 }
    }
}

/// Finds the run that covers `register`, searching from `before` on. Leaves `before` at the run before that one, if there is any.
fn find_run(value: &[u8], before: &mut RunStart, register: usize) -> Option<(RunStart, Run)> {
    if Runs::new(&value[before.at..]).next().is_none_or(|run| register < before.first + run.len) {
        *before = RunStart::start();
    }
    let mut cursor = *before;
    loop {
        let codes = value.get(cursor.at..).filter(|codes| !codes.is_empty())?;
        if let Some((len, last_len)) = codes.first_chunk().and_then(eight_runs).filter(|(len, _)| cursor.first + len <= register)
        {
            *before = RunStart { at: cursor.at + 7, first: cursor.first + len - last_len };
            cursor = RunStart { at: cursor.at + 8, first: cursor.first + len };
            continue;
        }
        for run in Runs::new(codes).take(8) {
            if register < cursor.first + run.len {
                return Some((cursor, run));
            }
            *before = cursor;
            cursor = RunStart { at: cursor.at + run.size, first: cursor.first + run.len };
        }
    }
}

/// The registers that eight codes of one byte cover, and those of the last alone. `None`: one of the codes has two bytes.
fn eight_runs(codes: &[u8; 8]) -> Option<(usize, usize)> {
    const EACH: u64 = u64::MAX / 255;
    const PAIRS: u64 = u64::MAX / 65_535;
    let word = u64::from_le_bytes(*codes);
    let ranks = (word >> 7) & EACH;
    let lens = (word & ((EACH * 0x3F) ^ (ranks * 0x3C))) + EACH;
    // The product gathers the sum of all pairs in the top one.
    let sum = ((lens & (PAIRS * 0xFF)) + ((lens >> 8) & (PAIRS * 0xFF))).wrapping_mul(PAIRS) >> 48;
    ((word >> 6) & EACH & !ranks == 0).then_some((sum as usize, (lens >> 56) as usize))
}

/// `before` is where the search begins. It is left at a run that the change has not moved, for the next, higher register.
fn raise_sparse(value: &mut Vec<u8>, before: &mut RunStart, register: usize, rank: u8, sparse_max: usize) -> Result<bool, Error> {
    if rank > SPARSE_RANK_MAX {
        make_dense(value)?;
        return Ok(raise_dense(value, register, rank));
    }
    let (RunStart { at, first }, run) = find_run(value, before, register).ok_or(CORRUPTED)?;
    if run.rank >= rank {
        return Ok(false);
    }
    let mut codes = Codes::default();
    codes.push(run.rank, register - first);
    codes.push(rank, 1);
    codes.push(run.rank, first + run.len - register - 1);
    if codes.len > run.size && value.len() + codes.len - run.size > sparse_max {
        make_dense(value)?;
        return Ok(raise_dense(value, register, rank));
    }
    let end = (at + run.size).min(value.len());
    value.splice(at..end, codes.bytes[..codes.len].iter().copied());
    join_runs(value, before.at);
    forget_count(value);
    Ok(true)
}

/// The codes that replace one run: at most zeros in the long form, a rank, and zeros in the long form.
#[derive(Default)]
struct Codes {
    bytes: [u8; 5],
    len: usize,
}

impl Codes {
    /// A run in its shortest form; nothing for an empty one. Runs of a rank have at most [`RANK_RUN_MAX`] registers.
    fn push(&mut self, rank: u8, len: usize) {
        if len == 0 {
            return;
        }
        let length = (len - 1) as u16;
        let [high, low] = length.to_be_bytes();
        let codes: &[u8] = match rank {
            0 if len > SHORT_ZEROS_MAX => &[high | LONG_ZEROS_BIT, low],
            0 => &[low],
            rank => &[RANK_BIT | (rank - 1) << 2 | low],
        };
        self.bytes[self.len..][..codes.len()].copy_from_slice(codes);
        self.len += codes.len();
    }
}

/// Joins runs of the same rank that follow each other, in the few codes from `at` on that a change can have touched.
fn join_runs(value: &mut Vec<u8>, mut at: usize) {
    const CODES_SCANNED: usize = 5;
    for _ in 0..CODES_SCANNED {
        let Some(run) = Runs::new(&value[at.min(value.len())..]).next() else { return };
        if run.rank > 0
            && let Some(next) = Runs::new(&value[at + 1..]).next()
            && next.rank == run.rank
            && run.len + next.len <= RANK_RUN_MAX
        {
            let mut joined = Codes::default();
            joined.push(run.rank, run.len + next.len);
            value[at] = joined.bytes[0];
            value.remove(at + 1);
        } else {
            at += run.size;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    #[test]
    fn raising_all_registers_gives_the_bytes_of_raising_each() {
        let mut random = Random::new(1);
        for round in 0..200 {
            // Few ranks in a narrow range of registers make runs that are split and joined.
            let (width, ranks) = ([20, 60, 300, REGISTERS as u64][round % 4], [2, 3, 34][round % 3]);
            let sparse_max = [3000, 60][round / 100];
            let (mut all, mut registers) = (EMPTY.to_vec(), Box::new([0; REGISTERS]));
            for turn in 0..80 {
                let (register, rank) = (REGISTERS - 1 - random.below(width) as usize, 1 + random.below(ranks) as u8);
                registers[register] = rank.max(registers[register]);
                if turn < 30 {
                    raise(&mut all, register, rank, sparse_max).unwrap();
                }
            }
            let mut each = all.clone();
            for (register, &rank) in registers.iter().enumerate().filter(|(_, rank)| **rank > 0) {
                raise(&mut each, register, rank, sparse_max).unwrap();
            }
            raise_all(&mut all, &registers, sparse_max).unwrap();
            assert!(all == each, "round {round}");
        }
    }

    #[test]
    fn skipping_eight_runs_at_once_finds_the_same_run() {
        let (mut random, mut value) = (Random::new(1), EMPTY.to_vec());
        for _ in 0..600 {
            raise(&mut value, random.below(REGISTERS as u64) as usize, 1 + random.below(32) as u8, 3000).unwrap();
        }
        let (mut at, mut first, mut last) = (HEADER, 0, (HEADER, 0));
        for run in Runs::new(&value[HEADER..]) {
            for register in [first, first + run.len - 1] {
                let mut before = RunStart::start();
                let (cursor, found) = find_run(&value, &mut before, register).unwrap();
                assert_eq!((cursor.at, cursor.first, found, (before.at, before.first)), (at, first, run, last));
            }
            (last, at, first) = ((at, first), at + run.size, first + run.len);
        }
        assert!(first == REGISTERS && find_run(&value[..value.len() / 2], &mut RunStart::start(), REGISTERS - 1).is_none());
    }
}
