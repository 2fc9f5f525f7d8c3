//! A core's exchange with the other cores: reading mail, posting, waking and stealing, in [slices](crate::dispatch::mesh::slice).
//!
//! When a slice is over the core does what it does at the end of a turn, so that nobody waits for the rest of its input: it writes
//! the log, posts, and sends the complete replies if they are due.

use super::{OUTPUTS_MAX, Runtime, perform};
use crate::core::io_queue::Io;
use crate::dispatch::host::Host;
use crate::dispatch::upkeep::evict;
use crate::exchange::order::PlaceNeed;
use crate::reactor::Kernel;
use crate::reactor::idle::Purpose;
use crate::wait;
use kvreplication::majority::service::Service;
use kvshard::ShardId;
use std::time::Duration;

/// A core that waits for a switch of the layout looks this often whether that is over, and takes a turn after so many looks.
const PARKED_LOOK: Duration = Duration::from_micros(100);
const PARKED_LOOKS: usize = 16;

impl<K: Kernel> Runtime<K> {
    /// Does a drained core's part in merging or splitting the shards: the first core needs the hosts of all others at once.
    #[cold]
    pub(super) fn await_switch(&mut self) {
        if self.engine.host.core.view.id() == ShardId::FIRST {
            self.idle.with_others(|others| self.engine.switch_layout(others));
            return;
        }
        let node = self.engine.host.core.view.node().clone();
        let has_mail = self.engine.host.mesh.watch_mailbox();
        self.ring.submit();
        // Not in the ring, where each request of a client would end the sleep.
        self.idle.offer(&mut self.engine.host, Purpose::Switching, || {
            (0..PARKED_LOOKS).take_while(|_| node.layout.is_draining() && !has_mail()).for_each(|_| wait::sleep(PARKED_LOOK));
        });
        self.engine.host.core.requests.is_turn_due = true;
    }

    /// Posts this core's requests and handles its mail, as long as that lets its clients go on. True if replies are due before
    /// that ends.
    pub(super) fn exchange(&mut self) -> bool {
        loop {
            self.engine.close_groups();
            if self.engine.host.mesh.has_requests() {
                self.engine.host.post_requests();
                self.rouse_sleepers(self.engine.has_turns_due_at_once() || self.engine.host.mesh.has_mail());
            }
            if !(self.read_mail() | self.engine.run_granted_transactions() | self.engine.resume_connections()) {
                return false;
            }
            let now = self.engine.host.core.view.time.nanos();
            if self.engine.host.slice.are_replies_due(now) {
                self.engine.read_light_mail();
                return true;
            } else if self.engine.host.slice.is_over(now) {
                self.engine.follow_primary();
                self.end_slice();
            }
        }
    }

    /// Handles all messages that have arrived. True if there were any.
    #[inline]
    pub(super) fn read_mail(&mut self) -> bool {
        let Some(end) = self.engine.collect_mail() else { return false };
        while !self.engine.read_mail(end) {
            self.end_slice();
        }
        true
    }

    /// Like [`Runtime::read_mail`], at shutdown: nothing is sent meanwhile.
    pub(super) fn read_last_mail(&mut self) {
        let end = self.engine.host.mesh.receive();
        while !self.engine.read_mail(end) | self.engine.run_granted_transactions() {
            self.engine.host.begin_slice();
        }
    }

    /// Ends a slice amid a turn's input, and does the work that has come from other cores meanwhile.
    pub(super) fn serve_others(&mut self) {
        self.engine.follow_primary();
        self.end_slice();
        if (self.read_mail() | self.engine.run_granted_transactions()) && self.engine.host.is_slice_over() {
            self.end_slice();
        }
    }

    #[inline(never)]
    fn end_slice(&mut self) {
        self.engine.read_light_mail();
        self.post(true);
        let now = self.engine.host.core.view.time.nanos();
        if self.engine.host.slice.are_replies_due(now) {
            self.flush_replies();
            self.engine.host.slice.begin_replies(now);
        }
        self.engine.host.core.journal.tickets.expire();
        self.rouse_sleepers(true);
        self.transfers.begin(&mut self.ring, &mut self.engine.host.core);
        self.ring.submit();
        // Writes would outrun a compaction that waited for the end of a long turn.
        let host = &mut self.engine.host;
        host.compaction.advance(&mut host.core.view, &mut host.core.store, &mut host.core.profiler, || host.mesh.ring_all());
        host.begin_slice();
    }

