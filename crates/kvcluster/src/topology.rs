//! Cluster membership and slot ownership.
//!
//! Every slot has at most one owner. The owner table and [`Node::slots`] stay consistent because only this module changes them.

use super::node::{Flags, Node, NodeId};
#[cfg(test)]
use super::slots;
use super::slots::SlotSet;
use kvshard::keyspace::slot::{SLOTS, SlotId};
use slab::Slab;
use std::collections::BTreeMap;

/// A node's handle in the [`Topology`]. Removing the node removes all references to its key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct NodeKey(u32);

pub(crate) struct Topology {
    nodes: Slab<Node>,
    by_id: BTreeMap<NodeId, NodeKey>,
    own: NodeKey,
    /// The owner of each slot, indexed by slot.
    owners: Box<[Option<NodeKey>]>,
    /// Slots that their recorded owner has stopped claiming; the new owner is not known yet.
    pub unclaimed: SlotSet,
    /// Slots in the MIGRATING state with their target nodes, and in the IMPORTING state with their source nodes.
    pub migrating: BTreeMap<SlotId, NodeKey>,
    pub importing: BTreeMap<SlotId, NodeKey>,
    /// See [`Cluster::set_wall_offset`](crate::Cluster::set_wall_offset).
    pub wall_offset_ms: i64,
}

impl Topology {
    /// A cluster of one node.
    pub(crate) fn new(own: Node) -> Topology {
        let mut nodes = Slab::new();
        let id = own.id;
        let own = NodeKey(nodes.insert(own) as u32);
        Topology {
            nodes,
            by_id: BTreeMap::from([(id, own)]),
            own,
            owners: vec![None; usize::from(SLOTS)].into(),
            unclaimed: SlotSet::default(),
            migrating: BTreeMap::new(),
            importing: BTreeMap::new(),
            wall_offset_ms: 0,
        }
    }

    /// A steady time as users and other nodes see it: milliseconds since 1970. 0 and less stand for "never", and stay.
    pub(crate) fn wall_ms(&self, steady_ms: i64) -> i64 {
        if steady_ms > 0 { steady_ms + self.wall_offset_ms } else { steady_ms }
    }

    // ---- nodes ----

    pub(crate) fn own_key(&self) -> NodeKey {
        self.own
    }

    pub(crate) fn own(&self) -> &Node {
        self.get(self.own)
    }

    pub(crate) fn own_mut(&mut self) -> &mut Node {
        self.get_mut(self.own)
    }

    pub(crate) fn get(&self, key: NodeKey) -> &Node {
        self.nodes.get(key.0 as usize).expect("a key is forgotten with its node")
    }

    pub(crate) fn get_mut(&mut self, key: NodeKey) -> &mut Node {
        self.nodes.get_mut(key.0 as usize).expect("a key is forgotten with its node")
    }

    pub(crate) fn find(&self, id: NodeId) -> Option<NodeKey> {
        self.by_id.get(&id).copied()
    }

