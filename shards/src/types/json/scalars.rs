//! The commands that change numbers, booleans and strings.

use super::change::{Growth, Update};
use super::replies::{write_count, write_each, write_number, write_text};
use super::syntax::{EXPECTED_STRING, GROWS, KEY, OPTIONAL_PATH, PATH, VALUE, WRITES_AND_SHOWS, operand};
use crate::command::{Arg, ArgKind, Args, Command, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::reply::Reply;
use kvjson::{Edit, Node, Number, View};

const COMPUTES: Spec = Spec { arity: 4, args: &[KEY, PATH, Arg::new("value", ArgKind::Double)], ..WRITES_AND_SHOWS };
/// The difference between the longest and the shortest form of a number.
const NUMBER_GROWTH: Growth = Growth { size: 8, depth: 0 };

pub(crate) static NUMINCRBY: ShardCommand = Command {
    spec: Spec { name: "json.numincrby", summary: "Adds to the JSON numbers at a path.", ..COMPUTES },
    run: |x, a, r| Arithmetic { event: "json.numincrby", ints: i64::checked_add, floats: std::ops::Add::add }.run(x, a, r),
};

pub(crate) static NUMMULTBY: ShardCommand = Command {
    spec: Spec { name: "json.nummultby", summary: "Multiplies the JSON numbers at a path.", ..COMPUTES },
    run: |x, a, r| Arithmetic { event: "json.nummultby", ints: i64::checked_mul, floats: std::ops::Mul::mul }.run(x, a, r),
};

pub(crate) static NUMPOWBY: ShardCommand = Command {
    spec: Spec { name: "json.numpowby", summary: "Raises the JSON numbers at a path to a power.", ..COMPUTES },
    run: |x, a, r| Arithmetic { event: "json.numpowby", ints: checked_power, floats: f64::powf }.run(x, a, r),
};

fn checked_power(base: i64, exponent: i64) -> Option<i64> {
    base.checked_pow(exponent.try_into().ok()?)
}

struct Arithmetic {
    event: &'static str,
    /// For two integers; `None` is an overflow.
    ints: fn(i64, i64) -> Option<i64>,
    floats: fn(f64, f64) -> f64,
}

impl Arithmetic {
    fn run(&self, x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
        // As in Redis, a wrong operand is an error only if a number matches.
        let right = operand(a.at(3)).and_then(|right| right.root().view().as_number().ok_or(Error::Text("bad input number")));
        let results = Update { key: a.at(1), path: a.at(2), event: self.event, growth: NUMBER_GROWTH }.run(x, |value| {
            let result = value.as_number().map(|left| self.compute(left, right.clone()?)).transpose()?;
            Ok(result.map(|result| (Edit::Replace(result.into()), result)))
        })?;
        if r.resp3 {
            write_each(results.each.into_iter(), r, write_number);
        } else if results.is_legacy {
            let missing = Error::Text("ERR Path does not exist or does not contains a number");
            results.write(r, missing, |number, r| write_text(r, |out| number.write(out)))?;
        } else {
            write_text(r, |out| write_list(&results.each, out));
        }
        Ok(())
    }

    fn compute(&self, left: Number, right: Number) -> Result<Number, Error> {
        if let (Number::Int(left), Number::Int(right)) = (left, right) {
            return (self.ints)(left, right).map(Number::Int).ok_or(Error::Text("ERR numeric overflow"));
        }
        let result = (self.floats)(left.to_f64(), right.to_f64());
        result.is_finite().then_some(Number::Float(result)).ok_or(Error::Text("ERR result is not a number"))
    }
}

fn write_list(numbers: &[Option<Number>], out: &mut Vec<u8>) {
    out.push(b'[');
    for (at, number) in numbers.iter().enumerate() {
        out.extend((at > 0).then_some(b','));
        if let Some(number) = number { number.write(out) } else { Node::NULL.write(out) }
    }
    out.push(b']');
}

pub(crate) static TOGGLE: ShardCommand = Command {
    spec: Spec {
        name: "json.toggle",
        since: "2.0.0",
        summary: "Negates the JSON booleans at a path.",
        arity: 3,
        args: &[KEY, PATH],
        ..WRITES_AND_SHOWS
    },
    run: toggle,
};

fn toggle(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let results = Update { key: a.at(1), path: a.at(2), event: "json.toggle", growth: Growth::default() }.run(x, |value| {
        let View::Bool(old) = value else { return Ok(None) };
        Ok(Some((Edit::Replace(Node::bool(!old).to_document()), !old)))
    })?;
    let is_legacy = results.is_legacy;
    results.write(r, Error::Text("ERR Path does not exist or not a bool"), |new, r| {
        if is_legacy { r.bulk(if new { b"true" } else { b"false" }) } else { r.integer(new.into()) }
    })
}

pub(crate) static STRAPPEND: ShardCommand = Command {
    spec: Spec {
        name: "json.strappend",
        summary: "Appends to the JSON strings at a path.",
        arity: -3,
        args: &[KEY, OPTIONAL_PATH, VALUE],
        ..GROWS
    },
    run: strappend,
};

fn strappend(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (path, text) = a.get(3).map_or((&b"."[..], a.at(2)), |text| (a.at(2), text));
    let (tail, growth) = (operand(text), Growth { size: text.len(), depth: 0 });
    let results = Update { key: a.at(1), path, event: "json.strappend", growth }.run(x, |value| {
        let View::Str(head) = value else { return Ok(None) };
        let View::Str(tail) = tail.as_ref().map_err(Error::clone)?.root().view() else { return Err(EXPECTED_STRING) };
        Ok(Some((Edit::Append(tail), head.len() + tail.len())))
    })?;
    results.write(r, Error::Text("ERR Path does not exist or not a string"), write_count)
}
