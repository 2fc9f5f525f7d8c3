//! The watchdog: a thread that finds the threads that have work and make no progress.
//!
//! A thread registers itself, in one of two ways:
//!
//! | thread | has work | progress |
//! |---|---|---|
//! | a loop that wakes at least once a second ([`watch_loop`]) | always | its [`Heartbeat`] |
//! | one that takes jobs from a queue ([`WatchedQueue`]) | during a job, and while the queue has one | its CPU time |
//!
//! A job may compute for minutes, so it needs no heartbeat. A loop may spin without serving anybody, so its CPU time proves nothing.
//!
//! The watchdog counts its own looks and reads no clock. A process that was stopped as a whole therefore finds no thread stuck.
//! Like the log, the list of threads belongs to the process, and includes those of an embedded Sentinel.

use super::cpu::ThreadClock;
use super::{events, log};
use crate::wait;
use crossbeam_channel::Receiver;
use crossbeam_utils::CachePadded;
pub(crate) use kvops::monitor::{Importance, StuckThread};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::Duration;

/// A thread is stuck after so long without progress. A core with `hz 1` sleeps for a second.
const STUCK_MS: u64 = 3000;
/// The interval between two looks at the threads.
const LOOK_MS: u64 = 500;
/// The longest sleep of a loop that has nothing else to wake for.
pub(crate) const BEAT_INTERVAL: Duration = Duration::from_secs(1);

static THREADS: Threads = Threads(Mutex::new(Vec::new()));
static HAS_STUCK: AtomicBool = AtomicBool::new(false);

/// A thread's sign of progress, and the watchdog's verdict on it.
#[derive(Default)]
pub(crate) struct Heartbeat {
    /// Written by the watched thread alone, and read only by the watchdog.
    beats: CachePadded<AtomicU64>,
    /// How long the thread has made no progress; 0 unless it is stuck.
    stuck_ms: AtomicU64,
}

impl Heartbeat {
    /// Notes progress. The thread is no longer stuck from now on.
    #[inline]
    pub(crate) fn beat(&self) {
        self.beats.store(self.beats.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        if self.is_stuck() {
            self.stuck_ms.store(0, Ordering::Relaxed);
        }
    }

    /// Sleeps on purpose, which is not being stuck.
    pub(crate) fn sleep(&self, mut pause: Duration) {
        while !pause.is_zero() {
            thread::sleep(pause.min(BEAT_INTERVAL));
            pause = pause.saturating_sub(BEAT_INTERVAL);
            self.beat();
        }
    }

    #[inline]
    pub(crate) fn is_stuck(&self) -> bool {
        self.stuck_ms.load(Ordering::Relaxed) > 0
    }

    /// How long the thread has made no progress, seconds. `None`: it is not stuck.
    pub(crate) fn stuck_seconds(&self) -> Option<u64> {
        Some(self.stuck_ms.load(Ordering::Relaxed) / 1000).filter(|&seconds| seconds > 0)
    }
}

/// The thread is watched until this is dropped.
#[must_use]
pub(crate) struct Watch {
    _thread: Arc<WatchedThread>,
}

/// Watches the calling thread, which beats at least once a [`BEAT_INTERVAL`].
pub(crate) fn watch_loop(importance: Importance, heartbeat: &Arc<Heartbeat>) -> Watch {
    THREADS.add(importance, heartbeat.clone(), |heartbeat| Some(heartbeat.beats.load(Ordering::Relaxed)))
}

/// Like [`watch_loop`], for a loop that begins with the first message of a queue.
pub(crate) fn watch_loop_behind<T: Send + 'static>(
    importance: Importance,
    heartbeat: &Arc<Heartbeat>,
    queue: Receiver<T>,
) -> Watch {
    THREADS.add(importance, heartbeat.clone(), move |heartbeat| {
        Some(heartbeat.beats.load(Ordering::Relaxed)).filter(|&beats| beats > 0 || !queue.is_empty())
    })
}

/// Watches the calling thread by its CPU time, whenever `has_work`.
pub(crate) fn watch_work(importance: Importance, has_work: impl Fn() -> bool + Send + Sync + 'static) -> Watch {
    let clock = ThreadClock::of_this_thread();
    THREADS.add(importance, Arc::default(), move |_| has_work().then(|| clock.nanos()))
}

/// The jobs of a queue, for the thread that has made this. The thread has work unless it waits in `next` for an empty queue.
pub(crate) struct WatchedQueue<T> {
    queue: Receiver<T>,
    is_waiting: Arc<AtomicBool>,
    _watch: Watch,
}

impl<T: Send + 'static> WatchedQueue<T> {
    pub(crate) fn new(importance: Importance, queue: Receiver<T>) -> WatchedQueue<T> {
        let is_waiting = Arc::new(AtomicBool::new(false));
        let has_work = {
            let queue = queue.clone();
            let is_waiting = is_waiting.clone();
            move || !is_waiting.load(Ordering::Relaxed) || !queue.is_empty()
        };
        WatchedQueue { queue, is_waiting, _watch: watch_work(importance, has_work) }
    }
}

impl<T> Iterator for WatchedQueue<T> {
    type Item = T;

    /// Blocks. `None`: the queue has no senders.
    fn next(&mut self) -> Option<T> {
        self.is_waiting.store(true, Ordering::Relaxed);
        let job = wait::receive(&self.queue).ok();
        self.is_waiting.store(false, Ordering::Relaxed);
        job
    }
}

/// The threads that are stuck now, the vital ones first. Of several with one name, the one that has been stuck longest.
pub(crate) fn stuck_threads() -> Vec<StuckThread> {
    THREADS.stuck()
}

