//! Tests of indexing and queries, through the commands.

mod brute_force;
mod limits;
mod model;
mod recorded;
mod upkeep;
