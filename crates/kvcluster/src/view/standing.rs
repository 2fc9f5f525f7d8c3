//! What a replica's data is good for, if it has to take over: the bus may know of changes that its stream has not brought yet.

use super::{Progress, View};
use crate::output::Outbox;
use crate::packet::Head;
use crate::slots::SlotSet;
use crate::topology::NodeKey;
use kvshard::keyspace::ClientId;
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
}

impl View {
    /// Whether this replica has none of its shard's data.
    pub(crate) fn lacks_data(&self) -> bool {
        self.is_replica() && (self.standing.is_unsynchronized || self.progress.is_empty)
    }

    /// Call this before following `primary`. redis-server 7.0 has no shard ids; for such a node `is_heir` decides.
    pub(crate) fn change_standing(&mut self, primary: NodeKey, is_heir: bool) {
        let own = self.topology.own();
        if own.primary != Some(primary) {
            let stays = self.topology.get(primary).shard_id.map_or(is_heir, |id| own.shard_id == Some(id));
            self.standing = Standing::new(self.standing.is_unsynchronized || !stays);
            self.progress.is_linked = false;
        }
    }

    pub(crate) fn set_progress(&mut self, out: &mut Outbox, progress: Progress) {
        self.progress = progress;
        if self.progress.is_linked || !self.is_replica() {
            if std::mem::take(&mut self.standing.is_unsynchronized) {
                out.save();
            }
            if self.standing.outdated_until.is_some_and(|until| self.progress.offset >= until) {
                self.take_outdated();
            }
        }
    }

    /// The link on which to ask the primary to confirm a loss. The doubt must end soon, as MIGRATE may bring new keys into the same
    /// slots.
    pub(crate) fn link_to_confirm_loss(&self) -> Option<ClientId> {
        let is_unconfirmed = self.standing.outdated_until.is_none() && !self.standing.outdated.is_empty();
        let primary = self.topology.get(self.topology.own().primary?);
        primary.link.filter(|_| is_unconfirmed && primary.ping_sent_ms == 0)
    }

    pub(crate) fn confirm_outdated(&mut self, sender: NodeKey, head: &Head) {
        if self.topology.own().primary != Some(sender) || self.standing.outdated.is_empty() {
            return;
        }
        let is_disputed = |slot| head.slots.contains(slot) && self.topology.owner(slot) != Some(sender);
        if !self.standing.outdated.iter().any(is_disputed) {
            // A primary that has restarted counts from 0 again.
            self.standing.outdated_until = Some(head.offset.min(self.standing.outdated_until.unwrap_or(u64::MAX)));
        }
    }

    pub(crate) fn primary_has_lost(&mut self, slot: SlotId) {
        self.standing.outdated.insert(slot);
        self.standing.outdated_until = None;
    }

    pub(crate) fn take_outdated(&mut self) -> SlotSet {
        self.standing.outdated_until = None;
        std::mem::take(&mut self.standing.outdated)
    }

    /// The offset by which siblings of any make rank this node. One that has skipped writes is ahead only of those without data.
    pub(crate) fn announced_offset(&self) -> u64 {
        if self.lacks_data() {
            0
        } else if self.progress.has_skipped_writes {
            self.progress.offset.min(1)
        } else {
            self.progress.offset
        }
    }
}