/// Whether a thread was stuck at the watchdog's last look. Takes no lock.
pub(crate) fn has_stuck_threads() -> bool {
    HAS_STUCK.load(Ordering::Relaxed)
}

/// The body of the watchdog's thread. Runs as long as the process.
pub(crate) fn run() -> ! {
    let mut reported = Vec::new();
    loop {
        thread::sleep(Duration::from_millis(LOOK_MS));
        THREADS.look();
        let stuck = THREADS.stuck();
        HAS_STUCK.store(!stuck.is_empty(), Ordering::Relaxed);
        for thread in missing_from(&reported, &stuck) {
            report(events::Kind::Trouble, &thread.sentence());
        }
        for thread in missing_from(&stuck, &reported) {
            report(events::Kind::Success, &format!("The thread {} makes progress again.", thread.name));
        }
        reported = stuck;
    }
}

fn missing_from<'a>(list: &[StuckThread], threads: &'a [StuckThread]) -> impl Iterator<Item = &'a StuckThread> {
    threads.iter().filter(|thread| list.iter().all(|other| other.name != thread.name))
}

fn report(kind: events::Kind, text: &str) {
    events::note(kind, text);
    log::warning(text);
}

/// No system call is made under this lock, because cores take it for INFO.
struct Threads(Mutex<Vec<Weak<WatchedThread>>>);

/// Gives a number that changes when the thread makes progress. `None`: the thread has no work.
type Progress = Box<dyn Fn(&Heartbeat) -> Option<u64> + Send + Sync>;

struct WatchedThread {
    name: String,
    importance: Importance,
    heartbeat: Arc<Heartbeat>,
    progress: Progress,
    last_look: Mutex<LastLook>,
}

#[derive(Default)]
struct LastLook {
    progress: Option<u64>,
    /// For how long the thread has had work and this progress.
    unchanged_ms: u64,
}

impl Threads {
    fn add(
        &self,
        importance: Importance,
        heartbeat: Arc<Heartbeat>,
        progress: impl Fn(&Heartbeat) -> Option<u64> + Send + Sync + 'static,
    ) -> Watch {
        let name = thread::current().name().unwrap_or_default().to_owned();
        let progress = Box::new(progress);
        let thread = Arc::new(WatchedThread { name, importance, heartbeat, progress, last_look: Mutex::default() });
        let mut threads = lock(&self.0);
        threads.retain(|other| other.strong_count() > 0);
        threads.push(Arc::downgrade(&thread));
        Watch { _thread: thread }
    }

    fn all(&self) -> Vec<Arc<WatchedThread>> {
        lock(&self.0).iter().filter_map(Weak::upgrade).collect()
    }

    fn look(&self) {
        for thread in self.all() {
            let progress = (thread.progress)(&thread.heartbeat);
            let mut last = lock(&thread.last_look);
            let unchanged_ms = if progress.is_some() && progress == last.progress { last.unchanged_ms + LOOK_MS } else { 0 };
            *last = LastLook { progress, unchanged_ms };
            thread.heartbeat.stuck_ms.store(if unchanged_ms >= STUCK_MS { unchanged_ms } else { 0 }, Ordering::Relaxed);
        }
    }

    fn stuck(&self) -> Vec<StuckThread> {
        let mut stuck = Vec::new();
        for thread in self.all() {
            if let Some(seconds) = thread.heartbeat.stuck_seconds() {
                stuck.push(StuckThread { importance: thread.importance, name: thread.name.clone(), seconds });
            }
        }
        stuck.sort_by_key(|thread| (thread.importance, thread.name.clone(), std::cmp::Reverse(thread.seconds)));
        stuck.dedup_by(|next, first| next.name == first.name);
        stuck
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds_after(threads: &Threads, looks: u64) -> Vec<u64> {
        for _ in 0..looks {
            threads.look();
        }
        threads.stuck().iter().map(|thread| thread.seconds).collect()
    }

    #[test]
    fn a_thread_is_stuck_from_the_limit_until_its_next_beat() {
        let threads = Threads(Mutex::default());
        let heartbeat = Arc::<Heartbeat>::default();
        let watch = threads.add(Importance::Vital, heartbeat.clone(), |heartbeat| Some(heartbeat.beats.load(Ordering::Relaxed)));
        assert_eq!(seconds_after(&threads, STUCK_MS / LOOK_MS), [0; 0]);
        assert_eq!(seconds_after(&threads, 1), [3]);
        assert_eq!(seconds_after(&threads, 2), [4]);
        heartbeat.beat();
        assert_eq!(seconds_after(&threads, 0), [0; 0]);
        assert_eq!(seconds_after(&threads, STUCK_MS / LOOK_MS), [0; 0]);
        assert_eq!(seconds_after(&threads, 1), [3]);
        drop(watch);
        assert_eq!(seconds_after(&threads, 0), [0; 0]);
    }

    #[test]
    fn a_thread_without_work_is_never_stuck() {
        let threads = Threads(Mutex::default());
        let _watch = threads.add(Importance::Vital, Arc::default(), |_| None);
        assert_eq!(seconds_after(&threads, 100), [0; 0]);
    }

    #[test]
    fn threads_of_one_name_are_named_once() {
        let threads = Threads(Mutex::default());
        let _first = threads.add(Importance::Auxiliary, Arc::default(), |_| Some(1));
        threads.look();
        threads.look();
        let _second = threads.add(Importance::Auxiliary, Arc::default(), |_| Some(1));
        assert_eq!(seconds_after(&threads, 9), [5]);
    }
}
