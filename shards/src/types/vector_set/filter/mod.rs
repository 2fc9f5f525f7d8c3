//! The language of VSIM's FILTER. The shunting-yard algorithm compiles it for a stack machine, so nothing recurses.
//!
//! As in Redis, an expression is valid if each operator finds its operands on the stack: `1 1 +` is.

mod attributes;
mod cursor;
mod lexer;
mod operators;

use crate::error::{Error, until_nul};
use cursor::Cursor;
use lexer::Token;
use operators::{Operator, Value};
use smallvec::SmallVec;
use std::borrow::Cow;

/// An expression's tokens in postfix order.
pub(crate) struct Filter<'a>(Vec<Token<'a>>);

impl<'a> Filter<'a> {
    pub(crate) fn compile(text: &'a [u8]) -> Result<Self, Error> {
        let mut cursor = Cursor(until_nul(text));
        lexer::tokens(&mut cursor).and_then(postfix).map(Filter).ok_or_else(|| {
            Error::repeating(
                "ERR syntax error in FILTER expression near: ",
                if cursor.0.is_empty() { text } else { cursor.0 },
                "",
            )
        })
    }

    /// False too if the attributes lack any field that the expression names.
    pub(crate) fn admits(&self, json: &[u8]) -> bool {
        self.evaluate(json) == Some(true)
    }

    fn evaluate(&self, json: &[u8]) -> Option<bool> {
        let mut stack = SmallVec::<Cow<'_, Value<'_>>, 4>::new();
        for token in &self.0 {
            let value = match token {
                Token::Literal(value) => Cow::Borrowed(value),
                Token::Field(name) => Cow::Owned(attributes::field(json, name)?),
                Token::Operator(operator) => {
                    let right = stack.pop()?;
                    let left = if *operator == Operator::Not { Cow::Owned(Value::Null) } else { stack.pop()? };
                    Cow::Owned(Value::Number(operator.apply(&left, &right)))
                }
                Token::Open | Token::Close => return None,
            };
            stack.push(value);
        }
        Some(stack.pop()?.is_true())
    }
}

fn postfix(tokens: Vec<Token<'_>>) -> Option<Vec<Token<'_>>> {
    let (mut program, mut waiting) = (Vec::new(), Vec::new());
    for token in tokens {
        let next = if let Token::Operator(next) = token { Some(next) } else { None };
        let is_due = |top: &mut Token<'_>| matches!(top, Token::Operator(top) if next.is_none_or(|next| top.runs_before(next)));
        if matches!(token, Token::Operator(_) | Token::Close) {
            program.extend(std::iter::from_fn(|| waiting.pop_if(is_due)));
        }
        match token {
            Token::Literal(_) | Token::Field(_) => program.push(token),
            Token::Open | Token::Operator(_) => waiting.push(token),
            Token::Close => drop(waiting.pop()?),
        }
    }
    program.extend(waiting.into_iter().rev());
    let depth = program.iter().try_fold(0, |depth: usize, token| match token {
        Token::Literal(_) | Token::Field(_) => Some(depth + 1),
        Token::Operator(operator) => Some(depth.checked_sub(if *operator == Operator::Not { 1 } else { 2 })? + 1),
        Token::Open | Token::Close => None,
    });
    (depth? == 1).then_some(program)
}
