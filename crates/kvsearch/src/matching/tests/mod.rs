//! Tests of indexing and queries, through the commands.

mod brute_force;
mod costs;
mod limits;
pub(crate) mod model;
mod recorded;
mod turnover;
mod upkeep;
