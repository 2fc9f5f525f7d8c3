//! The numbers of `math.random`: the sequence of `lrand48`, which is the same everywhere.
//!
//! Until a script calls `math.randomseed`, each interpreter has a sequence of its own. From then on, scripts that set no seed continue
//! the one sequence of the last script that did, whichever interpreter runs them.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// A state has 48 bits.
const UNSEEDED: u64 = u64::MAX;

/// The sequence that the interpreters of a node share.
#[derive(Clone)]
pub struct SharedRandom(Arc<AtomicU64>);

impl Default for SharedRandom {
    fn default() -> SharedRandom {
        SharedRandom(Arc::new(UNSEEDED.into()))
    }
}

pub(crate) struct Random {
    own: u64,
    /// The running script has set `own`.
    is_seeded: bool,
    shared: SharedRandom,
    /// The shared state before and after the running script's latest draws, between which no other script has drawn.
    drawn: Option<(u64, u64)>,
}

impl Random {
    pub(crate) fn new(seed: u64) -> Random {
        Random { own: seed, is_seeded: false, shared: SharedRandom::default(), drawn: None }
    }

    pub(crate) fn share(&mut self, shared: &SharedRandom) {
        if !Arc::ptr_eq(&self.shared.0, &shared.0) {
            self.shared = shared.clone();
        }
    }

    pub(crate) fn seed(&mut self, seed: u32) {
        self.own = (u64::from(seed) << 16) + 0x330e;
        self.is_seeded = true;
    }

    /// The next 31 bits.
    pub(crate) fn draw(&mut self) -> u64 {
        let advance = |state| (state != UNSEEDED && !self.is_seeded).then(|| next(state));
        let Ok(before) = self.shared.0.try_update(Relaxed, Relaxed, advance) else {
            self.own = next(self.own);
            return self.own >> 17;
        };
        let first = self.drawn.filter(|(_, last)| *last == before).map_or(before, |(first, _)| first);
        self.drawn = Some((first, next(before)));
        next(before) >> 17
    }

    /// Leaves the sequence of a script that has set a seed to later scripts.
    pub(crate) fn end_run(&mut self) {
        self.drawn = None;
        if std::mem::take(&mut self.is_seeded) {
            self.shared.0.store(self.own, Relaxed);
        }
    }

    /// Forgets the running script's seed and gives its numbers back, as it will run again.
    pub(crate) fn take_back(&mut self) {
        if let Some((first, last)) = self.drawn.take() {
            let _others_have_drawn = self.shared.0.compare_exchange(last, first, Relaxed, Relaxed);
        }
        self.is_seeded = false;
    }
}

fn next(state: u64) -> u64 {
    state.wrapping_mul(0x5_deec_e66d).wrapping_add(0xb) & ((1 << 48) - 1)
}
