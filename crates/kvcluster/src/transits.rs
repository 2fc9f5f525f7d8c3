//! On a replica: the slots that its primary has reported as moving. The replica continues these moves if it takes over.

use crate::node::NodeId;
use crate::output::Outbox;
use crate::view::View;
use kvshard::Args;
use kvshard::keyspace::slot::SlotId;
use std::collections::BTreeMap;

/// What the primary has said about a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Transit {
    /// SETSLOT MIGRATING.
    Migrating { to: NodeId },
    /// SETSLOT IMPORTING.
    Importing { from: NodeId },
    /// An atomic migration, named `job`, is copying the slot. The source still has all keys.
    Copying { from: NodeId, job: NodeId },
    /// The primary has taken the slot, but has not said so on the bus yet.
    Imported { from: NodeId },
}

#[derive(Default)]
pub(crate) struct Transits {
    notes: BTreeMap<SlotId, Transit>,
}

impl Transits {
    /// `args`: the primary's CLUSTER SETSLOT.
    pub(crate) fn note_slot_state(&mut self, view: &View, slot: SlotId, args: Args<'_>) {
        let named = args.get(4).and_then(NodeId::parse);
        let is_primary = named.is_some() && named == view.topology.own().primary.map(|primary| view.topology.get(primary).id);
        let transit = match (args.at(3).to_ascii_lowercase().as_slice(), self.notes.remove(&slot)) {
            (b"migrating", _) => named.map(|to| Transit::Migrating { to }),
            (b"importing", _) => named.map(|from| Transit::Importing { from }),
            (b"node", Some(Transit::Importing { from } | Transit::Imported { from })) if is_primary => {
                Some(Transit::Imported { from })
            }
            // The keys are on the target, so clients must be sent there until its claim arrives.
            (b"node", Some(Transit::Migrating { .. })) if !is_primary => named.map(|to| Transit::Migrating { to }),
            _ => None,
        };
        self.notes.extend(transit.map(|transit| (slot, transit)));
    }

    pub(crate) fn note_import(&mut self, from: NodeId, job: NodeId, slots: Vec<SlotId>) {
        self.notes.extend(slots.into_iter().map(|slot| (slot, Transit::Copying { from, job })));
    }

    pub(crate) fn note_end_of_import(&mut self, ended: NodeId, has_succeeded: bool) {
        // After a failure the primary deletes the keys, and the stream has these deletions.
        self.notes.retain(|_, transit| match *transit {
            Transit::Copying { from, job } if job == ended => {
                *transit = Transit::Imported { from };
                has_succeeded
            }
            _ => true,
        });
    }

    pub(crate) fn clear(&mut self) {
        self.notes.clear();
    }

    /// Replaces the notes by these moves, each with the node on the other side.
    pub(crate) fn replace(&mut self, migrating: BTreeMap<SlotId, NodeId>, importing: BTreeMap<SlotId, NodeId>) {
        self.notes = migrating.into_iter().map(|(slot, to)| (slot, Transit::Migrating { to })).collect();
        self.notes.extend(importing.into_iter().map(|(slot, from)| (slot, Transit::Importing { from })));
    }

    /// Drops the notes on slots whose move the bus has confirmed, and all of them if this node is no replica any more.
    pub(crate) fn forget_ended(&mut self, view: &View) {
        let topology = &view.topology;
        let primary = view.topology.own().primary;
        self.notes.retain(|slot, transit| {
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
    pub(crate) fn inherit(&mut self, view: &mut View, out: &mut Outbox) {
        let own = view.topology.own_key();
        let mut half_copied: Vec<SlotId> = view.still_gone(view.abandoned()).iter().collect();
        for (slot, transit) in std::mem::take(&mut self.notes) {
            let owner = view.topology.owner(slot);
            // The other node may have been replaced too.
            let primary_of = |id| view.topology.primary_of(view.topology.find(id)?).filter(|primary| *primary != own);
            match transit {
                Transit::Migrating { to } if owner == Some(own) => {
                    let to = primary_of(to);
                    view.topology.migrating.extend(to.map(|to| (slot, to)));
                }
                _ if owner == Some(own) => {}
                Transit::Importing { from } => {
                    let from = primary_of(from);
                    view.topology.importing.extend(from.map(|from| (slot, from)));
                }
                Transit::Imported { from } if owner == primary_of(from) => view.topology.assign(slot, Some(own)),
                Transit::Copying { .. } => half_copied.push(slot),
                Transit::Migrating { .. } | Transit::Imported { .. } => {}
            }
        }
        if view.is_in_group() {
            // The record has taken these slots from the shard before the bus has named their owner.
            half_copied.extend(view.abandoned().iter().filter(|slot| view.topology.owner(*slot).is_none()));
        }
        let outdated = view.take_outdated();
        half_copied.extend(view.still_gone(&outdated).iter());
        half_copied.sort_unstable();
        half_copied.dedup();
        if !half_copied.is_empty() {
            view.drop_keys(out, half_copied);
        }
    }
}
