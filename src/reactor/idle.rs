//! The hosts of the cores that sleep, whose work other cores may [steal](crate::dispatch::host::steal).

use crate::dispatch::host::Host;
use crate::wait;
use kvshard::ShardId;
use std::ptr::NonNull;
use std::sync::{Arc, Mutex};

/// One seat for each core. Clones share the seats.
#[derive(Clone)]
pub struct IdleHosts(Arc<[Seat]>);

/// Holds the reference that an [`IdleHosts::offer`] was given, until that call returns. Threads share the seats, so the compiler
/// checks that a host is `Send`.
#[repr(align(128))]
#[derive(Default)]
struct Seat(Mutex<Option<&'static mut Host>>);

/// Ends an offer when it is dropped.
struct Offer<'a>(&'a Seat);

impl Drop for Offer<'_> {
    fn drop(&mut self) {
        // A simulated node is killed by unwinding all its threads, and none of them runs again.
        if !(cfg!(any(test, feature = "predict")) && std::thread::panicking()) {
            *wait::lock(&self.0.0) = None;
        }
    }
}

impl IdleHosts {
    pub fn new(cores: usize) -> IdleHosts {
        IdleHosts(ShardId::all(cores).map(|_| Seat::default()).collect())
    }

    /// Lets other threads use `host` while `sleep` runs. Returns when the last of them is done.
    pub fn offer<T>(&self, host: &mut Host, sleep: impl FnOnce() -> T) -> T {
        let offer = Offer(&self.0[host.core.id]);
        // SAFETY: only the lifetime is extended. `offer` removes the reference before this call returns or unwinds, and waits for
        // the lock to do so. `steal` lends it out only while it holds that lock, and `host` is not used here meanwhile.
        *wait::lock(&offer.0.0) = Some(unsafe { NonNull::from(host).as_mut() });
        sleep()
    }

    /// Calls `work` with the host of `core`, if that is on offer and nobody else uses it.
    pub fn steal<T>(&self, core: ShardId, work: impl FnOnce(&mut Host) -> T) -> Option<T> {
        self.0[core].0.try_lock().ok()?.as_deref_mut().map(work)
    }
}
