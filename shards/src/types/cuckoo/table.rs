//! One sub-filter of a cuckoo filter: buckets of slots, each empty or with a fingerprint of one byte.
//!
//! The number of buckets is a power of two, so either of an item's two buckets follows from the other one and the fingerprint.

use crate::murmur::{FACTOR_32, murmur_64a};
use crate::types::paged::Paged;
use std::ops::Range;

pub(crate) const EMPTY: u8 = 0;

/// What a filter knows of an item.
#[derive(Clone, Copy)]
pub(crate) struct Probe {
    pub fingerprint: u8,
    /// Its low bits are the number of the first bucket.
    pub hash: u64,
}

impl Probe {
    #[inline]
    pub(crate) fn of(item: &[u8]) -> Probe {
        let hash = murmur_64a(item, 0);
        Probe { fingerprint: (hash % 255 + 1) as u8, hash }
    }

    /// The hashes of the two buckets, which may be the same bucket.
    #[inline]
    pub(crate) fn hashes(self) -> [u64; 2] {
        [self.hash, self.hash ^ (u64::from(self.fingerprint) * u64::from(FACTOR_32))]
    }
}

#[derive(Clone)]
pub(crate) struct Table {
    pub slots: Paged,
    pub buckets: u64,
    pub bucket_size: usize,
}

impl Table {
    /// The first slot of the item's buckets that has `content`.
    #[inline]
    pub(crate) fn find(&self, probe: Probe, content: u8) -> Option<usize> {
        let [first, second] = probe.hashes();
        self.slots.prefetch(self.bucket(second).start);
        self.find_in(first, content).or_else(|| self.find_in(second, content))
    }

    /// The same for one bucket.
    #[inline]
    pub(crate) fn find_in(&self, hash: u64, content: u8) -> Option<usize> {
        let bucket = self.bucket(hash);
        Some(bucket.start + self.slots.parts(bucket).flatten().position(|slot| *slot == content)?)
    }

    /// As in Redis, a fingerprint counts twice if the item's buckets are the same.
    pub(crate) fn count(&self, probe: Probe) -> usize {
        let slots = probe.hashes().into_iter().flat_map(|hash| self.slots.parts(self.bucket(hash))).flatten();
        slots.filter(|slot| **slot == probe.fingerprint).count()
    }

    /// Replaces `old` in one of the item's buckets. False: neither has it.
    pub(crate) fn replace(&mut self, probe: Probe, old: u8, new: u8) -> bool {
        self.find(probe, old).map(|slot| self.swap(slot, new)).is_some()
    }

    /// Returns the slot's former content.
    pub(crate) fn swap(&mut self, slot: usize, content: u8) -> u8 {
        std::mem::replace(self.slots.get_mut(slot), [content])[0]
    }

    /// Adds an item whose buckets are full, by kicking up to `kicks` fingerprints to their other buckets. False: that has not
    /// made room, and all are back in their slots.
    pub(crate) fn kick_in(&mut self, mut homeless: Probe, kicks: usize) -> bool {
        for kick in 0..kicks {
            homeless.fingerprint = self.swap(self.victim(homeless, kick), homeless.fingerprint);
            homeless.hash = homeless.hashes()[1];
            if let Some(slot) = self.find_in(homeless.hash, EMPTY) {
                self.swap(slot, homeless.fingerprint);
                return true;
            }
        }
        for kick in (0..kicks).rev() {
            homeless.hash = homeless.hashes()[1];
            homeless.fingerprint = self.swap(self.victim(homeless, kick), homeless.fingerprint);
        }
        false
    }

    fn victim(&self, probe: Probe, kick: usize) -> usize {
        self.bucket(probe.hash).start + kick % self.bucket_size
    }

    #[inline]
    fn bucket(&self, hash: u64) -> Range<usize> {
        let start = (hash & (self.buckets - 1)) as usize * self.bucket_size;
        start..start + self.bucket_size
    }
}
