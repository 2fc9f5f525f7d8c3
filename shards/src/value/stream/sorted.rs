//! A collection sorted by stream id, used for a stream's blocks and for the pending entries of its groups.
//!
//! Elements are stored in runs of at most [`RUN_MAX`], indexed in a tree by the id of their first element. Nearly all elements
//! are appended, so a run fills up before the next begins; little memory is wasted, and the collection is never moved as a whole.
//! A run keeps its original key even if its first element is removed.
//!
//! A clone shares its runs with the original, copy-on-write. So a save can snapshot a stream of ten million entries by copying
//! two thousand pointers.
//!
//! Cost: O(log N) to find the run, then a search within it; adding or removing amid a run moves the elements behind.

use super::id::StreamId;
use crate::defrag::{Mover, Progress};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Elements in one run.
const RUN_MAX: usize = 64;

pub trait HasId {
    fn id(&self) -> StreamId;
}

impl HasId for StreamId {
    fn id(&self) -> StreamId {
        *self
    }
}

#[derive(Clone)]
pub struct Sorted<T> {
    runs: BTreeMap<StreamId, Arc<Vec<T>>>,
    len: usize,
}

impl<T> Default for Sorted<T> {
    fn default() -> Self {
        Sorted { runs: BTreeMap::new(), len: 0 }
    }
}

impl<T: HasId + Clone> Sorted<T> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Adds elements that are all behind the last one.
    pub fn append(&mut self, later: Sorted<T>) {
        self.len += later.len;
        self.runs.extend(later.runs);
    }

    /// Copies the runs that a clone shares.
    pub fn unshare(&mut self) {
        self.runs.values_mut().for_each(|run| _ = Arc::make_mut(run));
    }

    pub fn run_count(&self) -> usize {
        self.runs.len()
    }

    pub fn first(&self) -> Option<&T> {
        self.runs.first_key_value()?.1.first()
    }

    pub fn last(&self) -> Option<&T> {
        self.runs.last_key_value()?.1.last()
    }

    pub fn first_mut(&mut self) -> Option<&mut T> {
        Arc::make_mut(self.runs.first_entry()?.into_mut()).first_mut()
    }

    pub fn last_mut(&mut self) -> Option<&mut T> {
        Arc::make_mut(self.runs.last_entry()?.into_mut()).last_mut()
    }

    /// The run that would contain `id`, and the index of its first element not less than `id`.
    fn locate(&self, id: StreamId) -> Option<(StreamId, usize)> {
        let (key, run) = self.runs.range(..=id).next_back()?;
        Some((*key, run.partition_point(|element| element.id() < id)))
    }

    pub fn get(&self, id: StreamId) -> Option<&T> {
        let (key, at) = self.locate(id)?;
        self.runs[&key].get(at).filter(|element| element.id() == id)
    }

    pub fn get_mut(&mut self, id: StreamId) -> Option<&mut T> {
        let (_, run) = self.runs.range_mut(..=id).next_back()?;
        let at = run.partition_point(|element| element.id() < id);
        run.get(at).filter(|element| element.id() == id)?;
        Arc::make_mut(run).get_mut(at)
    }

    /// The last element whose id is at most `id`.
    pub fn at_or_before(&mut self, id: StreamId) -> Option<&mut T> {
        // A run's key may be at most `id` while its first element is greater; the result is then the last element of the previous
        // run.
        self.runs.range_mut(..=id).rev().find_map(|(_, run)| {
            let after = run.partition_point(|element| element.id() <= id);
            Arc::make_mut(run).get_mut(after.checked_sub(1)?)
        })
    }

    /// Adds an element. False, and nothing is changed, if there is one with its id.
    pub fn insert(&mut self, element: T) -> bool {
        let id = element.id();
        let Some((key, at)) = self.locate(id) else {
            self.runs.insert(id, Arc::new(vec![element]));
            self.len += 1;
            return true;
        };
        let run = self.runs.get_mut(&key).expect("it has just been found");
        if run.get(at).is_some_and(|other| other.id() == id) {
            return false;
        }
        self.len += 1;
        let run = Arc::make_mut(run);
        if run.len() < RUN_MAX {
            run.insert(at, element);
            return true;
        }
        let mut behind = run.split_off(if at == RUN_MAX { at } else { RUN_MAX / 2 });
        match behind.first().map(T::id) {
            Some(first) if id < first => run.insert(at, element),
            _ => behind.insert(at - run.len(), element),
        }
        let first = behind[0].id();
        self.runs.insert(first, Arc::new(behind));
        true
    }

    pub fn remove(&mut self, id: StreamId) -> Option<T> {
        let (key, at) = self.locate(id)?;
        let run = self.runs.get_mut(&key)?;
        run.get(at).filter(|element| element.id() == id)?;
        let element = Arc::make_mut(run).remove(at);
        self.len -= 1;
        if run.is_empty() {
            self.runs.remove(&key);
        }
        Some(element)
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.runs.values().flat_map(|run| run.iter())
    }

    /// The elements from `id` on, possibly preceded by the last element before `id`.
    pub fn from(&self, id: StreamId) -> impl Iterator<Item = &T> {
        let (key, at) = self.locate(id).unwrap_or_default();
        self.runs.range(key..).flat_map(|(_, run)| run.iter()).skip(at.saturating_sub(1))
    }

    /// The elements up to `id`, the last one first.
    pub fn up_to(&self, id: StreamId) -> impl Iterator<Item = &T> {
        self.runs.range(..=id).rev().flat_map(|(_, run)| run.iter().rev()).skip_while(move |element| element.id() > id)
    }

    /// Removes and returns the leading runs for which `goes` is true.
    pub fn take_runs(&mut self, mut goes: impl FnMut(&[T]) -> bool) -> Sorted<T> {
        let mut taken = Sorted::default();
        while let Some(first) = self.runs.first_entry().filter(|first| goes(first.get())) {
            let (key, run) = first.remove_entry();
            taken.len += run.len();
            taken.runs.insert(key, run);
        }
        self.len -= taken.len;
        taken
    }

    /// Moves at most one run, and with `each` what its elements own. A run that a clone shares stays.
    pub fn defragment(&mut self, from: Progress, mover: &mut Mover, each: fn(&mut T, &mut Mover)) -> Option<Progress> {
        if from.index == 0 {
            mover.map(&mut self.runs);
        }
        let first = StreamId { ms: (from.index >> 64) as u64, seq: from.index as u64 };
        let at = |id: StreamId| from.at(u128::from(id.ms) << 64 | u128::from(id.seq));
        let key = self.runs.range(..=first).next_back().map_or(first, |(key, _)| *key);
        let mut runs = self.runs.range_mut(key..);
        let (_, shared) = runs.next()?;
        if let Some(run) = Arc::get_mut(shared) {
            for (number, element) in run.iter_mut().filter(|element| element.id() >= first).enumerate() {
                if number > 0 && mover.is_spent() {
                    return Some(at(element.id()));
                }
                each(element, mover);
            }
            mover.vec(run);
            if mover.wants::<Vec<T>>(run) {
                *shared = Arc::new(std::mem::take(run));
            }
        }
        runs.next().map(|(key, _)| at(*key))
    }

    /// Frees the last run. `None`: there is none any more.
    pub fn pop_run(&mut self) -> Option<Arc<Vec<T>>> {
        let (_, run) = self.runs.pop_last()?;
        self.len -= run.len();
        Some(run)
    }

    /// Heap bytes of the elements themselves and their order.
    pub fn bytes(&self) -> usize {
        let runs =
            self.runs.values().map(|run| size_of::<(usize, usize, Vec<T>)>() + run.capacity() * size_of::<T>()).sum::<usize>();
        runs + self.runs.len() * size_of::<(StreamId, Arc<Vec<T>>)>() * TREE_SHARE
    }

    #[cfg(test)]
    pub fn check_invariants(&self) {
        assert_eq!(self.len, self.runs.values().map(|run| run.len()).sum::<usize>());
        assert!(self.iter().map(T::id).is_sorted_by(|a, b| a < b));
        let mut after = None;
        for (key, run) in &self.runs {
            assert!((1..=RUN_MAX).contains(&run.len()) && *key <= run[0].id() && after < Some(*key));
            after = run.last().map(T::id);
        }
    }
}

