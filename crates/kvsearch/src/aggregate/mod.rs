//! The pipeline of FT.AGGREGATE and FT.HYBRID.
//!
//! A pipeline is a chain of stages. A stage has steps that work on one row at a time (APPLY, FILTER), and ends in a step that needs
//! all rows (GROUPBY, or SORTBY with LIMIT). Each shard runs the first stage, and keeps only its groups or its best rows. The client's
//! core merges these and runs the other stages, in slices.
//!
//! No result depends on which shard has a key, or on the order in which a shard finds its matches: ties are broken by a row's rank,
//! sums are exact, and samples are drawn by a hash of the rank. Rows and groups are kept in B-trees, so there is no long sort or
//! rehash, and the merge reads them in order.

mod best;
mod clauses;
pub(crate) mod hybrid;
mod load;
mod merge;
mod order;
mod partial;
mod passes;
mod pipeline;
mod reducer;
mod reduction;
mod scope;
mod sum;
pub(crate) mod table;
#[cfg(test)]
mod tests;

pub(crate) use clauses::Clauses;
pub(crate) use passes::Pass;
pub(crate) use pipeline::Pipeline;
