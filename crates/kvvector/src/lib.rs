//! Distances and nearest-neighbour indexes.
//!
//! An [`Index`] maps document ids to vectors, and a [`Search`] finds the nearest in slices. The [`graph`] knows only distances, and
//! works with any store of vectors. Work is counted in estimated nanoseconds: nothing reads a clock or draws random numbers.
//! [`set`] has the vectors and the graph of a vector set. `docs/design/vectors.md` explains the design.

mod codes;
mod distance;
mod format;
pub mod graph;
mod index;
mod multimap;
mod pages;
mod prefetch;
mod saved;
mod search;
pub mod set;
mod store;
#[cfg(test)]
mod tests;

pub use format::{DIM_MAX, Element, Format, Metric};
pub use index::{Index, Linking};
pub use pages::{Pages, ShouldMove};
pub use saved::{Dump, SavedGraph};
pub use search::{Goal, Hit, Scope, Search};
pub use store::Query;
