//! Reading the parts of which all values are made: lengths, strings, and the tagged fields of module types.
//!
//! The bytes are in a buffer, or come from a [`Supply`] as they are needed. Decoders do not know the difference, so a huge value of
//! any type can be decoded while its file is read.

use super::super::lzf;
use super::{
    CodecError, LENGTH_32, LENGTH_64, STRING_BYTES_MAX, STRING_INT8, STRING_INT16, STRING_INT32, STRING_LZF, TOO_LONG,
    module_field,
};
use std::borrow::Cow;

const DAMAGED_LZF: CodecError = CodecError::Damaged("damaged LZF string");
/// Stored bytes for one part of a [`LongText`].
const PART_BYTES: usize = 4 << 10;
/// A longer string from a supply is read in parts.
const WHOLE_BYTES_MAX: usize = 256 << 10;

/// A source of bytes that may have to wait for them.
pub(super) trait Supply {
    /// Fills `bytes` with the next ones.
    fn read(&self, bytes: &mut [u8]) -> Result<(), CodecError>;
}

impl std::fmt::Debug for dyn Supply + '_ {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Supply")
    }
}

/// Reads the parts of a value from the front of a buffer.
#[derive(Clone)]
pub struct Reader<'a> {
    data: &'a [u8],
    at: usize,
    /// If there is one, `data` is empty, and only lengths, arrays, strings and fields can be read.
    supply: Option<&'a dyn Supply>,
}

impl<'a> Reader<'a> {
    pub fn new(data: &'a [u8]) -> Self {
        Reader { data, at: 0, supply: None }
    }

    pub(super) fn supplied(supply: &'a dyn Supply) -> Self {
        Reader { data: &[], at: 0, supply: Some(supply) }
    }

    /// Bytes read so far.
    pub fn position(&self) -> usize {
        self.at
    }

    /// The most bytes that can follow.
    pub fn remaining(&self) -> usize {
        if self.supply.is_some() { usize::MAX } else { self.data.len() - self.at }
    }

