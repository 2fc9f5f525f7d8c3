//! What a command's definition says of [linked keys](crate::keyspace::links).

use super::Args;
use crate::keyspace::links::{Link, LinkDirectory};
use crate::settings::Settings;
use std::sync::Arc;

#[derive(Clone, Copy)]
pub struct Linking {
    /// Whether a command with these arguments may use the keys that are linked with its own.
    pub follows: fn(Args<'_>) -> bool,
    /// Lists the pairs that the command may link.
    pub announce: fn(Args<'_>, &Settings, &Arc<LinkDirectory>) -> Vec<Link>,
}

impl Linking {
    /// For a command that makes no links.
    pub const FOLLOWS: Linking = Linking { follows: |_| true, announce: |_, _, _| Vec::new() };

    /// For a command that gives its first key the name of its second.
    pub const RENAMES: Linking = Linking {
        announce: |args, _, directory| {
            let mut linked = Vec::new();
            directory.extend_with_linked(args.at(1), &mut linked);
            linked.iter().map(|key| directory.link(args.at(2), key)).collect()
        },
        ..Linking::FOLLOWS
    };
}