    /// Writes the log and posts all messages. Wakes the cores that are worth it, so that they work while this one sends its output.
    /// `has_work`: this core has more to do at once.
    pub(super) fn post(&mut self, has_work: bool) {
        self.engine.host.core.view.own_state().heartbeat.beat();
        self.engine.close_groups();
        self.engine.host.send_invalidations();
        let written = self.engine.host.core.journal.log.writes();
        let core = &mut self.engine.host.core;
        if !matches!(core.view.conditions().service, Service::Async | Service::Slotless)
            && core.connections.io.has(Io::Flush)
            && core.journal.need(&core.store, false) == PlaceNeed::Writes
        {
            // The replies' barrier goes with the changes, which saves a round.
            core.journal.ticket(&core.view, &mut core.store);
        }
        // Grants and releases leave first, so that their keys do not stay locked while the log is written.
        self.engine.host.post_requests();
        self.engine.host.deliver();
        if !self.engine.host.core.journal.log.is_closed() {
            self.serve_log(false);
        }
        evict::publish_candidate(&self.engine.host.core.view, &self.engine.host.core.store);
        let began = has_work.then(|| self.engine.host.core.view.time.nanos());
        // A client that has its reply may go to another core at once, and must come behind what this core has sent there.
        self.engine.host.post_all();
        let posts = self.engine.host.mesh.take_posts();
        if let Some(began) = began {
            let Host { core, slice, .. } = &mut self.engine.host;
            slice.note_overhead(core.view.time.nanos() - began, posts, core.journal.log.writes() - written);
        }
        self.wake_sleepers(has_work);
    }

    /// Sends the output of the connections that are not about to get more in this turn.
    pub(super) fn flush_replies(&mut self) {
        let hold = self.engine.host.core.view.node().order.uncommitted();
        let core = &mut self.engine.host.core;
        let mut due = core.connections.io.take(Io::Flush);
        due.retain(|&index| {
            let waits = core.connections.get(index).is_some_and(|connection| connection.expects_more_output());
            if waits {
                core.connections.io.push(Io::Flush, index);
            }
            !waits
        });
        for indices in due.chunks(OUTPUTS_MAX) {
            indices.iter().for_each(|&index| self.flush_connection(index, hold));
            self.send_outputs();
        }
    }

    /// Wakes the sleepers with new messages whose work this core is not going to steal.
    fn wake_sleepers(&mut self, has_work: bool) {
        let mut has_woken = false;
        while let Some(core) = self.engine.balancer.next_to_wake(
            &self.engine.host.core.view.time,
            &mut self.engine.host.mesh,
            &self.engine.host.slice,
            has_work,
        ) {
            has_woken |= self.engine.host.mesh.wake_of(core).map(|wake| self.ring.wake(wake)).is_some();
        }
        if has_woken && (has_work || self.engine.host.core.connections.io.has(Io::Flush)) {
            self.ring.submit();
            // The woken thread may have taken this one's CPU.
            self.engine.host.core.view.time.refresh();
        }
    }

    /// Sees to it that the sleeping cores' new messages are handled: by this thread, or by waking them.
    pub(super) fn rouse_sleepers(&mut self, has_work: bool) {
        self.wake_sleepers(has_work);
        while let Some(sleeper) = self.engine.host.mesh.next_sleeper() {
            self.steal_or_wake(sleeper.core);
        }
    }

    /// Instead of sleeping until other cores answer, does the work of those that were woken and still wait for a CPU.
    pub(super) fn help_late_cores(&mut self) {
        while !self.engine.host.mesh.has_mail()
            && let Some(core) = self.engine.host.mesh.next_with_unread_mail()
        {
            self.steal_or_wake(core);
        }
    }

    fn steal_or_wake(&mut self, core: ShardId) {
        let is_done = self.idle.steal(core, |host| steal(&mut self.ring, host));
        self.engine.host.core.counters.mesh.visits += u64::from(is_done.is_some());
        if is_done != Some(true) {
            self.engine.host.mesh.wake_of(core).into_iter().for_each(|wake| self.ring.wake(wake));
        }
    }
}

/// Does a slice of a sleeping core's work. False: the core has to wake up.
fn steal(ring: &mut impl Kernel, host: &mut Host) -> bool {
    host.steal_mail();
    while let Some(operation) = host.log.next_direct_write(&mut host.core, &mut host.mesh) {
        perform(ring, host, operation);
    }
    let is_done = host.end_stealing();
    while let Some(sleeper) = host.mesh.next_sleeper() {
        host.mesh.wake_of(sleeper.core).into_iter().for_each(|wake| ring.wake(wake));
    }
    is_done
}
