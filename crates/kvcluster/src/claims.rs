//! Resolves conflicting slot claims (the higher config epoch wins), and reconfigures this node when it loses slots.

use super::election::Election;
use super::node::{Flags, NodeId};
use super::packet::{Body, Head, Kind};
use super::slots::{self, SlotSet};
use super::topology::NodeKey;
use super::{Cluster, EventKind, Output};
use kvmachine::Level;
use kvshard::keyspace::slot::SlotId;

impl Cluster {
    /// Updates the sender's role and primary from a packet header.
    pub(super) fn take_role(&mut self, sender: NodeKey, head: &Head) {
        let Some(primary) = head.primary else {
            if self.topology.promote(sender) {
                self.changed();
            }
            return;
        };
        let primary = self.topology.find(primary).filter(|primary| *primary != sender);
        let node = self.topology.get(sender);
        if node.is_replica() && (primary.is_none() || node.primary == primary) {
            return;
        }
        self.topology.give_up_slots(sender);
        match primary {
            Some(primary) => self.topology.follow(sender, primary),
            None => {
                let flags = &mut self.topology.get_mut(sender).flags;
                flags.set(Flags::PRIMARY.with(Flags::MIGRATE_TO), false);
                flags.set(Flags::REPLICA, true);
            }
        }
        self.changed();
    }

    /// Reconciles the topology with the slots that the sender advertises (its own, or its primary's).
    ///
    /// A config epoch is taken only together with the slots that it covers. With the slots of an older view it would outrank their
    /// new owner, and an UPDATE would spread that.
    pub(super) fn compare_slots(&mut self, sender: NodeKey, head: &Head) {
        let node = self.topology.get_mut(sender);
        if node.is_primary() && head.config_epoch > node.config_epoch {
            node.config_epoch = head.config_epoch;
            self.changed();
        }
        let with_slots = self.topology.primary_of(sender);
        if with_slots.is_none_or(|primary| self.topology.get(primary).slots == head.slots) {
            return;
        }
        if self.topology.get(sender).is_primary() {
            self.take_claim(sender, head.config_epoch, &head.slots);
        }
        // The sender's view may be stale: another node may have taken over slots while it was away.
        if let Some((_, owner)) = self.newer_owner(sender, head) {
            let (sender_id, owner_id) = (self.topology.get(sender).id, self.topology.get(owner).id);
            let what = "has old slots configuration, sending an UPDATE message about";
            self.log(Level::Verbose, format!("Node {sender_id} {what} {owner_id}"));
            if let Some(link) = self.topology.get(sender).link {
                self.send_update(link, owner);
            }
        }
    }

    /// The first of the slots that the sender advertises whose owner has a higher config epoch, and that owner.
    pub(super) fn newer_owner(&self, sender: NodeKey, head: &Head) -> Option<(SlotId, NodeKey)> {
        head.slots.iter().filter(|slot| !self.topology.is_free(*slot)).find_map(|slot| {
            let owner = self.topology.owner(slot).filter(|owner| *owner != sender)?;
            (self.topology.get(owner).config_epoch > head.config_epoch).then_some((slot, owner))
        })
    }

    pub(super) fn send_update(&mut self, connection: kvshard::keyspace::ClientId, about: NodeKey) {
        let node = self.topology.get(about);
        // Leave out slots that the node has stopped claiming.
        let slots = node.slots.iter().filter(|slot| !self.topology.unclaimed.contains(*slot)).collect();
        let body = Body::Update { node: Some(node.id), config_epoch: node.config_epoch, slots };
        self.send(connection, Kind::Update, body);
    }

    /// Handles an UPDATE message, which lists the slots of a third node.
    pub(super) fn take_update(&mut self, id: NodeId, config_epoch: u64, claimed: &SlotSet) {
        let Some(key) = self.topology.find(id) else { return };
        if self.topology.get(key).config_epoch >= config_epoch {
            return;
        }
        if key == self.topology.own_key() {
            return self.log(Level::Warning, "Discarding UPDATE message about myself.".to_owned());
        }
        self.topology.promote(key);
        self.topology.get_mut(key).config_epoch = config_epoch;
        self.changed();
        if self.topology.own().primary == Some(key) {
            // Votes for the earlier epoch will not come.
            self.election = Election::default();
        }
        self.take_claim(key, config_epoch, claimed);
    }

    /// A primary claims slots: it gets those that are free, and those of claims with lower epochs.
    fn take_claim(&mut self, sender: NodeKey, config_epoch: u64, claimed: &SlotSet) {
        let own = self.topology.own_key();
        let shard = self.topology.primary_of(own);
        let (mut lost, mut lost_by_shard, mut has_gained) = (Vec::new(), 0, false);
        self.give_up_outranked_imports(sender, config_epoch, claimed);
        let mut affected = claimed.symmetric_difference(&self.topology.get(sender).slots);
        affected.extend(self.topology.unclaimed.iter());
        for slot in affected.iter() {
            let owner = self.topology.owner(slot);
            match (claimed.contains(slot), owner == Some(sender)) {
                (false, true) => drop(self.topology.unclaimed.insert(slot)),
                (true, true) => drop(self.topology.unclaimed.remove(slot)),
                (false, false) => {}
                (true, false) => {
                    let is_older = owner.is_none_or(|owner| self.topology.get(owner).config_epoch < config_epoch);
                    let is_given = self.topology.is_free(slot) || is_older;
                    // The administrator decides which shard owns a slot that is being imported.
                    let is_inherited =
                        owner.is_some_and(|owner| self.topology.get(sender).is_in_shard_of(self.topology.get(owner)));
                    if !is_given || (self.topology.importing.contains_key(&slot) && !is_inherited) {
                        continue;
                    }
                    lost_by_shard += usize::from(owner.is_some() && owner == shard);
                    lost.extend((owner == Some(own)).then_some(slot));
                    if owner.is_some() && owner == self.topology.own().primary {
                        self.standing.primary_has_lost(slot);
                    }
                    self.topology.assign(slot, Some(sender));
                    has_gained = true;
                    if let Some(former) = owner.filter(|owner| self.topology.get(*owner).slots.is_empty()) {
                        self.tell_replaced(former, sender);
                    }
                }
            }
        }
        if has_gained {
            self.changed();
        }
        self.adapt_to_loss(sender, claimed.len(), lost_by_shard, lost);
    }

