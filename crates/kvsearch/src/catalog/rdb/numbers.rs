//! The numbers that stand for types, options and languages in a file.

use crate::schema::CoordinateSystem;

pub const INDEXES_TYPE: &[u8; 9] = b"ft_index0";
/// That of Redis 8.0, which all later releases read.
pub const INDEXES_VERSION: u16 = 24;
/// That of Redis 8.8. It is written only if a field has an EPSILON of its own, which the older version cannot hold.
pub const EPSILON_VERSION: u16 = 26;
pub const DICTIONARIES_TYPE: &[u8; 9] = b"scdtype00";
pub const DICTIONARIES_VERSION: u16 = 1;

pub const COORDINATE_SYSTEMS: [CoordinateSystem; 2] = [CoordinateSystem::Flat, CoordinateSystem::Spherical];

#[rustfmt::skip]
pub const LANGUAGES: [&str; 29] = [
    "english", "arabic", "basque", "catalan", "chinese", "danish", "dutch", "finnish", "french", "german", "greek", "hindi",
    "hungarian", "italian", "indonesian", "irish", "lithuanian", "nepali", "norwegian", "portuguese", "romanian", "russian",
    "spanish", "swedish", "tamil", "turkish", "armenian", "serbian", "yiddish",
];

/// The flags of an index. Those from `PHONETIC` on say that some field has the property.
pub mod flag {
    pub const OFFSETS: u64 = 0x1;
    pub const FIELDS: u64 = 0x2;
    pub const STOP_WORDS: u64 = 0x8;
    pub const FREQUENCIES: u64 = 0x10;
    pub const HIGHLIGHTS: u64 = 0x40;
    pub const MAX_TEXT_FIELDS: u64 = 0x80;
    pub const SYNONYMS: u64 = 0x100;
    pub const TEMPORARY: u64 = 0x200;
    pub const PHONETIC: u64 = 0x400;
    pub const RENAMED: u64 = 0x4000;
    pub const VECTOR: u64 = 0x8000;
    pub const TEXT_SUFFIX_TRIE: u64 = 0x1_0000;
    pub const UNORDERED: u64 = 0x2_0000;
    pub const GEOSHAPE: u64 = 0x4_0000;
    /// TEXT or TAG without INDEXEMPTY.
    pub const SKIPS_EMPTY: u64 = 0x8_0000;
}

pub mod kind {
    pub const TEXT: u64 = 1;
    pub const NUMERIC: u64 = 2;
    pub const GEO: u64 = 4;
    pub const TAG: u64 = 8;
    pub const VECTOR: u64 = 16;
    pub const GEOSHAPE: u64 = 32;
}

/// The options of a field.
pub mod option {
    pub const SORTABLE: u64 = 0x1;
    pub const NO_STEM: u64 = 0x2;
    pub const NO_INDEX: u64 = 0x4;
    pub const PHONETIC: u64 = 0x8;
    pub const UNNORMALIZED: u64 = 0x20;
    pub const SUFFIX_TRIE: u64 = 0x40;
    /// TEXT with a JSON path whose matches have no defined order.
    pub const UNORDERED: u64 = 0x80;
    pub const INDEX_EMPTY: u64 = 0x100;
    pub const INDEX_MISSING: u64 = 0x200;
    pub const KNOWN: u64 = 0x3EF;
}

pub mod tag {
    pub const CASE_SENSITIVE: u64 = 1;
    pub const ALWAYS_SET: u64 = 6;
}

pub mod algorithm {
    pub const FLAT: u64 = 0;
    pub const HNSW: u64 = 1;
    /// Another algorithm behind a buffer for new vectors.
    pub const TIERED: u64 = 2;
}
