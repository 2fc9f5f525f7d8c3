//! Reads the catalog from a file, with the checks of FT.CREATE.
//!
//! Every field of a record has a tag for its type, and a record must be read to its end. So a later version is read as long as it has
//! a known layout, and is refused otherwise.

use super::numbers::{self, algorithm, flag, kind, option, tag};
use crate::catalog::Catalog;
use crate::schema::{
    CoordinateSystem, Definition, Field, FieldKind, Filter, Identifier, IndexOptions, Language, Source, TEMPORARY_UNSUPPORTED,
    TagOptions, TextOptions, parse_separator,
};
use crate::vector::{HnswOptions, VectorOptions};
use kvguard::{Work, contain};
use kvshard::Error;
use kvshard::codec::rdb::module::ModuleAux;
use kvshard::codec::{CodecError, Reader};
use kvvector::{Element, Metric};
use std::fmt;
use std::sync::Arc;

/// That of RediSearch 2.0. Before it, an index was a key.
const OLDEST_VERSION: u16 = 17;
const IDENTIFIERS_SINCE: u16 = 18;
const COORDINATE_SYSTEMS_SINCE: u16 = 23;

/// Why the search data of a file cannot be loaded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LoadError(String);

impl fmt::Display for LoadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for LoadError {}

impl From<CodecError> for LoadError {
    fn from(error: CodecError) -> Self {
        LoadError(format!("the data is damaged or has a later layout: {error}"))
    }
}

impl From<Error> for LoadError {
    fn from(error: Error) -> Self {
        LoadError(error.text().into_owned())
    }
}

impl LoadError {
    fn within(self, part: &str, name: &[u8]) -> LoadError {
        LoadError(format!("{part} '{}': {self}", name.escape_ascii()))
    }
}

impl Catalog {
    /// Whether [`Catalog::load_aux`] reads the data of this module type.
    pub fn reads_aux(module: &str) -> bool {
        module.as_bytes() == numbers::INDEXES_TYPE || module.as_bytes() == numbers::DICTIONARIES_TYPE
    }

    /// Adds the indexes or dictionaries of a record, in place of any with the same names. An error changes nothing.
    pub fn load_aux(&mut self, aux: &ModuleAux<'_>) -> Result<(), LoadError> {
        let (name, version, mut catalog) = (aux.name(), aux.version(), self.clone());
        let mut input = Decoder { reader: Reader::new(&aux.fields), version };
        let read = if name.as_bytes() == numbers::INDEXES_TYPE { Decoder::index } else { Decoder::dictionary };
        let mut read_all = || -> Result<(), LoadError> {
            if !aux.fields.is_empty() {
                contain(Work::Decoder, || input.list(|input| read(input, &mut catalog))).map_err(CodecError::from)??;
            }
            if input.reader.remaining() == 0 { Ok(()) } else { Err(CodecError::Damaged("values behind the end").into()) }
        };
        read_all().map_err(|error| LoadError(format!("Cannot load the search data ({name}, version {version}): {error}")))?;
        *self = catalog;
        Ok(())
    }
}

struct Decoder<'a> {
    reader: Reader<'a>,
    version: u16,
}

impl<'a> Decoder<'a> {
    fn dictionary(&mut self, catalog: &mut Catalog) -> Result<(), LoadError> {
        let name = self.text()?;
        let words = self.list(|input| Ok((input.text()?, input.reader.module_double()?)))?;
        catalog.set_dictionary(&name, words.into_iter().map(|(word, _score)| word).collect());
        Ok(())
    }

    fn index(&mut self, catalog: &mut Catalog) -> Result<(), LoadError> {
        if self.version < OLDEST_VERSION {
            return Err(LoadError("indexes from before RediSearch 2.0 are not supported".into()));
        }
        let name = self.text()?;
        let definition = self.definition(&name).map_err(|error| error.within("index", &name))?;
        if let Some(old) = catalog.named(&name).cloned() {
            catalog.remove(&old);
        }
        let id = catalog.add(definition);
        self.list(Decoder::text)?.iter().for_each(|alias| catalog.set_alias(alias, id));
        Ok(())
    }

