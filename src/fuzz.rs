//! What the targets in `fuzz/` drive: the reader of append-only files, and the checks that they share with the unit tests.

#[path = "replication/simulation/talk.rs"]
pub mod talk;
#[path = "protocol/tests/verdict.rs"]
pub mod verdict;

pub use crate::persistence::aof_reader::{AofReader, Corrupt, End, Step};
