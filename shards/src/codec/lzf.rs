//! LZF, the compression of strings in RDB files.
//!
//! ```text
//! 000LLLLL                      L + 1 literal bytes follow
//! LLLooooo oooooooo             copy L + 2 bytes (L = 1..6) from offset + 1 bytes before
//! 111ooooo LLLLLLLL oooooooo    copy L + 9 bytes
//! ```
//!
//! The format leaves it to the compressor which matches it finds. This one only considers the last position with the same three
//! bytes, which it keeps in a hash table.

use crate::bytewise::common_prefix;

const LITERALS_MAX: usize = 32;
const MATCH_MIN: usize = 3;
const MATCH_MAX: usize = 264;
const OFFSET_MAX: usize = 1 << 13;
/// Most bytes that one byte of compressed data can stand for.
pub const EXPANSION_MAX: usize = MATCH_MAX / 3;

/// [`decompress`] believes a length of up to this many times the size of its input.
const CLAIM_TRUSTED: usize = 8;

/// Appends the compressed form of `data` to `out` if it has fewer than `limit` bytes; else leaves `out` as it was.
pub fn compress(data: &[u8], limit: usize, out: &mut Vec<u8>) -> bool {
    let bits = (usize::BITS - data.len().leading_zeros()).clamp(6, 14);
    // Most strings are short, and allocating their table would take as long as compressing them.
    match bits {
        ..=8 => compress_with(&mut [0; 1 << 8][..1 << bits], data, limit, out),
        9..=10 => compress_with(&mut [0; 1 << 10][..1 << bits], data, limit, out),
        _ => compress_with(&mut vec![0; 1 << bits], data, limit, out),
    }
}

/// `last_seen` has the position of the last occurrence for each hash of three bytes. Its length is a power of two, and it starts
/// as zeros: an unused slot stands for the first position, whose bytes have another hash and so do not match.
fn compress_with(last_seen: &mut [u32], data: &[u8], limit: usize, out: &mut Vec<u8>) -> bool {
    let (start, mut literals) = (out.len(), 0);
    while let Some((at, from)) = next_match(last_seen, data, literals.max(1)) {
        let len = common_prefix(&data[from..], &data[at..data.len().min(at + MATCH_MAX)]);
        put_literals(&data[literals..], at - literals, out);
        put_match(len, at - from - 1, out);
        literals = at + len;
        if out.len() - start >= limit {
            break;
        }
    }
    let rest = data.len() - literals;
    if out.len() - start + rest + rest.div_ceil(LITERALS_MAX) >= limit {
        out.truncate(start);
        return false;
    }
    put_literals(&data[literals..], rest, out);
    true
}

/// The first position from `start` on whose three bytes have occurred before, and where they have. Enters the positions that it
/// passes into `last_seen`.
#[inline(always)]
fn next_match(last_seen: &mut [u32], data: &[u8], start: usize) -> Option<(usize, usize)> {
    let shift = u32::BITS - last_seen.len().trailing_zeros();
    let [first, second, rest @ ..] = data.get(start..)? else { return None };
    let mut three = u32::from_le_bytes([0, *first, *second, 0]);
    for (at, &third) in (start..).zip(rest) {
        three = three >> 8 | u32::from(third) << 16;
        let slot = &mut last_seen[(three.wrapping_mul(0x9E37_79B1) >> shift) as usize];
        let from = std::mem::replace(slot, at as u32) as usize;
        // `from` is before `at`, so that it has a fourth byte.
        if u32::from_le_bytes(*data.get(from..from + 4)?.first_chunk()?) & 0xFF_FFFF == three && at - from <= OFFSET_MAX {
            return Some((at, from));
        }
    }
    None
}

