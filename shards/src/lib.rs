//! One keyspace shard as a plain synchronous library.
//!
//! Owns the data structures, the commands that act on keys, and their replies. Uses no sockets, threads, clocks, files or random
//! sources: `now` and seeds are arguments, so every run can be replayed.
//!
//! Where to look: a command lives in [`family`], its description's form in [`command`], what a handler may do in [`exec`],
//! the keys themselves in [`keyspace`], and what a key can hold in [`value`] and [`types`].

mod bytewise;
pub mod codec;
pub mod command;
pub mod defrag;
pub mod effects;
pub mod error;
pub mod event;
pub mod exec;
mod expansion;
pub mod family;
pub mod glob;
pub mod help;
pub mod keyspace;
#[cfg(test)]
mod miri;
pub mod murmur;
pub mod number;
mod partial_sort;
pub mod random;
mod reborrow;
pub mod reply;
pub mod request;
pub mod rope;
pub(crate) mod routed;
pub mod series_settings;
pub mod serve;
pub mod settings;
pub mod shard;
pub mod table;
pub mod tier;
pub mod types;
pub mod undo;
pub mod value;
pub mod vector;
pub mod version;
pub mod words;

pub use command::{Args, Command, Flags, Group, KeySpec, Route, Spec};
pub use effects::Effects;
pub use error::Error;
pub use exec::{Exec, Outcome};
pub use keyspace::ShardId;
pub use reply::Reply;
pub use request::Request;
pub use settings::Settings;
pub use shard::Shard;
pub use version::{Change, Version};
