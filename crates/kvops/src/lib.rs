//! kvops: the parts of kvcore that talk to a server as its clients do.
//!
//! They know nothing of cores and shards, so they cannot stop one, and a user's ACL holds for them as for any client.

mod access;
pub mod address;
pub mod client;
pub mod compare;
pub mod info;
pub mod monitor;
mod terminal;
pub mod traffic;

/// Why a tool cannot go on: a message for the user. What a server has said is escaped in it.
type Trouble = String;
