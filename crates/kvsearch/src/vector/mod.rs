//! VECTOR fields: their options and their queries, as the FT.* commands spell them. The index itself is the crate `kvvector`.

mod options;
mod query;

pub use kvvector::{Element, Goal, Hit, Index as VectorIndex, Metric, Scope};
pub use options::{HnswOptions, VectorOptions};
pub use query::{VectorQuery, VectorSearch};
