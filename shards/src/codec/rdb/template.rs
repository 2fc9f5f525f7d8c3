//! Hashes whose field names stand apart from their values, as Redis 8.10 stores those that share a *template*. Only read: they
//! become ordinary hashes.
//!
//! ```text
//! template   f2 id count name…                 in a file, before the keys
//! type 29    names listpack(id value…)         in a DUMP payload; the id means nothing
//! type 31    names value…
//! type 30    listpack(id value…)               in a file; the template with that id has the names
//! type 32    id value…
//! names      00 listpack(name…) | 01 count name…
//! ```
//!
//! Only a file's reader knows its templates. For the core that decodes a record, it rewrites types 30 and 32 as 29 and 31.

use super::super::listpack::{Damaged, Elements};
use super::{CodecError, Reader, Text, kind};
use crate::value::Hash;
use crate::value::hash::HashLimits;
use crate::value::item::Item;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The two forms of `names`.
pub(super) const NAMES_PACKED: u64 = 0;
pub(super) const NAMES_LISTED: u64 = 1;

/// All references of a file together may stand for [`REPEATED_BYTES_FREE`] of names, and this many more for each byte of the file.
/// A hash of 512 zeros under names of 64 bytes, which compresses to about 45 bytes, stays below that.
const EXPANSION_MAX: u64 = 1024;
const REPEATED_BYTES_FREE: u64 = 64 << 20;

pub(super) const UNKNOWN_TEMPLATE: &str = "a hash refers to a template that the file has not defined";
const WRONG_COUNT: CodecError = CodecError::Damaged("a hash has not one value for each field of its template");

/// The field names of several hashes.
#[derive(Debug)]
pub(super) struct Template {
    /// `count name…`, as in the file.
    encoded: Box<[u8]>,
    fields: u64,
    /// What each reference adds to the file: the names, and a byte for each.
    repeated_bytes: u64,
}

/// The templates that a file has defined so far.
#[derive(Default)]
pub(super) struct Templates {
    by_id: BTreeMap<u64, Arc<Template>>,
    /// The sum of [`Template::repeated_bytes`] over all references so far.
    repeated_bytes: u64,
}

impl Templates {
    /// Adds a template. `definition`: all that follows its opcode.
    pub(super) fn define(&mut self, definition: &[u8]) -> Result<(), CodecError> {
        let mut reader = Reader::new(definition);
        let id = reader.length()?;
        let encoded = &definition[reader.position()..];
        let fields = reader.length()?;
        if fields == 0 {
            return Err(CodecError::Damaged("a hash template has no fields"));
        }
        let mut decoded_bytes = fields;
        for _ in 0..fields {
            decoded_bytes = decoded_bytes.saturating_add(reader.string()?.with_bytes(<[u8]>::len) as u64);
        }
        let repeated_bytes = decoded_bytes.max(encoded.len() as u64);
        match self.by_id.insert(id, Arc::new(Template { encoded: encoded.into(), fields, repeated_bytes })) {
            None => Ok(()),
            Some(_) => Err(CodecError::Damaged("two hash templates have the same id")),
        }
    }

    /// The number of fields of a template; `None` if there is none with this id.
    pub(super) fn fields(&self, id: u64) -> Option<u64> {
        self.by_id.get(&id).map(|template| template.fields)
    }

    /// The template of a value of type 30 or 32 that is at `offset` in the file. Of type 32 the value's beginning is enough.
    pub(super) fn resolve(&mut self, kind: u8, value: &[u8], offset: u64) -> Result<Arc<Template>, CodecError> {
        let mut reader = Reader::new(value);
        let id = match kind {
            kind::HASH_TEMPLATE_LISTPACK => reader.string()?.with_bytes(leading_id)?,
            _ => reader.length()?,
        };
        let template = self.by_id.get(&id).ok_or(CodecError::Damaged(UNKNOWN_TEMPLATE))?;
        self.repeated_bytes = self.repeated_bytes.saturating_add(template.repeated_bytes);
        if self.repeated_bytes.saturating_sub(REPEATED_BYTES_FREE) > offset.saturating_mul(EXPANSION_MAX) {
            return Err(CodecError::Damaged(
                "the names of hash templates would make the data over 1024 times as large as the file",
            ));
        }
        Ok(Arc::clone(template))
    }
}

