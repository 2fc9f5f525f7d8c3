//! The node's clocks.
//!
//! Periods and timeouts go by [`SteadyMs`]. Only times that users see or store, such as expiries, go by [`wall_ms`], which
//! an operator or NTP may step.
//!
//! A [`Clock`] measures short durations: by the processor's time-stamp counter if its rate is constant, else by the system's monotonic
//! clock. Each command reads it twice. With the system's clock that would cost more than some commands do; the counter costs
//! about 10 ns.

use std::ops::{Add, Sub};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// How long the counter is compared with the system's clock at the start.
#[cfg(target_arch = "x86_64")]
const CALIBRATION: Duration = Duration::from_millis(5);

pub(crate) struct Clock {
    started: Instant,
    #[cfg(target_arch = "x86_64")]
    counter: Option<Counter>,
}

#[cfg(target_arch = "x86_64")]
struct Counter {
    start: u64,
    /// Nanoseconds per tick, as a fraction of 2^32.
    scale: u64,
}

impl Clock {
    pub(crate) fn new() -> Self {
        Clock {
            started: Instant::now(),
            #[cfg(target_arch = "x86_64")]
            counter: Counter::calibrated(),
        }
    }

    /// Nanoseconds since this clock was made.
    #[inline]
    pub(crate) fn nanos(&self) -> u64 {
        #[cfg(test)]
        if simulated::is_on() {
            return simulated::tick().saturating_sub(simulated::BEGINNING).as_nanos() as u64;
        }
        self.real_nanos()
    }

    #[inline]
    fn real_nanos(&self) -> u64 {
        #[cfg(target_arch = "x86_64")]
        if let Some(counter) = &self.counter {
            return counter.nanos();
        }
        self.started.elapsed().as_nanos() as u64
    }
}

#[cfg(target_arch = "x86_64")]
impl Counter {
    fn calibrated() -> Option<Self> {
        #[cfg(test)]
        if simulated::is_on() {
            return None;
        }
        if !counter_is_steady() {
            return None;
        }
        let (began, start) = (Instant::now(), ticks());
        while began.elapsed() < CALIBRATION {
            std::hint::spin_loop();
        }
        let (nanos, end) = (began.elapsed().as_nanos() as u64, ticks());
        let passed = end.checked_sub(start).filter(|&passed| passed > 0)?;
        Some(Counter { start: end, scale: ((u128::from(nanos) << 32) / u128::from(passed)) as u64 })
    }

    #[inline]
    fn nanos(&self) -> u64 {
        ((u128::from(ticks().wrapping_sub(self.start)) * u128::from(self.scale)) >> 32) as u64
    }
}

#[cfg(target_arch = "x86_64")]
#[inline]
fn ticks() -> u64 {
    // SAFETY: the instruction exists on every x86_64 and touches no memory.
    unsafe { std::arch::x86_64::_rdtsc() }
}

/// Whether the counter runs at one rate in all power states (the "invariant TSC" bit).
#[cfg(target_arch = "x86_64")]
fn counter_is_steady() -> bool {
    use std::arch::x86_64::__cpuid;
    __cpuid(0x8000_0000).eax >= 0x8000_0007 && __cpuid(0x8000_0007).edx & (1 << 8) != 0
}

/// A moment from which time is measured where the precision of a [`Clock`] is not needed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    real: Instant,
    #[cfg(test)]
    simulated: Option<Duration>,
}

impl Moment {
    pub(crate) fn now() -> Moment {
        Moment {
            real: Instant::now(),
            #[cfg(test)]
            simulated: simulated::is_on().then(simulated::now),
        }
    }

    pub(crate) fn elapsed(self) -> Duration {
        #[cfg(test)]
        if let Some(began) = self.simulated {
            return simulated::now().saturating_sub(began);
        }
        self.real.elapsed()
    }
}

/// The source of monotonic time, in INFO's words.
pub(crate) fn source() -> &'static str {
    #[cfg(target_arch = "x86_64")]
    if counter_is_steady() {
        return "X86 TSC";
    }
    "POSIX clock_gettime"
}

