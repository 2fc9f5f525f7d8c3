//! What a search across the cluster needs to know of it: the primaries, how to talk to them, and whose keys each has.

use crate::Cluster;
use crate::node::{Flags, ID_BYTES, NodeId};
use crate::slots::{SET_BYTES, SlotSet};
use crate::topology::Topology;
use kvmachine::Address;
use kvshard::keyspace::slot::{SLOTS, SlotId};
use std::collections::BTreeSet;

pub type Secret = [u8; 32];

/// What a node tells the kvcore nodes of its cluster in each heartbeat.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Advert {
    /// Their connections to its client port must name this, and prove a password with it. It is new at each start.
    pub secret: Secret,
    /// Of its definitions of indexes.
    pub digest: u64,
}

pub struct Primary<'a> {
    pub id: NodeId,
    pub is_own: bool,
    /// The client port that is like the bus, with TLS or without.
    pub address: Address,
    /// `None`: it is another server or an older release, or has not been heard yet.
    pub advert: Option<Advert>,
    pub is_failing: bool,
    pub slots: &'a SlotSet,
}

/// The slots whose keys a primary serves.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Coverage {
    pub owned: SlotSet,
    /// The slots that leave or arrive key by key, and the targets of the former.
    pub migrating: SlotSet,
    pub importing: SlotSet,
    pub targets: BTreeSet<NodeId>,
}

impl Coverage {
    /// `arriving`: the slots of atomic imports, whose keys are only copies so far.
    pub(crate) fn of(topology: &Topology, arriving: &SlotSet) -> Coverage {
        let owned = &topology.own().slots;
        let migrating = topology.migrating.iter().filter(|(slot, _)| owned.contains(**slot));
        Coverage {
            owned: owned.clone(),
            migrating: migrating.clone().map(|(slot, _)| *slot).collect(),
            importing: topology.importing.keys().copied().filter(|slot| !arriving.contains(*slot)).collect(),
            targets: migrating.map(|(_, target)| topology.get(*target).id).collect(),
        }
    }

    pub fn is_stable(&self) -> bool {
        self.migrating.is_empty() && self.importing.is_empty()
    }

    /// Whether the primaries have each key of this slot, or of all slots, once. A source may still own a slot that it has emptied.
    pub fn is_complete(all: &[Coverage], slot: Option<SlotId>) -> bool {
        let mut owned = SlotSet::default();
        let mut whole = SlotSet::default();
        for coverage in all {
            let own = coverage.owned.symmetric_difference(&coverage.migrating);
            if !own.is_disjoint(&whole) {
                return false;
            }
            whole = whole.union(&own);
            owned = owned.union(&coverage.owned);
        }
        slot.map_or(owned.len() == usize::from(SLOTS), |slot| owned.contains(slot))
    }

    /// The owned slots; unless it is stable, also the other two sets and the targets.
    pub fn to_bytes(&self) -> Vec<u8> {
        let sets = [&self.owned, &self.migrating, &self.importing].map(|set| &set.as_bytes()[..]);
        let mut bytes = sets[..if self.is_stable() { 1 } else { 3 }].concat();
        bytes.extend(self.targets.iter().flat_map(NodeId::as_bytes));
        bytes
    }

    /// What is missing counts as empty.
    pub fn of_bytes(bytes: &[u8]) -> Coverage {
        let [owned, migrating, importing] =
            [0, 1, 2].map(|at| bytes.as_chunks().0.get(at).map(SlotSet::of_bytes).unwrap_or_default());
        let targets = bytes.get(3 * SET_BYTES..).unwrap_or_default().chunks(ID_BYTES).filter_map(NodeId::parse).collect();
        Coverage { owned, migrating, importing, targets }
    }
}

impl Cluster {
    /// Tells the other nodes at once if it has changed.
    pub fn advertise(&mut self, advert: Advert) {
        if self.view.topology.own_mut().advert.replace(advert) != Some(advert) && !self.is_replica() {
            self.bus.broadcast_pong(&mut self.view, &mut self.out, false);
        }
    }

    /// In the order of their ids.
    pub fn primaries(&self) -> impl Iterator<Item = Primary<'_>> {
        self.view.topology.iter().filter(|(_, node)| node.is_primary() && !node.is_in_handshake()).map(|(key, node)| Primary {
            id: node.id,
            is_own: key == self.view.topology.own_key(),
            address: self.view.address_of(key, self.view.config().tls_cluster),
            advert: node.advert,
            // FAILED outlasts a primary's return by some time.
            is_failing: node.flags.any(Flags::SUSPECTED.with(Flags::FAILED))
                && self.view.now() - node.heard_ms > self.view.timeout_ms(),
            slots: &node.slots,
        })
    }

    /// Whether an atomic migration from this node is under way.
    pub fn is_exporting(&self) -> bool {
        self.exports.is_running()
    }

    /// Whether its slots are changing their owner right now.
    pub fn is_handing_over_slots(&self) -> bool {
        self.view.closed_slots().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_slot_needs_one_owner() {
        let of = |owned: std::ops::Range<u16>, migrating: &[u16]| {
            let coverage = Coverage {
                owned: owned.map(SlotId).collect(),
                migrating: migrating.iter().copied().map(SlotId).collect(),
                ..Coverage::default()
            };
            Coverage::of_bytes(&coverage.to_bytes())
        };
        for (first, is_complete) in [
            (of(0..9, &[]), true),
            (of(0..9, &[8]), true),
            (of(0..10, &[9]), true),
            (of(0..10, &[]), false),
            (of(0..8, &[]), false),
        ] {
            assert_eq!(Coverage::is_complete(&[first.clone(), of(9..SLOTS, &[])], None), is_complete, "{first:?}");
        }
        assert_eq!([8, 9].map(|slot| Coverage::is_complete(&[of(0..9, &[])], Some(SlotId(slot)))), [true, false]);
    }
}