/// A tree that has grown at its end is about half full.
const TREE_SHARE: usize = 2;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    proptest! {
        #[test]
        fn behaves_as_a_set(steps in prop::collection::vec((0u64..400, 0u8..5), 0..900), ascending in 0u64..300) {
            let (mut sorted, mut model) = (Sorted::default(), BTreeSet::new());
            for seq in 0..ascending {
                prop_assert!(sorted.insert(StreamId::new(1, seq * 2)) && model.insert(StreamId::new(1, seq * 2)));
            }
            let (copy, copied) = (sorted.clone(), model.clone());
            for (seq, step) in steps {
                let id = StreamId::new(1, seq);
                match step {
                    0..=1 => prop_assert_eq!(sorted.insert(id), model.insert(id)),
                    2..=3 => prop_assert_eq!(sorted.remove(id), model.take(&id)),
                    _ => {
                        prop_assert_eq!(sorted.get(id), model.get(&id));
                        prop_assert_eq!(sorted.get_mut(id).copied(), model.get(&id).copied());
                        prop_assert_eq!(sorted.at_or_before(id).copied(), model.range(..=id).next_back().copied());
                        prop_assert!(sorted.from(id).skip_while(|other| **other < id).eq(model.range(id..)));
                        prop_assert!(sorted.from(id).filter(|other| **other < id).count() <= 1);
                        prop_assert!(sorted.up_to(id).eq(model.range(..=id).rev()));
                    }
                }
                sorted.check_invariants();
                prop_assert_eq!((sorted.len(), sorted.first(), sorted.last()), (model.len(), model.first(), model.last()));
            }
            while let Some(run) = sorted.pop_run() {
                run.iter().for_each(|id| assert!(model.remove(id)));
                sorted.check_invariants();
            }
            prop_assert!(copy.iter().eq(&copied), "a copy stays as it was");
            prop_assert!(model.is_empty());
        }
    }
}
