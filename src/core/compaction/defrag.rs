//! When the cores defragment, and when empty slabs go back to the system.
//!
//! A slab may hold blocks of several shards, as entries move between cores and cores steal work. So a cycle is node-wide:
//!
//! 1. Every [`LOOK_MS`] one core looks at the heap. It releases the slabs that have stayed empty and, if enough is to gain, marks the
//!    sparsest ones.
//! 2. Each core walks its shard and moves the blocks in marked slabs.
//! 3. The last core unmarks the slabs that are left. Their blocks are not a shard's, or were missed.

use super::pace::{Pace, REST_MIN, run_slice};
use super::waste::Waste;
use crate::core::shared::Exceeded;
use crate::core::store::Store;
use crate::core::time::CoreTime;
use crate::core::timing::Profiler;
use crate::core::view::CoreView;
use crate::observe::clock::{AtomicSteadyMs, SteadyMs};
use crate::observe::{memory, slabs};
use kvconfig::Config;
use kvheap::Sweep;
use kvshard::defrag::Mover;
use kvshard::keyspace::walk::Walk;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

const LOOK_MS: i64 = 10;
/// The length of a slice of releasing, marking or unmarking.
const SWEEP_MICROS: u32 = 200;
/// The same while the allocator wastes too much: as long as a turn of the writers.
const PRESSED_SWEEP_MICROS: u32 = 1000;
/// Most blocks that are examined between two looks at the clock.
const STEP_BLOCKS_MAX: u64 = 10_000;
/// How long the slabs that a cycle has left are no reason for another. It doubles with each cycle that has left most.
const RETRY_MS_MIN: u64 = 500;
const RETRY_MS_MAX: u64 = 600_000;
/// Fragmentation beyond `maxmemory`, in percent of it, at which a cycle must keep up with the writes: the host may have little more.
const PRESSING_PERCENT: u64 = 4;

/// The state of defragmentation that all cores share.
#[derive(Default)]
pub(crate) struct Cycles {
    /// The share of its time that each core may take, percent. 0: no cycle is under way.
    pub effort: AtomicU32,
    /// How long cycles have been under way.
    pub running: Exceeded,
    pub waste: Waste,
    looked_ms: AtomicSteadyMs,
    /// The number of cycles whose walks have begun, and the cores that have not finished the last one.
    begun: AtomicU64,
    walkers: AtomicUsize,
    /// Its lock also orders the changes of `effort`.
    backoff: Mutex<Backoff>,
}

/// Keeps blocks that cannot move from causing one cycle after the other.
#[derive(Default)]
struct Backoff {
    /// Bytes of the slabs that the last cycle has marked, and bytes of the slabs that it has failed to empty.
    marked: usize,
    pinned: usize,
    ended_ms: SteadyMs,
    retry_ms: u64,
}

impl Backoff {
    /// The bytes that a cycle can be expected to free.
    fn gain(&mut self, reclaimable: usize, now: SteadyMs) -> usize {
        self.pinned = if now - self.ended_ms >= self.retry_ms as i64 { 0 } else { self.pinned.min(reclaimable) };
        reclaimable - self.pinned
    }

    fn end_cycle(&mut self, pinned: usize, now: SteadyMs) {
        let retry_ms = if pinned > self.marked / 2 { 2 * self.retry_ms } else { 0 };
        self.pinned = pinned;
        self.ended_ms = now;
        self.retry_ms = retry_ms.clamp(RETRY_MS_MIN, RETRY_MS_MAX);
    }
}

/// The share of a core's time that freeing `gain` bytes is worth, percent; 0 if none.
fn effort(config: &Config, gain: u64, used: u64) -> u32 {
    let lower = config.active_defrag_threshold_lower;
    let upper = config.active_defrag_threshold_upper;
    let least = config.active_defrag_cycle_min;
    let most = config.active_defrag_cycle_max;
    let excess = ((used + gain).saturating_sub(config.maxmemory).min(gain) * 100).checked_div(config.maxmemory).unwrap_or(0);
    match u32::try_from(gain * 100 / used.max(1)).unwrap_or(u32::MAX) {
        percent if !config.activedefrag || gain < config.active_defrag_ignore_bytes || percent < lower => 0,
        _ if excess >= 2 * PRESSING_PERCENT => (3 * most).min(99),
        percent if percent >= upper || least > most || excess >= PRESSING_PERCENT => most,
        percent => least + (most - least) * (percent - lower) / (upper - lower),
    }
}

