//! Resolves conflicting slot claims (the higher config epoch wins), and reconfigures this node when it loses slots.

use crate::Cluster;
use crate::node::{Flags, NodeId};
use crate::output::{EventKind, Outbox, Output};
use crate::packet::Head;
use crate::slots::SlotSet;
use crate::topology::NodeKey;
use crate::view::View;
use kvmachine::Level;
use kvshard::Error;
use kvshard::keyspace::slot::SlotId;

impl Cluster {
    /// Reconciles the topology with the slots that the sender advertises (its own, or its primary's).
    ///
    /// A config epoch is taken only together with the slots that it covers. With the slots of an older view it would outrank their
    /// new owner, and an UPDATE would spread that.
    pub(crate) fn compare_slots(&mut self, sender: NodeKey, head: &Head) {
        let node = self.view.topology.get_mut(sender);
        if node.is_primary() && head.config_epoch > node.config_epoch {
            node.config_epoch = head.config_epoch;
            self.view.changed(&mut self.out);
        }
        let with_slots = self.view.topology.primary_of(sender);
        if with_slots.is_none_or(|primary| self.view.topology.get(primary).slots == head.slots) {
            return;
        }
        if self.view.topology.get(sender).is_primary() {
            self.take_claim(sender, head.config_epoch, &head.slots);
        }
        // The sender's view may be stale: another node may have taken over slots while it was away.
        if let Some((_, owner)) = self.view.newer_owner(sender, head) {
            let sender_id = self.view.topology.get(sender).id;
            let owner_id = self.view.topology.get(owner).id;
            let what = "has old slots configuration, sending an UPDATE message about";
            self.out.log(Level::Verbose, format!("Node {sender_id} {what} {owner_id}"));
            if let Some(link) = self.view.topology.get(sender).link {
                self.bus.send_update(&self.view, &mut self.out, link, owner);
            }
        }
    }

    /// Handles an UPDATE message, which lists the slots of a third node.
    pub(crate) fn take_update(&mut self, id: NodeId, config_epoch: u64, claimed: &SlotSet) {
        let Some(key) = self.view.topology.find(id) else { return };
        if self.view.topology.get(key).config_epoch >= config_epoch {
            return;
        }
        if key == self.view.topology.own_key() {
            return self.out.log(Level::Warning, "Discarding UPDATE message about myself.".to_owned());
        }
        self.view.topology.promote(key);
        self.view.topology.get_mut(key).config_epoch = config_epoch;
        self.view.changed(&mut self.out);
        if self.view.topology.own().primary == Some(key) {
            // Votes for the earlier epoch will not come.
            self.failover.forget_election();
        }
        self.take_claim(key, config_epoch, claimed);
    }

    /// A primary claims slots: it gets those that are free, and those of claims with lower epochs.
    fn take_claim(&mut self, sender: NodeKey, config_epoch: u64, claimed: &SlotSet) {
        let own = self.view.topology.own_key();
        let shard = self.view.topology.primary_of(own);
        let mut lost = Vec::new();
        let mut lost_by_shard = 0;
        let mut has_gained = false;
        self.imports.give_up_outranked(&mut self.view, &mut self.out, sender, config_epoch, claimed);
        let mut affected = claimed.symmetric_difference(&self.view.topology.get(sender).slots);
        affected.extend(self.view.topology.unclaimed.iter());
        for slot in affected.iter() {
            let owner = self.view.topology.owner(slot);
            match (claimed.contains(slot), owner == Some(sender)) {
                (false, true) => drop(self.view.topology.unclaimed.insert(slot)),
                (true, true) => drop(self.view.topology.unclaimed.remove(slot)),
                (false, false) => {}
                (true, false) => {
                    let is_older = owner.is_none_or(|owner| self.view.topology.get(owner).config_epoch < config_epoch);
                    let is_given = self.view.topology.is_free(slot) || is_older;
                    // The administrator decides whether a slot that is being imported changes its shard. It has none once its owner
                    // has become a replica.
                    let changes_shard =
                        owner.is_some_and(|owner| !self.view.topology.get(sender).is_in_shard_of(self.view.topology.get(owner)));
                    if !is_given || (self.view.topology.importing.contains_key(&slot) && changes_shard) {
                        continue;
                    }
                    lost_by_shard += usize::from(owner.is_some() && owner == shard);
                    lost.extend((owner == Some(own)).then_some(slot));
                    if owner.is_some() && owner == self.view.topology.own().primary {
                        self.view.primary_has_lost(slot);
                    }
                    self.view.topology.assign(slot, Some(sender));
                    has_gained = true;
                    if let Some(former) = owner.filter(|owner| self.view.topology.get(*owner).slots.is_empty()) {
                        tell_replaced(&self.view, &mut self.out, former, sender);
                    }
                }
            }
        }
        if has_gained {
            self.view.changed(&mut self.out);
        }
        self.adapt_to_loss(sender, claimed.len(), lost_by_shard, lost);
    }

