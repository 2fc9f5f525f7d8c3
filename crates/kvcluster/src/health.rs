//! The cluster state (ok or fail) as this node sees it. While the cluster is down, the node refuses clients.

use super::node::Flags;
use super::{Cluster, EventKind, Output};
use kvmachine::Level;
use kvshard::keyspace::slot::SLOTS;

/// How long a primary refuses clients after startup, so that other nodes can tell it if it was replaced in the meantime.
const START_MS: i64 = 2000;
/// Bounds on the delay (one node timeout) before a primary that was in a minority partition accepts writes again.
const REJOIN_MIN_MS: i64 = 500;
const REJOIN_MAX_MS: i64 = 5000;

#[derive(Default)]
pub(super) struct Health {
    pub is_up: bool,
    /// The state must be recomputed at the end of the current event.
    pub is_due: bool,
    /// Number of primaries that have slots.
    pub size: usize,
    /// At least one node is flagged as suspected (PFAIL).
    pub has_suspects: bool,
    /// When the state was first computed, and when a majority of the primaries was last unreachable; milliseconds since 1970.
    since_ms: Option<i64>,
    minority_ms: i64,
}

impl Cluster {
    /// How many primaries have to agree.
    pub(super) fn quorum(&self) -> usize {
        self.health.size / 2 + 1
    }

    pub(super) fn update_health(&mut self) {
        let now = self.now;
        let with_slots = || self.topology.iter().filter(|(_, node)| node.is_voter());
        self.health.size = with_slots().count();
        self.health.has_suspects = self.topology.iter().any(|(_, node)| node.flags.any(Flags::SUSPECTED));
        let is_reachable = with_slots().filter(|(_, node)| !node.flags.any(Flags::SUSPECTED.with(Flags::FAILED))).count();
        let since_ms = *self.health.since_ms.get_or_insert(now);
        let is_primary = self.topology.own().is_primary();
        // Nobody could have replaced a node that knows no other one.
        let starts_ms = if self.topology.len() == 1 && self.config.cluster_single_node { 0 } else { START_MS };
        if is_primary && !self.health.is_up && now - since_ms < starts_ms {
            return;
        }
        let is_among_majority = is_reachable >= self.quorum();
        if !is_among_majority {
            self.health.minority_ms = now;
        }
        let served: usize = self.topology.iter().filter(|(_, node)| !node.has_failed()).map(|(_, node)| node.slots.len()).sum();
        let is_covered = !self.config.cluster_require_full_coverage || served == usize::from(SLOTS);
        let is_up = is_among_majority && is_covered;
        let rejoin_ms = self.timeout_ms().clamp(REJOIN_MIN_MS, REJOIN_MAX_MS);
        let is_early = is_up && is_primary && now - self.health.minority_ms < rejoin_ms;
        if is_up != self.health.is_up && !is_early {
            self.log(Level::Warning, format!("Cluster state changed: {}", if is_up { "ok" } else { "fail" }));
            let (kind, text) = if is_up {
                (EventKind::Success, "The cluster is up.")
            } else {
                (EventKind::Trouble, "The cluster has gone down.")
            };
            self.out.push(Output::Event(kind, text.to_owned()));
            (self.health.is_up, self.is_map_old) = (is_up, true);
        }
    }
}
