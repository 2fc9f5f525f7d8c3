//! What FT.CREATE defines: which keys an index covers, and its fields.

mod definition;
mod field;
mod filter;
mod language;
mod parse;
mod synonyms;

pub use definition::{DEFAULT_STOP_WORDS, Definition, IndexId, IndexOptions, Source, TEXT_FIELDS_MAX};
pub use field::{CoordinateSystem, FIELDS_MAX, Field, FieldKind, Identifier, TagOptions, TextOptions};
pub use filter::Filter;
pub use language::Language;
pub(crate) use parse::{TEMPORARY_UNSUPPORTED, parse_separator};
pub use synonyms::{GROUP_BYTES_MAX, GROUPS_OF_TERM_MAX, Synonyms};
