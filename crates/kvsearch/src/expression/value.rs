//! The value of a property or of an expression.

use crate::number::number_text;
use crate::wire::{Decoder, Encoder, MALFORMED};
use kvshard::number::parse_f64;
use kvshard::{Error, Reply};
use smallvec::SmallVec;
use std::borrow::Cow;
use std::cmp::Ordering;

/// Bytes that need no allocation if they are few.
pub(crate) type Text = SmallVec<u8, 24>;

#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) enum Value {
    /// The document lacks the property. Replies leave it out.
    #[default]
    Missing,
    Null,
    Number(f64),
    Text(Text),
    List(Vec<Value>),
    Map(Vec<(Text, Value)>),
    /// The matches of a JSON path in dialect 3: the first, which expressions see, and the text of all, which replies show.
    Matches(Box<(Value, Text)>),
}

impl Value {
    pub(crate) fn text(bytes: &[u8]) -> Value {
        Value::Text(Text::from(bytes))
    }

    pub(crate) fn boolean(value: bool) -> Value {
        Value::Number(value.into())
    }

    pub(crate) fn is_missing(&self) -> bool {
        matches!(self, Value::Missing)
    }

    /// The value that expressions see.
    pub(crate) fn first_match(&self) -> &Value {
        if let Value::Matches(matches) = self { &matches.0 } else { self }
    }

    pub(crate) fn is_true(&self) -> bool {
        match self {
            Value::Missing | Value::Null => false,
            Value::Number(number) => *number != 0.0,
            Value::Text(text) => !text.is_empty(),
            Value::List(items) => !items.is_empty(),
            Value::Map(pairs) => !pairs.is_empty(),
            Value::Matches(matches) => matches.0.is_true(),
        }
    }

    /// A number, or a text that spells one. As in Redis, the empty text is 0.
    pub(crate) fn to_number(&self) -> Option<f64> {
        match self.first_match() {
            Value::Number(number) => Some(*number),
            Value::Text(text) if text.is_empty() => Some(0.0),
            Value::Text(text) => parse_f64(text),
            _ => None,
        }
    }

    pub(crate) fn as_text(&self) -> Option<&[u8]> {
        if let Value::Text(text) = self { Some(text) } else { None }
    }

    /// Empty for all but texts and numbers.
    pub(crate) fn to_text(&self) -> Cow<'_, [u8]> {
        match self {
            Value::Number(number) => number_text(*number).into(),
            _ => self.as_text().unwrap_or_default().into(),
        }
    }

    /// The order of `<` and `==`. A text beside a number must spell a number. `None`: a number is NaN.
    pub(super) fn compare(&self, other: &Value) -> Result<Option<Ordering>, Error> {
        let number = |value: &Value| {
            value.to_number().ok_or_else(|| Error::repeating("Error converting string '", &value.to_text(), "' to number"))
        };
        Ok(match (self, other) {
            (Value::Null, Value::Null) => Some(Ordering::Equal),
            (Value::Null, _) => Some(Ordering::Less),
            (_, Value::Null) => Some(Ordering::Greater),
            (Value::Number(_), _) | (_, Value::Number(_)) => number(self)?.partial_cmp(&number(other)?),
            (Value::List(left), Value::List(right)) => {
                let mut orders = left.iter().zip(right).map(|(left, right)| left.compare(right));
                orders.find(|order| *order != Ok(Some(Ordering::Equal))).unwrap_or(Ok(Some(left.len().cmp(&right.len()))))?
            }
            _ => Some(self.to_text().cmp(&other.to_text())),
        })
    }

    /// About the memory that the value takes.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Value>()
            + match self {
                Value::Text(text) if text.spilled() => text.len(),
                Value::List(items) => items.iter().map(Value::bytes).sum(),
                Value::Map(pairs) => pairs.iter().map(|(name, value)| size_of::<Text>() + name.len() + value.bytes()).sum(),
                Value::Matches(matches) => matches.0.bytes() + matches.1.len(),
                _ => 0,
            }
    }

    pub(crate) fn encode<'e>(&self, out: &'e mut Encoder) -> &'e mut Encoder {
        match self {
            Value::Missing => out.number(0),
            Value::Null => out.number(1),
            Value::Number(number) => out.number(2).double(*number),
            Value::Text(text) => out.number(3).bytes(text),
            Value::List(items) => out.number(4).list(items, |out, item| item.encode(out)),
            Value::Map(pairs) => out.number(5).list(pairs, |out, (name, value)| value.encode(out.bytes(name))),
            Value::Matches(matches) => matches.0.encode(out.number(6)).bytes(&matches.1),
        }
    }

    pub(crate) fn decode(input: &mut Decoder<'_>) -> Result<Value, Error> {
        /// More than the values of a first stage have.
        const LEVELS_MAX: usize = 8;
        Value::decode_levels(input, LEVELS_MAX)
    }

    fn decode_levels(input: &mut Decoder<'_>, levels: usize) -> Result<Value, Error> {
        let inner = |input: &mut Decoder<'_>| Value::decode_levels(input, levels.checked_sub(1).ok_or(MALFORMED)?);
        Ok(match input.number()? {
            0 => Value::Missing,
            1 => Value::Null,
            2 => Value::Number(input.double()?),
            3 => Value::text(input.bytes()?),
            4 => Value::List(input.list(inner)?),
            5 => Value::Map(input.list(|input| Ok((input.bytes()?.into(), inner(input)?)))?),
            6 => Value::Matches(Box::new((inner(input)?, input.bytes()?.into()))),
            _ => return Err(MALFORMED),
        })
    }

    pub(crate) fn write(&self, reply: &mut Reply<'_>) {
        match self {
            Value::Missing | Value::Null => reply.null(),
            Value::Matches(matches) => reply.bulk(&matches.1),
            Value::Number(_) | Value::Text(_) => reply.bulk(&self.to_text()),
            Value::List(items) => {
                reply.array(items.len());
                items.iter().for_each(|item| item.write(reply));
            }
            Value::Map(pairs) => {
                reply.map(pairs.len());
                for (name, value) in pairs {
                    reply.bulk(name);
                    value.write(reply);
                }
            }
        }
    }
}
