//! What the node as a whole has to do next: [`saves`] and rewrites, a change of role, a [`shutdown`]. The first core looks for
//! most of it; each is carried out by a transaction on all shards.

pub(crate) mod saves;
pub(crate) mod shutdown;

use super::host::release_waiter;
use super::mesh::Mesh;
use crate::core::Core;
use crate::core::view::conditions::INSTANCE_STATE_CHANGED;
use crate::dispatch::pause::Pauses;
use crate::dispatch::txn::Transactions;
use crate::exchange::order::Notice;
use crate::exchange::peers::ToPeers;
use crate::exchange::persistence::Saving;
use crate::exchange::phase::Phase;
use crate::exchange::replication::{Mode, PendingRequests};
use crate::observe::log;
use kvreplication::primary::Target;
use kvshard::Shard;
use std::sync::atomic::Ordering;

/// Handles the peers executor's requests for a pause, a role change or a snapshot. The first core calls this every turn.
pub(crate) fn check_replication(core: &mut Core, mesh: &mut Mesh, txns: &mut Transactions, pauses: &mut Pauses) {
    if !core.view.node().replication.has_pending() {
        return;
    }
    let node = core.view.node().clone();
    let replication = &node.replication;
    let persistence = &node.persistence;
    if persistence.phase() != Phase::Serving {
        return;
    }
    let PendingRequests { mode, snapshot, pause } = replication.take_pending(persistence.may_save().is_ok());
    if let Some(number) = pause {
        pauses.when_paused(core, mesh, txns, move |core| core.tell_peers(ToPeers::WritesPaused(number)));
    }
    if let Some(mode) = mode {
        txns.with_all_shards(&core.view, mesh, move |core, mesh, shards| {
            switch(core, mesh, shards, mode);
            core.tell_peers(ToPeers::Switched);
        });
    }
    if let Some((target, contents)) = snapshot {
        let saving = Saving::Replicas { streamed: target == Target::Sockets, contents };
        if persistence.begin_save(saving).is_ok() {
            log::notice(match target {
                Target::Sockets => "Background RDB transfer started",
                Target::Disk => "Background saving started",
            });
            core.requests.save(saving);
        } else {
            replication.request(|pending| pending.snapshot = pending.snapshot.or(snapshot));
        }
    }
}

/// Changes the node's replication mode, on all shards at once.
fn switch(core: &mut Core, mesh: &mut Mesh, shards: &mut [Box<Shard>], mode: Mode) {
    let node = core.view.node().clone();
    let was_replica = node.replication.is_replica();
    #[cfg(test)]
    if !was_replica && !core.view.is_feeding() && !core.view.config().appendonly {
        crate::core::trace::tell(crate::core::trace::Event::StreamIsRead(false));
    }
    node.replication.set_mode(mode);
    if node.replication.is_replica() && !was_replica {
        // Release the blocked clients: on a replica no client fills their keys.
        let waiting = shards.iter_mut().flat_map(|shard| shard.waiters.drain());
        waiting.filter(|waiter| waiter.claim()).for_each(|waiter| {
            release_waiter(&core.view, &mut core.counters, &mut core.profiler, mesh, &waiter, &INSTANCE_STATE_CHANGED)
        });
    }
    if was_replica && !mode.is_replica {
        node.replication.has_gap.store(false, Ordering::Release);
        core.journal.add_notice(Notice::Promoted);
    }
    let records = mode.feeds || node.persistence.logging.load(Ordering::Acquire);
    let replica = node.replication.role(core.view.config());
    for shard in shards {
        shard.effects.enabled = records;
        shard.settings.replica = replica;
    }
}
