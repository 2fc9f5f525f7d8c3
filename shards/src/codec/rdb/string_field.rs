//! A module's value that is one string, which its type writes in slices ([`DataType::is_one_string`]).
//!
//! The string's length is known only at its end, so its head is written last. It is compressed in blocks of a fixed length, which
//! makes the bytes independent of the slices.

use super::super::lzf;
use super::module_field;
use super::write::{Compression, ValueWriter};
use crate::types::{DataType, Position};

const BLOCK_BYTES: usize = 64 << 10;

pub(super) struct StringField {
    compression: Compression,
    /// What does not fill a block yet.
    pending: Vec<u8>,
    /// The bytes of the blocks so far, before and after compression.
    plain: usize,
    written: usize,
}

impl StringField {
    pub(crate) fn new(compression: Compression) -> Self {
        StringField { compression, pending: Vec::new(), plain: 0, written: 0 }
    }

    /// Appends all of a value.
    pub(crate) fn encode(mut self, value: &dyn DataType, out: &mut Vec<u8>) {
        let (start, mut next) = (out.len(), Some(Position::START));
        while let Some(from) = next {
            next = self.advance(value, from, BLOCK_BYTES, out);
        }
        let body = out.len() - start;
        self.head(value, out);
        out[start..].rotate_left(body);
    }

    /// Appends the next part of what follows the head. The arguments are those of [`DataType::encode`].
    pub(crate) fn advance(&mut self, value: &dyn DataType, from: Position, want: usize, out: &mut Vec<u8>) -> Option<Position> {
        let next = value.encode(from, want, &mut ValueWriter::new(&mut self.pending, Compression::None));
        let (start, len) = (out.len(), self.pending.len());
        let is_complete = next.is_none() && self.plain + len >= BLOCK_BYTES;
        let ready = if is_complete { len } else { len - len % BLOCK_BYTES };
        for block in self.pending.drain(..ready).as_slice().chunks(BLOCK_BYTES) {
            match self.compression {
                Compression::Lzf => _ = lzf::compress(block, usize::MAX, out),
                Compression::None => out.extend_from_slice(block),
            }
        }
        self.plain += ready;
        self.written += out.len() - start;
        if next.is_none() {
            ValueWriter::new(out, self.compression).length(module_field::END);
        }
        next
    }

    /// Appends the module's id and the string's length; a string shorter than a block also itself.
    pub(crate) fn head(&self, value: &dyn DataType, out: &mut Vec<u8>) {
        let mut writer = ValueWriter::new(out, self.compression);
        writer.length(value.identity().rdb_id.module_id().expect("only a module's value is one string"));
        if self.plain == 0 {
            return writer.module_string(&self.pending);
        }
        writer.module_string_head(self.plain, writer.compresses().then_some(self.written));
    }
}
