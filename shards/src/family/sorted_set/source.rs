//! The inputs of unions, intersections and differences: sorted sets, and sets, whose members all have the score 1.

use crate::command::Args;
use crate::error::Error;
use crate::exec::Exec;
use crate::keyspace::Value;
use crate::value::item::Item;
use crate::value::{Set, SortedSet};

/// One input.
#[derive(Clone, Copy)]
pub(crate) enum Source<'a> {
    Missing,
    Sorted(&'a SortedSet),
    Set(&'a Set),
}

impl<'a> Source<'a> {
    /// Looks every key up as a read does, and refuses other types. Like Redis, it refuses sets with members that expire.
    pub(crate) fn check(x: &mut Exec<'_>, keys: Args<'_>) -> Result<(), Error> {
        for name in keys.iter() {
            match x.get(&x.key(name)) {
                Some(Value::Set(set)) if set.has_times() => {
                    return Err(Error::Text("ERR operation not supported on a set with member expirations"));
                }
                None | Some(Value::SortedSet(_) | Value::Set(_)) => {}
                Some(_) => return Err(Error::WrongType),
            }
        }
        Ok(())
    }

    /// The value of a key that [`Source::check`] has accepted.
    pub(crate) fn of(x: &'a Exec<'_>, name: &[u8]) -> Self {
        match x.looked_up(&x.key(name)) {
            Some(Value::SortedSet(set)) => Source::Sorted(set),
            Some(Value::Set(set)) => Source::Set(set),
            _ => Source::Missing,
        }
    }

    pub(crate) fn len(&self) -> usize {
        match self {
            Source::Missing => 0,
            Source::Sorted(set) => set.len(),
            Source::Set(set) => set.len(),
        }
    }

    pub(crate) fn score(&self, member: &[u8]) -> Option<f64> {
        match self {
            Source::Missing => None,
            Source::Sorted(set) => set.score(member),
            Source::Set(set) => set.contains(member).then_some(1.0),
        }
    }

    /// Visits every member until `visit` returns false.
    pub(crate) fn for_each(&self, mut visit: impl FnMut(Item<'a>, f64) -> bool) {
        match self {
            Source::Missing => {}
            Source::Sorted(set) => {
                let _stopped = set.iter().all(|(member, score)| visit(member, score));
            }
            Source::Set(set) => {
                let _stopped = set.iter().all(|member| visit(member, 1.0));
            }
        }
    }
}
