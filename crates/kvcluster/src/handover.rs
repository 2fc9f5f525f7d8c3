//! The last step of an import: the target owns the slots, but serves them only once it knows that the source will not reclaim them.
//!
//! A target may stall or be cut off before its claim has left. The source then reclaims the slots, and writes that the target had
//! acknowledged would be lost.

use super::node::NodeId;
use super::packet::{Head, Kind};
use super::slots::SlotSet;
use super::topology::NodeKey;
use super::{Cluster, TICK_MS};

/// Imported slots that their source may still claim. Their clients wait.
pub(super) struct Handover {
    pub slots: SlotSet,
    source: NodeId,
    /// The source has reserved this epoch, so a heartbeat with a lower current epoch is from before the migration.
    epoch: u64,
    /// Counts down while a majority answers this node. By 0 it has brought the claim to the source, or a reclaim to this node.
    ticks_left: u64,
}

impl Cluster {
    /// Call this after the claim is broadcast, so that the answers to the pings reflect it.
    pub(super) fn begin_handover(&mut self, source: NodeId, slots: SlotSet, epoch: u64) {
        let ticks_left = self.reclaim_delay_ms().unsigned_abs() / TICK_MS;
        self.handovers.push(Handover { slots, source, epoch, ticks_left });
        self.established().into_iter().for_each(|(link, _)| self.beat(link, Kind::Ping));
    }

    /// Ends the handovers whose source, by this heartbeat, has given the slots up.
    pub(super) fn confirm_handovers(&mut self, sender: NodeKey, head: &Head) {
        self.end_handovers(|cluster, handover| {
            // A replica advertises its primary's slots.
            let follows = head.primary == Some(cluster.topology.own().id);
            handover.source == cluster.topology.get(sender).id
                && head.current_epoch >= handover.epoch
                && (follows || handover.slots.is_disjoint(&head.slots))
        });
    }

    /// Ends the handovers that need no answer any more, and pings the sources of the others.
    pub(super) fn watch_handovers(&mut self) {
        if self.handovers.is_empty() {
            return;
        }
        if self.topology.iter().filter(|(_, node)| node.is_voter() && node.ping_sent_ms == 0).count() >= self.quorum() {
            self.handovers.iter_mut().for_each(|handover| handover.ticks_left -= 1);
        }
        self.end_handovers(|Cluster { topology, .. }, handover| {
            let has_failed = topology.find(handover.source).is_none_or(|source| topology.get(source).has_failed());
            let is_lost = handover.slots.is_disjoint(&topology.own().slots);
            has_failed || is_lost || handover.ticks_left == 0
        });
        for (link, key) in self.established() {
            let node = self.topology.get(key);
            if node.ping_sent_ms == 0 && self.handovers.iter().any(|handover| handover.source == node.id) {
                self.beat(link, Kind::Ping);
            }
        }
    }

    fn end_handovers(&mut self, is_over: impl Fn(&Cluster, &Handover) -> bool) {
        while let Some(at) = self.handovers.iter().position(|handover| is_over(self, handover)) {
            self.handovers.remove(at);
            self.is_map_old = true;
        }
    }
}
