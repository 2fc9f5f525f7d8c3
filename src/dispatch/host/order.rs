//! The host's side of the [one order](crate::exchange::order): the ranks of its work, its posts, and its parts of places.

use super::Host;
use crate::dispatch::locks::Ticket;
use crate::dispatch::mesh::Placing;
use crate::exchange::order::{Marker, PlaceNeed};
use kvreplication::merge::{Rank, RunKind};

#[derive(Default)]
pub(super) struct Ranking {
    /// The rank just after the last work that has arrived on this core.
    arrived: Rank,
    /// The rank of the work that the core does by itself: its own clients' commands, expiry, eviction. It follows `arrived`, but
    /// stays ahead of a barrier that waits.
    own: Rank,
    /// The number of writes that wait on this core while later commands of their clients may have run elsewhere. The core is open
    /// while this is not 0.
    overtaken: usize,
    /// A script has taken the shard, and is counted in `overtaken`.
    has_script: bool,
    /// The transactions that hold keys of this shard and are counted in `overtaken`.
    followed: Vec<Ticket>,
}

impl Host {
    /// Notes the arrival of transaction `txn` of the post that is being handled, and returns its rank.
    #[inline]
    pub(crate) fn arrive(&mut self, txn: u32) -> Rank {
        let rank = Rank { post: self.mesh.handled_post(), txn, command: 0 };
        self.ranking.arrived.advance_past(rank);
        rank
    }

    /// The rank for work that this core adds to its own queue.
    pub(crate) fn next_rank(&self) -> Rank {
        self.ranking.arrived
    }

    #[inline(always)]
    pub(crate) fn begin_run(&mut self, rank: Rank, kind: RunKind) {
        self.ranking.own.advance_past(rank);
        self.core.journal.begin_run(&self.core.store, rank, kind);
    }

    /// Gives further effects the core's own rank again. Call this after work with a rank has run, or a message was handled.
    #[inline]
    pub(crate) fn end_run(&mut self) {
        if !self.queue.locks().has_backlog() {
            self.ranking.own = self.ranking.arrived;
        }
        self.core.journal.begin_run(&self.core.store, self.ranking.own, RunKind::OnShard);
    }

    /// Counts work that has to wait, if it is a write whose client's later commands go on.
    pub(super) fn begin_wait(&mut self, is_followed_write: bool) {
        self.ranking.overtaken += usize::from(is_followed_write);
    }

    pub(super) fn end_wait(&mut self, is_followed_write: bool) {
        self.ranking.overtaken -= usize::from(is_followed_write);
    }

    /// Keeps the core open until the shard is back from a script, whose client goes on meanwhile.
    pub(crate) fn await_script(&mut self) {
        if self.core.store.shard().is_none() && !std::mem::replace(&mut self.ranking.has_script, true) {
            self.begin_wait(true);
        }
    }

    pub(super) fn end_script(&mut self) {
        if std::mem::take(&mut self.ranking.has_script) {
            self.end_wait(true);
        }
    }

    /// Keeps the core open until a transaction has returned its keys, as its client goes on meanwhile.
    pub(super) fn await_release(&mut self, ticket: Ticket) {
        self.ranking.followed.push(ticket);
        self.begin_wait(true);
    }

    pub(super) fn end_await_release(&mut self, ticket: Ticket) {
        if let Some(at) = self.ranking.followed.iter().position(|followed| *followed == ticket) {
            self.ranking.followed.swap_remove(at);
            self.end_wait(true);
        }
    }

    pub(crate) fn end_part(&mut self, marker: Marker) {
        self.core.journal.end_part(&self.core.view, &mut self.core.store, marker, self.ranking.overtaken > 0);
    }

    /// Whether this core has messages to post, parts or windows to deliver, or changes that need a place.
    #[inline]
    pub(crate) fn has_outgoing(&self) -> bool {
        self.mesh.has_outgoing() || self.core.journal.has_news(&self.core.view) || self.need() != PlaceNeed::None
    }

    #[inline]
    fn need(&self) -> PlaceNeed {
        self.core.journal.need(&self.core.store, self.ranking.overtaken > 0)
    }

    /// Posts the requests and grants. Afterwards, all of this core's changes so far have a place.
    pub(crate) fn post_requests(&mut self) {
        self.core.seal();
        let view = &self.core.view;
        let is_kept = view.keeps_effects() || view.config().appendonly;
        let placing = Placing { order: &view.node().order, own: self.need(), is_kept };
        if let Some(marker) = self.mesh.post_requests(placing) {
            self.end_part(marker);
        }
    }

    /// Delivers this core's parts, and appends the windows that these complete to its log.
    #[inline]
    pub(crate) fn deliver(&mut self) {
        for core in self.core.journal.deliver(&self.core.view) {
            self.mesh.rouse(core);
        }
    }

    /// Delivers this core's windows, posts all messages, and frees the output that is committed. Call this after the log was written.
    pub(crate) fn post_all(&mut self) {
        if self.need() != PlaceNeed::None {
            self.post_requests();
        }
        self.deliver();
        self.mesh.release_answers();
        self.post_requests();
        self.log.poll(&mut self.core);
        self.core.counters.mesh.add(&self.mesh.take_counters());
    }
}