    fn definition(&mut self, name: &[u8]) -> Result<Definition, LoadError> {
        let flags = self.number()?;
        let has = |flag| flags & flag != 0;
        if has(flag::TEMPORARY) {
            return Err(TEMPORARY_UNSUPPORTED.into());
        }
        let mut definition = Definition::new(name);
        definition.options = IndexOptions {
            max_text_fields: has(flag::MAX_TEXT_FIELDS),
            no_offsets: !has(flag::OFFSETS),
            no_highlights: !has(flag::OFFSETS) || !has(flag::HIGHLIGHTS),
            no_fields: !has(flag::FIELDS),
            no_frequencies: !has(flag::FREQUENCIES),
            ..IndexOptions::default()
        };
        let fields = self.list(|input| {
            let name = input.text()?;
            input.field(&name).map_err(|error| error.within("field", &name))
        })?;
        if fields.is_empty() {
            return Err(LoadError("an index without fields is not supported".into()));
        }
        self.rule(&mut definition)?;
        for field in fields {
            definition.add_field(Field { identifier: definition.identifier(&field.identifier.text), ..field })?;
        }
        if has(flag::STOP_WORDS) {
            definition.stop_words = Some(Arc::new(self.list(Decoder::bytes)?.into_iter().collect()));
        }
        if has(flag::SYNONYMS) {
            for (term, groups) in self.list(|input| Ok((input.text()?, input.list(Decoder::text)?)))? {
                groups.into_iter().try_for_each(|group| definition.synonyms.add(&group.into(), &term))?;
            }
        }
        let _lifetime = self.number()?;
        Ok(definition)
    }

    fn rule(&mut self, definition: &mut Definition) -> Result<(), LoadError> {
        definition.source = Source::parse(&self.text()?)?;
        definition.set_prefixes(self.list(Decoder::text)?);
        definition.filter = self.optional_text()?.map(|text| Filter::parse(&text)).transpose()?;
        let texts = [self.optional_text()?, self.optional_text()?, self.optional_text()?];
        [definition.language_field, definition.score_field, definition.payload_field] =
            texts.map(|text| text.map(|text| definition.identifier(&text)));
        definition.set_score(self.reader.module_double()?)?;
        let language = self.one_of("LANGUAGE", &numbers::LANGUAGES)?;
        definition.language = Language::parse(language.as_bytes(), Error::Text("Invalid language"))?;
        definition.options.index_all = self.version >= numbers::INDEX_ALL_VERSION && self.number()? != 0;
        Ok(())
    }

    /// The identifier has no path yet, as the source follows the fields.
    fn field(&mut self, name: &[u8]) -> Result<Field, LoadError> {
        let text = if self.version >= IDENTIFIERS_SINCE { self.optional_text()? } else { None };
        let (kind, options, _sortable_number) = (self.number()?, self.number()?, self.number()?);
        if options & !option::KNOWN != 0 {
            return Err(unsupported("option", options & !option::KNOWN));
        }
        let has = |option| options & option != 0;
        let (has_terms, is_vector) = (kind == kind::TEXT || kind == kind::TAG, kind == kind::VECTOR);
        let kind = match kind {
            kind::NUMERIC => FieldKind::Numeric,
            kind::GEO => FieldKind::Geo,
            kind::TEXT => {
                let (_text_number, weight) = (self.number()?, self.reader.module_double()?);
                if weight.is_nan() {
                    return Err(CodecError::Damaged("WEIGHT is not a number").into());
                }
                FieldKind::Text(TextOptions { weight, no_stem: has(option::NO_STEM), phonetic: has(option::PHONETIC) })
            }
            kind::TAG => {
                let case_sensitive = self.number()? & tag::CASE_SENSITIVE != 0;
                FieldKind::Tag(TagOptions { case_sensitive, separator: parse_separator(&self.bytes()?)? })
            }
            kind::GEOSHAPE if self.version < COORDINATE_SYSTEMS_SINCE => FieldKind::GeoShape(CoordinateSystem::Flat),
            kind::GEOSHAPE => FieldKind::GeoShape(self.one_of("coordinate system", &numbers::COORDINATE_SYSTEMS)?),
            kind::VECTOR => FieldKind::Vector(self.vector()?),
            _ => return Err(unsupported("type", kind)),
        };
        let sortable = has(option::SORTABLE) && !is_vector;
        Ok(Field {
            identifier: Identifier { text: text.unwrap_or_else(|| name.into()), path: None },
            name: name.into(),
            kind,
            sortable,
            unnormalized: has(option::UNNORMALIZED) && sortable,
            no_index: has(option::NO_INDEX) && !is_vector,
            index_empty: has(option::INDEX_EMPTY) && has_terms,
            index_missing: has(option::INDEX_MISSING),
            with_suffix_trie: has(option::SUFFIX_TRIE) && has_terms,
        })
    }

