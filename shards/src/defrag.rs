//! The means to move a value's blocks out of the slabs that the allocator wants empty.
//!
//! A block moves by being copied, as the allocator puts no new block into such a slab. A move changes neither a value's contents
//! nor the order of its elements, so scans, cuts and exports that are under way do not notice it.

use std::collections::BTreeMap;
use std::mem::MaybeUninit;

/// What a move costs, in examined blocks: this much, and one for each [`BYTES_PER_WORK`].
const MOVE_WORK: usize = 10;
const BYTES_PER_WORK: usize = 32;
/// The nodes of a [`BTreeMap`] move only by rebuilding all of it, which is quick up to this length.
const REBUILT_LEN_MAX: usize = 1024;

/// Where the next step on a value begins. Only the value's type gives the fields a meaning.
///
/// The value may be changed or replaced between two steps, so a step must accept any progress. It may then miss blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Progress {
    pub stage: u64,
    pub index: u128,
}

impl Progress {
    pub const START: Progress = Progress { stage: 0, index: 0 };

    /// The same stage at another index.
    pub fn at(self, index: u128) -> Progress {
        Progress { index, ..self }
    }

    pub fn next_stage(self) -> Progress {
        Progress { stage: self.stage + 1, index: 0 }
    }
}

/// Decides which blocks move, and counts the work of one step.
pub struct Mover {
    is_marked: fn(usize) -> bool,
    budget: usize,
    /// Blocks that were moved, and blocks that were left.
    pub hits: u64,
    pub misses: u64,
}

impl Mover {
    /// `is_marked` says of any address whether the block around it is to move. `budget` counts examined blocks.
    pub fn new(is_marked: fn(usize) -> bool, budget: usize) -> Self {
        Mover { is_marked, budget, hits: 0, misses: 0 }
    }

    pub fn is_spent(&self) -> bool {
        self.budget == 0
    }

    pub fn spend(&mut self, work: usize) {
        self.budget = self.budget.saturating_sub(work);
    }

    /// Whether the block around an address is to move. If so, the caller copies it and calls [`Mover::moved`].
    #[inline]
    pub fn examine(&mut self, address: usize) -> bool {
        let is_marked = (self.is_marked)(address);
        self.misses += u64::from(!is_marked);
        self.spend(1);
        is_marked
    }

    pub fn moved(&mut self, bytes: usize) {
        self.hits += 1;
        self.spend(MOVE_WORK + bytes / BYTES_PER_WORK);
    }

    /// Whether the caller is to copy the block that holds `contents`. Counts the move.
    #[inline]
    pub fn wants<T: ?Sized>(&mut self, contents: &T) -> bool {
        let wants = size_of_val(contents) > 0 && self.examine(std::ptr::from_ref(contents).addr());
        if wants {
            self.moved(size_of_val(contents));
        }
        wants
    }

    /// Moves a box if it is to move, but not what its contents own.
    pub fn boxed<'a, T>(&mut self, boxed: &'a mut Box<T>) -> &'a mut T {
        if self.wants(&**boxed) {
            let new = Box::new_uninit();
            // SAFETY: the contents are read once, and the old box is freed without dropping them. Nothing in between can panic.
            unsafe {
                let new = Box::write(new, std::ptr::read(&**boxed));
                drop(Box::from_raw(Box::into_raw(std::mem::replace(boxed, new)).cast::<MaybeUninit<T>>()));
            }
        }
        boxed
    }

    /// As [`Mover::boxed`]. The capacity stays.
    pub fn vec<T>(&mut self, vec: &mut Vec<T>) {
        if vec.capacity() > 0 && self.examine(vec.as_ptr().addr()) {
            let mut new = Vec::with_capacity(vec.capacity());
            new.append(vec);
            self.moved(size_of_val(&*new));
            *vec = new;
        }
    }

    /// As [`Mover::boxed`].
    pub fn slice<T: Copy>(&mut self, slice: &mut Box<[T]>) {
        if self.wants(&**slice) {
            *slice = slice.clone();
        }
    }

    /// Moves the nodes of a map of up to [`REBUILT_LEN_MAX`] elements.
    pub fn map<K: Ord, V>(&mut self, map: &mut BTreeMap<K, V>) {
        if map.len() <= REBUILT_LEN_MAX && map.keys().any(|key| self.wants(key)) {
            self.spend(map.len());
            *map = std::mem::take(map).into_iter().collect();
        }
    }

    /// As [`Mover::map`], with the names that are its keys.
    pub fn named<V>(&mut self, map: &mut BTreeMap<Box<[u8]>, V>) {
        if map.len() <= REBUILT_LEN_MAX && map.keys().any(|name| self.wants(name) || self.wants(&**name)) {
            let moved = |(mut name, value)| {
                self.slice(&mut name);
                (name, value)
            };
            *map = std::mem::take(map).into_iter().map(moved).collect();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_box_moves_and_what_it_owns_stays() {
        let mut boxed = Box::new(String::from("text"));
        let before = (&raw const *boxed, boxed.as_ptr());
        Mover::new(|_| false, 100).boxed(&mut boxed);
        assert_eq!(&raw const *boxed, before.0);
        Mover::new(|_| true, 100).boxed(&mut boxed);
        assert!(!std::ptr::eq(&*boxed, before.0) && boxed.as_ptr() == before.1 && *boxed == "text");
    }
}
