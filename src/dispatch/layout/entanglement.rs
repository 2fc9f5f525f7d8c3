//! Counts the requests that are *entangled*: on split shards they need keys of several cores together. The count goes by the keys'
//! homes, so it is the same in both layouts. Searches, and scripts that hold all shards, count themselves.

use crate::core::client::{Client, Transaction};
use crate::core::counters::Counters;
use crate::core::registry::{Plan, Registered};
use crate::core::scripts::ScriptCall;
use crate::core::view::CoreView;
use kvshard::command::KeyUse;
use kvshard::keyspace::ClientId;
use kvshard::keyspace::slot::SlotId;
use kvshard::{Args, Flags};

/// What a core of a locking transaction costs the transaction's origin core.
const ORIGIN_NANOS: u64 = 1_500;
/// A script's core costs as much as that of so many commands, as the script keeps copies of what it changes.
const SCRIPT_WEIGHT: u64 = 3;
/// A connection that waits for a script before it goes on costs as much as so many cores of a command.
const WAIT_WEIGHT: u64 = 8;

/// Counts a command that may have several keys, or the transaction that EXEC is about to run.
#[inline]
pub(crate) fn count(
    view: &CoreView,
    counters: &mut Counters,
    (command, args): (&'static Registered, Args<'_>),
    client: &Client,
    uses: &mut Vec<KeyUse>,
) {
    let mut footprint = Footprint::default();
    match client.transaction.as_deref().filter(|_| command.flags().has(Flags::RUNS_QUEUE)) {
        _ if view.node().cores == 1 => return,
        Some(Transaction { queue, watched, .. }) => {
            footprint.homes = homes_of(view, watched.iter().map(|(_, key)| &**key));
            footprint.needs_locks = !watched.is_empty();
            for (command, args) in queue {
                footprint.add(view, command, args.args(), uses);
            }
        }
        None if command.plan == Plan::Keys && (command.spec.fragments.is_none() || is_kept(view, command)) => {
            footprint.add(view, command, args, uses);
        }
        None => return,
    }
    let participants = u64::from(footprint.homes.count_ones());
    if participants > 1 && (footprint.needs_locks || footprint.is_kept) {
        counters.note_entangled(if command.is_script() { SCRIPT_WEIGHT * participants } else { participants });
        // All transactions of a primary's stream have one origin core.
        counters.exclusive_nanos += if client.id() == ClientId::PRIMARY { participants * ORIGIN_NANOS } else { 0 };
    }
}

/// Counts a script with further commands behind it, if these have to wait for it because it may stray.
#[inline]
pub(crate) fn count_followed_script(view: &CoreView, counters: &mut Counters, call: &ScriptCall, args: Args<'_>) {
    if view.node().cores > 1 && !call.program.is_confined() && !call.program.needs_all() && !call.stays_in_slot(args) {
        counters.participants += WAIT_WEIGHT;
    }
}

#[derive(Default)]
struct Footprint {
    /// A bit for each home, modulo 64.
    homes: u64,
    needs_locks: bool,
    /// It writes, and its fragments have to be joined for the log or the stream.
    is_kept: bool,
}

impl Footprint {
    fn add(&mut self, view: &CoreView, command: &'static Registered, args: Args<'_>, uses: &mut Vec<KeyUse>) {
        let homes = match command.plan {
            _ if command.spec.dynamic_keys.is_some_and(|dynamic| dynamic.possible(args)) => {
                u64::MAX.unbounded_shr(64u32.saturating_sub(view.hasher().homes().into()))
            }
            Plan::OneKey(at) => homes_of(view, args.get(at).into_iter()),
            _ => homes_of(view, command.keys_in(args, uses)),
        };
        self.homes |= homes;
        self.needs_locks |= homes.count_ones() > 1 && command.spec.fragments.is_none();
        self.is_kept |= is_kept(view, command);
    }
}

fn is_kept(view: &CoreView, command: &Registered) -> bool {
    command.flags().has(Flags::WRITE) && view.keeps_effects() && !view.node().replication.is_replica()
}

fn homes_of<'a>(view: &CoreView, keys: impl Iterator<Item = &'a [u8]>) -> u64 {
    keys.fold(0, |homes, key| homes | 1 << (view.hasher().home_of(SlotId::of_key(key)).index() % 64))
}
