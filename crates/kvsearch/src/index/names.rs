//! A table that gives names small ids, for keys and for terms. The lowest free id is used first, which keeps bitmaps dense.
//!
//! Lookup is by linear hashing: an insertion splits at most one bucket and a removal merges at most two, so that no write waits for
//! a whole table to be rehashed.

use super::column::Column;
use ahash::RandomState;
use roaring::RoaringBitmap;
use smallvec::SmallVec;

/// The end of a bucket's chain.
const NONE: u32 = u32::MAX;

pub(crate) struct Names<T> {
    entries: Column<Entry<T>>,
    /// The first id of each chain.
    buckets: Vec<u32>,
    /// Ids that were used before.
    free: RoaringBitmap,
    len: usize,
    /// Bytes of the names that do not fit their entries.
    spilled_bytes: usize,
    hasher: RandomState,
}

struct Entry<T> {
    name: SmallVec<u8, 16>,
    hash: u32,
    next: u32,
    value: T,
}

impl<T> Default for Names<T> {
    fn default() -> Self {
        let (entries, buckets, free, hasher) = Default::default();
        Names { entries, buckets, free, len: 0, spilled_bytes: 0, hasher }
    }
}

impl<T> Names<T> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn bytes(&self) -> usize {
        self.entries.bytes() + self.buckets.capacity() * size_of::<u32>() + self.spilled_bytes
    }

    pub(crate) fn find(&self, name: &[u8]) -> Option<u32> {
        let hash = self.hasher.hash_one(name) as u32;
        let mut id = *self.buckets.get(self.bucket(hash))?;
        loop {
            let entry = self.entries.get(id)?;
            if entry.hash == hash && *entry.name == *name {
                return Some(id);
            }
            id = entry.next;
        }
    }

    #[inline]
    pub(crate) fn get(&self, id: u32) -> Option<(&[u8], &T)> {
        self.entries.get(id).map(|entry| (&*entry.name, &entry.value))
    }

    pub(crate) fn prefetch(&self, id: u32) {
        self.entries.prefetch(id);
    }

    /// Empty for a free id.
    pub(crate) fn name(&self, id: u32) -> &[u8] {
        self.get(id).map_or(&[], |(name, _)| name)
    }

    pub(crate) fn get_mut(&mut self, id: u32) -> Option<&mut T> {
        self.entries.get_mut(id).map(|entry| &mut entry.value)
    }

    /// Adds a name that the table does not have.
    pub(crate) fn insert(&mut self, name: &[u8], value: T) -> u32 {
        let id = self.free.min().unwrap_or(self.len as u32);
        self.free.remove(id);
        self.len += 1;
        if self.len > self.buckets.len() {
            let split = self.bucket(self.buckets.len() as u32);
            self.buckets.push(NONE);
            let chain = std::mem::replace(&mut self.buckets[split], NONE);
            self.link(chain);
        }
        let entry = Entry { name: SmallVec::from(name), hash: self.hasher.hash_one(name) as u32, next: NONE, value };
        self.spilled_bytes += if entry.name.spilled() { name.len() } else { 0 };
        self.entries.replace(id, Some(entry));
        self.link(id);
        id
    }

    pub(crate) fn remove(&mut self, id: u32) -> Option<T> {
        let entry = self.entries.take(id)?;
        // The chain now ends at the removed entry. Both of its parts are linked anew.
        let bucket = self.bucket(entry.hash);
        let chain = std::mem::replace(&mut self.buckets[bucket], NONE);
        self.link(chain);
        self.link(entry.next);
        self.spilled_bytes -= if entry.name.spilled() { entry.name.len() } else { 0 };
        self.free.insert(id);
        self.len -= 1;
        while self.buckets.len() > 2 * self.len {
            let chain = self.buckets.pop().unwrap_or(NONE);
            self.link(chain);
        }
        if self.buckets.len() * 4 <= self.buckets.capacity() {
            self.buckets.shrink_to_fit();
        }
        if self.len == 0 {
            self.free = RoaringBitmap::new();
        }
        Some(entry.value)
    }

    /// Frees a part of a table that is no longer used. Returns whether no entry is left.
    pub(crate) fn free_some(&mut self) -> bool {
        self.entries.free_some()
    }

    fn bucket(&self, hash: u32) -> usize {
        let span = self.buckets.len().next_power_of_two();
        let bucket = hash as usize & (span - 1);
        if bucket < self.buckets.len() { bucket } else { bucket - span / 2 }
    }

    /// Puts each entry of the chain from `id` on into its bucket.
    fn link(&mut self, mut id: u32) {
        while let Some(bucket) = self.entries.get(id).map(|entry| self.bucket(entry.hash)) {
            let head = std::mem::replace(&mut self.buckets[bucket], id);
            id = self.entries.get_mut(id).map_or(NONE, |entry| std::mem::replace(&mut entry.next, head));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_reused_and_memory_returns() {
        let name = |number: u32| number.to_string().repeat(6).into_bytes();
        let mut names = Names::default();
        (0..2000).for_each(|number| assert_eq!(names.insert(&name(number), number), number));
        (0..2000).filter(|id| id % 7 != 0).for_each(|id| assert_eq!(names.remove(id), Some(id)));
        (0..2000).for_each(|number| assert_eq!(names.find(&name(number)), Some(number).filter(|id| id % 7 == 0)));
        assert_eq!(names.insert(b"new", 0), 1);
        (0..2000).for_each(|id| _ = names.remove(id));
        assert_eq!((names.len(), names.bytes(), names.find(b"new")), (0, 0, None));
    }
}
