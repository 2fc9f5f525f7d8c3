//! Parses an expression by precedence climbing.
//!
//! From the weakest operator to the strongest: `||`, `&&`, `!`, comparisons, `+ -`, `* / %`, `^`, a sign.

use super::functions::Function;
use super::tree::{Expression, Operator};
use super::value::{Text, Value};
use kvshard::number::parse_f64;
use kvshard::version::Change;
use kvshard::{Error, Version};
use std::cmp::Ordering;
use std::ops::RangeInclusive;

/// Bounds the recursion of parsing, evaluating and dropping.
const DEPTH_MAX: usize = 64;
const BYTES_MAX: usize = 256 << 10;

/// The property that the function `matched_terms` reads. No expression can name it.
pub(crate) const MATCHED_TERMS: &[u8] = b"matched_terms()";

const COMPARISON: u8 = 3;
const POWER: u8 = 6;
const SIGN: u8 = 7;
const TIMES: Operator = Operator::Arithmetic(|left, right| left * right);

/// With their precedence. A symbol stands before its own prefixes.
const OPERATORS: [(&str, u8, Operator); 14] = [
    ("||", 1, Operator::Or),
    ("&&", 2, Operator::And),
    ("==", COMPARISON, Operator::Equal { empty_is_zero: false }),
    ("!=", COMPARISON, Operator::NotEqual { empty_is_zero: false }),
    ("<=", COMPARISON, Operator::Order(Ordering::is_le)),
    (">=", COMPARISON, Operator::Order(Ordering::is_ge)),
    ("<", COMPARISON, Operator::Order(Ordering::is_lt)),
    (">", COMPARISON, Operator::Order(Ordering::is_gt)),
    ("+", 4, Operator::Arithmetic(|left, right| left + right)),
    ("-", 4, Operator::Arithmetic(|left, right| left - right)),
    ("*", 5, TIMES),
    ("/", 5, Operator::Arithmetic(|left, right| left / right)),
    ("%", 5, Operator::Arithmetic(|left, right| left % right)),
    ("^", POWER, Operator::Arithmetic(f64::powf)),
];

fn before_redis_8(symbol: &str) -> Option<Operator> {
    match symbol {
        "/" => Some(Operator::Arithmetic(|left, right| if right == 0.0 { f64::NAN } else { left / right })),
        "==" => Some(Operator::Equal { empty_is_zero: true }),
        "!=" => Some(Operator::NotEqual { empty_is_zero: true }),
        _ => None,
    }
}

/// Gives the column of a property.
type Resolve<'a> = &'a mut dyn FnMut(&[u8]) -> Result<usize, Error>;

pub(crate) fn parse(text: &[u8], version: Version, resolve: Resolve<'_>) -> Result<Expression, Error> {
    if text.len() > BYTES_MAX {
        return Err(Error::Owned(format!("An expression is limited to {BYTES_MAX} bytes")));
    }
    let mut parser = Parser { text, rest: text.trim_ascii_start(), depth: 0, version, resolve };
    let expression = parser.expression(0)?;
    if parser.rest.is_empty() { Ok(expression) } else { Err(parser.syntax_error()) }
}

struct Parser<'a> {
    text: &'a [u8],
    /// Starts at the next token.
    rest: &'a [u8],
    depth: usize,
    version: Version,
    resolve: Resolve<'a>,
}

impl<'a> Parser<'a> {
    /// Reads up to an operator whose precedence is below `weakest`.
    fn expression(&mut self, weakest: u8) -> Result<Expression, Error> {
        if self.depth > DEPTH_MAX {
            return Err(Error::Owned(format!("An expression is limited to {DEPTH_MAX} levels of nesting")));
        }
        self.depth += 1;
        let (first, mut rest) = (self.operand()?, Vec::new());
        while let Some(&(symbol, precedence, operator)) =
            OPERATORS.iter().find(|(symbol, precedence, _)| *precedence >= weakest && self.accept(symbol))
        {
            let operator =
                if self.version.has(Change::StrictExpressions) { operator } else { before_redis_8(symbol).unwrap_or(operator) };
            rest.push((operator, self.expression(if precedence == POWER { POWER } else { precedence + 1 })?));
        }
        self.depth -= 1;
        Ok(if rest.is_empty() { first } else { Expression::Chain(Box::new(first), rest) })
    }

