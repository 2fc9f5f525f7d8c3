//! Chooses the core of a connection that is about to be tied to one.
//!
//! A subscriber or a tracking client cannot move to another core, as it might miss a message. So it goes to the core that has the
//! fewest of its kind before its first subscription, or before tracking begins.
//!
//! While the shards are merged, a connection whose requests cannot travel in batches is *bound* to the first core for a while.

use super::connections::Connections;
use super::shared::PerCore;
use super::view::CoreView;
use crate::exchange::ConnectionId;
use kvshard::ShardId;
use std::sync::atomic::Ordering;

const BOUND_MS: i64 = 30_000;

/// The reason that ties a connection to its core.
#[derive(Clone, Copy)]
pub(crate) enum Affinity {
    Subscription,
    Tracking,
}

impl Affinity {
    fn count(self, core: &PerCore) -> usize {
        match self {
            Affinity::Subscription => core.subscriptions.load(Ordering::Relaxed),
            Affinity::Tracking => core.tracking_clients.load(Ordering::Relaxed),
        }
    }

    /// How many more than another a core may have. Subscribers mostly wait, and on one core a message reaches them without passing
    /// through another. Tracking clients do ordinary work.
    fn imbalance_max(self) -> usize {
        match self {
            _ if cfg!(test) => 1,
            Affinity::Subscription => 64,
            Affinity::Tracking => 2,
        }
    }
}

impl Connections {
    /// Notes that a connection would not have had to wait on a core with all keys.
    #[inline]
    pub(crate) fn bind(&mut self, view: &CoreView, index: ConnectionId) {
        if view.hasher().is_merged() {
            self[index].link.placement.bind(view.steady() + BOUND_MS);
        }
    }

    #[inline]
    pub(crate) fn is_bound(&self, view: &CoreView, index: ConnectionId) -> bool {
        view.hasher().is_merged() && self[index].link.placement.is_bound(view.steady())
    }

    /// Sends a connection to a core that has fewer connections of its kind. True: the connection moves, and runs its command on
    /// that core.
    pub(crate) fn moves_before(&mut self, view: &CoreView, affinity: Affinity, index: ConnectionId) -> bool {
        let cores = &view.node().per_core;
        let connection = &mut self[index];
        let of = |core: ShardId| affinity.count(&cores[core]);
        let may_move =
            of(view.id()) >= affinity.imbalance_max() && connection.may_move() && !connection.link.placement.has_chosen_core();
        let fewest = may_move.then(|| ShardId::all(cores.len()).min_by_key(|core| of(*core))).flatten();
        let Some(to) = fewest.filter(|to| of(*to) + affinity.imbalance_max() <= of(view.id())) else { return false };
        connection.link.placement.note_choice();
        self.begin_move(index, to);
        true
    }
}
