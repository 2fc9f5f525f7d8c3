//! Splits an expression into tokens. After a failure the cursor is where Redis reports the error.

use super::cursor::Cursor;
use super::operators::{Operator, SPELLINGS, Value};

pub(crate) enum Token<'a> {
    Literal(Value<'a>),
    Field(&'a [u8]),
    Operator(Operator),
    Open,
    Close,
}

pub(crate) fn tokens<'a>(cursor: &mut Cursor<'a>) -> Option<Vec<Token<'a>>> {
    let mut tokens = Vec::new();
    while let Some(first) = cursor.peek() {
        let expects_value = matches!(tokens.last(), None | Some(Token::Operator(_) | Token::Open));
        let is_sign = expects_value && matches!(cursor.0, [b'-', b'0'..=b'9', ..]);
        tokens.push(match first {
            _ if is_sign || matches!(first, b'0'..=b'9' | b'"' | b'\'') => Token::Literal(scalar(cursor)?),
            _ if cursor.0.get(1).copied().is_none_or(is_of_name) && cursor.eat(".") => {
                Token::Field(cursor.take_while(is_of_name))
            }
            _ if cursor.eat("[") => Token::Literal(list(cursor)?),
            _ if cursor.eat("(") => Token::Open,
            _ if cursor.eat(")") => Token::Close,
            _ => word(cursor)?,
        });
    }
    Some(tokens)
}

fn scalar<'a>(cursor: &mut Cursor<'a>) -> Option<Value<'a>> {
    match cursor.peek()? {
        b'"' | b'\'' => Some(Value::Text(cursor.quoted()?.into())),
        b'-' | b'0'..=b'9' => cursor.number(|byte| matches!(byte, b'0'..=b'9' | b'.' | b'e' | b'E')).map(Value::Number),
        _ => None,
    }
}

fn list<'a>(cursor: &mut Cursor<'a>) -> Option<Value<'a>> {
    let mut items = Vec::new();
    while !cursor.eat("]") {
        items.push(scalar(cursor)?);
        if !cursor.eat(",") && cursor.peek() != Some(b']') {
            return None;
        }
    }
    Some(Value::List(items))
}

fn word<'a>(cursor: &mut Cursor<'a>) -> Option<Token<'a>> {
    if let Some(&(_, operator)) = SPELLINGS.iter().find(|(spelling, _)| cursor.eat(spelling)) {
        return Some(Token::Operator(operator));
    }
    let word = cursor.take_while(|byte| byte.is_ascii_alphabetic() || b"+-*/%!()<>=|&".contains(&byte));
    (word == b"null").then_some(Token::Literal(Value::Null))
}

fn is_of_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"_-".contains(&byte)
}