    fn operand(&mut self) -> Result<Expression, Error> {
        match self.rest.first().copied() {
            _ if self.accept("(") => self.expression(0).and_then(|inner| self.expect(")").map(|()| inner)),
            _ if self.accept("!") => self.expression(COMPARISON).map(|operand| Expression::Not(Box::new(operand))),
            _ if self.accept("+") => self.expression(SIGN),
            _ if self.accept("-") => self.expression(SIGN).map(negated),
            _ if self.accept("@") => self.name().and_then(|name| self.property(&name)),
            Some(quote @ (b'"' | b'\'')) => self.string(quote),
            Some(b'0'..=b'9' | b'.') => self.number(),
            _ => self.symbol(),
        }
    }

    /// A constant or a call.
    fn symbol(&mut self) -> Result<Expression, Error> {
        let name = self.name()?;
        if !self.accept("(") {
            return match &name.to_ascii_lowercase()[..] {
                b"null" => Ok(Expression::Literal(Value::Null)),
                b"inf" => Ok(Expression::Literal(Value::Number(f64::INFINITY))),
                _ => Err(Error::repeating("Unknown symbol '", &name, "'")),
            };
        }
        let mut operands = Vec::new();
        while !self.accept(")") {
            if !operands.is_empty() {
                self.expect(",")?;
            }
            operands.push(self.expression(0)?);
        }
        self.call(&name, operands)
    }

    fn call(&mut self, name: &[u8], mut operands: Vec<Expression>) -> Result<Expression, Error> {
        let given = operands.len();
        if name.eq_ignore_ascii_case(b"exists") {
            let [operand] = operands.try_into().map_err(|_| arity_error("exists", &(1..=1), given))?;
            return Ok(Expression::Exists(Box::new(operand)));
        }
        if name.eq_ignore_ascii_case(b"case") {
            return operands.try_into().map(Expression::Case).map_err(|_| arity_error("case", &(3..=3), given));
        }
        let function = Function::named(name).ok_or_else(|| Error::repeating("Unknown function name '", name, "'"))?;
        if !function.arity.contains(&given) {
            return Err(arity_error(function.name, &function.arity, given));
        }
        if function.name == "matched_terms" {
            operands.insert(0, self.property(MATCHED_TERMS)?);
        }
        Ok(Expression::Call(function, operands))
    }

    fn property(&mut self, name: &[u8]) -> Result<Expression, Error> {
        Ok(Expression::Property { column: (self.resolve)(name)?, name: name.into() })
    }

    fn name(&mut self) -> Result<Text, Error> {
        let (name, len) = unescape(self.rest, |byte| byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii());
        self.advance(len);
        if len == 0 { Err(self.syntax_error()) } else { Ok(name) }
    }

    fn string(&mut self, quote: u8) -> Result<Expression, Error> {
        let (text, len) = unescape(&self.rest[1..], |byte| byte != quote);
        if len + 2 > self.rest.len() {
            return Err(self.syntax_error());
        }
        self.advance(len + 2);
        Ok(Expression::Literal(Value::Text(text)))
    }

    fn number(&mut self) -> Result<Expression, Error> {
        let continues = |pair: &&[u8]| matches!(pair, [_, b'0'..=b'9' | b'.' | b'e' | b'E'] | [b'e' | b'E', b'+' | b'-']);
        let len = 1 + self.rest.windows(2).take_while(continues).count();
        let number = parse_f64(&self.rest[..len]).ok_or_else(|| self.syntax_error())?;
        self.advance(len);
        Ok(Expression::Literal(Value::Number(number)))
    }

    fn expect(&mut self, symbol: &str) -> Result<(), Error> {
        if self.accept(symbol) { Ok(()) } else { Err(self.syntax_error()) }
    }

    fn accept(&mut self, symbol: &str) -> bool {
        let is_next = self.rest.starts_with(symbol.as_bytes());
        if is_next {
            self.advance(symbol.len());
        }
        is_next
    }

    fn advance(&mut self, len: usize) {
        self.rest = self.rest[len..].trim_ascii_start();
    }

    fn syntax_error(&self) -> Error {
        let near = self.rest.split(u8::is_ascii_whitespace).next().unwrap_or_default();
        Error::repeating(&format!("Syntax error at offset {} near '", self.text.len() - self.rest.len()), near, "'")
    }
}

/// The bytes at the start of `text` that belong to a token or are escaped, and their length with the backslashes.
fn unescape(text: &[u8], belongs: impl Fn(u8) -> bool) -> (Text, usize) {
    let (mut token, mut len) = (Text::new(), 0);
    loop {
        let (byte, width) = match text[len..] {
            [b'\\', byte, ..] if byte.is_ascii_punctuation() || byte.is_ascii_whitespace() => (byte, 2),
            [byte, ..] if belongs(byte) => (byte, 1),
            _ => return (token, len),
        };
        token.push(byte);
        len += width;
    }
}

