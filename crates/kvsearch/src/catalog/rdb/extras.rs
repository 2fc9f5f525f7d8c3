//! What Redis's records have no field for, in an auxiliary field behind them that other servers skip.
//!
//! In the [wire format](crate::wire): 0, the words of the versions, and a list of index, field and options of VECTOR fields.
//! If the record of an index names another language than its own, a list of index and language follows.

use super::numbers::recorded_language;
use crate::catalog::Catalog;
use crate::schema::{Definition, FieldKind, Language};
use crate::vector::VectorOptions;
use crate::wire::{Decoder, Encoder, encode};
use kvshard::command::ArgsBuf;
use std::sync::Arc;

impl Catalog {
    pub const EXTRAS_NAME: &[u8] = b"kvcore-search";

    /// `None` if there are none.
    pub(crate) fn extras(&self) -> Option<Vec<u8>> {
        let mut vectors = Vec::new();
        for (index, field) in self.indexes().flat_map(|index| index.fields.iter().map(move |field| (index, field))) {
            if let FieldKind::Vector(options) = &field.kind
                && options.exceeds_record()
            {
                let mut words = ArgsBuf::from_slices(&[&index.name, &field.name]);
                options.write_args(&mut words);
                vectors.push(words);
            }
        }
        let versions = self.version_words();
        let languages: Vec<_> = self.indexes().filter(|index| recorded_language(index.language) != index.language).collect();
        if vectors.is_empty() && versions.is_empty() && languages.is_empty() {
            return None;
        }
        Some(encode(|out| {
            out.count(0).list(&versions, |out, word| out.bytes(word)).list(&vectors, Encoder::command);
            if !languages.is_empty() {
                out.list(&languages, |out, index| out.bytes(&index.name).bytes(index.language.name().as_bytes()));
            }
            out
        }))
    }

    /// Returns whether all could be read. The catalog is usable in either case.
    pub fn load_extras(&mut self, value: &[u8]) -> bool {
        self.read_extras(value).is_some()
    }

    fn read_extras(&mut self, value: &[u8]) -> Option<()> {
        let mut input = Decoder::new(value.strip_prefix(&[0])?);
        self.set_versions(input.list::<_, Vec<_>>(Decoder::bytes).ok()?.into_iter());
        for words in input.list::<_, Vec<_>>(Decoder::command).ok()? {
            let mut definition = Definition::clone(self.named(words.args().at(0))?);
            let (at, _) = definition.field(words.args().get(1)?)?;
            let (options, _) = VectorOptions::parse(words.args().from(2)).ok()?;
            // The shards may have built the field already.
            match &mut definition.fields[at].kind {
                FieldKind::Vector(recorded) if recorded.format() == options.format() => *recorded = options,
                _ => return None,
            }
            self.indexes.insert_mut(definition.id, Arc::new(definition));
        }
        if input.rest().is_empty() {
            return Some(());
        }
        for (index, language) in input.list::<_, Vec<_>>(|input| Ok((input.bytes()?, input.bytes()?))).ok()? {
            let definition = Definition { language: Language::named(language)?, ..Definition::clone(self.named(index)?) };
            self.indexes.insert_mut(definition.id, Arc::new(definition));
        }
        Some(())
    }
}
