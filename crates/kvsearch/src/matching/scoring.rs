//! The formulas of the scorers. Constants and roundings are chosen so that the scores equal those that Redis returns.

use super::vocabulary::Vocabulary;
use crate::index::text_fields;
use crate::query::{Kind, NodeId, Query, Scorer};

const K1: f64 = 1.2f32 as f64;

/// What a query needs to compute for its scores.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Effort {
    /// All scores are 0, or equal and hidden.
    None,
    /// The clauses do not affect the order of the matches, which is that of the query `*`. It needs no statistics.
    Document,
    Clauses,
}

#[derive(Clone, Copy)]
pub(crate) struct Scoring {
    pub scorer: Scorer,
    pub effort: Effort,
    /// The highest score of all matches, for BM25STD.NORM.
    pub peak: f64,
    documents: usize,
    average_length: f64,
    tanh_factor: f64,
}

/// What the scorers use of a document.
#[derive(Clone, Copy, Default)]
pub(crate) struct Measures {
    pub score: f64,
    pub length: u32,
    pub frequency_max: u32,
}

/// A term in a document.
#[derive(Clone, Copy)]
pub(crate) struct Evidence {
    pub weight: f64,
    pub idf: f64,
    pub frequency: f64,
}

/// A step in the computation of a score, for EXPLAINSCORE.
#[derive(Clone)]
pub(crate) struct Explanation {
    pub text: String,
    pub parts: Vec<Explanation>,
}

impl Scoring {
    pub(crate) fn new(query: &Query) -> Scoring {
        let (scorer, tanh_factor) = (query.scorer.unwrap_or_default(), query.tanh_factor as f64);
        let mut scoring =
            Scoring { scorer, effort: Effort::Clauses, peak: 1.0, documents: 1, average_length: 100.0, tanh_factor };
        let has_text = text_fields(&query.definition).next().is_some();
        let is_unfiltered = query.nearest.is_some() && matches!(query.nodes[query.root].kind, Kind::All);
        scoring.effort = match scorer {
            _ if query.scorer.is_none() => Effort::None,
            Scorer::DocScore | Scorer::Hamming => Effort::Document,
            _ if is_unfiltered => Effort::None,
            Scorer::TfIdf | Scorer::TfIdfDocNorm if !has_text => Effort::None,
            // Without an average length, Redis has NaN for all documents.
            _ if scoring.is_standard() && !has_text && query.definition.score_field.is_none() => Effort::None,
            _ if !query.hides_scores || query.definition.score_field.is_some() => Effort::Clauses,
            _ => match scoring.uniform_sum(query, query.root) {
                Some(true) if has_text => Effort::Document,
                Some(_) => Effort::None,
                None => Effort::Clauses,
            },
        };
        scoring
    }

    pub(crate) fn disabled(self) -> Scoring {
        Scoring { effort: Effort::None, ..self }
    }

    pub(crate) fn needs_statistics(&self) -> bool {
        self.effort == Effort::Clauses && self.scorer != Scorer::DisMax
    }

    /// Takes the statistics of the node, and computes the IDF of each term.
    pub(crate) fn prepare(&mut self, vocabulary: &mut Vocabulary) {
        self.documents = vocabulary.documents.max(1);
        self.average_length = vocabulary.total_length as f64 / self.documents as f64;
        vocabulary
            .bindings
            .iter_mut()
            .flat_map(|binding| &mut binding.terms)
            .for_each(|term| term.idf = self.idf(term.documents));
    }

    /// Whether a clause without terms counts as one occurrence of a term with the IDF 1.
    pub(crate) fn counts(&self, kind: &Kind) -> bool {
        match kind {
            Kind::All => true,
            Kind::Numeric { .. } | Kind::Geo { .. } | Kind::Shape { .. } => !self.is_standard(),
            _ => false,
        }
    }

    /// BM25STD and its variants.
    fn is_standard(&self) -> bool {
        matches!(self.scorer, Scorer::Bm25Std | Scorer::Bm25StdNorm | Scorer::Bm25StdTanh)
    }

    /// Whether the score is divided by the distance between the words.
    pub(crate) fn uses_spread(&self) -> bool {
        matches!(self.scorer, Scorer::Bm25 | Scorer::TfIdf | Scorer::TfIdfDocNorm)
    }

    pub(crate) fn idf(&self, with_term: usize) -> f64 {
        let with_term = with_term.clamp(1, self.documents);
        match self.is_standard() {
            true => (1.0 + ((self.documents - with_term) as f64 + 0.5) / (with_term as f64 + 0.5)).ln(),
            false => f64::from((1 + (self.documents + 1) / with_term).ilog2()),
        }
    }

    #[inline]
    pub(crate) fn term(&self, Evidence { weight, idf, frequency }: Evidence, measures: Measures) -> f64 {
        match self.scorer {
            Scorer::TfIdf | Scorer::TfIdfDocNorm => weight * frequency * idf,
            Scorer::Bm25 => weight * idf * frequency / (frequency + K1 * (0.5 + 0.5 * self.average_length)),
            Scorer::DisMax => weight * frequency,
            _ => {
                let length =
                    if self.average_length > 0.0 { 0.75 * f64::from(measures.length) / self.average_length } else { 0.0 };
                weight * idf * frequency * (K1 + 1.0) / (frequency + K1 * (0.25 + length))
            }
        }
    }

