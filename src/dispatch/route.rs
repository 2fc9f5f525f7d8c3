//! Routes commands to shards by their keys.

use super::scan;
use crate::core::registry::{Plan, Registered};
use crate::core::scripts::KEYS_AT;
use kvshard::command::{KeyUse, key_uses};
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::{Key, KeyHasher, waiters};
use kvshard::{Args, Flags, Spec, table};

/// A value in a command's arguments that takes more than this is decoded by another thread.
const PREPARED_BYTES_MIN: usize = 128 << 10;
/// Index of the only key of a command with such a value.
const PREPARED_KEY_AT: usize = 1;

/// Where a command runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target {
    One(usize),
    /// Keys of several shards.
    Several,
    AllShards,
    Node,
}

/// Where a command runs. `uses` is scratch space and holds the command's keys afterwards.
pub fn target(command: &'static Registered, args: Args<'_>, hasher: &KeyHasher, own: usize, uses: &mut Vec<KeyUse>) -> Target {
    match command.plan {
        Plan::Node => Target::Node,
        Plan::AllShards(_) if hasher.shards() == 1 => Target::One(0),
        Plan::AllShards(_) => Target::AllShards,
        Plan::Cursor if hasher.shards() > 1 && scan::begins(args) => Target::AllShards,
        Plan::Cursor => Target::One(scan::cursor_shard(args.at(1), hasher).unwrap_or(own)),
        Plan::OneKey(_) | Plan::Keys => {
            if prepares(command, args) {
                return Target::Several;
            }
            if hasher.shards() == 1 {
                return Target::One(0);
            }
            uses.clear();
            // If no keys can be extracted, the command runs here and reports its own argument error.
            if key_uses(command.spec, args, uses).is_err() {
                return Target::One(own);
            }
            if command.spec.dynamic_keys.is_some_and(|dynamic| dynamic.possible(args)) {
                return Target::AllShards;
            }
            let mut shards = uses.iter().map(|used| hasher.shard_of(SlotId::of_key(args.at(used.index))));
            match shards.next() {
                None => Target::One(own),
                Some(first) if shards.all(|shard| shard == first) => Target::One(first),
                Some(_) => Target::Several,
            }
        }
    }
}

/// Whether another thread has to decode a value of the arguments first (see [`Spec::prepare`]). An operation can wait for it.
pub fn prepares(command: &Registered, args: Args<'_>) -> bool {
    command.spec.prepare.is_some() && args.iter().map(<[u8]>::len).sum::<usize>() > PREPARED_BYTES_MIN
}

/// Whether a command changes the data set without touching a key, as changes to the function libraries do.
pub fn is_about_node(command: &'static Registered) -> bool {
    command.plan == Plan::Node && command.flags().has(Flags::WRITE) && command.spec.keys.is_empty()
}

/// Whether a command accesses more than the keys that it names: the whole data set, or keys derived from values (SORT's
/// patterns).
pub fn is_about_all(command: &'static Registered, args: Args<'_>) -> bool {
    match command.plan {
        Plan::AllShards(_) | Plan::Cursor => true,
        Plan::Node => is_about_node(command),
        Plan::OneKey(_) | Plan::Keys => command.spec.dynamic_keys.is_some_and(|dynamic| dynamic.possible(args)),
    }
}

/// The keys on which a blocking command waits: those it takes elements from.
pub fn awaited_keys<'a>(spec: &Spec, args: Args<'a>) -> Vec<&'a [u8]> {
    waiters::awaited_keys(spec, args).into_iter().map(|index| args.at(index)).collect()
}

/// All keys of a command.
pub fn keys<'a>(command: &'static Registered, args: Args<'a>) -> Vec<&'a [u8]> {
    let mut uses = Vec::new();
    if key_uses(command.spec, args, &mut uses).is_err() {
        return Vec::new();
    }
    uses.iter().map(|used| args.at(used.index)).collect()
}

/// A key's precomputed slot and table position, passed along with its command.
#[derive(Clone, Copy)]
pub struct KeyHint {
    /// Index of the key among the arguments.
    pub at: u32,
    pub slot: SlotId,
    pub place: table::Place,
}

impl KeyHint {
    #[inline]
    pub fn key(self, args: Args<'_>) -> Key<'_> {
        Key { bytes: args.at(self.at as usize), slot: self.slot, place: self.place }
    }

    /// The key with an empty name, which is enough for prefetching.
    #[inline]
    pub fn without_name(self) -> Key<'static> {
        Key { bytes: &[], slot: self.slot, place: self.place }
    }
}

/// Hashes the key of a command or script that has exactly one. `None`: the command has none, may have several, or
/// [`prepares`] a value.
#[inline]
pub fn only_key(command: &Registered, args: Args<'_>, hasher: &KeyHasher) -> Option<KeyHint> {
    let at = match command.plan {
        Plan::OneKey(at) => at,
        _ if command.spec.prepare.is_some() && !prepares(command, args) => PREPARED_KEY_AT,
        _ if command.is_script() && args.get(KEYS_AT - 1) == Some(b"1") => KEYS_AT,
        _ => return None,
    };
    let key = hasher.key(args.get(at)?);
    Some(KeyHint { at: at as u32, slot: key.slot, place: key.place })
}
