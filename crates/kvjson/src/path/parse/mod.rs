//! Parsing a path, by recursive descent. Spaces may stand between tokens.
//!
//! ```text
//! segments = { ( "." | ".." ) ( name | "*" | bracket ) | bracket }
//! bracket  = "[" ( "*" | string { "," string } | integer { "," integer } | [integer] ":" [integer] [ ":" [step] ] | "?" any ) "]"
//! ```
//!
//! `filter` has the rule `any`. Errors list what was expected in Redis's words.

mod filter;

use super::expression::Expression;
use super::syntax::{Operand, Segment, Segments, Text};
use crate::error::Error;

/// Filters, parentheses, signs and negations within each other.
const NESTING_MAX: usize = 32;
/// Segments, items of unions, tests, calls and their arguments.
const PARTS_MAX: usize = 100_000;

const END: &str = "EOI, '..'";
const SELECTOR: &str = "'<string>[,<string>,...]', '<number>', ['start:end:steps'], '*'";

/// For a text that begins with `$`.
pub(super) fn json_path(text: &[u8], segments: &mut Segments) -> Result<(), Error> {
    Parser::new(&text[1..], "$").finish(segments)
}

pub(super) fn legacy(text: &[u8], segments: &mut Segments) -> Result<(), Error> {
    if text.starts_with(b".") {
        return Parser::new(text, "$").finish(segments);
    }
    let mut parser = Parser::new(text, "$.");
    segments.push(parser.after_dot()?);
    parser.finish(segments)
}

/// An expression that reads the document through `$`. In parentheses that may be a plain path.
pub(super) fn projection(text: &[u8]) -> Result<Expression, Error> {
    let mut parser = Parser::new(text, "");
    let expression = parser.sum()?.resolve_tilde();
    let has_root = expression.has_operand(|operand| matches!(operand, Operand::Root(_)));
    let has_current = expression.has_operand(|operand| matches!(operand, Operand::Current(_)));
    parser.skip_spaces();
    if parser.rest.is_empty() && has_root && !has_current { Ok(expression) } else { Err(parser.expected(END)) }
}

struct Parser<'a> {
    rest: &'a [u8],
    /// The length of the whole path, written as JSONPath.
    len: usize,
    nesting: usize,
    parts: usize,
}

impl<'a> Parser<'a> {
    fn new(rest: &'a [u8], before: &str) -> Self {
        Parser { rest, len: before.len() + rest.len(), nesting: 0, parts: 0 }
    }

    fn finish(&mut self, segments: &mut Segments) -> Result<(), Error> {
        self.segments(segments)?;
        if self.rest.is_empty() { Ok(()) } else { Err(self.expected(END)) }
    }

    fn segments(&mut self, segments: &mut Segments) -> Result<(), Error> {
        loop {
            if self.eat("..") {
                segments.extend([Segment::Descent, self.after_dot()?]);
            } else if self.eat(".") {
                segments.push(self.after_dot()?);
            } else if self.eat("[") {
                segments.push(self.bracket()?);
            } else {
                return Ok(());
            }
            self.count_part()?;
        }
    }

    #[inline]
    fn after_dot(&mut self) -> Result<Segment, Error> {
        match self.name() {
            Some(name) => Ok(name),
            None if self.eat("*") => Ok(Segment::Wildcard),
            None if self.eat("[") => self.bracket(),
            None => Err(self.expected("<string>, '*'")),
        }
    }

    #[inline]
    fn name(&mut self) -> Option<Segment> {
        self.skip_spaces();
        let name =
            self.take_while(|byte| matches!(byte, b'^'..=b'z' | b'A'..=b'Z' | b'/'..=b':' | b'#'..=b'%' | b'+' | b'-' | b'~'));
        (!name.is_empty()).then(|| Segment::Name(Text::from(name)))
    }

