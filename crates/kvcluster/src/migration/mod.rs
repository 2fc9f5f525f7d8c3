//! Atomic slot migration: the source's side, and the target's.

pub(crate) mod export;
pub(crate) mod import;
pub(crate) mod job;
