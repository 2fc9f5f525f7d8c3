//! Replication as pure state machines: what a primary and a replica say and do, without sockets, clocks, threads or randomness.
//!
//! ```text
//! shards' effects ─▶ encoded ─▶ one stream ─▶ backlog ─▶ primary ─▶ replicas' connections
//!                                              ▲
//!                       primary's connection ─▶ link ─▶ commands to be applied
//! ```
//!
//! - [`replicator`]: the machine of a whole node. `peers/` drives it; it contains the others.
//! - [`endpoint`]: both sides towards other nodes, [`link`] (to the node's primary) and [`primary`] (to its replicas), and [`failover`].
//! - [`applying`]: the primary's stream on its way to the shards.
//! - [`majority`]: the agreement of a group on one stream.
//!
//! The caller hands in events with the time, and carries out the outputs. So whole networks of nodes with failures can be simulated, and replayed
//! from one seed. Log lines and bytes on the wire are those of redis-server 7.0.15.

pub mod applying;
pub mod backlog;
pub mod encoded;
pub mod endpoint;
pub mod failover;
pub mod history;
pub mod link;
pub mod majority;
pub mod merge;
pub mod primary;
pub mod replicator;
#[cfg(test)]
mod simulation;
#[cfg(all(feature = "fuzz", not(test)))]
#[path = "simulation/talk.rs"]
pub mod talk;