/// Appends the first `len` bytes of `data`.
#[inline(always)]
fn put_literals(data: &[u8], len: usize, out: &mut Vec<u8>) {
    if let Some(run) = data.first_chunk::<LITERALS_MAX>().filter(|_| len <= LITERALS_MAX) {
        // A copy of a fixed size, and no branch on whether there are literals: that is unpredictable.
        let end = out.len() + len + usize::from(len > 0);
        out.push((len as u8).wrapping_sub(1));
        out.extend_from_slice(run);
        return out.truncate(end);
    }
    for run in data[..len].chunks(LITERALS_MAX) {
        out.push((run.len() - 1) as u8);
        out.extend_from_slice(run);
    }
}

#[inline(always)]
fn put_match(len: usize, offset: usize, out: &mut Vec<u8>) {
    let (len, high) = (len - 2, (offset >> 8) as u8);
    if len < 7 {
        out.push((len as u8) << 5 | high);
    } else {
        out.extend_from_slice(&[7 << 5 | high, (len - 7) as u8]);
    }
    out.push(offset as u8);
}

/// Compresses only the runs of zero words in `data`, and passes the result to `emit` in pieces.
pub fn compress_sparse(mut data: &[u8], emit: &mut impl FnMut(&[u8])) {
    let is_zero =
        |word: &[u8]| word.try_into().map_or_else(|_| word.iter().all(|byte| *byte == 0), |word: [u8; 8]| word == [0; 8]);
    while let Some(are_zeros) = data.chunks(8).next().map(is_zero) {
        let words = data.chunks(8).take_while(|word| is_zero(word) == are_zeros).count();
        let (run, rest) = data.split_at(data.len().min(8 * words));
        if are_zeros {
            compress_zeros(run.len(), emit);
        } else {
            for literals in run.chunks(LITERALS_MAX) {
                emit(&[literals.len() as u8 - 1]);
                emit(literals);
            }
        }
        data = rest;
    }
}

/// As [`compress_sparse`] for `len` zeros: one literal, and matches that repeat the byte before them.
pub fn compress_zeros(len: usize, emit: &mut impl FnMut(&[u8])) {
    let mut left = len;
    while left > 0 {
        let run = if left == len || left < MATCH_MIN { 1 } else { left.min(MATCH_MAX) };
        match run {
            1 => emit(&[0, 0]),
            MATCH_MIN..9 => emit(&[(run as u8 - 2) << 5, 0]),
            _ => emit(&[7 << 5, (run - 9) as u8, 0]),
        }
        left -= run;
    }
}

/// Decompresses data that comes in parts, and keeps only a window of the result.
#[derive(Default)]
pub struct Decompressor {
    /// The beginning of a run whose end has not come.
    input: Vec<u8>,
    window: Vec<u8>,
}

impl Decompressor {
    /// The bytes that a further part of the data gives, at most about [`EXPANSION_MAX`] times as many. `None`: the data is damaged.
    pub fn push(&mut self, part: &[u8], is_last: bool) -> Option<&[u8]> {
        let Decompressor { input, window } = self;
        window.drain(..window.len().saturating_sub(OFFSET_MAX));
        input.extend_from_slice(part);
        let start = window.len();
        let mut data = &input[..];
        while (is_last || data.len() > LITERALS_MAX)
            && let Some(&[control]) = super::split_array(&mut data)
        {
            let control = usize::from(control);
            if control < LITERALS_MAX {
                window.extend_from_slice(super::split_bytes(&mut data, control + 1)?);
                continue;
            }
            let (run, back) = split_match(control, &mut data)?;
            let from = window.len().checked_sub(back)?;
            let end = window.len() + run;
            if back == 1 {
                window.resize(end, window[from]);
            }
            while window.len() < end {
                window.extend_from_within(from..window.len().min(from + end - window.len()));
            }
        }
        input.drain(..input.len() - data.len());
        Some(&window[start..])
    }
}

/// Takes the rest of a match from the front of `data`. Returns its length, and how far back it begins.
#[inline(always)]
fn split_match(control: usize, data: &mut &[u8]) -> Option<(usize, usize)> {
    let mut run = (control >> 5) + 2;
    if run == 9 {
        run += usize::from(super::split_array::<1>(data)?[0]);
    }
    Some((run, ((control & 0x1F) << 8 | usize::from(super::split_array::<1>(data)?[0])) + 1))
}

