//! Waiting for a message or for time to pass, by threads that may do so: the coordinator's, mostly.
//!
//! A seam: in the simulated node every thread is a coroutine of one, and one that waits has to let the others go on.

use crossbeam_channel::{Receiver, RecvError, RecvTimeoutError};
use std::time::{Duration, Instant};

/// How long a thread in the background works before it offers its CPU to others.
pub const SLICE: Duration = Duration::from_micros(200);

/// The next message, however long it takes.
pub fn receive<T>(from: &Receiver<T>) -> Result<T, RecvError> {
    #[cfg(test)]
    if simulated::is_on() {
        return simulated::receive(from, None).map_err(|_| RecvError);
    }
    from.recv()
}

/// The next message, unless none comes within `patience`.
pub fn receive_within<T>(from: &Receiver<T>, patience: Duration) -> Result<T, RecvTimeoutError> {
    #[cfg(test)]
    if simulated::is_on() {
        return simulated::receive(from, Some(patience));
    }
    from.recv_timeout(patience)
}

pub fn sleep(pause: Duration) {
    #[cfg(test)]
    if simulated::is_on() {
        return simulated::sleep(pause);
    }
    std::thread::sleep(pause);
}

/// A function for long computations to call often: it yields the CPU once a [`SLICE`]. Otherwise a core that wakes on the same CPU may wait for the
/// scheduler's next tick, 4 ms on most kernels.
pub fn yielding() -> impl FnMut() {
    let mut began = Instant::now();
    move || {
        if began.elapsed() >= SLICE {
            std::thread::yield_now();
            began = Instant::now();
        }
    }
}

/// How many threads can work side by side: one on each CPU of the process's affinity mask, or fewer if its control group has a quota of time.
pub fn threads() -> usize {
    #[cfg(test)]
    if simulated::is_on() {
        return 1;
    }
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// The same in the simulated node.
#[cfg(test)]
pub mod simulated {
    use super::*;
    use crate::observe::clock::simulated::now;
    use crossbeam_channel::TryRecvError;
    use std::cell::Cell;

    /// Lets the other threads go on, until the time that it is given or any moment before.
    type Pause = fn(Option<Duration>);

    thread_local! {
        static PAUSE: Cell<Option<Pause>> = const { Cell::new(None) };
    }

    /// From now on `pause` lets the other threads of this simulation go on; it comes back at the latest at the simulated time that it is given,
    /// and possibly at any moment before. `None`: threads are real ones again.
    pub fn set(pause: Option<Pause>) {
        PAUSE.set(pause);
    }

    pub fn is_on() -> bool {
        PAUSE.get().is_some()
    }

    fn pause(until: Option<Duration>) {
        PAUSE.get().expect("asked for while the simulation is on")(until);
    }

    pub fn receive<T>(from: &Receiver<T>, patience: Option<Duration>) -> Result<T, RecvTimeoutError> {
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

    pub fn sleep(length: Duration) {
        let until = now() + length;
        while now() < until {
            pause(Some(until));
        }
    }
}
