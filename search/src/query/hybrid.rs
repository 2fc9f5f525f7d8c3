//! The vector query of FT.HYBRID, whose clause comes as arguments and not as a part of the query's text.

use super::tree::{Kind, Node, Query, VectorClause};
use crate::index::FieldMask;
use crate::vector::{Goal, VectorQuery};

impl Query {
    /// Makes a query without vectors the filter of a KNN or a range, which yields its distance.
    pub fn restrict_by_vector(&mut self, field: usize, query: VectorQuery) {
        let (goal, yields, parameter, attributes) = (query.goal(), Some(Vec::new()), Vec::new(), Vec::new());
        let mut clause = VectorClause { field, query, yields, distance_max: None, radius: 0.0, parameter, attributes };
        match goal {
            Goal::Nearest(k) => self.nearest = Some(k),
            Goal::Within { radius, .. } => {
                clause.distance_max = Some(radius);
                let kinds = [Kind::VectorRange { clause: 0 }, Kind::And(vec![self.root, self.nodes.len()], None)];
                self.nodes.extend(kinds.map(|kind| Node { kind, weight: 1.0, fields: FieldMask::MAX }));
                self.root = self.nodes.len() - 1;
            }
        }
        self.vectors = vec![clause];
    }
}
