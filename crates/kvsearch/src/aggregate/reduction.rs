//! What a reducer remembers of a group's rows. The reductions of two shards merge to that of all their rows.

use super::best::Best;
use super::order::{OrderKey, identity, order_key};
use super::reducer::{Collect, Reducer};
use super::sum::{Sum, deviation};
use crate::budget::Budget;
use crate::expression::{Value, Work};
use crate::wire::{Decoder, Encoder};
use kvshard::Error;
use std::collections::BTreeSet;
use xxhash_rust::xxh3::xxh3_64;

/// COUNT_DISTINCTISH keeps so many of the smallest hashes. It is exact below that, and has a standard error of 3 % above.
const HASHES_KEPT: usize = 1024;
const INSERT_NANOS: usize = 200;

pub(super) enum Reduction {
    Count(u64),
    /// How many numbers there were, their sum, and for STDDEV that of their squares.
    Moments(u64, Sum, Option<Box<Sum>>),
    Min(f64),
    Max(f64),
    Numbers(Vec<f64>),
    Values(Best<Value>),
}

impl Reduction {
    pub(crate) fn new(reducer: &Reducer) -> Reduction {
        let values = |capacity| Reduction::Values(Best::new(capacity));
        match reducer {
            Reducer::Count => Reduction::Count(0),
            Reducer::Sum(_) | Reducer::Average(_) => Reduction::Moments(0, Sum::default(), None),
            Reducer::Deviation(_) => Reduction::Moments(0, Sum::default(), Some(Box::default())),
            Reducer::Min(_) => Reduction::Min(f64::INFINITY),
            Reducer::Max(_) => Reduction::Max(f64::NEG_INFINITY),
            Reducer::Quantile(..) => Reduction::Numbers(Vec::new()),
            Reducer::CountDistinct(_) | Reducer::ToList(_) | Reducer::Collect(Collect { is_distinct: true, .. }) => {
                values(usize::MAX)
            }
            Reducer::EstimateDistinct(_) => values(HASHES_KEPT),
            Reducer::FirstValue(..) => values(1),
            Reducer::Sample(_, size) => values(*size),
            Reducer::Collect(collect) => values(collect.window.end),
        }
    }

    pub(crate) fn add(&mut self, reducer: &Reducer, row: &[Value], rank: &[u8], work: &mut Work) -> Result<(), Error> {
        let value = reducer.column().map_or(&Value::Null, |column| &row[column]);
        work.add(value.bytes())?;
        match self {
            Reduction::Count(count) => *count += 1,
            Reduction::Min(min) => *min = value.to_number().map_or(*min, |number| min.min(number)),
            Reduction::Max(max) => *max = value.to_number().map_or(*max, |number| max.max(number)),
            Reduction::Numbers(numbers) => numbers.extend(value.to_number()),
            Reduction::Moments(count, sum, squares) => {
                let Some(number) = value.to_number() else { return Ok(()) };
                *count += 1;
                sum.add(number);
                squares.iter_mut().for_each(|squares| squares.add_product(number, number));
            }
            Reduction::Values(best) => {
                if let Some((key, value)) = entry(reducer, value, row, rank, work)?.filter(|(key, _)| best.admits(key)) {
                    let bytes = value.bytes();
                    best.insert(key, value, bytes);
                    work.add(INSERT_NANOS)?;
                }
            }
        }
        Ok(())
    }

    /// Takes in another shard's reduction. Returns false if the budget is spent first, and `other` holds the rest.
    pub(crate) fn merge(&mut self, other: &mut Reduction, budget: &mut Budget) -> bool {
        match (self, other) {
            (Reduction::Count(count), Reduction::Count(other)) => *count += *other,
            (Reduction::Min(min), Reduction::Min(other)) => *min = min.min(*other),
            (Reduction::Max(max), Reduction::Max(other)) => *max = max.max(*other),
            (Reduction::Numbers(numbers), Reduction::Numbers(other)) => numbers.append(other),
            (Reduction::Moments(count, sum, squares), Reduction::Moments(other_count, other_sum, other_squares)) => {
                *count += *other_count;
                sum.merge(other_sum);
                squares.iter_mut().zip(other_squares).for_each(|(squares, other)| squares.merge(other));
            }
            (Reduction::Values(best), Reduction::Values(other)) => {
                while let Some((key, value)) = other.pop_first() {
                    let bytes = value.bytes();
                    best.insert(key, value, bytes);
                    budget.spend(INSERT_NANOS);
                    if budget.is_spent() {
                        return false;
                    }
                }
            }
            _ => unreachable!("all shards have the same reducers"),
        }
        true
    }

