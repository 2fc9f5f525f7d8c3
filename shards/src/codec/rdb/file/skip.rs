//! Finds the end of a token of an RDB file without decoding the token.
//!
//! Each token has a *form*: a list of parts, some of them repeated. The [`Skipper`] goes through the form and remembers its
//! position, so that a token in a thousand pieces is read only once. A part costs a few nanoseconds, the bytes inside strings
//! nothing. Only the listpack of names in a value of type 31 is looked into, as it tells the number of values.

use super::super::template::{NAMES_LISTED, NAMES_PACKED, Templates, UNKNOWN_TEMPLATE};
use super::super::{
    Dialect, LENGTH_32, LENGTH_64, Reader, STRING_BYTES_MAX, STRING_INT8, STRING_INT16, STRING_INT32, STRING_LZF, TOO_LONG, kind,
};
use super::opcode;
use crate::codec::listpack::Elements;

/// How deeply repetitions are nested. The deepest form is that of streams: groups, their consumers, the pending entries of each.
const DEPTH_MAX: usize = 4;

/// A part of a token.
#[derive(Debug)]
enum Syntax {
    Length,
    String,
    /// A string that is a key.
    Key,
    Bytes(usize),
    /// A score as text: its length, or 253 to 255 without any.
    Score,
    /// A number, followed by that many repetitions of the parts.
    Times(&'static [Syntax]),
    /// A number for a later [`Syntax::Counted`].
    Count,
    /// As many repetitions of the parts as the last [`Syntax::Count`] has said.
    Counted(&'static [Syntax]),
    /// A hash's field names in either form. Their number is for a later [`Syntax::Counted`], if that is `counted`.
    Names {
        counted: bool,
    },
    /// The id of a hash template, whose number of fields is for a later [`Syntax::Counted`].
    TemplateId,
    /// Strings until the bytes end.
    Rest,
    /// An array's element: a tag, then a string or eight bytes.
    Element,
    /// A module's values: an opcode before each, 0 at the end.
    Module,
}

use Syntax::{Bytes, Count, Counted, Element, Key, Length, Module, Names, Rest, Score, String as Text, TemplateId, Times};

/// The parts of a token after its first byte.
pub(crate) struct Form(&'static [Syntax]);

const PENDING: Syntax = Times(&[Bytes(16), Bytes(8), Length]);
const PRODUCERS: Syntax = Times(&[Text, Times(&[Text, Length, Length])]);
const NODES: Syntax = Times(&[Text, Text]);

/// The form of the token that begins with `first`; `None` if there is none.
pub(crate) fn form(first: u8, dialect: Dialect) -> Option<Form> {
    Some(Form(match first {
        opcode::INLINE_COMMAND if dialect == Dialect::Valkey => return None,
        // Strings, and all that is packed into one.
        0 | 9..=13 | 16 | 17 | 20 => &[Key, Text],
        1 | 2 | 14 => &[Key, Times(&[Text])],
        3 => &[Key, Times(&[Text, Score])],
        4 => &[Key, Times(&[Text, Text])],
        5 => &[Key, Times(&[Text, Bytes(8)])],
        18 => &[Key, Times(&[Length, Text])],
        6 | 7 => &[Key, Length, Module],
        // Streams: listpacks, number of entries, last id, groups (name, last id, pending entries, consumers).
        15 => {
            const CONSUMERS: Syntax = Times(&[Text, Bytes(8), Times(&[Bytes(16)])]);
            &[Key, NODES, Length, Length, Length, Times(&[Text, Length, Length, PENDING, CONSUMERS])]
        }
        // First id, greatest deleted id, entries added; a group's entries read.
        19 => {
            const CONSUMERS: Syntax = Times(&[Text, Bytes(8), Times(&[Bytes(16)])]);
            const GROUPS: Syntax = Times(&[Text, Length, Length, Length, PENDING, CONSUMERS]);
            &[Key, NODES, Length, Length, Length, Length, Length, Length, Length, Length, GROUPS]
        }
        // A consumer's active time.
        21 => {
            const CONSUMERS: Syntax = Times(&[Text, Bytes(8), Bytes(8), Times(&[Bytes(16)])]);
            const GROUPS: Syntax = Times(&[Text, Length, Length, Length, PENDING, CONSUMERS]);
            &[Key, NODES, Length, Length, Length, Length, Length, Length, Length, Length, GROUPS]
        }
        // Hashes with fields that expire.
        22 if dialect == Dialect::Valkey => &[Key, Times(&[Text, Text, Bytes(8)])],
        22 => &[Key, Times(&[Length, Text, Text])],
        // A path hash: paths, each with its fields.
        23 if dialect == Dialect::Valkey => &[Key, Times(&[Text, Times(&[Text, Text])])],
        23 => &[Key, Text],
        24 => &[Key, Bytes(8), Times(&[Length, Text, Text])],
        25 => &[Key, Bytes(8), Text],
        // Sets with members that expire.
        34 => &[Key, Bytes(8), Text],
        35 => &[Key, Bytes(8), Times(&[Length, Text])],
        // What producers have sent.
        26 => {
            const CONSUMERS: Syntax = Times(&[Text, Bytes(8), Bytes(8), Times(&[Bytes(16)])]);
            const GROUPS: Syntax = Times(&[Text, Length, Length, Length, PENDING, CONSUMERS]);
            &[
                Key, NODES, Length, Length, Length, Length, Length, Length, Length, Length, GROUPS, Length, Length, PRODUCERS,
                Length, Length,
            ]
        }
        // A group's released entries.
        27 => {
            const CONSUMERS: Syntax = Times(&[Text, Bytes(8), Bytes(8), Times(&[Bytes(16)])]);
            const GROUPS: Syntax = Times(&[Text, Length, Length, Length, PENDING, CONSUMERS, Times(&[Bytes(16)])]);
            &[
                Key, NODES, Length, Length, Length, Length, Length, Length, Length, Length, GROUPS, Length, Length, PRODUCERS,
                Length, Length,
            ]
        }
        // Arrays: the number of elements, the position for insertions if there is one, each element with its index.
        28 => &[Key, Count, Times(&[Length]), Counted(&[Length, Element])],
        // Hashes with their field names apart.
        29 if !dialect.is_valkey() => &[Key, Names { counted: false }, Text],
        30 if !dialect.is_valkey() => &[Key, Text],
        31 if !dialect.is_valkey() => &[Key, Names { counted: true }, Counted(&[Text])],
        32 if !dialect.is_valkey() => &[Key, TemplateId, Counted(&[Text])],
        opcode::HASH_TEMPLATE if !dialect.is_valkey() => &[Length, Times(&[Text])],
        // Roaring bitmaps: the length, and the bits.
        33 => &[Key, Length, Text],
        36 if !dialect.is_valkey() => &[Key, Length],
        opcode::NO_EVICTION if !dialect.is_valkey() => &[],
        opcode::SLOT_IMPORT if dialect == Dialect::Valkey => &[Text, Times(&[Length, Length])],
        opcode::KEY_METADATA => &[Times(&[Bytes(4), Module])],
        opcode::SLOT_INFO => &[Length, Length, Length],
        opcode::FUNCTION => &[Text],
        opcode::MODULE_AUX => &[Length, Length, Length, Module],
        opcode::IDLE | opcode::SELECT_DB => &[Length],
        opcode::FREQUENCY => &[Bytes(1)],
        opcode::AUX => &[Text, Text],
        opcode::RESIZE_DB => &[Length, Length],
        opcode::EXPIRY_MS => &[Bytes(8)],
        opcode::EXPIRY_S => &[Bytes(4)],
        opcode::END => &[],
        _ => return None,
    }))
}

/// The size of a token of the commonest form, a short key and a value that is one string not too long, if all of it has come.
/// `None`: use the [`Skipper`].
#[inline]
pub(crate) fn short_record(token: &[u8]) -> Option<usize> {
    let (&[kind, key_len], rest) = token.split_first_chunk::<2>()?;
    if !matches!(kind, 0 | 9..=13 | 16 | 17 | 20) || key_len >= 0x40 {
        return None;
    }
    let value = rest.get(usize::from(key_len)..)?;
    let value_len = match *value {
        [len @ 0..0x40, ..] => 1 + usize::from(len),
        [high @ 0x40..0x80, low, ..] => 2 + (usize::from(high & 0x3F) << 8 | usize::from(low)),
        [STRING_INT8, ..] => 2,
        [STRING_INT16, ..] => 3,
        [STRING_INT32, ..] => 5,
        _ => return None,
    };
    (value_len <= value.len()).then_some(2 + usize::from(key_len) + value_len)
}

/// What is known of a token's size.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TokenSize {
    /// Its size.
    Done(usize),
    /// The token has at least this many bytes, more than have been received.
    Need(usize),
}

enum Stop {
    Short { need: usize },
    Damaged(&'static str),
}

#[derive(Clone, Copy)]
struct Frame {
    parts: &'static [Syntax],
    next: usize,
    /// Repetitions that are not complete, including the present one.
    rounds: u64,
}

/// Finds the ends of tokens, one after another.
pub(crate) struct Skipper {
    /// How many bytes of the token belong to complete parts.
    at: usize,
    /// Where the last read began that failed or lacked bytes.
    stopped_at: usize,
    key_end: usize,
    count: u64,
    depth: usize,
    frames: [Frame; DEPTH_MAX],
    /// Without these the end of a hash that refers to one cannot be found.
    templates: Templates,
}

impl Default for Skipper {
    fn default() -> Self {
        Skipper {
            at: 0,
            stopped_at: 0,
            key_end: 0,
            count: 0,
            depth: 0,
            frames: [Frame { parts: &[], next: 0, rounds: 0 }; DEPTH_MAX],
            templates: Templates::default(),
        }
    }
}

impl Skipper {
    /// Begins a token. The next part is the one after the token's first byte.
    pub(crate) fn begin(&mut self, form: Form) {
        self.at = 1;
        self.stopped_at = 1;
        self.key_end = 0;
        self.depth = 1;
        self.frames[0] = Frame { parts: form.0, next: 0, rounds: 1 };
    }

    /// Where the token's key ends; 0 if it was not read yet.
    pub(crate) fn key_end(&self) -> usize {
        self.key_end
    }

    pub(super) fn templates(&mut self) -> &mut Templates {
        &mut self.templates
    }

    pub(crate) fn stopped_at(&self) -> usize {
        self.stopped_at
    }

    /// Continues a token. `token` has all of its bytes received so far. An error says what is damaged.
    pub(crate) fn advance(&mut self, token: &[u8]) -> Result<TokenSize, &'static str> {
        let mut cursor = Cursor { data: token, at: self.at, inflated: 0 };
        match self.walk(&mut cursor) {
            Ok(()) => Ok(TokenSize::Done(cursor.at)),
            Err(stop) => {
                self.stopped_at = cursor.at;
                match stop {
                    Stop::Short { need } => Ok(TokenSize::Need(need)),
                    Stop::Damaged(what) => Err(what),
                }
            }
        }
    }

    fn walk(&mut self, cursor: &mut Cursor<'_>) -> Result<(), Stop> {
        while self.depth > 0 {
            let frame = &mut self.frames[self.depth - 1];
            let Some(part) = frame.parts.get(frame.next) else {
                frame.rounds -= 1;
                frame.next = 0;
                self.depth -= usize::from(frame.rounds == 0);
                continue;
            };
            let mut inner = None;
            match part {
                Syntax::String => cursor.string()?,
                Syntax::Key => {
                    cursor.string()?;
                    self.key_end = cursor.at;
                }
                Syntax::Length => _ = cursor.length()?,
                Syntax::Bytes(len) => cursor.skip(*len)?,
                Syntax::Score => cursor.score()?,
                Syntax::Times(parts) => match cursor.length()? {
                    0 => {}
                    rounds => inner = Some(Frame { parts, next: 0, rounds }),
                },
                Syntax::Count => self.count = cursor.length()?,
                Syntax::Counted(parts) => inner = (self.count > 0).then_some(Frame { parts, next: 0, rounds: self.count }),
                Syntax::Names { counted } => match cursor.length()? {
                    NAMES_PACKED if *counted => self.count = cursor.listpack_len()?,
                    NAMES_PACKED => cursor.string()?,
                    NAMES_LISTED => {
                        self.count = cursor.length()?;
                        inner = (self.count > 0).then_some(Frame { parts: &[Text], next: 0, rounds: self.count });
                    }
                    _ => return Err(Stop::Damaged("unknown form of a hash's field names")),
                },
                Syntax::TemplateId => {
                    self.count = self.templates.fields(cursor.length()?).ok_or(Stop::Damaged(UNKNOWN_TEMPLATE))?
                }
                Syntax::Rest => inner = Some(Frame { parts: &[Text], next: 0, rounds: u64::MAX }),
                Syntax::Element => match cursor.length()? {
                    0 | 3 => cursor.string()?,
                    1 | 2 => cursor.skip(8)?,
                    _ => return Err(Stop::Damaged("unknown kind of array element")),
                },
                Syntax::Module => {
                    if cursor.module_value()? {
                        self.at = cursor.at;
                        continue;
                    }
                }
            }
            frame.next += 1;
            self.at = cursor.at;
            if let Some(inner) = inner {
                self.frames[self.depth] = inner;
                self.depth += 1;
            }
        }
        Ok(())
    }
}

/// The bytes that decompression adds to a value. `body`: its type, then the value, without a key. Counts up to any damage.
pub(crate) fn inflated_bytes(body: &[u8], dialect: Dialect) -> usize {
    let Some(Form([Key, parts @ ..])) = body.first().and_then(|kind| form(*kind, dialect)) else { return 0 };
    // The values of this type are found by decompressing its names, which must wait for the check. So all strings count.
    let parts: &[Syntax] = if body[0] == kind::HASH_NAMED_ARRAY { &[Names { counted: false }, Rest] } else { parts };
    let mut skipper = Skipper::default();
    let mut cursor = Cursor { data: body, at: 1, inflated: 0 };
    skipper.begin(Form(parts));
    let _the_decoder_reports_damage = skipper.walk(&mut cursor);
    cursor.inflated as usize
}

/// Skips parts. When a read fails the position stays before it.
struct Cursor<'a> {
    data: &'a [u8],
    at: usize,
    /// What decompression adds to the strings that were skipped.
    inflated: u64,
}

impl Cursor<'_> {
    #[inline]
    fn skip(&mut self, len: usize) -> Result<(), Stop> {
        if len > self.data.len() - self.at {
            return Err(Stop::Short { need: self.at.saturating_add(len) });
        }
        self.at += len;
        Ok(())
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], Stop> {
        match self.data[self.at..].first_chunk::<N>() {
            Some(array) => {
                self.at += N;
                Ok(*array)
            }
            None => Err(Stop::Short { need: self.at + N }),
        }
    }

