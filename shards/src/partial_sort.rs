//! Sorts a part of a slice, leaving equal items in the order in which redis-server leaves them.
//!
//! That order decides which of several equal items a COUNT or a LIMIT selects. Commands that store such a selection are
//! replicated as they are, so kvcore and redis-server must select the same items.
//!
//! Source: Program 7 of Bentley and McIlroy, "Engineering a Sort Function" (1993), skipping partitions outside the wanted range.

use std::cmp::Ordering;
use std::ops::Range;

/// Slices shorter than this are not partitioned.
const PARTITIONED_MIN: usize = 7;
/// Longer slices take the median of nine items as their pivot, instead of three.
const MEDIAN_OF_THREE_MAX: usize = 40;
/// Deeper partitions are sorted by the standard library, so that crafted input takes neither quadratic time nor much stack.
const DEPTH_MAX: usize = 64;

/// Reorders `items` so that `items[wanted]` is as in the sorted slice. Not stable.
pub(crate) fn partial_sort<T>(items: &mut [T], wanted: Range<usize>, compare: &impl Fn(&T, &T) -> Ordering) {
    sort_at_depth(items, wanted, compare, 0);
}

fn sort_at_depth<T>(items: &mut [T], wanted: Range<usize>, compare: &impl Fn(&T, &T) -> Ordering, depth: usize) {
    if wanted.start >= wanted.end.min(items.len()) {
        return;
    }
    if items.len() < PARTITIONED_MIN || depth == DEPTH_MAX {
        return items.sort_by(compare);
    }
    let equal = partition(items, compare);
    sort_at_depth(&mut items[..equal.start], wanted.clone(), compare, depth + 1);
    let wanted = wanted.start.saturating_sub(equal.end)..wanted.end.saturating_sub(equal.end);
    sort_at_depth(&mut items[equal.end..], wanted, compare, depth + 1);
}

/// The index of the pivot.
fn pivot<T>(items: &[T], compare: &impl Fn(&T, &T) -> Ordering) -> usize {
    let median = |a: usize, b: usize, c: usize| {
        let order = |x: usize, y: usize| compare(&items[x], &items[y]);
        match (order(a, b).is_lt(), order(b, c), order(a, c).is_lt()) {
            (true, Ordering::Less, _) | (false, Ordering::Greater, _) => b,
            (true, _, true) | (false, _, false) => c,
            (true, _, false) | (false, _, true) => a,
        }
    };
    let (middle, last, step) = (items.len() / 2, items.len() - 1, items.len() / 8);
    let around = |at: usize| median(at - step, at, at + step);
    match items.len() {
        PARTITIONED_MIN => middle,
        ..=MEDIAN_OF_THREE_MAX => median(0, middle, last),
        _ => median(around(step), around(middle), around(last - step)),
    }
}

/// Moves smaller items before a pivot and greater ones behind it. Returns the range of the items that equal the pivot.
fn partition<T>(items: &mut [T], compare: &impl Fn(&T, &T) -> Ordering) -> Range<usize> {
    items.swap(0, pivot(items, compare));
    // While scanning, the slice is: equal, smaller, unseen, greater, equal.
    let (mut unequal, mut unseen) = (1..items.len(), 1..items.len());
    loop {
        while !unseen.is_empty() {
            match compare(&items[unseen.start], &items[0]) {
                Ordering::Greater => break,
                Ordering::Equal => {
                    items.swap(unequal.start, unseen.start);
                    unequal.start += 1;
                }
                Ordering::Less => {}
            }
            unseen.start += 1;
        }
        while !unseen.is_empty() {
            match compare(&items[unseen.end - 1], &items[0]) {
                Ordering::Less => break,
                Ordering::Equal => {
                    unequal.end -= 1;
                    items.swap(unequal.end, unseen.end - 1);
                }
                Ordering::Greater => {}
            }
            unseen.end -= 1;
        }
        if unseen.is_empty() {
            break;
        }
        items.swap(unseen.start, unseen.end - 1);
        unseen = unseen.start + 1..unseen.end - 1;
    }
    let (smaller, greater) = (unseen.start - unequal.start, unequal.end - unseen.start);
    let (front, back) = items.split_at_mut(unseen.start);
    swap_ends(front, smaller.min(unequal.start));
    swap_ends(back, greater.min(back.len() - greater));
    smaller..items.len() - greater
}

/// Exchanges the first `count` items with the last `count`.
fn swap_ends<T>(items: &mut [T], count: usize) {
    let (front, back) = items.split_at_mut(items.len() - count);
    front[..count].swap_with_slice(back);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    /// The order of equal items is tested against redis-server, in `tests/commands/differential.rs`.
    #[test]
    fn the_wanted_range_is_as_in_the_sorted_slice() {
        let mut random = Random::new(1);
        for len in 0..300 {
            let values = 1 + random.below(200);
            let mut items: Vec<u64> = (0..len).map(|_| random.below(values)).collect();
            let mut sorted = items.clone();
            sorted.sort_unstable();
            let end = random.below(len + 1);
            let wanted = random.below(end + 1) as usize..end as usize;
            partial_sort(&mut items, wanted.clone(), &u64::cmp);
            assert_eq!(items[wanted.clone()], sorted[wanted]);
            items.sort_unstable();
            assert_eq!(items, sorted);
        }
    }
}
