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
