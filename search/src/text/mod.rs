//! Text analysis.

mod words;

pub use words::fold;
