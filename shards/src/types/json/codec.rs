//! A document in the keyspace and in files.
//!
//! | version of `ReJSON-RL` | fields | written by |
//! |---|---|---|
//! | 0 | for each node its type, then its value or its number of entries | RedisJSON 1 |
//! | 3 | one string: the text | Redis up to 8.6, valkey-json, kvcore |
//! | 4 | one string: CBOR | Redis 8.8 |

use super::IDENTITY;
use crate::codec::commands::ITEMS_PER_COMMAND;
use crate::codec::rdb::{CodecError, LongText, Reader, ValueWriter};
use crate::command::ArgsBuf;
use crate::defrag::{Mover, Progress};
use crate::types::{DataType, Decoding, Digest, Identity, Position};
use kvjson::{BuildStep, Document, Limits, Number};

/// The part of a document's size that weighs as much as an element of a collection.
const BYTES_PER_WEIGHT: usize = 16;
/// A longer text is parsed while it is read, which is slower.
const WHOLE_TEXT_BYTES_MAX: usize = 512 << 10;
const INVALID: CodecError = CodecError::Damaged("a JSON document is invalid, too deep or too large");

impl DataType for Document {
    fn identity(&self) -> &'static Identity {
        &IDENTITY
    }

    fn encoding(&self) -> &'static str {
        "raw"
    }

    fn weight(&self) -> usize {
        self.size().div_ceil(BYTES_PER_WEIGHT)
    }

    fn bytes(&self) -> usize {
        self.heap_bytes()
    }

    fn copy(&self) -> Box<dyn DataType> {
        Box::new(self.clone())
    }

    fn free_some(&mut self, budget: usize) -> bool {
        Document::free_some(self, &mut size_of_weight(budget))
    }

    fn defragment(&mut self, from: Progress, mover: &mut Mover) -> Option<Progress> {
        let next = self
            .relocate(from.index as usize, &mut |address, bytes| mover.examine(address).then(|| mover.moved(bytes)).is_some());
        (next < self.size()).then(|| from.at(next as u128))
    }

    fn encode(&self, from: Position, want: usize, out: &mut ValueWriter<'_>) -> Option<Position> {
        let (start, text) = (from.index as usize, out.buffer());
        let end = self.size().min(start.saturating_add(size_of_weight(want)));
        text.reserve(2 * (end - start));
        self.write_slice(start..end, text);
        position(self, end)
    }

    fn is_one_string(&self) -> bool {
        true
    }

    fn rewrite(&self, key: &[u8], from: Position, command: &mut ArgsBuf) -> Option<Position> {
        let (step, next) = self.step(from.index as usize, ITEMS_PER_COMMAND)?;
        let (name, path, values) = match &step {
            BuildStep::Set { path, value } => ("JSON.SET", path, std::slice::from_ref(value)),
            BuildStep::Append { path, values } => ("JSON.ARRAPPEND", path, &values[..]),
        };
        [name.as_bytes(), key, path].into_iter().for_each(|word| command.push(word));
        values.iter().for_each(|value| command.push(&value.to_text()));
        position(self, next)
    }

    /// Redis leaves a document's content out of its digest.
    fn digest(&self, digest: &mut dyn Digest) {
        digest.mix(&self.root().to_text());
    }
}

fn size_of_weight(weight: usize) -> usize {
    weight.max(1).saturating_mul(BYTES_PER_WEIGHT)
}

fn position(document: &Document, offset: usize) -> Option<Position> {
    (offset < document.size()).then_some(Position { stage: 0, index: offset as u64 })
}

pub(crate) fn decode(reader: &mut Reader<'_>, decoding: &Decoding<'_>) -> Result<Box<dyn DataType>, CodecError> {
    let document = match decoding.version {
        0 => {
            let mut text = Vec::new();
            node_to_text(reader, Limits::REPLAY.depth, &mut text)?;
            Document::parse_with(&text, &Limits::REPLAY, None)
        }
        3 => match reader.module_long_string()? {
            text if text.len > WHOLE_TEXT_BYTES_MAX => return Ok(Box::new(parse_parts(text)?)),
            text => Document::parse_with(&text.into_bytes()?, &Limits::REPLAY, None),
        },
        _ => Document::from_cbor(&reader.module_string()?.into_bytes(), &Limits::REPLAY),
    };
    Ok(Box::new(document.map_err(|_| INVALID)?))
}

fn parse_parts(mut text: LongText<'_, '_>) -> Result<Document, CodecError> {
    let mut has_more = Ok(true);
    let mut more = |window: &mut Vec<u8>| {
        has_more = text.next_part(|part| window.extend_from_slice(part));
        has_more == Ok(true)
    };
    let document = Document::parse_parts(&mut more, &Limits::REPLAY);
    has_more.and(document.ok_or(INVALID))
}

/// The types of nodes in version 0.
mod node {
    pub(crate) const NULL: u64 = 1;
    pub(crate) const STRING: u64 = 2;
    pub(crate) const FLOAT: u64 = 4;
    pub(crate) const INTEGER: u64 = 8;
    pub(crate) const BOOLEAN: u64 = 16;
    pub(crate) const OBJECT: u64 = 32;
    pub(crate) const ARRAY: u64 = 64;
    pub(crate) const MEMBER: u64 = 128;
}

/// Reads a node of version 0, with up to `depth` levels of containers.
fn node_to_text(reader: &mut Reader<'_>, depth: usize, text: &mut Vec<u8>) -> Result<(), CodecError> {
    match reader.module_unsigned()? {
        node::NULL => text.extend_from_slice(b"null"),
        node::STRING => kvjson::write_string(&reader.module_string()?.into_bytes(), text),
        node::FLOAT => Number::Float(Some(reader.module_double()?).filter(|float| float.is_finite()).ok_or(INVALID)?).write(text),
        node::INTEGER => Number::Int(reader.module_signed()?).write(text),
        node::BOOLEAN => kvjson::Node::bool(reader.module_string()?.into_bytes().starts_with(b"1")).write(text),
        kind @ (node::OBJECT | node::ARRAY) if depth > 0 => {
            let [open, close] = if kind == node::OBJECT { *b"{}" } else { *b"[]" };
            text.push(open);
            for at in 0..reader.module_unsigned()? {
                text.extend((at > 0).then_some(b','));
                if kind == node::OBJECT {
                    let node::MEMBER = reader.module_unsigned()? else { return Err(INVALID) };
                    kvjson::write_string(&reader.module_string()?.into_bytes(), text);
                    text.push(b':');
                }
                node_to_text(reader, depth - 1, text)?;
            }
            text.push(close);
        }
        _ => return Err(INVALID),
    }
    Ok(())
}
