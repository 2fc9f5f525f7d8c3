//! How the two queries of FT.HYBRID differ from what their texts say.

use super::tree::{Kind, Node, Query, VectorClause};
use crate::index::FieldMask;
use crate::vector::{Goal, VectorQuery};

impl Query {
    /// Tags without a weight of their own only filter, as in Redis.
    pub fn unscore_tags(&mut self) {
        for node in self.nodes.iter_mut().filter(|node| matches!(node.kind, Kind::Tags(_)) && node.weight == 1.0) {
            node.weight = 0.0;
        }
    }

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
