//! The CLUSTER commands that a replica finds in the stream of a Valkey primary, or of a kvcore primary.
//!
//! Valkey tells its replicas which slots are moving, so that a migration survives a failover. The replica only notes this, and acts
//! on it when it takes over. Until then only claims with epochs decide who owns a slot, since the stream may be ahead of the bus or far
//! behind.
//!
//! None of these commands fails: one that names an unknown node, or that this version does not know, changes nothing.

use super::Cluster;
use super::import::epoch_named;
use super::node::NodeId;
use super::requests::{Question, ranges_named, slot};
use super::slots::SlotSet;
use kvmachine::Level;
use kvshard::keyspace::slot::SlotId;
use kvshard::{Error, Reply};
use std::collections::BTreeMap;

/// What the primary has said about a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Transit {
    /// SETSLOT MIGRATING.
    Migrating { to: NodeId },
    /// SETSLOT IMPORTING.
    Importing { from: NodeId },
    /// An atomic migration, named `job`, is copying the slot. The source still has all keys.
    Copying { from: NodeId, job: NodeId },
    /// The primary has taken the slot, but has not said so on the bus yet.
    Imported { from: NodeId },
}

impl Cluster {
    /// SETSLOT, which the primary runs itself once its replicas have acknowledged it.
    pub fn note_set_slot(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let (args, slot) = (question.args, slot(question.args.at(2))?);
        let named = args.get(4).and_then(NodeId::parse);
        let is_primary = named.is_some() && named == self.topology.own().primary.map(|primary| self.topology.get(primary).id);
        let transit = match (args.at(3).to_ascii_lowercase().as_slice(), self.inherited.remove(&slot)) {
            (b"migrating", _) => named.map(|to| Transit::Migrating { to }),
            (b"importing", _) => named.map(|from| Transit::Importing { from }),
            (b"node", Some(Transit::Importing { from } | Transit::Imported { from })) if is_primary => {
                Some(Transit::Imported { from })
            }
            // The keys are on the target, so clients must be sent there until its claim arrives.
            (b"node", Some(Transit::Migrating { .. })) if !is_primary => named.map(|to| Transit::Migrating { to }),
            _ => None,
        };
        self.inherited.extend(transit.map(|transit| (slot, transit)));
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
            if self.is_replica() && slots != self.abandoned {
                (self.abandoned, self.is_unsaved) = (slots, true);
            }
        } else if args.len() > 4 && args.is(2, "claim") {
            if let (Some(node), Ok(epoch), Ok(slots)) = (NodeId::parse(args.at(3)), epoch_named(args, 4), ranges_named(args, 5))
                && self.primary_id() == Some(node)
            {
                self.take_update(node, epoch, &slots.into_iter().collect());
            }
        } else if let Some((from, job)) = from.zip(job).filter(|_| args.is(2, "establish") && args.len() > 8) {
            let slots = ranges_named(args, 8).unwrap_or_default();
            self.inherited.extend(slots.into_iter().map(|slot| (slot, Transit::Copying { from, job })));
        } else if let Some(ended) = job.filter(|_| args.is(2, "finish")) {
            // After a failure the primary deletes the keys, and the stream has these deletions.
            self.inherited.retain(|_, transit| match *transit {
                Transit::Copying { from, job } if job == ended => {
                    *transit = Transit::Imported { from };
                    args.is(4, "success")
                }
                _ => true,
            });
        }
        r.ok();
        Ok(())
    }

    /// The slots whose keys a replica must delete if it takes over without getting these slots, because the keys are a partial or an
    /// outdated copy. Keys of other foreign slots stay: MIGRATE may have brought them, and they exist nowhere else.
    pub fn disposable(&self) -> SlotSet {
        let running = self.imports.iter().filter(|job| job.outcome.is_none()).chain(self.exports.running());
        running.flat_map(|job| job.slots.iter()).chain(self.abandoned.iter()).chain(self.dropped.iter()).collect()
    }

    /// This node's config epoch and slots. After an import they go into the stream ahead of any write to the new slots: if the
    /// node dies before the bus has told its replica, the replica would take over without them, and nobody would serve them.
    pub fn claim(&self) -> (u64, &SlotSet) {
        (self.topology.own().config_epoch, &self.topology.own().slots)
    }

    /// On a replica that has loaded a new data set: its primary announces the disposable slots anew.
    pub fn forget_disposable(&mut self) {
        self.is_unsaved |= !std::mem::take(&mut self.abandoned).is_empty();
    }

    /// `FAILOVER FORCE REPLICAID <node>`: the primary is shutting down, and has chosen its successor. All replicas get this.
    pub fn succeed_if_named(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let is_named = question.args.get(4).and_then(NodeId::parse) == Some(self.own_id());
        if let Some(primary) = self.topology.own().primary.filter(|_| is_named) {
            self.log(Level::Notice, "The master is shutting down and has asked this replica to take over.".to_owned());
            self.begin_manually(primary, true);
        }
        r.ok();
        Ok(())
    }

    /// Replaces the notes by these moves, each with the node on the other side.
    pub(super) fn note_transits(&mut self, migrating: BTreeMap<SlotId, NodeId>, importing: BTreeMap<SlotId, NodeId>) {
        self.inherited = migrating.into_iter().map(|(slot, to)| (slot, Transit::Migrating { to })).collect();
        self.inherited.extend(importing.into_iter().map(|(slot, from)| (slot, Transit::Importing { from })));
    }

    /// Drops the notes on slots whose move the bus has confirmed, and all of them if this node is no replica any more.
    pub(super) fn forget_ended_transits(&mut self) {
        let (topology, primary) = (&self.topology, self.topology.own().primary);
        self.inherited.retain(|slot, transit| {
            let is_of_primary = topology.owner(*slot) == primary;
            match transit {
                _ if primary.is_none() => false,
                Transit::Migrating { .. } => is_of_primary,
                Transit::Imported { .. } => !is_of_primary,
                Transit::Importing { .. } | Transit::Copying { .. } => true,
            }
        });
    }

    /// Continues the former primary's migrations. Called when this node has got that primary's slots.
    pub(super) fn inherit_transits(&mut self) {
        let own = self.topology.own_key();
        let mut half_copied: Vec<SlotId> = self.still_gone(&self.abandoned).iter().collect();
        for (slot, transit) in std::mem::take(&mut self.inherited) {
            let owner = self.topology.owner(slot);
            // The other node may have been replaced too.
            let primary_of = |id| self.topology.primary_of(self.topology.find(id)?).filter(|primary| *primary != own);
            match transit {
                Transit::Migrating { to } if owner == Some(own) => {
                    let to = primary_of(to);
                    self.topology.migrating.extend(to.map(|to| (slot, to)));
                }
                _ if owner == Some(own) => {}
                Transit::Importing { from } => {
                    let from = primary_of(from);
                    self.topology.importing.extend(from.map(|from| (slot, from)));
                }
                Transit::Imported { from } if owner == primary_of(from) => self.topology.assign(slot, Some(own)),
                Transit::Copying { .. } => half_copied.push(slot),
                Transit::Migrating { .. } | Transit::Imported { .. } => {}
            }
        }
        if self.is_in_group() {
            // The record has taken these slots from the shard before the bus has named their owner.
            half_copied.extend(self.abandoned.iter().filter(|slot| self.topology.owner(*slot).is_none()));
        }
        let outdated = self.standing.take_outdated();
        half_copied.extend(self.still_gone(&outdated).iter());
        half_copied.sort_unstable();
        half_copied.dedup();
        if !half_copied.is_empty() {
            self.drop_keys(half_copied);
        }
    }
}