    #[inline]
    fn byte(&mut self) -> Result<u8, Stop> {
        self.array::<1>().map(|[byte]| byte)
    }

    #[inline]
    fn length(&mut self) -> Result<u64, Stop> {
        let first = self.byte()?;
        self.length_after(first)
    }

    #[inline]
    fn length_after(&mut self, first: u8) -> Result<u64, Stop> {
        Ok(match first {
            0..0x40 => first.into(),
            0x40..0x80 => u64::from(first & 0x3F) << 8 | u64::from(self.byte()?),
            LENGTH_32 => u32::from_be_bytes(self.array()?).into(),
            LENGTH_64 => u64::from_be_bytes(self.array()?),
            _ => return Err(Stop::Damaged("unknown length encoding")),
        })
    }

    fn text(&mut self, len: u64) -> Result<(), Stop> {
        match usize::try_from(len) {
            Ok(size) if len <= STRING_BYTES_MAX => self.skip(size),
            _ => Err(Stop::Damaged(TOO_LONG)),
        }
    }

    #[inline]
    fn string(&mut self) -> Result<(), Stop> {
        match self.byte()? {
            STRING_INT8 => self.skip(1),
            STRING_INT16 => self.skip(2),
            STRING_INT32 => self.skip(4),
            STRING_LZF => {
                let (packed_len, len) = (self.length()?, self.length()?);
                if len > STRING_BYTES_MAX {
                    return Err(Stop::Damaged(TOO_LONG));
                }
                self.text(packed_len).inspect(|()| self.inflated += len.saturating_sub(packed_len))
            }
            first => {
                let len = self.length_after(first)?;
                self.text(len)
            }
        }
    }

