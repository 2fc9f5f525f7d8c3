//! Tests and scores one document at a time, from the values that the index holds for it.

use super::proximity::{is_near, spread};
use super::scoring::{Effort, Evidence, Explanation, Measures, Scoring, similarity};
use super::vocabulary::{Vocabulary, expands_to};
use crate::index::{Cursor, Occurrence, Record, Text};
use crate::indexes::View;
use crate::query::{Kind, NodeId, Proximity, Query, Scorer, Source, TagList, Target};
use crate::text::Derived;
use kvshard::Error;
use smallvec::SmallVec;

/// The most estimated nanoseconds for one document, which is never divided between slices. It also bounds the positions held.
pub(crate) const DOCUMENT_COST_MAX: usize = 100_000_000;

/// Each slice opens cursors for so many lookups. Later ones are searched in the document's occurrences.
const CURSORS_MAX: usize = 256;

/// Lives for one slice.
pub(crate) struct Evaluator<'a> {
    query: &'a Query,
    vocabulary: &'a Vocabulary,
    scoring: Scoring,
    view: View<'a>,
    /// The ids have come in rising order so far, as the cursors need.
    is_rising: bool,
    /// By lookup; opened on first use.
    cursors: Vec<Vec<Cursor<'a>>>,
    id: u32,
    is_changed: bool,
    text: Option<&'a Text>,
    measures: Measures,
    /// How far apart the root's parts are.
    spread: u64,
    /// A stack of the positions of the words that have matched.
    positions: Vec<u32>,
    /// A stack too. After a document it holds that document's explanation, if the query asks for one.
    pub explanations: Vec<Explanation>,
    /// Estimated nanoseconds for the last document.
    pub cost: usize,
    pub error: Option<Error>,
}

/// What the parent of a node knows and needs.
#[derive(Clone, Copy, Default)]
struct Need {
    is_match: bool,
    score: bool,
    positions: bool,
}

impl<'a> Evaluator<'a> {
    pub(crate) fn new(query: &'a Query, vocabulary: &'a Vocabulary, scoring: Scoring, view: View<'a>) -> Self {
        let (id, is_changed, text, measures, spread, positions, explanations, cost, error) = Default::default();
        Evaluator {
            query,
            vocabulary,
            scoring,
            view,
            is_rising: true,
            cursors: Vec::new(),
            id,
            is_changed,
            text,
            measures,
            spread,
            positions,
            explanations,
            cost,
            error,
        }
    }

    /// Asks for the memory that these documents will need. Cache misses are most of a query's time, and so they overlap.
    pub(crate) fn prefetch(&self, ids: &[u32], were_matches: bool) {
        /// Further lookups are not considered, so that this stays cheap.
        const LOOKUPS_MAX: usize = 16;
        let index = self.view.index;
        ids.iter().for_each(|&id| index.documents.prefetch(id));
        if were_matches && self.scoring.effort == Effort::None {
            return;
        }
        ids.iter().for_each(|&id| index.texts.prefetch(id));
        if were_matches && self.scoring.effort == Effort::Document {
            return;
        }
        let mut terms = SmallVec::<u32, LOOKUPS_MAX>::new();
        let mut needs_all = self.query.lookups.len() > LOOKUPS_MAX && self.scoring.effort == Effort::Clauses;
        for (lookup, binding) in self.query.lookups.iter().zip(&self.vocabulary.bindings).take(LOOKUPS_MAX) {
            match (lookup.source, &lookup.target) {
                (Source::Tag { field }, _) => {
                    index.fields[field].tags().into_iter().for_each(|tags| ids.iter().for_each(|&id| tags.prefetch(id)))
                }
                (_, Target::Term(_)) if were_matches && !self.scoring.uses_spread() => terms.extend(binding.terms[0].id),
                _ => needs_all = true,
            }
        }
        let texts = ids.iter().filter_map(|&id| index.texts.of(id));
        texts.filter(|text| needs_all || terms.iter().any(|&term| text.may_repeat(term))).for_each(Text::prefetch);
    }

