//! Which nodes belong to the cluster, and which of them have failed. The state is in the topology.

pub(crate) mod failure;
pub(crate) mod gossip;
