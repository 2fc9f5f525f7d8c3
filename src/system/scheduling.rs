//! Keeps background threads from delaying the threads that serve clients.
//!
//! A thread that wakes on a busy CPU may wait for the scheduler's next tick, 4 ms on most kernels, unless the running one yields.

use crate::wait::SLICE;

/// Gives the calling thread a lower share of its CPU than threads that serve clients have, and a short time slice (Linux 6.12).
pub(crate) fn yield_to_others() {
    let attributes = libc::sched_attr {
        size: size_of::<libc::sched_attr>() as u32,
        sched_policy: libc::SCHED_OTHER as u32,
        sched_flags: 0,
        sched_nice: 10,
        sched_priority: 0,
        sched_runtime: SLICE.as_nanos() as u64,
        sched_deadline: 0,
        sched_period: 0,
    };
    // SAFETY: the call reads `attributes`, which says its own size; 0 names the calling thread. Where it fails, nothing changes.
    unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) };
}

/// Keeps the calling thread on the CPUs whose bits are set. If the kernel refuses, the thread runs where it did.
pub(super) fn set_affinity(mask: &[u64]) {
    // SAFETY: the kernel reads only the given number of bytes, which are those of `mask`.
    unsafe { libc::syscall(libc::SYS_sched_setaffinity, 0, size_of_val(mask), mask.as_ptr()) };
}
