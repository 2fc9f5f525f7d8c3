//! Serves the blocked clients whose keys a transaction has filled, before any key is released. So a client that is blocked on keys
//! of several shards is served as if they were on one.

use super::{AllShards, Workplace, Workspace, scratch};
use crate::core::Core;
use crate::dispatch::host::answer_of;
use crate::dispatch::mesh::message::Answer;
use crate::dispatch::mesh::transfer::{LockSet, Scope, lock_set};
use hashbrown::HashSet;
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::waiters::DbKey;
use kvshard::serve::Served;
use kvshard::{Shard, ShardId};

impl Workspace {
    /// Serves the clients, and returns their answers with their cores. These follow the transaction's own reply.
    pub(crate) fn serve_blocked(&mut self, core: &mut Core, locks: &LockSet) -> Vec<(ShardId, Answer)> {
        let Core { view, store, counters, profiler, .. } = core;
        let is_ready = match &self.place {
            Workplace::Scratch(scratch) => scratch.waiters.has_ready(),
            Workplace::All(all) => !all.filled.is_empty(),
            Workplace::Own | Workplace::Taken(_) => false,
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
                    log.take_from_scratch(scratch);
                }
                self.events.append(&mut scratch.take_events());
            }
        };
        match &mut self.place {
            Workplace::Scratch(scratch) => serve(scratch, locks),
            Workplace::All(AllShards { shards, filled, .. }) => {
                let scratch = store.scratch_mut();
                let gathered = keys_of_waiters(shards, filled);
                scratch::begin_among(shards, scratch, keeps_effects);
                scratch::gather(shards, scratch, &gathered);
                gather_waiters(shards, scratch, &gathered);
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
            Workplace::Own | Workplace::Taken(_) => {}
        }
        // The other clients are reported by their shards, once these have their keys back.
        served.retain(|one| matches!(one, Served::Done { .. }));
        let nanos = (view.time.nanos() - began) / served.len().max(1) as u64;
        served.into_iter().map(|one| answer_of(view, counters, profiler, one, nanos)).collect()
    }
}

/// The `filled` keys, those that their clients need with them, and so on.
fn keys_of_waiters(shards: &[Box<Shard>], filled: &[DbKey]) -> LockSet {
    let hasher = &shards[0].hasher;
    let mut found = HashSet::<DbKey>::from_iter(filled.iter().cloned());
    let mut keys = filled.to_vec();
    let mut clients = HashSet::new();
    let mut visited = 0;
    while let Some(key) = keys.get(visited).cloned() {
        visited += 1;
        let waiters = shards[hasher.shard_of(SlotId::of_key(&key.1))].waiters.of_key(&key);
        let needed =
            waiters.filter(|waiter| clients.insert(waiter.client)).flat_map(|waiter| waiter.keys_needed_together(hasher));
        keys.extend(needed.map(|name| (key.0, Box::from(name))).filter(|key| found.insert(key.clone())));
    }
    let only_db = Some(filled[0].0).filter(|db| filled.iter().all(|key| key.0 == *db));
    lock_set(hasher, keys.iter().map(|(_, name)| &**name).collect(), only_db)
}

fn gather_waiters(shards: &[Box<Shard>], scratch: &mut Shard, locks: &LockSet) {
    for (shard, scope) in locks {
        if let Scope::Keys { keys, db } = scope {
            for waiters in shards[*shard].grant_waiters(keys, *db) {
                scratch.waiters.add_granted(waiters);
            }
        }
    }
}
