//! The packed form of a value: a tag, and a payload whose length is known without reading it.
//!
//! ```text
//! 0lllllll bytes                 a string that needs no escapes
//! 1000llll llllllll values       an array; the length counts bytes
//! 1001llll llllllll members      an object; a member is a name (see `names`) and a value
//! 10100www bytes                 an integer of w + 1 bytes
//! 10101www bytes                 a float that is a short decimal fraction (see `number`)
//! 1011xxxx …                     the other tags below
//! 11nnnnnn                       an integer from 0 to 63
//! ```
//!
//! Only this crate writes such bytes, so the readers trust them.

use crate::names::Name;

pub(crate) const ARRAY: u8 = 0x80;
pub(crate) const OBJECT: u8 = 0x90;
pub(crate) const INT: u8 = 0xA0;
pub(crate) const DECIMAL: u8 = 0xA8;
/// An integer above `i64::MAX`.
pub(crate) const UINT: u8 = 0xB0;
pub(crate) const F64: u8 = 0xB1;
/// A float of 64 bits that 32 bits hold exactly.
pub(crate) const NARROW: u8 = 0xB2;
/// Floats that were rounded to a [`Precision`](crate::Precision).
pub(crate) const F32: u8 = 0xB3;
pub(crate) const F16: u8 = 0xB4;
pub(crate) const BF16: u8 = 0xB5;
pub(crate) const NULL: u8 = 0xB6;
pub(crate) const FALSE: u8 = 0xB7;
pub(crate) const TRUE: u8 = 0xB8;
/// Only in a page: stands for the page's next linked document.
pub(crate) const LINK: u8 = 0xB9;
/// This tag and the next two are followed by a length of 16 bits. A string that needs no escapes.
pub(crate) const PLAIN: u8 = 0xBA;
/// A string whose text has escapes.
pub(crate) const ESCAPED: u8 = 0xBB;
/// An array of numbers that have the same tag: that tag, then their payloads.
pub(crate) const NUMBERS: u8 = 0xBC;
pub(crate) const SMALL: u8 = 0xC0;

/// The bytes before a container's payload.
pub(crate) const HEADER: usize = 2;
/// The longest payload of a container or string. It bounds what a change copies.
pub(crate) const PAYLOAD_MAX: usize = 4095;
/// The most elements or members of a packed container. It bounds a search.
pub(crate) const ENTRIES_MAX: usize = 128;

/// The two kinds of containers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Array,
    Object,
}

impl Kind {
    pub(crate) fn header(self, payload: usize) -> [u8; HEADER] {
        assert!(payload <= PAYLOAD_MAX);
        [if self == Kind::Array { ARRAY } else { OBJECT } + (payload >> 8) as u8, payload as u8]
    }

    pub(crate) fn brackets(self) -> [u8; 2] {
        if self == Kind::Array { *b"[]" } else { *b"{}" }
    }

    /// Takes an entry's name from the front of `bytes`. An element has none.
    #[inline(always)]
    pub(crate) fn read_name<'a>(self, bytes: &mut &'a [u8]) -> Option<Name<'a>> {
        (self == Kind::Object).then(|| Name::read(bytes))
    }

    /// Takes `count` entries from the front of `bytes`, and returns how many of them are links.
    #[inline]
    pub(crate) fn skip(self, count: usize, bytes: &mut &[u8]) -> usize {
        let is_link = |_: &usize| {
            self.read_name(bytes);
            Packed::read(bytes).tag == LINK
        };
        (0..count).filter(is_link).count()
    }

    pub(crate) fn count(self, mut entries: &[u8]) -> usize {
        std::iter::from_fn(|| (!entries.is_empty()).then(|| self.skip(1, &mut entries))).count()
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Packed<'a> {
    pub tag: u8,
    pub payload: &'a [u8],
}

impl<'a> Packed<'a> {
    /// Takes a value from the front of `bytes`.
    #[inline(always)]
    pub(crate) fn read(bytes: &mut &'a [u8]) -> Packed<'a> {
        let tag = bytes[0];
        let (header, len) = match tag {
            ARRAY..INT => (HEADER, usize::from(tag & 15) << 8 | usize::from(bytes[1])),
            PLAIN..=NUMBERS => (3, u16::from_le_bytes([bytes[1], bytes[2]]).into()),
            _ => (1, width(tag)),
        };
        let (payload, rest) = bytes[header..].split_at(len);
        *bytes = rest;
        Packed { tag, payload }
    }

    /// A string of at most [`PAYLOAD_MAX`] bytes.
    #[inline]
    pub(crate) fn string(payload: &'a [u8], is_plain: bool) -> Packed<'a> {
        let tag = match u8::try_from(payload.len()) {
            _ if !is_plain => ESCAPED,
            Ok(len @ ..ARRAY) => len,
            _ => PLAIN,
        };
        Packed { tag, payload }
    }

    /// `None` for a scalar, and for [`NUMBERS`].
    #[inline]
    pub(crate) fn kind(self) -> Option<Kind> {
        match self.tag {
            ARRAY..OBJECT => Some(Kind::Array),
            OBJECT..INT => Some(Kind::Object),
            _ => None,
        }
    }

    #[inline(always)]
    pub(crate) fn pack(self, out: &mut Vec<u8>) {
        let [low, high] = (self.payload.len() as u16).to_le_bytes();
        match self.tag {
            ARRAY..INT => out.extend_from_slice(&[self.tag, low]),
            PLAIN..=NUMBERS => out.extend_from_slice(&[self.tag, low, high]),
            _ => out.push(self.tag),
        }
        out.extend_from_slice(self.payload);
    }
}

/// The names among an object's entries.
pub(crate) fn names(mut entries: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || (!entries.is_empty()).then(|| (Name::read(&mut entries).bytes(), Packed::read(&mut entries)).0))
}

/// The length of the payload, for a tag that no length follows.
#[inline(always)]
pub(crate) fn width(tag: u8) -> usize {
    static WIDTHS: [u8; 256] = {
        let (mut widths, mut tag) = ([0; 256], 0);
        while tag < NULL {
            widths[tag as usize] = match tag {
                ..ARRAY => tag,
                INT..UINT => tag % 8 + 1,
                UINT | F64 => 8,
                NARROW | F32 => 4,
                F16 | BF16 => 2,
                _ => 0,
            };
            tag += 1;
        }
        widths
    };
    WIDTHS[usize::from(tag)].into()
}
