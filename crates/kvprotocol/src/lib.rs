//! The request side of the wire protocol: bytes from a client become the arguments of a command.
//!
//! Owns RESP multibulk and inline requests, their limits and their errors. Knows nothing of sockets, clients and commands: `POST`
//! and `Host:` are commands like any other here. Replies are written elsewhere.

mod error;
mod inline;
pub mod limits;
mod parse;
mod quote;
#[cfg(all(feature = "fuzz", not(test)))]
#[path = "tests/verdict.rs"]
pub mod verdict;

pub use error::ProtocolError;
pub use limits::Limits;
pub use parse::{Args, Parsed, Parser};
pub use quote::quote;

#[cfg(test)]
mod tests;
