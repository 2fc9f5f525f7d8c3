//! Reads the arguments of an FT.* command from left to right.

use kvshard::number::{parse_f64, parse_i64};
use kvshard::{Args, Error};
use std::fmt::Display;

/// The arguments that are still to be read. A method that fails takes nothing.
#[derive(Clone)]
pub struct Arguments<'a> {
    args: Args<'a>,
    position: usize,
}

/// Why an argument could not be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BadArgument {
    Missing,
    WrongType,
    OutOfBounds,
    Unknown,
}

impl BadArgument {
    pub fn text(self) -> &'static str {
        match self {
            BadArgument::Missing => "Expected an argument, but none provided",
            BadArgument::WrongType => "Could not convert argument to expected type",
            BadArgument::OutOfBounds => "Value is outside acceptable bounds",
            BadArgument::Unknown => "Unknown argument",
        }
    }

    /// Redis's error for a bad argument of `option`.
    pub fn of(self, option: impl Display) -> Error {
        Error::Owned(format!("Bad arguments for {option}: {}", self.text()))
    }
}

impl<'a> Arguments<'a> {
    pub fn new(args: Args<'a>) -> Self {
        Arguments { args, position: 0 }
    }

    /// How many arguments have been taken.
    pub fn position(&self) -> usize {
        self.position
    }

    pub fn rest(&self) -> Args<'a> {
        self.args.from(self.position)
    }

    pub fn is_empty(&self) -> bool {
        self.position == self.args.len()
    }

    pub fn peek(&self) -> Option<&'a [u8]> {
        self.args.get(self.position)
    }

    /// Takes the next argument if it is `keyword`, without regard to case.
    pub fn accept(&mut self, keyword: &str) -> bool {
        let is_next = self.args.is(self.position, keyword);
        self.position += usize::from(is_next);
        is_next
    }

    pub fn word(&mut self) -> Result<&'a [u8], BadArgument> {
        self.convert(Ok)
    }

    pub fn text(&mut self) -> Result<&'a str, BadArgument> {
        self.convert(|word| str::from_utf8(word).map_err(|_| BadArgument::WrongType))
    }

    pub fn integer(&mut self) -> Result<i64, BadArgument> {
        self.convert(whole_number)
    }

    pub fn unsigned(&mut self) -> Result<usize, BadArgument> {
        self.convert(|word| usize::try_from(whole_number(word)?).map_err(|_| BadArgument::OutOfBounds))
    }

    /// A double, which is never NaN.
    pub fn double(&mut self) -> Result<f64, BadArgument> {
        self.convert(|word| parse_f64(word).ok_or(BadArgument::WrongType))
    }

    /// A count, and that many arguments.
    pub fn counted(&mut self) -> Result<Args<'a>, BadArgument> {
        let count = self.clone().unsigned()?;
        let start = self.position + 1;
        if count > self.args.len() - start {
            return Err(BadArgument::Missing);
        }
        self.position = start + count;
        Ok(self.args.slice(start, self.position))
    }

    fn convert<T>(&mut self, convert: impl FnOnce(&'a [u8]) -> Result<T, BadArgument>) -> Result<T, BadArgument> {
        let value = convert(self.peek().ok_or(BadArgument::Missing)?)?;
        self.position += 1;
        Ok(value)
    }
}

/// An integer, which clients may also write as `10.0`.
fn whole_number(word: &[u8]) -> Result<i64, BadArgument> {
    let from_double = || parse_f64(word).filter(|value| value.fract() == 0.0 && value.abs() < i64::MAX as f64);
    parse_i64(word).or_else(|| from_double().map(|value| value as i64)).ok_or(BadArgument::WrongType)
}
