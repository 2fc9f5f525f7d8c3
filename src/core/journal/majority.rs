//! A core's side of `replication-commit majority`: which connections' replies wait for a majority, and the barriers for them.
//!
//! Commands run and release their keys at once. Only the last step of a reply waits, on the core that has the socket. Whatever a
//! reply shows has its place before, so a barrier that goes through the order comes behind it.
//!
//! Under a lease, a reply needs no barrier if it shows no [uncommitted key](crate::exchange::uncommitted).
//!
//! A *tenure* is a time in which the node leads and has a majority. A command whose tenure ends before its commit may or may not
//! count. No reply can say that, so its connection is closed.

use super::Journal;
use crate::core::connection::{Connection, Stall};
use crate::core::connections::Connections;
use crate::core::link::obligations::Obligations;
use crate::core::store::Store;
use crate::core::view::CoreView;
use crate::exchange::ConnectionId;
use crate::exchange::peers::{Barrier, ToPeers};
use crate::exchange::uncommitted::{KeyBucket, WrittenKeys};
use kvreplication::majority::service::Service;
use kvreplication::majority::tenure::Tenure;
use kvshard::Flags;
use kvshard::effects::{Effects, KeyFinder};
use std::collections::VecDeque;

#[derive(Default)]
pub(crate) struct Tickets {
    issued: u64,
    /// Nothing has run since the last barrier was sent.
    is_last_valid: bool,
    /// The tickets that have come back, each with the tenure whose replies may leave.
    returned: VecDeque<(u64, Tenure)>,
}

impl Tickets {
    /// Call this before commands run again.
    #[inline]
    pub(crate) fn expire(&mut self) {
        self.is_last_valid = false;
    }

    pub(crate) fn take_back(&mut self, ticket: u64, tenure: Tenure) {
        assert!(ticket <= self.issued, "a majority confirms only what this core has asked for");
        self.returned.push_back((ticket, tenure));
    }

    #[inline]
    pub(crate) fn has_returned(&self) -> bool {
        !self.returned.is_empty()
    }

    #[inline]
    pub(crate) fn next_returned(&mut self) -> Option<(u64, Tenure)> {
        self.returned.pop_front()
    }
}

impl Journal {
    /// The ticket for all replies that are complete now.
    pub(crate) fn ticket(&mut self, view: &CoreView, store: &mut Store) -> u64 {
        if !self.tickets.is_last_valid {
            let barrier = self.new_barrier(view);
            self.tell_peers(view, store, ToPeers::Barrier(barrier));
        }
        self.tickets.issued
    }

    /// Whether a connection's complete replies may leave without a barrier. The keys are looked at first: they are let go when a tenure ends.
    #[inline]
    pub(crate) fn is_under_lease(
        &mut self,
        view: &CoreView,
        store: &mut Store,
        obligations: &Obligations,
        tenure: Tenure,
    ) -> bool {
        let node = view.node();
        view.config().reads_under_lease() && {
            self.seal(view, store);
            !node.replication.uncommitted.has_any(obligations.shown_keys())
                && node.replication.has_read_lease(tenure, || node.steady_ms())
        }
    }

    fn new_barrier(&mut self, view: &CoreView) -> Barrier {
        self.tickets.issued += 1;
        self.tickets.is_last_valid = true;
        Barrier { core: view.id(), ticket: self.tickets.issued }
    }
}

/// Counts the keys of effects that are on their way to a majority. Call this before anything can show them.
pub(crate) fn count_uncommitted(view: &CoreView, effects: &Effects) -> Option<WrittenKeys> {
    let is_wanted = view.config().commits_by_majority() && !effects.is_empty();
    // This core may learn of the directive after another one has the lease.
    let buckets = || view.config().reads_under_lease().then(|| buckets_of(effects, !view.hasher().links().is_empty())).flatten();
    is_wanted.then(|| view.node().replication.uncommitted.add(buckets()))
}

/// `None`: an effect changes keys that it does not name.
fn buckets_of(effects: &Effects, has_links: bool) -> Option<Vec<KeyBucket>> {
    let mut finder = KeyFinder::default();
    let mut buckets = Vec::with_capacity(effects.len());
    for effect in effects.iter() {
        if effect.is_keyless() || (has_links && effect.spec.is_none_or(|spec| spec.linking.is_some())) {
            return None;
        }
        buckets.extend(finder.keys_of(&effect).map(KeyBucket::of));
    }
    Some(buckets)
}

impl Connections {
    /// Notes that a client's next reply shows data: these `keys` or, with `None`, any. False: the client is closed, as it takes this replica
    /// for the primary.
    pub(crate) fn admit_to_data(&mut self, view: &CoreView, index: ConnectionId, keys: Option<&[KeyBucket]>) -> bool {
        let obligations = &mut self[index].link.obligations;
        if let Service::Open(tenure) = view.conditions().service {
            obligations.owe_commit(tenure, keys);
            obligations.note_served();
        } else if obligations.was_served() && view.conditions().redirects && view.config().commits_by_majority() {
            self.close(index, true);
            return false;
        }
        true
    }

    /// Makes the commands that are under way a part of a new tenure.
    pub(crate) fn begin_tenure(&mut self, tenure: Tenure) {
        let is_under_way = |connection: &Connection| {
            let has_begun = matches!(connection.stall, Stall::Pending | Stall::AwaitingBlock(_) | Stall::Blocked);
            let is_on_data =
                connection.client.last_command.is_some_and(|last| last.is_on_data() || last.flags().has(Flags::RUNS_QUEUE));
            (has_begun || connection.link.output.awaits_replies()) && is_on_data
        };
        for index in self.clients_with(is_under_way) {
            self[index].link.obligations.owe_commit(tenure, None);
        }
    }

    /// Closes the clients that await replies of a tenure. Refresh the conditions first, so that no further command joins it.
    pub(crate) fn end_tenure(&mut self, tenure: Tenure) {
        for index in self.clients_with(|connection| connection.link.obligations.tenure().is_some_and(|owed| owed <= tenure)) {
            self.close(index, false);
        }
    }

    /// Subscribers send nothing, so nothing else would tell them that this node is no longer the primary.
    pub(crate) fn close_subscribers(&mut self) {
        for index in self.clients_with(|connection| connection.client.is_subscribed()) {
            self.close(index, false);
        }
    }

    fn clients_with(&self, is_meant: impl Fn(&Connection) -> bool) -> Vec<ConnectionId> {
        self.clients().filter(|(_, connection)| is_meant(connection)).map(|(index, _)| index).collect()
    }
}