    pub fn bytes(&mut self, len: usize) -> Result<&'a [u8], CodecError> {
        let end = self.at.checked_add(len).ok_or(CodecError::Truncated)?;
        let bytes = self.data.get(self.at..end).ok_or(CodecError::Truncated)?;
        self.at = end;
        Ok(bytes)
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], CodecError> {
        let mut array = [0; N];
        match self.bytes(N) {
            Ok(bytes) => array.copy_from_slice(bytes),
            Err(_) => self.read_supply(&mut array)?,
        }
        Ok(array)
    }

    #[inline(never)]
    fn read_supply(&mut self, bytes: &mut [u8]) -> Result<(), CodecError> {
        self.supply.ok_or(CodecError::Truncated)?.read(bytes)?;
        self.at += bytes.len();
        Ok(())
    }

    /// As [`Reader::bytes`], also from a supply. For that the caller must limit `len`.
    #[inline]
    pub(super) fn stored(&mut self, len: usize) -> Result<Cow<'a, [u8]>, CodecError> {
        if self.supply.is_none() {
            return self.bytes(len).map(Cow::Borrowed);
        }
        let mut bytes = vec![0; len];
        self.read_supply(&mut bytes)?;
        Ok(bytes.into())
    }

    pub fn byte(&mut self) -> Result<u8, CodecError> {
        self.array::<1>().map(|[byte]| byte)
    }

    /// A length or number.
    pub fn length(&mut self) -> Result<u64, CodecError> {
        let first = self.byte()?;
        self.length_after(first)
    }

    fn length_after(&mut self, first: u8) -> Result<u64, CodecError> {
        Ok(match first {
            0..0x40 => first.into(),
            0x40..0x80 => u64::from(first & 0x3F) << 8 | u64::from(self.byte()?),
            LENGTH_32 => u32::from_be_bytes(self.array()?).into(),
            LENGTH_64 => u64::from_be_bytes(self.array()?),
            _ => return Err(CodecError::Damaged("unknown length encoding")),
        })
    }

    fn size(&mut self) -> Result<usize, CodecError> {
        usize::try_from(self.length()?).map_err(|_| CodecError::Truncated)
    }

    /// Passes a string without decompressing it.
    pub(super) fn skip_string(&mut self) -> Result<(), CodecError> {
        match self.string_head()? {
            Head::Int(_) => Ok(()),
            Head::Bytes { len, compressed_len } => self.bytes(compressed_len.unwrap_or(len)).map(drop),
        }
    }

    pub fn string(&mut self) -> Result<Text<'a>, CodecError> {
        match self.string_head()? {
            Head::Int(int) => Ok(Text::Int(int)),
            Head::Bytes { len, compressed_len } => self.string_bytes(len, compressed_len).map(Text::Bytes),
        }
    }

    #[inline(always)]
    fn string_head(&mut self) -> Result<Head, CodecError> {
        Ok(match self.byte()? {
            STRING_INT8 => Head::Int(i8::from_le_bytes(self.array()?).into()),
            STRING_INT16 => Head::Int(i16::from_le_bytes(self.array()?).into()),
            STRING_INT32 => Head::Int(i32::from_le_bytes(self.array()?).into()),
            STRING_LZF => {
                let compressed_len = Some(self.size()?);
                let len = self.size()?;
                if len as u64 > STRING_BYTES_MAX {
                    return Err(CodecError::Damaged(TOO_LONG));
                }
                Head::Bytes { len, compressed_len }
            }
            first => {
                let len = usize::try_from(self.length_after(first)?).map_err(|_| CodecError::Truncated)?;
                Head::Bytes { len, compressed_len: None }
            }
        })
    }

    #[inline(always)]
    fn string_bytes(&mut self, len: usize, compressed_len: Option<usize>) -> Result<Cow<'a, [u8]>, CodecError> {
        match compressed_len {
            _ if self.supply.is_some() && len.max(compressed_len.unwrap_or(0)) > WHOLE_BYTES_MAX => {
                self.long_text(len, compressed_len).into_vec().map(Cow::Owned)
            }
            Some(compressed_len) => lzf::decompress(&self.stored(compressed_len)?, len).map(Cow::Owned).ok_or(DAMAGED_LZF),
            None => self.stored(len),
        }
    }

    fn long_text(&mut self, len: usize, compressed_len: Option<usize>) -> LongText<'_, 'a> {
        let decompressor = compressed_len.map(|_| lzf::Decompressor::default());
        LongText { len, reader: self, stored_left: compressed_len.unwrap_or(len), left: len, decompressor, digits: None }
    }

    /// A field of a module type. Any other kind of field is an error, here and below.
    pub fn module_unsigned(&mut self) -> Result<u64, CodecError> {
        self.module_tag(&[module_field::UNSIGNED])?;
        self.length()
    }

    pub fn module_signed(&mut self) -> Result<i64, CodecError> {
        self.module_tag(&[module_field::UNSIGNED, module_field::SIGNED])?;
        self.length().map(|number| number as i64)
    }

    pub fn module_float(&mut self) -> Result<f32, CodecError> {
        self.module_tag(&[module_field::FLOAT])?;
        self.array().map(f32::from_le_bytes)
    }

    pub fn module_double(&mut self) -> Result<f64, CodecError> {
        self.module_tag(&[module_field::DOUBLE])?;
        self.array().map(f64::from_le_bytes)
    }

    pub fn module_string(&mut self) -> Result<Text<'a>, CodecError> {
        self.module_tag(&[module_field::STRING])?;
        self.string()
    }

    /// As [`Reader::module_string`], but reads only the string's head. The caller must read the rest.
    pub fn module_long_string(&mut self) -> Result<LongText<'_, 'a>, CodecError> {
        self.module_tag(&[module_field::STRING])?;
        Ok(match self.string_head()? {
            Head::Int(int) => {
                let digits = int.to_string().into_bytes();
                LongText { len: digits.len(), digits: Some(digits), ..self.long_text(0, None) }
            }
            Head::Bytes { len, compressed_len } if compressed_len.unwrap_or(len) > self.remaining() => {
                return Err(CodecError::Truncated);
            }
            Head::Bytes { len, compressed_len } => self.long_text(len, compressed_len),
        })
    }

    pub(super) fn module_tag(&mut self, expected: &[u64]) -> Result<(), CodecError> {
        if expected.contains(&self.length()?) { Ok(()) } else { Err(CodecError::Damaged("unexpected kind of module value")) }
    }
}