    /// All nodes, ordered by id.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (NodeKey, &Node)> {
        self.by_id.values().map(|key| (*key, self.get(*key)))
    }

    /// The keys of all nodes except this one, ordered by id.
    pub(crate) fn others(&self) -> Vec<NodeKey> {
        self.by_id.values().copied().filter(|key| *key != self.own).collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Adds a node. Its id must not be in use.
    pub(crate) fn add(&mut self, node: Node) -> NodeKey {
        let id = node.id;
        let key = NodeKey(self.nodes.insert(node) as u32);
        let known = self.by_id.insert(id, key);
        assert!(known.is_none(), "a name belongs to one node");
        key
    }

    /// Removes a node and all references to it. Returns the node; the caller closes its connections.
    pub(crate) fn remove(&mut self, key: NodeKey) -> Node {
        assert!(key != self.own, "this node stays");
        self.give_up_slots(key);
        self.migrating.retain(|_, to| *to != key);
        self.importing.retain(|_, from| *from != key);
        let node = self.nodes.remove(key.0 as usize);
        self.by_id.remove(&node.id);
        for (_, other) in &mut self.nodes {
            other.reports.remove(&key);
            other.primary.take_if(|primary| *primary == key);
        }
        node
    }

    /// Changes a node's id. The new id must not belong to another node.
    pub(crate) fn rename(&mut self, key: NodeKey, id: NodeId) {
        let old = std::mem::replace(&mut self.get_mut(key).id, id);
        self.by_id.remove(&old);
        let known = self.by_id.insert(id, key);
        assert!(known.is_none(), "a name belongs to one node");
    }

    // ---- roles ----

    /// The replicas of a primary, ordered by id.
    pub(crate) fn replicas(&self, primary: NodeKey) -> impl Iterator<Item = (NodeKey, &Node)> {
        self.iter().filter(move |(_, node)| node.primary == Some(primary))
    }

    /// The node itself if it is a primary; otherwise its primary, if known.
    pub(crate) fn primary_of(&self, key: NodeKey) -> Option<NodeKey> {
        let node = self.get(key);
        if node.is_primary() { Some(key) } else { node.primary }
    }

    /// Makes a node a primary. Returns false if it already was one.
    pub(crate) fn promote(&mut self, key: NodeKey) -> bool {
        let is_own = key == self.own;
        let node = self.get_mut(key);
        if node.is_primary() {
            return false;
        }
        node.flags.set(Flags::REPLICA, false);
        node.flags.set(Flags::PRIMARY, true);
        // A vote about its earlier time as a primary must not delay the next failover.
        node.voted_ms = 0;
        if node.primary.take().is_some() && !is_own {
            node.flags.set(Flags::MIGRATE_TO, true);
        }
        true
    }

    /// Makes a node a replica. It must not have slots any more.
    pub(crate) fn follow(&mut self, key: NodeKey, primary: NodeKey) {
        let node = self.get_mut(key);
        node.flags.set(Flags::PRIMARY.with(Flags::MIGRATE_TO), false);
        node.flags.set(Flags::REPLICA, true);
        node.primary = Some(primary);
        self.get_mut(primary).flags.set(Flags::MIGRATE_TO, true);
    }

    // ---- slots ----

    pub(crate) fn owner(&self, slot: SlotId) -> Option<NodeKey> {
        self.owners[usize::from(slot.0)]
    }

    /// Whether any node may claim the slot, whatever its epoch.
    pub(crate) fn is_free(&self, slot: SlotId) -> bool {
        self.owner(slot).is_none() || self.unclaimed.contains(slot)
    }

    /// Assigns a slot to a node (`None`: unassigns it), regardless of the previous owner.
    pub(crate) fn assign(&mut self, slot: SlotId, to: Option<NodeKey>) {
        self.unclaimed.remove(slot);
        if let Some(before) = std::mem::replace(&mut self.owners[usize::from(slot.0)], to) {
            self.get_mut(before).slots.remove(slot);
        }
        let Some(to) = to else { return };
        // In a cluster with replicas, a primary becomes a target for replica migration when it gets its first slot.
        if self.get(to).slots.is_empty() && self.iter().any(|(_, node)| node.primary.is_some()) {
            self.get_mut(to).flags.set(Flags::MIGRATE_TO, true);
        }
        self.get_mut(to).slots.insert(slot);
    }

    pub(crate) fn give_up_slots(&mut self, key: NodeKey) {
        let slots: Vec<SlotId> = self.get(key).slots.iter().collect();
        slots.into_iter().for_each(|slot| self.assign(slot, None));
    }

    /// Runs of neighbouring slots with one owner: the first and the last slot, and the owner.
    #[cfg(test)]
    pub(crate) fn ranges(&self) -> Vec<(u16, u16, NodeKey)> {
        slots::runs(slots::all().filter_map(|slot| Some((slot, self.owner(slot)?))))
    }

    #[cfg(test)]
    pub(crate) fn check_invariants(&self) {
        let owned: Vec<_> = slots::all().filter_map(|slot| Some((slot, self.owner(slot)?))).collect();
        owned.iter().for_each(|(slot, owner)| assert!(self.get(*owner).slots.contains(*slot), "{slot:?}"));
        assert_eq!(owned.len(), self.iter().map(|(_, node)| node.slots.len()).sum::<usize>());
        assert_eq!(self.by_id.len(), self.nodes.len());
        for (key, node) in self.iter() {
            assert_eq!(self.by_id.get(&node.id), Some(&key));
            assert!(!(node.is_primary() && node.is_replica()), "{}: {}", node.id, node.flags);
            assert!(node.primary.is_none_or(|primary| self.nodes.contains(primary.0 as usize)));
        }
        assert!(self.own().flags.any(Flags::MYSELF));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(letter: u8, flags: Flags) -> Node {
        Node::new(0, NodeId::parse(&[letter; 40]).expect("a name"), flags)
    }

    #[test]
    fn a_node_is_forgotten_everywhere() {
        let mut topology = Topology::new(node(b'a', Flags::MYSELF.with(Flags::PRIMARY)));
        let own = topology.own_key();
        let other = topology.add(node(b'b', Flags::PRIMARY));
        let third = topology.add(node(b'c', Flags::REPLICA));
        topology.follow(third, other);
        topology.assign(SlotId(5), Some(other));
        topology.importing.insert(SlotId(5), other);
        topology.get_mut(own).reports.insert(other, 1);
        topology.check_invariants();
        topology.remove(other);
        topology.check_invariants();
        assert_eq!((topology.owner(SlotId(5)), topology.get(third).primary), (None, None));
        assert!(topology.importing.is_empty() && topology.own().reports.is_empty());
    }

    #[test]
    fn a_slot_has_one_owner() {
        let mut topology = Topology::new(node(b'a', Flags::MYSELF.with(Flags::PRIMARY)));
        let own = topology.own_key();
        let other = topology.add(node(b'b', Flags::PRIMARY));
        (0..10).for_each(|slot| topology.assign(SlotId(slot), Some(own)));
        topology.assign(SlotId(5), Some(other));
        topology.check_invariants();
        assert_eq!(topology.ranges(), [(0, 4, own), (5, 5, other), (6, 9, own)]);
    }
}
