//! Writes the catalog as Redis does.

use super::numbers::{self, algorithm, flag, kind, option, tag};
use crate::catalog::Catalog;
use crate::schema::{Definition, Field, FieldKind};
use crate::vector::VectorOptions;
use kvshard::codec::rdb::file::encode_module_aux;
use kvshard::codec::rdb::module::ModuleAux;
use kvshard::codec::rdb::{Compression, ValueWriter};
use kvshard::types::RdbId;
use kvvector::{Element, Format, Metric};

/// The lifetime of an index that is not TEMPORARY.
const NO_LIFETIME_MS: i64 = -1000;
/// The number of a TEXT field with NOINDEX.
const NO_TEXT_NUMBER: u64 = 0xFFFF;
/// Redis's first capacity and block size of a vector index.
const VECTOR_BLOCK: u64 = 1024;

impl Catalog {
    /// Whole records, to stand before the keys. An empty catalog has none, so that a server without search reads the file.
    pub fn encode_aux(&self) -> Vec<u8> {
        let mut records = Vec::new();
        let mut record = |name, written, when, write: &dyn Fn(&mut Encoder<'_>)| {
            let mut fields = Vec::new();
            write(&mut Encoder { writer: ValueWriter::new(&mut fields, Compression::None), version: written });
            let id = RdbId::Module { name, written, read: &[] }.module_id().expect("a module's type has an id");
            encode_module_aux(&ModuleAux { id, when, fields: fields.into() }, &mut records);
        };
        if self.indexes().len() > 0 {
            record(numbers::INDEXES_TYPE, self.oldest_version(), ModuleAux::BEFORE_KEYS, &|out| {
                out.list(self.indexes(), |out, definition| {
                    out.definition(definition);
                    out.list(self.aliases_of(definition.id).collect::<Vec<_>>(), Encoder::text);
                });
            });
        }
        if self.dictionaries().len() > 0 {
            // Redis goes by the mark, wherever the record stands.
            record(numbers::DICTIONARIES_TYPE, numbers::DICTIONARIES_VERSION, ModuleAux::AFTER_KEYS, &|out| {
                out.list(self.dictionaries(), |out, (name, words)| {
                    out.text(name);
                    out.list(words, |out, word| {
                        out.text(word);
                        out.writer.module_double(1.0);
                    });
                });
            });
        }
        self.extras().iter().for_each(|extras| {
            kvshard::codec::rdb::file::encode_aux(Catalog::EXTRAS_NAME, extras, Compression::None, &mut records)
        });
        records
    }

    fn oldest_version(&self) -> u16 {
        if self.indexes().any(|index| index.options.index_all) { numbers::INDEX_ALL_VERSION } else { numbers::INDEXES_VERSION }
    }
}

struct Encoder<'a> {
    writer: ValueWriter<'a>,
    version: u16,
}

/// How many fields of a sort have been written.
#[derive(Default)]
struct Counts {
    sortable: i64,
    text: u64,
}

