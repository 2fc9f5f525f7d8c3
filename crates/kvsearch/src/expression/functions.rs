//! The functions of expressions. Each takes time in proportion to the size of its arguments.

use super::time;
use super::value::{Text, Value};
use chrono::{Datelike, NaiveDateTime};
use kvshard::Error;
use kvshard::family::geo::geohash::Position;
use kvshard::number::parse_f64;
use std::borrow::Cow;
use std::ops::RangeInclusive;

/// Into how many parts `split` cuts a text.
pub(super) const PARTS_MAX: usize = 1 << 16;
/// How many terms `matched_terms` returns, as in Redis.
const MATCHED_TERMS_MAX: f64 = 100.0;

#[derive(Debug)]
pub(crate) struct Function {
    pub(super) name: &'static str,
    pub(super) arity: RangeInclusive<usize>,
    run: Run,
}

type Run = fn(Call<'_>) -> Result<Value, Error>;

const fn function(name: &'static str, arity: RangeInclusive<usize>, run: Run) -> Function {
    Function { name, arity, run }
}

pub(super) static FUNCTIONS: [Function; 30] = [
    function("abs", 1..=1, |call| call.on_number(f64::abs)),
    function("ceil", 1..=1, |call| call.on_number(f64::ceil)),
    function("floor", 1..=1, |call| call.on_number(f64::floor)),
    function("exp", 1..=1, |call| call.on_number(f64::exp)),
    function("log", 1..=1, |call| call.on_number(f64::ln)),
    function("log2", 1..=1, |call| call.on_number(f64::log2)),
    function("sqrt", 1..=1, |call| call.on_number(f64::sqrt)),
    function("lower", 1..=1, |call| call.on_bytes(u8::to_ascii_lowercase)),
    function("upper", 1..=1, |call| call.on_bytes(u8::to_ascii_uppercase)),
    function("strlen", 1..=1, |call| Ok(Value::Number(call.text(0)?.len() as f64))),
    function("startswith", 2..=2, |call| Ok(Value::boolean(call.text(0)?.starts_with(call.text(1)?)))),
    function("contains", 2..=2, |call| Ok(Value::Number(occurrences(call.text(0)?, call.text(1)?) as f64))),
    function("substr", 3..=3, substr),
    function("format", 1..=65_535, format),
    function("split", 1..=3, split),
    function("to_number", 1..=1, to_number),
    function("to_str", 1..=1, |call| Ok(Value::text(&call.values[0].to_text()))),
    function("matched_terms", 0..=1, matched_terms),
    function("timefmt", 1..=2, |call| time::format(&call.values[0], call.text_or(1, b"%FT%TZ")?)),
    function("parsetime", 2..=2, |call| Ok(time::parse(call.text(0)?, call.text(1)?).map_or(Value::Null, Value::Number))),
    function("minute", 1..=1, |call| call.on_time(|time| time::start_of(time, 60))),
    function("hour", 1..=1, |call| call.on_time(|time| time::start_of(time, 3600))),
    function("day", 1..=1, |call| call.on_time(|time| time::start_of(time, time::DAY_S))),
    function("month", 1..=1, |call| call.on_time(time::start_of_month)),
    function("dayofweek", 1..=1, |call| call.on_time(|time| time.weekday().num_days_from_sunday().into())),
    function("dayofmonth", 1..=1, |call| call.on_time(|time| time.day().into())),
    function("dayofyear", 1..=1, |call| call.on_time(|time| time.ordinal0().into())),
    function("monthofyear", 1..=1, |call| call.on_time(|time| time.month0().into())),
    function("year", 1..=1, |call| call.on_time(|time| time.year().into())),
    function("geodistance", 2..=4, geodistance),
];

impl Function {
    pub(super) fn named(name: &[u8]) -> Option<&'static Function> {
        FUNCTIONS.iter().find(|function| name.eq_ignore_ascii_case(function.name.as_bytes()))
    }

    /// The parser has checked the number of values.
    pub(super) fn call(&self, values: &[Cow<'_, Value>]) -> Result<Value, Error> {
        (self.run)(Call { name: self.name, values })
    }
}

#[derive(Clone, Copy)]
struct Call<'a> {
    name: &'static str,
    values: &'a [Cow<'a, Value>],
}

impl<'a> Call<'a> {
    fn on_number(self, compute: fn(f64) -> f64) -> Result<Value, Error> {
        Ok(Value::Number(self.values[0].to_number().map_or(f64::NAN, compute)))
    }

    fn on_bytes(self, convert: fn(&u8) -> u8) -> Result<Value, Error> {
        Ok(self.values[0].as_text().map_or(Value::Null, |text| Value::Text(text.iter().map(convert).collect())))
    }

    /// As in Redis, a time before 1970 gives null.
    fn on_time(self, compute: fn(NaiveDateTime) -> i64) -> Result<Value, Error> {
        let time = time::of(&self.values[0]).filter(|_| self.values[0].to_number() >= Some(0.0));
        Ok(time.map_or(Value::Null, |time| Value::Number(compute(time.naive_utc()) as f64)))
    }

