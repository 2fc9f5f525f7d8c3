//! Libraries of functions in RDB files, and as FUNCTION DUMP shows them.
//!
//! ```text
//! file      f5 string (the library's code)
//! payload   f5 string … version u16 checksum u64   (little-endian, as behind DUMP's values)
//! ```

use super::file::opcode;
use super::{Compression, RDB_VERSION, Reader, write_string};
use crate::codec::crc64::crc64;
use kvguard::{Work, contain};

const FOOTER_BYTES: usize = 10;

/// Appends a library as a file has it.
pub fn write_library(code: &[u8], compression: Compression, out: &mut Vec<u8>) {
    out.push(opcode::FUNCTION);
    write_string(code, compression, out);
}

/// The payload of FUNCTION DUMP.
pub fn libraries_payload<'a>(codes: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut payload = Vec::new();
    codes.for_each(|code| write_library(code, Compression::Lzf, &mut payload));
    payload.extend_from_slice(&RDB_VERSION.to_le_bytes());
    let checksum = crc64(0, &payload);
    payload.extend_from_slice(&checksum.to_le_bytes());
    payload
}

/// Why a payload is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PayloadError {
    /// The checksum is wrong.
    Footer,
    /// The payload contains something other than a library.
    NoFunction,
    /// It ends too early, or is damaged.
    Damaged,
}

/// The code of the libraries in a payload.
pub fn read_payload(payload: &[u8]) -> Result<Vec<Vec<u8>>, PayloadError> {
    let split = payload.len().checked_sub(FOOTER_BYTES).ok_or(PayloadError::Footer)?;
    let (body, footer) = payload.split_at(split);
    if footer[2..] != crc64(0, &payload[..split + 2]).to_le_bytes() {
        return Err(PayloadError::Footer);
    }
    let (mut codes, mut rest) = (Vec::new(), body);
    while let Some((&first, behind)) = rest.split_first() {
        if first != opcode::FUNCTION {
            return Err(PayloadError::NoFunction);
        }
        let mut reader = Reader::new(behind);
        let code = contain(Work::Decoder, || reader.string()).ok().and_then(Result::ok).ok_or(PayloadError::Damaged)?;
        codes.push(code.into_bytes().into_owned());
        rest = &behind[reader.position()..];
    }
    Ok(codes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_are_read_back() {
        let codes: [&[u8]; 2] = [b"#!lua name=a\n", b"#!lua name=b\nredis.register_function()"];
        let payload = libraries_payload(codes.into_iter());
        assert_eq!(read_payload(&payload), Ok(codes.map(<[u8]>::to_vec).into()));
        assert_eq!(read_payload(&libraries_payload(std::iter::empty())), Ok(Vec::new()));
        for at in 0..payload.len() {
            let mut damaged = payload.clone();
            damaged[at] ^= 1;
            assert_eq!(read_payload(&damaged), Err(PayloadError::Footer));
            assert_eq!(read_payload(&payload[..at]), Err(PayloadError::Footer));
        }
    }
}
