//! What scores and patterns need to know of all shards, on this node and on others.
//!
//! A pattern stands for its first terms in byte order, over all shards. Those are among the first terms of each shard, so the
//! shards' lists give the same terms and counts for any number of shards.

use super::vocabulary::Vocabulary;
use crate::query::{Query, Target};
use crate::wire::{Decoder, Encoder};
use kvshard::Error;
use std::collections::BTreeMap;

/// The sums so far, or one shard's part of the next.
#[derive(Default)]
pub(super) struct Totals {
    pub statistics: Option<Statistics>,
    /// The highest score.
    pub peak: Option<f64>,
}

#[derive(Default)]
pub(super) struct Statistics {
    documents: usize,
    total_length: u64,
    /// For each lookup of the query.
    lookups: Vec<Counts>,
}

#[derive(Default)]
struct Counts {
    /// The documents with a plain term, or with each term of a pattern.
    documents: usize,
    expansions: BTreeMap<Vec<u8>, usize>,
    cut: Option<Vec<u8>>,
}

impl Totals {
    pub(super) fn add(&mut self, part: Totals) {
        self.peak = self.peak.into_iter().chain(part.peak).reduce(f64::max);
        self.statistics = self.statistics.take().into_iter().chain(part.statistics).reduce(Statistics::plus);
    }

    pub(super) fn encode<'e>(&self, out: &'e mut Encoder) -> &'e mut Encoder {
        out.list(self.peak, Encoder::double).list(&self.statistics, |out, statistics| {
            out.count(statistics.documents).number(statistics.total_length).list(&statistics.lookups, |out, counts| {
                out.count(counts.documents)
                    .list(&counts.expansions, |out, (name, count)| out.bytes(name).count(*count))
                    .list(counts.cut.as_deref(), Encoder::bytes)
            })
        })
    }

    pub(super) fn decode(input: &mut Decoder<'_>, query: &Query) -> Result<Totals, Error> {
        let counts = |input: &mut Decoder<'_>| {
            Ok(Counts {
                documents: input.addend()?,
                expansions: input.list(|input| Ok((input.bytes()?.to_vec(), input.addend()?)))?,
                cut: input.option(Decoder::bytes)?.map(Vec::from),
            })
        };
        let peak = input.option(Decoder::double)?;
        let statistics = input.option(|input| {
            Ok(Statistics { documents: input.addend()?, total_length: input.addend()? as u64, lookups: input.list(counts)? })
        })?;
        if statistics.as_ref().is_some_and(|statistics| statistics.lookups.len() != query.lookups.len()) {
            return Err(Error::Text("TRYAGAIN The synonyms of the query have changed while it ran"));
        }
        Ok(Totals { statistics, peak })
    }
}

impl Statistics {
    pub(super) fn of(vocabulary: &Vocabulary, query: &Query) -> Statistics {
        let lookups = query.lookups.iter().zip(&vocabulary.bindings).map(|(lookup, binding)| match lookup.target {
            Target::Term(_) => Counts { documents: binding.terms[0].documents, ..Counts::default() },
            Target::Pattern(_) => Counts {
                documents: 0,
                expansions: binding.terms.iter().map(|term| (term.name.clone(), term.documents)).collect(),
                cut: binding.cut.clone(),
            },
        });
        Statistics { documents: vocabulary.documents, total_length: vocabulary.total_length, lookups: lookups.collect() }
    }

    /// Gives a shard the counts of all, and cuts the terms of each pattern where all shards do.
    pub(super) fn apply(&self, vocabulary: &mut Vocabulary, query: &Query) {
        vocabulary.documents = self.documents;
        vocabulary.total_length = self.total_length;
        for (binding, counts) in vocabulary.bindings.iter_mut().zip(&self.lookups) {
            let cut =
                binding.cut.iter().chain(&counts.cut).chain(counts.expansions.keys().nth(query.expansions_max)).min().cloned();
            binding.terms.retain(|term| term.name.is_empty() || cut.as_ref().is_none_or(|cut| term.name < *cut));
            binding
                .terms
                .iter_mut()
                .for_each(|term| term.documents = *counts.expansions.get(&term.name).unwrap_or(&counts.documents));
            binding.cut = cut;
        }
    }

    fn plus(mut self, other: Statistics) -> Statistics {
        self.documents += other.documents;
        self.total_length += other.total_length;
        for (sum, part) in self.lookups.iter_mut().zip(other.lookups) {
            sum.documents += part.documents;
            sum.cut = sum.cut.take().into_iter().chain(part.cut).min();
            part.expansions.into_iter().for_each(|(name, count)| *sum.expansions.entry(name).or_default() += count);
        }
        self
    }
}
