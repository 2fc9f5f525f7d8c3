//! The end of a [slice](crate::dispatch::mesh::slice): the core posts its messages, and decides which sleeping cores to wake and
//! whose work to [steal](crate::dispatch::host::steal).
//!
//! Some steps need the kernel in their middle. They take the reactor's part as a closure, so that the order of the steps stands
//! here.

use crate::core::io_queue::Io;
use crate::core::log::LogOperation;
use crate::core::sockets::sending::Flush;
use crate::dispatch::Engine;
use crate::dispatch::host::Host;
use crate::dispatch::upkeep::evict;
use crate::reactor::Wake;
use kvshard::ShardId;

/// The reason for which a busy core has to interrupt its work.
pub(crate) enum Due {
    /// The complete replies have waited long enough.
    Replies,
    SliceEnd,
}

impl Engine {
    #[inline]
    pub(crate) fn due(&self) -> Option<Due> {
        let now = self.host.core.view.time.nanos();
        if self.host.slice.are_replies_due(now) {
            Some(Due::Replies)
        } else {
            self.host.slice.is_over(now).then_some(Due::SliceEnd)
        }
    }

    /// Begins a pass over the complete replies, if they have waited long enough.
    pub(crate) fn replies_if_due(&mut self) -> Option<Flush> {
        let now = self.host.core.view.time.nanos();
        self.host.slice.are_replies_due(now).then(|| {
            self.host.slice.begin_replies(now);
            self.sockets().due_replies()
        })
    }

    /// Begins a further slice within a turn.
    pub(crate) fn next_slice(&mut self) {
        let Host { core, mesh, compaction, .. } = &mut self.host;
        // Writes would outrun a compaction that waited for the end of a long turn.
        compaction.advance(&mut core.view, &mut core.store, &mut core.profiler, || mesh.ring_all());
        self.host.begin_slice();
    }

    /// Posts this core's requests. `None` if there are none; otherwise, whether this core has more work to do at once.
    #[inline]
    pub(crate) fn post_requests(&mut self) -> Option<bool> {
        self.close_groups();
        self.host.mesh.has_requests().then(|| {
            self.host.post_requests();
            self.has_turns_due_at_once() || self.host.mesh.has_mail()
        })
    }

    /// Posts all messages, and calls `write_log` between the requests and the answers. `has_work`: this core has more work to do
    /// at once.
    #[inline]
    pub(crate) fn post(&mut self, has_work: bool, write_log: impl FnOnce(&mut Host)) {
        self.host.core.view.own_state().heartbeat.beat();
        self.close_groups();
        let host = &mut self.host;
        host.send_invalidations();
        let written = host.core.journal.log.writes();
        host.core.journal.send_barrier_with_writes(&host.core.view, &mut host.core.store, &host.core.connections);
        // Grants and releases leave first, so that their keys do not stay locked while the log is written.
        host.post_requests();
        host.deliver();
        if !host.core.journal.log.is_closed() {
            write_log(host);
        }
        evict::publish_candidate(&host.core.view, &host.core.store);
        let began = has_work.then(|| host.core.view.time.nanos());
        // A client that has its reply may go to another core at once. Its next command must arrive there after this core's
        // messages.
        host.post_all();
        let posts = host.mesh.take_posts();
        if let Some(began) = began {
            host.slice.note_overhead(host.core.view.time.nanos() - began, posts, host.core.journal.log.writes() - written);
        }
    }

    /// Posts the requests so far if they are expected to take a slice, amid a client's input.
    #[inline]
    pub(super) fn post_if_worthwhile(&mut self) {
        if self.host.slice.is_filled_by(self.host.slice.command.of(self.host.mesh.unposted_commands())) {
            self.post_amid_input();
        }
    }

    /// Posts the requests so far, and wakes the cores that have enough work.
    #[inline(never)]
    pub(super) fn post_amid_input(&mut self) {
        self.host.post_requests();
        self.wake_sleepers(true, Wake::wake_from_outside);
    }

    /// Calls `wake` for each sleeping core with new messages whose work this core is not going to steal. True if the wakes should
    /// reach the kernel at once, because this core will not sleep soon.
    #[inline]
    pub(crate) fn wake_sleepers(&mut self, has_work: bool, mut wake: impl FnMut(&Wake)) -> bool {
        let Host { core, mesh, slice, .. } = &mut self.host;
        let mut has_woken = false;
        while let Some(sleeper) = self.balancer.next_to_wake(&core.view.time, mesh, slice, has_work) {
            has_woken |= mesh.wake_of(sleeper).map(&mut wake).is_some();
        }
        has_woken && (has_work || core.connections.io.has(Io::Flush))
    }

    /// The next sleeping core that has new messages from this core.
    #[inline]
    pub(crate) fn next_sleeper(&mut self) -> Option<ShardId> {
        self.host.mesh.next_sleeper().map(|sleeper| sleeper.core)
    }

    /// The next core that has not read this core's messages yet. `None` also as soon as this core has mail of its own.
    #[inline]
    pub(crate) fn next_late_core(&mut self) -> Option<ShardId> {
        if self.host.mesh.has_mail() { None } else { self.host.mesh.next_with_unread_mail() }
    }

    /// Ends an attempt to steal the work of `core`. `is_done`: the result of [`steal`], or `None` if the host was not on offer.
    /// Returns the handle of that core if it has to wake up.
    pub(crate) fn end_stealing(&mut self, core: ShardId, is_done: Option<bool>) -> Option<&Wake> {
        self.host.core.counters.mesh.visits += u64::from(is_done.is_some());
        if is_done == Some(true) { None } else { self.host.mesh.wake_of(core) }
    }
}

/// Does a slice of a sleeping core's work; `perform` makes the writes of its log. False: that core has to wake up.
pub(crate) fn steal(host: &mut Host, mut perform: impl FnMut(&mut Host, LogOperation)) -> bool {
    host.steal_mail();
    while let Some(operation) = host.log.next_direct_write(&mut host.core, &mut host.mesh) {
        perform(host, operation);
    }
    host.end_stealing()
}

/// Calls `wake` for each sleeping core that has got messages from `host` during a [`steal`].
pub(crate) fn wake_after_stealing(host: &mut Host, mut wake: impl FnMut(&Wake)) {
    while let Some(sleeper) = host.mesh.next_sleeper() {
        if let Some(handle) = host.mesh.wake_of(sleeper.core) {
            wake(handle);
        }
    }
}
