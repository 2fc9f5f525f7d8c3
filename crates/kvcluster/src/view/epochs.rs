//! How a primary gets a new config epoch without an election.
//!
//! A config epoch covers all slots of its node. A primary that takes one alone, while it is cut off, may outrank the replica that
//! the majority elects in its place. When the partition ends it wins its slots back, and the replica's writes are lost.
//!
//! Atomic slot migration therefore uses *reserved* epochs: the node moves its current epoch past the one it wants, and waits until
//! a majority of the primaries reports such a current epoch. They refuse votes in older epochs, so every later election outranks
//! the reserved epoch. redis-server takes part, as it adopts and reports the highest current epoch too.
//!
//! SETSLOT NODE, BUMPEPOCH and the end of a collision take an epoch alone, as in Redis.

use super::View;
use crate::node::Node;
use crate::output::Outbox;
use crate::topology::NodeKey;
use kvmachine::Level;

/// Higher epochs are invalid: incrementing them could wrap around to 0.
pub(crate) const EPOCH_MAX: u64 = i64::MAX as u64;

impl View {
    /// Gives this node the highest config epoch without asking other nodes. Returns false if it already had it.
    /// A primary calls [`Cluster::check_epoch_may_rise`](crate::Cluster::check_epoch_may_rise) first.
    pub(crate) fn bump_epoch(&mut self, out: &mut Outbox) -> bool {
        let own = self.topology.own().config_epoch;
        let highest = self.highest_config_epoch().max(self.current_epoch);
        let is_highest = own != 0 && own == highest;
        if !is_highest {
            self.raise_config_epoch(out, highest + 1);
        }
        !is_highest
    }

    /// Does nothing if this node's config epoch is at least `epoch`.
    pub(crate) fn raise_config_epoch(&mut self, out: &mut Outbox, epoch: u64) {
        if epoch > self.topology.own().config_epoch {
            self.current_epoch = self.current_epoch.max(epoch);
            self.topology.own_mut().config_epoch = epoch;
            out.log(Level::Warning, format!("New configEpoch set to {epoch}"));
            self.changed(out);
        }
    }

    /// Saves the new current epoch before any packet reports it: another node's reservation may rely on the report.
    pub(crate) fn raise_current_epoch(&mut self, out: &mut Outbox, epoch: u64) {
        if epoch > self.current_epoch {
            out.save();
        }
        self.current_epoch = self.current_epoch.max(epoch);
    }

    /// Whether the reserved `epoch` is above all known config epochs, and below that of any future election.
    pub(crate) fn is_epoch_confirmed(&self, epoch: u64) -> bool {
        let has_passed = |(key, node): &(NodeKey, &Node)| *key == self.topology.own_key() || node.current_epoch > epoch;
        let voters = self.topology.iter().filter(|(_, node)| node.is_voter());
        epoch > self.highest_config_epoch() && voters.filter(has_passed).count() >= self.quorum()
    }

    pub(crate) fn highest_config_epoch(&self) -> u64 {
        self.topology.iter().map(|(_, node)| node.config_epoch).max().unwrap_or_default()
    }

    pub(crate) fn current_epoch(&self) -> u64 {
        self.current_epoch
    }

    /// The epochs in nodes.conf: the current one, that of the last vote, and this node's config epoch.
    pub(crate) fn epochs(&self) -> [u64; 3] {
        [self.current_epoch, self.last_vote_epoch, self.topology.own().config_epoch]
    }

    /// Begins a new current epoch, and returns it.
    pub(crate) fn next_epoch(&mut self, out: &mut Outbox) -> u64 {
        self.raise_current_epoch(out, self.current_epoch + 1);
        self.current_epoch
    }

    /// Whether this node's vote of the current epoch is cast.
    pub(crate) fn has_voted(&self) -> bool {
        self.last_vote_epoch == self.current_epoch
    }

    pub(crate) fn note_vote(&mut self) {
        self.last_vote_epoch = self.current_epoch;
    }

    /// CLUSTER RESET HARD.
    pub(crate) fn reset_epochs(&mut self) {
        assert_eq!(self.topology.len(), 1, "epochs fall only in a node that is alone");
        self.current_epoch = 0;
        self.last_vote_epoch = 0;
        self.topology.own_mut().config_epoch = 0;
    }
}
