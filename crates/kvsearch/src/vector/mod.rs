//! VECTOR fields: their options and their queries, as the FT.* commands spell them. The index itself is the crate `kvvector`.

mod options;
mod query;
mod vamana;

pub use kvvector::{Element, Goal, Hit, Index as VectorIndex, Linking, Metric, Scope};
pub use options::{HnswOptions, VectorOptions};
pub use query::{VectorQuery, VectorSearch};
pub use vamana::Vamana;
