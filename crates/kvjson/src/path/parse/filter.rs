//! Parsing filters and expressions.
//!
//! ```text
//! any       = all { "||" all }
//! all       = test { "&&" test }
//! test      = { "!" } ( "(" any ")" | sum [ relation sum ] )
//! sum       = product { ( "+" | "-" ) product }
//! product   = signed { ( "*" | "/" | "%" ) signed }
//! signed    = { "+" | "-" } primary { "." function arguments }
//! primary   = "(" sum ")" | function arguments | ( "@" | "$" ) [name] segments [ "~" ] | literal
//! arguments = "(" [ sum { "," sum } ] ")"
//! ```
//!
//! A test in parentheses that turns out to be a sum becomes the first primary of a longer one, so no text is parsed twice.

use super::{NESTING_MAX, Parser, count};
use crate::document::Document;
use crate::error::Error;
use crate::escape::write_string;
use crate::path::expression::{Binary, Expression, Function, Unary};
use crate::path::syntax::{Filter, Operand, Operator, Relation, Segment, Segments};

const OPERAND: &str = "decimal, from_current, from_root, boolean_true, boolean_false, null";
const OPERATORS: [(&str, Operator); 7] = [
    ("==", Operator::Equal),
    ("!=", Operator::NotEqual),
    ("<=", Operator::LessOrEqual),
    (">=", Operator::GreaterOrEqual),
    ("<", Operator::Less),
    (">", Operator::Greater),
    ("=~", Operator::Search),
];
const WORDS: [(&[u8], Relation); 8] = [
    (b"in", Relation::In),
    (b"nin", Relation::NotIn),
    (b"subsetof", Relation::SubsetOf),
    (b"anyof", Relation::AnyOf),
    (b"noneof", Relation::NoneOf),
    (b"size", Relation::Size),
    (b"sizeof", Relation::Size),
    (b"empty", Relation::Empty),
];
const ADDITIVE: [(&str, Binary); 2] = [("+", Binary::Add), ("-", Binary::Subtract)];
const MULTIPLICATIVE: [(&str, Binary); 3] = [("*", Binary::Multiply), ("/", Binary::Divide), ("%", Binary::Remainder)];

