//! Dividing the effects of a command whose keys are on several shards: each shard logs what concerns its own keys.
//!
//! Such a command runs on a scratch shard that holds all its keys. An effect whose keys belong to one shard goes to that shard
//! unchanged. Any other effect names keys that no single shard has, so it is divided according to the command's [`Split`]: into
//! equivalent single-key commands or, if there are none, into commands that write the whole new value of each changed key.
//!
//! Dividing reads the present values, so it must follow the command directly, before the next command runs.

use crate::ShardId;
use crate::codec::commands::write_value;
use crate::command::{Args, Divide, KeyAccess, Split, SplitKeys, key_uses};
use crate::effects::{Effect, Effects};
use crate::keyspace::slot::SlotId;
use crate::keyspace::{Key, KeyHasher, Value};
use crate::shard::Shard;

/// The effects of each shard.
pub trait Parts {
    fn of(&mut self, shard: ShardId) -> &mut Effects;
}

/// The division of one effect.
struct Division<'a> {
    shard: &'a Shard,
    parts: &'a mut dyn Parts,
    db: usize,
    /// The keys that the command has changed, with their databases, sorted. May contain duplicates.
    changed: &'a [(usize, &'a [u8])],
}

impl Shard {
    /// Moves the effects of the command that has just run here to the `parts` of their keys' shards.
    ///
    /// This shard must be recording (see [`Shard::begin_recording`]).
    pub fn split_effects(&mut self, parts: &mut dyn Parts) {
        let recorded = self.recorded.as_deref().unwrap_or_default();
        let split_until = std::mem::replace(&mut self.split_until, recorded.len());
        if self.effects.is_empty() {
            return;
        }
        let mut effects = std::mem::take(&mut self.effects);
        let mut changed: Vec<_> = recorded.iter().skip(split_until).map(|change| (change.db, &*change.key)).collect();
        changed.sort_unstable();
        // The effects without a description are then the deletions of expired keys.
        let kept = effects.iter().filter(|effect| self.effects_by_key.is_none() || effect.spec.is_none());
        for effect in kept.chain(self.effects_by_key.iter().flat_map(|by_key| by_key.iter())) {
            Division { shard: self, parts, db: effect.db, changed: &changed }.divide(effect);
        }
        effects.clear();
        self.effects = effects;
    }
}

impl Division<'_> {
    fn divide(&mut self, effect: Effect<'_>) {
        let mut ranges = Vec::new();
        let args = effect.args(&mut ranges);
        let hasher = &self.shard.hasher;
        let owner = |name: &[u8]| owner(hasher, name);
        let Some(spec) = effect.spec else { return self.parts.of(owner(args.at(1))).push_effect(effect) };
        let mut uses = Vec::new();
        if key_uses(spec, args, &mut uses).is_err() || uses.is_empty() {
            // A command without keys, such as FLUSHALL, concerns all shards.
            return ShardId::all(hasher.shards().into()).for_each(|shard| self.parts.of(shard).push_effect(effect));
        }
        let first = owner(args.at(uses[0].index));
        let more_keys = hasher.shards() > 1 && spec.dynamic_keys.is_some_and(|dynamic| dynamic.possible(args));
        if !more_keys && uses.iter().all(|used| owner(args.at(used.index)) == first) {
            return self.parts.of(first).push_effect(effect);
        }
        match spec.split {
            Split::PerKey { name, step, keys } => self.per_key(args, name, step, keys),
            Split::By(divide) => divide(self, args),
            Split::Values | Split::Moves => {
                let written = uses.iter().filter(|used| !used.access.has(KeyAccess::RO));
                let mut names: Vec<&[u8]> = written.map(|used| args.at(used.index)).collect();
                names.sort_unstable();
                names.dedup();
                names.into_iter().for_each(|name| self.value(name));
            }
        }
    }

    /// Adds commands that write the key's present value, for each database in which the command has changed the key.
    fn value(&mut self, name: &[u8]) {
        let key = self.shard.hasher.key(name);
        for db in 0..self.shard.dbs.len() {
            if self.changed.binary_search(&(db, name)).is_ok() {
                self.value_in(db, &key);
            }
        }
    }

    fn value_in(&mut self, db: usize, key: &Key<'_>) {
        let part = self.parts.of(self.shard.hasher.shard_of(key.slot));
        let value = self.shard.dbs[db].value(key);
        // Strings are written with SET, which replaces the old value, so they need no DEL.
        if !matches!(value, Some(Value::Integer(_) | Value::Short(_) | Value::Long(_) | Value::Compressed(_))) {
            part.push(db, None, [&b"DEL"[..], key.bytes].into_iter());
        }
        if let Some(value) = value {
            let expiry = self.shard.dbs[db].expiry(key).flatten();
            part.push_written(db, |out, ended| write_value(key.bytes, value, expiry, out, ended));
        }
    }

    fn per_key(&mut self, args: Args<'_>, name: &[u8], step: usize, keys: SplitKeys) {
        let hasher = &self.shard.hasher;
        let owner = |key: &[u8]| (keys == SplitKeys::All || self.has_changed(key)).then(|| owner(hasher, key));
        for (shard, command) in by_owner(args, name, step, usize::from(hasher.shards()), owner) {
            self.parts.of(shard).push(self.db, None, command.into_iter());
        }
    }
}

impl Divide for Division<'_> {
    fn has_changed(&self, name: &[u8]) -> bool {
        self.changed.binary_search(&(self.db, name)).is_ok()
    }

    fn held(&self, name: &[u8]) -> Option<Value<'_>> {
        self.shard.dbs[self.db].value(&self.shard.hasher.key(name))
    }

    fn push(&mut self, args: &[&[u8]]) {
        let key = args.get(1).copied().unwrap_or_default();
        self.parts.of(owner(&self.shard.hasher, key)).push(self.db, None, args.iter().copied());
    }
}

/// Divides a command such as MSET, whose arguments are keys with `step - 1` further arguments each. Returns, for each shard that
/// owns any of the keys, a command `name` with that shard's keys in their order. Keys for which `owner` returns `None` are left
/// out.
pub fn by_owner<'a>(
    args: Args<'a>,
    name: &'a [u8],
    step: usize,
    shards: usize,
    owner: impl Fn(&[u8]) -> Option<ShardId>,
) -> Vec<(ShardId, Vec<&'a [u8]>)> {
    let mut commands: Vec<Vec<&[u8]>> = vec![Vec::new(); shards];
    for at in (1..args.len()).step_by(step) {
        let Some(shard) = owner(args.at(at)) else { continue };
        let command = &mut commands[shard];
        if command.is_empty() {
            command.push(name);
        }
        command.extend(args.slice(at, (at + step).min(args.len())).iter());
    }
    ShardId::all(shards).zip(commands).filter(|(_, command)| !command.is_empty()).collect()
}

fn owner(hasher: &KeyHasher, name: &[u8]) -> ShardId {
    hasher.shard_of(SlotId::of_key(name))
}
