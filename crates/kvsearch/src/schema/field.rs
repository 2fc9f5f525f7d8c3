//! A field of a schema, with its options.

use crate::vector::VectorOptions;
use kvjson::Path;

/// The most fields of an index, as in Redis.
pub const FIELDS_MAX: usize = 1024;

#[derive(Clone, Debug)]
pub struct Field {
    pub identifier: Identifier,
    /// What queries call the field: the name after AS, or else the identifier.
    pub name: Box<[u8]>,
    pub kind: FieldKind,
    pub sortable: bool,
    /// UNF: the sortable value is not put into lower case.
    pub unnormalized: bool,
    pub no_index: bool,
    /// The empty string is a value that queries can find.
    pub index_empty: bool,
    /// `ismissing` works on this field.
    pub index_missing: bool,
    pub with_suffix_trie: bool,
}

/// Where a value is in a document.
#[derive(Clone, Debug)]
pub struct Identifier {
    /// The field of a hash, or the text of a JSON path.
    pub text: Box<[u8]>,
    /// `None` in an index of hashes, and for an invalid path.
    pub path: Option<Path>,
}

#[derive(Clone, PartialEq, Debug)]
pub enum FieldKind {
    Text(TextOptions),
    Tag(TagOptions),
    Numeric,
    Geo,
    GeoShape(CoordinateSystem),
    Vector(VectorOptions),
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub struct TextOptions {
    pub weight: f64,
    pub no_stem: bool,
    /// Terms also match by Double Metaphone.
    pub phonetic: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TagOptions {
    /// `None`: a value is one tag, which is the default for JSON.
    pub separator: Option<u8>,
    pub case_sensitive: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CoordinateSystem {
    Flat,
    Spherical,
}

impl Field {
    /// A field without options.
    pub fn new(identifier: Identifier, name: &[u8], kind: FieldKind) -> Field {
        Field {
            identifier,
            name: name.into(),
            kind,
            sortable: false,
            unnormalized: false,
            no_index: false,
            index_empty: false,
            index_missing: false,
            with_suffix_trie: false,
        }
    }

    pub fn is_indexed_text(&self) -> bool {
        matches!(self.kind, FieldKind::Text(_)) && !self.no_index
    }

    /// The options without an argument, in the order of FT.INFO.
    pub fn keywords(&self) -> impl Iterator<Item = &'static str> + Clone {
        let all = [
            (matches!(self.kind, FieldKind::Tag(tag) if tag.case_sensitive), "CASESENSITIVE"),
            (self.sortable, "SORTABLE"),
            (self.unnormalized, "UNF"),
            (matches!(self.kind, FieldKind::Text(text) if text.no_stem), "NOSTEM"),
            (self.no_index, "NOINDEX"),
            (self.with_suffix_trie, "WITHSUFFIXTRIE"),
            (self.index_empty, "INDEXEMPTY"),
            (self.index_missing, "INDEXMISSING"),
        ];
        all.into_iter().filter_map(|(is_set, keyword)| is_set.then_some(keyword))
    }
}

impl FieldKind {
    /// The keyword in FT.CREATE and FT.INFO.
    pub fn name(&self) -> &'static str {
        match self {
            FieldKind::Text(_) => "TEXT",
            FieldKind::Tag(_) => "TAG",
            FieldKind::Numeric => "NUMERIC",
            FieldKind::Geo => "GEO",
            FieldKind::GeoShape(_) => "GEOSHAPE",
            FieldKind::Vector(_) => "VECTOR",
        }
    }
}

impl CoordinateSystem {
    pub fn name(self) -> &'static str {
        match self {
            CoordinateSystem::Flat => "FLAT",
            CoordinateSystem::Spherical => "SPHERICAL",
        }
    }
}
