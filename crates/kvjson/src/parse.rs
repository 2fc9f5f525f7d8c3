//! Reading JSON text. The crate jiter parses it, and the [`Builder`] gets each value.

use crate::build::{Builder, Container};
use crate::document::Document;
use crate::error::Error;
use crate::limits::Limits;
use crate::number::{Number, Precision};
use crate::packed::{self, Kind};
use jiter::{Jiter, JiterError, JiterErrorType, JsonErrorType, LinePosition, NumberAny, NumberInt, Peek};
use kvguard::{Work, contain};

impl Document {
    /// Reads a text within the limits for clients.
    pub fn parse(text: &[u8]) -> Result<Document, Error> {
        Document::parse_with(text, &Limits::CLIENT, None)
    }

    /// With a precision, the numbers at the start of each array become floats of that type.
    pub fn parse_with(text: &[u8], limits: &Limits, precision: Option<Precision>) -> Result<Document, Error> {
        let mut builder = Builder::new(text.len(), limits, precision);
        let mut reader = Reader { text, parser: Jiter::new(text), builder: &mut builder };
        match contain(Work::Decoder, || reader.whole(None))? {
            Ok(()) => Ok(builder.finish()),
            Err(_) if str::from_utf8(text).is_err() => Err(Error::NotUtf8),
            Err(failure) => {
                let position = LinePosition::find(text, failure.index.unwrap_or(reader.parser.current_index()));
                Err(Error::Syntax(format!("{} at {position}", failure.message)))
            }
        }
    }
}

/// Gives the builder the value that `text` is. `None` if that is invalid.
pub(crate) fn add_value(text: &[u8], builder: &mut Builder<'_>, parent: Option<&mut Container>) -> Option<()> {
    Reader { text, parser: Jiter::new(text), builder }.whole(parent).ok()
}

struct Reader<'a, 'l> {
    text: &'a [u8],
    parser: Jiter<'a>,
    builder: &'a mut Builder<'l>,
}

impl Reader<'_, '_> {
    fn whole(&mut self, parent: Option<&mut Container>) -> Result<(), Box<Failure>> {
        let first = self.parser.peek()?;
        self.value(first, parent)?;
        Ok(self.parser.finish()?)
    }

    #[inline(always)]
    fn value(&mut self, first: Peek, parent: Option<&mut Container>) -> Result<(), Box<Failure>> {
        match first {
            Peek::Array => self.array(parent)?,
            Peek::Object => self.object(parent)?,
            Peek::String => match self.parser.known_str()? {
                // The parser copies only a string that has escapes.
                string if self.text.as_ptr_range().contains(&string.as_ptr()) => self.builder.plain_string(parent, string)?,
                string => self.builder.string(parent, string)?,
            },
            Peek::Null => {
                self.parser.known_null()?;
                self.builder.constant(parent, packed::NULL)?;
            }
            Peek::True | Peek::False => {
                let tag = if self.parser.known_bool(first)? { packed::TRUE } else { packed::FALSE };
                self.builder.constant(parent, tag)?;
            }
            _ => {
                let number = self.number(first)?;
                self.builder.number(parent, number)?;
            }
        }
        Ok(())
    }

    fn array(&mut self, mut parent: Option<&mut Container>) -> Result<(), Box<Failure>> {
        let array = &mut self.builder.open(parent.as_deref_mut(), Kind::Array)?;
        let mut next = self.parser.known_array()?;
        while let Some(first) = next {
            self.value(first, Some(array))?;
            next = self.parser.array_step()?;
        }
        Ok(self.builder.close(parent, array)?)
    }

    fn object(&mut self, mut parent: Option<&mut Container>) -> Result<(), Box<Failure>> {
        let object = &mut self.builder.open(parent.as_deref_mut(), Kind::Object)?;
        let mut next = self.parser.known_object()?;
        while let Some(name) = next {
            self.builder.name(object, name);
            let first = self.parser.peek()?;
            self.value(first, Some(object))?;
            next = self.parser.next_key()?;
        }
        Ok(self.builder.close(parent, object)?)
    }

    /// As in Redis, `-0` and an integer beyond 64 bits are floats.
    #[inline(always)]
    fn number(&mut self, first: Peek) -> Result<Number, Box<Failure>> {
        let start = self.parser.current_index();
        match self.parser.known_number(first) {
            Ok(NumberAny::Int(NumberInt::Int(0))) if first == Peek::Minus => Ok(Number::Float(-0.0)),
            Ok(NumberAny::Int(NumberInt::Int(int))) => Ok(Number::Int(int)),
            Ok(NumberAny::Float(float)) => self.finite(float, start),
            Err(error) if error.error_type == JiterErrorType::JsonError(JsonErrorType::NumberOutOfRange) => {
                let float = self.parser.known_float(first)?;
                let uint = String::from_utf8_lossy(self.parser.slice_to_current(start)).parse();
                uint.map(Number::unsigned).or_else(|_| self.finite(float, start))
            }
            Err(error) => Err(error.into()),
        }
    }

    #[inline]
    fn finite(&self, float: f64, start: usize) -> Result<Number, Box<Failure>> {
        float.is_finite().then_some(Number::Float(float)).ok_or_else(|| self.out_of_range(start))
    }

    /// As in serde_json, the offending digit is the number's last, or the one with which its exponent exceeds 32 bits.
    #[cold]
    fn out_of_range(&self, start: usize) -> Box<Failure> {
        let exponent = self.parser.slice_to_current(start).iter().skip_while(|byte| !byte.eq_ignore_ascii_case(&b'e'));
        let mut digits = exponent.filter(|byte| byte.is_ascii_digit());
        let value = digits.try_fold(0i32, |value, digit| value.checked_mul(10)?.checked_add(i32::from(digit - b'0')));
        let unread = if value.is_some() { 0 } else { digits.count() };
        Box::new(Failure { message: "number out of range".into(), index: Some(self.parser.current_index() - 1 - unread) })
    }
}

struct Failure {
    message: String,
    /// The offending byte. `None`: the one at which the parser stands.
    index: Option<usize>,
}

impl From<JiterError> for Box<Failure> {
    #[cold]
    fn from(error: JiterError) -> Self {
        Box::new(Failure { message: error.error_type.to_string(), index: Some(error.index) })
    }
}

impl From<Error> for Box<Failure> {
    #[cold]
    fn from(error: Error) -> Self {
        Box::new(Failure { message: error.to_string(), index: None })
    }
}
