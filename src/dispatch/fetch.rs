//! The reads from the tier that work needs before it runs ([`kvshard::keyspace::fetch`]). They pass the core's [`Reads`].

use super::keys;
use crate::core::registry::Registered;
use crate::core::session::Session;
use crate::core::store::Store;
use crate::core::view::CoreView;
use kvshard::command::{Group, KeyAccess, KeySpec};
use kvshard::keyspace::Value;
use kvshard::keyspace::fetch::{needed_bytes, reads_values, stored_for};
use kvshard::tier::{Fetches, Intent, Reads, Stored};
use kvshard::{Args, Error, Flags, Shard};
use smallvec::SmallVec;

const NO_ROOM: Error = Error::Text("OOM Neither tiering-dir nor maxmemory has room for the changed value");

/// A command with the session that runs it.
#[derive(Clone, Copy)]
pub(crate) struct Wanted<'a> {
    pub command: &'static Registered,
    pub args: Args<'a>,
    pub session: &'a Session,
}

impl Wanted<'_> {
    fn intent(self) -> Intent {
        if self.command.flags().any(keys::MAY_WRITE) { Intent::Change } else { Intent::Read }
    }

    /// See [`stored_for`].
    fn stored<'s>(self, shard_of: &dyn Fn(&[u8]) -> &'s Shard, sees_all: bool) -> SmallVec<&'s Stored, 2> {
        let mut values = SmallVec::new();
        let command = (self.command.spec, self.args);
        stored_for(shard_of, command, self.session.db as usize, sees_all, &mut |_, stored| values.push(stored));
        values
    }
}

/// Whether a command may have to wait for the tier. It then cannot be a fragment: those of a transaction run in one go.
#[inline]
pub(crate) fn may_wait(view: &CoreView, command: &Registered, args: Args<'_>) -> bool {
    view.settings().is_tiered && reads_values(command.spec, args)
}

/// Whether a command's reply holds all that it reads, as that of MGET does. It may be a fragment all the same: its transaction then needs
/// no more memory for the values than for the replies.
pub(crate) fn returns_its_values(Registered { spec, .. }: &Registered) -> bool {
    let returns = |key: &KeySpec| key.access.has(KeyAccess::ACCESS);
    spec.group == Group::String && spec.flags.has(Flags::READONLY) && spec.flags.has(Flags::FAST) && spec.keys.iter().all(returns)
}

/// Whether a command for this core's shard needs a value that is in the tier.
#[inline(always)]
pub(crate) fn needs_stored(store: &Store, Wanted { command, args, session }: Wanted<'_>) -> bool {
    store.shard().is_some_and(|shard| shard.needs_stored((command.spec, args), session.db as usize))
}

/// Begins the reads of a command's stored values. `shard_of` finds the shard that has a key now.
pub(crate) fn fetch<'s>(shard_of: &dyn Fn(&[u8]) -> &'s Shard, wanted: Wanted<'_>, reads: &mut Reads) -> Fetches {
    let mut fetches = Fetches::default();
    for sees_all in [false, true] {
        if sees_all && (wanted.command.spec.dynamic_keys.is_none() || !fetches.are_done()) {
            break;
        }
        let values = wanted.stored(shard_of, sees_all);
        let count = match needed_bytes(&values, wanted.session.client) {
            // Each command of a script waits for its own values, so those of the script's keys are only read ahead.
            _ if wanted.command.is_script() => leading(&values, reads.budget_bytes()),
            Some(_) => values.len(),
            None => 0,
        };
        for stored in &values[..count] {
            stored.fetch(wanted.intent(), reads, &mut fetches);
        }
    }
    fetches
}

/// Whether these keys have more stored values than one command may hold at once.
pub(crate) fn is_too_much<'s>(shard_of: &dyn Fn(&[u8]) -> &'s Shard, keys: Args<'_>, session: &Session) -> bool {
    let stored = |key| match shard_of(key).dbs()[session.db as usize].value(&shard_of(key).hasher.key(key)) {
        Some(Value::Stored(stored)) => Some(stored),
        _ => None,
    };
    needed_bytes(&Vec::from_iter(keys.iter().filter_map(stored)), session.client).is_none()
}

/// How many of the first values may be read ahead together.
fn leading(values: &[&Stored], budget_bytes: usize) -> usize {
    let mut bytes = 0;
    let fits = |stored: &&&Stored| {
        let before = bytes;
        bytes += stored.record_bytes();
        before < budget_bytes
    };
    values.iter().take_while(fits).count()
}

/// The error for a command of a client's transaction or script that would change stored values, when neither the tier nor the memory
/// has room for those any more.
#[inline]
pub(crate) fn refusal_of_change<'s>(view: &CoreView, shard_of: &dyn Fn(&[u8]) -> &'s Shard, wanted: Wanted<'_>) -> Option<Error> {
    let tiering = view.node().tiering.as_ref()?;
    let is_write = wanted.command.flags().has(Flags::WRITE) && !wanted.session.is_loader;
    (is_write && tiering.refuses_changes(view.config()) && changed_bytes(shard_of, wanted) > 0).then_some(NO_ROOM)
}

/// The bytes of the stored values that a command may change.
pub(crate) fn changed_bytes<'s>(shard_of: &dyn Fn(&[u8]) -> &'s Shard, wanted: Wanted<'_>) -> u64 {
    match wanted.intent() {
        Intent::Change => wanted.stored(shard_of, false).iter().map(|stored| stored.record_bytes() as u64).sum(),
        Intent::Read => 0,
    }
}
