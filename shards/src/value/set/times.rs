//! The form of a set that has, or had, members that expire.
//!
//! The members stay in the form that they had. Those that expire are also the fields, without values, of a [`Timed`] hash. This
//! stores their names twice, but the first expiry does not copy a huge set, and a scan does not notice when times change.

use super::Set;
use crate::defrag::{Mover, Progress};
use crate::random::Random;
use crate::value::item::Item;
use crate::value::packed_box::PackedBox;
use crate::value::timed::Timed;
use ahash::RandomState;

#[derive(Clone)]
pub struct TimedSet {
    /// All members. Never a [`Set::Timed`].
    pub(super) members: Set,
    /// The members that expire.
    times: Timed,
}

/// The times are packed up to so many, and while no name has more bytes.
const PACKED_ENTRIES_MAX: usize = 64;
const PACKED_MEMBER_MAX: usize = 64;
/// The stage of defragmentation that follows those of a [`Timed`].
const MEMBERS_STAGE: u64 = 2;

impl Set {
    /// The members without their times: never a [`Set::Timed`].
    #[inline]
    pub fn plain(&self) -> &Set {
        if let Set::Timed(timed) = self { &timed.members } else { self }
    }

    /// The times of a set that has, or had, members that expire.
    #[inline]
    pub fn times(&self) -> Option<&Timed> {
        if let Set::Timed(timed) = self { Some(&timed.times) } else { None }
    }

    /// As [`Set::times`], in order to [list](Timed::list) them.
    pub(crate) fn times_mut(&mut self) -> Option<&mut Timed> {
        if let Set::Timed(timed) = self { Some(&mut timed.times) } else { None }
    }

    /// Whether any member has an expiry.
    #[inline]
    pub fn has_times(&self) -> bool {
        self.times().is_some_and(|times| !times.is_empty())
    }

    /// When a member expires, milliseconds since 1970. `None`: there is no such member; `Some(None)`: it does not expire.
    pub fn time_of(&self, member: &[u8]) -> Option<Option<i64>> {
        self.contains(member).then(|| self.expiry_of(Item::Bytes(member)))
    }

    /// As [`Set::time_of`], for a member that is known to be there.
    pub fn expiry_of(&self, member: Item<'_>) -> Option<i64> {
        let times = self.times()?;
        member.with_bytes(|member| times.get(member)?.1)
    }

    /// Sets when a member expires; `None`: never. False if there is no such member.
    pub fn set_time(&mut self, member: &[u8], at_ms: Option<i64>, hasher: &RandomState) -> bool {
        if !self.contains(member) {
            return false;
        }
        if at_ms.is_some() && self.times().is_none() {
            let members = std::mem::take(self);
            *self = Set::Timed(PackedBox::new(TimedSet { members, times: Timed::of_pairs(std::iter::empty()) }));
        }
        match self.times_mut() {
            Some(times) if at_ms.is_some() => {
                if times.len() >= PACKED_ENTRIES_MAX || member.len() > PACKED_MEMBER_MAX {
                    times.enlarge(hasher);
                }
                times.put(member, b"", at_ms);
            }
            Some(times) => _ = times.remove(member),
            None => {}
        }
        true
    }

    /// Gives the members the times that they have in `source`. `choose` decides for a member that has a time in both sets.
    pub fn inherit_times(&mut self, source: &Set, choose: fn(i64, i64) -> i64, hasher: &RandomState) {
        let Some(times) = source.times() else { return };
        let mut inherited = Vec::new();
        if times.len() <= self.len() {
            inherited.extend(times.iter().filter_map(|(member, _, at_ms)| Some((member.to_vec(), at_ms?))));
        } else {
            self.for_each(&mut |member| inherited.extend(source.expiry_of(member).map(|at_ms| (member.to_vec(), at_ms))));
        }
        for (member, at_ms) in inherited {
            let chosen = self.expiry_of(Item::Bytes(&member)).map_or(at_ms, |own| choose(own, at_ms));
            self.set_time(&member, Some(chosen), hasher);
        }
    }
}

impl TimedSet {
    /// Heap bytes, with this struct itself.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Set>() + self.members.bytes() + self.times.bytes()
    }

    #[inline(never)]
    pub(super) fn remove(&mut self, member: &[u8]) -> bool {
        self.times.remove(member);
        self.members.remove(member)
    }

    #[inline(never)]
    pub(super) fn pop(&mut self, random: &mut Random, visit: &mut dyn FnMut(Item<'_>)) -> bool {
        self.members.pop(random, &mut |member| {
            member.with_bytes(|member| self.times.remove(member));
            visit(member);
        })
    }

    pub(super) fn defragment(&mut self, from: Progress, mover: &mut Mover) -> Option<Progress> {
        if from.stage >= MEMBERS_STAGE {
            return self.members.defragment(from, mover);
        }
        self.times.defragment(from, mover).or(Some(Progress { stage: MEMBERS_STAGE, index: 0 }))
    }

    pub(super) fn free_some(&mut self, budget: usize) -> bool {
        self.times.free_some(budget) && self.members.free_some(budget)
    }

    pub(super) fn check_invariants(&self) {
        assert!(self.members.times().is_none());
        self.members.check_invariants();
        self.times.check_invariants();
        assert!(self.times.iter().all(|(member, _, at_ms)| at_ms.is_some() && self.members.contains_item(member)));
    }
}
