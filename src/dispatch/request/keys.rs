//! The keys of a command, and the shards that they are on.

use super::scan;
use crate::core::registry::{Plan, Registered};
use crate::core::scripts::KEYS_AT;
use kvshard::command::{KeyUse, key_uses};
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::{Key, KeyHasher, waiters};
use kvshard::{Args, Flags, ShardId, Spec, table};

/// A command that decodes a value runs on another thread if its arguments take more than this. Few in tests, so that the
/// simulated node has such commands.
const LONG_VALUE_BYTES: usize = if cfg!(test) { 64 } else { 128 << 10 };

/// The shards that a command needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target {
    One(ShardId),
    /// Keys of several shards.
    Several,
    AllShards,
    Node,
}

/// The shards that a command needs. `uses` is scratch space and holds the command's keys afterwards.
pub fn target(command: &'static Registered, args: Args<'_>, hasher: &KeyHasher, own: ShardId, uses: &mut Vec<KeyUse>) -> Target {
    match command.plan {
        Plan::Node => Target::Node,
        Plan::AllShards(_) if hasher.shards() == 1 => Target::One(ShardId::FIRST),
        Plan::AllShards(_) => Target::AllShards,
        Plan::Cursor if hasher.shards() > 1 && scan::begins(args) => Target::AllShards,
        Plan::Cursor => Target::One(scan::cursor_shard(args.at(1), hasher).unwrap_or(own)),
        Plan::OneKey(_) | Plan::Keys => {
            if has_long_value(command.spec, args) {
                return Target::Several;
            }
            if hasher.shards() == 1 {
                return Target::One(ShardId::FIRST);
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

/// Whether another thread has to run a command (see [`Spec::decodes_value`]). An operation can wait for it.
pub fn has_long_value(spec: &Spec, args: Args<'_>) -> bool {
    spec.decodes_value && args.iter().map(<[u8]>::len).sum::<usize>() > LONG_VALUE_BYTES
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
    keys_in(command, args, &mut Vec::new()).collect()
}

/// Like [`keys`]. `uses` is scratch space.
#[inline]
pub fn keys_in<'a>(command: &Registered, args: Args<'a>, uses: &mut Vec<KeyUse>) -> impl Iterator<Item = &'a [u8]> {
    uses.clear();
    if key_uses(command.spec, args, uses).is_err() {
        uses.clear();
    }
    uses.iter().map(move |used| args.at(used.index))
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
/// [`has_long_value`].
#[inline]
pub fn only_key(command: &Registered, args: Args<'_>, hasher: &KeyHasher) -> Option<KeyHint> {
    let at = match command.plan {
        Plan::OneKey(at) => at,
        _ if command.spec.decodes_value && !has_long_value(command.spec, args) => command.spec.only_key_at()?,
        _ if command.is_script() && args.get(KEYS_AT - 1) == Some(b"1") => KEYS_AT,
        _ => return None,
    };
    let key = hasher.key(args.get(at)?);
    Some(KeyHint { at: at as u32, slot: key.slot, place: key.place })
}
