//! A set as clients see it at a moment: without the members that have expired.
//!
//! The shard removes expired members only when it reaches them, and replicas leave that to their primary; until then reads must
//! not show them. Unless a member has expired, each function delegates to the [`Set`].

use super::Set;
use crate::random::Random;
use crate::table::Cursor;
use crate::value::item::Item;
use crate::value::member::Chooser;
use crate::value::timed::is_past;
use hashbrown::HashSet;

#[derive(Clone, Copy)]
pub struct LiveSet<'a> {
    set: &'a Set,
    /// The time, milliseconds since 1970, if a member has expired by then.
    overdue_at: Option<i64>,
}

/// If fewer than one in this many members is wanted, they are drawn until enough differ.
const SPARSE: usize = 3;

impl<'a> LiveSet<'a> {
    /// `now`: milliseconds since 1970. With `i64::MIN` expired members are shown.
    #[inline]
    pub fn new(set: &'a Set, now: i64) -> Self {
        LiveSet { set, overdue_at: set.times().is_some_and(|times| times.is_overdue(now)).then_some(now) }
    }

    /// The underlying set, including expired members.
    pub fn set(self) -> &'a Set {
        self.set
    }

    /// Whether any member has expired but is not removed yet.
    #[inline]
    pub fn is_overdue(self) -> bool {
        self.overdue_at.is_some()
    }

    #[inline]
    fn shows(self, member: Item<'_>) -> bool {
        self.overdue_at.is_none_or(|now| !is_past(self.set.expiry_of(member), now))
    }

    #[inline]
    pub fn len(self) -> usize {
        self.set.len() - self.overdue_at.and_then(|now| Some(self.set.times()?.overdue(now))).unwrap_or(0)
    }

    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    #[inline]
    pub fn contains(self, member: &[u8]) -> bool {
        self.set.contains(member) && self.shows(Item::Bytes(member))
    }

    /// As [`Set::sieve`].
    pub(super) fn sieve(self, candidates: &mut Vec<Item<'_>>, is_present: bool) {
        if self.is_overdue() {
            candidates.retain(|member| member.with_bytes(|member| self.contains(member)) == is_present);
        } else {
            self.set.sieve(candidates, is_present);
        }
    }

    #[inline]
    pub fn for_each(self, visit: &mut dyn FnMut(Item<'a>)) {
        if self.is_overdue() { self.iter().for_each(visit) } else { self.set.for_each(visit) }
    }

    pub fn iter(self) -> impl Iterator<Item = Item<'a>> {
        self.set.iter().filter(move |member| self.shows(*member))
    }

    /// A random member; each is equally likely. It takes as many draws as the set has members for each that is left.
    pub fn random(self, random: &mut Random) -> Option<Item<'a>> {
        if self.is_overdue() && self.is_empty() {
            return None;
        }
        std::iter::from_fn(|| self.set.random(random)).find(|member| self.shows(*member))
    }

    /// Visits `count` different random members, or all if there are fewer. Every choice is equally likely.
    pub fn sample(self, count: usize, random: &mut Random, visit: &mut dyn FnMut(Item<'_>)) {
        if !self.is_overdue() {
            return self.set.sample(count, random, visit);
        }
        let len = self.len();
        if count.saturating_mul(SPARSE) > len {
            let mut chooser = Chooser::new(count, len);
            return self.iter().filter(|_| chooser.takes_next(random)).for_each(visit);
        }
        let mut seen = HashSet::with_capacity(count);
        while seen.len() < count {
            let member = self.random(random).expect("count is below the length, so there is a member");
            if seen.insert(member) {
                visit(member);
            }
        }
    }

    /// The members, if listing them once is cheaper than so many calls of [`LiveSet::random`].
    pub fn list_for(self, draws: usize) -> Option<Vec<Item<'a>>> {
        (self.is_overdue() && draws > self.len()).then(|| self.iter().collect())
    }

    /// Visits about `want` members from `cursor` on (all of them, unless there is a table). `None`: the end was reached.
    pub fn scan(self, cursor: Cursor, want: usize, visit: &mut dyn FnMut(Item<'_>)) -> Option<Cursor> {
        if !self.is_overdue() {
            return self.set.scan(cursor, want, visit);
        }
        self.set.scan(cursor, want, &mut |member| {
            if self.shows(member) {
                visit(member);
            }
        })
    }
}
