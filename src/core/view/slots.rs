//! A core's copy of the cluster's slot map. The statistics of a slot begin anew when it changes its node.

use super::CoreView;
use crate::core::timing::Profiler;
use kvcluster::slot_map::{Closed, SlotMap};
use kvshard::keyspace::slot::SlotId;
use std::sync::Arc;

impl CoreView {
    /// Maps slots to nodes. `None`: the node is not in a cluster.
    #[inline]
    pub(crate) fn slots(&self) -> Option<&Arc<SlotMap>> {
        self.slots.as_ref()
    }

    #[cfg(test)]
    pub(crate) fn set_slots(&mut self, map: Arc<SlotMap>) {
        self.slots = Some(map);
    }

    /// Switches to the newest slot map.
    #[cold]
    pub(crate) fn adopt_slots(&mut self, profiler: &mut Profiler) {
        let (Some(newest), Some(own)) = (&self.node.slots, &self.slots) else { return };
        let newest = newest.map().closing(&self.closed_slots);
        profiler.slot_uses.reset(|slot| newest.has_channels(slot) != own.has_channels(slot));
        self.slots_are_new |= newest.version != own.version;
        self.slots = Some(newest);
    }

    /// Whether the slot map has changed since the last call.
    pub(crate) fn take_slot_change(&mut self) -> bool {
        std::mem::take(&mut self.slots_are_new)
    }

    /// Makes commands on these slots wait until [`CoreView::open_slots`].
    pub(crate) fn close_slots(&mut self, profiler: &mut Profiler, closed: Closed) {
        self.closed_slots.push(closed);
        self.adopt_slots(profiler);
    }

    /// Undoes one [`CoreView::close_slots`]. Panics if there was none for these slots.
    pub(crate) fn open_slots(&mut self, profiler: &mut Profiler, closed: Closed) {
        let at = self.closed_slots.iter().position(|other| *other == closed).expect("they were closed on every core");
        self.closed_slots.remove(at);
        self.adopt_slots(profiler);
    }

    /// Switches to the newest slot map.
    #[inline]
    pub(crate) fn follow_slots(&mut self, profiler: &mut Profiler) {
        if let (Some(newest), Some(own)) = (&self.node.slots, self.slots())
            && newest.version() != own.version
        {
            self.adopt_slots(profiler);
        }
    }

    /// Whether another shard of the cluster has this shard channel.
    pub(crate) fn is_foreign_channel(&self, channel: &[u8]) -> bool {
        self.slots().is_some_and(|map| !map.has_channels(SlotId::of_key(channel)))
    }
}