fn negated(operand: Expression) -> Expression {
    Expression::Chain(Box::new(operand), vec![(TIMES, Expression::Literal(Value::Number(-1.0)))])
}

fn arity_error(name: &str, arity: &RangeInclusive<usize>, given: usize) -> Error {
    let (min, max) = (arity.start(), arity.end());
    let expected = if min == max { min.to_string() } else { format!("between {min} and {max}") };
    Error::Owned(format!("Function '{name}' expects {expected} arguments, but got {given}"))
}

#[cfg(test)]
mod tests {
    use super::super::functions::{FUNCTIONS, PARTS_MAX};
    use super::super::time::FORMAT_BYTES_MAX;
    use super::super::tree::{WORK_BYTES_MAX, Work};
    use super::*;
    use proptest::prelude::*;

    /// Every property has the value `property`.
    fn evaluate(text: &str, property: Value) -> String {
        let value = parse(text.as_bytes(), Version::DEFAULT, &mut |_| Ok(0))
            .and_then(|tree| Ok(tree.evaluate(&[property], &mut Work::default())?.into_owned()));
        value.map_or_else(|error| error.text().into_owned(), |value| String::from_utf8_lossy(&value.to_text()).into_owned())
    }

    #[test]
    fn operators_need_no_spaces() {
        for (text, want) in [
            ("1+2*3^2", "19"),
            ("1/0", "nan"),
            ("''==0", "1"),
            ("2+''", "2"),
            ("substr('ab',-9,1)", ""),
            ("year('')", "1970"),
            ("@n-1-1", "3"),
            ("-@n+.5", "-4.5"),
            ("1e+1-1", "9"),
            ("!@n<1&&inf>@a\\-b", "1"),
        ] {
            assert_eq!(evaluate(text, Value::Number(5.0)), want, "{text}");
        }
    }

    #[test]
    fn an_operand_that_does_not_count_is_not_evaluated() {
        for (text, want) in [("case(exists(@n), @n, 'no')", "no"), ("case(1, 2, @n)", "2"), ("1 || @n", "1"), ("0 && @n", "0")] {
            assert_eq!(evaluate(text, Value::Missing), want, "{text}");
        }
    }

    #[test]
    fn nesting_and_length_are_limited() {
        for (open, close) in [("(", ")"), ("abs(", ")"), ("!", ""), ("-", ""), ("1^", "")] {
            let nested = |depth| evaluate(&format!("{}1{}", open.repeat(depth), close.repeat(depth)), Value::Null);
            assert_eq!(nested(DEPTH_MAX), "1");
            assert!(nested(DEPTH_MAX + 1).contains("levels of nesting"));
        }
        let sum = "+1".repeat(BYTES_MAX / 2);
        assert_eq!(evaluate(&sum, Value::Null), (BYTES_MAX / 2).to_string());
        assert!(evaluate(&(sum + " "), Value::Null).contains("is limited"));
    }

    #[test]
    fn the_size_of_values_is_limited() {
        let of = |text: &str, unit: &str, count| evaluate(text, Value::text(unit.repeat(count).as_bytes()));
        assert_eq!(of(&["!@s"; 63].join("||"), "x", WORK_BYTES_MAX / 64), "0");
        assert!(of(&["!@s"; 64].join("||"), "x", WORK_BYTES_MAX / 64).contains("are limited"));
        assert_eq!(of("!split(@s)", "x,", PARTS_MAX), "0");
        assert!(of("!split(@s)", "x,", PARTS_MAX + 1).contains("is limited"));
        assert_eq!(of("!timefmt(0, @s)", "x", FORMAT_BYTES_MAX), "0");
        assert!(of("!timefmt(0, @s)", "x", FORMAT_BYTES_MAX + 1).contains("is limited"));
        assert_eq!(of("contains(@s, substr(@s, 0, 100000))", "x", 200_000), "100001");
    }

    proptest! {
        #[test]
        fn no_text_panics(text in r#"([-+*/%^!<>=(),@'"\\ .e0-9é]|&&|abs\(|case\(|exists\(|@a){0,12}"#) {
            evaluate(&text, Value::Missing);
        }

        #[test]
        fn no_operands_panic(
            operands in prop::collection::vec(r"-?(0|1|2|1e9|8e12|1e19|inf)|0/0|NULL|split\('a,b'\)|'(%[ -&(-~]|[a1, é]){0,4}'", 4),
        ) {
            for function in &FUNCTIONS {
                for count in function.arity.clone().take_while(|count| *count <= 4) {
                    evaluate(&format!("{}({})", function.name, operands[..count].join(",")), Value::Null);
                }
            }
        }
    }
}