    /// The score of a document whose clauses add up to `sum`. Never NaN.
    #[inline]
    pub(crate) fn total(&self, sum: f64, spread: u64, measures: Measures) -> f64 {
        let total = match self.scorer {
            Scorer::Bm25Std => measures.score * sum,
            Scorer::Bm25StdNorm => measures.score * sum / self.peak,
            Scorer::Bm25StdTanh => (measures.score * sum / self.tanh_factor).tanh(),
            Scorer::Bm25 => measures.score * sum / spread as f64,
            Scorer::TfIdf | Scorer::TfIdfDocNorm if measures.length == 0 => 0.0,
            Scorer::TfIdf | Scorer::TfIdfDocNorm => measures.score * sum / f64::from(self.norm(measures)) / spread as f64,
            Scorer::DisMax | Scorer::Hamming => sum,
            Scorer::DocScore => measures.score,
        };
        if total.is_nan() { 0.0 } else { total }
    }

    pub(crate) fn explain_term(&self, name: &str, evidence: Evidence, measures: Measures) -> String {
        let (score, Evidence { weight, idf, frequency }) = (self.term(evidence, measures), evidence);
        let (length, average) = (measures.length, self.average_length);
        match self.scorer {
            Scorer::TfIdf | Scorer::TfIdfDocNorm => {
                format!("(TFIDF {score:.2} = Weight {weight:.2} * TF {frequency} * IDF {idf:.2})")
            }
            Scorer::Bm25 => format!(
                "({score:.2} = Weight {weight:.2} * IDF {idf:.2} * F {frequency} / \
                 (F {frequency} + k1 1.2 * (1 - b 0.5 + b 0.5 * Average Len {average:.2})))"
            ),
            Scorer::DisMax => format!("DISMAX {score:.2} = Weight {weight:.2} * Frequency {frequency}"),
            _ => format!(
                "{name}: ({score:.2} = Weight {weight:.2} * IDF {idf:.2} * (F {frequency:.2} * (k1 1.2 + 1)) / \
                 (F {frequency:.2} + k1 1.2 * (1 - b 0.75 + b 0.75 * Doc Len {length} / Average Doc Len {average:.2})))"
            ),
        }
    }

    pub(crate) fn explain_sum(&self, weight: f64, sum: f64) -> String {
        match self.scorer {
            Scorer::TfIdf | Scorer::TfIdfDocNorm => format!("(Weight {weight:.2} * total children TFIDF {sum:.2})"),
            Scorer::DisMax => format!("{:.2} = Weight {weight:.2} * children DISMAX {sum:.2}", weight * sum),
            _ => format!("(Weight {weight:.2} * children BM25 {sum:.2})"),
        }
    }

    pub(crate) fn explain_total(&self, sum: f64, spread: u64, measures: Measures) -> String {
        let product = format!("{sum:.2} * document score {:.2}", measures.score);
        match self.scorer {
            Scorer::Bm25Std => format!("Final BM25 : words BM25 {product}"),
            Scorer::Bm25StdNorm => format!("Final Normalized BM25 : words BM25 {product} / max score {:.2}", self.peak),
            Scorer::Bm25StdTanh => format!("Final Normalized BM25 : tanh(1/{} * words BM25 {product})", self.tanh_factor),
            Scorer::Bm25 => format!("Final BM25 : words BM25 {product} / slop {spread}"),
            Scorer::TfIdf | Scorer::TfIdfDocNorm => {
                format!("Final TFIDF : words TFIDF {product} / norm {} / slop {spread}", self.norm(measures))
            }
            Scorer::DisMax => format!("Final DISMAX : {sum:.2}"),
            Scorer::Hamming => format!("Inverse Hamming distance of the payloads is {sum:.2}"),
            Scorer::DocScore => format!("Document's score is {:.2}", measures.score),
        }
    }

    fn norm(&self, measures: Measures) -> u32 {
        if self.scorer == Scorer::TfIdf { measures.frequency_max } else { measures.length }
    }

    /// If all matches of a node have the same clauses with the same frequencies: whether these add anything to the score.
    fn uniform_sum(&self, query: &Query, node: NodeId) -> Option<bool> {
        match &query.nodes[node].kind {
            _ if query.nodes[node].weight == 0.0 => None,
            Kind::Tags(list) => (list.terms.len() == 1 && list.patterns.is_empty()).then_some(true),
            Kind::And(children, _) => children.iter().try_fold(false, |any, &child| Some(any | self.uniform_sum(query, child)?)),
            Kind::Or(_) | Kind::Optional(_) | Kind::Text { .. } => None,
            kind => Some(self.counts(kind)),
        }
    }
}

/// The score of HAMMING.
pub(crate) fn similarity(first: &[u8], second: &[u8]) -> f64 {
    if first.len() != second.len() || first.is_empty() {
        return 0.0;
    }
    1.0 / (1 + first.iter().zip(second).map(|(a, b)| u64::from((a ^ b).count_ones())).sum::<u64>()) as f64
}
