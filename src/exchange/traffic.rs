//! The bytes that a node has received from its primary and sent to its replicas: snapshots and the stream.

use crate::observe::clock::SteadyMs;
use crate::observe::rates::Rates;
use crate::wait;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// Since the start or the last CONFIG RESETSTAT. Each pair of figures has the input first.
pub(crate) struct Traffic {
    input_bytes: AtomicU64,
    output_bytes: AtomicU64,
    rates: Mutex<Rates<2>>,
}

impl Default for Traffic {
    fn default() -> Traffic {
        Traffic { input_bytes: 0.into(), output_bytes: 0.into(), rates: Mutex::new(Rates::new(SteadyMs::default())) }
    }
}

impl Traffic {
    pub(crate) fn received(&self, bytes: u64) {
        self.input_bytes.fetch_add(bytes, Relaxed);
    }

    pub(crate) fn sent(&self, bytes: u64) {
        self.output_bytes.fetch_add(bytes, Relaxed);
    }

    /// Call this several times a second.
    pub(crate) fn sample(&self, now: SteadyMs) {
        wait::lock(&self.rates).sample(now, self.bytes());
    }

    pub(crate) fn bytes(&self) -> [u64; 2] {
        [self.input_bytes.load(Relaxed), self.output_bytes.load(Relaxed)]
    }

    pub(crate) fn bytes_per_second(&self) -> [u64; 2] {
        wait::lock(&self.rates).per_second()
    }

    pub(crate) fn reset(&self) {
        self.input_bytes.store(0, Relaxed);
        self.output_bytes.store(0, Relaxed);
        *wait::lock(&self.rates) = Rates::new(SteadyMs::default());
    }
}
