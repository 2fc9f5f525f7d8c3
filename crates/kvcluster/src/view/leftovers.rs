//! Keys that this node has in slots of other nodes, and that are to be deleted.

use super::View;
use crate::output::{Outbox, Output};
use crate::slots::SlotSet;
use kvshard::keyspace::slot::SlotId;

impl View {
    pub(crate) fn abandoned(&self) -> &SlotSet {
        &self.abandoned
    }

    pub(crate) fn set_abandoned(&mut self, slots: SlotSet) {
        self.abandoned = slots;
    }

    pub(crate) fn abandon(&mut self, slots: &[SlotId]) {
        self.abandoned.extend(slots.iter().copied());
    }

    pub(crate) fn dropped(&self) -> &SlotSet {
        &self.dropped
    }

    /// A node that becomes a replica has its primary's keys, whichever those are.
    pub(crate) fn forget_leftovers(&mut self) {
        self.abandoned = SlotSet::default();
        self.dropped = SlotSet::default();
    }

    pub(crate) fn forget_disposable(&mut self, out: &mut Outbox) {
        if !std::mem::take(&mut self.abandoned).is_empty() {
            out.save();
        }
    }

    /// The slots among `slots` that have not returned to this node.
    pub(crate) fn still_gone(&self, slots: &SlotSet) -> SlotSet {
        let is_elsewhere = |slot| self.topology.owner(slot).is_some_and(|owner| owner != self.topology.own_key());
        slots.iter().filter(|slot| is_elsewhere(*slot) && !self.topology.importing.contains_key(slot)).collect()
    }

    /// Has the cores delete the keys of slots that this node has lost.
    pub(crate) fn drop_keys(&mut self, out: &mut Outbox, slots: Vec<SlotId>) {
        self.dropped.extend(slots.iter().copied());
        out.push(Output::DropKeys(slots));
    }
}