    /// The score, if the document matches. `was_match`: it is known to have matched when the query began.
    #[inline(always)]
    pub(crate) fn evaluate(&mut self, id: u32, record: &Record, was_match: bool) -> Option<f64> {
        self.cost = 40;
        if self.view.hides(id) {
            return None;
        }
        self.is_changed = record.written > self.view.version;
        let need =
            Need { is_match: was_match && !self.is_changed, score: self.scoring.effort == Effort::Clauses, positions: false };
        if need.is_match && self.scoring.effort == Effort::None {
            return Some(0.0);
        }
        self.is_rising &= id >= self.id;
        self.id = id;
        self.text = self.view.index.texts.of(id);
        self.spread = 1;
        let (length, frequency_max) = self.text.map_or((0, 0), |text| (text.length, text.frequency_max));
        self.measures = Measures { score: f64::from(record.score), length, frequency_max };
        self.positions.clear();
        if self.query.explains_scores {
            self.explanations.clear();
        }
        let sum = if need.is_match && !need.score { 0.0 } else { self.node(self.query.root, need)? };
        let sum = match self.scoring.effort {
            Effort::None => return Some(0.0),
            Effort::Document if self.scoring.scorer == Scorer::Hamming => self.hamming().unwrap_or(0.0),
            Effort::Document => self.scoring.term(Evidence { weight: 1.0, idf: 1.0, frequency: 1.0 }, self.measures),
            Effort::Clauses => sum,
        };
        self.explain(0, |own| own.scoring.explain_total(sum, own.spread, own.measures));
        Some(self.scoring.total(sum, self.spread, self.measures))
    }

    /// The node's part of the score, if it matches. If not, the stacks are left as they were.
    #[inline(always)]
    fn node(&mut self, id: NodeId, need: Need) -> Option<f64> {
        let id = if self.is_changed { id } else { self.vocabulary.shortcuts[id] };
        let node = &self.query.nodes[id];
        self.spend(20)?;
        match &node.kind {
            Kind::Text { lookup } => self.word(*lookup, node.weight, need),
            Kind::And(_, proximity) => self.group(id, *proximity, need),
            Kind::Or(_) => self.group(id, None, need),
            Kind::Tags(list) => self.tags(list, node.weight, need),
            kind => self.other(kind, node.weight, need),
        }
    }

    fn other(&mut self, kind: &Kind, weight: f64, need: Need) -> Option<f64> {
        if let Kind::Optional(child) = kind {
            let sum = if need.score || need.positions { self.node(*child, Need { is_match: false, ..need }) } else { None };
            return Some(weight * sum.unwrap_or(0.0));
        }
        let counts = self.scoring.counts(kind);
        let evidence = Evidence { weight: 1.0, idf: 1.0, frequency: 1.0 };
        (need.is_match || self.test(kind)?).then(|| if counts && need.score { self.score(b"*", evidence) } else { 0.0 })
    }

    /// `None` if the document lacks the field.
    fn test(&mut self, kind: &Kind) -> Option<bool> {
        let (index, id) = (self.view.index, self.id);
        Some(match kind {
            Kind::All => true,
            Kind::Not(child) => self.node(*child, Need::default()).is_none(),
            Kind::Missing { field } => index.fields[*field].missing.contains(id),
            Kind::Keys(keys) => keys.binary_search_by(|key| key[..].cmp(index.documents.key(id))).is_ok(),
            Kind::Numeric { field, min, max } => {
                index.fields[*field].numbers()?.of(id).inspect(|_| self.cost += 5).any(|number| min.up_to(*max).contains(&number))
            }
            Kind::Geo { field, circle } => {
                index.fields[*field].numbers()?.of(id).inspect(|_| self.cost += 60).any(|geohash| circle.contains(geohash))
            }
            Kind::Shape { field, relation, shape } => {
                let (is_related, cost) = index.fields[*field]
                    .shapes()?
                    .get(id)?
                    .relates(*relation, shape)
                    .map_or_else(|reason| self.fail(reason), Some)?;
                self.cost += cost;
                is_related
            }
            Kind::VectorRange { clause } => {
                self.cost += View::DISTANCE_COST;
                self.view.distance(&self.query.vectors[*clause], id).is_some()
            }
            _ => false,
        })
    }

    /// An intersection or a union.
    fn group(&mut self, id: NodeId, proximity: Option<Proximity>, need: Need) -> Option<f64> {
        let node = &self.query.nodes[id];
        let (is_union, children) = (matches!(node.kind, Kind::Or(_)), node.kind.children());
        let has_spread = need.score && id == self.query.root && self.scoring.uses_spread();
        let has_lists = has_spread || proximity.is_some();
        let inner = Need { is_match: need.is_match && !is_union, positions: need.positions || has_lists, ..need };
        let (first_position, first_explanation) = (self.positions.len(), self.explanations.len());
        let selected = self.vocabulary.trees.get(&id).filter(|_| !self.is_changed).map(|tree| tree.select(children, self.id));
        let tested = selected.as_deref().unwrap_or(children);
        self.cost += selected.as_ref().map_or(0, |_| 50 * children.len().ilog2() as usize);
        let mut sum = 0.0;
        let mut matched = if is_union { 0 } else { children.len() - tested.len() };
        let mut ends = SmallVec::<usize, 8>::new();
        for &child in tested {
            match self.node(child, inner) {
                Some(_) if is_union && !inner.score && !inner.positions => return Some(0.0),
                Some(part) => sum = self.add(sum, part, is_union),
                None if is_union => continue,
                None => break,
            }
            matched += 1;
            if has_lists {
                ends.push(self.positions.len());
            }
        }
        let mut is_match = if is_union { matched > 0 } else { matched == children.len() };
        if is_match && has_lists && matched > 1 {
            let positions = self.positions.len() - first_position;
            self.spend(10 * positions + proximity.and(self.text).map_or(0, |text| ends.len() * positions.min(text.len())))?;
            let mut lists = sorted_lists(&mut self.positions, first_position, &ends);
            if has_spread {
                self.spread = Some(spread(&lists)).filter(|&spread| spread > 0).unwrap_or(matched as u64 - 1);
            }
            is_match = proximity.is_none_or(|proximity| is_near(&mut lists, proximity));
        }
        if !is_match || !need.positions {
            self.positions.truncate(first_position);
        }
        if !is_match {
            self.explanations.truncate(first_explanation);
            return None;
        }
        if need.score {
            self.explain(first_explanation, |own| own.scoring.explain_sum(node.weight, sum));
        }
        Some(node.weight * sum)
    }