    /// As in Redis, the sum of no numbers is NaN, and their minimum is infinite.
    pub(crate) fn finish(self, reducer: &Reducer) -> Value {
        Value::Number(match (self, reducer) {
            (Reduction::Count(count), _) => count as f64,
            (Reduction::Min(number) | Reduction::Max(number), _) => number,
            (Reduction::Moments(count, sum, Some(squares)), _) => deviation(count, &sum, &squares),
            (Reduction::Moments(1.., sum, _), Reducer::Sum(_)) => sum.total(),
            (Reduction::Moments(count @ 1.., sum, _), _) => sum.total() / count as f64,
            (Reduction::Numbers(mut numbers), Reducer::Quantile(_, share)) if !numbers.is_empty() => {
                let nearest_rank = (share * numbers.len() as f64).ceil() as usize;
                *numbers.select_nth_unstable_by(nearest_rank.saturating_sub(1), f64::total_cmp).1
            }
            (Reduction::Moments(..) | Reduction::Numbers(_), _) => f64::NAN,
            (Reduction::Values(best), Reducer::CountDistinct(_)) => best.len() as f64,
            (Reduction::Values(best), Reducer::EstimateDistinct(_)) => estimate(&best),
            (Reduction::Values(best), Reducer::FirstValue(..)) => {
                return best.into_items().find(|value| !value.is_missing()).unwrap_or(Value::Null);
            }
            (Reduction::Values(best), Reducer::Collect(collect)) => {
                let mut seen = BTreeSet::new();
                let entries = best.into_items().filter(|entry| !collect.is_distinct || seen.insert(identity([entry])));
                return Value::List(entries.take(collect.window.end).skip(collect.window.start).collect());
            }
            (Reduction::Values(best), _) => return Value::List(best.into_items().collect()),
        })
    }

    pub(super) fn encode(&self, out: &mut Encoder) {
        match self {
            Reduction::Count(count) => out.number(*count),
            Reduction::Moments(count, sum, squares) => {
                squares.iter().fold(sum.encode(out.number(*count)), |out, squares| squares.encode(out))
            }
            Reduction::Min(number) | Reduction::Max(number) => out.double(*number),
            Reduction::Numbers(numbers) => out.list(numbers.iter().copied(), Encoder::double),
            Reduction::Values(best) => best.iter().fold(out.count(best.len()), |out, (key, value)| value.encode(out.bytes(key))),
        };
    }

    pub(super) fn decode(reducer: &Reducer, input: &mut Decoder<'_>) -> Result<Reduction, Error> {
        Ok(match Reduction::new(reducer) {
            Reduction::Count(_) => Reduction::Count(input.addend()? as u64),
            Reduction::Moments(.., squares) => Reduction::Moments(
                input.addend()? as u64,
                Sum::decode(input)?,
                squares.map(|_| Sum::decode(input).map(Box::new)).transpose()?,
            ),
            Reduction::Min(_) => Reduction::Min(input.double()?),
            Reduction::Max(_) => Reduction::Max(input.double()?),
            Reduction::Numbers(_) => Reduction::Numbers(input.list(Decoder::double)?),
            Reduction::Values(mut best) => {
                for _ in 0..input.count()? {
                    let key = input.bytes()?.into();
                    let value = Value::decode(input)?;
                    let bytes = value.bytes();
                    best.insert(key, value, bytes);
                }
                Reduction::Values(best)
            }
        })
    }

    /// About the memory that the reduction takes.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Reduction>()
            + match self {
                Reduction::Numbers(numbers) => size_of_val(&numbers[..]),
                Reduction::Values(best) => best.bytes(),
                _ => 0,
            }
    }
}

/// What a reducer that keeps values makes of a row: the key that orders or identifies it, and the value.
fn entry(
    reducer: &Reducer,
    value: &Value,
    row: &[Value],
    rank: &[u8],
    work: &mut Work,
) -> Result<Option<(OrderKey, Value)>, Error> {
    let hashed = |bytes: &[u8]| OrderKey::from(xxh3_64(bytes).to_be_bytes());
    Ok(Some(match (reducer, value) {
        (Reducer::FirstValue(_, by), _) => (order_key(by.as_slice(), row, rank, work)?, value.clone()),
        (Reducer::Collect(collect), _) => {
            let fields = collect.fields.iter().map(|(name, column)| (name, &row[*column]));
            work.add(fields.clone().map(|(name, value)| name.len() + value.bytes()).sum())?;
            let present = fields.filter(|(_, value)| !value.is_missing()).map(|(name, value)| (name.clone(), value.clone()));
            (order_key(&collect.keys, row, rank, work)?, Value::Map(present.collect()))
        }
        (_, Value::Missing) => return Ok(None),
        (Reducer::CountDistinct(_), _) => (identity([value]), Value::Null),
        (Reducer::EstimateDistinct(_), _) => (hashed(&identity([value])), Value::Null),
        (Reducer::Sample(..), _) => (hashed(rank), value.clone()),
        _ => (identity([value]), value.clone()),
    }))
}

/// The k-th smallest of n uniform hashes lies near k / n of their range.
fn estimate(hashes: &Best<Value>) -> f64 {
    match hashes.last_key().and_then(|key| key.first_chunk()) {
        Some(last) if hashes.len() == HASHES_KEPT => {
            ((HASHES_KEPT - 1) as f64 * u64::MAX as f64 / u64::from_be_bytes(*last) as f64).round()
        }
        _ => hashes.len() as f64,
    }
}
