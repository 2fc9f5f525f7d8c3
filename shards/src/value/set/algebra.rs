//! Intersection, union and difference of sets.
//!
//! A missing key is an empty set: callers leave it out, or pass an empty one. The same set may be given several times.

use super::table::BATCH;
use super::{LiveSet, Set, SetLimits};
use crate::value::item::Item;
use hashbrown::HashSet;

/// Visits the members that all of `sets` have until `visit` returns false. Reorders `sets`: walks through the smallest, and looks
/// its members up in the others in ascending order of size. O(smallest × sets).
pub fn intersect<'a>(sets: &mut [LiveSet<'a>], visit: &mut dyn FnMut(Item<'a>) -> bool) {
    sets.sort_by_key(|set| set.len());
    let Some((&smallest, others)) = sets.split_first() else { return };
    sieve(smallest, others, true, visit);
}

/// Visits the members of `from` whose presence in each of `others` equals `is_present`, until `visit` returns false.
fn sieve<'a>(from: LiveSet<'a>, others: &[LiveSet<'_>], is_present: bool, visit: &mut dyn FnMut(Item<'a>) -> bool) {
    let (mut members, mut batch) = (from.iter(), Vec::with_capacity(from.len().min(BATCH)));
    for _ in 0..from.len().div_ceil(BATCH) {
        members.by_ref().take(BATCH).for_each(|member| batch.push(member));
        for other in others {
            other.sieve(&mut batch, is_present);
            if batch.is_empty() {
                break;
            }
        }
        if !batch.drain(..).all(&mut *visit) {
            return;
        }
    }
}

/// The members that any of `sets` has, in the order of their first occurrence. O(all members).
pub fn union<'a>(sets: &[LiveSet<'a>], limits: &SetLimits) -> Vec<Item<'a>> {
    /// Up to so many sets, asking the earlier ones for a member is faster than keeping a table of the members seen.
    const ASKED_MAX: usize = 3;
    let largest = sets.iter().map(|set| set.len()).max().unwrap_or(0);
    let mut all = Vec::with_capacity(largest);
    if sets.len() <= ASKED_MAX {
        for (index, set) in sets.iter().enumerate() {
            ask_others(*set, &sets[..index], &mut |member| all.push(member));
        }
        return all;
    }
    let mut seen = HashSet::with_capacity_and_hasher(largest, limits.hasher.clone());
    for set in sets {
        set.for_each(&mut |member| all.extend(seen.insert(member.canonical()).then_some(member)));
    }
    all
}

/// The number of members that any of `sets` has, up to `most`. O(members outside the largest set).
pub fn union_len(sets: &mut [LiveSet<'_>], most: usize, limits: &SetLimits) -> usize {
    let Some((&largest, others)) = largest_first(sets).split_first() else { return 0 };
    let mut len = largest.len();
    let mut seen = HashSet::with_hasher(limits.hasher.clone());
    for (index, &set) in others.iter().enumerate() {
        if len >= most {
            break;
        }
        let is_last = index + 1 == others.len();
        sieve(set, &[largest], false, &mut |member| {
            let member = member.canonical();
            len += usize::from(if is_last { !seen.contains(&member) } else { seen.insert(member) });
            len < most
        });
    }
    len.min(most)
}

/// The number of members of `from` that none of `others` has, up to `most`. Costs no more than [`difference`].
pub fn difference_len(from: LiveSet<'_>, others: &mut [LiveSet<'_>], most: usize, limits: &SetLimits) -> usize {
    if contains_itself(from, others) {
        return 0;
    }
    if !is_better_asked(from, others) {
        return what_is_left(from, others, limits).len().min(most);
    }
    let mut len = 0;
    sieve(from, largest_first(others), false, &mut |_| {
        len += 1;
        len < most
    });
    len.min(most)
}

/// Visits the members of `from` that none of `others` has. O(members of `from` × others), but never more than about the
/// members of all sets together.
pub fn difference(from: LiveSet<'_>, others: &mut [LiveSet<'_>], limits: &SetLimits, visit: &mut dyn FnMut(Item<'_>)) {
    if contains_itself(from, others) {
        return;
    }
    if is_better_asked(from, others) {
        ask_others(from, largest_first(others), visit);
    } else {
        what_is_left(from, others, limits).for_each(visit);
    }
}

/// The difference as a set, with the encoding that redis-server would choose. It depends on removed members too.
pub fn difference_set(from: LiveSet<'_>, others: &mut [LiveSet<'_>], limits: &SetLimits) -> Set {
    if contains_itself(from, others) {
        return Set::new();
    }
    if !is_better_asked(from, others) {
        return what_is_left(from, others, limits);
    }
    let mut members = Vec::new();
    ask_others(from, largest_first(others), &mut |member| members.push(member));
    Set::of(&members, limits)
}

