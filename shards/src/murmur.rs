//! MurmurHash2 by Austin Appleby, reading little-endian. Redis's HyperLogLogs, filters and sketches are defined by these hashes.

/// The multiplier of [`murmur_64a`].
pub const FACTOR_64: u64 = 0xC6A4_A793_5BD1_E995;
/// The multiplier of [`murmur_32`].
pub const FACTOR_32: u32 = 0x5BD1_E995;

/// MurmurHash64A.
#[inline]
pub fn murmur_64a(bytes: &[u8], seed: u64) -> u64 {
    const SHIFT: u32 = 47;
    let mut hash = seed ^ (bytes.len() as u64).wrapping_mul(FACTOR_64);
    let (words, rest) = bytes.as_chunks::<8>();
    for word in words {
        let word = u64::from_le_bytes(*word).wrapping_mul(FACTOR_64);
        hash = (hash ^ (word ^ word >> SHIFT).wrapping_mul(FACTOR_64)).wrapping_mul(FACTOR_64);
    }
    if !rest.is_empty() {
        hash = (hash ^ tail(rest)).wrapping_mul(FACTOR_64);
    }
    hash = (hash ^ hash >> SHIFT).wrapping_mul(FACTOR_64);
    hash ^ hash >> SHIFT
}

/// MurmurHash2.
#[inline]
pub fn murmur_32(bytes: &[u8], seed: u32) -> u32 {
    let mut hash = seed ^ bytes.len() as u32;
    let (words, rest) = bytes.as_chunks::<4>();
    for word in words {
        let word = u32::from_le_bytes(*word).wrapping_mul(FACTOR_32);
        hash = hash.wrapping_mul(FACTOR_32) ^ (word ^ word >> 24).wrapping_mul(FACTOR_32);
    }
    if !rest.is_empty() {
        hash = (hash ^ tail(rest) as u32).wrapping_mul(FACTOR_32);
    }
    hash = (hash ^ hash >> 13).wrapping_mul(FACTOR_32);
    hash ^ hash >> 15
}

#[inline]
fn tail(rest: &[u8]) -> u64 {
    rest.iter().rev().fold(0, |tail, &byte| tail << 8 | u64::from(byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_verification_values_are_smhasher_s() {
        let key: Vec<u8> = (0..=255).collect();
        let hashes: Vec<u8> = (0..256).flat_map(|len| murmur_32(&key[..len], 256 - len as u32).to_le_bytes()).collect();
        assert_eq!(murmur_32(&hashes, 0), 0x2786_4C1E);
        let hashes: Vec<u8> = (0..256).flat_map(|len| murmur_64a(&key[..len], 256 - len as u64).to_le_bytes()).collect();
        assert_eq!(murmur_64a(&hashes, 0) as u32, 0x1F0D_3804);
    }
}
