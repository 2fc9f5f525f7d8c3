//! The nodes of an operand that is the same for every element of a filter. They are sorted once, so a comparison is a binary search.

use super::syntax::Operator;
use super::value::Value;
use crate::{Node, View};
use std::cmp::Ordering;

pub(super) struct Sorted<'a>(Vec<Value<'a>>);

impl<'a> Sorted<'a> {
    pub(super) fn new(mut nodes: Vec<Value<'a>>) -> Self {
        nodes.sort_unstable_by(|a, b| rough_order(a.node(), b.node()));
        nodes.dedup_by(|a, b| a.node() == b.node());
        Sorted(nodes)
    }

    pub(super) fn nodes(&self) -> &[Value<'a>] {
        &self.0
    }

    /// The nodes that may stand in `left operator node`; for `!=` those that may be equal.
    pub(super) fn candidates(&self, left: Node<'_>, operator: Operator) -> &[Value<'a>] {
        let by_class = |value: &Value<'_>| class(value.node().view()).cmp(&class(left.view()));
        let by_value = |value: &Value<'_>| rough_order(value.node(), left);
        let between = |start: &dyn Fn(&Value<'_>) -> Ordering, end: &dyn Fn(&Value<'_>) -> Ordering| {
            &self.0[self.0.partition_point(|node| start(node).is_lt())..self.0.partition_point(|node| end(node).is_le())]
        };
        match operator {
            Operator::Equal | Operator::NotEqual => between(&by_value, &by_value),
            Operator::Less | Operator::LessOrEqual => between(&by_value, &by_class),
            Operator::Greater | Operator::GreaterOrEqual => between(&by_class, &by_value),
            Operator::Search => &self.0,
        }
    }
}

/// Only values of one class can be compared.
fn class(view: View<'_>) -> u8 {
    match view {
        View::Null => 0,
        View::Bool(_) => 1,
        View::Int(_) | View::Uint(_) | View::Float(_) => 2,
        View::Str(_) => 3,
        View::Array(_) | View::Object(_) => 4,
    }
}

/// A total order in which all containers tie, and so do integers that round to the same double.
fn rough_order(first: Node<'_>, second: Node<'_>) -> Ordering {
    match (first.view(), second.view()) {
        (View::Bool(a), View::Bool(b)) => a.cmp(&b),
        (View::Str(a), View::Str(b)) => a.cmp(b),
        (a, b) => class(a).cmp(&class(b)).then_with(|| a.as_f64().partial_cmp(&b.as_f64()).unwrap_or(Ordering::Equal)),
    }
}