    fn text(self, at: usize) -> Result<&'a [u8], Error> {
        self.values[at].as_text().ok_or_else(|| self.type_error(at, "string"))
    }

    fn text_or(self, at: usize, default: &'a [u8]) -> Result<&'a [u8], Error> {
        if at < self.values.len() { self.text(at) } else { Ok(default) }
    }

    fn integer(self, at: usize) -> Result<i64, Error> {
        if let Value::Number(number) = *self.values[at] { Ok(number as i64) } else { Err(self.type_error(at, "number")) }
    }

    fn type_error(self, at: usize, expected: &str) -> Error {
        Error::Owned(format!("Invalid type for argument {at} in function '{}'. Expected {expected}", self.name))
    }
}

/// Counts overlapping occurrences too, by Knuth, Morris and Pratt: a search from each one would take quadratic time.
fn occurrences(text: &[u8], part: &[u8]) -> usize {
    if part.is_empty() || part.len() > text.len() {
        return (text.len() + 1).saturating_sub(part.len());
    }
    let step = |borders: &[u32], mut matched: usize, byte: &u8| {
        while matched > 0 && part.get(matched) != Some(byte) {
            matched = borders[matched - 1] as usize;
        }
        matched + usize::from(part[matched] == *byte)
    };
    let mut borders = vec![0; part.len()];
    for at in 1..part.len() {
        borders[at] = step(&borders, borders[at - 1] as usize, &part[at]) as u32;
    }
    let (mut matched, mut count) = (0, 0);
    for byte in text {
        matched = step(&borders, matched, byte);
        count += usize::from(matched == part.len());
    }
    count
}

/// A negative offset counts from the end, and a negative count leaves out so many bytes at the end.
fn substr(call: Call<'_>) -> Result<Value, Error> {
    let within = |text: &[u8], at: i64| (if at < 0 { at + text.len() as i64 } else { at }).clamp(0, text.len() as i64) as usize;
    let text = call.text(0)?;
    let offset = call.integer(1)?;
    // As in Redis, an offset before the beginning gives nothing.
    let rest = if offset < -(text.len() as i64) { &[] } else { &text[within(text, offset)..] };
    Ok(Value::text(&rest[..within(rest, call.integer(2)?)]))
}

fn format(call: Call<'_>) -> Result<Value, Error> {
    let (mut out, mut pattern, mut values) = (Text::new(), call.text(0)?.iter(), call.values[1..].iter());
    while let Some(&byte) = pattern.next() {
        if byte != b'%' {
            out.push(byte);
            continue;
        }
        match pattern.next().ok_or(Error::Text("Bad format string!"))? {
            b'%' => out.push(b'%'),
            b's' => match &**values.next().ok_or(Error::Text("Not enough arguments for format"))? {
                Value::Null => out.extend_from_slice_copy(b"(null)"),
                value => out.extend_from_slice_copy(&value.to_text()),
            },
            _ => return Err(Error::Text("Unknown format specifier passed")),
        }
    }
    Ok(Value::Text(out))
}

fn split(call: Call<'_>) -> Result<Value, Error> {
    let set_of = |bytes: &[u8]| {
        let mut set = [false; 256];
        bytes.iter().for_each(|byte| set[usize::from(*byte)] = true);
        set
    };
    let (separators, stripped) = (set_of(call.text_or(1, b",")?), set_of(call.text_or(2, b" ")?));
    let stays = |byte: &u8| !stripped[usize::from(*byte)];
    let strip = |part: &[u8]| Some(Value::text(&part[part.iter().position(stays)?..=part.iter().rposition(stays)?]));
    let parts = call.text(0)?.split(|byte| separators[usize::from(*byte)]);
    let parts: Vec<Value> = parts.filter_map(strip).take(PARTS_MAX + 1).collect();
    if parts.len() > PARTS_MAX {
        return Err(Error::Owned(format!("Function 'split' is limited to {PARTS_MAX} parts")));
    }
    Ok(Value::List(parts))
}

fn to_number(call: Call<'_>) -> Result<Value, Error> {
    let value = &call.values[0];
    value
        .to_number()
        .map(Value::Number)
        .ok_or_else(|| Error::repeating("to_number: cannot convert string '", &value.to_text(), "'"))
}

/// The parser has put the list of all matched terms before the arguments.
fn matched_terms(call: Call<'_>) -> Result<Value, Error> {
    let wanted = call.values.get(1).and_then(|value| value.to_number()).filter(|count| (1.0..MATCHED_TERMS_MAX).contains(count));
    Ok(match &*call.values[0] {
        Value::List(terms) if !terms.is_empty() => {
            Value::List(terms.iter().take(wanted.unwrap_or(MATCHED_TERMS_MAX) as usize).cloned().collect())
        }
        _ => Value::Null,
    })
}

/// Metres, with two decimals. Each position is a text or two numbers.
fn geodistance(call: Call<'_>) -> Result<Value, Error> {
    let mut values = call.values.iter();
    let mut position = || {
        let first = values.next()?;
        if let Some(longitude) = first.to_number() {
            return Some(Position { longitude, latitude: values.next()?.to_number()? });
        }
        let mut numbers = first.as_text()?.splitn(2, |byte| b", ".contains(byte)).map(|part| parse_f64(part.trim_ascii()));
        Some(Position { longitude: numbers.next()??, latitude: numbers.next()?? })
    };
    match (position(), position(), values.next()) {
        (Some(from), Some(to), None) => Ok(Value::Number((from.distance(to) * 100.0).round() / 100.0)),
        _ => Err(Error::Text("Invalid geo string")),
    }
}
