//! A core's steps at shutdown. It first serves the other cores until all have finished their work in flight, so that every
//! acknowledged write is in a log. Then it closes its log, and waits for the disk.

use crate::dispatch::Engine;
use crate::dispatch::host::Host;

/// How long a core waits for the other cores to finish the work that involves it.
const LAST_MAIL_NANOS: u64 = 2_000_000_000;
/// How long a core waits for its log to reach the disk.
const LAST_WRITES_NANOS: u64 = 30_000_000_000;

/// A core's wait for the other cores.
pub(crate) struct LastMail {
    until_nanos: u64,
    /// This core has told the others that it has finished its own work.
    is_quiet: bool,
}

impl Engine {
    #[inline]
    pub(crate) fn must_shut_down(&self) -> bool {
        self.host.core.view.node().shutdown.is_requested()
    }

    /// `None` after the last save: that still has all shards, so no work is in flight between the cores.
    pub(crate) fn begin_last_mail(&self) -> Option<LastMail> {
        let view = &self.host.core.view;
        let is_needed = !view.node().persistence.phase().is_last_save();
        is_needed.then(|| LastMail { until_nanos: view.time.nanos() + LAST_MAIL_NANOS, is_quiet: false })
    }

    /// Handles the messages that have arrived. False: the wait for the other cores is over.
    pub(crate) fn serve_last_mail(&mut self, last: &LastMail) -> bool {
        let view = &self.host.core.view;
        let goes_on = view.node().shutdown.quiet() < view.node().cores && view.time.nanos() < last.until_nanos;
        if goes_on {
            self.resume_fetched();
        }
        let end = self.host.mesh.receive();
        while !self.read_mail(end) | self.run_granted_transactions() {
            self.host.begin_slice();
        }
        goes_on
    }

    /// Resumes the work whose reads from the tier have ended. Before shutdown, the turns do that.
    fn resume_fetched(&mut self) {
        if self.host.queue.collect_fetched() {
            self.host.grant_locks();
        }
        self.txns.wake_fetched();
        self.settle();
    }

    /// Like [`Engine::post`], and tells the other cores once this core has finished its own work.
    pub(crate) fn post_last_mail(&mut self, last: &mut LastMail, write_log: impl FnOnce(&mut Host)) {
        self.host.post_requests();
        self.host.deliver();
        write_log(&mut self.host);
        self.host.post_all();
        self.host.mesh.wake_sleepers();
        if !last.is_quiet && self.has_finished_work() {
            last.is_quiet = true;
            self.host.core.view.node().shutdown.count_quiet();
        }
    }

    /// Appends the last windows to the log, and closes it. Returns the deadline for [`Engine::awaits_log`].
    pub(crate) fn close_log(&mut self) -> u64 {
        self.host.post_requests();
        self.read_light_mail();
        self.host.deliver();
        let core = &mut self.host.core;
        core.journal.close_log(&core.view);
        core.view.time.nanos() + LAST_WRITES_NANOS
    }

    /// Whether the core should go on waiting for its log to reach the disk.
    pub(crate) fn awaits_log(&self, until_nanos: u64) -> bool {
        !self.host.core.journal.log.is_idle(true) && self.host.core.view.time.nanos() < until_nanos
    }
}
