//! Finding elements by their value: for LPOS, LINSERT and LREM.
//!
//! Most chunks of a long list do not have the value. These are ruled out without decoding their elements: an open chunk by a
//! vector search for the value's bytes, a compact one without expanding it.

use super::super::chunk::{Chunk, End};
use super::super::item::Encoded;
use super::super::list_entry::{first, last};
use super::List;

/// Fewer elements are compared sooner than a search is set up.
const RULED_OUT_MIN: usize = 32;

/// A value that is searched for.
pub(super) struct Needle<'a> {
    pub value: Encoded<'a>,
    /// The whole encoding; empty until a chunk needs it.
    bytes: Vec<u8>,
}

impl<'a> Needle<'a> {
    pub(crate) fn new(value: &'a [u8]) -> Self {
        Needle { value: Encoded::new(value), bytes: Vec::new() }
    }

    /// False if the chunk does not have the value.
    pub(crate) fn may_be_in(&mut self, chunk: &Chunk) -> bool {
        if chunk.count() < RULED_OUT_MIN {
            return true;
        }
        if self.bytes.is_empty() {
            self.bytes = self.value.to_vec();
        }
        chunk.may_contain(&self.bytes)
    }
}

impl List {
    /// Visits the indexes (from the head) of the elements equal to `value` among the `len` elements at the end `from`, beginning at
    /// that end, until `visit` returns false.
    pub fn find(&self, value: &[u8], from: End, len: usize, mut visit: impl FnMut(usize) -> bool) {
        let (mut needle, mut scratch, mut passed) = (Needle::new(value), Vec::new(), 0);
        for step in 0..self.chunks() {
            if passed >= len {
                break;
            }
            let chunk = self.chunk(if from == End::Front { step } else { self.chunks() - 1 - step });
            let numbers = passed..len.min(passed + chunk.count());
            passed = numbers.end;
            if !needle.may_be_in(chunk) {
                continue;
            }
            let mut rest = chunk.read(&mut scratch);
            for number in numbers {
                let (entry, index);
                if from == End::Front {
                    (entry, rest) = rest.split_at(first(rest).map_or(0, |(_, size)| size));
                    index = number;
                } else {
                    (rest, entry) = rest.split_at(rest.len() - last(rest).map_or(0, |(_, size)| size));
                    index = self.len() - 1 - number;
                }
                if needle.value.starts(entry) && !visit(index) {
                    return;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::ListLimit;
    use super::*;
    use crate::random::Random;

    /// Chunks with hundreds of elements, most of them compact, under edits that split, open and join them.
    #[test]
    fn long_lists_are_searched_and_edited_as_a_vector() {
        let (mut random, limit) = (Random::new(1), ListLimit::from_config(-1));
        let draw = |random: &mut Random| match random.below(40) {
            0 => random.below(100).to_string().into_bytes(),
            1 => format!("{}{}", random.below(9), "x".repeat(random.below(300) as usize)).into_bytes(),
            _ => format!("a-long-prefix:{}", random.below(1500)).into_bytes(),
        };
        let (mut list, mut model) = (List::new(), (0..2000).map(|_| draw(&mut random)).collect::<Vec<_>>());
        model.iter().for_each(|value| assert!(list.push_back(value, limit)));
        assert!((0..list.chunks()).any(|index| list.chunk(index).is_compact()));
        for round in 0..300 {
            let (value, new, at) = (draw(&mut random), draw(&mut random), random.below(model.len() as u64) as usize);
            let equal: Vec<usize> = (0..model.len()).filter(|&index| model[index] == value).collect();
            let (mut front, mut back) = (Vec::new(), Vec::new());
            list.find(&value, End::Front, at, |index| {
                front.push(index);
                true
            });
            list.find(&value, End::Back, model.len() - at, |index| {
                back.insert(0, index);
                true
            });
            assert_eq!([front, back].concat(), equal);
            assert_eq!(list.get(at as i64, |item| item.to_vec()).as_ref(), Some(&model[at]));
            let (mut forwards, mut backwards) = (Vec::new(), Vec::new());
            list.range(at, round).for_each(|item| forwards.push(item.to_vec()));
            list.range_rev(at, round).for_each(|item| backwards.push(item.to_vec()));
            assert!(forwards.iter().eq(model.iter().skip(at).take(round)));
            assert!(backwards.iter().eq(model.iter().rev().skip(at).take(round)));

            assert!(list.set(at as i64, &value, limit) && list.insert_after(&value, &new, limit));
            model[at] = value.clone();
            model.insert(model.iter().position(|other| *other == value).unwrap() + 1, new);
            if round % 3 == 0 {
                let before = model.len();
                model.retain(|other| *other != value);
                assert_eq!(list.remove(0, &value, limit), before - model.len());
            }
            list.check_invariants(limit);
        }
        let mut all = Vec::new();
        list.iter().for_each(|item| all.push(item.to_vec()));
        assert!(all == model);
    }
}
