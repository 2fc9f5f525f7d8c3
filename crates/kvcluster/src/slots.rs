//! Sets of hash slots, in the layout of the cluster bus.

use kvshard::keyspace::slot::{SLOTS, SlotId};
use std::fmt::{self, Write};

/// Bytes of a set on the bus.
pub const SET_BYTES: usize = SLOTS as usize / 8;

/// Slot `n` is in the set if bit `n % 8` of byte `n / 8` is 1.
#[derive(Clone, PartialEq, Eq)]
pub struct SlotSet {
    bits: Box<[u8; SET_BYTES]>,
    len: usize,
}

impl Default for SlotSet {
    fn default() -> Self {
        SlotSet { bits: Box::new([0; SET_BYTES]), len: 0 }
    }
}

impl fmt::Debug for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&ranges_text(&self.ranges()))
    }
}

impl SlotSet {
    pub fn of_bytes(bytes: &[u8; SET_BYTES]) -> SlotSet {
        let len = bytes.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word).count_ones() as usize).sum();
        SlotSet { bits: Box::new(*bytes), len }
    }

    pub fn as_bytes(&self) -> &[u8; SET_BYTES] {
        &self.bits
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[inline]
    pub fn contains(&self, slot: SlotId) -> bool {
        self.bits[usize::from(slot.0 / 8)] >> (slot.0 % 8) & 1 != 0
    }

    /// Returns false if the slot was already in the set.
    pub fn insert(&mut self, slot: SlotId) -> bool {
        let is_new = !self.contains(slot);
        self.bits[usize::from(slot.0 / 8)] |= 1 << (slot.0 % 8);
        self.len += usize::from(is_new);
        is_new
    }

    /// False if the slot was not in the set.
    pub fn remove(&mut self, slot: SlotId) -> bool {
        let was_there = self.contains(slot);
        self.bits[usize::from(slot.0 / 8)] &= !(1 << (slot.0 % 8));
        self.len -= usize::from(was_there);
        was_there
    }

    pub fn is_disjoint(&self, other: &SlotSet) -> bool {
        self.bits.iter().zip(other.bits.iter()).all(|(own, others)| own & others == 0)
    }

    pub fn union(&self, other: &SlotSet) -> SlotSet {
        SlotSet::of_bytes(&std::array::from_fn(|at| self.bits[at] | other.bits[at]))
    }

    /// The slots that are in exactly one of the two sets.
    pub fn symmetric_difference(&self, other: &SlotSet) -> SlotSet {
        SlotSet::of_bytes(&std::array::from_fn(|at| self.bits[at] ^ other.bits[at]))
    }

    pub fn iter(&self) -> impl Iterator<Item = SlotId> {
        self.ranges().into_iter().flat_map(|(first, last)| first..=last).map(SlotId)
    }

    /// Runs of neighbouring slots: the first and the last slot of each.
    pub fn ranges(&self) -> Vec<(u16, u16)> {
        let mut ranges = Vec::new();
        let mut began = None;
        // Fast path: every replica's set is empty.
        if self.is_empty() {
            return ranges;
        }
        for (at, word) in self.bits.as_chunks::<8>().0.iter().enumerate() {
            let word = u64::from_le_bytes(*word);
            // The slots that are in the set and whose predecessor is not, or the other way round.
            let mut edges = word ^ (word << 1 | u64::from(began.is_some()));
            while edges != 0 {
                let slot = at as u16 * 64 + edges.trailing_zeros() as u16;
                match began.take() {
                    None => began = Some(slot),
                    Some(first) => ranges.push((first, slot - 1)),
                }
                edges &= edges - 1;
            }
        }
        ranges.extend(began.map(|first| (first, SLOTS - 1)));
        ranges
    }
}

impl Extend<SlotId> for SlotSet {
    fn extend<I: IntoIterator<Item = SlotId>>(&mut self, slots: I) {
        slots.into_iter().for_each(|slot| _ = self.insert(slot));
    }
}

impl FromIterator<SlotId> for SlotSet {
    fn from_iter<I: IntoIterator<Item = SlotId>>(slots: I) -> Self {
        let mut set = SlotSet::default();
        set.extend(slots);
        set
    }
}

/// All slots, in their order.
pub fn all() -> impl Iterator<Item = SlotId> {
    (0..SLOTS).map(SlotId)
}

/// Ranges as CLUSTER NODES shows them, each with a space before it: ` 0-99 101`.
pub fn ranges_text(ranges: &[(u16, u16)]) -> String {
    let mut text = String::new();
    for (first, last) in ranges {
        let written = if first == last { write!(text, " {first}") } else { write!(text, " {first}-{last}") };
        written.expect("a string takes everything");
    }
    text
}

/// Groups consecutive slots with equal values into runs of (first slot, last slot, value). The input must be sorted by slot.
pub fn runs<T: PartialEq>(slots: impl Iterator<Item = (SlotId, T)>) -> Vec<(u16, u16, T)> {
    let mut runs: Vec<(u16, u16, T)> = Vec::new();
    for (SlotId(slot), has) in slots {
        match runs.last_mut() {
            Some((_, last, same)) if *last + 1 == slot && *same == has => *last = slot,
            _ => runs.push((slot, slot, has)),
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_know_their_ranges() {
        let mut set: SlotSet = [0, 1, 2, 9, 16383].map(SlotId).into_iter().collect();
        assert_eq!(set.ranges(), [(0, 2), (9, 9), (16383, 16383)]);
        assert_eq!(ranges_text(&set.ranges()), " 0-2 9 16383");
        assert!(!set.insert(SlotId(9)) && set.remove(SlotId(9)) && !set.remove(SlotId(9)));
        assert_eq!((set.len(), set.as_bytes()[0], set.as_bytes()[SET_BYTES - 1]), (4, 0b111, 0x80));
        assert_eq!(SlotSet::of_bytes(set.as_bytes()), set);
    }
}
