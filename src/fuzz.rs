//! The reader of append-only files, for its target in `fuzz/`.

pub use crate::persistence::aof_reader::{AofItem, AofReader, Corrupt, End};
