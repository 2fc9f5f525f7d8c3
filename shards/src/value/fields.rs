//! A hash as clients see it at a moment: without the fields that have expired.
//!
//! The shard removes expired fields only when it reaches them, and replicas leave that to their primary; until then reads must
//! not show them. For a hash without expiring fields, each function delegates to [`enum@Hash`].

use super::hash::Hash;
use super::item::Item;
use super::member::Chooser;
use super::timed::{Timed, is_past};
use crate::random::Random;
use crate::table::Cursor;
use hashbrown::HashSet;

#[derive(Clone, Copy)]
pub struct Fields<'a> {
    hash: &'a Hash,
    /// Milliseconds since 1970. `i64::MIN`: expired fields are shown.
    now: i64,
}

/// If fewer than one in this many fields is wanted, they are drawn until enough differ.
const SPARSE: usize = 3;

impl<'a> Fields<'a> {
    pub fn new(hash: &'a Hash, now: i64) -> Self {
        Fields { hash, now }
    }

    /// The underlying hash, including expired fields.
    pub fn hash(self) -> &'a Hash {
        self.hash
    }

    #[inline]
    fn timed(self) -> Option<&'a Timed> {
        if let Hash::Timed(timed) = self.hash { Some(timed) } else { None }
    }

    /// Whether any field has expired but is not removed yet.
    #[inline]
    pub fn is_overdue(self) -> bool {
        self.timed().is_some_and(|timed| is_past(timed.next(), self.now))
    }

    /// Number of fields.
    pub fn len(self) -> usize {
        self.hash.len() - self.timed().map_or(0, |timed| timed.overdue(self.now))
    }

    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    #[inline]
    pub fn get(self, field: &[u8]) -> Option<Item<'a>> {
        match self.hash {
            Hash::Timed(timed) => timed.get(field).filter(|(_, at_ms)| !is_past(*at_ms, self.now)).map(|(value, _)| value),
            hash => hash.get(field),
        }
    }

    /// When a field expires, milliseconds since 1970. `None`: there is no such field; `Some(None)`: it does not expire.
    pub fn time_of(self, field: &[u8]) -> Option<Option<i64>> {
        self.hash.time_of(field).filter(|at_ms| !is_past(*at_ms, self.now))
    }

    /// Visits every field with its value.
    #[inline]
    pub fn for_each(self, visit: &mut dyn FnMut(Item<'_>, Item<'_>)) {
        match self.hash {
            Hash::Timed(timed) => self.living(timed).for_each(|(field, value)| visit(field, value)),
            hash => hash.for_each(visit),
        }
    }

    fn living(self, timed: &'a Timed) -> impl Iterator<Item = (Item<'a>, Item<'a>)> {
        let living = timed.iter().filter(move |(.., at_ms)| !is_past(*at_ms, self.now));
        living.map(|(field, value, _)| (field, value))
    }

    /// A field with its value, each with the same chance. It takes as many draws as the hash has fields for each that is left.
    pub fn random(self, random: &mut Random) -> Option<(Item<'a>, Item<'a>)> {
        let Some(timed) = self.timed().filter(|_| self.is_overdue()) else { return self.hash.random(random) };
        if self.is_empty() {
            return None;
        }
        let (field, value, _) = std::iter::from_fn(|| timed.random(random)).find(|(.., at_ms)| !is_past(*at_ms, self.now))?;
        Some((field, value))
    }

    /// The fields with their values, if listing them once is cheaper than so many calls of [`Fields::random`].
    pub fn list_for(self, draws: usize) -> Option<Vec<(Item<'a>, Item<'a>)>> {
        self.timed().filter(|_| self.is_overdue() && draws > self.len()).map(|timed| self.living(timed).collect())
    }

    /// Visits `count` distinct fields chosen uniformly at random, or all fields if there are no more than that.
    pub fn sample(self, count: usize, random: &mut Random, visit: &mut dyn FnMut(Item<'_>, Item<'_>)) {
        let Some(timed) = self.timed() else { return self.hash.sample(count, random, visit) };
        let len = self.len();
        if count.saturating_mul(SPARSE) > len {
            let mut chooser = Chooser::new(count, len);
            let chosen = self.living(timed).filter(|_| chooser.takes_next(random));
            return chosen.for_each(|(field, value)| visit(field, value));
        }
        let mut seen = HashSet::with_capacity(count);
        while seen.len() < count {
            let (field, value) = self.random(random).expect("count is below the length, so there is a field");
            if seen.insert(field.to_vec()) {
                visit(field, value);
            }
        }
    }

    /// Visits about `want` fields from `cursor` on (a small hash: all of them). `None`: the end was reached.
    pub fn scan(self, cursor: Cursor, want: usize, visit: &mut dyn FnMut(Item<'_>, Item<'_>)) -> Option<Cursor> {
        let Some(timed) = self.timed() else { return self.hash.scan(cursor, want, visit) };
        timed.scan(cursor, want, &mut |(field, value, at_ms)| {
            if !is_past(at_ms, self.now) {
                visit(field, value);
            }
        })
    }
}