/// Decompresses `data`; `None` if it is damaged or the result does not have `len` bytes. As `len` may be a false claim, it is
/// verified before more than [`CLAIM_TRUSTED`] times the size of `data` is allocated.
pub fn decompress(data: &[u8], len: usize) -> Option<Vec<u8>> {
    if len > data.len().saturating_mul(CLAIM_TRUSTED) && plain_len(data)? != len {
        return None;
    }
    let mut out = vec![0; len];
    let (mut rest, mut at) = (data, 0);
    loop {
        (rest, at) = copy_short_runs(rest, &mut out, at);
        let [control, tail @ ..] = rest else { break };
        rest = tail;
        let control = usize::from(*control);
        if control < LITERALS_MAX {
            let literals = super::split_bytes(&mut rest, control + 1)?;
            // A fixed-size copy takes two instructions. The next run overwrites the excess.
            match (tail.first_chunk::<LITERALS_MAX>(), out[at..].first_chunk_mut()) {
                (Some(from), Some(to)) => *to = *from,
                _ => out.get_mut(at..at + literals.len())?.copy_from_slice(literals),
            }
            at += literals.len();
        } else {
            let (run, back) = split_match(control, &mut rest)?;
            copy_match(&mut out, at.checked_sub(back)?, at, run)?;
            at += run;
        }
    }
    (at == len).then_some(out)
}

/// The sum of the lengths of the runs in `data`; `None` if the last one is incomplete.
fn plain_len(mut data: &[u8]) -> Option<usize> {
    let mut len = 0;
    while let Some(&[control]) = super::split_array(&mut data) {
        len += match usize::from(control) {
            control @ ..LITERALS_MAX => super::split_bytes(&mut data, control + 1)?.len(),
            control => split_match(control, &mut data)?.0,
        };
    }
    Some(len)
}

/// Decompresses into `out` from `at` on, up to a long or overlapping run, or to near the end of either buffer. Returns what is left of `data`, and how far
/// `out` is filled.
///
/// Typically a few literals alternate with a short match. Each is a fixed-size copy, whose excess the next copy overwrites.
#[inline(never)]
fn copy_short_runs<'a>(mut data: &'a [u8], out: &mut [u8], mut at: usize) -> (&'a [u8], usize) {
    const LITERALS: usize = 16;
    const MATCH: usize = 8;
    while let Some(next) = data.first_chunk::<{ 2 * LITERALS_MAX }>()
        && let Some(to) = out[at..].first_chunk_mut::<{ LITERALS + MATCH }>()
    {
        // Branchless, as the presence of literals is unpredictable.
        let has_literals = usize::from(usize::from(next[0]) < LITERALS);
        let literals = has_literals * (usize::from(next[0]) % LITERALS + 1);
        to[..LITERALS].copy_from_slice(&next[1..=LITERALS]);
        let used = literals + has_literals;
        let control = usize::from(next[used]);
        let (run, back) = ((control >> 5) + 2, ((control & 0x1F) << 8 | usize::from(next[used + 1])) + 1);
        at += literals;
        if !(MATCH_MIN..=MATCH).contains(&run) || run > back || back > at {
            return (&data[used..], at);
        }
        out.copy_within(at - back..at - back + MATCH, at);
        (data, at) = (&data[used + 2..], at + run);
    }
    (data, at)
}