/// The time since the machine has started. Unlike other steady clocks, this one goes on while the machine is suspended.
pub(crate) fn since_boot() -> Duration {
    #[cfg(test)]
    if simulated::is_on() {
        return simulated::now() + simulated::AHEAD.get();
    }
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// A time on the clock that is never stepped, in milliseconds. The default lies before all others, and stands for "never".
///
/// That clock shows the time of day until this is stepped. The state machines know no other clock, and get the bare number.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct SteadyMs(pub i64);

impl SteadyMs {
    pub(crate) const MAX: SteadyMs = SteadyMs(i64::MAX);

    #[inline]
    pub(crate) fn now() -> SteadyMs {
        SteadyMs(steady().as_millis() as i64)
    }

    /// The same moment in milliseconds since 1970.
    pub(crate) fn to_wall_ms(self) -> i64 {
        self.0.saturating_add(wall_offset_ms())
    }
}

/// Saturates, as timeouts come from clients.
impl Add<i64> for SteadyMs {
    type Output = SteadyMs;

    #[inline]
    fn add(self, ms: i64) -> SteadyMs {
        SteadyMs(self.0.saturating_add(ms))
    }
}

impl Sub for SteadyMs {
    type Output = i64;

    #[inline]
    fn sub(self, earlier: SteadyMs) -> i64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// A [`SteadyMs`] that threads share.
#[derive(Default)]
pub(crate) struct AtomicSteadyMs(AtomicI64);

impl AtomicSteadyMs {
    pub(crate) fn new(time: SteadyMs) -> Self {
        AtomicSteadyMs(time.0.into())
    }

    #[inline]
    pub(crate) fn load(&self, order: Ordering) -> SteadyMs {
        SteadyMs(self.0.load(order))
    }

    #[inline]
    pub(crate) fn store(&self, time: SteadyMs, order: Ordering) {
        self.0.store(time.0, order);
    }

    /// Returns the former time.
    pub(crate) fn fetch_max(&self, time: SteadyMs, order: Ordering) -> SteadyMs {
        SteadyMs(self.0.fetch_max(time.0, order))
    }
}

fn steady() -> Duration {
    static BOOTED: LazyLock<Duration> = LazyLock::new(|| since_1970().saturating_sub(since_boot()));
    #[cfg(test)]
    if simulated::is_on() {
        return since_boot();
    }
    *BOOTED + since_boot()
}

/// By how much the wall clock has been stepped forward since the process began, milliseconds.
pub(crate) fn wall_offset_ms() -> i64 {
    let read = || {
        let steady = steady();
        since_1970().as_micros() as i64 - steady.as_micros() as i64
    };
    // A thread that loses its CPU between the two clocks gets too much.
    (read().min(read()) + 500).div_euclid(1000)
}

/// Milliseconds since 1970.
pub(crate) fn wall_ms() -> i64 {
    since_1970().as_millis() as i64
}

/// Microseconds since 1970.
pub(crate) fn wall_micros() -> i64 {
    since_1970().as_micros() as i64
}

fn since_1970() -> Duration {
    #[cfg(test)]
    if simulated::is_on() {
        return Duration::from_nanos((since_boot().as_nanos() as i64 + simulated::STEPPED_MS.get() * 1_000_000) as u64);
    }
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// The CPU time of the calling thread so far, nanoseconds.
pub(crate) fn thread_cpu_nanos() -> u64 {
    #[cfg(test)]
    if simulated::is_on() {
        return simulated::WORKED.get().as_nanos() as u64;
    }
    super::cpu::ThreadClock::OWN.nanos()
}

/// The time of a simulated node, advanced by the simulation. Each test thread has its own.
#[cfg(test)]
pub(crate) mod simulated {
    use super::*;
    use std::cell::Cell;

    /// Simulated cost of reading the clock, so that busy-waiting for a deadline terminates.
    const LOOK: Duration = Duration::from_nanos(50);

    /// How long a preempted thread is without its CPU: longer than the time slice of a script or a connection.
    const PREEMPTION: Duration = Duration::from_micros(1100);

    /// The start time of a simulation, since 1970.
    pub(crate) const BEGINNING: Duration = Duration::from_secs(1_800_000_000);

    thread_local! {
        static NOW: Cell<Option<Duration>> = const { Cell::new(None) };
        /// The argument of [`preempt_one_in`], and the time that threads have lost since.
        static PREEMPTED: Cell<(u64, Duration)> = const { Cell::new((0, Duration::ZERO)) };
        /// How far the clocks have drifted ahead on the simulated machine that runs.
        pub static AHEAD: Cell<Duration> = const { Cell::new(Duration::ZERO) };
        /// By how much its wall clock has been stepped.
        pub static STEPPED_MS: Cell<i64> = const { Cell::new(0) };
        /// The CPU time of the simulated thread that runs.
        pub static WORKED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    }

    /// Sets the simulated time since 1970. `None` switches back to the system's clocks.
    pub(crate) fn set(now: Option<Duration>) {
        NOW.set(now);
        if now.is_none() {
            AHEAD.take();
            STEPPED_MS.take();
        }
    }

    pub(crate) fn is_on() -> bool {
        NOW.get().is_some()
    }

    pub(crate) fn now() -> Duration {
        NOW.get().expect("asked for while the simulation is on")
    }

    /// Makes [`Clock`] jump ahead at one in so many `reads`, as if the thread had lost its CPU; 0: never. The time of day does not
    /// jump, so that the oracle can hold the shards to it.
    pub(crate) fn preempt_one_in(reads: u64) {
        PREEMPTED.set((reads, Duration::ZERO));
    }

    /// Reads the steady clock, which advances the time slightly.
    pub(crate) fn tick() -> Duration {
        let now = now() + LOOK;
        NOW.set(Some(now));
        let (reads, mut lost) = PREEMPTED.get();
        let drawn = (now.as_nanos() as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        if drawn.checked_rem(reads) == Some(0) {
            lost += PREEMPTION;
            PREEMPTED.set((reads, lost));
        }
        now + lost
    }
}
