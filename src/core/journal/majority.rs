//! A core's side of `replication-commit majority`: which connections' replies wait for a majority, and the barriers for them.
//!
//! Commands run and release their keys at once. Only the last step of a reply waits, on the core that has the socket. Every write
//! that a reply shows has its place before the reply is sent, so a barrier that then goes through the order comes behind that
//! write.
//!
//! Under a lease, a reply needs no barrier if it shows no [uncommitted key](crate::exchange::uncommitted).
//!
//! A *tenure* is a time in which the node leads and has a majority. A command whose tenure ends before its commit may or may not
//! count. No reply can say that, so its connection is closed.

use super::Journal;
use crate::core::connection::{Connection, Stall};
use crate::core::connections::Connections;
use crate::core::io_queue::{Io, Transmit};
use crate::core::link::obligations::Obligations;
use crate::core::store::Store;
use crate::core::view::CoreView;
use crate::exchange::ConnectionId;
use crate::exchange::order::PlaceNeed;
use crate::exchange::peers::{Barrier, ToPeers};
use crate::exchange::uncommitted::{KeyBucket, WrittenKeys};
use kvreplication::majority::service::Service;
use kvreplication::majority::tenure::Tenure;
use kvshard::Flags;
use kvshard::effects::{Effects, KeyFinder};
use std::collections::VecDeque;

/// A core's barriers, and the output that waits for them. A *ticket* is the number of a barrier.
#[derive(Default)]
pub(crate) struct Tickets {
    /// The ticket of the latest barrier.
    issued: u64,
    /// No command has run since the latest barrier was sent, so that barrier covers all complete replies.
    is_last_valid: bool,
    /// The tickets that have come back, each with the tenure whose replies may leave.
    returned: VecDeque<(u64, Tenure)>,
    /// The sends that wait for a majority, in the order of their tickets.
    waiting: VecDeque<Uncommitted>,
}

struct Uncommitted {
    ticket: u64,
    tenure: Tenure,
    transmit: Transmit,
}

impl Tickets {
    /// Call this before commands run again.
    #[inline]
    pub(in crate::core) fn expire(&mut self) {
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
    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The next send that the oldest returned ticket lets leave. Closes the connections whose send belongs to another tenure.
    /// `None`: no further send waits for that ticket, which is then forgotten.
    pub(in crate::core) fn next_committed(&mut self, connections: &mut Connections) -> Option<Transmit> {
        let &(ticket, current) = self.returned.front()?;
        while let Some(Uncommitted { tenure, transmit, .. }) = self.waiting.pop_front_if(|first| first.ticket <= ticket) {
            let socket = transmit.socket;
            match connections.get(socket.index).filter(|connection| connection.generation == socket.generation) {
                Some(_) if tenure == current => return Some(transmit),
                Some(_) => connections.close(socket.index, false),
                None => {}
            }
        }
        self.returned.pop_front();
        None
    }
}

impl Journal {
    /// The tenure in which a majority has to confirm a connection's complete replies. `None`: the replies need no majority.
    #[inline]
    pub(in crate::core) fn owed_tenure(
        &mut self,
        view: &CoreView,
        store: &mut Store,
        obligations: &Obligations,
    ) -> Option<Tenure> {
        obligations.tenure().filter(|tenure| !self.is_under_lease(view, store, obligations, *tenure))
    }

    /// Keeps a send until [`Tickets::next_committed`] returns it.
    pub(in crate::core) fn await_majority(&mut self, view: &CoreView, store: &mut Store, tenure: Tenure, transmit: Transmit) {
        let ticket = self.ticket(view, store);
        self.tickets.waiting.push_back(Uncommitted { ticket, tenure, transmit });
    }

    /// Call this before a post. If the post carries writes and replies are ready, the barrier for those replies joins the post,
    /// which saves a round trip to the other nodes.
    #[inline]
    pub(crate) fn send_barrier_with_writes(&mut self, view: &CoreView, store: &mut Store, connections: &Connections) {
        if !matches!(view.conditions().service, Service::Async | Service::Slotless)
            && connections.io.has(Io::Flush)
            && self.need(store, false) == PlaceNeed::Writes
        {
            self.ticket(view, store);
        }
    }

    /// The ticket for all replies that are complete now.
    fn ticket(&mut self, view: &CoreView, store: &mut Store) -> u64 {
        if !self.tickets.is_last_valid {
            let barrier = self.new_barrier(view);
            self.tell_peers(view, store, ToPeers::Barrier(barrier));
        }
        self.tickets.issued
    }

    /// Whether a connection's complete replies may leave without a barrier. The keys are checked before the lease, because the
    /// end of a tenure clears the uncommitted keys.
    #[inline]
    fn is_under_lease(&mut self, view: &CoreView, store: &mut Store, obligations: &Obligations, tenure: Tenure) -> bool {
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
    /// Notes that a client's next reply shows data: these `keys` or, with `None`, any key. False: the client is closed, because
    /// it mistakes this replica for the primary.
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

    /// Closes the clients that await replies of a tenure. Refresh the conditions first, so that no further command joins the
    /// tenure.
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
