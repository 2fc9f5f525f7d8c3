//! CRC-64 as RDB files and DUMP payloads end with: Jones' polynomial 0xad93d23594c935a9, reflected, starting from 0.
//!
//! `crc-fast` folds by carry-less multiplication (PCLMULQDQ and its wider forms, or NEON's PMULL), chosen at run time.

use crc_fast::{CrcAlgorithm, Digest};

/// Continues a CRC with `bytes`. `crc` is the CRC of all bytes before, 0 at the beginning.
pub fn crc64(crc: u64, bytes: &[u8]) -> u64 {
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc64Redis, crc);
    digest.update(bytes);
    digest.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_polynomial_s_check_value() {
        assert_eq!(crc64(0, b"123456789"), 0xE9C6_D914_C4B8_D9CA);
    }

    #[test]
    fn pieces_and_the_whole_agree() {
        let bytes: Vec<u8> = (0..1100u32).map(|i| (i * 37 % 251) as u8).collect();
        for cut in 0..bytes.len() {
            assert_eq!(crc64(crc64(0, &bytes[..cut]), &bytes[cut..]), crc64(0, &bytes));
        }
    }

    #[test]
    fn folding_agrees_with_dividing_bit_by_bit() {
        const REFLECTED: u64 = 0xAD93_D235_94C9_35A9u64.reverse_bits();
        let bytes: Vec<u8> = (0..1100u32).map(|i| (i * 37 % 251) as u8).collect();
        let mut plain = 0;
        for (at, &byte) in bytes.iter().enumerate() {
            plain = (0..8).fold(plain ^ u64::from(byte), |crc, _| (crc >> 1) ^ ((crc & 1) * REFLECTED));
            assert_eq!(crc64(0, &bytes[..=at]), plain);
        }
    }
}
