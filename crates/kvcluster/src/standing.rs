//! What a replica's data is good for, if it has to take over: the bus may know of changes that its stream has not brought yet.

use super::Cluster;
use super::packet::{Head, Kind};
use super::slots::SlotSet;
use super::topology::NodeKey;
use kvshard::keyspace::slot::SlotId;

#[derive(Default)]
pub(super) struct Standing {
    /// The node has not synchronized since it joined its shard, so its keys and its offset are another shard's.
    is_unsynchronized: bool,
    /// Slots that the primary has lost, and whose keys the stream has yet to delete or to call disposable.
    outdated: SlotSet,
    /// The offset by which it will have done so; `None` until the primary has confirmed the loss.
    outdated_until: Option<u64>,
}

impl Standing {
    pub(crate) fn new(is_unsynchronized: bool) -> Standing {
        Standing { is_unsynchronized, ..Standing::default() }
    }

    pub(crate) fn is_unsynchronized(&self) -> bool {
        self.is_unsynchronized
    }

    pub(crate) fn primary_has_lost(&mut self, slot: SlotId) {
        self.outdated.insert(slot);
        self.outdated_until = None;
    }

    pub(crate) fn take_outdated(&mut self) -> SlotSet {
        self.outdated_until = None;
        std::mem::take(&mut self.outdated)
    }
}

impl Cluster {
    /// Whether this replica has none of its shard's data.
    pub(super) fn lacks_data(&self) -> bool {
        self.is_replica() && (self.standing.is_unsynchronized || self.progress.is_empty)
    }

    /// Call this before following `primary`. redis-server 7.0 has no shard ids; for such a node `is_heir` decides.
    pub(super) fn change_standing(&mut self, primary: NodeKey, is_heir: bool) {
        let own = self.topology.own();
        if own.primary != Some(primary) {
            let stays = self.topology.get(primary).shard_id.map_or(is_heir, |id| own.shard_id == Some(id));
            self.standing = Standing::new(self.standing.is_unsynchronized || !stays);
            self.progress.is_linked = false;
        }
    }

    /// Call this when the progress has changed.
    pub(super) fn update_standing(&mut self) {
        if self.progress.is_linked || !self.is_replica() {
            self.is_unsaved |= std::mem::take(&mut self.standing.is_unsynchronized);
            if self.standing.outdated_until.is_some_and(|until| self.progress.offset >= until) {
                self.standing.take_outdated();
            }
        }
    }

    /// Asks the primary to confirm a loss. The doubt must end soon, as MIGRATE may bring new keys into the same slots.
    pub(super) fn watch_outdated(&mut self) {
        if self.standing.outdated_until.is_none()
            && !self.standing.outdated.is_empty()
            && let Some(primary) = self.topology.own().primary.map(|primary| self.topology.get(primary))
            && let Some(link) = primary.link.filter(|_| primary.ping_sent_ms == 0)
        {
            self.beat(link, Kind::Ping);
        }
    }

    pub(super) fn confirm_outdated(&mut self, sender: NodeKey, head: &Head) {
        if self.topology.own().primary != Some(sender) || self.standing.outdated.is_empty() {
            return;
        }
        let is_disputed = |slot| head.slots.contains(slot) && self.topology.owner(slot) != Some(sender);
        if !self.standing.outdated.iter().any(is_disputed) {
            // A primary that has restarted counts from 0 again.
            self.standing.outdated_until = Some(head.offset.min(self.standing.outdated_until.unwrap_or(u64::MAX)));
        }
    }
}
