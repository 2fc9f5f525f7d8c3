//! An index.

mod figures;

pub use figures::{Failures, Figures};