    fn bracket(&mut self) -> Result<Segment, Error> {
        self.skip_spaces();
        let position = self.position();
        let (segment, position, expected) = if self.eat("*") {
            (Segment::Wildcard, position, SELECTOR.trim_end_matches(", '*'"))
        } else if self.eat("?") {
            (Segment::Filter(Box::new(self.any()?)), self.position(), "and, or")
        } else if let Some(name) = self.string() {
            let union = self.union(Segment::Name(name), |parser| parser.string().map(Segment::Name), "<string>")?;
            (union, position, "'<number>', ['start:end:steps']")
        } else {
            match (self.integer(), self.eat(":")) {
                (start, true) => (self.slice(start.unwrap_or(0))?, position - 1, END),
                (Some(index), false) => {
                    let union = self.union(Segment::Index(index), |parser| parser.integer().map(Segment::Index), "'<number>'")?;
                    (union, position, "['start:end:steps']")
                }
                (None, false) => return Err(self.expected(SELECTOR)),
            }
        };
        if self.eat("]") { Ok(segment) } else { Err(Error::PathSyntax { position, expected }) }
    }

    fn union(
        &mut self,
        first: Segment,
        item: fn(&mut Self) -> Option<Segment>,
        expected: &'static str,
    ) -> Result<Segment, Error> {
        self.list(first, ",", |parser| item(parser).ok_or_else(|| parser.expected(expected)), Segment::Union)
    }

    fn slice(&mut self, start: i64) -> Result<Segment, Error> {
        let end = self.integer().unwrap_or(i64::MAX);
        let (has_step, invalid) = (self.eat(":"), self.expected("pos_number"));
        match has_step.then(|| self.integer()).flatten().unwrap_or(1) {
            step @ 1.. => Ok(Segment::Slice { start, end, step: step as usize }),
            _ => Err(invalid),
        }
    }

    /// `first` alone, or joined with the items that follow it.
    fn list<T>(
        &mut self,
        first: T,
        separator: &str,
        item: impl Fn(&mut Self) -> Result<T, Error>,
        join: fn(Vec<T>) -> T,
    ) -> Result<T, Error> {
        let mut items = Vec::new();
        while self.eat(separator) {
            self.count_part()?;
            items.push(item(self)?);
        }
        if items.is_empty() {
            return Ok(first);
        }
        items.insert(0, first);
        Ok(join(items))
    }

    /// A string in single or double quotes. A backslash escapes that quote or a backslash.
    fn string(&mut self) -> Option<Text> {
        self.skip_spaces();
        let (&quote @ (b'"' | b'\''), mut rest) = self.rest.split_first()? else { return None };
        let mut string = Text::new();
        loop {
            match *rest.split_off_first()? {
                b'\\' => string.push(*rest.split_off_first().filter(|byte| [quote, b'\\'].contains(byte))?),
                byte if byte == quote => break,
                byte => string.push(byte),
            }
        }
        str::from_utf8(&string).ok()?;
        self.rest = rest;
        Some(string)
    }

    /// An integer without leading zeros. It saturates.
    fn integer(&mut self) -> Option<i64> {
        self.skip_spaces();
        let (sign, rest) = self.rest.strip_prefix(b"-").map_or((1, self.rest), |rest| (-1, rest));
        let len = match rest.first()? {
            b'0' => 1,
            b'1'..=b'9' => rest.iter().take_while(|byte| byte.is_ascii_digit()).count(),
            _ => return None,
        };
        self.rest = &rest[len..];
        Some(sign * rest[..len].iter().fold(0i64, |int, digit| int.saturating_mul(10).saturating_add((digit - b'0').into())))
    }

    #[inline(always)]
    fn eat(&mut self, token: &str) -> bool {
        self.skip_spaces();
        self.rest.strip_prefix(token.as_bytes()).map(|rest| self.rest = rest).is_some()
    }

    #[inline(always)]
    fn skip_spaces(&mut self) {
        while let [b' ', rest @ ..] = self.rest {
            self.rest = rest;
        }
    }

    #[inline]
    fn take_while(&mut self, accepts: impl Fn(u8) -> bool) -> &'a [u8] {
        let (taken, rest) = self.rest.split_at(self.rest.iter().take_while(|byte| accepts(**byte)).count());
        self.rest = rest;
        taken
    }

    fn count_part(&mut self) -> Result<(), Error> {
        count(&mut self.parts, PARTS_MAX, "parts")
    }

    fn position(&self) -> usize {
        self.len - self.rest.len()
    }

    fn expected(&self, expected: &'static str) -> Error {
        Error::PathSyntax { position: self.position(), expected }
    }
}

fn count(counter: &mut usize, most: usize, what: &'static str) -> Result<(), Error> {
    *counter += 1;
    if *counter > most { Err(Error::PathLimit { most, what }) } else { Ok(()) }
}
