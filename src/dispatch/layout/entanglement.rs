//! Counts the requests that are *entangled*: on split shards they need keys of several cores together. The count goes by the keys'
//! homes, so it is the same in both layouts. Scripts and searches count themselves.

use crate::core::client::Transaction;
use crate::core::counters::Counters;
use crate::core::registry::{Plan, Registered};
use crate::core::view::CoreView;
use kvshard::command::KeyUse;
use kvshard::keyspace::slot::SlotId;
use kvshard::{Args, Flags};

/// Counts a command that may have several keys. `transaction`: the one that it runs, if it is EXEC.
#[inline]
pub(crate) fn count(
    view: &CoreView,
    counters: &mut Counters,
    (command, args): (&'static Registered, Args<'_>),
    transaction: Option<&Transaction>,
    uses: &mut Vec<KeyUse>,
) {
    let mut request = Request::default();
    match transaction {
        _ if view.node().cores == 1 => return,
        Some(Transaction { queue, watched, .. }) => {
            request.homes = homes_of(view, watched.iter().map(|(_, key)| &**key));
            request.needs_locks = !watched.is_empty();
            for (command, args) in queue {
                request.add(view, command, args.args(), uses);
            }
        }
        None if command.plan == Plan::Keys && (command.spec.fragments.is_none() || is_kept(view, command)) => {
            request.add(view, command, args, uses);
        }
        None => return,
    }
    let participants = u64::from(request.homes.count_ones());
    if participants > 1 && (request.needs_locks || request.is_kept) {
        counters.note_entangled(participants);
    }
}

#[derive(Default)]
struct Request {
    /// A bit for each home, modulo 64.
    homes: u64,
    needs_locks: bool,
    /// It writes, and its fragments have to be joined for the log or the stream.
    is_kept: bool,
}

impl Request {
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