impl Encoder<'_> {
    fn definition(&mut self, definition: &Definition) {
        self.text(&definition.name);
        self.numbers([definition
            .fields
            .iter()
            .fold(index_flags(definition), |flags, field| flags | flags_for(definition, field))]);
        let mut counts = Counts::default();
        self.list(&definition.fields, |out, field| out.field(definition, field, &mut counts));
        self.text(definition.source.name().as_bytes());
        self.list(&definition.prefixes, |out, prefix| out.text(prefix));
        definition.rule_texts().into_iter().for_each(|text| self.list(text, Encoder::text));
        self.writer.module_double(definition.score);
        self.numbers([number_of(&numbers::LANGUAGES, numbers::recorded_language(definition.language).name())]);
        if self.version >= numbers::INDEX_ALL_VERSION {
            self.numbers([definition.options.index_all.into()]);
        }
        if let Some(words) = &definition.stop_words {
            self.list(words.iter(), |out, word| out.writer.module_string(word));
        }
        if !definition.synonyms.is_empty() {
            self.list(definition.synonyms.iter(), |out, (term, groups)| {
                out.text(term);
                out.list(groups, |out, group| out.text(group));
            });
        }
        self.writer.module_signed(NO_LIFETIME_MS);
    }

    fn field(&mut self, definition: &Definition, field: &Field, counts: &mut Counts) {
        self.text(&field.name);
        self.list(Some(&*field.identifier.text).filter(|text| **text != *field.name), Encoder::text);
        let mut head = |kind| {
            self.numbers([kind, field_options(definition, field), (if field.sortable { counts.sortable } else { -1 }) as u64])
        };
        match &field.kind {
            FieldKind::Numeric => head(kind::NUMERIC),
            FieldKind::Geo => head(kind::GEO),
            FieldKind::Text(text) => {
                head(kind::TEXT);
                self.numbers([if field.no_index { NO_TEXT_NUMBER } else { counts.text }]);
                self.writer.module_double(text.weight);
            }
            FieldKind::Tag(options) => {
                head(kind::TAG);
                self.numbers([bits([(true, tag::ALWAYS_SET), (options.case_sensitive, tag::CASE_SENSITIVE)])]);
                self.writer.module_string(&[options.separator.unwrap_or(0)]);
            }
            FieldKind::GeoShape(system) => {
                head(kind::GEOSHAPE);
                self.numbers([number_of(&numbers::COORDINATE_SYSTEMS, *system)]);
            }
            FieldKind::Vector(options) => {
                head(kind::VECTOR);
                self.vector(field, options);
            }
        }
        counts.sortable += i64::from(field.sortable);
        counts.text += u64::from(field.is_indexed_text());
    }

    fn vector(&mut self, field: &Field, &VectorOptions { element, dim, metric, hnsw, .. }: &VectorOptions) {
        self.numbers([Format { element, dim, metric }.vector_bytes() as u64]);
        match hnsw {
            None => self.numbers([algorithm::FLAT]),
            Some(_) => self.numbers([algorithm::TIERED, algorithm::HNSW, 0]),
        }
        let has_several = field.identifier.path.as_ref().is_some_and(|path| !path.is_definite());
        self.numbers([number_of(&Element::ALL, element), dim as u64, number_of(&Metric::ALL, metric), has_several.into()]);
        match hnsw {
            None => self.numbers([VECTOR_BLOCK; 2]),
            Some(hnsw) => self.numbers([VECTOR_BLOCK, hnsw.m as u64, hnsw.ef_construction as u64, hnsw.ef_runtime as u64]),
        }
    }

    fn list<T>(&mut self, items: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>, mut write: impl FnMut(&mut Self, T)) {
        let items = items.into_iter();
        self.numbers([items.len() as u64]);
        items.for_each(|item| write(self, item));
    }

    fn numbers<const N: usize>(&mut self, numbers: [u64; N]) {
        numbers.into_iter().for_each(|number| self.writer.module_unsigned(number));
    }

    fn text(&mut self, text: &[u8]) {
        self.writer.module_string(&[text, b"\0"].concat());
    }
}

fn index_flags(definition: &Definition) -> u64 {
    let options = definition.options;
    bits([
        (!options.no_offsets, flag::OFFSETS),
        (!options.no_fields, flag::FIELDS),
        (!options.no_frequencies, flag::FREQUENCIES),
        (!options.no_highlights, flag::HIGHLIGHTS),
        (options.max_text_fields, flag::MAX_TEXT_FIELDS),
        (definition.stop_words.is_some(), flag::STOP_WORDS),
        (!definition.synonyms.is_empty(), flag::SYNONYMS),
    ])
}

/// The flags that a field gives to its index.
fn flags_for(definition: &Definition, field: &Field) -> u64 {
    bits([
        (field_options(definition, field) & option::PHONETIC != 0, flag::PHONETIC),
        (field_options(definition, field) & option::UNORDERED != 0, flag::UNORDERED),
        (field.name != field.identifier.text, flag::RENAMED),
        (matches!(field.kind, FieldKind::Vector(_)), flag::VECTOR),
        (matches!(field.kind, FieldKind::GeoShape(_)), flag::GEOSHAPE),
        (field.is_indexed_text() && field.with_suffix_trie, flag::TEXT_SUFFIX_TRIE),
        (matches!(field.kind, FieldKind::Text(_) | FieldKind::Tag(_)) && !field.index_empty, flag::SKIPS_EMPTY),
    ])
}

fn field_options(definition: &Definition, field: &Field) -> u64 {
    let is_unordered = field.identifier.path.as_ref().is_some_and(|path| !path.has_defined_order());
    bits([
        (field.sortable, option::SORTABLE),
        (matches!(field.kind, FieldKind::Text(text) if text.no_stem), option::NO_STEM),
        (field.no_index, option::NO_INDEX),
        (matches!(field.kind, FieldKind::Text(text) if text.phonetic), option::PHONETIC),
        (field.unnormalized, option::UNNORMALIZED),
        (field.with_suffix_trie, option::SUFFIX_TRIE),
        (field.is_indexed_text() && is_unordered && !definition.options.no_offsets, option::UNORDERED),
        (field.index_empty, option::INDEX_EMPTY),
        (field.index_missing, option::INDEX_MISSING),
    ])
}

fn bits<const N: usize>(bits: [(bool, u64); N]) -> u64 {
    bits.into_iter().filter_map(|(is_set, bit)| is_set.then_some(bit)).sum()
}

fn number_of<T: PartialEq>(all: &[T], item: T) -> u64 {
    all.iter().position(|known| *known == item).expect("the list is complete") as u64
}