    /// Called after `new` may have taken slots from this node or its primary. If it took the last one, this node becomes its
    /// replica.
    fn adapt_to_loss(&mut self, new: NodeKey, claimed: usize, lost_by_shard: usize, lost: Vec<SlotId>) {
        let Some(lost) = (if lost_by_shard > 0 && self.view.config().commits_by_majority() {
            self.keep_unsent_keys(new, lost)
        } else {
            Some(lost)
        }) else {
            return;
        };
        let shard = self.view.topology.primary_of(self.view.topology.own_key());
        let has_none = shard.is_some_and(|shard| self.view.topology.get(shard).slots.is_empty());
        let may_follow = self.view.config().cluster_allow_replica_migration || claimed == lost_by_shard;
        let has_only_copy = self.view.config().commits_by_majority() && !self.view.topology.importing.is_empty();
        if lost_by_shard > 0 && has_none && may_follow && !has_only_copy {
            return self.follow_new_primary(new);
        }
        if !lost.is_empty() {
            self.view.drop_keys(&mut self.out, lost);
        }
    }

    /// If this node's primary has become the replica of a node with slots, follows that node.
    pub(crate) fn end_sub_replication(&mut self) {
        let above = self.view.topology.own().primary.and_then(|primary| self.view.topology.get(primary).primary);
        if let Some(above) =
            above.filter(|above| *above != self.view.topology.own_key() && !self.view.topology.get(*above).slots.is_empty())
        {
            let id = self.view.topology.get(above).label();
            let what = "I'm a sub-replica! Reconfiguring myself as a replica of grandmaster";
            self.out.log(Level::Warning, format!("{what} {id}"));
            self.follow(above, true);
        }
    }

    pub(crate) fn follow_new_primary(&mut self, new: NodeKey) {
        let id = self.view.topology.get(new).label();
        self.out.log(Level::Warning, format!("Configuration change detected. Reconfiguring myself as a replica of {id}"));
        self.follow(new, true);
    }

    /// Makes this node a replica of `primary` and gives up its own slots and those that it is importing.
    /// `is_heir`: that node has got the slots of this node's shard.
    pub(crate) fn follow(&mut self, primary: NodeKey, is_heir: bool) {
        self.view.change_standing(primary, is_heir);
        self.view.topology.give_up_slots(self.view.topology.own_key());
        self.view.topology.migrating.clear();
        self.view.topology.importing.clear();
        self.transits.clear();
        self.imports.forget_arrivals();
        if self.view.is_in_group() && self.view.topology.get(primary).is_in_shard_of(self.view.topology.own()) {
            self.exports.resume(&mut self.view, &mut self.bus, &mut self.out, None);
        }
        self.view.topology.follow(self.view.topology.own_key(), primary);
        self.view.join_shard(&mut self.out);
        self.out.push(Output::Follow(Some(self.view.address_of(primary, self.view.config().tls_replication))));
        self.failover.end_manually(&mut self.bus, &mut self.out);
        self.imports.give_up(&mut self.view, &mut self.out, "This node has become a replica");
        self.view.forget_leftovers();
        self.view.changed(&mut self.out);
    }

