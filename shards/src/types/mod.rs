//! The types of values beyond the six classic ones. Each is one folder here and one line in [`TYPES`].
//!
//! | a type supplies | which says |
//! |---|---|
//! | an [`Identity`] | its names, and how RDB files number it |
//! | a value that implements [`DataType`] | how to weigh, copy, free, encode, rewrite and digest it |
//! | a [`Description`] | its decoder, its commands, and examples for the shared tests and the simulated node |
//!
//! The keyspace holds such a value as `Box<dyn DataType>`, and knows nothing else about it. Handlers get their own type back from
//! [`Exec::extension`](crate::Exec::extension) and its siblings. That costs a pointer and one indirect call for each key; strings,
//! lists, hashes, sets, sorted sets and streams keep their static dispatch.
//!
//! Identity and description are two items because the keyspace needs the first, and the commands in the second need the keyspace.

mod access;
mod array;
pub(crate) mod bitmap;
mod bloom;
mod count_min;
mod cuckoo;
mod data_type;
mod description;
mod filter;
mod identity;
pub mod json;
mod lookup;
pub mod paged;
mod path_hash;
mod sketch;
mod suggestions;
mod t_digest;
pub mod time_series;
mod top_k;
mod vector_set;

pub use access::Allowance;
pub use data_type::{DataType, Digest, Position, RESERVED_BYTES_MAX};
pub use description::{Decode, Decoding, Description, Examples};
pub use identity::{Identity, RdbId};
pub use lookup::{acl_categories, is_extension, names};
pub(crate) use lookup::{of_module_id, of_value_type};
pub(crate) use time_series::{RESTORES_LINKS, rename_linked};

/// All extension types.
pub static TYPES: &[&Description] = &[
    &array::ARRAY,
    &bloom::BLOOM,
    &cuckoo::CUCKOO,
    &json::JSON,
    &path_hash::PATH_HASH,
    &suggestions::SUGGESTIONS,
    &vector_set::VECTOR_SET,
    &count_min::COUNT_MIN,
    &top_k::TOP_K,
    &t_digest::T_DIGEST,
    &time_series::TIME_SERIES,
    &bitmap::BITMAP,
    #[cfg(test)]
    &tests::pile::PILE,
];

#[cfg(test)]
pub(crate) mod tests;
