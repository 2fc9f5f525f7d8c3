//! The catalog in RDB files: the auxiliary data of two module types, as RediSearch has them.
//!
//! The layout was taken from files that RediSearch has written. A list is a count and its items, and an optional text is a list of at
//! most one. A text ends in NUL, except for stop words and separators. `(n)`: since that version.
//!
//! ```text
//! ft_index0   list of: name, flags, list of fields, rule, [list of stop words], [list of: term, list of groups],
//!                      lifetime, list of aliases
//! field       name, optional identifier (18), type, options, number among the sortable fields or -1, and by type:
//!   TEXT      number among the indexed TEXT fields, weight
//!   TAG       flags, separator
//!   GEOSHAPE  coordinate system (23)
//!   VECTOR    bytes of a vector, [2 before HNSW], algorithm, [0 behind that HNSW], type, dimension, metric,
//!             has several values (21), capacity, then block size, or M, EF_CONSTRUCTION, EF_RUNTIME;
//!             version 26 has neither capacity nor block size, and EPSILON at the end
//! rule        HASH or JSON, list of prefixes, optional filter, language field, score field and payload field,
//!             score, language, INDEXALL (24)
//! scdtype00   list of: name, list of: word, 1.0
//! ```

mod decode;
mod encode;
mod extras;
mod numbers;

pub use decode::LoadError;
