//! CLUSTER FAILOVER: a replica takes the place of a primary that works, without losing a write.
//!
//! ```text
//! replica: ManualStart ─▶ primary: pauses writes, and says in its packets at which offset ─▶ replica: has executed all up to there, is elected
//! ```

use super::Failover;
use super::election::Election;
use crate::bus::Bus;
use crate::node::Flags;
use crate::output::{Outbox, Output};
use crate::packet::{Body, Head, Kind};
use crate::topology::NodeKey;
use crate::view::View;
use kvmachine::Level;

/// The replica may have won at the last moment, or while the primary's process stood still. So the primary keeps its pause for this
/// long after it has noticed the timeout, to hear of that.
const GRACE_MS: i64 = 1000;

/// A manual failover under way, on either side.
#[derive(Default)]
pub(super) struct Manual {
    /// The deadline, milliseconds on the steady clock; 0: no manual failover is in progress.
    ends_ms: i64,
    /// On the primary: the replica that will take over.
    replica: Option<NodeKey>,
    /// On the primary: the deadline is that of [`GRACE_MS`].
    is_in_grace: bool,
    /// On the replica: the offset at which the primary paused writes.
    pause_offset: Option<u64>,
    /// On the replica: the election may start.
    can_start: bool,
    /// On the replica: FAILOVER RECOVER or TAKEOVER in a group, which ask no other shard.
    pub needs_no_votes: bool,
}

impl Failover {
    pub(crate) fn go_on_manually(&mut self, view: &mut View, bus: &mut Bus, out: &mut Outbox) {
        if self.manual.ends_ms == 0 {
            return;
        }
        if self.manual.ends_ms < view.now() {
            if bus.announces_pause() && !std::mem::replace(&mut self.manual.is_in_grace, true) {
                self.manual.ends_ms = view.now() + GRACE_MS;
                // Any node that knows of a successor answers with an UPDATE.
                return bus.broadcast_pong(view, out, false);
            }
            out.log(Level::Warning, "Manual failover timed out.".to_owned());
            return self.end_manually(bus, out);
        }
        // Without the link, an equal offset may be one of another history.
        let has_caught_up = view.progress().is_linked && self.manual.pause_offset == Some(view.progress().offset);
        if !self.manual.can_start && has_caught_up && !view.progress().has_skipped_writes {
            self.manual.can_start = true;
            out.log(Level::Warning, "All master replication stream processed, manual failover can start.".to_owned());
        }
    }

    /// Starts a manual failover on the replica. `is_forced`: do not coordinate with the primary.
    pub(crate) fn begin_manually(&mut self, view: &View, bus: &mut Bus, out: &mut Outbox, primary: NodeKey, is_forced: bool) {
        self.end_manually(bus, out);
        // The pause after a lost election is longer than a manual failover may take.
        self.election = Election::default();
        self.manual.ends_ms = manual_deadline_ms(view);
        self.manual.can_start = is_forced;
        if is_forced {
            out.log(Level::Warning, "Forced failover user request accepted.".to_owned());
        } else {
            out.log(Level::Warning, "Manual failover user request accepted.".to_owned());
            if let Some(link) = view.topology.get(primary).link {
                bus.send(view, out, link, Kind::ManualStart, Body::Nothing);
            }
        }
    }

    /// Whether a replica is taking over from this node by a manual failover.
    pub(crate) fn is_handing_over(&self) -> bool {
        self.manual.replica.is_some()
    }

    /// Pauses client writes, so that `replica` can catch up and take over.
    pub(crate) fn pause_for(&mut self, view: &View, out: &mut Outbox, replica: NodeKey) {
        // If another replica asked earlier, it may still win, so writes stay paused without a gap.
        if !self.is_handing_over() {
            out.push(Output::PauseWrites(true));
        }
        self.manual.ends_ms = manual_deadline_ms(view);
        self.manual.replica = Some(replica);
        self.manual.is_in_grace = false;
        let id = view.topology.get(replica).label();
        out.log(Level::Warning, format!("Manual failover requested by replica {id}."));
    }

    /// Tells the successor the final offset.
    pub(crate) fn tell_pause(&self, view: &mut View, bus: &mut Bus, out: &mut Outbox) {
        let Some(replica) = self.manual.replica else { return };
        bus.announce_pause(true);
        if let Some(link) = view.topology.get(replica).link {
            bus.beat(view, out, link, Kind::Ping);
        }
    }

    /// Records the offset at which the primary paused writes, or forgets it if the primary reports no pause, e.g. after a restart.
    pub(crate) fn take_paused_offset(&mut self, view: &View, out: &mut Outbox, sender: NodeKey, head: &Head) {
        let own = view.topology.own();
        if self.manual.ends_ms == 0 || !own.flags.any(Flags::REPLICA) || own.primary != Some(sender) {
            return;
        }
        if head.is_paused && self.manual.pause_offset.is_none() {
            self.manual.pause_offset = Some(head.offset);
            let what = "Received replication offset for paused master manual failover:";
            out.log(Level::Warning, format!("{what} {}", head.offset));
        } else if !head.is_paused && self.manual.pause_offset.take().is_some() {
            self.manual.can_start = false;
            out.log(Level::Warning, "Manual failover is on hold: the master does not pause writes.".to_owned());
        }
    }

    /// Takes the primary's place as soon as the members have elected this node.
    pub(crate) fn begin_recovery(&mut self, view: &View, bus: &mut Bus, out: &mut Outbox, primary: NodeKey) {
        self.begin_manually(view, bus, out, primary, true);
        self.manual.needs_no_votes = true;
    }

    pub(crate) fn is_manual(&self) -> bool {
        self.manual.ends_ms != 0
    }

    /// Whether a manual failover has come so far that the election may start.
    pub(crate) fn is_ordered(&self) -> bool {
        self.manual.can_start
    }

    /// The replica that is taking over from this node.
    pub(crate) fn successor(&self) -> Option<NodeKey> {
        self.manual.replica
    }

    /// Ends the manual failover and resumes client writes.
    pub(crate) fn end_manually(&mut self, bus: &mut Bus, out: &mut Outbox) {
        if self.manual.replica.is_some() {
            out.push(Output::PauseWrites(false));
        }
        bus.announce_pause(false);
        self.manual = Manual::default();
    }
}

/// When both sides abort a manual failover that begins now, and resume normal operation.
fn manual_deadline_ms(view: &View) -> i64 {
    view.now() + i64::from(view.config().cluster_manual_failover_timeout)
}
