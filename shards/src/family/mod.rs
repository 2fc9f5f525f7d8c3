//! The commands on keys, by family: each file holds the commands' definitions, handlers and tests together.
//!
//! Adding a command: one static item in its family's file, and one line in that family's list. The commands of extension types are
//! in [`types`](crate::types).

mod bitmap;
pub mod blocking;
pub(crate) mod elements;
pub mod generic;
pub mod geo;
mod hash;
mod hyperloglog;
pub(crate) mod list;
pub(crate) mod scan;
mod set;
mod sorted_set;
pub mod stream;
mod string;
mod subkeys;

pub use hash::import;

use crate::command::{Flags, Spec};
use crate::exec::ShardCommand;
use crate::types::TYPES;
use std::sync::LazyLock;

/// All commands that run on a shard.
pub fn commands() -> impl Iterator<Item = &'static ShardCommand> {
    [
        bitmap::COMMANDS,
        generic::COMMANDS,
        geo::COMMANDS,
        hash::COMMANDS,
        hyperloglog::COMMANDS,
        list::COMMANDS,
        set::COMMANDS,
        sorted_set::COMMANDS,
        stream::COMMANDS,
        string::COMMANDS,
    ]
    .into_iter()
    .chain(TYPES.iter().map(|description| description.commands))
    .flatten()
    .copied()
}

/// The blocking command with this description. There are so few of these that comparing with each is faster than a hash table.
pub fn blocking_command(spec: &'static Spec) -> &'static ShardCommand {
    static BLOCKING: LazyLock<Vec<&ShardCommand>> =
        LazyLock::new(|| commands().filter(|command| command.spec.flags.has(Flags::BLOCKING)).collect());
    let command = BLOCKING.iter().find(|command| std::ptr::eq(&command.spec, spec));
    command.expect("a client waits with a blocking command of a shard")
}

#[cfg(test)]
pub(crate) mod testing;

#[cfg(test)]
mod effect_tests;
#[cfg(test)]
mod feed_tests;
#[cfg(test)]
mod replay_tests;
