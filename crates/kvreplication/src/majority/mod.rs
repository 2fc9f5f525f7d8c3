//! `replication-commit majority`: the members of a group agree on one stream, by the view change of Viewstamped Replication.
//! docs/design/majority.md maps the published rules to these files.
//!
//! - [`member`]: the rules on which safety depends. They know no time, and a model checker explores them.
//! - [`group`]: when to campaign, whom to follow and whom to seat. A mistake there costs availability, not data.
//! - [`barriers`]: the replies that wait for a majority.
//! - [`roster`], [`saved`], [`wire`], [`channels`]: who votes, what survives a restart, and how members tell each other.

pub mod barriers;
pub mod channels;
pub mod group;
pub mod member;
#[cfg(test)]
mod model;
pub mod roster;
pub mod saved;
pub mod wire;
