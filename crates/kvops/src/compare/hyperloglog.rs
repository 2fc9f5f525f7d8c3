//! Whether two strings are the same HyperLogLog. Their bytes can differ all the same: PFCOUNT caches its result in the header, also
//! on a replica, and `hll-sparse-max-bytes` decides between two encodings of the registers.
//!
//! ```text
//! HYLL | encoding: 0 dense, 1 sparse | 3 unused | cached count: 8 bytes, the last one's top bit marks it as stale | registers
//! dense:  6 bits a register, least significant first
//! sparse: 00xxxxxx (x + 1 zeros) | 01xxxxxx xxxxxxxx (x + 1 zeros) | 1vvvvvxx (x + 1 registers of v + 1)
//! ```

pub(crate) const MAGIC: &[u8] = b"HYLL";
const HEADER_BYTES: usize = 16;
const REGISTERS: usize = 16384;
const DENSE_BYTES: usize = REGISTERS * 6 / 8;
/// The longest encoding takes two bytes for each register.
pub(crate) const BYTES_MAX: usize = HEADER_BYTES + 2 * REGISTERS;

struct Sketch {
    /// `None`: the cache is stale.
    count: Option<u64>,
    registers: Vec<u8>,
}

/// False also if one of them is no valid HyperLogLog.
pub(crate) fn are_same(a: &[u8], b: &[u8]) -> bool {
    decode(a).zip(decode(b)).is_some_and(|(a, b)| a.registers == b.registers && a.count.zip(b.count).is_none_or(|(a, b)| a == b))
}

fn decode(string: &[u8]) -> Option<Sketch> {
    let (&[encoding, 0, 0, 0], rest) = string.strip_prefix(MAGIC)?.split_first_chunk::<4>()? else { return None };
    let (count, body) = rest.split_first_chunk()?;
    let registers = match encoding {
        0 if body.len() == DENSE_BYTES => dense(body),
        1 => sparse(body)?,
        _ => return None,
    };
    Some(Sketch { count: Some(u64::from_le_bytes(*count)).filter(|count| count >> 63 == 0), registers })
}

fn dense(body: &[u8]) -> Vec<u8> {
    let four = |&[a, b, c]: &[u8; 3]| [0, 6, 12, 18].map(|shift| ((u32::from_le_bytes([a, b, c, 0]) >> shift) & 63) as u8);
    body.as_chunks().0.iter().flat_map(four).collect()
}

fn sparse(body: &[u8]) -> Option<Vec<u8>> {
    let (mut bytes, mut registers) = (body.iter().copied(), Vec::with_capacity(REGISTERS));
    while let Some(code) = bytes.next() {
        let (value, run) = match code {
            ..0x40 => (0, usize::from(code)),
            0x40..0x80 => (0, usize::from(u16::from_be_bytes([code & 0x3f, bytes.next()?]))),
            0x80.. => (((code >> 2) & 31) + 1, usize::from(code & 3)),
        };
        let end = Some(registers.len() + run + 1).filter(|end| *end <= REGISTERS)?;
        registers.resize(end, value);
    }
    (registers.len() == REGISTERS).then_some(registers)
}

#[cfg(test)]
mod tests {
    use super::*;

    const STALE: u64 = 1 << 63;

    fn string(encoding: u8, count: u64, body: &[u8]) -> Vec<u8> {
        [MAGIC, &[encoding, 0, 0, 0], &count.to_le_bytes(), body].concat()
    }

    #[test]
    fn registers_and_valid_counts_decide() {
        // Register 1 is 5.
        let sparse = |count| string(1, count, &[0x00, 0x90, 0x7f, 0xfd]);
        let dense = |first: [u8; 2]| string(0, 1, &[&first[..], &[0; DENSE_BYTES - 2]].concat());
        assert!(are_same(&sparse(STALE), &sparse(1)) && are_same(&sparse(1), &dense([0x40, 0x01])));
        assert!(!are_same(&sparse(2), &sparse(1)) && !are_same(&sparse(1), &dense([0x40, 0x02])));
    }

    #[test]
    fn what_is_damaged_is_no_hyperloglog() {
        for body in [&[][..], &[0x7f], &[0x7f, 0xfe], &[0x7f, 0xff, 0x00]] {
            assert!((0..3).all(|encoding| decode(&string(encoding, 0, body)).is_none()), "{body:?}");
        }
        assert!(decode(MAGIC).is_none());
    }
}
