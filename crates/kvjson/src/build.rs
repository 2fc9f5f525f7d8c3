//! Building a document from a parser's events, in one pass.
//!
//! Values are packed into one buffer. A container that outgrows the packed form moves its entries to pages, so the buffer holds
//! at most one packed container for each level. The numbers at the start of an array are held back, to give them one tag if possible.

use crate::document::{Document, Large, Paged, Stored};
use crate::error::Error;
use crate::escape::is_plain;
use crate::limits::Limits;
use crate::names::{self, Name};
use crate::number::{Number, Precision, Scalar};
use crate::packed::{self, ENTRIES_MAX, HEADER, Kind, PAYLOAD_MAX, Packed};
use std::ops::RangeInclusive;

/// How many numbers share a tag. Fewer would save little, and more might not fit the length of [`packed::NUMBERS`].
const SHARING_A_TAG: RangeInclusive<usize> = 16..=u16::MAX as usize / 8;

pub(crate) struct Builder<'a> {
    limits: &'a Limits,
    precision: Option<Precision>,
    depth: usize,
    out: Vec<u8>,
    /// The value that was completed last, if it is not in `out`.
    large: Option<Document>,
    /// The numbers that are held back.
    numbers: Vec<Number>,
}

/// An open array or object.
pub(crate) struct Container {
    kind: Kind,
    /// Where its header, and the entry that is being built, begin in the buffer.
    start: usize,
    entry: usize,
    count: usize,
    paged: Option<Box<Paged>>,
    /// A Bloom filter of the names so far, and whether the current name has occurred before.
    names: [u64; 4],
    is_repeated: bool,
    /// Whether it is an array that has only numbers so far.
    is_numeric: bool,
}

impl<'a> Builder<'a> {
    pub(crate) fn new(input_len: usize, limits: &'a Limits, precision: Option<Precision>) -> Self {
        let out = Vec::with_capacity((input_len + 16).next_power_of_two().min(2 * PAYLOAD_MAX));
        Builder { limits, precision, depth: 0, out, large: None, numbers: Vec::new() }
    }

    pub(crate) fn finish(self) -> Document {
        self.large.unwrap_or_else(|| Document(Stored::Packed(self.out[..].into())))
    }

    /// Null or a boolean. Here and below, `parent` is `None` for the root.
    #[inline]
    pub(crate) fn constant(&mut self, mut parent: Option<&mut Container>, tag: u8) -> Result<(), Error> {
        self.begin_other(&mut parent)?;
        self.out.push(tag);
        self.end_value(parent)
    }

    #[inline(always)]
    pub(crate) fn number(&mut self, parent: Option<&mut Container>, number: Number) -> Result<(), Error> {
        match parent {
            Some(array) if array.is_numeric => {
                if let Some(precision) = self.precision {
                    Scalar::rounded(number.to_f64(), precision)?;
                }
                self.numbers.push(number);
                if self.numbers.len() > *SHARING_A_TAG.end() { self.release_numbers(array) } else { Ok(()) }
            }
            parent => {
                Scalar::of(number).pack(&mut self.out);
                self.end_value(parent)
            }
        }
    }

    /// A string that needs no escapes.
    #[inline]
    pub(crate) fn plain_string(&mut self, parent: Option<&mut Container>, string: &str) -> Result<(), Error> {
        self.add_string(parent, string.as_bytes(), |_| true)
    }

    pub(crate) fn string(&mut self, parent: Option<&mut Container>, string: &str) -> Result<(), Error> {
        self.add_string(parent, string.as_bytes(), is_plain)
    }

    #[inline]
    pub(crate) fn open(&mut self, mut parent: Option<&mut Container>, kind: Kind) -> Result<Container, Error> {
        self.begin_other(&mut parent)?;
        self.depth += 1;
        if self.depth > self.limits.depth {
            return Err(Error::TooDeep);
        }
        let (start, is_numeric) = (self.out.len(), kind == Kind::Array);
        self.out.extend_from_slice(&[0; HEADER]);
        Ok(Container { kind, start, entry: start + HEADER, count: 0, paged: None, names: [0; 4], is_repeated: false, is_numeric })
    }

    /// Begins a member. A repeated name keeps its first position and gets its last value.
    #[inline]
    pub(crate) fn name(&mut self, object: &mut Container, name: &str) {
        let name = name.as_bytes();
        if object.count >= ENTRIES_MAX {
            // The names of so large an object are mostly ids.
            return Name::Own(name).pack(&mut self.out);
        }
        let hash = names::hash(name);
        let (word, bits) = (&mut object.names[(hash >> 62) as usize], 1 << (hash >> 56 & 63) | 1 << (hash >> 50 & 63));
        object.is_repeated = *word & bits == bits && packed::names(&self.out[object.start + HEADER..]).any(|other| other == name);
        *word |= bits;
        Name::sharing(name, hash).pack(&mut self.out);
    }

