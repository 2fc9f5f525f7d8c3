//! What follows from a command alone: its keys, the shards that they are on, and whether it concerns the whole data set.

pub(crate) mod merge;
pub(crate) mod prefetch;
pub(crate) mod scan;

use crate::core::registry::{FILLS, Plan, Registered};
use crate::core::scripts::KEYS_AT;
use kvshard::command::{KeyUse, key_uses, used_keys};
use kvshard::keyspace::links::{KnownLinks, Link, LinkedKey};
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::{Key, KeyHasher, waiters};
use kvshard::{Args, Flags, Group, Settings, ShardId, Spec, table};

/// A command that decodes a value runs on another thread if its arguments take more than this. Few in tests, so that the
/// simulated node has such commands.
const LONG_VALUE_BYTES: usize = if cfg!(test) { 64 } else { 128 << 10 };

/// A write whose blocked clients have more keys takes all shards, which costs less than locking each key. Few in tests, so that the
/// simulated node has such writes.
const AWAITED_KEYS_MAX: usize = if cfg!(test) { 3 } else { 32 };

/// Flags of commands that may change the data set or send something to other nodes.
pub(crate) const MAY_WRITE: Flags = Flags::WRITE.with(Flags::MAY_REPLICATE);
/// Flags of commands that read or change the data set.
pub(crate) const ON_DATA: Flags = MAY_WRITE.with(Flags::READONLY);

/// The shards that a command needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Target {
    One(ShardId),
    /// Keys of several shards.
    Several,
    AllShards,
    Node,
}

/// The shards that a command needs. `uses` is scratch space and holds the command's keys afterwards.
pub(crate) fn target(
    command: &'static Registered,
    args: Args<'_>,
    hasher: &KeyHasher,
    own: ShardId,
    uses: &mut Vec<KeyUse>,
) -> Target {
    match command.plan {
        Plan::Node => Target::Node,
        Plan::AllShards(_) | Plan::Cursor if hasher.shards() == 1 => Target::One(ShardId::FIRST),
        Plan::AllShards(_) => Target::AllShards,
        Plan::Cursor => match scan::only_shard(args, hasher) {
            Some(shard) => Target::One(shard),
            None if scan::begins(args) => Target::AllShards,
            None => Target::One(scan::cursor_shard(args.at(1), hasher).unwrap_or(own)),
        },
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

/// The keys that commands may use beside their own: those linked with these, and those of the blocked clients that they may serve.
/// Another call may find others.
pub(crate) fn linked<'a>(commands: impl Iterator<Item = (&'a Registered, Args<'a>)>, hasher: &KeyHasher) -> Vec<LinkedKey> {
    let mut found = Vec::new();
    let mut filled = Vec::new();
    for (command, args) in commands {
        found.append(&mut linked_by_rules(command, args, hasher));
        if may_serve(command, hasher) {
            filled.extend(filled_keys(command, args));
        }
    }
    if !filled.is_empty() {
        found.append(&mut hasher.awaited().reachable(filled.into_iter(), usize::MAX));
    }
    found
}

#[inline]
pub(crate) fn linked_by_rules(command: &Registered, args: Args<'_>, hasher: &KeyHasher) -> Vec<LinkedKey> {
    let mut found = Vec::new();
    if command.spec.linking.is_some_and(|linking| !hasher.links().is_empty() && (linking.follows)(args)) {
        command.keys(args).into_iter().for_each(|key| hasher.links().extend_with_linked(key, &mut found));
    }
    found
}

/// Whether a command may serve a blocked client that needs further keys.
#[inline]
pub(crate) fn may_serve(command: &Registered, hasher: &KeyHasher) -> bool {
    command.may_fill && !hasher.awaited().is_empty()
}

/// Whether the blocked clients that a command may serve have too many keys to lock them one by one.
pub(crate) fn may_serve_many(command: &Registered, args: Args<'_>, hasher: &KeyHasher) -> bool {
    awaited_with(command, args, hasher).len() > AWAITED_KEYS_MAX
}

/// The keys of the blocked clients that a command may serve. The search ends once they are too many to lock them one by one.
fn awaited_with(command: &Registered, args: Args<'_>, hasher: &KeyHasher) -> Vec<LinkedKey> {
    match may_serve(command, hasher) {
        true => hasher.awaited().reachable(filled_keys(command, args), AWAITED_KEYS_MAX + 1),
        false => Vec::new(),
    }
}

fn filled_keys<'a>(command: &Registered, args: Args<'a>) -> impl Iterator<Item = &'a [u8]> {
    used_keys(command.spec, args).into_iter().filter(|used| used.access.any(FILLS)).map(move |used| args.at(used.index))
}

/// A command's target with its [`linked`] keys.
#[inline]
pub(crate) fn with_linked(target: Target, command: &Registered, args: Args<'_>, hasher: &KeyHasher) -> Target {
    let Target::One(shard) = target else { return target };
    let has_any = (command.spec.linking.is_some() || may_serve(command, hasher)) && hasher.shards() > 1;
    if has_any { linked_target(shard, command, args, hasher) } else { target }
}

