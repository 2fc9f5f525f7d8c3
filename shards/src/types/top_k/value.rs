//! HeavyKeeper: rows of buckets, each of which counts one item, and a heap of the items with the highest counts.
//!
//! An item has one bucket in each row. Where another item holds that bucket, the holder's count decays by chance. The chance is
//! seeded with the number of additions, which is saved with the value, so replicas and files arrive at the same list. The buckets
//! alone would not do as a seed: after a hit without effect, the same hit would have none for ever.

use super::decay::{Outcome, hit};
use super::heap::Heap;
use crate::murmur::murmur_32;
use crate::random::Random;
use crate::types::paged::Paged;
use crate::types::sketch::cells;

const BUCKET_BYTES: usize = 8;
const FINGERPRINT_SEED: u32 = 1919;

#[derive(Clone)]
pub(crate) struct TopK {
    /// At least 1, as is the depth.
    pub width: u32,
    pub depth: u32,
    /// See [`TopK::is_decay`].
    pub decay: f64,
    /// Row after row: a fingerprint and a count, little-endian. A bucket with the count 0 is free.
    pub buckets: Paged,
    pub heap: Heap,
    /// How often [`TopK::add`] has run. It wraps around.
    pub additions: u32,
}

impl TopK {
    /// The size of the buckets. `None`: there are none, or the size overflows.
    pub(crate) fn bytes_for(width: u64, depth: u64) -> Option<u64> {
        width.checked_mul(depth)?.checked_mul(BUCKET_BYTES as u64).filter(|bytes| *bytes > 0)
    }

    pub(crate) fn is_decay(number: f64) -> bool {
        number > 0.0 && number <= 1.0
    }

    /// Returns the item that this one expels from the list.
    pub(crate) fn add(&mut self, item: &[u8], increment: u32) -> Option<Box<[u8]>> {
        let (fingerprint, mut estimate) = (murmur_32(item, FINGERPRINT_SEED), 0);
        self.additions = self.additions.wrapping_add(1);
        let mut random = Random::new(u64::from(self.additions) << 32 | u64::from(fingerprint));
        for cell in cells(item, self.width, self.depth) {
            let bucket = self.buckets.get_mut(cell);
            let (holder, count) = match unpack(*bucket) {
                (holder, count) if count == 0 || holder == fingerprint => (fingerprint, count.saturating_add(increment)),
                (holder, count) => match hit(count, increment, self.decay, &mut random) {
                    Outcome::Kept(count) => (holder, count),
                    Outcome::Taken(count) => (fingerprint, count),
                },
            };
            *bucket = (u64::from(count) << 32 | u64::from(holder)).to_le_bytes();
            if holder == fingerprint {
                estimate = estimate.max(count);
            }
        }
        self.heap.offer(item, fingerprint, estimate)
    }

    pub(crate) fn is_listed(&self, item: &[u8]) -> bool {
        self.heap.contains(item, murmur_32(item, FINGERPRINT_SEED))
    }

    /// The highest count in the item's buckets. As in Redis, it is 0 for a listed item that has decayed below the list's threshold.
    pub(crate) fn estimate(&self, item: &[u8]) -> u32 {
        let fingerprint = murmur_32(item, FINGERPRINT_SEED);
        let buckets = cells(item, self.width, self.depth).map(|cell| unpack(*self.buckets.get(cell)));
        let highest = buckets.filter(|(holder, _)| *holder == fingerprint).map(|(_, count)| count).fold(0, u32::max);
        if highest < self.heap.threshold() && self.heap.contains(item, fingerprint) { 0 } else { highest }
    }
}

/// A bucket's fingerprint and count.
fn unpack(bucket: [u8; BUCKET_BYTES]) -> (u32, u32) {
    let both = u64::from_le_bytes(bucket);
    (both as u32, (both >> 32) as u32)
}
