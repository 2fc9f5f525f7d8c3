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

use super::Cluster;
use super::node::Node;
use super::packet::{Head, Kind};
use super::topology::NodeKey;
use kvmachine::Level;
use kvshard::Error;

impl Cluster {
    /// Refuses a new config epoch while another node may already serve slots that this node still claims: the claim would win.
    pub(super) fn check_epoch_may_rise(&self) -> Result<(), Error> {
        if self.is_handing_over() {
            Err(Error::Text("TRYAGAIN A manual failover is in progress"))
        } else if self.exports.is_ending() {
            Err(Error::Text("TRYAGAIN Slots are being handed over to another node"))
        } else {
            Ok(())
        }
    }

    /// Resolves a config epoch collision between two primaries: the one with the smaller id takes a new epoch.
    pub(super) fn avoid_collision(&mut self, sender: NodeKey, head: &Head) {
        let (own, other) = (self.topology.own(), self.topology.get(sender));
        let collide = own.is_primary() && other.is_primary() && own.config_epoch == head.config_epoch;
        if !collide || other.id <= own.id || self.check_epoch_may_rise().is_err() {
            return;
        }
        let id = other.id;
        self.current_epoch += 1;
        let epoch = self.current_epoch;
        self.topology.own_mut().config_epoch = epoch;
        self.log(Level::Verbose, format!("WARNING: configEpoch collision with node {id}. configEpoch set to {epoch}"));
        self.changed();
    }

    /// Gives this node the highest config epoch without asking other nodes. Returns false if it already had it.
    /// A primary calls [`Self::check_epoch_may_rise`] first.
    pub(super) fn bump_epoch(&mut self) -> bool {
        debug_assert!(self.is_replica() || self.check_epoch_may_rise().is_ok());
        let (own, highest) = (self.topology.own().config_epoch, self.highest_config_epoch().max(self.current_epoch));
        let is_highest = own != 0 && own == highest;
        if !is_highest {
            self.raise_config_epoch(highest + 1);
        }
        !is_highest
    }

    /// Does nothing if this node's config epoch is at least `epoch`.
    pub(super) fn raise_config_epoch(&mut self, epoch: u64) {
        if epoch > self.topology.own().config_epoch {
            self.current_epoch = self.current_epoch.max(epoch);
            self.topology.own_mut().config_epoch = epoch;
            self.log(Level::Warning, format!("New configEpoch set to {epoch}"));
            self.changed();
        }
    }

    /// Saves the new current epoch before any packet reports it: another node's reservation may rely on the report.
    pub(super) fn raise_current_epoch(&mut self, epoch: u64) {
        self.is_unsaved |= epoch > self.current_epoch;
        self.current_epoch = self.current_epoch.max(epoch);
    }

    /// Pings the primaries that have not confirmed the reserved `epoch`, and returns that epoch. Reserves a new one first if it is
    /// 0 or no longer above all config epochs. Call this at each tick until [`Self::is_epoch_confirmed`].
    pub(super) fn reserve_epoch(&mut self, mut epoch: u64) -> u64 {
        if epoch <= self.highest_config_epoch() {
            epoch = self.highest_config_epoch().max(self.current_epoch) + 1;
            self.raise_current_epoch(epoch + 1);
        }
        for (connection, key) in self.established() {
            let node = self.topology.get(key);
            if node.is_voter() && node.current_epoch <= epoch && node.ping_sent_ms == 0 {
                self.beat(connection, Kind::Ping);
            }
        }
        epoch
    }

    /// Whether the reserved `epoch` is above all known config epochs, and below that of any future election.
    pub(super) fn is_epoch_confirmed(&self, epoch: u64) -> bool {
        let has_passed = |(key, node): &(NodeKey, &Node)| *key == self.topology.own_key() || node.current_epoch > epoch;
        let voters = self.topology.iter().filter(|(_, node)| node.is_voter());
        epoch > self.highest_config_epoch() && voters.filter(has_passed).count() >= self.quorum()
    }

    fn highest_config_epoch(&self) -> u64 {
        self.topology.iter().map(|(_, node)| node.config_epoch).max().unwrap_or_default()
    }
}
