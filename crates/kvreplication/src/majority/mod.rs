//! `replication-commit majority`: the members of a group agree on one stream, by the view change of Viewstamped Replication.
//! docs/design/majority.md maps the published rules to these files.
//!
//! [`consensus`] is the state machine that a node drives. Safety depends on these parts, which a model checker explores together:
//!
//! - [`member`], [`roster`]: votes, commits and seats.
//! - [`storage`], [`saved`]: how much a member may acknowledge, what it must store first, and how a restart uses the stored
//!   state.
//! - [`tenure`], [`barriers`], [`lease`]: which replies may leave.
//!
//! [`progress`] finds a member whose files were all set back together.
//!
//! A mistake in the others costs availability, not data:
//!
//! - [`group`]: when to campaign, whom to follow and whom to seat.
//! - [`service`]: when clients wait or are refused.
//! - [`wire`], [`channels`]: the members' messages, and the connections that carry them.

pub mod barriers;
pub mod channels;
pub mod consensus;
pub mod group;
pub mod lease;
pub mod member;
#[cfg(test)]
mod model;
pub mod progress;
pub mod roster;
pub mod saved;
pub mod service;
pub mod storage;
pub mod tenure;
pub mod wire;