/// One core's part.
#[derive(Default)]
pub(crate) struct Defragmenter {
    phase: Phase,
    /// The last cycle whose walk this core has begun.
    joined: u64,
    releasing: Option<Sweep>,
    /// When its next slice may begin, on the core's clock. It takes at most half of the time.
    release_nanos: u64,
    pace: Pace,
}

#[derive(Default)]
enum Phase {
    #[default]
    Idle,
    Marking(Sweep),
    Walking(Walk),
    Unmarking(Sweep),
}

impl Defragmenter {
    #[inline]
    pub(crate) fn advance(&mut self, view: &mut CoreView, store: &mut Store, profiler: &mut Profiler, wake_all: impl Fn()) {
        let cycles = &view.node().defrag;
        if !view.node().is_embedded() {
            cycles.waste.watch(view, cycles.effort.load(Relaxed) > 0);
        }
        let looked_ms = cycles.looked_ms.load(Relaxed);
        if view.steady() - looked_ms >= LOOK_MS && cycles.looked_ms.fetch_max(view.steady(), Relaxed) == looked_ms {
            self.look(view, &wake_all);
        }
        if let Some(sweep) = self.releasing.as_mut().filter(|_| view.time.last_stamp() >= self.release_nanos) {
            match finishes(&view.time, sweep, slabs::release_some) {
                true => self.releasing = None,
                false => self.release_nanos = view.time.nanos() + u64::from(SWEEP_MICROS) * 1000,
            }
        }
        match &mut self.phase {
            Phase::Idle if cycles.begun.load(Acquire) == self.joined => {}
            Phase::Idle => {
                slabs::flush_cache();
                self.phase = Phase::Walking(Walk::default());
                self.joined += 1;
            }
            Phase::Marking(sweep) => {
                if finishes(&view.time, sweep, slabs::mark_some) {
                    cycles.backoff.lock().unwrap_or_else(PoisonError::into_inner).marked = sweep.bytes;
                    cycles.walkers.store(view.node().cores, Relaxed);
                    cycles.begun.fetch_add(1, Release);
                    self.phase = Phase::Idle;
                    wake_all();
                }
            }
            Phase::Walking(walk) => {
                if !view.config().activedefrag || !continue_walk(view, store, profiler, walk, &mut self.pace) {
                    let is_last = view.node().defrag.walkers.fetch_sub(1, AcqRel) == 1;
                    self.phase = if is_last { Phase::Unmarking(Sweep::default()) } else { Phase::Idle };
                }
            }
            Phase::Unmarking(sweep) => {
                if finishes(&view.time, sweep, slabs::unmark_some) {
                    let mut backoff = cycles.backoff.lock().unwrap_or_else(PoisonError::into_inner);
                    backoff.end_cycle(sweep.bytes, view.steady());
                    cycles.running.note(false, || view.node().uptime_micros());
                    cycles.effort.store(0, Relaxed);
                    self.phase = Phase::Idle;
                }
            }
        }
    }

    #[cold]
    fn look(&mut self, view: &CoreView, wake_all: &dyn Fn()) {
        // The heap is the process's. A Sentinel beside a data node would end that node's evacuations.
        if view.node().is_embedded() {
            return;
        }
        slabs::age();
        // A second time makes all empty slabs due.
        if slabs::is_under_pressure() {
            slabs::age();
        }
        self.releasing.get_or_insert_default();
        let cycles = &view.node().defrag;
        let Ok(mut backoff) = cycles.backoff.try_lock() else { return };
        let effort = effort(view.config(), backoff.gain(slabs::usage().reclaimable, view.steady()) as u64, memory::counted());
        // A cycle frees most of its memory at its end, so the cycle does not slow down before then.
        let before = cycles.effort.load(Relaxed);
        cycles.effort.store(before.min(3 * view.config().active_defrag_cycle_max).max(effort), Relaxed);
        cycles.running.note(before.max(effort) > 0, || view.node().uptime_micros());
        if before == 0 && effort > 0 {
            assert!(matches!(self.phase, Phase::Idle), "one cycle at a time");
            self.phase = Phase::Marking(Sweep::default());
        } else if effort > 2 * before {
            wake_all();
        }
    }

