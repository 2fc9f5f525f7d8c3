/*
 * Keeps glommio from interrupting the cores, from showing as iowait, and from sleeping while it has tasks to run.
 *
 * Each time before its executor sleeps, glommio calls membarrier(2), which sends an interrupt to every CPU that runs a thread of
 * the process. The barrier spares a fence to other threads that use the executor's wakers or shared channels. No thread of kvcore
 * does that: they write to a socket (`Bell`). glommio has no setting for it, so build.rs has the linker pass calls of syscall(2)
 * through this function, which answers the two commands of that barrier itself.
 *
 * The kernel counts a thread that sleeps in a ring as waiting for a disk, unless the call has a flag that is newer than glommio.
 * This function adds the flag.
 *
 * While tasks are runnable (tasks/runnable.rs), this function ends a wait before it begins, as a signal would.
 */

#include <errno.h>
#include <linux/membarrier.h>
#include <stdarg.h>
#include <stdbool.h>
#include <sys/syscall.h>

long __real_syscall(long number, ...);

/* tasks.rs defines these two. The definitions here serve the test programs that do not link the node. */
__attribute__((weak)) unsigned KVCORE_RING_WAIT_FLAGS;
__attribute__((weak)) bool kvcore_has_runnable_tasks(void) {
    return false;
}

long __wrap_syscall(long number, ...) {
    long words[6];
    va_list arguments;
    va_start(arguments, number);
    for (int at = 0; at < 6; at++) {
        words[at] = va_arg(arguments, long);
    }
    va_end(arguments);

    int command = (int)words[0];
    if (number == SYS_membarrier && (command == MEMBARRIER_CMD_PRIVATE_EXPEDITED || command == MEMBARRIER_CMD_REGISTER_PRIVATE_EXPEDITED)) {
        __atomic_thread_fence(__ATOMIC_SEQ_CST);
        return 0;
    }
    /* The third argument is the number of completions to wait for. glommio submits nothing with the call in which it waits. */
    if (number == SYS_io_uring_enter && (unsigned)words[2] > 0) {
        if (kvcore_has_runnable_tasks()) {
            errno = EINTR;
            return -1;
        }
        words[3] |= __atomic_load_n(&KVCORE_RING_WAIT_FLAGS, __ATOMIC_RELAXED);
    }
    return __real_syscall(number, words[0], words[1], words[2], words[3], words[4], words[5]);
}
