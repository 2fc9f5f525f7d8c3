//! The k listed items: a binary min-heap by count, with a hash index, so that finding an item does not depend on k.
//!
//! Entries move as Redis's do, which decides the order of equal counts and which of them is expelled. They never move up, not even
//! when their count has decayed, and so nothing here relies on the heap's order.

use crate::defrag::Mover;
use ahash::RandomState;
use hashbrown::HashTable;

/// The default is a vacant position. It differs from the empty item, whose fingerprint is not 0.
#[derive(Clone, Default)]
pub(crate) struct Entry {
    pub item: Box<[u8]>,
    pub fingerprint: u32,
    pub count: u32,
}

impl Entry {
    pub(crate) fn is_vacant(&self) -> bool {
        self.item.is_empty() && self.fingerprint == 0
    }

    fn name(&self) -> (&[u8], u32) {
        (&self.item, self.fingerprint)
    }
}

/// An entry stays in its *slot*, to which the index refers, while its *position* in the heap changes.
#[derive(Clone)]
pub(crate) struct Heap {
    /// By slot.
    entries: Vec<Entry>,
    /// The position of each slot.
    positions: Vec<u32>,
    /// The slot at each position.
    slots: Vec<u32>,
    /// The slots that are not vacant.
    index: HashTable<u32>,
    hasher: RandomState,
    item_bytes: usize,
}

impl Heap {
    /// About the bytes for each of the k positions, without its item.
    pub(crate) const ENTRY_BYTES: usize = size_of::<Entry>() + 4 * size_of::<u32>();

    /// Takes at least one entry, in the order of their positions. The repetition of an item becomes vacant.
    pub(crate) fn new(entries: impl ExactSizeIterator<Item = Entry>, hasher: RandomState) -> Heap {
        let (k, slots) = (entries.len(), Vec::from_iter(0..entries.len() as u32));
        let index = HashTable::with_capacity(k);
        let mut heap = Heap { entries: vec![Entry::default(); k], positions: slots.clone(), slots, index, hasher, item_bytes: 0 };
        for (slot, entry) in (0..).zip(entries) {
            if !entry.is_vacant() && !heap.contains(&entry.item, entry.fingerprint) {
                heap.replace(slot, entry);
            }
        }
        heap
    }

    pub(crate) fn k(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.k() * Heap::ENTRY_BYTES + self.item_bytes
    }

    pub(crate) fn at(&self, position: usize) -> &Entry {
        &self.entries[self.slots[position] as usize]
    }

    /// In the order of their positions.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &Entry> {
        (0..self.k()).map(|position| self.at(position))
    }

    /// The count with which an item gets into the list.
    pub(crate) fn threshold(&self) -> u32 {
        self.at(0).count
    }

    pub(crate) fn contains(&self, item: &[u8], fingerprint: u32) -> bool {
        self.find((item, fingerprint)).is_some()
    }

    /// Lists an item with this count, if that reaches the threshold. Returns the item that it expels.
    pub(crate) fn offer(&mut self, item: &[u8], fingerprint: u32, count: u32) -> Option<Box<[u8]>> {
        if count < self.threshold() {
            return None;
        }
        if let Some(slot) = self.find((item, fingerprint)) {
            self.entries[slot].count = count;
            self.sift_down(self.positions[slot] as usize);
            return None;
        }
        let old = self.replace(self.slots[0], Entry { item: item.into(), fingerprint, count });
        self.sift_down(0);
        (!old.is_vacant()).then_some(old.item)
    }

    /// Frees up to `budget` items; true if none is left. Afterwards the heap can only be freed.
    pub(crate) fn free_some(&mut self, budget: usize) -> bool {
        self.entries.truncate(self.k().saturating_sub(budget.max(1)));
        self.entries.is_empty()
    }

    /// Moves the item of a slot, which need not exist, and with the first one the arrays. Returns whether there are more slots.
    pub(crate) fn defragment(&mut self, slot: usize, mover: &mut Mover) -> bool {
        if slot == 0 {
            mover.vec(&mut self.entries);
            mover.vec(&mut self.positions);
            mover.vec(&mut self.slots);
        }
        if let Some(entry) = self.entries.get_mut(slot) {
            mover.slice(&mut entry.item);
        }
        slot.saturating_add(1) < self.k()
    }

    fn find(&self, name: (&[u8], u32)) -> Option<usize> {
        self.index.find(self.hasher.hash_one(name), |slot| self.entries[*slot as usize].name() == name).map(|slot| *slot as usize)
    }

    fn replace(&mut self, slot: u32, new: Entry) -> Entry {
        self.item_bytes += new.item.len();
        let old = std::mem::replace(&mut self.entries[slot as usize], new);
        self.item_bytes -= old.item.len();
        if let Ok(indexed) = self.index.find_entry(self.hasher.hash_one(old.name()), |other| *other == slot) {
            indexed.remove();
        }
        let hash = |slot: &u32| self.hasher.hash_one(self.entries[*slot as usize].name());
        self.index.insert_unique(hash(&slot), slot, hash);
        old
    }

    /// An entry passes a child with an equal count only in its first step.
    fn sift_down(&mut self, start: usize) {
        let (count, mut position) = (self.at(start).count, start);
        while let Some(child) = (2 * position + 1..self.k().min(2 * position + 3)).min_by_key(|child| self.at(*child).count) {
            let below = self.at(child).count;
            if below > count || (below == count && position != start) {
                break;
            }
            self.positions.swap(self.slots[position] as usize, self.slots[child] as usize);
            self.slots.swap(position, child);
            position = child;
        }
    }
}
