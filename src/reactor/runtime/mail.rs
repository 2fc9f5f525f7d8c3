//! A core's exchange with the other cores: reading mail, posting, waking and stealing, in [slices](crate::dispatch::mesh::slice).
//!
//! When a slice is over the core takes the steps that end a turn, so that no other core or client waits for the rest of its
//! input: it writes the log, posts, and sends the complete replies if they are due.

use super::{Runtime, perform, serve_log};
use crate::dispatch::engine::post::{self, Due};
use crate::reactor::Kernel;
use crate::reactor::idle::Purpose;
use kvshard::ShardId;

impl<K: Kernel> Runtime<K> {
    /// Does a drained core's part in merging or splitting the shards: the first core needs the hosts of all others at once.
    #[cold]
    pub(super) fn await_switch(&mut self) {
        if self.engine.leads_switch() {
            self.idle.with_others(|others| self.engine.switch_layout(others));
            return;
        }
        self.ring.submit();
        // The core does not wait in the ring, where each request of a client would end the wait.
        self.engine.park(|host, wait| self.idle.offer(host, Purpose::Switching, wait));
    }

    /// Posts this core's requests and handles its mail, as long as that lets its clients go on. True if the core has stopped
    /// early because replies are due.
    pub(super) fn exchange(&mut self) -> bool {
        loop {
            if let Some(has_work) = self.engine.post_requests() {
                self.rouse_sleepers(has_work);
            }
            if !(self.read_mail() | self.engine.run_granted_transactions() | self.engine.resume_connections()) {
                return false;
            }
            match self.engine.due() {
                Some(Due::Replies) => {
                    self.engine.read_light_mail();
                    return true;
                }
                Some(Due::SliceEnd) => {
                    self.engine.follow_primary();
                    self.end_slice();
                }
                None => {}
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

    /// Ends a slice amid a turn's input, and does the work that has come from other cores meanwhile.
    pub(super) fn serve_others(&mut self) {
        self.engine.follow_primary();
        self.end_slice();
        if (self.read_mail() | self.engine.run_granted_transactions()) && self.engine.host().is_slice_over() {
            self.end_slice();
        }
    }

    #[inline(never)]
    fn end_slice(&mut self) {
        self.engine.read_light_mail();
        self.post(true);
        if let Some(replies) = self.engine.replies_if_due() {
            self.flush(&replies);
        }
        self.engine.sockets().end_flush();
        self.rouse_sleepers(true);
        self.begin_transfers();
        self.ring.submit();
        self.engine.next_slice();
    }

    /// Writes the log and posts all messages. Wakes the cores that have enough work, so that they do it while this core sends its
    /// output. `has_work`: this core has more work to do at once.
    pub(super) fn post(&mut self, has_work: bool) {
        self.engine.post(has_work, |host| serve_log(&mut self.ring, host, false));
        self.wake_sleepers(has_work);
    }

    fn wake_sleepers(&mut self, has_work: bool) {
        if self.engine.wake_sleepers(has_work, |wake| self.ring.wake(wake)) {
            self.ring.submit();
            // The woken thread may have taken this thread's CPU.
            self.engine.refresh_time();
        }
    }

    /// Gets the new messages of all sleeping cores handled: this thread wakes each such core, or does its work.
    pub(super) fn rouse_sleepers(&mut self, has_work: bool) {
        self.wake_sleepers(has_work);
        while let Some(core) = self.engine.next_sleeper() {
            self.steal_or_wake(core);
        }
    }

    /// Instead of sleeping until other cores answer, does the work of the cores that were woken and still wait for a CPU.
    pub(super) fn help_late_cores(&mut self) {
        while let Some(core) = self.engine.next_late_core() {
            self.steal_or_wake(core);
        }
    }

    fn steal_or_wake(&mut self, core: ShardId) {
        let is_done = self.idle.steal(core, |host| {
            let is_done = post::steal(host, |host, operation| perform(&mut self.ring, host, operation));
            post::wake_after_stealing(host, |wake| self.ring.wake(wake));
            is_done
        });
        if let Some(wake) = self.engine.end_stealing(core, is_done) {
            self.ring.wake(wake);
        }
    }
}
