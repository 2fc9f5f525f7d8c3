//! Tells one long reply from output that piles up.

#[derive(Default)]
pub(crate) struct OutputMeter {
    /// Bytes of output that the connection had got at the last look.
    produced: u64,
    /// The most bytes that have come between two looks, since the client last had read everything.
    burst: u64,
}

impl OutputMeter {
    /// The `unread` bytes without their largest part.
    pub(crate) fn piled_up(&mut self, produced: u64, unread: u64) -> u64 {
        let new = produced.saturating_sub(std::mem::replace(&mut self.produced, produced));
        self.burst = if unread > new { self.burst.max(new) } else { unread };
        unread.saturating_sub(self.burst)
    }

    /// The length of the longest reply that may be unread. Its buffer stays whole until its last byte has left.
    pub(crate) fn burst(&self) -> u64 {
        self.burst
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_long_reply_is_no_pile() {
        let mut meter = OutputMeter::default();
        let looks = [(1000, 1000), (1010, 1010), (4010, 3000), (4020, 10), (4030, 20), (4040, 30)];
        assert_eq!(looks.map(|(produced, unread)| meter.piled_up(produced, unread)), [0, 10, 0, 0, 10, 20]);
    }
}
