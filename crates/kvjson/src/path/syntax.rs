//! The syntax tree of a path.

use super::expression::{Expression, Function};
use super::pattern::Pattern;
use crate::document::Document;
use crate::node::View;
use smallvec::SmallVec;
use std::sync::OnceLock;

pub(super) type Segments = SmallVec<Segment, 3>;
/// UTF-8, without quotes and escapes.
pub(super) type Text = SmallVec<u8, 16>;

#[derive(Clone, Debug)]
pub(super) enum Segment {
    Name(Text),
    /// A negative index counts from the end, and stops at the first element.
    Index(i64),
    /// Several names, or several indexes.
    Union(Vec<Segment>),
    Slice {
        start: i64,
        end: i64,
        step: usize,
    },
    Wildcard,
    /// The node itself and all nodes below it. Another segment follows.
    Descent,
    Filter(Box<Filter>),
}

#[derive(Clone, Debug)]
pub(super) enum Filter {
    Any(Vec<Filter>),
    All(Vec<Filter>),
    Exists(Operand),
    Compare(Operand, Operator, Operand),
    /// `=~` with a literal. The first test compiles it, and pays for that from its budget.
    Search(Operand, Text, OnceLock<Pattern>),
    Not(Box<Filter>),
    /// An expression alone, which is more than an operand.
    Holds(Expression),
    /// Any test with two sides but a comparison of plain operands.
    Relate(Box<[Expression; 2]>, Relation),
}

#[derive(Clone, Debug)]
pub(super) enum Operand {
    Literal(Document),
    /// The literals of `@.id == 1 || @.id == 2`.
    Literals(Vec<Document>),
    /// A path from `@`.
    Current(Vec<Segment>),
    /// A path from `$`.
    Root(Vec<Segment>),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Operator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Search,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Relation {
    Compare(Operator),
    In,
    NotIn,
    SubsetOf,
    AnyOf,
    NoneOf,
    Size,
    Empty,
}

impl Segment {
    /// Whether it matches at most one node.
    pub(super) fn is_definite(&self) -> bool {
        matches!(self, Segment::Name(_) | Segment::Index(_))
    }
}

impl Filter {
    pub(super) fn any(clauses: Vec<Filter>) -> Filter {
        Filter::Any(join_literals(clauses, Operator::Equal))
    }

    pub(super) fn all(clauses: Vec<Filter>) -> Filter {
        Filter::All(join_literals(clauses, Operator::NotEqual))
    }

    /// A side that does not depend on `@` goes to the right if it can, where it is sorted once.
    pub(super) fn relate(left: Expression, relation: Relation, right: Expression) -> Filter {
        if let Relation::Compare(operator) = relation
            && left.calls().is_empty()
            && right.calls().is_empty()
        {
            return Filter::compare(left.into_first(), operator, right.into_first());
        }
        let [left, right] = [left, right].map(Expression::resolve_tilde);
        match relation {
            Relation::Compare(Operator::Search) => Filter::Holds(left.call(Function::Search, vec![right])),
            Relation::Compare(operator) if left.is_constant() => {
                Filter::Relate(Box::new([right, left]), Relation::Compare(operator.mirrored()))
            }
            Relation::AnyOf | Relation::NoneOf if left.is_constant() => Filter::Relate(Box::new([right, left]), relation),
            _ => Filter::Relate(Box::new([left, right]), relation),
        }
    }

    fn compare(left: Operand, operator: Operator, right: Operand) -> Filter {
        if operator == Operator::Search && matches!(left, Operand::Literal(_)) {
            // Redis searches only the document's strings.
            return Filter::Any(Vec::new());
        }
        if let (Operator::Search, Operand::Literal(literal)) = (operator, &right)
            && let View::Str(pattern) = literal.root().view()
        {
            return Filter::Search(left, pattern.into(), OnceLock::new());
        }
        Filter::Compare(left, operator, right)
    }
}

impl Operator {
    /// The operator for exchanged operands. Not for `=~`.
    pub(super) fn mirrored(self) -> Operator {
        match self {
            Operator::Less => Operator::Greater,
            Operator::LessOrEqual => Operator::GreaterOrEqual,
            Operator::Greater => Operator::Less,
            Operator::GreaterOrEqual => Operator::LessOrEqual,
            Operator::Equal | Operator::NotEqual | Operator::Search => self,
        }
    }
}

/// Makes one clause of neighbours that compare the same member with a literal by `operator`.
fn join_literals(mut clauses: Vec<Filter>, operator: Operator) -> Vec<Filter> {
    clauses.dedup_by(|next, kept| {
        let Filter::Compare(Operand::Current(path), next_operator, Operand::Literal(literal)) = next else { return false };
        let Filter::Compare(Operand::Current(kept_path), kept_operator, literals) = kept else { return false };
        match literals {
            _ if [*next_operator, *kept_operator] != [operator; 2] || !is_same_member(path, kept_path) => return false,
            Operand::Literal(first) => *literals = Operand::Literals(vec![first.clone(), literal.clone()]),
            Operand::Literals(all) => all.push(literal.clone()),
            Operand::Current(_) | Operand::Root(_) => return false,
        }
        true
    });
    clauses
}

fn is_same_member(first: &[Segment], second: &[Segment]) -> bool {
    first.len() == second.len()
        && first.iter().zip(second).all(|pair| matches!(pair, (Segment::Name(a), Segment::Name(b)) if a == b))
}
