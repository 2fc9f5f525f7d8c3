//! The reads from the tier that work needs before it runs ([`kvshard::keyspace::fetch`]).

use super::mesh::fragments::Fragments;
use crate::core::registry::Registered;
use crate::core::store::Store;
use kvshard::keyspace::fetch::stored_for;
use kvshard::tier::{Fetches, Reads};
use kvshard::{Args, Shard};

/// A command with its database.
#[derive(Clone, Copy)]
pub(crate) struct InDb<'a> {
    pub command: &'static Registered,
    pub args: Args<'a>,
    pub db: u32,
}

/// Whether a command for this core's shard needs a value that is in the tier.
#[inline]
pub(crate) fn needs_stored(store: &Store, InDb { command, args, db }: InDb<'_>) -> bool {
    store.shard().is_some_and(|shard| shard.needs_stored((command.spec, args), db as usize))
}

/// Adds the fetches of a command's stored values to `fetches`. `shard_of` finds the shard that has a key now.
pub(crate) fn fetch<'s>(shard_of: &dyn Fn(&[u8]) -> &'s Shard, wanted: InDb<'_>, reads: &mut Reads, fetches: &mut Fetches) {
    let InDb { command, args, db } = wanted;
    stored_for(shard_of, (command.spec, args), db as usize, false, &mut |_, stored| stored.fetch(reads, fetches));
    if command.spec.dynamic_keys.is_some() && fetches.are_done() {
        stored_for(shard_of, (command.spec, args), db as usize, true, &mut |_, stored| stored.fetch(reads, fetches));
    }
}

pub(crate) fn of_fragments(fragments: &Fragments) -> impl Iterator<Item = InDb<'_>> {
    let sessions = fragments.list.iter().map(|fragment| fragment.session);
    fragments.commands().zip(sessions).map(|((command, args), session)| InDb { command, args, db: session.db })
}