    /// Follows the node to which the last slots of this one have just moved, if any.
    pub(crate) fn follow_export_target(&mut self) {
        if let Some(target) = self.exports.take_heir() {
            self.follow_new_primary(target);
        }
    }

    /// Refuses a new config epoch while another node may already serve slots that this node still claims: the claim would win.
    pub(crate) fn check_epoch_may_rise(&self) -> Result<(), Error> {
        if self.failover.is_handing_over() {
            Err(Error::Text("TRYAGAIN A manual failover is in progress"))
        } else if self.exports.is_ending() {
            Err(Error::Text("TRYAGAIN Slots are being handed over to another node"))
        } else {
            Ok(())
        }
    }

    /// Resolves a config epoch collision between two primaries: the one with the smaller id takes a new epoch.
    pub(crate) fn avoid_collision(&mut self, sender: NodeKey, head: &Head) {
        let own = self.view.topology.own();
        let other = self.view.topology.get(sender);
        let collide = own.is_primary() && other.is_primary() && own.config_epoch == head.config_epoch;
        if !collide || other.id <= own.id || self.check_epoch_may_rise().is_err() {
            return;
        }
        let id = other.id;
        let epoch = self.view.next_epoch(&mut self.out);
        self.view.topology.own_mut().config_epoch = epoch;
        self.out.log(Level::Verbose, format!("WARNING: configEpoch collision with node {id}. configEpoch set to {epoch}"));
        self.view.changed(&mut self.out);
    }

    pub(crate) fn bump_epoch_as_primary(&mut self) -> bool {
        assert!(self.check_epoch_may_rise().is_ok(), "no other node serves the slots that the new epoch covers");
        self.view.bump_epoch(&mut self.out)
    }
}

/// Updates the sender's role and primary from a packet header.
pub(crate) fn take_role(view: &mut View, out: &mut Outbox, sender: NodeKey, head: &Head) {
    let Some(primary) = head.primary else {
        if view.topology.promote(sender) {
            view.changed(out);
        }
        return;
    };
    let primary = view.topology.find(primary).filter(|primary| *primary != sender);
    let node = view.topology.get(sender);
    if node.is_replica() && (primary.is_none() || node.primary == primary) {
        return;
    }
    view.topology.give_up_slots(sender);
    match primary {
        Some(primary) => view.topology.follow(sender, primary),
        None => {
            let flags = &mut view.topology.get_mut(sender).flags;
            flags.set(Flags::PRIMARY.with(Flags::MIGRATE_TO), false);
            flags.set(Flags::REPLICA, true);
        }
    }
    view.changed(out);
}

/// `former` has lost its last slot to `new`, by a failover or at the end of a resharding.
fn tell_replaced(view: &View, out: &mut Outbox, former: NodeKey, new: NodeKey) {
    let name = |key| if key == view.topology.own_key() { "this node".to_owned() } else { view.topology.get(key).address() };
    let text = format!("The node {} has taken over the slots of {}.", name(new), name(former));
    out.push(Output::Event(EventKind::Change, text));
}

/// Whether the sender has got its config epoch after it sent this. Packets on the two links to a node overtake each other.
pub(crate) fn is_stale(view: &View, sender: NodeKey, head: &Head) -> bool {
    let epoch = view.topology.get(sender).config_epoch;
    let is_replaced = |id| view.topology.find(id).is_some_and(|primary| view.topology.get(primary).primary == Some(sender));
    // A node's current epoch is never below its config epoch. A candidate has that current epoch already, but still names the
    // primary that it then replaces.
    head.current_epoch < epoch || (head.config_epoch < epoch && head.primary.is_some_and(is_replaced))
}
