//! The syntax tree of what a path computes: arithmetic and functions.
//!
//! An expression is an operand and a list of calls, each of which takes the result so far as its first argument. `length(@.a) + 1` and
//! `@.a.length() + 1` are both `@.a`, `length`, `+ 1`. So only parentheses and arguments make the tree deeper, and the parser limits those.

use super::pattern::Pattern;
use super::syntax::{Operand, Segment};
use std::sync::OnceLock;

#[derive(Clone, Debug)]
pub(super) struct Expression {
    first: Operand,
    calls: Vec<Call>,
    /// How many of the first calls have no argument that depends on `@`.
    constant_calls: usize,
    /// The path ends in a name whose last character is `~`. That is the operator, unless the path stands where Redis 8.8 allows one.
    ends_in_tilde: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Call {
    pub function: Function,
    /// Those behind the first.
    pub arguments: Vec<Expression>,
    /// The compiled form of a regular expression that is a literal.
    pub pattern: OnceLock<Pattern>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Function {
    Unary(Unary),
    Binary(Binary),
    Aggregate(Aggregate),
    Length,
    Count,
    Value,
    Keys,
    Match,
    Search,
    Concat,
    First,
    Last,
    Index,
    Append,
    /// A call without any argument.
    Nothing,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Unary {
    Plus,
    Minus,
    Abs,
    Ceiling,
    Floor,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Binary {
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Aggregate {
    Min,
    Max,
    Sum,
    Average,
    Deviation,
}

impl Expression {
    pub(super) fn new(first: Operand) -> Expression {
        Expression { first, calls: Vec::new(), constant_calls: 0, ends_in_tilde: false }
    }

    /// For a path whose last name ends in `~`.
    pub(super) fn with_tilde(path: Operand) -> Expression {
        Expression { ends_in_tilde: true, ..Expression::new(path) }
    }

    pub(super) fn call(self, function: Function, arguments: Vec<Expression>) -> Expression {
        let mut expression = self.resolve_tilde();
        if expression.is_constant() && arguments.iter().all(Expression::is_constant) {
            expression.constant_calls += 1;
        }
        let arguments = arguments.into_iter().map(Expression::resolve_tilde).collect();
        expression.calls.push(Call { function, arguments, pattern: OnceLock::new() });
        expression
    }

    /// Makes a `~` at the end of the path the operator.
    pub(super) fn resolve_tilde(mut self) -> Expression {
        if !std::mem::take(&mut self.ends_in_tilde) {
            return self;
        }
        if let Operand::Current(segments) | Operand::Root(segments) = &mut self.first
            && let Some(Segment::Name(name)) = segments.last_mut()
        {
            name.pop();
            if name.is_empty() {
                segments.pop();
            }
        }
        self.call(Function::Keys, Vec::new())
    }

    pub(super) fn into_first(self) -> Operand {
        self.first
    }

    pub(super) fn first(&self) -> &Operand {
        &self.first
    }

    pub(super) fn calls(&self) -> &[Call] {
        &self.calls
    }

    /// How many calls give the same result for every `@`. `None`: not even the operand does.
    pub(super) fn constant_calls(&self) -> Option<usize> {
        (!matches!(self.first, Operand::Current(_))).then_some(self.constant_calls)
    }

    pub(super) fn is_constant(&self) -> bool {
        self.constant_calls() == Some(self.calls.len())
    }

    /// Whether some operand `is_sought`, not counting those in filters.
    pub(super) fn has_operand(&self, is_sought: fn(&Operand) -> bool) -> bool {
        is_sought(&self.first) || self.calls.iter().flat_map(|call| &call.arguments).any(|inner| inner.has_operand(is_sought))
    }
}

impl Function {
    pub(super) fn named(name: &[u8]) -> Option<Function> {
        Some(match name {
            b"abs" => Function::Unary(Unary::Abs),
            b"ceiling" => Function::Unary(Unary::Ceiling),
            b"floor" => Function::Unary(Unary::Floor),
            b"min" => Function::Aggregate(Aggregate::Min),
            b"max" => Function::Aggregate(Aggregate::Max),
            b"sum" => Function::Aggregate(Aggregate::Sum),
            b"avg" => Function::Aggregate(Aggregate::Average),
            b"stddev" => Function::Aggregate(Aggregate::Deviation),
            b"length" => Function::Length,
            b"count" => Function::Count,
            b"value" => Function::Value,
            b"keys" => Function::Keys,
            b"match" => Function::Match,
            b"search" => Function::Search,
            b"concat" => Function::Concat,
            b"first" => Function::First,
            b"last" => Function::Last,
            b"index" => Function::Index,
            b"append" => Function::Append,
            _ => return None,
        })
    }
}
