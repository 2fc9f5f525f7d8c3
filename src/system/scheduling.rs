//! Keeps background threads from delaying the threads that serve clients.
//!
//! A thread that wakes on a busy CPU may wait for the scheduler's next tick, 4 ms on most kernels, unless the running one yields.

use crate::wait::SLICE;
use std::ffi::c_int;
use std::ptr::null_mut;
use std::time::Duration;

/// Interval at which [`preempted`] yields. An interruption costs some microseconds, under a hypervisor ten.
const PERIOD: Duration = Duration::from_micros(500);
/// Ignored by default, and of no other use to the node.
const SIGNAL: c_int = libc::SIGURG;

/// Gives the calling thread a lower share of its CPU than threads that serve clients have.
pub fn yield_to_others() {
    const NICE: i32 = 10;
    set_slice(NICE, SLICE);
}

/// Runs a long computation that has no place to call [`yielding`](crate::wait::yielding): a timer interrupts the thread, which
/// then yields. The thread keeps its share of the CPU, as clients may be waiting for the result. Without a timer, `work` just runs.
pub fn preempted(work: impl FnOnce()) {
    // SAFETY: no memory is involved; 0 names the calling thread.
    set_slice(unsafe { libc::getpriority(libc::PRIO_PROCESS, 0) }, PERIOD);
    let _timer = Timer::start(yield_now);
    work();
}

extern "C" fn yield_now(_signal: c_int) {
    // SAFETY: a plain system call that cannot fail, so it leaves `errno` alone.
    unsafe { libc::sched_yield() };
}

/// Sets the calling thread's nice value and time slice (Linux 6.12). A thread that yields loses the rest of its slice.
fn set_slice(nice: i32, slice: Duration) {
    let attributes = libc::sched_attr {
        size: size_of::<libc::sched_attr>() as u32,
        sched_policy: libc::SCHED_OTHER as u32,
        sched_flags: 0,
        sched_nice: nice,
        sched_priority: 0,
        sched_runtime: slice.as_nanos() as u64,
        sched_deadline: 0,
        sched_period: 0,
    };
    // SAFETY: the call reads `attributes`, which says its own size; 0 names the calling thread. Where it fails, nothing changes.
    unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) };
}

/// Runs a signal handler on the thread that has started it, once a [`PERIOD`], until it is dropped.
struct Timer(libc::timer_t);

impl Timer {
    /// `handler` must be async-signal-safe. It replaces that of all other timers.
    fn start(handler: extern "C" fn(c_int)) -> Option<Timer> {
        let period = libc::timespec { tv_sec: 0, tv_nsec: PERIOD.subsec_nanos().into() };
        // SAFETY: zeroes are valid for both structures, and each call only reads or fills the live values that it is given.
        unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            (action.sa_sigaction, action.sa_flags) = (handler as libc::sighandler_t, libc::SA_RESTART);
            libc::sigaction(SIGNAL, &action, null_mut());
            let (mut event, mut id): (libc::sigevent, libc::timer_t) = (std::mem::zeroed(), null_mut());
            (event.sigev_notify, event.sigev_signo) = (libc::SIGEV_THREAD_ID, SIGNAL);
            event.sigev_notify_thread_id = libc::gettid();
            if libc::timer_create(libc::CLOCK_MONOTONIC, &mut event, &mut id) != 0 {
                return None;
            }
            libc::timer_settime(id, 0, &libc::itimerspec { it_interval: period, it_value: period }, null_mut());
            Some(Timer(id))
        }
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        // SAFETY: the timer exists, and is deleted only here.
        unsafe { libc::timer_delete(self.0) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::time::Instant;

    #[test]
    fn a_timer_interrupts_its_thread_until_it_is_dropped() {
        thread_local!(static CALLS: AtomicU32 = const { AtomicU32::new(0) });
        extern "C" fn count(_signal: c_int) {
            CALLS.with(|calls| calls.fetch_add(1, Ordering::Relaxed));
        }
        let calls = || CALLS.with(|calls| calls.load(Ordering::Relaxed));
        let (timer, began) = (Timer::start(count).expect("a timer"), Instant::now());
        while calls() < 3 {
            assert!(began.elapsed() < Duration::from_secs(60), "the thread is not interrupted");
        }
        drop(timer);
        let last = calls();
        std::thread::sleep(10 * PERIOD);
        assert_eq!(calls(), last);
    }
}
