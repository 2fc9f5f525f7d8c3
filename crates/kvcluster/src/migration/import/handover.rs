//! The last step of an import: the target owns the slots, but serves them only once it knows that the source will not reclaim them.
//!
//! A target may stall or be cut off before its claim has left. The source then reclaims the slots, and writes that the target had
//! acknowledged would be lost.

use super::Imports;
use crate::TICK_MS;
use crate::bus::Bus;
use crate::migration::job;
use crate::node::NodeId;
use crate::output::Outbox;
use crate::packet::{Head, Kind};
use crate::slots::SlotSet;
use crate::topology::{NodeKey, Topology};
use crate::view::View;

/// Imported slots that their source may still claim. Their clients wait.
pub(super) struct Handover {
    slots: SlotSet,
    source: NodeId,
    /// The source has reserved this epoch, so a heartbeat with a lower current epoch is from before the migration.
    epoch: u64,
    /// Counts down while a majority answers this node. By 0 it has brought the claim to the source, or a reclaim to this node.
    ticks_left: u64,
}

impl Imports {
    /// Call this after the claim is broadcast, so that the answers to the pings reflect it.
    pub(super) fn begin_handover(
        &mut self,
        view: &mut View,
        bus: &mut Bus,
        out: &mut Outbox,
        source: NodeId,
        slots: SlotSet,
        epoch: u64,
    ) {
        let ticks_left = job::reclaim_delay_ms(view).unsigned_abs() / TICK_MS;
        self.handovers.push(Handover { slots, source, epoch, ticks_left });
        view.established().into_iter().for_each(|(link, _)| bus.beat(view, out, link, Kind::Ping));
    }

    /// Ends the handovers whose source, by this heartbeat, has given the slots up.
    pub(crate) fn confirm_handovers(&mut self, view: &View, out: &mut Outbox, sender: NodeKey, head: &Head) {
        self.end_handovers(view, out, |topology, handover| {
            // A replica advertises its primary's slots.
            let follows = head.primary == Some(topology.own().id);
            handover.source == topology.get(sender).id
                && head.current_epoch >= handover.epoch
                && (follows || handover.slots.is_disjoint(&head.slots))
        });
    }

    /// Ends the handovers that need no answer any more, and pings the sources of the others.
    pub(crate) fn watch_handovers(&mut self, view: &mut View, bus: &mut Bus, out: &mut Outbox) {
        if self.handovers.is_empty() {
            return;
        }
        if view.topology.iter().filter(|(_, node)| node.is_voter() && node.ping_sent_ms == 0).count() >= view.quorum() {
            self.handovers.iter_mut().for_each(|handover| handover.ticks_left -= 1);
        }
        self.end_handovers(view, out, |topology, handover| {
            let has_failed = topology.find(handover.source).is_none_or(|source| topology.get(source).has_failed());
            let is_lost = handover.slots.is_disjoint(&topology.own().slots);
            has_failed || is_lost || handover.ticks_left == 0
        });
        for (link, key) in view.established() {
            let node = view.topology.get(key);
            if node.ping_sent_ms == 0 && self.handovers.iter().any(|handover| handover.source == node.id) {
                bus.beat(view, out, link, Kind::Ping);
            }
        }
    }

    fn end_handovers(&mut self, view: &View, out: &mut Outbox, is_over: impl Fn(&Topology, &Handover) -> bool) {
        while let Some(at) = self.handovers.iter().position(|handover| is_over(&view.topology, handover)) {
            self.handovers.remove(at);
            out.renew_map();
        }
    }

    /// Imported slots that their sources may still reclaim.
    pub(crate) fn unconfirmed(&self) -> impl Iterator<Item = &SlotSet> {
        self.handovers.iter().map(|handover| &handover.slots)
    }
}
