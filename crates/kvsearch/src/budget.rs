//! How much work fits into a slice.

use kvshard::Shard;

/// Decoding a value from the tier.
const READ_NANOS: usize = 2000;
/// Values that are read from the tier together.
const READS_AHEAD: usize = 32;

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

    /// Ends a slice for which a value was [not at hand](Shard::is_at_hand), and begins the reads for the first of the `following` keys too.
    #[cold]
    pub(crate) fn await_reads<'k>(&mut self, shard: &Shard, db: usize, now: i64, following: impl Iterator<Item = &'k [u8]>) {
        for key in following.take(READS_AHEAD).take_while(|_| shard.may_read_ahead()) {
            shard.is_at_hand(db, key, now);
        }
        self.0 = 0;
    }

    /// Gives the n-th repetition of work that writes have spoilt slices of 2^(n-1) times the size, so that writers cannot keep it from ending.
    pub(crate) fn raise(&mut self, slice: Budget, repetition: u32) {
        self.0 = self.0.max(slice.0.saturating_mul(2usize.saturating_pow(repetition) / 2));
    }

    pub fn is_spent(self) -> bool {
        self.0 == 0
    }
}
