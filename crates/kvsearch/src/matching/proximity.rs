//! Distances between words. Each list has the sorted positions of one part of a query in a document, and is not empty.

use crate::query::Proximity;

/// Whether one position can be chosen from each list so that they are close enough. Consumes the lists.
pub(crate) fn is_near(lists: &mut [&[u32]], proximity: Proximity) -> bool {
    if lists.len() < 2 {
        return true;
    }
    let span_max = proximity.slop.map_or(u32::MAX, |slop| slop.saturating_add(lists.len() as u32 - 1));
    if proximity.is_in_order { is_near_in_order(lists, span_max) } else { is_near_in_any_order(lists, span_max) }
}

/// The square root of the summed squares of the least distances between neighbouring lists.
pub(crate) fn spread(lists: &[&[u32]]) -> u64 {
    lists.windows(2).map(|pair| u64::from(least_distance(pair[0], pair[1])).pow(2)).fold(0, u64::saturating_add).isqrt()
}

fn is_near_in_order(lists: &mut [&[u32]], span_max: u32) -> bool {
    for &first in lists[0] {
        let mut last = first;
        for list in &mut lists[1..] {
            *list = &list[list.iter().take_while(|&&position| position <= last).count()..];
            let Some(&next) = list.first() else { return false };
            last = next;
            if last - first > span_max {
                break;
            }
        }
        if last - first <= span_max {
            return true;
        }
    }
    false
}

fn is_near_in_any_order(lists: &mut [&[u32]], span_max: u32) -> bool {
    loop {
        let last = lists.iter().map(|list| list[0]).max().unwrap_or(0);
        let is_one_word = lists.iter().all(|list| list[0] == last);
        if !is_one_word && lists.iter().all(|list| last - list[0] <= span_max) {
            return true;
        }
        if is_one_word {
            // One word does not stand for all parts. The list with the nearest further position moves on.
            let Some(list) = lists.iter_mut().filter(|list| list.len() > 1).min_by_key(|list| list[1]) else { return false };
            *list = &list[1..];
        }
        for list in lists.iter_mut() {
            *list = &list[list.iter().take_while(|&&position| position < last.saturating_sub(span_max)).count()..];
            if list.is_empty() {
                return false;
            }
        }
    }
}

fn least_distance(mut first: &[u32], mut second: &[u32]) -> u32 {
    let mut least = u32::MAX;
    while let (Some(a), Some(b)) = (first.first(), second.first()) {
        least = least.min(a.abs_diff(*b));
        if a < b { first = &first[1..] } else { second = &second[1..] }
    }
    least
}
