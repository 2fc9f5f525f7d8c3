//! Blocking receives and sleeps, for threads that may block (mostly the coordinator).
//!
//! This is a seam: in the simulated node all threads are coroutines on one real thread, so a thread that waits must yield to the
//! others.

use crossbeam_channel::{Receiver, RecvError, RecvTimeoutError};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How long a background thread works before it yields the CPU.
pub(crate) const SLICE: Duration = Duration::from_micros(200);

/// Blocks until the next message arrives.
pub(crate) fn receive<T>(from: &Receiver<T>) -> Result<T, RecvError> {
    #[cfg(test)]
    if simulated::is_on() {
        return simulated::receive(from, None).map_err(|_| RecvError);
    }
    from.recv()
}

/// Blocks until the next message arrives, for at most `patience`.
pub(crate) fn receive_within<T>(from: &Receiver<T>, patience: Duration) -> Result<T, RecvTimeoutError> {
    #[cfg(test)]
    if simulated::is_on() {
        return simulated::receive(from, Some(patience));
    }
    from.recv_timeout(patience)
}

/// Locks a mutex whose holder may wait for something else.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    #[cfg(test)]
    while simulated::is_on() && matches!(mutex.try_lock(), Err(std::sync::TryLockError::WouldBlock)) {
        simulated::pause(None);
    }
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn sleep(pause: Duration) {
    #[cfg(test)]
    if simulated::is_on() {
        return simulated::sleep(pause);
    }
    std::thread::sleep(pause);
}

/// A function for long computations to call often: it yields the CPU once a [`SLICE`]. Otherwise a core that wakes on the same CPU may wait for the
/// scheduler's next tick, 4 ms on most kernels.
pub(crate) fn yielding() -> impl FnMut() {
    let mut began = Instant::now();
    move || {
        if began.elapsed() >= SLICE {
            std::thread::yield_now();
            began = Instant::now();
        }
    }
}

/// How many threads can work side by side: one on each CPU of the process's affinity mask, or fewer if its control group has a quota of time.
pub(crate) fn threads() -> usize {
    #[cfg(test)]
    if simulated::is_on() {
        return 1;
    }
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// The simulated node's versions of these functions.
#[cfg(test)]
pub(crate) mod simulated {
    use super::*;
    use crate::observe::clock::simulated::now;
    use crossbeam_channel::TryRecvError;
    use std::cell::Cell;

    /// Yields to the other threads. Returns at the given time or earlier.
    type Pause = fn(Option<Duration>);

    thread_local! {
        static PAUSE: Cell<Option<Pause>> = const { Cell::new(None) };
    }

    /// Installs the function by which a simulated thread yields. `pause` returns no later than the simulated time it is given,
    /// and may return at any moment before. `None` switches back to real threads.
    pub(crate) fn set(pause: Option<Pause>) {
        PAUSE.set(pause);
    }

    pub(crate) fn is_on() -> bool {
        PAUSE.get().is_some()
    }

    pub(crate) fn pause(until: Option<Duration>) {
        PAUSE.get().expect("asked for while the simulation is on")(until);
    }

    pub(crate) fn receive<T>(from: &Receiver<T>, patience: Option<Duration>) -> Result<T, RecvTimeoutError> {
        let until = patience.map(|patience| now() + patience);
        loop {
            match from.try_recv() {
                Ok(message) => return Ok(message),
                Err(TryRecvError::Disconnected) => return Err(RecvTimeoutError::Disconnected),
                Err(TryRecvError::Empty) if until.is_some_and(|until| now() >= until) => return Err(RecvTimeoutError::Timeout),
                Err(TryRecvError::Empty) => pause(until),
            }
        }
    }

    pub(crate) fn sleep(length: Duration) {
        let until = now() + length;
        while now() < until {
            pause(Some(until));
        }
    }
}
