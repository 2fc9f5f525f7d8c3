//! A core's slots that are changing their node: it [`export`]s them, and deletes the keys of those that the node has lost.

mod export;

use super::host::release_waiter;
use super::upkeep::evict::Evictor;
use crate::core::Core;
use crate::core::store::Store;
use crate::core::subscribers::Message;
use crate::core::view::CoreView;
use crate::dispatch::host::Host;
use crate::dispatch::mesh::Mesh;
use crate::dispatch::outlook::{Outlook, SHORT_SLEEP};
use crate::dispatch::queue::WorkQueue;
use crate::dispatch::txn::Transactions;
use crate::exchange::durability::Until;
use crate::exchange::peers::ToPeers;
use kvcluster::slot_map::SlotAccess;
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::waiters::Waiter;

/// Keys of lost slots that a core deletes per turn: about 0.2 ms of work, for which the clients that it redirects have to wait.
const DROPPED_A_TURN: usize = 200;

#[derive(Default)]
pub(crate) struct MovingSlots {
    /// Slots whose keys must be deleted because another node owns them.
    slots_to_drop: Vec<SlotId>,
    /// Progress of copying slots to another node; `None` if no slots are being exported.
    exporting: Option<export::Exporting>,
    snapshotting: Option<export::Snapshotting>,
}

impl MovingSlots {
    #[inline]
    pub(crate) fn outlook(&self) -> Outlook {
        let is_dropping = !self.slots_to_drop.is_empty();
        (Outlook::UNDER_WAY | Outlook::OWN_THREAD).when(is_dropping || self.exporting.is_some())
            | Outlook::UNDER_WAY.when(self.snapshotting.is_some())
            | Outlook::due_in(SHORT_SLEEP).when(is_dropping)
    }

    /// Schedules the deletion of the keys in `slots`; each turn deletes some.
    pub(crate) fn drop_keys(&mut self, view: &CoreView, slots: &[SlotId]) {
        self.slots_to_drop.extend(view.own_slots(slots.iter().copied()));
    }

    /// Deletes some keys of the slots in `slots_to_drop`. The core sleeps briefly between two calls, so that threads that wake on
    /// its CPU need not wait for the scheduler's next tick.
    /// True if the shard may have events.
    pub(crate) fn continue_dropping(&mut self, view: &CoreView, store: &mut Store, queue: &WorkQueue) -> bool {
        if self.slots_to_drop.is_empty() || !queue.has_all_entries() {
            return false;
        }
        let mut left = DROPPED_A_TURN;
        let map = view.slots().cloned();
        let Some(shard) = store.shard_mut() else { return false };
        while let Some(slot) = self.slots_to_drop.last().copied().filter(|_| left > 0) {
            // The node may have regained the slot.
            let stays = map.as_ref().is_some_and(|map| map.has_keys(slot));
            let dropped = if stays { 0 } else { shard.drop_slot(slot, left) };
            left -= dropped;
            if left > 0 {
                self.slots_to_drop.pop();
            }
        }
        view.count_dirty((DROPPED_A_TURN - left) as u64);
        true
    }
}

/// After the slot map has changed, unblocks or unsubscribes the clients whose keys or channels are in slots that this node
/// has lost.
pub(crate) fn redirect_waiting(core: &mut Core, mesh: &mut Mesh, evictor: &mut Evictor) {
    if core.store.shard().is_none() || !core.view.take_slot_change() {
        return;
    }
    let (Some(map), Some(shard)) = (core.view.slots().cloned(), core.store.shard_mut()) else { return };
    let refusal = |waiter: &Waiter| {
        let key = kvshard::keyspace::waiters::awaited_keys(waiter.spec, waiter.args.args()).first().copied()?;
        map.refusal_to_wait(SlotId::of_key(waiter.args.args().at(key)), SlotAccess { writes: true, ..SlotAccess::default() })
    };
    let refused = shard.waiters.all().into_iter().filter_map(|waiter| Some((refusal(&waiter)?, waiter)));
    let released: Vec<_> = refused.filter(|(_, waiter)| waiter.claim()).collect();
    released.iter().for_each(|(_, waiter)| shard.waiters.remove(waiter.client));
    evictor.follow_imports(&map);
    // Behind the messages that wait for the disk: their publishers have counted the subscribers.
    core.subscribers.show(&core.view, &mut core.connections, &Until::default(), Message::SlotsChanged);
    released
        .iter()
        .for_each(|(error, waiter)| release_waiter(&core.view, &mut core.counters, &mut core.profiler, mesh, waiter, error));
}

/// Reports to the peers executor the slots in which this core has keys.
pub(crate) fn report_slots(host: &mut Host) {
    let own = host.core.view.own_slots(kvcluster::slots::all());
    let node = host.core.view.node().clone();
    host.with_shard_or_later(move |shard| {
        let slots = own.iter().zip(shard.count_in_slots(&own)).filter(|(_, keys)| *keys > 0).map(|(slot, _)| *slot);
        node.replication.tell(ToPeers::SlotsWithKeys(slots.collect()));
    });
}

/// Deletes all keys of the node at once, and reports that to the peers executor.
pub(crate) fn drop_all_keys(view: &CoreView, mesh: &mut Mesh, txns: &mut Transactions) {
    txns.with_all_shards(view, mesh, |core, _, shards| {
        for slot in kvcluster::slots::all() {
            let dropped = shards[core.view.hasher().shard_of(slot)].drop_slot(slot, usize::MAX);
            core.view.count_dirty(dropped as u64);
        }
        core.view.node().replication.tell(ToPeers::AllKeysDropped);
    });
}
