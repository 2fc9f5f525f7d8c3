//! Serves the blocked clients whose keys a transaction has filled, before any key is released. So a client that is blocked on keys
//! of several shards is served as if they were on one.

use super::{AllShards, Backing, Workspace, scratch};
use crate::core::Core;
use crate::dispatch::host::answer_of;
use crate::dispatch::mesh::message::Answer;
use crate::dispatch::mesh::transfer::{LockSet, lock_set};
use hashbrown::HashSet;
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::waiters::DbKey;
use kvshard::serve::Served;
use kvshard::{Shard, ShardId};

/// A key frees one client for each element. This many further clients are gathered, as some may take from another key, or move
/// elements to this one.
const SPARE_WAITERS: usize = 16;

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
        let mut serve = |scratch: &mut Shard, locks: &LockSet| {
            if view.may_serve() {
                let held = HashSet::<&[u8]>::from_iter(locks.iter().flat_map(|(_, scope)| scope.keys()).map(|key| &**key));
                view.count_dirty(scratch.serve_ready(view.now(), &|key| !held.contains(key), &mut served));
                if let Some(log) = &mut self.log {
                    log.append(&mut scratch.effects);
                }
                self.events.append(&mut scratch.take_events());
            }
        };
        match &mut self.backing {
            Backing::Scratch(scratch) => serve(scratch, locks),
            Backing::All(AllShards { shards, filled, .. }) => {
                let scratch = store.scratch_mut();
                let gathered = gather_waiters(shards, scratch, filled);
                scratch::begin_among(shards, scratch, keeps_effects);
                scratch::gather(shards, scratch, &gathered);
                for key in filled.iter() {
                    scratch.waiters.put_ready(key.clone());
                }
                serve(scratch, &gathered);
                scratch.waiters = Default::default();
                scratch::scatter(shards, scratch, &gathered);
                for key in filled.drain(..) {
                    shards[scratch.hasher.shard_of(SlotId::of_key(&key.1))].waiters.put_ready(key);
                }
            }
            Backing::Own | Backing::Taken(_) => {}
        }
        // The other clients are reported by their shards, once these have their keys back.
        served.retain(|one| matches!(one, Served::Done { .. }));
        let nanos = (view.time.nanos() - began) / served.len().max(1) as u64;
        served.into_iter().map(|one| answer_of(view, counters, profiler, one, nanos)).collect()
    }
}

/// Gives the scratch shard the blocked clients that the `filled` keys may free, then the clients blocked on the other keys that
/// those need, and so on. Returns all these keys.
fn gather_waiters(shards: &[Box<Shard>], scratch: &mut Shard, filled: &[DbKey]) -> LockSet {
    let hasher = &shards[0].hasher;
    let mut found = HashSet::new();
    let mut unvisited = filled.to_vec();
    let mut clients = HashSet::new();
    while let Some((db, name)) = unvisited.pop() {
        if !found.insert((db, name.clone())) {
            continue;
        }
        let key = hasher.key(&name);
        let shard = &shards[hasher.shard_of(key.slot)];
        let elements = shard.dbs()[db].value(&key).map_or(0, |value| value.weight());
        let Some(waiters) = shard.waiters.grant(db, &name, elements + SPARE_WAITERS) else { continue };
        for waiter in waiters.iter().filter(|waiter| clients.insert(waiter.client)) {
            unvisited.extend(waiter.keys_needed_together(hasher).into_iter().map(|name| (db, name.into())));
        }
        scratch.waiters.add_granted(waiters);
    }
    let only_db = Some(filled[0].0).filter(|db| filled.iter().all(|key| key.0 == *db));
    let mut names = Vec::from_iter(found.iter().map(|(_, name)| &**name));
    // The order of a hash set is not reproducible.
    names.sort_unstable();
    lock_set(hasher, names, only_db)
}
