//! Reading the CBOR (RFC 8949) in which Redis 8.8 saves a document: items of definite length, and little-endian typed arrays
//! (RFC 8746). Every number keeps its exact value.

use crate::build::{Builder, Container};
use crate::document::Document;
use crate::error::Error;
use crate::limits::Limits;
use crate::number::Number;
use crate::packed::{self, Kind};
use half::{bf16, f16};

const UNSIGNED: u8 = 0;
const NEGATIVE: u8 = 1;
const BYTES: u8 = 2;
const TEXT: u8 = 3;
const ARRAY: u8 = 4;
const MAP: u8 = 5;
const TAG: u8 = 6;
const SIMPLE: u8 = 7;
/// Redis's own tag for an array of bfloat16.
const BF16_ARRAY: u64 = 0x10000;

impl Document {
    pub fn from_cbor(bytes: &[u8], limits: &Limits) -> Result<Document, Error> {
        let mut reader = Reader { rest: bytes, builder: Builder::new(bytes.len(), limits, None) };
        reader.item(None)?;
        if reader.rest.is_empty() { Ok(reader.builder.finish()) } else { Err(Error::Cbor) }
    }
}

struct Reader<'a> {
    rest: &'a [u8],
    builder: Builder<'a>,
}

impl<'a> Reader<'a> {
    fn item(&mut self, mut parent: Option<&mut Container>) -> Result<(), Error> {
        match self.head()? {
            (UNSIGNED, _, uint) => self.builder.number(parent, Number::unsigned(uint)),
            (NEGATIVE, _, uint) => self.builder.number(parent, Number::Int(!i64::try_from(uint).map_err(|_| Error::Cbor)?)),
            (TEXT, _, len) => self.text(len).and_then(|text| self.builder.string(parent, text)),
            (major @ (ARRAY | MAP), _, count) => {
                let container =
                    &mut self.builder.open(parent.as_deref_mut(), if major == MAP { Kind::Object } else { Kind::Array })?;
                for _ in 0..count {
                    if major == MAP {
                        let (TEXT, _, len) = self.head()? else { return Err(Error::Cbor) };
                        self.text(len).map(|name| self.builder.name(container, name))?;
                    }
                    self.item(Some(container))?;
                }
                self.builder.close(parent, container)
            }
            (TAG, _, tag) => self.typed_array(parent, tag),
            (SIMPLE, 0, 20) => self.builder.constant(parent, packed::FALSE),
            (SIMPLE, 0, 21) => self.builder.constant(parent, packed::TRUE),
            (SIMPLE, 0, 22) => self.builder.constant(parent, packed::NULL),
            (SIMPLE, width @ 2.., bits) => self.builder.number(parent, float(width, bits)?),
            _ => Err(Error::Cbor),
        }
    }

    fn typed_array(&mut self, mut parent: Option<&mut Container>, tag: u64) -> Result<(), Error> {
        type Read = fn(usize, u64) -> Result<Number, Error>;
        let (width, read): (usize, Read) = match tag {
            64 | 69..=71 => (1 << (tag % 4), |_, bits| Ok(Number::unsigned(bits))),
            72 | 77..=79 => {
                (1 << (tag % 4), |width, bits| Ok(Number::Int((bits << (64 - 8 * width)) as i64 >> (64 - 8 * width))))
            }
            84..=86 => (2 << (tag % 4), float),
            BF16_ARRAY => (2, |_, bits| finite(bf16::from_bits(bits as u16).into())),
            _ => return Err(Error::Cbor),
        };
        let bytes = match self.head()? {
            (BYTES, _, len) if len.is_multiple_of(width as u64) => self.take(len)?,
            _ => return Err(Error::Cbor),
        };
        let array = &mut self.builder.open(parent.as_deref_mut(), Kind::Array)?;
        for element in bytes.chunks(width) {
            self.builder.number(Some(array), read(width, element.iter().rfold(0, append_byte))?)?;
        }
        self.builder.close(parent, array)
    }

    /// An item's major type, the bytes of its argument, and the argument.
    fn head(&mut self) -> Result<(u8, usize, u64), Error> {
        let first = self.take(1)?[0];
        match first % 32 {
            argument @ ..24 => Ok((first / 32, 0, argument.into())),
            code @ 24..28 => {
                self.take(1 << (code - 24)).map(|bytes| (first / 32, bytes.len(), bytes.iter().fold(0, append_byte)))
            }
            _ => Err(Error::Cbor),
        }
    }

    fn text(&mut self, len: u64) -> Result<&'a str, Error> {
        str::from_utf8(self.take(len)?).map_err(|_| Error::NotUtf8)
    }

    fn take(&mut self, len: u64) -> Result<&'a [u8], Error> {
        self.rest.split_off(..len as usize).ok_or(Error::Cbor)
    }
}

fn append_byte(bits: u64, byte: &u8) -> u64 {
    bits << 8 | u64::from(*byte)
}

fn float(width: usize, bits: u64) -> Result<Number, Error> {
    finite(match width {
        2 => f16::from_bits(bits as u16).into(),
        4 => f32::from_bits(bits as u32).into(),
        _ => f64::from_bits(bits),
    })
}

fn finite(float: f64) -> Result<Number, Error> {
    if float.is_finite() { Ok(Number::Float(float)) } else { Err(Error::Cbor) }
}
