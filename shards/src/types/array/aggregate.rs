//! AROP: one result from the elements of a range.
//!
//! Numbers are C's `long double`, as in Redis, and are combined in the direction of the range. Elements that are not numbers are
//! passed over.

use super::number::Number;
use super::syntax::{END, KEY, READING, START, VALUE, parse_range, word};
use super::value::Array;
use crate::command::{Arg, ArgKind, Args, Command, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::number::LongDouble;
use crate::reply::Reply;

const OPERATIONS: &[Arg] = &[
    word("sum", "SUM"),
    word("min", "MIN"),
    word("max", "MAX"),
    word("and", "AND"),
    word("or", "OR"),
    word("xor", "XOR"),
    Arg::new("match", ArgKind::Block(&[word("match", "MATCH"), VALUE])),
    word("used", "USED"),
];

pub(crate) static AROP: ShardCommand = Command {
    spec: Spec {
        name: "arop",
        summary: "Sums, compares, combines or counts the elements in a range of an array.",
        complexity: "O(N) in the number of elements in the range",
        arity: -5,
        args: &[KEY, START, END, Arg::new("operation", ArgKind::OneOf(OPERATIONS))],
        ..READING
    },
    run: arop,
};

enum Operation<'a> {
    /// The function returns `None` for a result that is not a number.
    Arithmetic(fn(LongDouble, LongDouble) -> Option<LongDouble>),
    /// On the whole parts of the numbers that fit 64 bits.
    Bitwise(fn(i64, i64) -> i64),
    /// Counts the elements with this value, or all.
    Count(Option<&'a [u8]>),
}

fn arop(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let ((from, to), operation) = (parse_range(a)?, parse_operation(x.spec, a.from(4))?);
    let array = x.extension::<Array>(&x.key(a.at(1)))?;
    let values = array.into_iter().flat_map(|array| array.walk(from, to)).map(|(_, value)| value);
    match operation {
        Operation::Arithmetic(combine) => {
            let mut numbers = values.filter_map(number);
            match numbers.next().map(|first| numbers.try_fold(first, combine)) {
                None => r.null(),
                Some(None) => r.bulk(b"nan"),
                Some(Some(result)) => r.bulk(&result.significant_text()),
            }
        }
        Operation::Bitwise(combine) => match values.filter_map(|value| number(value)?.truncated()).reduce(combine) {
            None => r.null(),
            Some(result) => r.integer(result),
        },
        Operation::Count(wanted) => r.integer(values.filter(|value| wanted.is_none_or(|wanted| wanted == *value)).count() as i64),
    }
    Ok(())
}

fn parse_operation<'a>(spec: &Spec, words: Args<'a>) -> Result<Operation<'a>, Error> {
    let operation = match () {
        _ if words.is(0, "sum") => Operation::Arithmetic(LongDouble::unbounded_add),
        _ if words.is(0, "min") => Operation::Arithmetic(|least, next| Some(if next.is_less(least) { next } else { least })),
        _ if words.is(0, "max") => Operation::Arithmetic(|most, next| Some(if most.is_less(next) { next } else { most })),
        _ if words.is(0, "and") => Operation::Bitwise(|left, right| left & right),
        _ if words.is(0, "or") => Operation::Bitwise(|left, right| left | right),
        _ if words.is(0, "xor") => Operation::Bitwise(|left, right| left ^ right),
        _ if words.is(0, "used") => Operation::Count(None),
        _ if words.is(0, "match") && words.len() == 2 => return Ok(Operation::Count(Some(words.at(1)))),
        _ if words.is(0, "match") => return Err(Error::Text("ERR MATCH requires a value argument")),
        _ => return Err(Error::Text("ERR unknown operation")),
    };
    if words.len() == 1 { Ok(operation) } else { Err(Error::wrong_arity(spec.name)) }
}

fn number(value: &[u8]) -> Option<LongDouble> {
    match Number::of(value) {
        Some(Number::Integer(integer)) => Some(integer.into()),
        Some(Number::Double(double)) => LongDouble::from_finite(double),
        None => LongDouble::parse(value),
    }
}

#[cfg(test)]
mod tests {
    use crate::family::testing::Session;

    /// The replies to SUM, MIN, MAX and XOR, without the lengths of strings.
    fn results(values: &str) -> String {
        let mut s = Session::new();
        s.run(&format!("ARSET a 0 {values}"));
        let result = |operation| s.run(&format!("AROP a 0 9 {operation}")).rsplit(' ').next().unwrap().to_owned();
        ["SUM", "MIN", "MAX", "XOR"].map(result).join(" ")
    }

    #[test]
    fn numbers_are_long_doubles() {
        for (values, expected) in [
            ("x 5 3", "8 3 5 :6"),
            ("x nan", "$-1 $-1 $-1 $-1"),
            ("0.1 0.2", "0.3 0.1 0.2 :0"),
            ("-1.5 0x10", "14.5 -1.5 16 :-17"),
            ("3.141592653589793 0.1", "3.2415926535897931 0.1 3.1415926535897931 :3"),
            ("-0.0 0", "0 -0 -0 :0"),
            ("inf -inf", "nan -inf inf $-1"),
            ("1.1e4932 1.1e4932", "inf 1.1e+4932 1.1e+4932 $-1"),
            ("9223372036854775807 1", "9.2233720368547758e+18 1 9.2233720368547758e+18 :9223372036854775806"),
            ("9223372036854775807.5 0.00001", "9.2233720368547758e+18 1e-05 9.2233720368547758e+18 :0"),
        ] {
            assert_eq!(results(values), expected, "{values}");
        }
    }

    #[test]
    fn operations_take_a_range() {
        Session::new().check(&[
            ("ARSET a 0 1e30 -1e30 1 6 3 6", ":6"),
            ("AROP a 0 2 SUM", "$1 1"),
            ("AROP a 2 0 SUM", "$1 0"),
            ("AROP a 3 9 AND", ":2"),
            ("AROP a 3 9 OR", ":7"),
            ("AROP a 1 99 USED", ":5"),
            ("AROP a 0 9 MATCH 6", ":2"),
            ("AROP missing 0 9 USED", ":0"),
            ("AROP a 0 9 MATCH", "-ERR MATCH requires a value argument"),
            ("AROP a 0 9 SUM 1", "-ERR wrong number of arguments for 'arop' command"),
            ("AROP a 0 9 MEAN", "-ERR unknown operation"),
        ]);
    }
}
