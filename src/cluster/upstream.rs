//! The CLUSTER commands that a replica finds in the stream of a Valkey primary, or of a kvcore primary that shuts down.
//!
//! Valkey tells its replicas which slots are moving, so that a migration survives a failover. The replica only notes this, and acts
//! on it when it takes over. Until then the bus alone decides who owns a slot, since the stream may be ahead of it or far behind.
//!
//! None of these commands fails: one that names an unknown node, or that this version does not know, changes nothing.

use super::Cluster;
use super::node::NodeId;
use super::requests::{Question, ranges_named, slot};
use crate::observe::log::Level;
use kvshard::keyspace::slot::SlotId;
use kvshard::{Error, Reply};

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
    /// enclose an atomic import. The other forms, and those of Redis, only report progress.
    pub fn note_sync_slots(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let args = question.args;
        let [from, job] = [4, 6].map(|at| args.get(at).and_then(NodeId::parse));
        if let Some((from, job)) = from.zip(job).filter(|_| args.is(2, "establish") && args.len() > 8) {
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
        let mut half_copied: Vec<SlotId> = Vec::new();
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
        if !half_copied.is_empty() {
            self.drop_keys(half_copied);
        }
    }
}
