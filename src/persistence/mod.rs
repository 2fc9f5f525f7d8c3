//! On-disk formats: append-only files, their manifest, and the tools that check these files and snapshots.
//!
//! Knows formats and rules, but not io_uring, clients and running shards: bytes come in and go out as slices, and files are
//! touched only by the checking tools and through a small file layer.

pub(crate) mod aof_reader;
pub(crate) mod check_aof;
pub(crate) mod check_rdb;
pub(crate) mod checkpoint;
pub(crate) mod cut;
pub(crate) mod digests;
pub(crate) mod disk;
pub(crate) mod guard;
pub(crate) mod interleave;
pub(crate) mod legacy;
pub(crate) mod manifest;
pub(crate) mod membership;
pub(crate) mod merge_aof;
pub(crate) mod position;
pub(crate) mod rdb_input;
pub(crate) mod recovery;
pub(crate) mod segment;
pub(crate) mod windows;

#[cfg(test)]
mod loading_tests;
#[cfg(test)]
pub(crate) mod testing;
