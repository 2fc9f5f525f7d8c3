//! What a command gets of a query's matches in a shard.

use super::scoring::Explanation;
use super::vocabulary::{dictionary, expands_to};
use crate::budget::Budget;
use crate::document::Document;
use crate::index::Index;
use crate::query::{Query, Source, Target, VectorClause};
use crate::text::Derived;
use kvshard::{Error, Shard};
use std::cmp::Ordering;

/// Takes the matches of one shard.
pub trait Collector: Send + 'static {
    /// Called once for each match, in no useful order.
    fn collect(&mut self, hit: &Hit<'_>, budget: &mut Budget) -> Result<(), Error>;

    /// Offers the number of all matches in place of the matches. Returns whether that is enough.
    fn count(&mut self, _matches: usize) -> bool {
        false
    }

    /// The last moment at which the documents are as this slice has collected them.
    fn end_slice(&mut self, _view: View<'_>, _budget: &mut Budget) -> Result<(), Error> {
        Ok(())
    }

    /// Whether the command takes the k nearest of each shard and picks the node's own, which saves a round.
    fn cuts_nearest(&self) -> bool {
        false
    }
}

/// A shard and one of its indexes, for one slice.
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub index: &'a Index,
    pub shard: &'a Shard,
    /// Milliseconds since 1970.
    pub now: i64,
}

pub struct Hit<'a> {
    pub view: View<'a>,
    pub id: u32,
    pub score: f64,
    /// In the order of the query's `distance_names`. `None` where the document is not within the range.
    pub distances: &'a [Option<f64>],
    pub explanation: Option<&'a Explanation>,
    pub(super) key: &'a [u8],
    pub(super) query: &'a Query,
}

/// The order of matches that are otherwise equal: `doc:9` comes before `doc:10`.
#[inline]
pub fn key_order(first: &[u8], second: &[u8]) -> Ordering {
    first.len().cmp(&second.len()).then_with(|| first.cmp(second))
}

impl<'a> View<'a> {
    /// Estimated nanoseconds.
    pub(super) const DISTANCE_COST: usize = 400;

    pub fn document(self, key: &[u8]) -> Option<Document<'a>> {
        Document::find(&self.index.definition, self.shard, key, self.now)
    }

    /// `None` if the document has no vector, or none within the clause's range.
    pub(super) fn distance(self, clause: &VectorClause, id: u32) -> Option<f64> {
        clause
            .query
            .distance(self.index.fields[clause.field].vectors()?, id)
            .filter(|&distance| clause.distance_max.is_none_or(|max| distance <= max))
    }
}

impl<'a> Hit<'a> {
    pub fn key(&self) -> &'a [u8] {
        self.key
    }

    /// The first value of a NUMERIC field, by its position in the schema.
    pub fn number(&self, field: usize) -> Option<f64> {
        self.view.index.fields[field].numbers()?.first(self.id)
    }

    /// The first value of a SORTABLE field that is not NUMERIC; in lower case unless the field has UNF.
    pub fn sortable_text(&self, field: usize) -> Option<&'a [u8]> {
        self.view.index.fields[field].sortable(self.id)
    }

    /// The words and tags of the query that the document has. A pattern gives its first.
    pub fn matched_terms(&self) -> Vec<&'a [u8]> {
        let (index, text) = (self.view.index, self.view.index.texts.of(self.id));
        let lookups =
            self.query.lookups.iter().filter(|lookup| !lookup.is_negated && Derived::of(lookup.target.text()).is_none());
        let terms = lookups.filter_map(|lookup| {
            let dictionary = dictionary(index, lookup.source);
            let is_wanted = |term| match &lookup.target {
                Target::Term(name) => name == dictionary.name(term),
                Target::Pattern(pattern) => expands_to(self.query, lookup.source, pattern, dictionary.name(term)),
            };
            match (lookup.source, &lookup.target) {
                (Source::Text(fields), Target::Term(name)) => {
                    text?.find(dictionary.find(name)?).iter().any(|at| at.is_in(fields)).then_some(&name[..])
                }
                (Source::Text(fields), _) => text?
                    .terms_where(is_wanted)
                    .filter(|(_, run)| run.iter().any(|at| at.is_in(fields)))
                    .map(|(term, _)| dictionary.name(term))
                    .min(),
                (Source::Tag { field }, _) => index.fields[field]
                    .tags()?
                    .of(self.id)
                    .iter()
                    .filter(|&&term| is_wanted(term))
                    .map(|&term| dictionary.name(term))
                    .min(),
            }
        });
        terms.collect()
    }

    pub fn document(&self) -> Option<Document<'a>> {
        self.view.document(self.key)
    }
}
