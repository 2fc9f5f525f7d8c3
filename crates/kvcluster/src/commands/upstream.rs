//! The CLUSTER commands that a replica finds in the stream of a Valkey primary, or of a kvcore primary.
//!
//! Both tell their replicas which slots are moving, so that a migration survives a failover. The replica only notes this, and acts
//! on it when it takes over. Until then only claims with epochs decide who owns a slot, since the stream may be ahead of the bus or far
//! behind.
//!
//! None of these commands fails: one that names an unknown node, or that this version does not know, changes nothing.

use crate::Cluster;
use crate::node::NodeId;
use crate::requests::{Question, epoch_named, ranges_named, slot};
use crate::slots::SlotSet;
use kvmachine::Level;
use kvshard::keyspace::slot::SlotId;
use kvshard::{Error, Reply};
use std::collections::BTreeMap;

impl Cluster {
    /// The primary's SETSLOT. Valkey sends it before it runs it, and kvcore afterwards.
    pub fn note_set_slot(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let args = question.args;
        let slot = slot(question.args.at(2))?;
        self.transits.note_slot_state(&self.view, slot, args);
        r.ok();
        Ok(())
    }

    /// `SYNCSLOTS ESTABLISH SOURCE <node> NAME <job> SLOTSRANGE <first> <last> …` and `SYNCSLOTS FINISH STATE <state> NAME <job> …`
    /// enclose an atomic import of Valkey's. `SYNCSLOTS DISPOSABLE <first> <last> …` has all [disposable](Cluster::disposable) slots
    /// of a kvcore, and `SYNCSLOTS CLAIM <node> <epoch> <first> <last> …` has its [claim](Cluster::claim). The other forms, and those of Redis, only report progress.
    pub fn note_sync_slots(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let args = question.args;
        let [from, job] = [4, 6].map(|at| args.get(at).and_then(NodeId::parse));
        if args.len() > 2 && args.is(2, "disposable") {
            // After a promotion the rest of the stream is still applied.
            let slots: SlotSet = ranges_named(args, 3).unwrap_or_default().into_iter().collect();
            if self.view.is_replica() && slots != *self.view.abandoned() {
                self.view.set_abandoned(slots);
                self.out.save();
            }
        } else if args.len() > 4 && args.is(2, "claim") {
            if let (Some(node), Ok(epoch), Ok(slots)) = (NodeId::parse(args.at(3)), epoch_named(args, 4), ranges_named(args, 5))
                && self.primary_id() == Some(node)
            {
                self.take_update(node, epoch, &slots.into_iter().collect());
            }
        } else if let Some((from, job)) = from.zip(job).filter(|_| args.is(2, "establish") && args.len() > 8) {
            let slots = ranges_named(args, 8).unwrap_or_default();
            self.transits.note_import(from, job, slots);
        } else if let Some(ended) = job.filter(|_| args.is(2, "finish")) {
            self.transits.note_end_of_import(ended, args.is(4, "success"));
        }
        r.ok();
        Ok(())
    }

    /// The slots whose keys a replica must delete if it takes over without getting these slots, because the keys are a partial or an
    /// outdated copy. Keys of other foreign slots stay: MIGRATE may have brought them, and they exist nowhere else.
    pub fn disposable(&self) -> SlotSet {
        let leaving = self.exports.running().into_iter().flat_map(|job| job.slots.iter());
        self.imports.arriving().chain(leaving).chain(self.view.abandoned().iter()).chain(self.view.dropped().iter()).collect()
    }

    /// The slots that move key by key, each with the last two words of the SETSLOT that has opened it.
    pub fn open_slots(&self) -> BTreeMap<SlotId, (&'static str, NodeId)> {
        let topology = &self.view.topology;
        let arriving: SlotSet = self.imports.arriving().collect();
        let leaving = topology.migrating.iter().map(|(slot, to)| (*slot, ("MIGRATING", topology.get(*to).id)));
        let importing = topology.importing.iter().filter(|(slot, _)| !arriving.contains(**slot));
        importing.map(|(slot, from)| (*slot, ("IMPORTING", topology.get(*from).id))).chain(leaving).collect()
    }

    pub fn owner_id(&self, slot: SlotId) -> Option<NodeId> {
        self.view.topology.owner(slot).map(|owner| self.view.topology.get(owner).id)
    }

    /// This node's config epoch and slots. After an import they go into the stream ahead of any write to the new slots: if the
    /// node dies before the bus has told its replica, the replica would take over without them, and nobody would serve them.
    pub fn claim(&self) -> (u64, &SlotSet) {
        (self.view.topology.own().config_epoch, &self.view.topology.own().slots)
    }

    /// `FAILOVER FORCE REPLICAID <node>`: the primary is shutting down, and has chosen its successor. All replicas get this.
    pub fn succeed_if_named(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let is_named = question.args.get(4).and_then(NodeId::parse) == Some(self.view.own_id());
        if let Some(primary) = self.view.topology.own().primary.filter(|_| is_named) {
            self.out.log(Level::Notice, "The master is shutting down and has asked this replica to take over.".to_owned());
            self.failover.begin_manually(&self.view, &mut self.bus, &mut self.out, primary, true);
        }
        r.ok();
        Ok(())
    }
}
