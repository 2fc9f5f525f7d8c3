//! The syntax tree of a path.

use super::pattern::Pattern;
use crate::document::Document;
use smallvec::SmallVec;
use std::sync::OnceLock;

pub(super) type Segments = SmallVec<[Segment; 3]>;
/// UTF-8, without quotes and escapes.
pub(super) type Text = SmallVec<[u8; 16]>;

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
}

#[derive(Clone, Debug)]
pub(super) enum Operand {
    Literal(Document),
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
