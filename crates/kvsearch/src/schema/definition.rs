//! The definition of an index. It is immutable: a change makes a new one with the same id.

use super::field::{FIELDS_MAX, Field, Identifier};
use super::filter::Filter;
use super::language::Language;
use super::synonyms::Synonyms;
use kvjson::Path;
use kvshard::Error;
use kvshard::keyspace::slot::SlotId;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The most indexed TEXT fields, as in Redis.
pub const TEXT_FIELDS_MAX: usize = 128;

/// The stop words of an index without STOPWORDS, in order.
pub const DEFAULT_STOP_WORDS: [&str; 33] = [
    "a", "an", "and", "are", "as", "at", "be", "but", "by", "for", "if", "in", "into", "is", "it", "no", "not", "of", "on", "or",
    "such", "that", "the", "their", "then", "there", "these", "they", "this", "to", "was", "will", "with",
];

/// Tells an index from an earlier one of the same name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct IndexId(pub u64);

/// The type of the indexed keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Source {
    Hash,
    Json,
}

#[derive(Clone, Debug)]
pub struct Definition {
    pub id: IndexId,
    /// Grows with each change of the fields or the synonyms.
    pub revision: u64,
    pub name: Box<[u8]>,
    pub source: Source,
    /// At least one. The empty prefix covers all keys.
    pub prefixes: Vec<Box<[u8]>>,
    pub filter: Option<Filter>,
    pub language: Language,
    /// Where a document has a language of its own.
    pub language_field: Option<Identifier>,
    /// The score of a document, from 0 to 1.
    pub score: f64,
    /// Where a document has a score of its own.
    pub score_field: Option<Identifier>,
    pub payload_field: Option<Identifier>,
    pub options: IndexOptions,
    /// In lower case. `None`: [`DEFAULT_STOP_WORDS`].
    pub stop_words: Option<Arc<BTreeSet<Box<[u8]>>>>,
    pub synonyms: Synonyms,
    /// FT.ALTER only appends, so a field keeps its position.
    pub fields: Vec<Field>,
}

/// The options of FT.CREATE that are on or off.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct IndexOptions {
    pub max_text_fields: bool,
    /// No positions of terms, and so no phrases.
    pub no_offsets: bool,
    /// Also set by NOOFFSETS.
    pub no_highlights: bool,
    /// A query cannot name a TEXT field.
    pub no_fields: bool,
    pub no_frequencies: bool,
    /// INDEXALL asks for a list of all documents, which every index has here. Kept for FT.INFO and for Redis.
    pub index_all: bool,
    /// The keys that exist when this revision is made are not scanned. Never set in a definition from a file.
    pub skip_initial_scan: bool,
}

impl Source {
    pub fn parse(name: &[u8]) -> Result<Source, Error> {
        let source = [Source::Hash, Source::Json].into_iter().find(|source| name.eq_ignore_ascii_case(source.name().as_bytes()));
        source.ok_or_else(|| Error::repeating("Invalid rule type: ", name, ""))
    }

    pub fn name(self) -> &'static str {
        match self {
            Source::Hash => "HASH",
            Source::Json => "JSON",
        }
    }
}

impl IndexOptions {
    /// The options that FT.INFO lists, in its order.
    pub fn keywords(self) -> impl Iterator<Item = &'static str> + Clone {
        let all = [
            (self.no_frequencies, "NOFREQS"),
            (self.no_fields, "NOFIELDS"),
            (self.no_offsets, "NOOFFSETS"),
            (self.no_highlights, "NOHL"),
            (self.max_text_fields, "MAXTEXTFIELDS"),
        ];
        all.into_iter().filter_map(|(is_set, keyword)| is_set.then_some(keyword))
    }
}

impl Definition {
    /// An index of all hashes, without fields. The catalog gives it its id.
    pub fn new(name: &[u8]) -> Definition {
        Definition {
            id: IndexId::default(),
            revision: 0,
            name: name.into(),
            source: Source::Hash,
            prefixes: vec![Box::default()],
            filter: None,
            language: Language::English,
            language_field: None,
            score: 1.0,
            score_field: None,
            payload_field: None,
            options: IndexOptions::default(),
            stop_words: None,
            synonyms: Synonyms::default(),
            fields: Vec::new(),
        }
    }

    /// The field that queries call `name`, with its position.
    pub fn field(&self, name: &[u8]) -> Option<(usize, &Field)> {
        self.fields.iter().enumerate().find(|(_, field)| *field.name == *name)
    }

    /// The slot of all its keys, if each prefix has the same hash tag.
    pub(crate) fn slot(&self) -> Option<SlotId> {
        let slots = self.prefixes.iter().map(|prefix| SlotId::of_prefix(prefix));
        slots.reduce(|first, next| first.filter(|_| first == next)).flatten()
    }

    /// Whether `key` has one of the prefixes.
    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| prefix.is_empty() || key.starts_with(prefix))
    }

    /// `word` is in lower case.
    pub fn is_stop_word(&self, word: &[u8]) -> bool {
        match &self.stop_words {
            Some(words) => words.contains(word),
            None => word.len() <= 5 && DEFAULT_STOP_WORDS.binary_search_by(|known| known.as_bytes().cmp(word)).is_ok(),
        }
    }

    /// The arguments of FILTER, LANGUAGE_FIELD, SCORE_FIELD and PAYLOAD_FIELD.
    pub fn rule_texts(&self) -> [Option<&[u8]>; 4] {
        let fields = [&self.language_field, &self.score_field, &self.payload_field];
        let [language, score, payload] = fields.map(|field| field.as_ref().map(|field| &*field.text));
        [self.filter.as_ref().map(|filter| &*filter.text), language, score, payload]
    }

    /// Reads `text` as a field of a hash or as a JSON path. As in Redis, an invalid path is accepted and matches nothing.
    pub fn identifier(&self, text: &[u8]) -> Identifier {
        let path = str::from_utf8(text).ok().filter(|_| self.source == Source::Json);
        Identifier { text: text.into(), path: path.and_then(|path| Path::parse(path).ok()) }
    }

    pub(crate) fn set_prefixes(&mut self, prefixes: Vec<Box<[u8]>>) {
        self.prefixes = if prefixes.is_empty() { vec![Box::default()] } else { prefixes };
    }

    pub(crate) fn set_score(&mut self, score: f64) -> Result<(), Error> {
        self.score = Some(score).filter(|score| (0.0..=1.0).contains(score)).ok_or(Error::Text("Invalid score"))?;
        Ok(())
    }

    pub(crate) fn add_field(&mut self, field: Field) -> Result<(), Error> {
        if self.field(&field.name).is_some() {
            return Err(Error::repeating("Duplicate field in schema - ", &field.name, ""));
        }
        if field.no_index && field.index_missing {
            return Err(Error::repeating(
                "'Field cannot be defined with both `NOINDEX` and `INDEXMISSING` `",
                &field.name,
                "` '",
            ));
        }
        if self.fields.len() == FIELDS_MAX {
            return Err(Error::Owned(format!("Schema is limited to {FIELDS_MAX} fields")));
        }
        if field.is_indexed_text() && self.text_fields() == TEXT_FIELDS_MAX {
            return Err(Error::Owned(format!("Schema is limited to {TEXT_FIELDS_MAX} TEXT fields")));
        }
        self.fields.push(field);
        Ok(())
    }

    pub(super) fn text_fields(&self) -> usize {
        self.fields.iter().filter(|field| field.is_indexed_text()).count()
    }
}
