//! The messages and shared values that the cores, the coordinator and the peers executor exchange.
//!
//! | file | messages | shared values |
//! |---|---|---|
//! | `coordinator` | `Order` to the coordinator, `ToCore` to a core | |
//! | `peers` | `ToPeers` to the executor for other nodes | |
//! | `worker` | jobs for the worker | |
//! | `persistence` | | saves, loading, the append-only file |
//! | `backup` | `BackupOrder` to the coordinator | the state of the backup |
//! | `pieces` | a snapshot's bytes, to the coordinator | their flow control |
//! | `phase` | | whether the data set is served, loaded, or saved for the last time |
//! | `replication` | | role, stream, links to other nodes |
//! | `lost_replicas` | | the replicas that a primary misses |
//! | `functions` | | the libraries of functions |
//! | `newest` | | the cell for those, and for the catalog of indexes |
//! | `search` | requests to other nodes | the gate at which MIGRATE waits for them |
//! | `slots` | | which node of the cluster has which slot |
//! | `order` | | the one order of all changes, and how far it is committed |
//! | `durability` | | logs of the cores, and what waits for them |
//!
//! Nothing here knows how a core, the coordinator or the executor works; all three import from here.

pub(crate) mod backup;
pub(crate) mod coordinator;
pub(crate) mod durability;
pub(crate) mod functions;
pub(crate) mod lost_replicas;
pub(crate) mod newest;
pub(crate) mod order;
pub(crate) mod peers;
pub(crate) mod persistence;
pub(crate) mod phase;
pub(crate) mod pieces;
pub(crate) mod replication;
pub(crate) mod search;
pub(crate) mod slots;
mod traffic;
pub(crate) mod uncommitted;
pub(crate) mod worker;

use kvshard::ShardId;
/// Identifies a client connection from outside its core.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Asker {
    pub core: ShardId,
    pub index: ConnectionId,
    pub generation: u32,
}

/// A connection among those of its core. The id is reused once the connection has closed or moved.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct ConnectionId(pub u32);
