//! A wall clock that a test steps, for the processes that it starts with [`SteppedClock::preload`].

use std::fs;
use std::process::Command;
use tempfile::TempDir;

const SOURCE: &str = r#"
    #include <fcntl.h>
    #include <sys/mman.h>
    #include <sys/syscall.h>
    #include <time.h>
    #include <unistd.h>
    static const volatile long *seconds;
    __attribute__((constructor)) static void map(void) {
        seconds = mmap(0, sizeof *seconds, PROT_READ, MAP_SHARED, open(STEP, O_RDONLY), 0);
    }
    int clock_gettime(clockid_t clock, struct timespec *time) {
        int result = syscall(SYS_clock_gettime, clock, time);
        if (seconds && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) time->tv_sec += *seconds;
        return result;
    }"#;

pub(crate) struct SteppedClock(TempDir);

impl SteppedClock {
    pub(crate) fn new() -> SteppedClock {
        let clock = SteppedClock(tempfile::tempdir().expect("a directory"));
        let dir = clock.0.path();
        fs::write(dir.join("clock.c"), SOURCE).and_then(|()| fs::write(dir.join("step"), [0; 8])).expect("two files");
        let define = format!("-DSTEP=\"{}/step\"", dir.display());
        let built = Command::new("cc").args(["-shared", "-fPIC", "clock.c", "-o", "clock.so", &define]).current_dir(dir).status();
        assert!(built.is_ok_and(|status| status.success()), "cc builds the mock");
        clock
    }

    /// The value for `LD_PRELOAD`.
    pub(crate) fn preload(&self) -> String {
        self.0.path().join("clock.so").display().to_string()
    }

    /// From now on the clock is so many seconds ahead of the machine's.
    pub(crate) fn set(&self, seconds: i64) {
        let file = fs::File::options().write(true).open(self.0.path().join("step")).expect("the file");
        std::os::unix::fs::FileExt::write_all_at(&file, &seconds.to_ne_bytes(), 0).expect("it has room");
    }
}
