//! Commands of the node itself: connections, configuration, transactions, pub/sub, introspection.
//!
//! What a handler gets and gives back is described in [`core::command`](crate::core::command).

use crate::core::command::NodeCommand;
use crate::core::registry::Registry;
use kvconfig::Mode;
use kvshard::Version;

/// All commands of a process of this mode, the shards' and the node's, under their own names.
pub(crate) fn registry_in(mode: Mode, version: Version) -> Registry {
    Registry::new(mode, version, commands(), script::SCRIPT_COMMANDS)
}

/// As [`registry_in`], in the default version.
#[cfg(test)]
pub(crate) fn registry(mode: Mode) -> Registry {
    registry_in(mode, Version::DEFAULT)
}

/// All node commands.
fn commands() -> impl Iterator<Item = &'static NodeCommand> {
    [
        acl::COMMANDS,
        acl_roles::COMMANDS,
        backup::COMMANDS,
        client::COMMANDS,
        cluster::COMMANDS,
        command_log::COMMANDS,
        config::COMMANDS,
        connection::COMMANDS,
        debug::COMMANDS,
        function::COMMANDS,
        hash_import::COMMANDS,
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

pub(crate) mod acl;
mod acl_roles;
pub(crate) mod backup;
pub(crate) mod client;
pub(crate) mod cluster;
pub(crate) mod cluster_scan;
pub(crate) mod command_log;
pub(crate) mod config;
pub(crate) mod connection;
pub(crate) mod debug;
mod diagnosis;
pub(crate) mod function;
pub(crate) mod hash_import;
pub(crate) mod help;
pub(crate) mod hot_keys;
pub(crate) mod info;
pub(crate) mod introspect;
pub(crate) mod latency;
pub(crate) mod memory;
pub(crate) mod migrate;
pub(crate) mod module;
pub(crate) mod monitor;
pub(crate) mod persistence;
pub(crate) mod pubsub;
pub(crate) mod replication;
pub(crate) mod script;
pub(crate) mod search;
pub(crate) mod sentinel;
pub(crate) mod server;
mod slot_migrations;
mod slot_moves;
pub(crate) mod slot_stats;
pub(crate) mod slowlog;
pub(crate) mod transaction;
