//! How much processor time threads and the process have used.

/// Processor time in microseconds.
#[derive(Clone, Copy, Default)]
pub(crate) struct CpuTime {
    pub system: u64,
    pub user: u64,
}

impl CpuTime {
    /// `whose`: one of RUSAGE_SELF, RUSAGE_CHILDREN, RUSAGE_THREAD.
    pub(crate) fn of(whose: i32) -> Self {
        // SAFETY: all zeros is a valid `rusage`, which is plain numbers.
        let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
        // SAFETY: `usage` is a live value of the type the call fills. If it fails, the time stays 0.
        unsafe { libc::getrusage(whose, &mut usage) };
        let micros = |time: libc::timeval| time.tv_sec as u64 * 1_000_000 + time.tv_usec as u64;
        CpuTime { system: micros(usage.ru_stime), user: micros(usage.ru_utime) }
    }
}

/// The processor time of one thread, which any thread can read.
#[derive(Clone, Copy)]
pub(crate) struct ThreadClock(libc::clockid_t);

impl ThreadClock {
    /// The clock of whichever thread reads it.
    pub(crate) const OWN: ThreadClock = ThreadClock(libc::CLOCK_THREAD_CPUTIME_ID);

    pub(crate) fn of_this_thread() -> ThreadClock {
        let mut clock = 0;
        // SAFETY: the thread exists, so the call cannot fail, and `clock` is writable for it.
        unsafe { libc::pthread_getcpuclockid(libc::pthread_self(), &mut clock) };
        ThreadClock(clock)
    }

    /// 0 once the thread has ended.
    pub(crate) fn nanos(self) -> u64 {
        let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: `time` is writable for the call. If the call fails, the time stays 0.
        unsafe { libc::clock_gettime(self.0, &mut time) };
        time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
    }
}