impl Template {
    /// Appends a record of type 30 or 32 as one of type 29 or 31. `key` and `value` are encoded.
    pub(super) fn write_named(&self, kind: u8, key: &[u8], value: &[u8], out: &mut Vec<u8>) {
        let mut reader = Reader::new(value);
        if kind == kind::HASH_TEMPLATE_LISTPACK {
            out.push(kind::HASH_NAMED_LISTPACK);
        } else {
            out.push(kind::HASH_NAMED_ARRAY);
            let _resolved_id = reader.length();
        }
        out.extend_from_slice(key);
        out.push(NAMES_LISTED as u8);
        out.extend_from_slice(&self.encoded);
        out.extend_from_slice(&value[reader.position()..]);
    }

    /// Reads a value of type 30 or 32 that refers to this template.
    pub(super) fn decode(&self, kind: u8, reader: &mut Reader<'_>, limits: &HashLimits) -> Result<Hash, CodecError> {
        if kind == kind::HASH_TEMPLATE_ARRAY {
            reader.length()?;
        }
        with_values(kind, &listed_names(&mut Reader::new(&self.encoded))?, reader, limits)
    }
}

/// Reads a value of type 29 or 31.
pub(super) fn decode_named(kind: u8, reader: &mut Reader<'_>, limits: &HashLimits) -> Result<Hash, CodecError> {
    match reader.length()? {
        NAMES_PACKED => with_values(kind, &packed_names(&reader.string()?.into_bytes())?, reader, limits),
        NAMES_LISTED => with_values(kind, &listed_names(reader)?, reader, limits),
        _ => Err(CodecError::Damaged("unknown form of a hash's field names")),
    }
}

fn leading_id(listpack: &[u8]) -> Result<u64, CodecError> {
    match Elements::new(listpack).ok_or(Damaged)?.next()? {
        Some(Item::Int(id)) => u64::try_from(id).map_err(|_| CodecError::Damaged(UNKNOWN_TEMPLATE)),
        _ => Err(Damaged.into()),
    }
}

fn listed_names<'a>(reader: &mut Reader<'a>) -> Result<Vec<Text<'a>>, CodecError> {
    let mut names = Vec::new();
    for _ in 0..reader.length()? {
        names.push(reader.string()?);
    }
    Ok(names)
}

fn packed_names(listpack: &[u8]) -> Result<Vec<Text<'_>>, CodecError> {
    let mut elements = Elements::new(listpack).ok_or(Damaged)?;
    let mut names = Vec::new();
    while let Some(name) = elements.next()? {
        names.push(match name {
            Item::Int(int) => Text::Int(int),
            Item::Bytes(bytes) => Text::Bytes(bytes.into()),
        });
    }
    Ok(names)
}

/// Reads a value for each name.
fn with_values(kind: u8, names: &[Text<'_>], reader: &mut Reader<'_>, limits: &HashLimits) -> Result<Hash, CodecError> {
    let mut hash = Hash::new();
    if names.len() > limits.entries {
        hash.convert(limits);
    }
    let mut add = |name: &Text<'_>, value: &[u8]| match name.with_bytes(|name| hash.set(name, value, limits)) {
        true => Ok(()),
        false => Err(CodecError::Damaged("a hash template has a field twice")),
    };
    if matches!(kind, kind::HASH_NAMED_ARRAY | kind::HASH_TEMPLATE_ARRAY) {
        names.iter().try_for_each(|name| reader.string()?.with_bytes(|value| add(name, value)))?;
        return Ok(hash);
    }
    let listpack = reader.string()?.into_bytes();
    let mut values = Elements::new(&listpack).ok_or(Damaged)?;
    let _id = values.next()?.ok_or(WRONG_COUNT)?;
    names.iter().try_for_each(|name| values.next()?.ok_or(WRONG_COUNT)?.with_bytes(|value| add(name, value)))?;
    if values.next()?.is_some() { Err(WRONG_COUNT) } else { Ok(hash) }
}