    #[inline(always)]
    fn word(&mut self, at: usize, weight: f64, need: Need) -> Option<f64> {
        let (lookup, texts) = (&self.query.lookups[at], &self.view.index.texts);
        let (name, idf, occurrences) = match &lookup.target {
            Target::Term(name) => {
                let term = &self.vocabulary.bindings[at].terms[0];
                let (id, text) = (if self.is_changed { texts.dictionary.find(name) } else { term.id }?, self.text?);
                if !self.is_changed && !need.positions && at < CURSORS_MAX && self.is_rising {
                    let field = self.field_with(at, id, need)?;
                    if !text.may_repeat(id) {
                        return Some(self.score_word(name, weight, term.idf, texts.weight(field), need));
                    }
                }
                let occurrences = text.find(id);
                self.occurs(at, occurrences, need).then_some((&name[..], term.idf, occurrences))?
            }
            Target::Pattern(_) => self.first_expansion(at, need)?,
        };
        Some(self.score_word(name, weight, idf, texts.frequency(occurrences), need))
    }

    /// A field in which the document has the lookup's term, from the term's postings.
    #[inline(always)]
    fn field_with(&mut self, lookup: usize, term: u32, need: Need) -> Option<usize> {
        let dictionary = &self.view.index.texts.dictionary;
        if need.is_match
            && let Some(field) = dictionary.term(term)?.only_field()
        {
            return Some(field);
        }
        if self.cursors.get(lookup).is_none_or(Vec::is_empty) {
            self.cursors.resize_with(self.cursors.len().max(lookup + 1), Vec::new);
            self.cursors[lookup].extend(dictionary.term(term)?.cursors(self.query.lookups[lookup].source.fields()));
        }
        self.cursors[lookup].iter_mut().find_map(|cursor| cursor.has(self.id).then_some(cursor.field))
    }

    #[inline(always)]
    fn score_word(&mut self, name: &[u8], weight: f64, idf: f64, frequency: u32, need: Need) -> f64 {
        let frequency = if self.query.definition.options.no_frequencies { 1.0 } else { f64::from(frequency) };
        if need.score { self.score(name, Evidence { weight, idf, frequency }) } else { 0.0 }
    }

    /// Whether a term is in the lookup's fields. Pushes its positions there.
    #[inline]
    fn occurs(&mut self, lookup: usize, occurrences: &[Occurrence], need: Need) -> bool {
        let fields = self.query.lookups[lookup].source.fields();
        let mut wanted = occurrences.iter().filter(|occurrence| occurrence.is_in(fields));
        self.cost += 40 + 5 * occurrences.len();
        if need.positions {
            self.positions.extend(wanted.clone().map(|occurrence| occurrence.position()));
        }
        wanted.next().is_some()
    }

    /// A pattern is scored by one term, as in Redis: the document's first in byte order. Returns its name, IDF and occurrences.
    #[inline(never)]
    fn first_expansion(&mut self, lookup: usize, need: Need) -> Option<(&'a [u8], f64, &'a [Occurrence])> {
        let (text, binding) = (self.text?, &self.vocabulary.bindings[lookup]);
        let mut first: Option<(&[u8], &[Occurrence])> = None;
        self.cost += 2 * text.len();
        let is_changed = self.is_changed;
        for (term, occurrences) in text.terms_where(|term| is_changed || binding.may_have(term)) {
            let name = self.view.index.texts.dictionary.name(term);
            if self.is_expansion(lookup, name)
                && self.occurs(lookup, occurrences, need)
                && first.is_none_or(|(other, _)| name < other)
            {
                first = Some((name, occurrences));
            }
        }
        first.map(|(name, occurrences)| (name, self.expansion_idf(lookup, name), occurrences))
    }

