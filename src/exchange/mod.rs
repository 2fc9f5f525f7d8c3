//! The messages and shared values that the cores, the coordinator and the peers executor exchange.
//!
//! | file | messages | shared values |
//! |---|---|---|
//! | `coordinator` | `Order` to the coordinator, `ToCore` to a core | |
//! | `peers` | `ToPeers` to the executor for other nodes | |
//! | `worker` | jobs for the worker | |
//! | `persistence` | | saves, loading, the append-only file |
//! | `phase` | | whether the data set is served, loaded, or saved for the last time |
//! | `replication` | | role, stream, links to other nodes |
//! | `functions` | | the libraries of functions |
//! | `slots` | | which node of the cluster has which slot |
//! | `durability` | | logs of the cores, and what waits for them |
//!
//! Nothing here knows how a core, the coordinator or the executor works; all three import from here.

pub mod coordinator;
pub mod durability;
pub mod functions;
pub mod peers;
pub mod persistence;
pub mod phase;
pub mod replication;
pub mod slots;
pub mod worker;

/// Identifies a client connection from outside its core.
#[derive(Clone, Copy, Debug)]
pub struct Asker {
    pub core: usize,
    pub index: usize,
    pub generation: u32,
}
