//! Keeps glommio from interrupting the cores, from showing as iowait, and from sleeping while it has tasks to run.
//!
//! glommio has no settings for these, so `build.rs` has the linker pass calls of `syscall(2)` through this module. It belongs to the
//! program and not to the library, because only the program is linked in that way.
//!
//! Each time before its executor sleeps, glommio calls `membarrier(2)`, which sends an interrupt to every CPU that runs a thread of
//! the process. The barrier spares a fence to other threads that use the executor's wakers or shared channels. No thread of kvcore
//! does that: they write to a socket (`Bell`). So the two commands of that barrier, and the query for them, are answered here.
//!
//! The kernel counts a thread that sleeps in a ring as waiting for a disk, unless the call has a flag that is newer than glommio.
//! The flag is added here. While tasks are runnable, a wait ends before it begins, as if a signal had come.

use libc::{MEMBARRIER_CMD_PRIVATE_EXPEDITED, MEMBARRIER_CMD_QUERY, MEMBARRIER_CMD_REGISTER_PRIVATE_EXPEDITED};
use libc::{SYS_io_uring_enter, SYS_membarrier};
use std::ffi::{c_int, c_long, c_uint};
use std::sync::atomic::{Ordering, fence};

const BARRIER_COMMANDS: [c_int; 2] = [MEMBARRIER_CMD_PRIVATE_EXPEDITED, MEMBARRIER_CMD_REGISTER_PRIVATE_EXPEDITED];

unsafe extern "C" {
    fn __real_syscall(number: c_long, ...) -> c_long;
}

/// # Safety
/// As for `syscall(2)`.
// SAFETY: the linker reserves this name for the wrapper.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_syscall(number: c_long, mut arguments: ...) -> c_long {
    // SAFETY: the C library's function also reads six words, however many were passed. They lie in registers or in the caller's
    // frame, and the kernel ignores those that a call does not have.
    let mut words: [c_long; 6] = std::array::from_fn(|_| unsafe { arguments.next_arg() });
    if number == SYS_membarrier && words[0] as c_int == MEMBARRIER_CMD_QUERY {
        return c_long::from(BARRIER_COMMANDS[0] | BARRIER_COMMANDS[1]);
    }
    if number == SYS_membarrier && BARRIER_COMMANDS.contains(&(words[0] as c_int)) {
        fence(Ordering::SeqCst);
        return 0;
    }
    // The third argument is the number of completions to wait for. glommio submits nothing with the call in which it waits.
    if number == SYS_io_uring_enter && words[2] as c_uint > 0 {
        let Some(flags) = kvcore::ring_wait_flags() else {
            // SAFETY: the pointer is to the calling thread's errno.
            unsafe { libc::__errno_location().write(libc::EINTR) };
            return -1;
        };
        words[3] |= c_long::from(flags);
    }
    // SAFETY: the caller's promise; the added flag takes no pointer.
    unsafe { __real_syscall(number, words[0], words[1], words[2], words[3], words[4], words[5]) }
}
