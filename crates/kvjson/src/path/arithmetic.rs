//! Operators and functions on numbers. `None` is Nothing: a result that is not finite, or does not exist.

use super::expression::{Aggregate, Binary, Unary};
use crate::number::Number;

impl Unary {
    pub(super) fn apply(self, number: Number) -> Option<Number> {
        match (self, number) {
            (Unary::Plus, _) => Some(number),
            (Unary::Minus, Number::Int(int)) if int != i64::MIN => Some(Number::Int(-int)),
            (Unary::Minus, _) => finite(-number.to_f64()),
            (_, Number::Uint(_)) => None,
            (Unary::Abs, Number::Int(int)) => int.checked_abs().map(Number::Int),
            (_, Number::Int(_)) => Some(number),
            (Unary::Abs, Number::Float(float)) => finite(float.abs()),
            (Unary::Ceiling, Number::Float(float)) => finite(float.ceil()),
            (Unary::Floor, Number::Float(float)) => finite(float.floor()),
        }
    }
}

impl Binary {
    /// Two integers give an integer if it fits, but a quotient is always a float.
    pub(super) fn apply(self, left: Number, right: Number) -> Option<Number> {
        if let (Number::Int(left), Number::Int(right)) = (left, right)
            && let Some(int) = self.on_integers(left, right)
        {
            return Some(Number::Int(int));
        }
        let [left, right] = [left, right].map(Number::to_f64);
        finite(match self {
            Binary::Add => left + right,
            Binary::Subtract => left - right,
            Binary::Multiply => left * right,
            Binary::Divide => left / right,
            Binary::Remainder => left % right,
        })
    }

    fn on_integers(self, left: i64, right: i64) -> Option<i64> {
        match self {
            Binary::Add => left.checked_add(right),
            Binary::Subtract => left.checked_sub(right),
            Binary::Multiply => left.checked_mul(right),
            Binary::Divide => None,
            Binary::Remainder => (right != 0).then(|| left.wrapping_rem(right)),
        }
    }
}

impl Aggregate {
    /// Each call of `numbers` starts a pass over them, with `None` for another value. The result is always a float.
    pub(super) fn apply<I: Iterator<Item = Option<f64>>>(self, numbers: impl Fn() -> I) -> Option<Number> {
        let (count, sum) = numbers().try_fold((0.0, 0.0), |(count, sum), number| Some((count + 1.0, sum + number?)))?;
        if count == 0.0 {
            return None;
        }
        let mean: f64 = sum / count;
        finite(match self {
            Aggregate::Min => numbers().flatten().fold(f64::INFINITY, f64::min),
            Aggregate::Max => numbers().flatten().fold(f64::NEG_INFINITY, f64::max),
            Aggregate::Sum => sum,
            Aggregate::Average => mean,
            Aggregate::Deviation => (numbers().flatten().map(|number| (number - mean).powi(2)).sum::<f64>() / count).sqrt(),
        })
    }
}

fn finite(float: f64) -> Option<Number> {
    float.is_finite().then_some(Number::Float(float))
}
