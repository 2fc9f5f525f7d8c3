//! The expressions of APPLY and FILTER, and the values that they work on.

mod functions;
mod parse;
mod time;
mod tree;
mod value;

pub use parse::{MATCHED_TERMS, parse};
pub use tree::{Expression, Work};
pub use value::{Text, Value};
