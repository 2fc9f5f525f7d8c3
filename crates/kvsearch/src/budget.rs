//! How much work fits into a slice.

/// The work that is left in a slice, in estimated nanoseconds. No clock is read, so that a simulation repeats itself.
#[derive(Clone, Copy, Debug)]
pub struct Budget(pub usize);

impl Budget {
    pub const SLICE: Budget = Budget(250_000);

    pub fn spend(&mut self, nanos: usize) {
        self.0 = self.0.saturating_sub(nanos);
    }

    pub fn is_spent(self) -> bool {
        self.0 == 0
    }
}
