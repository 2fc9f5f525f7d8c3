//! A parsed query. Its nodes are in one list, so that a shard can remember its position between slices.

use super::options::Scorer;
use crate::index::{FieldMask, text_fields};
use crate::schema::Definition;
use crate::shape::{Relation, Shape};
use crate::text::{Derived, Pattern};
use crate::vector::VectorQuery;
use kvshard::family::geo::geohash::Position;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

pub type NodeId = usize;

pub struct Query {
    pub definition: Arc<Definition>,
    pub nodes: Vec<Node>,
    /// With KNN, its filter.
    pub root: NodeId,
    pub lookups: Vec<Lookup>,
    pub vectors: Vec<VectorClause>,
    /// The k of KNN, whose clause is the last of `vectors`.
    pub nearest: Option<usize>,
    /// `None`: all scores are 0.
    pub scorer: Option<Scorer>,
    /// Only the order of the scores matters.
    pub hides_scores: bool,
    pub explains_scores: bool,
    pub tanh_factor: usize,
    /// What HAMMING compares with.
    pub payload: Vec<u8>,
    /// How many terms a pattern stands for at most.
    pub expansions_max: usize,
    /// A shorter prefix, suffix or infix matches nothing.
    pub affix_bytes_min: usize,
}

pub struct Node {
    pub kind: Kind,
    pub weight: f64,
    /// The TEXT fields that the query names for this node.
    pub fields: FieldMask,
}

/// A `field` is a position in the schema.
pub enum Kind {
    All,
    Nothing,
    And(Vec<NodeId>, Option<Proximity>),
    Or(Vec<NodeId>),
    Not(NodeId),
    Optional(NodeId),
    Text {
        lookup: usize,
    },
    Tags(Box<TagList>),
    Numeric {
        field: usize,
        min: Bound,
        max: Bound,
    },
    Geo {
        field: usize,
        circle: Box<Circle>,
    },
    Shape {
        field: usize,
        relation: Relation,
        shape: Box<Shape>,
    },
    VectorRange {
        clause: usize,
    },
    Missing {
        field: usize,
    },
    /// INKEYS, sorted.
    Keys(Vec<Vec<u8>>),
}

/// How close the words of an intersection must be.
#[derive(Clone, Copy, Default)]
pub struct Proximity {
    /// The most other words between them, in all.
    pub slop: Option<u32>,
    pub is_in_order: bool,
    pub is_phrase: bool,
}

/// What a shard looks for in one of its dictionaries.
pub struct Lookup {
    pub source: Source,
    pub target: Target,
    /// Not written in the query: a stem, a sound or a group of synonyms.
    pub is_expansion: bool,
    pub is_negated: bool,
}

#[derive(Clone, Copy)]
pub enum Source {
    Text(FieldMask),
    Tag { field: usize },
}

pub enum Target {
    Term(Vec<u8>),
    Pattern(Pattern),
}

pub struct TagList {
    pub field: usize,
    pub lookups: Range<usize>,
    /// The lookups of whole tags, ordered by tag.
    pub terms: Vec<usize>,
    pub patterns: Vec<usize>,
}

#[derive(Clone, Copy)]
pub struct Bound {
    pub value: f64,
    pub is_exclusive: bool,
}

pub struct Circle {
    pub center: Position,
    pub radius: f64,
    pub unit: &'static str,
    pub unit_metres: f64,
}

pub struct VectorClause {
    pub field: usize,
    pub query: VectorQuery,
    /// The name under which the distance is returned.
    pub yields: Option<Vec<u8>>,
    /// The radius of a range, in the precision of the distances.
    pub distance_max: Option<f64>,
    /// For FT.EXPLAIN: the radius of a range, the name of the vector's parameter, and the attributes as text.
    pub(super) radius: f64,
    pub(super) parameter: Vec<u8>,
    pub(super) attributes: Vec<u8>,
}

