//! The query language (`docs/queries.md`). A query is parsed once on the client's core, and all shards share the result.

mod builder;
mod clauses;
mod explain;
mod hybrid;
mod lexer;
mod options;
mod parser;
mod tree;

pub use options::{Options, Scorer};
pub use tree::{Circle, Kind, Lookup, NodeId, Proximity, Query, Source, TagList, Target, VectorClause};
