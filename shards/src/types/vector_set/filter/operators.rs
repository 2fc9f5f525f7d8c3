//! The values of expressions, and what operators do with them. Every operator takes every type, and gives a number.

use super::cursor::NUMBER_BYTES_MAX;
use crate::number::parse_f64;
use Operator::*;
use std::borrow::Cow;

#[derive(Clone)]
pub(crate) enum Value<'a> {
    Null,
    Number(f64),
    Text(Cow<'a, [u8]>),
    List(Vec<Value<'a>>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operator {
    Or,
    And,
    Equal,
    Unequal,
    Less,
    AtMost,
    Greater,
    AtLeast,
    In,
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
    Power,
    Not,
}

/// Each comes before its prefixes.
pub(crate) const SPELLINGS: &[(&str, Operator)] = &[
    ("or", Or),
    ("||", Or),
    ("and", And),
    ("&&", And),
    ("==", Equal),
    ("!=", Unequal),
    ("<=", AtMost),
    ("<", Less),
    (">=", AtLeast),
    (">", Greater),
    ("in", In),
    ("+", Add),
    ("-", Subtract),
    ("**", Power),
    ("*", Multiply),
    ("/", Divide),
    ("%", Remainder),
    ("not", Not),
    ("!", Not),
];

impl Operator {
    /// Whether this operator takes the operand between it and the next.
    pub(crate) fn runs_before(self, next: Operator) -> bool {
        self.precedence() >= next.precedence() && (self, next) != (Power, Power)
    }

    pub(crate) fn apply(self, left: &Value<'_>, right: &Value<'_>) -> f64 {
        match self {
            Or => (left.is_true() || right.is_true()).into(),
            And => (left.is_true() && right.is_true()).into(),
            Not => (!right.is_true()).into(),
            Equal => left.equals(right).into(),
            Unequal => (!left.equals(right)).into(),
            Less => (left.number() < right.number()).into(),
            AtMost => (left.number() <= right.number()).into(),
            Greater => (left.number() > right.number()).into(),
            AtLeast => (left.number() >= right.number()).into(),
            In => right.contains(left).into(),
            Add => left.number() + right.number(),
            Subtract => left.number() - right.number(),
            Multiply => left.number() * right.number(),
            Divide => left.number() / right.number(),
            Remainder => left.number() % right.number(),
            Power => left.number().powf(right.number()),
        }
    }

    fn precedence(self) -> u8 {
        match self {
            Or => 0,
            And => 1,
            Equal | Unequal | Less | AtMost | Greater | AtLeast | In => 2,
            Add | Subtract => 3,
            Multiply | Divide | Remainder => 4,
            Power => 5,
            Not => 6,
        }
    }
}

impl Value<'_> {
    pub(crate) fn is_true(&self) -> bool {
        match self {
            Value::Null => false,
            Value::Number(number) => *number != 0.0,
            Value::Text(text) => !text.is_empty(),
            Value::List(_) => true,
        }
    }

    fn number(&self) -> f64 {
        match self {
            Value::Number(number) => *number,
            Value::Text(text) if text.len() <= NUMBER_BYTES_MAX => {
                // The first parser knows hexadecimal numbers, and the second NaN and overflow.
                let text = text.trim_ascii_start();
                parse_f64(text).or_else(|| std::str::from_utf8(text).ok()?.parse().ok()).unwrap_or(0.0)
            }
            _ => 0.0,
        }
    }

    fn equals(&self, other: &Value<'_>) -> bool {
        match (self, other) {
            (Value::Text(a), Value::Text(b)) => a == b,
            (Value::Null, Value::Null) => true,
            (Value::Null, _) | (_, Value::Null) => false,
            _ => self.number() == other.number(),
        }
    }

    fn contains(&self, part: &Value<'_>) -> bool {
        match (self, part) {
            (Value::List(items), _) => items.iter().any(|item| item.equals(part)),
            (Value::Text(text), Value::Text(part)) => memchr::memmem::find(text, part).is_some(),
            _ => false,
        }
    }
}
