//! Serves the blocked clients whose keys a transaction has filled, before any key is released. So a client that is blocked on keys
//! of several shards is served as if they were on one.

use super::{AllShards, Backing, Workspace, scratch};
use crate::core::Core;
use crate::dispatch::host::answer_of;
use crate::dispatch::mesh::message::Answer;
use crate::dispatch::mesh::transfer::{LockSet, lock_set};
use hashbrown::HashSet;
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::waiters::{DbKey, Waiter};
use kvshard::serve::Served;
use kvshard::{Shard, ShardId};

/// A key frees one client for each element. But some clients may take from another key, or move elements to this one. So further
/// clients are gathered while their commands have no more than this many arguments together.
const SPARE_ARGS_MAX: usize = 128;

impl Workspace {
    /// Serves the clients, and returns their answers with their cores. These follow the transaction's own reply.
    pub(crate) fn serve_blocked(&mut self, core: &mut Core, locks: &LockSet) -> Vec<(ShardId, Answer)> {
        let Core { view, store, counters, profiler, .. } = core;
        let is_ready = match &self.backing {
            Backing::Scratch(scratch) => scratch.waiters.has_ready(),
            Backing::All(all) => !all.filled.is_empty(),
            Backing::Own | Backing::Taken(_) => false,
        };
        if !is_ready {
            return Vec::new();
        }
        view.time.refresh();
        let began = view.time.nanos();
        let mut served = Vec::new();
        let keeps_effects = self.log.is_some();
        // Returns whether a client has got its reply.
        let mut serve = |scratch: &mut Shard, locks: &LockSet| {
            let before = served.len();
            if view.may_serve() {
                let held = HashSet::<&[u8]>::from_iter(locks.iter().flat_map(|(_, scope)| scope.keys()).map(|key| &**key));
                view.count_dirty(scratch.serve_ready(view.now(), &|key| !held.contains(key), &mut served));
                if let Some(log) = &mut self.log {
                    log.append(&mut scratch.effects);
                }
                self.events.append(&mut scratch.take_events());
            }
            // The other clients are reported by their shards, once these have their keys back.
            served.retain(|one| matches!(one, Served::Done { .. }));
            served.len() > before
        };
        match &mut self.backing {
            Backing::Scratch(scratch) => _ = serve(scratch, locks),
            Backing::All(all) => serve_among(all, store.scratch_mut(), keeps_effects, serve),
            Backing::Own | Backing::Taken(_) => {}
        }
        let nanos = (view.time.nanos() - began) / served.len().max(1) as u64;
        served.into_iter().map(|one| answer_of(view, counters, profiler, one, nanos)).collect()
    }
}

/// Calls `serve` with the clients of the filled keys in the scratch shard, and again while it says that it has served some and
/// elements are left for others.
fn serve_among(
    all: &mut AllShards,
    scratch: &mut Shard,
    keeps_effects: bool,
    mut serve: impl FnMut(&mut Shard, &LockSet) -> bool,
) {
    let AllShards { shards, filled } = all;
    let mut ready = filled.clone();
    while !ready.is_empty() {
        let (keys, mut crowded) = gather_waiters(shards, scratch, &ready);
        scratch::begin_among(shards, scratch, keeps_effects);
        scratch::gather(shards, scratch, &keys);
        for key in ready {
            scratch.waiters.put_ready(key);
        }
        let has_served = serve(scratch, &keys);
        scratch.waiters = Default::default();
        scratch::scatter(shards, scratch, &keys);
        crowded.retain(|(db, name)| has_served && elements(shards, *db, name) > 0);
        ready = crowded;
    }
    for key in filled.drain(..) {
        shards[scratch.hasher.shard_of(SlotId::of_key(&key.1))].waiters.put_ready(key);
    }
}

/// Gives the scratch shard the blocked clients that the `filled` keys may free, then the clients blocked on the other keys that
/// those need, and so on. Returns all these keys, and those of them for which further clients wait.
fn gather_waiters(shards: &[Box<Shard>], scratch: &mut Shard, filled: &[DbKey]) -> (LockSet, Vec<DbKey>) {
    let hasher = &shards[0].hasher;
    let mut found = HashSet::new();
    let mut unvisited = filled.to_vec();
    let mut clients = HashSet::new();
    let mut crowded = Vec::new();
    while let Some((db, name)) = unvisited.pop() {
        if !found.insert((db, name.clone())) {
            continue;
        }
        let mut takers = 0..elements(shards, db, &name);
        let mut spare_args = 0;
        let is_wanted = |waiter: &Waiter| {
            if takers.next().is_none() {
                spare_args += waiter.args.args().len();
            }
            spare_args <= SPARE_ARGS_MAX
        };
        let shard = &shards[hasher.shard_of(SlotId::of_key(&name))];
        let Some(waiters) = shard.waiters.grant(db, &name, is_wanted) else { continue };
        for waiter in waiters.iter().filter(|waiter| clients.insert(waiter.client)) {
            unvisited.extend(waiter.keys_needed_together(hasher).into_iter().map(|name| (db, name.into())));
        }
        scratch.waiters.add_granted(waiters);
        if spare_args > SPARE_ARGS_MAX {
            crowded.push((db, name));
        }
    }
    crowded.reverse();
    let only_db = Some(filled[0].0).filter(|db| filled.iter().all(|key| key.0 == *db));
    let mut names = Vec::from_iter(found.iter().map(|(_, name)| &**name));
    // The order of a hash set is not reproducible.
    names.sort_unstable();
    (lock_set(hasher, names, only_db), crowded)
}

fn elements(shards: &[Box<Shard>], db: usize, name: &[u8]) -> usize {
    let hasher = &shards[0].hasher;
    let key = hasher.key(name);
    shards[hasher.shard_of(key.slot)].dbs()[db].value(&key).map_or(0, |value| value.weight())
}
