//! The terms of a query in one shard.

use super::clauses::ClauseTree;
use crate::budget::Budget;
use crate::index::{Dictionary, FieldMask, Index, Postings};
use crate::indexes::View;
use crate::query::{Kind, NodeId, Query, Source, Target};
use crate::text::{Derived, Pattern};
use roaring::RoaringBitmap;
use smallvec::SmallVec;
use std::collections::BTreeMap;

const SIEVE_WORDS: usize = 256;

#[derive(Default)]
pub(crate) struct Vocabulary {
    /// One for each lookup of the query.
    pub bindings: Vec<Binding>,
    pub documents: usize,
    pub total_length: u64,
    /// For each node, an equivalent one for unchanged documents: a union of which the shard has only one term is that term.
    pub shortcuts: Vec<NodeId>,
    /// For the wide groups, once their candidates are known.
    pub trees: BTreeMap<NodeId, ClauseTree>,
    /// Where the scan for the last binding's pattern goes on.
    resume: Option<Vec<u8>>,
}

#[derive(Default)]
pub(crate) struct Binding {
    /// Exactly one for a term. For a pattern, this shard's terms in order.
    pub terms: SmallVec<BoundTerm, 1>,
    /// The first term that a pattern matches and no longer stands for.
    pub cut: Option<Vec<u8>>,
    /// A Bloom filter of the ids of a pattern's terms.
    sieve: Vec<u64>,
}

pub(crate) struct BoundTerm {
    /// Only for a pattern.
    pub name: Vec<u8>,
    /// Valid for the documents that have not changed since the query began: they keep their terms, and so the ids, alive.
    pub id: Option<u32>,
    pub documents: usize,
    /// The inverse document frequency, once the counts are final.
    pub idf: f64,
}

pub(crate) fn dictionary(index: &Index, source: Source) -> &Dictionary {
    match source {
        Source::Text(_) => &index.texts.dictionary,
        Source::Tag { field } => &index.fields[field].tags().expect("a query has tags only for TAG fields").dictionary,
    }
}

/// Whether a pattern stands for a term, apart from the limit of expansions.
pub(crate) fn expands_to(query: &Query, source: Source, pattern: &Pattern, term: &[u8]) -> bool {
    pattern.matches(term) && !is_too_short(query, pattern) && term >= first_term(source)
}

impl Vocabulary {
    /// Looks up the terms for one slice, and returns whether all are found.
    pub(crate) fn bind(&mut self, query: &Query, view: View<'_>, budget: &mut Budget) -> bool {
        self.documents = view.documents();
        self.total_length = view.total_length();
        while !budget.is_spent() {
            let resume = self.resume.take();
            let mut binding = self.bindings.pop_if(|_| resume.is_some()).unwrap_or_default();
            let Some(lookup) = query.lookups.get(self.bindings.len()) else {
                self.shortcuts = (0..query.nodes.len()).map(|node| self.shortcut(query, node).unwrap_or(node)).collect();
                return true;
            };
            let dictionary = dictionary(view.index, lookup.source);
            budget.spend(300);
            match &lookup.target {
                Target::Term(name) => {
                    let id = dictionary.find(name);
                    let documents =
                        id.and_then(|id| dictionary.term(id)).map_or(0, |term| term.documents_in(FieldMask::MAX, view.foreign()));
                    binding.terms.push(BoundTerm { name: Vec::new(), id, documents, idf: 0.0 });
                }
                Target::Pattern(pattern) if is_too_short(query, pattern) => {}
                Target::Pattern(pattern) => {
                    let first = resume.as_deref().unwrap_or(pattern.prefix().max(first_term(lookup.source)));
                    let scan = Scan {
                        dictionary,
                        pattern,
                        fields: lookup.source.fields(),
                        most: query.expansions_max,
                        foreign: view.foreign(),
                    };
                    self.resume = scan.run(first, &mut binding, budget);
                }
            }
            self.bindings.push(binding);
        }
        false
    }

