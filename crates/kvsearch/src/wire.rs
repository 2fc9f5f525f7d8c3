//! The encoding of what search sends to other nodes, and of its auxiliary fields in files.
//!
//! A number is LEB128, a double has its 8 bytes in little-endian order, and bytes and lists follow their count.

use kvshard::Error;
use kvshard::command::ArgsBuf;

pub const MALFORMED: Error = Error::Text("ERR Another node has sent search data that this node cannot read");

#[derive(Default)]
pub struct Encoder(Vec<u8>);

/// Reads any bytes without a panic. What it allocates grows with the bytes that are there, not with a claimed count.
pub struct Decoder<'a>(&'a [u8]);

pub fn encode(write: impl FnOnce(&mut Encoder) -> &mut Encoder) -> Vec<u8> {
    std::mem::take(&mut write(&mut Encoder::default()).0)
}

impl Encoder {
    pub fn written(&self) -> &[u8] {
        &self.0
    }

    pub fn number(&mut self, mut number: u64) -> &mut Self {
        while number >= 0x80 {
            self.0.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.0.push(number as u8);
        self
    }

    pub fn count(&mut self, count: usize) -> &mut Self {
        self.number(count as u64)
    }

    pub fn flag(&mut self, is_set: bool) -> &mut Self {
        self.number(is_set.into())
    }

    pub fn double(&mut self, number: f64) -> &mut Self {
        self.0.extend(number.to_le_bytes());
        self
    }

    pub fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.count(bytes.len()).0.extend_from_slice(bytes);
        self
    }

    /// Also for an `Option`.
    pub fn list<T>(
        &mut self,
        items: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
        write: impl Fn(&mut Self, T) -> &mut Self,
    ) -> &mut Self {
        let items = items.into_iter();
        self.count(items.len());
        items.fold(self, write)
    }

    pub fn command(&mut self, command: &ArgsBuf) -> &mut Self {
        self.list(command.args().iter(), Encoder::bytes)
    }
}

impl<'a> Decoder<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Decoder(bytes)
    }

    pub fn rest(&self) -> &'a [u8] {
        self.0
    }

    pub fn number(&mut self) -> Result<u64, Error> {
        let last = self.0.iter().take(10).position(|byte| *byte < 0x80).ok_or(MALFORMED)?;
        Ok(self.take(last + 1)?.iter().rfold(0, |number, byte| number << 7 | u64::from(byte & 0x7f)))
    }

    pub fn count(&mut self) -> Result<usize, Error> {
        self.number()?.try_into().map_err(|_| MALFORMED)
    }

    /// A count that is added to those of other shards.
    pub fn addend(&mut self) -> Result<usize, Error> {
        Some(self.count()?).filter(|count| count >> 44 == 0).ok_or(MALFORMED)
    }

    pub fn flag(&mut self) -> Result<bool, Error> {
        Ok(self.number()? != 0)
    }

    pub fn double(&mut self) -> Result<f64, Error> {
        self.take(8)?.try_into().map(f64::from_le_bytes).map_err(|_| MALFORMED)
    }

    pub fn bytes(&mut self) -> Result<&'a [u8], Error> {
        self.count().and_then(|len| self.take(len))
    }

    pub fn list<T, C: FromIterator<T>>(&mut self, mut read: impl FnMut(&mut Self) -> Result<T, Error>) -> Result<C, Error> {
        (0..self.number()?).map(|_| read(self)).collect()
    }

    pub fn option<T>(&mut self, read: impl FnOnce(&mut Self) -> Result<T, Error>) -> Result<Option<T>, Error> {
        self.flag()?.then(|| read(self)).transpose()
    }

    pub fn command(&mut self) -> Result<ArgsBuf, Error> {
        self.list(Decoder::bytes).map(|words: Vec<_>| ArgsBuf::from_slices(&words))
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], Error> {
        self.0.split_off(..len).ok_or(MALFORMED)
    }
}