impl Parser<'_> {
    pub(super) fn any(&mut self) -> Result<Filter, Error> {
        self.nested(|parser| parser.all().and_then(|first| parser.list(first, "||", Self::all, Filter::any)))
    }

    pub(super) fn sum(&mut self) -> Result<Expression, Error> {
        self.signed(OPERAND).and_then(|first| self.sum_from(first))
    }

    fn all(&mut self) -> Result<Filter, Error> {
        self.test().and_then(|first| self.list(first, "&&", Self::test, Filter::all))
    }

    fn test(&mut self) -> Result<Filter, Error> {
        if self.eat("!") {
            return self.nested(Self::test).map(|inner| Filter::Not(Box::new(inner)));
        }
        let first = if self.eat("(") {
            let inner = self.any()?;
            self.close()?;
            match inner {
                Filter::Exists(operand) => self.methods(Expression::new(operand))?,
                Filter::Holds(expression) => self.methods(expression)?,
                other => return Ok(other),
            }
        } else {
            self.signed("single_filter")?
        };
        let left = self.sum_from(first)?;
        Ok(match self.relation() {
            Some(relation) => Filter::relate(left, relation, self.sum()?),
            None if left.calls().is_empty() => Filter::Exists(left.into_first()),
            None => Filter::Holds(left),
        })
    }

    fn relation(&mut self) -> Option<Relation> {
        if let Some(operator) = self.one_of(&OPERATORS) {
            return Some(Relation::Compare(operator));
        }
        let (word, rest) = split_word(self.rest);
        WORDS.iter().find(|(known, _)| *known == word).map(|(_, relation)| *relation).inspect(|_| self.rest = rest)
    }

    fn sum_from(&mut self, first: Expression) -> Result<Expression, Error> {
        let mut sum = self.product_from(first)?;
        while let Some(operator) = self.one_of(&ADDITIVE) {
            let product = self.signed(OPERAND).and_then(|first| self.product_from(first))?;
            sum = self.call(sum, Function::Binary(operator), vec![product])?;
        }
        Ok(sum)
    }

    fn product_from(&mut self, mut product: Expression) -> Result<Expression, Error> {
        while let Some(operator) = self.one_of(&MULTIPLICATIVE) {
            let factor = self.signed(OPERAND)?;
            product = self.call(product, Function::Binary(operator), vec![factor])?;
        }
        Ok(product)
    }

    fn signed(&mut self, expected: &'static str) -> Result<Expression, Error> {
        self.skip_spaces();
        let is_number = matches!(self.rest, [b'-', b'0'..=b'9', ..]);
        if !is_number && let Some(sign) = self.one_of(&[("+", Unary::Plus), ("-", Unary::Minus)]) {
            let inner = self.nested(|parser| parser.signed(expected))?;
            return self.call(inner, Function::Unary(sign), Vec::new());
        }
        if self.eat("@") {
            self.path(Operand::Current)
        } else if self.eat("$") {
            self.path(Operand::Root)
        } else {
            self.primary(expected).and_then(|primary| self.methods(primary))
        }
    }

    /// Any but a path.
    fn primary(&mut self, expected: &'static str) -> Result<Expression, Error> {
        if self.eat("(") {
            let inner = self.nested(Self::sum)?;
            return self.close().map(|()| inner);
        }
        let Some((function, rest)) = split_function(self.rest) else {
            let invalid = self.expected(expected);
            return self.literal().map(|literal| Expression::new(Operand::Literal(literal))).ok_or(invalid);
        };
        self.rest = rest;
        let mut arguments = self.arguments()?.into_iter();
        match arguments.next() {
            Some(first) => self.call(first, function, arguments.collect()),
            None => self.call(Expression::new(Operand::Literals(Vec::new())), Function::Nothing, Vec::new()),
        }
    }

    /// What follows `@` or `$`, with its methods or its `~`.
    fn path(&mut self, operand: fn(Vec<Segment>) -> Operand) -> Result<Expression, Error> {
        let start = self.rest;
        let mut segments = Segments::new();
        if !self.is_at_operator() {
            segments.extend(self.name().or_else(|| self.eat("*").then_some(Segment::Wildcard)));
        }
        self.segments(&mut segments)?;
        let mut text = &start[..start.len() - self.rest.len()];
        // The last name is a method's if a parenthesis follows.
        if let Some(dot) = text.iter().rposition(|byte| *byte == b'.')
            && !text[..dot].ends_with(b".")
            && split_function(&start[dot + 1..]).is_some_and(|(_, rest)| rest.len() + 1 == self.rest.len())
        {
            segments.pop();
            self.parts -= 1;
            (text, self.rest) = start.split_at(dot);
        }
        let path = operand(segments.into_vec());
        match text.trim_ascii() {
            [.., b'~' | b'.', b'~'] => Ok(Expression::new(path)),
            [.., b'~'] => Ok(Expression::with_tilde(path)),
            _ if self.eat("~") => self.call(Expression::new(path), Function::Keys, Vec::new()),
            _ => self.methods(Expression::new(path)),
        }
    }

    /// Whether an operator and its operand follow `@` or `$`. A name could stand there too, as in `@size > 1`.
    fn is_at_operator(&self) -> bool {
        let mut ahead = Parser::new(self.rest, "");
        let is_operator = match ahead.name() {
            Some(Segment::Name(name)) => {
                matches!(&name[..], b"+" | b"-" | b"/" | b"%") || WORDS.iter().any(|(word, _)| **word == name[..])
            }
            _ => ahead.eat("*"),
        };
        ahead.skip_spaces();
        let begins_operand = |byte: &u8| byte.is_ascii_alphanumeric() || b"@$\"'[{(+-".contains(byte);
        self.rest.starts_with(b" ") && is_operator && ahead.rest.first().is_some_and(begins_operand)
    }

    fn methods(&mut self, mut receiver: Expression) -> Result<Expression, Error> {
        self.skip_spaces();
        while let Some((function, rest)) = self.rest.strip_prefix(b".").and_then(split_function) {
            self.rest = rest;
            let arguments = self.arguments()?;
            receiver = self.call(receiver, function, arguments)?;
            self.skip_spaces();
        }
        Ok(receiver)
    }

    /// What follows the opening parenthesis.
    fn arguments(&mut self) -> Result<Vec<Expression>, Error> {
        let mut arguments = Vec::new();
        while !self.eat(")") {
            if !arguments.is_empty() && !self.eat(",") {
                return Err(self.expected("',', ')'"));
            }
            self.count_part()?;
            arguments.push(self.nested(Self::sum)?);
        }
        Ok(arguments)
    }

    fn call(&mut self, first: Expression, function: Function, arguments: Vec<Expression>) -> Result<Expression, Error> {
        self.count_part().map(|()| first.call(function, arguments))
    }

    fn literal(&mut self) -> Option<Document> {
        if let Some(string) = self.string() {
            return Some(Document::string(string.into_vec()));
        } else if let [b'[' | b'{', ..] = self.rest {
            return self.container();
        }
        let start = self.rest;
        let is_word = ["true", "false", "null"].iter().any(|word| self.eat(word));
        if !is_word && self.integer().is_some() && matches!(self.rest, [b'.', b'0'..=b'9', ..]) {
            self.eat(".");
            self.take_while(|byte| byte.is_ascii_digit());
        }
        Document::parse(&start[..start.len() - self.rest.len()]).ok()
    }

    /// An array or object in JSON, whose strings may also have single quotes.
    fn container(&mut self) -> Option<Document> {
        let mut text = Vec::new();
        let mut depth = 0usize;
        loop {
            let len = match self.rest.first()? {
                b'\'' => {
                    write_string(&self.string()?, &mut text);
                    continue;
                }
                b'"' => quoted_len(self.rest)?,
                byte => {
                    depth = depth + usize::from(b"[{".contains(byte)) - usize::from(b"]}".contains(byte));
                    1
                }
            };
            text.extend_from_slice(self.rest.split_off(..len)?);
            if depth == 0 {
                return Document::parse(&text).ok();
            }
        }
    }

    fn nested<T>(&mut self, parse: impl FnOnce(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        count(&mut self.nesting, NESTING_MAX, "levels of filters and parentheses")?;
        let parsed = parse(self);
        self.nesting -= 1;
        parsed
    }

    fn close(&mut self) -> Result<(), Error> {
        if self.eat(")") { Ok(()) } else { Err(self.expected("and, or")) }
    }

    fn one_of<T: Copy>(&mut self, tokens: &[(&str, T)]) -> Option<T> {
        tokens.iter().find(|(token, _)| self.eat(token)).map(|(_, meaning)| *meaning)
    }
}

fn split_word(text: &[u8]) -> (&[u8], &[u8]) {
    text.split_at(text.iter().take_while(|byte| byte.is_ascii_alphabetic()).count())
}

/// The function whose name and opening parenthesis begin the text, and the rest.
fn split_function(text: &[u8]) -> Option<(Function, &[u8])> {
    let (name, rest) = split_word(text);
    rest.strip_prefix(b"(").and_then(|rest| Some((Function::named(name)?, rest)))
}

/// The length of the JSON string that begins the text, with its quotes.
fn quoted_len(text: &[u8]) -> Option<usize> {
    let mut at = 1;
    loop {
        match text.get(at)? {
            b'"' => return Some(at + 1),
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
}
