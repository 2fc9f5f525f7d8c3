//! Writing the parts of which all values are made: lengths, strings, and the tagged fields of module types.

use super::super::lzf;
use super::{LENGTH_32, LENGTH_64, STRING_INT8, STRING_INT16, STRING_INT32, STRING_LZF, module_field};
use crate::number::parse_i64;

/// Whether long strings are compressed (`rdbcompression`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Compression {
    Lzf,
    None,
}

/// Longest string that is tried as an integer: `-2147483648`.
const INTEGER_DIGITS_MAX: usize = 11;
/// Shorter strings cannot be compressed.
const COMPRESS_MIN: usize = 21;
/// Bytes that compression must save.
const COMPRESS_GAIN_MIN: usize = 4;

/// Appends the parts of an extension type's value to a buffer. [`Reader`](super::Reader) has a method of the same name for each.
pub struct ValueWriter<'a> {
    out: &'a mut Vec<u8>,
    compression: Compression,
}

impl<'a> ValueWriter<'a> {
    pub fn new(out: &'a mut Vec<u8>, compression: Compression) -> Self {
        ValueWriter { out, compression }
    }

    /// A length or number.
    pub fn length(&mut self, len: u64) {
        write_length(len, self.out);
    }

    /// A string in its shortest form.
    pub fn string(&mut self, bytes: &[u8]) {
        write_string(bytes, self.compression, self.out);
    }

    /// Bytes as they are, without a length.
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.out.extend_from_slice(bytes);
    }

    /// The buffer, for appending bytes as they are.
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        self.out
    }

    /// A field of a module type. Such a value consists of these fields only, so that a file can be read without knowing the type.
    pub fn module_unsigned(&mut self, number: u64) {
        self.length(module_field::UNSIGNED);
        self.length(number);
    }

    /// Redis tags a signed number like an unsigned one.
    pub fn module_signed(&mut self, number: i64) {
        self.module_unsigned(number as u64);
    }

    pub fn module_float(&mut self, number: f32) {
        self.length(module_field::FLOAT);
        self.bytes(&number.to_le_bytes());
    }

    pub fn module_double(&mut self, number: f64) {
        self.length(module_field::DOUBLE);
        self.bytes(&number.to_le_bytes());
    }

    pub fn module_string(&mut self, bytes: &[u8]) {
        self.length(module_field::STRING);
        self.string(bytes);
    }

    /// Begins a string field of `len` bytes. The caller appends them, or `compressed_len` bytes of LZF data.
    pub fn module_string_head(&mut self, len: usize, compressed_len: Option<usize>) {
        self.length(module_field::STRING);
        write_string_head(len, compressed_len, self.out);
    }

    pub fn compresses(&self) -> bool {
        self.compression == Compression::Lzf
    }
}

/// Appends a length or number.
pub fn write_length(len: u64, out: &mut Vec<u8>) {
    match len {
        0..64 => out.push(len as u8),
        64..16_384 => out.extend_from_slice(&[0x40 | (len >> 8) as u8, len as u8]),
        _ => match u32::try_from(len) {
            Ok(len) => {
                out.push(LENGTH_32);
                out.extend_from_slice(&len.to_be_bytes());
            }
            Err(_) => {
                out.push(LENGTH_64);
                out.extend_from_slice(&len.to_be_bytes());
            }
        },
    }
}

/// Begins a string of `len` bytes. The caller appends them, or `compressed_len` bytes of LZF data.
pub(super) fn write_string_head(len: usize, compressed_len: Option<usize>, out: &mut Vec<u8>) {
    if let Some(compressed_len) = compressed_len {
        out.push(STRING_LZF);
        write_length(compressed_len as u64, out);
    }
    write_length(len as u64, out);
}

/// Appends a string in its shortest form.
pub fn write_string(bytes: &[u8], compression: Compression, out: &mut Vec<u8>) {
    if bytes.len() <= INTEGER_DIGITS_MAX
        && let Some(int) = parse_i64(bytes)
        && write_integer(int, out)
    {
        return;
    }
    if compression == Compression::Lzf && bytes.len() >= COMPRESS_MIN {
        let start = out.len();
        if lzf::compress(bytes, bytes.len() - COMPRESS_GAIN_MIN + 1, out) {
            // The head holds the compressed length, so it is written last and then moved to the front.
            let compressed = out.len() - start;
            out.push(STRING_LZF);
            write_length(compressed as u64, out);
            write_length(bytes.len() as u64, out);
            out[start..].rotate_left(compressed);
            return;
        }
    }
    write_length(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

/// Appends a string that is an integer in the short form. False, and nothing is written, if the integer has more than 32 bits.
#[inline]
pub(super) fn write_integer(int: i64, out: &mut Vec<u8>) -> bool {
    if let Ok(int) = i8::try_from(int) {
        out.extend_from_slice(&[STRING_INT8, int as u8]);
    } else if let Ok(int) = i16::try_from(int) {
        out.push(STRING_INT16);
        out.extend_from_slice(&int.to_le_bytes());
    } else if let Ok(int) = i32::try_from(int) {
        out.push(STRING_INT32);
        out.extend_from_slice(&int.to_le_bytes());
    } else {
        return false;
    }
    true
}
