//! Text analysis: words, case, stems, sounds and patterns. Documents and queries go through the same functions.
//!
//! Text is bytes. Where it is valid UTF-8, case and edit distance work on characters.

mod derived;
mod pattern;
mod words;

pub use derived::{Derived, PHONETIC_BYTES_MIN, STEMMED_BYTES_MIN, sound, stem};
pub use pattern::{Pattern, edit_distance};
pub use words::{Word, fold, is_separator, words};
