//! The subcommands of CLUSTER. Each is a [`ClusterHandler`](crate::requests::ClusterHandler).

mod change;
mod migration;
mod show;
mod upstream;
