//! CLUSTER FAILOVER: a replica takes the place of a primary that works, without losing a write.
//!
//! ```text
//! replica: ManualStart ─▶ primary: pauses writes, and says in its packets at which offset ─▶ replica: has executed all up to there, is elected
//! ```

use super::election::Election;
use super::node::Flags;
use super::packet::{Body, Head, Kind};
use super::topology::NodeKey;
use super::{Cluster, Output};
use kvmachine::Level;

/// The replica may have won at the last moment, or while the primary's process stood still. So the primary keeps its pause for this
/// long after it has noticed the timeout, to hear of that.
const GRACE_MS: i64 = 1000;

/// A manual failover under way, on either side.
#[derive(Default)]
pub(super) struct Manual {
    /// The deadline, milliseconds since 1970; 0: no manual failover is in progress.
    pub ends_ms: i64,
    /// On the primary: the replica that will take over.
    pub replica: Option<NodeKey>,
    /// On the primary: client writes are paused, and the offset is final.
    pub is_paused: bool,
    /// On the primary: the deadline is that of [`GRACE_MS`].
    is_in_grace: bool,
    /// On the replica: the offset at which the primary paused writes.
    pause_offset: Option<u64>,
    /// On the replica: the election may start.
    pub can_start: bool,
    /// On the replica: FAILOVER RECOVER, which asks no other shard.
    pub needs_no_votes: bool,
}

impl Manual {
    /// Ends the manual failover and resumes client writes.
    pub(crate) fn reset(&mut self, out: &mut Vec<Output>) {
        if self.replica.is_some() {
            out.push(Output::PauseWrites(false));
        }
        *self = Manual::default();
    }

    /// Aborts the manual failover if `key`, a node about to be removed, is the replica taking over.
    pub(crate) fn forget(&mut self, key: NodeKey, out: &mut Vec<Output>) {
        if self.replica == Some(key) {
            self.reset(out);
        }
    }
}

impl Cluster {
    pub(super) fn go_on_manually(&mut self) {
        if self.manual.ends_ms == 0 {
            return;
        }
        if self.manual.ends_ms < self.now {
            if self.manual.is_paused && !std::mem::replace(&mut self.manual.is_in_grace, true) {
                self.manual.ends_ms = self.now + GRACE_MS;
                // Any node that knows of a successor answers with an UPDATE.
                return self.broadcast_pong(false);
            }
            self.log(Level::Warning, "Manual failover timed out.".to_owned());
            return self.manual.reset(&mut self.out);
        }
        // Without the link, an equal offset may be one of another history.
        let has_caught_up = self.progress.is_linked && self.manual.pause_offset == Some(self.progress.offset);
        if !self.manual.can_start && has_caught_up && !self.progress.has_skipped_writes {
            self.manual.can_start = true;
            self.log(Level::Warning, "All master replication stream processed, manual failover can start.".to_owned());
        }
    }

    /// Starts a manual failover on the replica. `is_forced`: do not coordinate with the primary.
    pub(super) fn begin_manually(&mut self, primary: NodeKey, is_forced: bool) {
        self.manual.reset(&mut self.out);
        // The pause after a lost election is longer than a manual failover may take.
        self.election = Election::default();
        (self.manual.ends_ms, self.manual.can_start) = (self.manual_deadline_ms(), is_forced);
        if is_forced {
            self.log(Level::Warning, "Forced failover user request accepted.".to_owned());
        } else {
            self.log(Level::Warning, "Manual failover user request accepted.".to_owned());
            if let Some(link) = self.topology.get(primary).link {
                self.send(link, Kind::ManualStart, Body::Nothing);
            }
        }
    }

    /// Takes the primary's place as soon as the members have elected this node.
    pub fn recover(&mut self, now: i64) {
        self.now = now;
        if let Some(primary) = self.topology.own().primary {
            self.begin_manually(primary, true);
            self.manual.needs_no_votes = true;
            self.settle();
        }
    }

    /// When both sides abort a manual failover that begins now, and resume normal operation.
    fn manual_deadline_ms(&self) -> i64 {
        self.now + i64::from(self.config.cluster_manual_failover_timeout)
    }

    /// Whether a replica is taking over from this node by a manual failover.
    pub(super) fn is_handing_over(&self) -> bool {
        self.manual.replica.is_some()
    }

    /// A replica of this node wants to take over.
    pub(super) fn begin_to_hand_over(&mut self, replica: NodeKey) {
        if self.is_replica() || self.topology.get(replica).primary != Some(self.topology.own_key()) {
            return;
        }
        self.give_up_export_in_pause();
        // If another replica asked earlier, it may still win, so writes stay paused without a gap.
        if !self.is_handing_over() {
            self.out.push(Output::PauseWrites(true));
        }
        (self.manual.ends_ms, self.manual.replica) = (self.manual_deadline_ms(), Some(replica));
        self.manual.is_in_grace = false;
        let id = self.topology.get(replica).label();
        self.log(Level::Warning, format!("Manual failover requested by replica {id}."));
    }

    /// Called once the pause of [`Output::PauseWrites`] is in effect and [`Cluster::progressed`] has the final offset.
    pub fn writes_are_paused(&mut self, now: i64) {
        self.now = now;
        self.export_is_paused();
        let Some(replica) = self.manual.replica else { return };
        self.manual.is_paused = true;
        if let Some(link) = self.topology.get(replica).link {
            self.beat(link, Kind::Ping);
        }
    }

    /// Records the offset at which the primary paused writes, or forgets it if the primary reports no pause, e.g. after a restart.
    pub(super) fn take_paused_offset(&mut self, sender: NodeKey, head: &Head) {
        let own = self.topology.own();
        if self.manual.ends_ms == 0 || !own.flags.any(Flags::REPLICA) || own.primary != Some(sender) {
            return;
        }
        if head.is_paused && self.manual.pause_offset.is_none() {
            self.manual.pause_offset = Some(head.offset);
            let what = "Received replication offset for paused master manual failover:";
            self.log(Level::Warning, format!("{what} {}", head.offset));
        } else if !head.is_paused && self.manual.pause_offset.take().is_some() {
            self.manual.can_start = false;
            self.log(Level::Warning, "Manual failover is on hold: the master does not pause writes.".to_owned());
        }
    }
}