fn contains_itself(from: LiveSet<'_>, others: &[LiveSet<'_>]) -> bool {
    others.iter().any(|other| std::ptr::eq(other.set(), from.set()))
}

/// Whether it is less work to look each member up in the other sets than to remove all members of the other sets.
fn is_better_asked(from: LiveSet<'_>, others: &[LiveSet<'_>]) -> bool {
    let by_asking = from.len().saturating_mul(others.len() + 1) / 2;
    by_asking <= from.len() + others.iter().map(|other| other.len()).sum::<usize>()
}

/// The largest set is the likeliest to have a member.
fn largest_first<'s, 'a>(sets: &'s mut [LiveSet<'a>]) -> &'s [LiveSet<'a>] {
    sets.sort_by_key(|set| std::cmp::Reverse(set.len()));
    sets
}

/// Visits the members of `from` that none of `others` has.
fn ask_others<'a>(from: LiveSet<'a>, others: &[LiveSet<'_>], visit: &mut dyn FnMut(Item<'a>)) {
    sieve(from, others, false, &mut |member| {
        visit(member);
        true
    });
}

fn what_is_left(from: LiveSet<'_>, others: &[LiveSet<'_>], limits: &SetLimits) -> Set {
    let mut left = Set::of(&union(&[from], limits), limits);
    for other in others {
        if left.is_empty() {
            break;
        }
        other.for_each(&mut |member| _ = member.with_bytes(|member| left.remove(member)));
    }
    left
}

#[cfg(test)]
mod tests {
    use super::*;
    use ahash::RandomState;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    type Model = BTreeSet<String>;

    fn limits() -> SetLimits {
        SetLimits { intset_entries: 8, packed_entries: 64, packed_member: 64, hasher: RandomState::with_seeds(1, 2, 3, 4) }
    }

    fn text(item: Item<'_>) -> String {
        String::from_utf8(item.to_vec()).unwrap()
    }

    proptest! {
        #[test]
        fn behaves_as_the_algebra_of_sets(
            models in prop::collection::vec(prop::collection::btree_set("[0-9]{1,2}|[0-9]|[a-b]", 0..100), 1..6),
        ) {
            let limits = limits();
            let sets: Vec<Set> = models.iter().map(|model: &Model| {
                let mut set = Set::new();
                model.iter().for_each(|member| assert!(set.add(member.as_bytes(), &limits)));
                set
            }).collect();
            let refs: Vec<_> = sets.iter().map(|set| LiveSet::new(set, 0)).collect();
            let everything: Model = models.iter().flatten().cloned().collect();

            let all = union(&refs, &limits);
            prop_assert_eq!((all.len(), all.iter().copied().map(text).collect::<Model>()), (everything.len(), everything.clone()));
            for limits in [&limits, &SetLimits { intset_entries: 80, hasher: limits.hasher.clone(), ..limits }] {
                let (at_once, mut one_by_one) = (Set::of(&all, limits), Set::new());
                sets.iter().flat_map(Set::iter).for_each(|member| _ = one_by_one.add_item(member, limits));
                at_once.check_invariants();
                prop_assert_eq!(std::mem::discriminant(&at_once), std::mem::discriminant(&one_by_one));
                prop_assert!(at_once.len() == all.len() && (at_once.table().is_some() || at_once.iter().eq(one_by_one.iter())));
            }

            for limit in [1, 20, usize::MAX] {
                prop_assert_eq!(union_len(&mut refs.clone(), limit, &limits), everything.len().min(limit));
            }

            let mut common = Model::new();
            intersect(&mut refs.clone(), &mut |member| common.insert(text(member)));
            let want: Model = everything.iter().filter(|m| models.iter().all(|model| model.contains(*m))).cloned().collect();
            prop_assert_eq!(&common, &want);
            let mut first_two = 0;
            intersect(&mut refs.clone(), &mut |_| { first_two += 1; first_two < 2 });
            prop_assert_eq!(first_two, want.len().min(2));

            let mut rest = Model::new();
            difference(refs[0], &mut refs[1..].to_vec(), &limits, &mut |member| assert!(rest.insert(text(member))));
            let want: Model = models[0].iter().filter(|m| !models[1..].iter().any(|model| model.contains(*m))).cloned().collect();
            prop_assert_eq!(&rest, &want);
            for limit in [1, 20, usize::MAX] {
                prop_assert_eq!(difference_len(refs[0], &mut refs[1..].to_vec(), limit, &limits), want.len().min(limit));
            }
            difference(refs[0], &mut refs.clone(), &limits, &mut |_| panic!("a set without itself is empty"));
            let set = difference_set(refs[0], &mut refs[1..].to_vec(), &limits);
            assert_eq!(set.len(), rest.len());
            set.for_each(&mut |member| assert!(rest.contains(&text(member))));
            assert!(difference_set(refs[0], &mut refs.clone(), &limits).is_empty());
        }
    }
}
