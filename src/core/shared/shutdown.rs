//! The way from the wish for a shutdown to the cores' end.

use crate::exchange::Asker;
use crate::observe::clock::{AtomicSteadyMs, SteadyMs};
use crate::observe::{log, supervisor};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard};

/// Shutdown state. A client or a signal asks for shutdown (`wanted`); after an optional last save, all cores are told to stop
/// (`requested`).
#[derive(Default)]
pub(crate) struct Shutdown {
    /// The node is a Sentinel beside a node with data, so the process goes on when the Sentinel shuts down. Set at the start.
    pub spares_process: bool,
    requested: AtomicBool,
    wanted: AtomicBool,
    /// The shutdown was aborted; the clients that wait for it have not been told yet.
    aborted: AtomicBool,
    /// Deadline of the wait for replicas; 0: shutdown has not begun.
    until_ms: AtomicSteadyMs,
    /// The replicas have caught up, or the wait for them has timed out.
    replicas_done: AtomicBool,
    /// Number of cores that have no cross-core work in flight any more.
    quiet: AtomicUsize,
    pending: Mutex<PendingShutdown>,
}

#[derive(Default)]
struct PendingShutdown {
    options: ShutdownOptions,
    /// Clients that get an error if the shutdown fails or is aborted; if it succeeds, their connections just close.
    askers: Vec<Asker>,
}

/// Options of SHUTDOWN.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct ShutdownOptions {
    pub no_save: bool,
    pub save: bool,
    pub now: bool,
    /// Shut down even if the last save fails, or if `safe` forbids it.
    pub force: bool,
    /// In a cluster, refuse if the node is a primary with slots.
    pub safe: bool,
    /// In a cluster, have a replica take over as the node ends.
    pub failover: bool,
}

impl Shutdown {
    /// Makes all cores stop after the current turn.
    pub(crate) fn request(&self) {
        self.requested.store(true, Ordering::SeqCst);
    }

    /// Asks for a shutdown. The first core checks for it once a turn.
    pub(crate) fn want(&self, options: ShutdownOptions, asker: Option<Asker>) {
        if !self.wanted.load(Ordering::SeqCst) {
            log::warning("User requested shutdown...");
            if !self.spares_process {
                supervisor::tell("STOPPING=1");
            }
        }
        let mut pending = self.pending();
        pending.options = options;
        pending.askers.extend(asker);
        self.wanted.store(true, Ordering::SeqCst);
    }

    #[inline]
    pub(crate) fn wanted(&self) -> Option<ShutdownOptions> {
        self.wanted.load(Ordering::Relaxed).then(|| self.pending().options)
    }

    /// Runs `step` if a shutdown is pending (wanted, but neither aborted nor decided); that state cannot change meanwhile. Every
    /// shutdown step goes through here, so none runs after an acknowledged SHUTDOWN ABORT.
    pub(crate) fn if_pending<T>(&self, step: impl FnOnce() -> T) -> Option<T> {
        let _unchanged = self.pending();
        (self.wanted.load(Ordering::SeqCst) && !self.is_aborted() && !self.is_requested()).then(step)
    }

    /// Aborts a pending shutdown. If this returns true, the caller must ensure that [`Node::call_off_shutdown`](super::Node::call_off_shutdown) is called.
    #[must_use]
    pub(crate) fn abort(&self) -> bool {
        self.if_pending(|| self.aborted.store(true, Ordering::SeqCst)).is_some()
    }

    /// Makes a pending shutdown final.
    pub(crate) fn decide(&self) {
        self.if_pending(|| self.request());
    }

    #[inline]
    pub(crate) fn is_aborted(&self) -> bool {
        self.aborted.load(Ordering::Relaxed)
    }

    /// Number of clients that have sent SHUTDOWN and wait for its outcome.
    pub(crate) fn askers(&self) -> usize {
        self.pending().askers.len()
    }

    /// From now on writes wait, until the node ends or [`Node::call_off_shutdown`](super::Node::call_off_shutdown).
    pub(crate) fn wait_for_replicas(&self, until_ms: SteadyMs) {
        self.if_pending(|| self.until_ms.store(until_ms, Ordering::SeqCst));
    }

    /// Deadline of the wait for replicas, even if that wait is over; 0: shutdown has not begun.
    #[inline]
    pub(crate) fn until_ms(&self) -> Option<SteadyMs> {
        Some(self.until_ms.load(Ordering::Relaxed)).filter(|&until| until != SteadyMs::default())
    }

    /// Ends the wait for replicas.
    pub(crate) fn replicas_are_done(&self) {
        self.replicas_done.store(true, Ordering::SeqCst);
    }

    pub(crate) fn has_waited(&self) -> bool {
        self.replicas_done.load(Ordering::SeqCst)
    }

    /// Counts one more core that has no cross-core work in flight.
    pub(crate) fn count_quiet(&self) {
        self.quiet.fetch_add(1, Ordering::SeqCst);
    }

    pub(crate) fn quiet(&self) -> usize {
        self.quiet.load(Ordering::SeqCst)
    }

    /// Forgets the shutdown. `also` runs before another shutdown can begin. Returns the clients that have asked for it.
    pub(super) fn call_off(&self, also: impl FnOnce()) -> Vec<Asker> {
        let mut pending = self.pending();
        self.wanted.store(false, Ordering::SeqCst);
        also();
        self.until_ms.store(SteadyMs::default(), Ordering::SeqCst);
        self.replicas_done.store(false, Ordering::SeqCst);
        self.aborted.store(false, Ordering::SeqCst);
        std::mem::take(&mut pending.askers)
    }

    pub(super) fn is_forced(&self) -> bool {
        self.pending().options.force
    }

    fn pending(&self) -> MutexGuard<'_, PendingShutdown> {
        self.pending.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    #[inline]
    pub(crate) fn is_requested(&self) -> bool {
        self.requested.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shutdown_is_either_aborted_or_final() {
        let [aborted, decided] = [(); 2].map(|()| Shutdown::default());
        [&aborted, &decided].into_iter().for_each(|shutdown| shutdown.want(ShutdownOptions::default(), None));
        assert!(aborted.abort());
        [&aborted, &decided].into_iter().for_each(Shutdown::decide);
        assert!(!aborted.is_requested());
        assert!(decided.is_requested() && !decided.abort());
    }
}