    /// Skips a string that is a listpack, and counts its elements.
    #[cold]
    fn listpack_len(&mut self) -> Result<u64, Stop> {
        let start = self.at;
        self.string()?;
        let count = |listpack: &[u8]| {
            let mut elements = Elements::new(listpack)?;
            let mut count = 0;
            while elements.next().ok()?.is_some() {
                count += 1;
            }
            Some(count)
        };
        let listpack = Reader::new(&self.data[start..self.at]).string().ok();
        listpack.and_then(|listpack| listpack.with_bytes(count)).ok_or(Stop::Damaged("damaged listpack of field names"))
    }

    fn score(&mut self) -> Result<(), Stop> {
        match self.byte()? {
            253.. => Ok(()),
            len => self.skip(len.into()),
        }
    }

    /// False at the end of a module's values.
    fn module_value(&mut self) -> Result<bool, Stop> {
        match self.length()? {
            0 => return Ok(false),
            1 | 2 => _ = self.length()?,
            3 => self.skip(4)?,
            4 => self.skip(8)?,
            5 => self.string()?,
            _ => return Err(Stop::Damaged("unknown kind of module value")),
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds the token byte by byte to find its end. Checks that the skipper never asks for bytes that it already has.
    fn end_of(token: &[u8]) -> Result<TokenSize, &'static str> {
        let mut skipper = Skipper::default();
        skipper.begin(form(token[0], Dialect::Valkey).ok_or("no such token")?);
        let mut step = TokenSize::Need(1);
        for len in 1..=token.len() {
            step = skipper.advance(&token[..len])?;
            match step {
                TokenSize::Done(_) => return Ok(step),
                TokenSize::Need(need) => assert!(need > len),
            }
        }
        Ok(step)
    }

    #[test]
    fn every_form_ends_where_it_should() {
        let id = [7u8; 16];
        let time = [9u8; 8];
        let nodes = [b"\x01\x10", &id[..], b"\x03abc", b"\x05\x05\x06"].concat();
        let pending = [b"\x01", &id[..], &time, b"\x02"].concat();
        let consumer = [b"\x01\x02me", &time[..], b"\x01", &id].concat();
        let consumer_3 = [b"\x01\x02me", &time[..], &time, b"\x01", &id].concat();
        let group = |entries_read: &[u8], consumers: &[u8]| [b"\x01\x01g\x05\x06", entries_read, &pending, consumers].concat();
        let tokens: &[Vec<u8>] = &[
            b"\x00\x01k\x05hello".to_vec(),
            b"\x00\x01k\xc0\x05".to_vec(),
            b"\x00\x01k\xc1\x05\x05".to_vec(),
            b"\x11\x01k\xc2\x05\x05\x05\x05".to_vec(),
            [&b"\x00\x01k\x41\x05"[..], &[b'x'; 0x105]].concat(),
            [&b"\x00\x40\x41"[..], &[b'k'; 0x41], b"\x00"].concat(),
            b"\x00\xc2\x05\x05\x05\x05\xc3\x03\x40\x64abc".to_vec(),
            b"\x01\x01k\x02\x01a\x01b".to_vec(),
            b"\x02\x01k\x00".to_vec(),
            b"\x03\x01k\x03\x01a\xfe\x01b\x031.5\x01c\xfd".to_vec(),
            b"\x04\x01k\x01\x01f\x01v".to_vec(),
            b"\x05\x01k\x01\x01m12345678".to_vec(),
            b"\x07\x01k\x81\x10\x20\x30\x40\x50\x60\x70\x84\x05\x02ab\x02\x05\x01\x05\x03abcd\x0412345678\x00".to_vec(),
            b"\x0e\x01k\x02\x01a\x01b".to_vec(),
            b"\x16\x01k\x02\x01a\x01b12345678\x01a\x01b12345678".to_vec(),
            b"\x18\x01k12345678\x02\x00\x01a\x01b\x01\x01a\x01b".to_vec(),
            b"\x19\x01k12345678\x03abc".to_vec(),
            b"\x12\x01k\x02\x01\x01a\x02\x01b".to_vec(),
            [b"\x0f\x01k", &nodes[..], &group(b"", &consumer)].concat(),
            [b"\x13\x01k", &nodes[..], b"\x01\x02\x03\x04\x05", &group(b"\x07", &consumer)].concat(),
            [b"\x15\x01k", &nodes[..], b"\x01\x02\x03\x04\x05", &group(b"\x07", &consumer_3)].concat(),
            [
                b"\x1a\x01k",
                &nodes[..],
                b"\x01\x02\x03\x04\x05",
                &group(b"\x07", &consumer_3),
                b"\x05\x06\x01\x02me\x01\x01a\x07\x08\x01\x00",
            ]
            .concat(),
            b"\x1c\x01k\x02\x01\x05\x00\x03\x01a\x07\x0212345678".to_vec(),
            b"\xf3\x01j\x01\x05\x06".to_vec(),
            b"\xf4\x01\x02\x40\x05".to_vec(),
            b"\xf5\x02ab".to_vec(),
            b"\xf7\x01\x02\x02\x00".to_vec(),
            b"\xf8\x80\x00\x00\x00\x01".to_vec(),
            b"\xf9\xff".to_vec(),
            b"\xfa\x01a\x01b".to_vec(),
            b"\xfb\x01\x02".to_vec(),
            b"\xfc12345678".to_vec(),
            b"\xfd1234".to_vec(),
            b"\xfe\x00".to_vec(),
            b"\xff".to_vec(),
        ];
        for token in tokens {
            assert_eq!(end_of(token), Ok(TokenSize::Done(token.len())), "{}", token.escape_ascii());
            assert!(short_record(token).is_none_or(|len| len == token.len()), "{}", token.escape_ascii());
            (0..token.len()).for_each(|len| assert_eq!(short_record(&token[..len]), None));
            let more = [token, &b"more"[..]].concat();
            let mut skipper = Skipper::default();
            skipper.begin(form(token[0], Dialect::Valkey).unwrap());
            assert_eq!(skipper.advance(&more), Ok(TokenSize::Done(token.len())), "{}", token.escape_ascii());
        }
    }

    #[test]
    fn nonsense_is_named_and_huge_claims_only_wait() {
        assert_eq!(end_of(b"\x00\xc4"), Err("unknown length encoding"));
        assert_eq!(end_of(b"\x00\x01k\x81\xff\xff\xff\xff\xff\xff\xff\xff"), Err("a string is longer than 4 GiB"));
        let expands_to = |len: &[u8; 8]| end_of(&[b"\x00\x01k\xc3\x03\x81", &len[..], b"abc"].concat());
        assert_eq!(expands_to(&(1u64 << 32).to_be_bytes()), Err("a string is longer than 4 GiB"));
        assert_eq!(expands_to(&((1u64 << 32) - 1).to_be_bytes()), Ok(TokenSize::Done(17)));
        assert_eq!(end_of(b"\x00\x01k\x81\x00\x00\x00\x01\x00\x00\x00\x00"), Err("a string is longer than 4 GiB"));
        assert_eq!(end_of(b"\x00\x01k\x80\xff\xff\xff\xff"), Ok(TokenSize::Need(8 + 0xFFFF_FFFF)));
        assert_eq!(end_of(b"\x02\x01k\x81\xff\xff\xff\xff\xff\xff\xff\xff"), Ok(TokenSize::Need(13)));
        assert_eq!(end_of(b"\x07\x01k\x01\x06"), Err("unknown kind of module value"));
        for first in [8, 29, 30, 0x80, 0xF2, opcode::FUNCTION_BEFORE_RELEASE] {
            assert!(form(first, Dialect::Valkey).is_none(), "{first}");
        }
    }

    #[test]
    fn the_key_s_end_is_known_as_soon_as_it_has_come() {
        let mut skipper = Skipper::default();
        skipper.begin(form(0, Dialect::Valkey).unwrap());
        assert_eq!(skipper.advance(b"\x00\x03ke"), Ok(TokenSize::Need(5)));
        assert_eq!((skipper.key_end(), skipper.stopped_at()), (0, 2));
        assert_eq!(skipper.advance(b"\x00\x03key\x09"), Ok(TokenSize::Need(15)));
        assert_eq!((skipper.key_end(), skipper.stopped_at()), (5, 6));
    }
}
