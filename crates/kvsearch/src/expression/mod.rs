//! The expressions of APPLY and FILTER, and the values that they work on.

mod functions;
mod parse;
mod time;
mod tree;
mod value;

pub(crate) use parse::{MATCHED_TERMS, parse};
pub(crate) use tree::{Expression, Work};
pub(crate) use value::{Text, Value};
