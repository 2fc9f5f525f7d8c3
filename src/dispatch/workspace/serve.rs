//! Serves the blocked clients whose keys a transaction has filled, before any key is released. So a client that is blocked on keys
//! of several shards is served as if they were on one.

use super::{AllShards, Workplace, Workspace};
use crate::core::counters::Counters;
use crate::core::timing::Profiler;
use crate::core::view::CoreView;
use crate::dispatch::host::answer_of;
use crate::dispatch::mesh::message::Answer;
use hashbrown::HashMap;
use kvshard::keyspace::waiters::DbKey;
use kvshard::serve::Served;
use kvshard::{Change, Shard, ShardId};
use std::sync::atomic::Ordering;

impl Workspace {
    /// Serves the clients, and returns their answers with their cores. These follow the transaction's own reply.
    pub(crate) fn serve_blocked(
        &mut self,
        view: &mut CoreView,
        counters: &mut Counters,
        profiler: &mut Profiler,
    ) -> Vec<(ShardId, Answer)> {
        let is_ready = match &self.place {
            Workplace::Scratch(scratch) => scratch.waiters.has_ready(),
            Workplace::All(all) => !all.filled.is_empty(),
            Workplace::Own | Workplace::Taken(_) => false,
        };
        if !is_ready {
            return Vec::new();
        }
        if !view.may_serve() {
            // Granted keys are marked ready when they are returned to their shards.
            if let Workplace::All(AllShards { shards, filled, .. }) = &mut self.place {
                filled.drain(..).for_each(|(shard, key)| shards[shard].waiters.put_ready(key));
            }
            return Vec::new();
        }
        view.time.refresh();
        let began = view.time.nanos();
        let now = view.now();
        let mut served = Vec::new();
        let mut changes = 0;
        match &mut self.place {
            Workplace::Scratch(scratch) => {
                // Clients that need keys beyond the granted ones are reported by their shard once it has its keys back.
                changes = scratch.serve_ready(now, Some(&|_| false), &mut served);
                served.retain(|one| matches!(one, Served::Done { .. }));
                self.log.iter_mut().for_each(|log| log.take_from_scratch(scratch));
                self.events.append(&mut scratch.take_events());
            }
            Workplace::All(AllShards { shards, filled, .. }) => {
                let mut filled = std::mem::take(filled);
                let are_joined = view.config().has(Change::BlockedRunsAgain);
                if are_joined {
                    filled.sort_by_key(|(shard, _)| *shard);
                    leave_to_own_cores(&filled, shards);
                }
                for keys in filled.chunk_by(|one, next| are_joined && one.0 == next.0) {
                    let shard = keys[0].0;
                    keys.iter().for_each(|(_, key)| shards[shard].waiters.put_ready(key.clone()));
                    changes += shards[shard].serve_ready(now, None, &mut served);
                    self.log.iter_mut().for_each(|log| log.take_from_shard(shard, &mut shards[shard]));
                    self.events.append(&mut shards[shard].take_events());
                }
            }
            Workplace::Own | Workplace::Taken(_) => {}
        }
        view.count_dirty(changes);
        let nanos = (view.time.nanos() - began) / served.len().max(1) as u64;
        served.into_iter().map(|one| answer_of(view, counters, profiler, one, nanos)).collect()
    }
}

/// Marks the clients that have `filled` keys on several shards, so that their own cores serve them. No shard sees all those keys.
fn leave_to_own_cores(filled: &[(ShardId, DbKey)], shards: &[Box<Shard>]) {
    if filled.iter().all(|(shard, _)| *shard == filled[0].0) {
        return;
    }
    let mut first_shards = HashMap::new();
    for (shard, key) in filled {
        for waiter in shards[*shard].waiters.of_key(key) {
            if *first_shards.entry(waiter.client).or_insert(*shard) != *shard {
                waiter.remote.store(true, Ordering::Relaxed);
            }
        }
    }
}