/// What precedes the bytes of a string.
enum Head {
    Int(i64),
    Bytes { len: usize, compressed_len: Option<usize> },
}

/// A string that is read in parts.
pub struct LongText<'r, 'a> {
    /// The length that the input claims. The parts never have more.
    pub len: usize,
    reader: &'r mut Reader<'a>,
    /// Bytes that are still to be read, and to result from them.
    stored_left: usize,
    left: usize,
    decompressor: Option<lzf::Decompressor>,
    /// The only part of a string that was stored as an integer.
    digits: Option<Vec<u8>>,
}

impl<'a> LongText<'_, 'a> {
    /// Passes the next part to `take`; true if more follow.
    pub fn next_part(&mut self, take: impl FnOnce(&[u8])) -> Result<bool, CodecError> {
        if let Some(digits) = self.digits.take() {
            take(&digits);
            return Ok(false);
        }
        let stored = self.reader.stored(self.stored_left.min(PART_BYTES))?;
        self.stored_left -= stored.len();
        let is_last = self.stored_left == 0;
        let part = match &mut self.decompressor {
            Some(decompressor) => decompressor.push(&stored, is_last).ok_or(DAMAGED_LZF)?,
            None => &stored,
        };
        self.left = self.left.checked_sub(part.len()).filter(|left| *left == 0 || !is_last).ok_or(DAMAGED_LZF)?;
        take(part);
        Ok(!is_last)
    }

    pub fn for_each_part(mut self, mut take: impl FnMut(&[u8])) -> Result<(), CodecError> {
        while self.next_part(&mut take)? {}
        Ok(())
    }

    /// Reads the whole string, instead of any part.
    pub fn into_bytes(self) -> Result<Cow<'a, [u8]>, CodecError> {
        match self.digits {
            Some(digits) => Ok(digits.into()),
            None => self.reader.string_bytes(self.len, self.decompressor.map(|_| self.stored_left)),
        }
    }

    /// Reserves the claimed length, as growing would copy the string. Only the bytes that really come take memory.
    #[cold]
    fn into_vec(self) -> Result<Vec<u8>, CodecError> {
        if self.len as u64 > STRING_BYTES_MAX {
            return Err(CodecError::Damaged(TOO_LONG));
        }
        let mut bytes = Vec::new();
        bytes.try_reserve_exact(self.len).map_err(|_| CodecError::Damaged("a string is too long for the memory"))?;
        self.for_each_part(|part| bytes.extend_from_slice(part))?;
        Ok(bytes)
    }
}

/// A string as it was read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Text<'a> {
    /// A string that was stored as an integer: its decimal digits.
    Int(i64),
    Bytes(Cow<'a, [u8]>),
}

impl<'a> Text<'a> {
    pub fn into_bytes(self) -> Cow<'a, [u8]> {
        match self {
            Text::Int(int) => Cow::Owned(int.to_string().into_bytes()),
            Text::Bytes(bytes) => bytes,
        }
    }

    /// Calls `f` with the byte string; an integer's digits are made on the stack.
    pub fn with_bytes<R>(&self, f: impl FnOnce(&[u8]) -> R) -> R {
        match self {
            Text::Int(int) => f(itoa::Buffer::new().format(*int).as_bytes()),
            Text::Bytes(bytes) => f(bytes),
        }
    }
}