    fn shortcut(&self, query: &Query, union: NodeId) -> Option<NodeId> {
        let Kind::Or(children) = &query.nodes[union].kind else { return None };
        let binding =
            |node: NodeId| if let Kind::Text { lookup } = query.nodes[node].kind { Some(&self.bindings[lookup]) } else { None };
        let mut present = children
            .iter()
            .copied()
            .filter(|&child| binding(child).is_none_or(|binding| binding.terms.iter().any(|term| term.id.is_some())));
        let only = present.next().filter(|_| present.next().is_none())?;
        (binding(only).is_some() && query.nodes[union].weight == 1.0 && !query.explains_scores).then_some(only)
    }
}

impl Binding {
    /// False only if no term of the pattern has this id.
    pub(crate) fn may_have(&self, id: u32) -> bool {
        self.sieve.get(id as usize / 64 % SIEVE_WORDS).is_some_and(|word| word >> (id % 64) & 1 == 1)
    }

    /// The lists of documents of the n-th term.
    pub(crate) fn postings<'a>(
        &self,
        n: usize,
        index: &'a Index,
        source: Source,
    ) -> impl Iterator<Item = &'a Postings> + use<'a> {
        self.terms[n]
            .id
            .and_then(|id| dictionary(index, source).term(id))
            .into_iter()
            .flat_map(move |term| term.postings(source.fields()))
    }
}

/// The search for the terms of one pattern.
struct Scan<'a> {
    dictionary: &'a Dictionary,
    pattern: &'a Pattern,
    fields: FieldMask,
    most: usize,
    foreign: &'a RoaringBitmap,
}

impl Scan<'_> {
    /// Returns the term at which to go on, unless the scan has ended.
    fn run(&self, first: &[u8], binding: &mut Binding, budget: &mut Budget) -> Option<Vec<u8>> {
        /// After so many terms that cannot match, a new descent into the dictionary is the quicker way past them.
        const SKIPPED_MAX: usize = 3;
        let (prefix, mut next, mut skipped) = (self.pattern.prefix(), Vec::new(), 0);
        for (name, term) in
            self.dictionary.starting_at(first).take_while(|(name, _)| prefix.is_empty() || name.starts_with(prefix))
        {
            if !next.is_empty() && *name < *next {
                skipped += 1;
                budget.spend(20);
                if skipped == SKIPPED_MAX {
                    return Some(next);
                }
                continue;
            }
            next.clear();
            skipped = 0;
            match self.pattern.test(name) {
                Err(Some(len)) => next.extend(self.pattern.skip(&name[..len])),
                Err(None) => {}
                Ok(()) if term.postings(self.fields).all(|postings| postings.count_except(self.foreign) == 0) => {}
                Ok(()) if binding.terms.len() == self.most => {
                    binding.cut = Some(name.to_vec());
                    return None;
                }
                Ok(()) => {
                    // Other fields do not count: a shard that has the term only there does not report it.
                    let documents = if self.fields == FieldMask::MAX {
                        term.documents_in(self.fields, self.foreign)
                    } else {
                        term.postings(self.fields).map(|postings| postings.count_except(self.foreign)).sum()
                    };
                    let id = self.dictionary.find(name)?;
                    binding.terms.push(BoundTerm { name: name.to_vec(), id: Some(id), documents, idf: 0.0 });
                    binding.sieve.resize(SIEVE_WORDS, 0);
                    binding.sieve[id as usize / 64 % SIEVE_WORDS] |= 1 << (id % 64);
                    budget.spend(100);
                }
            }
            budget.spend(self.pattern.cost(name));
            if budget.is_spent() {
                return Some([name, &[0]].concat());
            }
        }
        None
    }
}

fn is_too_short(query: &Query, pattern: &Pattern) -> bool {
    matches!(pattern, Pattern::Prefix(text) | Pattern::Suffix(text) | Pattern::Infix(text) if text.len() < query.affix_bytes_min)
}

fn first_term(source: Source) -> &'static [u8] {
    if let Source::Text(_) = source { Derived::FIRST_WORD } else { &[] }
}
