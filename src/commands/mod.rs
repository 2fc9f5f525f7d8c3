//! Commands of the node itself: connections, configuration, transactions, pub/sub, introspection.
//!
//! What a handler gets and gives back is described in [`core::command`](crate::core::command).

use crate::core::command::NodeCommand;
use crate::core::registry::Registry;
use kvconfig::Mode;
use kvshard::Version;

/// All commands of a process of this mode, the shards' and the node's, under their own names.
pub fn registry_in(mode: Mode, version: Version) -> Registry {
    Registry::new(mode, version, commands(), script::SCRIPT_COMMANDS)
}

/// As [`registry_in`], in the default version.
#[cfg(any(test, feature = "predict"))]
pub fn registry(mode: Mode) -> Registry {
    registry_in(mode, Version::DEFAULT)
}

/// All node commands.
fn commands() -> impl Iterator<Item = &'static NodeCommand> {
    [
        acl::COMMANDS,
        client::COMMANDS,
        cluster::COMMANDS,
        command_log::COMMANDS,
        config::COMMANDS,
        connection::COMMANDS,
        debug::COMMANDS,
        function::COMMANDS,
        hot_keys::COMMANDS,
        info::COMMANDS,
        introspect::COMMANDS,
        latency::COMMANDS,
        memory::COMMANDS,
        migrate::COMMANDS,
        module::COMMANDS,
        monitor::COMMANDS,
        persistence::COMMANDS,
        pubsub::COMMANDS,
        replication::COMMANDS,
        script::COMMANDS,
        sentinel::COMMANDS,
        server::COMMANDS,
        slowlog::COMMANDS,
        transaction::COMMANDS,
    ]
    .into_iter()
    .flatten()
    .copied()
    .chain(search::commands())
}

pub mod acl;
pub mod client;
pub mod cluster;
pub mod cluster_scan;
pub mod command_log;
pub mod config;
pub mod connection;
pub mod debug;
pub mod function;
pub mod help;
pub mod hot_keys;
pub mod info;
pub mod introspect;
pub mod latency;
pub mod memory;
pub mod migrate;
pub mod module;
pub mod monitor;
pub mod persistence;
pub mod pubsub;
pub mod replication;
pub mod script;
pub mod search;
pub mod sentinel;
pub mod server;
pub mod slot_stats;
pub mod slowlog;
pub mod transaction;