impl Query {
    pub fn distance_names(&self) -> impl Iterator<Item = &[u8]> {
        self.vectors.iter().filter_map(|clause| clause.yields.as_deref())
    }

    pub fn nearest_clause(&self) -> Option<&VectorClause> {
        self.nearest.and(self.vectors.last())
    }

    /// A range in which every match of `node` has a number of this field.
    pub(crate) fn required_range(&self, field: usize, node: NodeId) -> Option<RangeInclusive<f64>> {
        match &self.nodes[node].kind {
            Kind::Numeric { field: own, min, max } if *own == field => Some(min.up_to(*max)),
            Kind::And(children, _) => {
                let ranges = children.iter().filter_map(|&child| self.required_range(field, child));
                ranges.reduce(|a, b| a.start().max(*b.start())..=a.end().min(*b.end()))
            }
            _ => None,
        }
    }

    /// How many of the schema's first fields decide the matches and the shown scores; more than there are if synonyms do.
    pub(crate) fn fields_needed(&self) -> usize {
        if self.lookups.iter().any(|lookup| Derived::of(lookup.target.text()) == Some(Derived::SynonymGroup)) {
            return usize::MAX;
        }
        let mut texts = if self.scorer.is_some() && !self.hides_scores { FieldMask::MAX } else { 0 };
        let mut last = self.vectors.iter().map(|clause| clause.field).max();
        for node in &self.nodes {
            match &node.kind {
                Kind::Text { lookup } => texts |= self.lookups[*lookup].source.fields(),
                Kind::Tags(list) => last = last.max(Some(list.field)),
                Kind::Numeric { field, .. } | Kind::Geo { field, .. } | Kind::Shape { field, .. } | Kind::Missing { field } => {
                    last = last.max(Some(*field))
                }
                Kind::All
                | Kind::Nothing
                | Kind::And(..)
                | Kind::Or(_)
                | Kind::Not(_)
                | Kind::Optional(_)
                | Kind::VectorRange { .. }
                | Kind::Keys(_) => {}
            }
        }
        let texts = text_fields(&self.definition).enumerate().filter(|(bit, _)| texts >> bit & 1 == 1);
        texts.map(|(_, (field, _))| field).chain(last).max().map_or(0, |last| last + 1)
    }

    /// The plain words, each with the fields that it is looked for in.
    pub fn words(&self) -> Vec<(&[u8], FieldMask)> {
        let words = self.lookups.iter().filter(|lookup| !lookup.is_expansion).filter_map(|lookup| match lookup {
            Lookup { source: Source::Text(fields), target: Target::Term(word), .. } => Some((&word[..], *fields)),
            _ => None,
        });
        words.collect()
    }
}

impl Kind {
    pub fn children(&self) -> &[NodeId] {
        match self {
            Kind::And(children, _) | Kind::Or(children) => children,
            Kind::Not(child) | Kind::Optional(child) => std::slice::from_ref(child),
            _ => &[],
        }
    }
}

impl Source {
    pub fn fields(self) -> FieldMask {
        if let Source::Text(fields) = self { fields } else { FieldMask::MAX }
    }
}

impl Target {
    pub fn text(&self) -> &[u8] {
        match self {
            Target::Term(term) => term,
            Target::Pattern(pattern) => pattern.text(),
        }
    }
}

impl Bound {
    pub fn inclusive(value: f64) -> Bound {
        Bound { value, is_exclusive: false }
    }

    pub fn up_to(self, max: Bound) -> RangeInclusive<f64> {
        if self.value == max.value && (self.is_exclusive || max.is_exclusive) {
            return f64::INFINITY..=f64::NEG_INFINITY;
        }
        let first = if self.is_exclusive { self.value.next_up() } else { self.value };
        first..=if max.is_exclusive { max.value.next_down() } else { max.value }
    }
}

impl Circle {
    pub fn contains(&self, geohash: f64) -> bool {
        self.center.distance(Position::of_score(geohash)) <= self.radius * self.unit_metres
    }
}
