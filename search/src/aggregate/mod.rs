//! Aggregation.

pub mod table;
