//! Replica migration: an orphaned primary gets a replica from a primary that has several (`cluster-allow-replica-migration`).

use crate::Cluster;
use crate::node::Flags;
use crate::topology::NodeKey;
use kvmachine::Level;
use std::collections::BTreeMap;

/// How long a primary must be orphaned before a replica migrates to it.
const PATIENCE_MS: i64 = 5000;

impl Cluster {
    /// Migrates this replica to an orphaned primary if it is the designated one: the replica with the smallest id among those of
    /// the primaries with the most replicas.
    pub(crate) fn move_to_orphan(&mut self) {
        let now = self.view.now();
        let own = self.view.topology.own_key();
        let Some(primary) = self
            .view
            .topology
            .own()
            .primary
            .filter(|_| self.view.config().cluster_allow_replica_migration && !self.view.config().commits_by_majority())
        else {
            return;
        };
        let mut working: BTreeMap<NodeKey, Vec<NodeKey>> = BTreeMap::new();
        for (key, node) in self.view.topology.iter().filter(|(_, node)| !node.flags.any(Flags::FAILED.with(Flags::SUSPECTED))) {
            node.primary.into_iter().for_each(|primary| working.entry(primary).or_default().push(key));
        }
        let mut target = None;
        for key in self.view.topology.others() {
            let node = self.view.topology.get_mut(key);
            let wants_one = node.flags.any(Flags::MIGRATE_TO) && !node.slots.is_empty();
            let is_orphan = node.is_primary() && !node.has_failed() && wants_one && !working.contains_key(&key);
            node.orphaned_ms = match (is_orphan, node.orphaned_ms) {
                (false, _) => 0,
                (true, 0) => now,
                (true, since_ms) => since_ms,
            };
            if is_orphan && now - node.orphaned_ms > PATIENCE_MS {
                target = target.or(Some(key));
            }
        }
        let most = working.values().map(Vec::len).max().unwrap_or_default();
        let candidates = working.values().filter(|replicas| replicas.len() == most).flatten();
        let is_chosen = candidates.min_by_key(|key| self.view.topology.get(**key).id) == Some(&own);
        let own_siblings = working.get(&primary).map_or(0, Vec::len);
        let can_spare = most >= 2 && own_siblings > self.view.config().cluster_migration_barrier as usize;
        if let Some(target) = target.filter(|_| is_chosen && can_spare && self.view.is_up()) {
            let id = self.view.topology.get(target).id;
            self.out.log(Level::Warning, format!("Migrating to orphaned master {id}"));
            self.follow(target, false);
        }
    }
}