    #[inline]
    pub(crate) fn close(&mut self, parent: Option<&mut Container>, container: &mut Container) -> Result<(), Error> {
        self.depth -= 1;
        if !self.numbers.is_empty() {
            if container.count == 0 && self.pack_numbers(container.start) {
                return self.end_value(parent);
            }
            self.release_numbers(container)?;
        }
        if let Some(mut paged) = container.paged.take() {
            self.out.truncate(container.start);
            paged.shrink_to_fit();
            self.large = Some(paged.repacked().unwrap_or_else(|| Document::large(Large::Paged(*paged))));
        } else {
            let header = container.kind.header(self.out.len() - container.start - HEADER);
            self.out[container.start..][..HEADER].copy_from_slice(&header);
        }
        self.end_value(parent)
    }

    #[inline]
    fn add_string(
        &mut self,
        mut parent: Option<&mut Container>,
        string: &[u8],
        is_plain: impl Fn(&[u8]) -> bool,
    ) -> Result<(), Error> {
        self.begin_other(&mut parent)?;
        match string.len() {
            ..=PAYLOAD_MAX => Packed::string(string, is_plain(string)).pack(&mut self.out),
            len if len <= self.limits.size => self.large = Some(Document::string(string.to_vec())),
            _ => return Err(Error::TooLarge),
        }
        self.end_value(parent)
    }

    /// Begins a value that is no number.
    #[inline]
    fn begin_other(&mut self, parent: &mut Option<&mut Container>) -> Result<(), Error> {
        match parent {
            Some(array) if array.is_numeric => {
                array.is_numeric = false;
                self.release_numbers(array)
            }
            _ => Ok(()),
        }
    }

    #[inline]
    fn end_value(&mut self, parent: Option<&mut Container>) -> Result<(), Error> {
        let Some(parent) = parent else { return Ok(()) };
        parent.count += 1;
        let fits = parent.count <= ENTRIES_MAX && self.out.len() - parent.start <= HEADER + PAYLOAD_MAX;
        if !fits || parent.is_repeated || parent.paged.is_some() || self.large.is_some() {
            self.move_to_pages(parent)?;
        }
        parent.entry = self.out.len();
        Ok(())
    }

    #[inline(never)]
    fn move_to_pages(&mut self, container: &mut Container) -> Result<(), Error> {
        let Container { kind, start, entry, .. } = *container;
        let paged = container.paged.get_or_insert_with(|| Box::new(Paged::of(kind, &self.out[start + HEADER..entry])));
        let mut value = &self.out[entry..];
        if paged.sizes.total() + value.len() + self.large.as_ref().map_or(0, Document::size) > self.limits.size {
            return Err(Error::TooLarge);
        }
        let name = kind.read_name(&mut value);
        match (name.and_then(|name| paged.position(name.bytes())), self.large.take()) {
            (Some(position), large) => {
                paged.update(position, |old| *old = large.unwrap_or_else(|| Document(Stored::Packed(value.into()))))
            }
            (None, Some(large)) => paged.push(name, large),
            (None, None) => paged.push_packed(name, value),
        }
        self.out.truncate(start + HEADER);
        Ok(())
    }

    /// Adds the numbers that were held back to their array, each with its own tag.
    fn release_numbers(&mut self, array: &mut Container) -> Result<(), Error> {
        for at in 0..self.numbers.len() {
            match self.precision {
                Some(precision) => Scalar::rounded(self.numbers[at].to_f64(), precision)?.pack(&mut self.out),
                None => Scalar::of(self.numbers[at]).pack(&mut self.out),
            }
            self.end_value(Some(array))?;
        }
        self.numbers.clear();
        Ok(())
    }

    /// Makes the whole array at `start` of the numbers that were held back, if one tag suits them all.
    fn pack_numbers(&mut self, start: usize) -> bool {
        let int = |number| if let Number::Int(int) = number { Some(int) } else { None };
        let float = |number| if let Number::Float(float) = number { Some(float) } else { None };
        match self.precision {
            _ if !SHARING_A_TAG.contains(&self.numbers.len()) => false,
            Some(precision) => self.pack_as(start, |number| Scalar::rounded(number.to_f64(), precision).ok()),
            None => {
                self.pack_as(start, |number| Some(Scalar::signed(packed::INT, int(number)?)))
                    || self.pack_as(start, |number| Scalar::narrow(float(number)?))
                    || self.pack_as(start, |number| Scalar::decimal(float(number)?))
                    || self.pack_as(start, |number| Some(Scalar::wide(float(number)?)))
            }
        }
    }

    fn pack_as(&mut self, start: usize, form: impl Fn(Number) -> Option<Scalar>) -> bool {
        let mut scalars = Vec::with_capacity(self.numbers.len());
        scalars.extend(self.numbers.iter().map_while(|number| form(*number)));
        let widest = scalars.iter().map(|scalar| scalar.tag).max();
        let Some(tag) = widest.filter(|_| scalars.len() == self.numbers.len()) else { return false };
        let width = packed::width(tag);
        let [low, high] = ((1 + scalars.len() * width) as u16).to_le_bytes();
        self.out.truncate(start);
        self.out.extend_from_slice(&[packed::NUMBERS, low, high, tag]);
        scalars.iter().for_each(|scalar| scalar.pack_payload(width, &mut self.out));
        self.numbers.clear();
        true
    }
}

impl From<Number> for Document {
    fn from(number: Number) -> Document {
        let Scalar { tag, bits } = Scalar::of(number);
        Document::packed(Packed { tag, payload: &bits.to_le_bytes()[..packed::width(tag)] })
    }
}
