//! The cluster state (ok or fail) as this node sees it. While the cluster is down, the node refuses clients.

use super::View;
use crate::node::Flags;
use crate::output::{EventKind, Outbox, Output};
use kvmachine::Level;
use kvshard::keyspace::slot::SLOTS;

/// How long a primary refuses clients after startup, so that other nodes can tell it if it was replaced in the meantime.
const START_MS: i64 = 2000;
/// Bounds on the delay (one node timeout) before a primary that was in a minority partition accepts writes again.
const REJOIN_MIN_MS: i64 = 500;
const REJOIN_MAX_MS: i64 = 5000;

#[derive(Default)]
pub(super) struct Health {
    is_up: bool,
    /// The state must be recomputed at the end of the current event.
    pub is_due: bool,
    /// Number of primaries that have slots.
    size: usize,
    /// At least one node is flagged as suspected (PFAIL).
    has_suspects: bool,
    /// When the state was first computed, and when a majority of the primaries was last unreachable; milliseconds on the steady clock.
    since_ms: Option<i64>,
    minority_ms: i64,
}

impl View {
    /// How many primaries have to agree.
    pub(crate) fn quorum(&self) -> usize {
        self.health.size / 2 + 1
    }

    pub(crate) fn reaches_quorum(&self) -> bool {
        let unreachable = Flags::SUSPECTED.with(Flags::FAILED);
        self.topology.iter().filter(|(_, node)| node.is_voter() && !node.flags.any(unreachable)).count() >= self.quorum()
    }

    pub(crate) fn update_health(&mut self, out: &mut Outbox) {
        let now = self.now;
        self.health.size = self.topology.iter().filter(|(_, node)| node.is_voter()).count();
        self.health.has_suspects = self.topology.iter().any(|(_, node)| node.flags.any(Flags::SUSPECTED));

        let since_ms = *self.health.since_ms.get_or_insert(now);
        let is_primary = self.topology.own().is_primary();
        // Nobody could have replaced a node that knows no other one.
        let starts_ms = if self.topology.len() == 1 && self.config.cluster_single_node { 0 } else { START_MS };
        if is_primary && !self.health.is_up && now - since_ms < starts_ms {
            return;
        }
        let is_among_majority = self.reaches_quorum();
        if !is_among_majority {
            self.health.minority_ms = now;
        }
        let served: usize = self.topology.iter().filter(|(_, node)| !node.has_failed()).map(|(_, node)| node.slots.len()).sum();
        let is_covered = !self.config.cluster_require_full_coverage || served == usize::from(SLOTS);
        let is_up = is_among_majority && is_covered;
        let rejoin_ms = self.timeout_ms().clamp(REJOIN_MIN_MS, REJOIN_MAX_MS);
        let is_early = is_up && is_primary && now - self.health.minority_ms < rejoin_ms;
        if is_up != self.health.is_up && !is_early {
            out.log(Level::Warning, format!("Cluster state changed: {}", if is_up { "ok" } else { "fail" }));
            let (kind, text) = if is_up {
                (EventKind::Success, "The cluster is up.")
            } else {
                (EventKind::Trouble, "The cluster has gone down.")
            };
            out.push(Output::Event(kind, text.to_owned()));
            self.health.is_up = is_up;
            out.renew_map();
        }
    }

    pub(crate) fn is_up(&self) -> bool {
        self.health.is_up
    }

    /// Number of primaries that have slots.
    pub(crate) fn voters(&self) -> usize {
        self.health.size
    }

    pub(crate) fn has_suspects(&self) -> bool {
        self.health.has_suspects
    }

    pub(crate) fn note_suspect(&mut self) {
        self.health.is_due = true;
        self.health.has_suspects = true;
    }

    /// An outage can end by time alone, so it is checked again at each tick.
    pub(crate) fn doubt_outage(&mut self) {
        self.health.is_due |= !self.health.is_up;
    }

    pub(crate) fn update_health_if_due(&mut self, out: &mut Outbox) {
        if std::mem::take(&mut self.health.is_due) {
            self.update_health(out);
        }
    }
}
