//! Finds the indexes that cover a key, in a time that does not grow with the number of the others.

use crate::schema::{Definition, IndexId};
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::ops::Bound;

#[derive(Default)]
pub(super) struct Prefixes(BTreeMap<Box<[u8]>, Vec<IndexId>>);

impl Prefixes {
    pub(super) fn add(&mut self, definition: &Definition) {
        definition.prefixes.iter().for_each(|prefix| self.0.entry(prefix.clone()).or_default().push(definition.id));
    }

    pub(super) fn remove(&mut self, definition: &Definition) {
        for prefix in &definition.prefixes {
            let Some(ids) = self.0.get_mut(prefix) else { continue };
            ids.retain(|id| *id != definition.id);
            if ids.is_empty() {
                self.0.remove(prefix);
            }
        }
    }

    /// Each index once. No prefix of a key is longer than what the key shares with the nearest entry before it.
    pub(super) fn covering(&self, key: &[u8]) -> SmallVec<IndexId, 4> {
        let mut found = SmallVec::new();
        let mut end = Bound::Included(key);
        while let Some((prefix, ids)) = self.0.range::<[u8], _>((Bound::Unbounded, end)).next_back() {
            let shared = prefix.iter().zip(key).take_while(|(a, b)| a == b).count();
            end = if shared == prefix.len() {
                found.extend_from_slice_copy(ids);
                Bound::Excluded(&key[..shared])
            } else {
                Bound::Included(&key[..shared])
            };
        }
        found.sort_unstable();
        found.dedup();
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn finds_what_a_scan_finds(lists in prop::collection::vec(prop::collection::vec("[ab]{0,4}", 1..3), 1..12), key in "[ab]{0,5}") {
            let of = |(id, list): (u64, &Vec<String>)| Definition {
                id: IndexId(id),
                prefixes: list.iter().map(|prefix| prefix.as_bytes().into()).collect(),
                ..Definition::new(b"")
            };
            let definitions: Vec<_> = (0..).zip(&lists).map(of).collect();
            let mut prefixes = Prefixes::default();
            definitions.iter().for_each(|definition| prefixes.add(definition));
            prefixes.remove(&definitions[0]);
            let covering = definitions[1..].iter().filter(|definition| definition.covers(key.as_bytes()));
            prop_assert!(covering.map(|definition| definition.id).eq(prefixes.covering(key.as_bytes())));
        }
    }
}