    pub(crate) fn rest(&self, view: &CoreView, store: &Store) -> Option<Duration> {
        match self.phase {
            _ if self.releasing.is_some() => Some(REST_MIN),
            Phase::Idle => (view.node().defrag.begun.load(Relaxed) != self.joined).then_some(REST_MIN),
            Phase::Marking(_) | Phase::Unmarking(_) => Some(REST_MIN),
            Phase::Walking(_) => store.shard().is_some().then(|| self.pace.rest(view.time.nanos())),
        }
    }
}

/// Does a slice of a sweep; true if that was the last.
#[inline(never)]
fn finishes(time: &CoreTime, sweep: &mut Sweep, step: fn(&mut Sweep) -> bool) -> bool {
    let micros = if slabs::is_under_pressure() { PRESSED_SWEEP_MICROS } else { SWEEP_MICROS };
    !step(sweep) || !run_slice(time, micros, || step(sweep)).0
}

/// Does a slice of the walk, if it is due; false at the end.
#[inline(never)]
fn continue_walk(view: &mut CoreView, store: &mut Store, profiler: &mut Profiler, walk: &mut Walk, pace: &mut Pace) -> bool {
    pace.set_share(view.node().defrag.effort.load(Relaxed));
    let Some(shard) = store.shard_mut().filter(|_| pace.is_due(view.time.last_stamp())) else { return true };
    let budget = view.config().active_defrag_max_scan_fields.min(STEP_BLOCKS_MAX) as usize;
    let step = || shard.defragment(walk, Mover::new(slabs::is_marked, budget));
    let (has_more, nanos) = run_slice(&view.time, view.config().active_defrag_cycle_us, step);
    // The next command must not be charged for this time.
    view.time.stamp();
    pace.charge(view.time.last_stamp(), nanos);
    profiler.note_latency("active-defrag-cycle", view.now(), nanos);
    has_more
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_effort_follows_the_thresholds() {
        let with = |name: &str, value: &str, gain_mb: u64| {
            let mut config = Config::default();
            config.set(&[(name.as_bytes(), value.as_bytes())], Default::default()).unwrap();
            effort(&config, gain_mb << 20, 100 << 20)
        };
        assert_eq!([1, 2, 55, 100, 900].map(|gain| with("activedefrag", "yes", gain)), [0, 1, 13, 25, 25]);
        assert_eq!([with("activedefrag", "no", 55), with("active-defrag-ignore-bytes", "56mb", 55)], [0, 0]);
        assert_eq!([with("active-defrag-threshold-lower", "56", 55), with("active-defrag-threshold-upper", "0", 55)], [0, 25]);
        assert_eq!([with("active-defrag-cycle-min", "99", 55), with("active-defrag-cycle-max", "99", 55)], [25, 54]);
        assert_eq!(["100mb", "105mb", "1gb"].map(|limit| with("maxmemory", limit, 10)), [75, 25, 2]);
    }

    #[test]
    fn blocks_that_cannot_move_are_tried_ever_more_seldom_but_hide_no_new_gain() {
        let mut backoff = Backoff { marked: 100, ..Backoff::default() };
        let mut cycles = 0;
        for now in (0..3_600_000).step_by(100).map(SteadyMs) {
            if backoff.gain(100, now) > 0 {
                backoff.end_cycle(100, now);
                cycles += 1;
            }
        }
        assert_eq!((cycles, backoff.gain(130, SteadyMs(3_600_000))), (16, 30));
    }
}
