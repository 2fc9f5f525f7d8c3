//! How much work fits into a slice.

use kvshard::Shard;

/// A read from an SSD.
const READ_NANOS: usize = 100_000;

/// The work that is left in a slice, in estimated nanoseconds. No clock is read, so that a simulation repeats itself.
#[derive(Clone, Copy, Debug)]
pub struct Budget(pub usize);

impl Budget {
    pub const SLICE: Budget = Budget(250_000);

    pub fn spend(&mut self, nanos: usize) {
        self.0 = self.0.saturating_sub(nanos);
    }

    /// Spends what the reads from the tier have taken since the last call.
    #[inline]
    pub(crate) fn spend_on_reads(&mut self, shard: &Shard) {
        self.spend(shard.fetcher.take_reads() * READ_NANOS);
    }

    /// Gives the n-th repetition of work that writes have spoilt slices of 2^(n-1) times the size, so that writers cannot keep it from ending.
    pub(crate) fn raise(&mut self, slice: Budget, repetition: u32) {
        self.0 = self.0.max(slice.0.saturating_mul(2usize.saturating_pow(repetition) / 2));
    }

    pub fn is_spent(self) -> bool {
        self.0 == 0
    }
}