    /// `former` has lost its last slot to `new`, by a failover or at the end of a resharding.
    fn tell_replaced(&mut self, former: NodeKey, new: NodeKey) {
        let name = |key| if key == self.topology.own_key() { "this node".to_owned() } else { self.topology.get(key).address() };
        let text = format!("The node {} has taken over the slots of {}.", name(new), name(former));
        self.out.push(Output::Event(EventKind::Change, text));
    }

    /// Called after `new` may have taken slots from this node or its primary. If it took the last one, this node becomes its
    /// replica.
    fn adapt_to_loss(&mut self, new: NodeKey, claimed: usize, lost_by_shard: usize, lost: Vec<SlotId>) {
        let Some(lost) =
            (if lost_by_shard > 0 && self.config.commits_by_majority() { self.keep_unsent_keys(new, lost) } else { Some(lost) })
        else {
            return;
        };
        let shard = self.topology.primary_of(self.topology.own_key());
        let has_none = shard.is_some_and(|shard| self.topology.get(shard).slots.is_empty());
        let may_follow = self.config.cluster_allow_replica_migration || claimed == lost_by_shard;
        let has_only_copy = self.config.commits_by_majority() && !self.topology.importing.is_empty();
        if lost_by_shard > 0 && has_none && may_follow && !has_only_copy {
            return self.follow_new_primary(new);
        }
        if !lost.is_empty() {
            self.drop_keys(lost);
        }
    }

    /// If this node's primary has become the replica of a node with slots, follows that node.
    pub(super) fn end_sub_replication(&mut self) {
        let above = self.topology.own().primary.and_then(|primary| self.topology.get(primary).primary);
        if let Some(above) =
            above.filter(|above| *above != self.topology.own_key() && !self.topology.get(*above).slots.is_empty())
        {
            let id = self.topology.get(above).label();
            let what = "I'm a sub-replica! Reconfiguring myself as a replica of grandmaster";
            self.log(Level::Warning, format!("{what} {id}"));
            self.follow(above, true);
        }
    }

    /// Whether the sender has got its config epoch after it sent this. Packets on the two links to a node overtake each other.
    pub(super) fn is_stale(&self, sender: NodeKey, head: &Head) -> bool {
        let epoch = self.topology.get(sender).config_epoch;
        let is_replaced = |id| self.topology.find(id).is_some_and(|primary| self.topology.get(primary).primary == Some(sender));
        // A node's current epoch is never below its config epoch. A candidate has that current epoch already, but still names the
        // primary that it then replaces.
        head.current_epoch < epoch || (head.config_epoch < epoch && head.primary.is_some_and(is_replaced))
    }

    pub(super) fn follow_new_primary(&mut self, new: NodeKey) {
        let id = self.topology.get(new).label();
        self.log(Level::Warning, format!("Configuration change detected. Reconfiguring myself as a replica of {id}"));
        self.follow(new, true);
    }

    /// Makes this node a replica of `primary` and gives up its own slots and those that it is importing.
    /// `is_heir`: that node has got the slots of this node's shard.
    pub(super) fn follow(&mut self, primary: NodeKey, is_heir: bool) {
        self.change_standing(primary, is_heir);
        self.topology.give_up_slots(self.topology.own_key());
        self.topology.migrating.clear();
        self.topology.importing.clear();
        self.inherited.clear();
        self.arrivals.clear();
        if self.is_in_group() && self.topology.get(primary).is_in_shard_of(self.topology.own()) {
            self.resume_export(None);
        }
        self.topology.follow(self.topology.own_key(), primary);
        self.join_shard();
        self.out.push(Output::Follow(Some(self.address_of(primary, self.config.tls_replication))));
        self.manual.reset(&mut self.out);
        self.give_up_imports("This node has become a replica");
        (self.abandoned, self.dropped) = Default::default();
        self.changed();
    }

    /// With `cluster-single-node` a new node has all slots, and needs no others.
    pub(super) fn begin_alone(&mut self) {
        let is_new = self.topology.len() == 1 && self.topology.own().slots.is_empty();
        if self.config.cluster_single_node && is_new {
            let own = self.topology.own_key();
            slots::all().for_each(|slot| self.topology.assign(slot, Some(own)));
            self.bump_epoch();
        }
    }

    /// Handles a slot in which keys were found at startup: claims it if unassigned, or marks it as importing if another node owns
    /// it.
    pub(super) fn answer_for(&mut self, slot: SlotId) {
        let (own, owner) = (self.topology.own_key(), self.topology.owner(slot));
        if owner == Some(own) || self.topology.importing.contains_key(&slot) {
            return;
        }
        let text = match owner {
            None => {
                self.topology.assign(slot, Some(own));
                format!("I have keys for unassigned slot {}. Taking responsibility for it.", slot.0)
            }
            Some(owner) => {
                self.topology.importing.insert(slot, owner);
                let what = "but the slot is assigned to another node. Setting it to importing state.";
                format!("I have keys for slot {}, {what}", slot.0)
            }
        };
        self.log(Level::Warning, text);
        self.changed();
    }
}
