//! How sorted sets and sets are combined: reading the arguments, joining scores, and the three operations.

use super::source::Source;
use crate::command::Args;
use crate::error::Error;
use crate::exec::Exec;
use crate::number::{parse_f64, parse_i64, sort_key};
use crate::value::item::Item;
use ahash::RandomState;
use hashbrown::HashMap;
use std::cmp::Ordering;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Operation {
    Union,
    Intersection,
    Difference,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// The sum of the weights.
    Count,
}

impl Aggregate {
    fn weigh(self, score: f64, weight: f64) -> f64 {
        if matches!(self, Aggregate::Count) { weight } else { score * weight }
    }

    fn join(self, old: f64, new: f64) -> f64 {
        match self {
            // Opposite infinities make 0.
            Aggregate::Sum | Aggregate::Count => number(old + new),
            Aggregate::Min => {
                if new < old {
                    new
                } else {
                    old
                }
            }
            Aggregate::Max => {
                if new > old {
                    new
                } else {
                    old
                }
            }
        }
    }
}

fn number(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// What the command does with the result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Use {
    Reply,
    Store,
    Count,
}

pub(crate) struct Query<'a> {
    keys: Args<'a>,
    operation: Operation,
    weights: Vec<f64>,
    aggregate: Aggregate,
    pub with_scores: bool,
    /// Counting stops at this number; 0: no limit.
    pub limit: usize,
}

impl<'a> Query<'a> {
    /// The number of keys stands at `at`. The keys' types are checked before the options, as redis-server does.
    pub(crate) fn parse(x: &mut Exec<'_>, a: Args<'a>, at: usize, operation: Operation, usage: Use) -> Result<Self, Error> {
        let count = parse_i64(a.at(at)).ok_or(Error::NotInteger)?;
        if count < 1 {
            return Err(Error::Owned(format!("ERR at least 1 input key is needed for '{}' command", x.spec.name)));
        }
        let count = usize::try_from(count).ok().filter(|&count| count < a.len() - at).ok_or(Error::Syntax)?;
        let keys = a.slice(at + 1, at + 1 + count);
        Source::check(x, keys)?;
        let mut request =
            Query { keys, operation, weights: vec![1.0; count], aggregate: Aggregate::Sum, with_scores: false, limit: 0 };
        request.parse_options(a.from(at + 1 + count), usage)?;
        Ok(request)
    }

    fn parse_options(&mut self, a: Args<'_>, usage: Use) -> Result<(), Error> {
        let weighable = self.operation != Operation::Difference && usage != Use::Count;
        let mut at = 0;
        while at < a.len() {
            let left = a.len() - at;
            if weighable && left > self.weights.len() && a.is(at, "weights") {
                for weight in &mut self.weights {
                    at += 1;
                    *weight = parse_f64(a.at(at)).ok_or(Error::Text("ERR weight value is not a float"))?;
                }
            } else if weighable && left >= 2 && a.is(at, "aggregate") {
                at += 1;
                self.aggregate = if a.is(at, "sum") {
                    Aggregate::Sum
                } else if a.is(at, "min") {
                    Aggregate::Min
                } else if a.is(at, "max") {
                    Aggregate::Max
                } else if a.is(at, "count") {
                    Aggregate::Count
                } else {
                    return Err(Error::Syntax);
                };
            } else if usage == Use::Reply && a.is(at, "withscores") {
                self.with_scores = true;
            } else if usage == Use::Count && left >= 2 && a.is(at, "limit") {
                at += 1;
                let limit = parse_i64(a.at(at)).and_then(|limit| usize::try_from(limit).ok());
                self.limit = limit.ok_or(Error::Text("ERR LIMIT can't be negative"))?;
            } else {
                return Err(Error::Syntax);
            }
            at += 1;
        }
        Ok(())
    }

    /// The inputs with their weights. For unions and intersections they are sorted by size, which is faster and does not change
    /// the result.
    pub(crate) fn sources<'s>(&self, x: &'s Exec<'_>) -> Vec<(Source<'s>, f64)> {
        let mut sources: Vec<_> = self.keys.iter().map(|name| Source::of(x, name)).zip(self.weights.iter().copied()).collect();
        if self.operation != Operation::Difference {
            sources.sort_by_key(|(source, _)| source.len());
        }
        sources
    }

    /// The result in order.
    pub(crate) fn result<'s>(&self, x: &'s Exec<'_>) -> Vec<(f64, Item<'s>)> {
        let sources = self.sources(x);
        let mut result = match self.operation {
            Operation::Union => self.unite(&sources, x.shard.hasher.state().clone()),
            Operation::Intersection => {
                let mut result = Vec::new();
                self.intersect(&sources, |member, score| {
                    result.push((score, member));
                    true
                });
                result
            }
            Operation::Difference => subtract(&sources),
        };
        result.sort_unstable_by(|a, b| sort_key(a.0).cmp(&sort_key(b.0)).then_with(|| by_member(a.1, b.1)));
        result
    }

    fn unite<'s>(&self, sources: &[(Source<'s>, f64)], hasher: RandomState) -> Vec<(f64, Item<'s>)> {
        // The two largest inputs come last. Together they are at most twice as large as the result.
        let capacity = sources.iter().rev().take(2).map(|(source, _)| source.len()).sum();
        let mut scores: HashMap<Item<'s>, f64, RandomState> = HashMap::with_capacity_and_hasher(capacity, hasher);
        for (source, weight) in sources {
            source.for_each(|member, score| {
                let score = number(self.aggregate.weigh(score, *weight));
                scores.entry(member.canonical()).and_modify(|old| *old = self.aggregate.join(*old, score)).or_insert(score);
                true
            });
        }
        scores.into_iter().map(|(member, score)| (score, member)).collect()
    }

    /// Visits the members that all inputs have, until `visit` returns false.
    pub(crate) fn intersect<'s>(&self, sources: &[(Source<'s>, f64)], mut visit: impl FnMut(Item<'s>, f64) -> bool) {
        let Some(((smallest, first_weight), others)) = sources.split_first() else { return };
        smallest.for_each(|member, score| {
            let joined = member.with_bytes(|bytes| {
                others.iter().try_fold(number(self.aggregate.weigh(score, *first_weight)), |joined, (source, weight)| {
                    Some(self.aggregate.join(joined, self.aggregate.weigh(source.score(bytes)?, *weight)))
                })
            });
            joined.is_none_or(|score| visit(member, score))
        });
    }
}

/// The order of members with the same score. Not inlined, so that the comparison of scores is.
#[inline(never)]
fn by_member(a: Item<'_>, b: Item<'_>) -> Ordering {
    a.with_bytes(|a| b.with_bytes(|b| a.cmp(b)))
}

/// The members of the first input that no other one has.
fn subtract<'s>(sources: &[(Source<'s>, f64)]) -> Vec<(f64, Item<'s>)> {
    let Some(((first, _), others)) = sources.split_first() else { return Vec::new() };
    let mut result = Vec::new();
    first.for_each(|member, score| {
        member.with_bytes(|bytes| {
            if others.iter().all(|(source, _)| source.score(bytes).is_none()) {
                result.push((score, member));
            }
        });
        true
    });
    result
}
