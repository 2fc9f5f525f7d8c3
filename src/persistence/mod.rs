//! On-disk formats: append-only files, their manifest, and the tools that check these files and snapshots.
//!
//! Knows formats and rules, but not io_uring, clients and running shards: bytes come in and go out as slices, and files are
//! touched only by the checking tools and through a small file layer.

pub mod aof_reader;
pub mod check_aof;
pub mod check_rdb;
pub mod checkpoint;
pub mod cut;
pub mod disk;
pub mod manifest;
pub mod recovery;
pub mod segment;
pub mod spanning;
pub mod staged;

#[cfg(test)]
mod loading_tests;
#[cfg(test)]
pub mod testing;
