//! The numbers that stand for types, options and languages in a file.

use crate::schema::{CoordinateSystem, Language};

pub(crate) const INDEXES_TYPE: &[u8; 9] = b"ft_index0";
/// That of Redis Stack 7.4, which all later releases read.
pub(super) const INDEXES_VERSION: u16 = 23;
/// That of Redis 8.0. It is written only for INDEXALL.
pub(super) const INDEX_ALL_VERSION: u16 = 24;
pub(crate) const DICTIONARIES_TYPE: &[u8; 9] = b"scdtype00";
pub(crate) const DICTIONARIES_VERSION: u16 = 1;

pub(crate) const COORDINATE_SYSTEMS: [CoordinateSystem; 2] = [CoordinateSystem::Flat, CoordinateSystem::Spherical];

#[rustfmt::skip]
pub(crate) const LANGUAGES: [&str; 29] = [
    "english", "arabic", "basque", "catalan", "chinese", "danish", "dutch", "finnish", "french", "german", "greek", "hindi",
    "hungarian", "italian", "indonesian", "irish", "lithuanian", "nepali", "norwegian", "portuguese", "romanian", "russian",
    "spanish", "swedish", "tamil", "turkish", "armenian", "serbian", "yiddish",
];

/// The language that a record names. The numbers of Redis 8.10's two new ones are not known, so the extras have those.
pub(super) fn recorded_language(language: Language) -> Language {
    match language {
        Language::Malay => Language::Indonesian,
        Language::Tagalog => Language::English,
        other => other,
    }
}

/// The flags of an index. Those from `PHONETIC` on say that some field has the property.
pub(crate) mod flag {
    pub(crate) const OFFSETS: u64 = 0x1;
    pub(crate) const FIELDS: u64 = 0x2;
    pub(crate) const STOP_WORDS: u64 = 0x8;
    pub(crate) const FREQUENCIES: u64 = 0x10;
    pub(crate) const HIGHLIGHTS: u64 = 0x40;
    pub(crate) const MAX_TEXT_FIELDS: u64 = 0x80;
    pub(crate) const SYNONYMS: u64 = 0x100;
    pub(crate) const TEMPORARY: u64 = 0x200;
    pub(crate) const PHONETIC: u64 = 0x400;
    pub(crate) const RENAMED: u64 = 0x4000;
    pub(crate) const VECTOR: u64 = 0x8000;
    pub(crate) const TEXT_SUFFIX_TRIE: u64 = 0x1_0000;
    pub(crate) const UNORDERED: u64 = 0x2_0000;
    pub(crate) const GEOSHAPE: u64 = 0x4_0000;
    /// TEXT or TAG without INDEXEMPTY.
    pub(crate) const SKIPS_EMPTY: u64 = 0x8_0000;
}

pub(crate) mod kind {
    pub(crate) const TEXT: u64 = 1;
    pub(crate) const NUMERIC: u64 = 2;
    pub(crate) const GEO: u64 = 4;
    pub(crate) const TAG: u64 = 8;
    pub(crate) const VECTOR: u64 = 16;
    pub(crate) const GEOSHAPE: u64 = 32;
}

/// The options of a field.
pub(crate) mod option {
    pub(crate) const SORTABLE: u64 = 0x1;
    pub(crate) const NO_STEM: u64 = 0x2;
    pub(crate) const NO_INDEX: u64 = 0x4;
    pub(crate) const PHONETIC: u64 = 0x8;
    pub(crate) const UNNORMALIZED: u64 = 0x20;
    pub(crate) const SUFFIX_TRIE: u64 = 0x40;
    /// TEXT with a JSON path whose matches have no defined order.
    pub(crate) const UNORDERED: u64 = 0x80;
    pub(crate) const INDEX_EMPTY: u64 = 0x100;
    pub(crate) const INDEX_MISSING: u64 = 0x200;
    pub(crate) const KNOWN: u64 = 0x3EF;
}

pub(crate) mod tag {
    pub(crate) const CASE_SENSITIVE: u64 = 1;
    pub(crate) const ALWAYS_SET: u64 = 6;
}

pub(crate) mod algorithm {
    pub(crate) const FLAT: u64 = 0;
    pub(crate) const HNSW: u64 = 1;
    /// Another algorithm behind a buffer for new vectors.
    pub(crate) const TIERED: u64 = 2;
}