    fn vector(&mut self) -> Result<VectorOptions, LoadError> {
        let (_vector_bytes, mut algorithm) = (self.number()?, self.number()?);
        if algorithm == algorithm::TIERED {
            (algorithm, _) = (self.number()?, self.number()?);
        }
        if algorithm > algorithm::HNSW {
            return Err(LoadError(
                "Redis's record of SVS-VAMANA is not supported: drop the index there, and create it here".into(),
            ));
        }
        let (element, dim) = (self.one_of("TYPE", &Element::ALL)?, self.number()? as usize);
        let metric = self.one_of("DISTANCE_METRIC", &Metric::ALL)?;
        // Versions differ in the hints that stand here. None of them matters, and a text follows the field.
        let rest: Vec<usize> =
            std::iter::from_fn(|| self.if_next(Reader::module_unsigned)).map(|number| number as usize).collect();
        let hnsw = match rest[..] {
            _ if algorithm == algorithm::FLAT => None,
            [_, m, ef_construction, ef_runtime] | [_, _, m, ef_construction, ef_runtime] => {
                // Redis writes 0 for the default.
                let epsilon = self
                    .if_next(Reader::module_double)
                    .filter(|epsilon| *epsilon != 0.0)
                    .unwrap_or(HnswOptions::default().epsilon);
                Some(HnswOptions { m, ef_construction, ef_runtime, epsilon })
            }
            _ => return Err(CodecError::Damaged("unknown options of HNSW").into()),
        };
        let options = VectorOptions { element, dim, metric, hnsw, vamana: None };
        options.check()?;
        Ok(options)
    }

    /// Grows with the items that are there, not with their claimed count.
    fn list<T>(&mut self, mut read: impl FnMut(&mut Self) -> Result<T, LoadError>) -> Result<Vec<T>, LoadError> {
        let mut items = Vec::new();
        for _ in 0..self.number()? {
            items.push(read(self)?);
        }
        Ok(items)
    }

    fn one_of<T: Copy>(&mut self, what: &str, all: &[T]) -> Result<T, LoadError> {
        let number = self.number()?;
        all.get(number as usize).copied().ok_or_else(|| unsupported(what, number))
    }

    /// Reads a value if one of its type is next.
    fn if_next<T>(&mut self, read: fn(&mut Reader<'a>) -> Result<T, CodecError>) -> Option<T> {
        let mut reader = self.reader.clone();
        let value = read(&mut reader).ok()?;
        self.reader = reader;
        Some(value)
    }

    fn number(&mut self) -> Result<u64, LoadError> {
        Ok(self.reader.module_signed()? as u64)
    }

    fn optional_text(&mut self) -> Result<Option<Box<[u8]>>, LoadError> {
        (self.number()? != 0).then(|| self.text()).transpose()
    }

    fn text(&mut self) -> Result<Box<[u8]>, LoadError> {
        Ok(self.bytes()?.strip_suffix(b"\0").ok_or(CodecError::Damaged("a text without its end"))?.into())
    }

    fn bytes(&mut self) -> Result<Box<[u8]>, LoadError> {
        Ok(self.reader.module_string()?.into_bytes().into())
    }
}

fn unsupported(what: &str, number: u64) -> LoadError {
    LoadError(format!("the {what} with the number {number} is not supported"))
}
