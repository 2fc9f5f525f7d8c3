//! The hosts that their cores have lent out. A sleeping core lends its host so that other cores may
//! [steal](crate::dispatch::host::steal) its work. A parked core lends its host so that the first core can merge or split the
//! shards.

use crate::dispatch::host::Host;
use crate::wait;
use kvshard::ShardId;
use std::ptr::NonNull;
use std::sync::{Arc, Mutex};

/// One seat for each core. Clones share the seats.
#[derive(Clone)]
pub(crate) struct IdleHosts(Arc<[Seat]>);

/// Holds the reference that an [`IdleHosts::offer`] was given, until that call returns. Threads share the seats, so the compiler
/// checks that a host is `Send`.
#[repr(align(128))]
#[derive(Default)]
struct Seat(Mutex<Option<(&'static mut Host, Purpose)>>);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Stealing,
    Switching,
}

/// Ends an offer when it is dropped.
struct Offer<'a>(&'a Seat);

impl Drop for Offer<'_> {
    fn drop(&mut self) {
        // A simulated node is killed by unwinding all its threads, and none of them runs again.
        if !(cfg!(test) && std::thread::panicking()) {
            *wait::lock(&self.0.0) = None;
        }
    }
}

impl IdleHosts {
    pub(crate) fn new(cores: usize) -> IdleHosts {
        IdleHosts(ShardId::all(cores).map(|_| Seat::default()).collect())
    }

    /// Lets other threads use `host` while `sleep` runs. Returns when the last of them is done.
    pub(crate) fn offer<T>(&self, host: &mut Host, purpose: Purpose, sleep: impl FnOnce() -> T) -> T {
        let offer = Offer(&self.0[host.core.view.id()]);
        // SAFETY: only the lifetime is extended. `offer` removes the reference before this call returns or unwinds, and waits for
        // the lock to do so. It is lent out only under that lock, and `host` is not used here meanwhile.
        *wait::lock(&offer.0.0) = Some((unsafe { NonNull::from(host).as_mut() }, purpose));
        sleep()
    }

    /// Calls `work` with the host of `core`, if that host is on offer and no other thread uses it.
    pub(crate) fn steal<T>(&self, core: ShardId, work: impl FnOnce(&mut Host) -> T) -> Option<T> {
        offered_for(&mut *self.0[core].0.try_lock().ok()?, Purpose::Stealing).map(work)
    }

    /// Calls `work` with the hosts of all cores but the first, if all are on offer for a switch.
    pub(crate) fn with_others<T>(&self, work: impl FnOnce(Vec<&mut Host>) -> T) -> Option<T> {
        let mut seats = self.0[1..].iter().map(|seat| seat.0.try_lock().ok()).collect::<Option<Vec<_>>>()?;
        seats.iter_mut().map(|seat| offered_for(seat, Purpose::Switching)).collect::<Option<_>>().map(work)
    }
}

fn offered_for<'a>(seat: &'a mut Option<(&'static mut Host, Purpose)>, wanted: Purpose) -> Option<&'a mut Host> {
    seat.as_mut().filter(|(_, purpose)| *purpose == wanted).map(|(host, _)| &mut **host)
}
