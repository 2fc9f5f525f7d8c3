//! A Count-Min sketch: rows of counters. An item has one counter in each row, and the smallest of them is its estimate.

use crate::types::paged::Paged;
use crate::types::sketch::cells;

const COUNTER_BYTES: usize = size_of::<u32>();

#[derive(Clone)]
pub(crate) struct CountMin {
    /// At least 1, as is the depth.
    pub width: u32,
    pub depth: u32,
    /// The sum of all increments. It wraps around, as in Redis.
    pub count: u64,
    /// Row after row, little-endian. A counter stops at `u32::MAX`.
    pub counters: Paged,
}

impl CountMin {
    /// The size of the counters. `None`: there are none, or the size overflows.
    pub(crate) fn bytes_for(width: u64, depth: u64) -> Option<u64> {
        width.checked_mul(depth)?.checked_mul(COUNTER_BYTES as u64).filter(|bytes| *bytes > 0)
    }

    pub(crate) fn estimate(&self, item: &[u8]) -> u32 {
        cells(item, self.width, self.depth).map(|cell| u32::from_le_bytes(*self.counters.get(cell))).fold(u32::MAX, u32::min)
    }

    /// Returns the item's new estimate.
    pub(crate) fn add(&mut self, item: &[u8], increment: u64) -> u32 {
        self.count = self.count.wrapping_add(increment);
        let (increment, mut estimate) = (increment.try_into().unwrap_or(u32::MAX), u32::MAX);
        for cell in cells(item, self.width, self.depth) {
            let counter = self.counters.get_mut(cell);
            let sum = u32::from_le_bytes(*counter).saturating_add(increment);
            *counter = sum.to_le_bytes();
            estimate = estimate.min(sum);
        }
        estimate
    }

    /// The sum of sketches of equal dimensions, each times its weight. `None`: there is no sketch, a result is negative or too
    /// large, or a step leaves the range of `i64`. Pages that no source has written are skipped.
    pub(crate) fn weighted_sum(sources: &[(&CountMin, i64)]) -> Option<CountMin> {
        let add_count = |sum: i64, (source, weight): &(&CountMin, i64)| {
            sum.checked_add((i128::from(source.count) * i128::from(*weight)).try_into().ok()?)
        };
        let (first, count) = (sources.first()?.0, sources.iter().try_fold(0, add_count)?.try_into().ok()?);
        let (mut counters, mut sums) = (Paged::new(first.counters.len()), Vec::<i64>::new());
        for number in 0..counters.page_count() {
            for (source, weight) in sources {
                let Some(page) = source.counters.written_page(number) else { continue };
                sums.resize(page.len() / COUNTER_BYTES, 0);
                for (sum, counter) in sums.iter_mut().zip(page.as_chunks().0) {
                    *sum = sum.checked_add(weight.checked_mul(u32::from_le_bytes(*counter).into())?)?;
                }
            }
            if !sums.is_empty() {
                for (sum, counter) in sums.drain(..).zip(counters.page_mut(number).as_chunks_mut().0) {
                    *counter = u32::try_from(sum).ok()?.to_le_bytes();
                }
            }
        }
        Some(CountMin { count, counters, ..*first })
    }
}
