//! What a command gets of a query's matches in a shard.

use super::scoring::Explanation;
use super::vocabulary::{dictionary, expands_to};
use crate::budget::Budget;
use crate::cluster::Transfer;
use crate::document::Document;
use crate::indexes::View;
use crate::query::{Query, Source, Target, VectorClause};
use crate::text::Derived;
use kvshard::Error;

/// Takes the matches of one shard. With KNN these are the shard's k nearest, of which the command picks the nearest of all.
pub(crate) trait Collector: Transfer + Send + 'static {
    /// Called once for each match, unless the hit [is deferred](Hit::is_deferred). It asks that before it changes anything.
    fn collect(&mut self, hit: &Hit<'_>, budget: &mut Budget) -> Result<(), Error>;

    fn demand(&self) -> Demand {
        Demand::All
    }

    /// Whether a further match could only replace one that it has.
    fn is_full(&self) -> bool;

    /// With [`Ranking::Number`]: other shards have filled the result up to this number, so matches behind it need only be counted.
    fn last_number(&mut self) -> Option<f64> {
        None
    }

    /// Tells the number of all matches, if the collector has not got them all.
    fn count(&mut self, _matches: usize) {}

    /// The last field of the schema that it reads from the index.
    fn last_field(&self) -> Option<usize>;

    /// The last moment at which the documents are as this slice has collected them.
    fn end_slice(&mut self, _view: View<'_>, _budget: &mut Budget) -> Result<(), Error> {
        Ok(())
    }
}

/// Which matches a collector needs. It may get more.
pub(crate) enum Demand {
    All,
    Count,
    /// The first in an order, until it is full at about `rows`. `counts`: also the number of all.
    First {
        order: Ranking,
        rows: usize,
        counts: bool,
    },
}

pub(crate) enum Ranking {
    /// Ties go by key.
    Score,
    /// From behind a key.
    Key(Option<Vec<u8>>),
    /// By a NUMERIC field, with missing values last.
    Number { field: usize, is_descending: bool },
}

pub(crate) struct Hit<'a> {
    pub view: &'a View<'a>,
    pub id: u32,
    pub score: f64,
    /// In the order of the query's `distance_names`. `None` where the document is not within the range.
    pub distances: &'a [Option<f64>],
    pub explanation: Option<&'a Explanation>,
    pub(super) key: &'a [u8],
    pub(super) query: &'a Query,
}

impl View<'_> {
    /// Estimated nanoseconds.
    pub(super) const DISTANCE_COST: usize = 400;

    /// `None` if the document has no vector, or none within the clause's range.
    pub(super) fn distance(self, clause: &VectorClause, id: u32) -> Option<f64> {
        clause
            .query
            .distance(self.index.fields[clause.field].vectors()?, id)
            .filter(|&distance| clause.distance_max.is_none_or(|max| distance <= max))
    }
}

impl<'a> Hit<'a> {
    pub(crate) fn key(&self) -> &'a [u8] {
        self.key
    }

    /// The first value of a NUMERIC field, by its position in the schema.
    pub(crate) fn number(&self, field: usize) -> Option<f64> {
        self.view.index.fields[field].numbers()?.first(self.id)
    }

    /// The first value of a SORTABLE field that is not NUMERIC; in lower case unless the field has UNF.
    pub(crate) fn sortable_text(&self, field: usize) -> Option<&'a [u8]> {
        self.view.index.fields[field].sortable(self.id)
    }

    /// The words and tags of the query that the document has. A pattern gives its first.
    pub(crate) fn matched_terms(&self) -> Vec<&'a [u8]> {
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

    /// Whether the hit will come again in a later slice, because its document or an earlier one is on its way from the tier.
    #[inline]
    pub(crate) fn is_deferred(&self, needs_document: impl FnOnce() -> bool) -> bool {
        let View { shard, now, .. } = *self.view;
        shard.settings.is_tiered && ((needs_document() && !shard.is_at_hand(0, self.key, now)) || shard.fetcher.is_waiting())
    }

    pub(crate) fn document(&self) -> Option<Document<'a>> {
        self.view.document(self.key)
    }
}
