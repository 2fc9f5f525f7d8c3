//! A parsed expression, and its evaluation for one row.

use super::functions::Function;
use super::value::Value;
use kvheap::Account;
use kvshard::Error;
use smallvec::SmallVec;
use std::borrow::Cow;
use std::cmp::Ordering;

/// How many bytes of values may be read and made for one row. A row is not sliced.
pub(super) const WORK_BYTES_MAX: usize = 64 << 20;

/// The bytes of the values that have been read and made for a row.
#[derive(Default)]
pub(crate) struct Work(usize);

impl Work {
    pub(crate) fn add(&mut self, bytes: usize) -> Result<(), Error> {
        // An index's filter decides what is data, and must not depend on the moment.
        if Account::current() == Account::Queries {
            crate::memory::check_row(self.0, bytes)?;
        }
        self.0 += bytes;
        if self.0 > WORK_BYTES_MAX {
            return Err(Error::Owned(format!(
                "The values that are read and made for a row are limited to {WORK_BYTES_MAX} bytes"
            )));
        }
        Ok(())
    }

    /// An estimate of the time for the row.
    pub(crate) fn nanos(&self) -> usize {
        100 + self.0
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Expression {
    Literal(Value),
    Property {
        column: usize,
        name: Box<[u8]>,
    },
    /// A property that may be missing, by its column.
    Optional(usize),
    Not(Box<Expression>),
    /// Operations that apply from left to right. A list, so that a long sum is no deep tree.
    Chain(Box<Expression>, Vec<(Operator, Expression)>),
    Exists(Box<Expression>),
    /// A condition and two results, of which only one is evaluated.
    Case(Box<[Expression; 3]>),
    Call(&'static Function, Vec<Expression>),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Operator {
    Or,
    And,
    Equal { empty_is_zero: bool },
    NotEqual { empty_is_zero: bool },
    Order(fn(Ordering) -> bool),
    Arithmetic(fn(f64, f64) -> f64),
}

impl Expression {
    pub(crate) fn evaluate<'a>(&'a self, row: &'a [Value], work: &mut Work) -> Result<Cow<'a, Value>, Error> {
        let value = match self {
            Expression::Literal(value) => Cow::Borrowed(value),
            Expression::Property { column, name } if row[*column].is_missing() => {
                let text = "Could not find the value for a parameter name, consider using EXISTS if applicable for ";
                return Err(Error::repeating(text, name, ""));
            }
            Expression::Property { column, .. } | Expression::Optional(column) => Cow::Borrowed(row[*column].first_match()),
            Expression::Not(operand) => Cow::Owned(Value::boolean(!operand.evaluate(row, work)?.is_true())),
            Expression::Chain(first, rest) => {
                let mut left = first.evaluate(row, work)?;
                for (operator, right) in rest {
                    left = Cow::Owned(match operator {
                        Operator::Or if left.is_true() => Value::boolean(true),
                        Operator::And if !left.is_true() => Value::boolean(false),
                        _ => operator.apply(&left, &*right.evaluate(row, work)?)?,
                    });
                }
                left
            }
            Expression::Exists(operand) => Cow::Owned(Value::boolean(match **operand {
                Expression::Property { column, .. } => !row[column].is_missing(),
                _ => !operand.evaluate(row, work)?.is_missing(),
            })),
            Expression::Case(parts) => {
                let [condition, then, otherwise] = &**parts;
                let chosen = if condition.evaluate(row, work)?.is_true() { then } else { otherwise };
                chosen.evaluate(row, work)?
            }
            Expression::Call(function, operands) => {
                let mut values = SmallVec::<_, 3>::new();
                for operand in operands {
                    values.push(operand.evaluate(row, work)?);
                }
                Cow::Owned(function.call(&values)?)
            }
        };
        work.add(value.bytes())?;
        Ok(value)
    }

    /// Lets the operands of operators be missing. Such an operand is false, and so is any comparison with it.
    pub(crate) fn allow_missing_operands(&mut self) {
        match self {
            Expression::Literal(_) | Expression::Property { .. } | Expression::Optional(_) => {}
            Expression::Not(operand) | Expression::Exists(operand) => operand.allow_missing_operands(),
            Expression::Case(parts) => parts.iter_mut().for_each(Expression::allow_missing_operands),
            Expression::Call(_, operands) => operands.iter_mut().for_each(Expression::allow_missing_operands),
            Expression::Chain(first, rest) => {
                for operand in rest.iter_mut().map(|(_, operand)| operand).chain([&mut **first]) {
                    match operand {
                        Expression::Property { column, .. } => *operand = Expression::Optional(*column),
                        _ => operand.allow_missing_operands(),
                    }
                }
            }
        }
    }
}

impl Operator {
    fn apply(self, left: &Value, right: &Value) -> Result<Value, Error> {
        let number = |value: &Value| value.to_number().ok_or(Error::Text("Could not convert value to a number"));
        let is_empty = |value: &Value| value.as_text() == Some(b"");
        let is_equal = |empty_is_zero: bool| {
            (empty_is_zero || is_empty(left) == is_empty(right)) && left.compare(right) == Ok(Some(Ordering::Equal))
        };
        Ok(match self {
            Operator::Or | Operator::And => Value::boolean(right.is_true()),
            Operator::Arithmetic(compute) => Value::Number(compute(number(left)?, number(right)?)),
            _ if left.is_missing() || right.is_missing() => Value::boolean(false),
            Operator::Equal { empty_is_zero } => Value::boolean(is_equal(empty_is_zero)),
            Operator::NotEqual { empty_is_zero } => Value::boolean(!is_equal(empty_is_zero)),
            Operator::Order(holds) => Value::boolean(left.compare(right)?.is_some_and(holds)),
        })
    }
}