fn linked_target(shard: ShardId, command: &Registered, args: Args<'_>, hasher: &KeyHasher) -> Target {
    let mut found = linked_by_rules(command, args, hasher);
    found.append(&mut awaited_with(command, args, hasher));
    match found.iter().any(|key| hasher.shard_of(SlotId::of_key(key)) != shard) {
        false => Target::One(shard),
        // A client can block only on keys that were granted one by one.
        true if found.len() > AWAITED_KEYS_MAX && command.may_fill && !command.flags().has(Flags::BLOCKING) => Target::AllShards,
        true => Target::Several,
    }
}

/// The links that a command knows when it has reached its shard, before it is locked or run. The shard's own clients may have linked its keys while it
/// was in the mailbox. It can use these links if they stay on the shard.
#[inline(always)]
pub(crate) fn known_links(
    known: KnownLinks,
    shard: ShardId,
    command: &Registered,
    args: Args<'_>,
    hasher: &KeyHasher,
) -> KnownLinks {
    if command.spec.linking.is_none() || known == KnownLinks::All {
        return known;
    }
    let now = hasher.links().known_now();
    if known != now && linked_target(shard, command, args, hasher) == Target::One(shard) { now } else { known }
}

/// Lists the pairs of keys that a command may link, while the result lives.
#[inline]
pub(crate) fn announce(command: &Registered, args: Args<'_>, settings: &Settings, hasher: &KeyHasher) -> Vec<Link> {
    command.spec.linking.map(|linking| (linking.announce)(args, settings, hasher.links())).unwrap_or_default()
}

/// Whether a command may use linked keys, or link any.
#[inline]
pub(crate) fn has_links(command: &Registered, args: Args<'_>, settings: &Settings, hasher: &KeyHasher) -> bool {
    command.spec.linking.is_some()
        && !(linked_by_rules(command, args, hasher).is_empty() && announce(command, args, settings, hasher).is_empty())
}

/// Whether another thread has to run a command (see [`Spec::decodes_value`]). A transaction can wait for it.
pub(crate) fn has_long_value(spec: &Spec, args: Args<'_>) -> bool {
    spec.decodes_value && args.iter().map(<[u8]>::len).sum::<usize>() > LONG_VALUE_BYTES
}

/// Whether a command changes the data set without touching a key, as changes to the function libraries do.
pub(crate) fn is_about_node(command: &'static Registered) -> bool {
    command.plan == Plan::Node && command.flags().has(Flags::WRITE) && command.spec.keys.is_empty()
}

/// Whether a command accesses more than the keys that it names: the whole data set, or keys derived from values (SORT's
/// patterns).
pub(crate) fn is_about_all(command: &'static Registered, args: Args<'_>) -> bool {
    match command.plan {
        Plan::AllShards(_) | Plan::Cursor => true,
        Plan::Node => is_about_node(command),
        Plan::OneKey(_) | Plan::Keys => command.spec.dynamic_keys.is_some_and(|dynamic| dynamic.possible(args)),
    }
}

/// The keys on which a blocking command waits: those it takes elements from.
pub(crate) fn awaited_keys<'a>(spec: &Spec, args: Args<'a>) -> Vec<&'a [u8]> {
    waiters::awaited_keys(spec, args).into_iter().map(|index| args.at(index)).collect()
}

/// A key's precomputed slot and table position, passed along with its command.
#[derive(Clone, Copy)]
pub(crate) struct KeyHint {
    /// Index of the key among the arguments.
    pub at: u32,
    pub slot: SlotId,
    pub hash: table::TableHash,
}

impl KeyHint {
    #[inline]
    pub(crate) fn key(self, args: Args<'_>) -> Key<'_> {
        Key { bytes: args.at(self.at as usize), slot: self.slot, hash: self.hash }
    }

    /// The key with an empty name, which is enough for prefetching.
    #[inline]
    pub(crate) fn without_name(self) -> Key<'static> {
        Key { bytes: &[], slot: self.slot, hash: self.hash }
    }
}

/// Hashes the key of a command or script that has exactly one. `None`: the command has none, may have several, or
/// [`has_long_value`].
#[inline(always)]
pub(crate) fn only_key(command: &Registered, args: Args<'_>, hasher: &KeyHasher) -> Option<KeyHint> {
    let at = match command.plan {
        Plan::OneKey(at) => at,
        _ if command.spec.decodes_value && !has_long_value(command.spec, args) => command.spec.only_key_at()?,
        _ if command.spec.fragments.is_some_and(|per_key| args.len() == 1 + per_key.step) => 1,
        _ if command.is_script() && args.get(KEYS_AT - 1) == Some(b"1") => KEYS_AT,
        _ => return None,
    };
    let key = hasher.key(args.get(at)?);
    Some(KeyHint { at: at as u32, slot: key.slot, hash: key.hash })
}
/// Whether a node command neither depends on its client's earlier commands nor affects them, nor the node: PING, SELECT, MULTI.
#[inline]
pub(crate) fn is_harmless(command: &Registered) -> bool {
    let flags = command.flags();
    match command.spec.group {
        Group::Connection => flags.has(Flags::FAST) && !flags.has(Flags::NO_AUTH),
        Group::Transactions => flags.has(Flags::FAST) && command.spec.keys.is_empty(),
        _ => false,
    }
}

/// Whether a command only reads indexes.
#[inline]
pub(crate) fn is_search(command: &Registered) -> bool {
    command.spec.group == Group::Search && command.flags().has(Flags::READONLY)
}
