//! The keys with writes that a majority has yet to commit. Under a lease, a reply that shows none of them needs no barrier.
//!
//! Keys are counted by their hashes, in a fixed number of buckets, so a read may wait for a key that it does not have. A write is counted
//! before anything can show it, and until its [`WrittenKeys`] are dropped. These travel with its effects.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyBucket(u16);

#[derive(Default)]
pub(crate) struct UncommittedKeys {
    /// All [`WrittenKeys`], and those that stand for every key.
    batches: AtomicU32,
    batches_of_all: AtomicU32,
    /// By [`KeyBucket`]; allocated by the first write that names its keys.
    counts: OnceLock<Box<[AtomicU32]>>,
}

/// The keys of some writes.
pub(crate) struct WrittenKeys {
    of: Arc<UncommittedKeys>,
    /// `None`: any key may have changed.
    buckets: Option<Vec<KeyBucket>>,
}

impl KeyBucket {
    #[inline]
    pub(crate) fn of(key: &[u8]) -> KeyBucket {
        KeyBucket(xxhash_rust::xxh3::xxh3_64(key) as u16)
    }
}

impl UncommittedKeys {
    /// `None`: any key may have changed.
    pub(crate) fn add(self: &Arc<Self>, buckets: Option<Vec<KeyBucket>>) -> WrittenKeys {
        let written = WrittenKeys { of: self.clone(), buckets };
        for count in written.counts() {
            count.fetch_add(1, Ordering::AcqRel);
        }
        written
    }

    /// Whether any of these keys has an uncommitted write. `None`: any key at all.
    #[inline]
    pub(crate) fn has_any(&self, buckets: Option<&[KeyBucket]>) -> bool {
        let is_counted = |count: &AtomicU32| count.load(Ordering::Acquire) > 0;
        let is_written = |bucket: &KeyBucket| self.counts.get().is_some_and(|counts| is_counted(&counts[usize::from(bucket.0)]));
        is_counted(&self.batches)
            && buckets.is_none_or(|buckets| is_counted(&self.batches_of_all) || buckets.iter().any(is_written))
    }
}

impl WrittenKeys {
    fn counts(&self) -> impl Iterator<Item = &AtomicU32> {
        let all = || self.of.counts.get_or_init(|| (0..=u16::MAX).map(|_| AtomicU32::new(0)).collect());
        let of_keys = self.buckets.iter().flatten().map(move |bucket| &all()[usize::from(bucket.0)]);
        of_keys.chain(self.buckets.is_none().then_some(&self.of.batches_of_all)).chain([&self.of.batches])
    }
}

impl Drop for WrittenKeys {
    fn drop(&mut self) {
        for count in self.counts() {
            count.fetch_sub(1, Ordering::AcqRel);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_counts_until_its_last_write_is_dropped() {
        let keys = Arc::new(UncommittedKeys::default());
        let [a, b] = [b"a", b"b"].map(|key| KeyBucket::of(key));
        let shown = || [Some(&[a][..]), Some(&[b][..]), None].map(|buckets| keys.has_any(buckets));
        let first = keys.add(Some(vec![a]));
        let second = keys.add(Some(vec![a, a]));
        drop(first);
        assert_eq!(shown(), [true, false, true]);
        let flush = keys.add(None);
        drop(second);
        assert_eq!(shown(), [true; 3]);
        drop(flush);
        assert_eq!(shown(), [false; 3]);
    }
}