/// Copies `run` bytes to a later position; may change the bytes behind that. `None`: they do not fit.
#[inline]
fn copy_match(out: &mut [u8], from: usize, to: usize, run: usize) -> Option<()> {
    const SHORT: usize = 16;
    let room = (out.len() - to).checked_sub(run)?;
    if from + run > to {
        // Source and destination overlap, so the bytes must be copied one by one.
        (0..run).for_each(|at| out[to + at] = out[from + at]);
    } else if run <= SHORT && room >= SHORT {
        let bytes: [u8; SHORT] = *out[from..].first_chunk()?;
        *out[to..].first_chunk_mut()? = bytes;
    } else {
        out.copy_within(from..from + run, to);
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn runs_and_repeats_shrink() {
        for data in [vec![b'a'; 1000], b"abcabcabcabcabcabcabcabcabcabcabc".to_vec(), b"hello world, ".repeat(5000)] {
            let mut packed = vec![1, 2];
            assert!(compress(&data, data.len() - 4, &mut packed));
            assert!(packed.len() < data.len() / 2);
            assert_eq!(decompress(&packed[2..], data.len()), Some(data));
        }
    }

    #[test]
    fn what_does_not_shrink_is_left_alone() {
        let mut out = vec![7];
        let data: Vec<u8> = (0..200u8).collect();
        assert!(!compress(&data, data.len(), &mut out));
        assert_eq!(out, [7]);
    }

    #[test]
    fn damage_is_refused() {
        assert_eq!(decompress(&[0x20, 0], 3), None, "a copy from before the start");
        assert_eq!(decompress(&[3, b'a'], 4), None, "literals missing");
        assert_eq!(decompress(&[0, b'a'], 2), None, "too short");
        assert_eq!(decompress(&[1, b'a', b'b'], 1), None, "too long");
        assert_eq!(decompress(&[0, b'a'], usize::MAX), None, "an impossible length");
        assert_eq!(decompress(&[0, b'a', 0xE0, 255, 0], 265), Some(vec![b'a'; 265]));
    }

    /// The compressor as its description reads.
    fn compress_plainly(data: &[u8]) -> Vec<u8> {
        let bits = (usize::BITS - data.len().leading_zeros()).clamp(6, 14);
        let (mut last_seen, mut out, mut at, mut literals) = (vec![None; 1 << bits], Vec::new(), 0, 0);
        while at + MATCH_MIN <= data.len() {
            let three = u32::from_le_bytes([data[at], data[at + 1], data[at + 2], 0]);
            let from = last_seen[(three.wrapping_mul(0x9E37_79B1) >> (32 - bits)) as usize].replace(at);
            let equal = |from: usize| data[from..].iter().zip(&data[at..]).take(MATCH_MAX).take_while(|(a, b)| a == b).count();
            match from.filter(|&from| at - from <= OFFSET_MAX && equal(from) >= MATCH_MIN) {
                Some(from) => {
                    put_literals(&data[literals..at], at - literals, &mut out);
                    put_match(equal(from), at - from - 1, &mut out);
                    at += equal(from);
                    literals = at;
                }
                None => at += 1,
            }
        }
        put_literals(&data[literals..], data.len() - literals, &mut out);
        out
    }

    #[test]
    fn the_bytes_are_those_of_the_plain_compressor() {
        let mut random = crate::random::Random::new(1);
        for len in (0..300).chain([1023, 1024, 5000, 40_000]) {
            for alphabet in [1, 2, 6, 20, 256] {
                let data: Vec<u8> = (0..len).map(|_| random.below(alphabet) as u8).collect();
                let (plain, mut out) = (compress_plainly(&data), Vec::new());
                assert!(!compress(&data, plain.len(), &mut out) && compress(&data, plain.len() + 1, &mut out));
                assert!(out == plain, "{len} bytes of {alphabet}");
            }
        }
    }

    proptest! {
        #[test]
        fn round_trip(data in proptest::collection::vec(0u8..4, 0..3000)) {
            let mut packed = Vec::new();
            if compress(&data, usize::MAX, &mut packed) {
                prop_assert_eq!(decompress(&packed, data.len()), Some(data));
            }
        }

        #[test]
        fn decompressing_is_total(data: Vec<u8>, len in 0usize..5000) {
            if let Some(out) = decompress(&data, len) {
                prop_assert_eq!(out.len(), len);
            }
        }
    }
}