    fn is_expansion(&mut self, at: usize, name: &[u8]) -> bool {
        let (lookup, cut) = (&self.query.lookups[at], self.vocabulary.bindings[at].cut.as_deref());
        let Target::Pattern(pattern) = &lookup.target else { return false };
        self.spend(pattern.cost(name)).is_some()
            && cut.is_none_or(|cut| name < cut)
            && expands_to(self.query, lookup.source, pattern, name)
    }

    fn expansion_idf(&self, lookup: usize, name: &[u8]) -> f64 {
        let terms = &self.vocabulary.bindings[lookup].terms;
        terms.binary_search_by(|term| term.name[..].cmp(name)).map_or_else(|_| self.scoring.idf(1), |at| terms[at].idf)
    }

    fn tags(&mut self, list: &TagList, weight: f64, need: Need) -> Option<f64> {
        let (tags, lookups) = (self.view.index.fields[list.field].tags()?, &self.query.lookups);
        let mut found = SmallVec::<(usize, &[u8]), 4>::new();
        for name in tags.of(self.id).iter().map(|&term| tags.dictionary.name(term)) {
            self.spend(40)?;
            if let Ok(at) = list.terms.binary_search_by(|&lookup| lookups[lookup].target.text().cmp(name)) {
                found.push((list.terms[at], name));
            }
            for &lookup in &list.patterns {
                if self.is_expansion(lookup, name) {
                    found.push((lookup, name));
                }
            }
        }
        if found.is_empty() || !need.score {
            return found.first().map(|_| 0.0);
        }
        // The order of the ids differs from shard to shard, and would show in the rounding of the sum.
        found.sort_unstable();
        found.dedup_by_key(|(lookup, _)| *lookup);
        if self.query.nodes[self.query.root].kind.children().is_empty() {
            self.spread = 1.max(found.len() as u64 - 1);
        }
        let (first_explanation, mut sum) = (self.explanations.len(), 0.0);
        for &(lookup, name) in &found {
            let idf = match lookups[lookup].target {
                Target::Term(_) => self.vocabulary.bindings[lookup].terms[0].idf,
                Target::Pattern(_) => self.expansion_idf(lookup, name),
            };
            // Redis applies the weight of a list to each tag, and again to their sum.
            let part =
                self.score(name, Evidence { weight: if list.lookups.len() > 1 { weight } else { 1.0 }, idf, frequency: 1.0 });
            sum = self.add(sum, part, true);
        }
        self.explain(first_explanation, |own| own.scoring.explain_sum(weight, sum));
        Some(weight * sum)
    }

    fn add(&self, sum: f64, part: f64, is_union: bool) -> f64 {
        if is_union && self.scoring.scorer == Scorer::DisMax { sum.max(part) } else { sum + part }
    }

    #[inline(always)]
    fn score(&mut self, name: &[u8], evidence: Evidence) -> f64 {
        self.explain(self.explanations.len(), |own| own.scoring.explain_term(&Derived::shown(name), evidence, own.measures));
        self.scoring.term(evidence, self.measures)
    }

    fn hamming(&mut self) -> Option<f64> {
        self.cost += 300 + self.query.payload.len();
        let key = Some(self.view.index.documents.key(self.id));
        let document = self.view.document(key.filter(|key| self.view.shard.is_at_hand(0, key, self.view.now))?)?;
        Some(similarity(&document.first(self.query.definition.payload_field.as_ref()?)?, &self.query.payload))
    }

    /// Makes the explanations from `first` on the parts of a new one.
    #[inline]
    fn explain(&mut self, first: usize, text: impl FnOnce(&Self) -> String) {
        if self.query.explains_scores {
            self.push_explanation(first, text);
        }
    }

    #[cold]
    #[inline(never)]
    fn push_explanation(&mut self, first: usize, text: impl FnOnce(&Self) -> String) {
        let explanation = Explanation { text: text(self), parts: self.explanations.split_off(first) };
        self.explanations.push(explanation);
        self.cost += 1000;
    }

    #[inline]
    fn spend(&mut self, nanos: usize) -> Option<()> {
        self.cost += nanos;
        if self.cost > DOCUMENT_COST_MAX { self.fail("The query is too complex for the size of a document") } else { Some(()) }
    }

    #[cold]
    fn fail<T>(&mut self, reason: &'static str) -> Option<T> {
        self.error = Some(Error::Text(reason));
        None
    }
}

/// Cuts the positions from `start` on at `ends`, and sorts each part. Empty parts are left out.
fn sorted_lists<'a>(positions: &'a mut [u32], mut start: usize, ends: &[usize]) -> SmallVec<&'a [u32], 8> {
    let (mut rest, mut lists) = (&mut positions[start..], SmallVec::new());
    for &end in ends {
        let (list, after) = rest.split_at_mut(end - start);
        (rest, start) = (after, end);
        if !list.is_empty() {
            list.sort_unstable();
            lists.push(&*list);
        }
    }
    lists
}
