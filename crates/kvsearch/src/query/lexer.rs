//! Splits a query into tokens. The longest token wins, and a character that starts none is skipped like a space.

use kvshard::Error;

/// The most tokens of a query. Parsing is not sliced, and takes some tens of milliseconds at this limit.
pub(crate) const TOKENS_MAX: usize = 1 << 17;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Class {
    Word,
    Number,
    Quoted,
    /// `w'...'`
    Wildcard,
    /// `$name`
    Parameter,
    /// `@name`
    Field,
    /// `==`, `!=`, `<`, `<=`, `>` or `>=`, behind a field.
    Comparison,
    /// `=>`
    Arrow,
    Sign(u8),
    End,
}

#[derive(Clone, Copy)]
pub(crate) struct Token<'a> {
    pub class: Class,
    /// Without quotes, stars, `$` and `@`, but with its escapes.
    pub text: &'a [u8],
    /// Whether a `*` stands directly before it, and directly behind it.
    pub stars: (bool, bool),
    pub offset: usize,
}

pub(crate) struct Tokens<'a> {
    /// The last is [`Class::End`].
    list: Vec<Token<'a>>,
    next: usize,
}

impl<'a> Tokens<'a> {
    pub(crate) fn new(query: &'a [u8], dialect: u8) -> Result<Self, Error> {
        let (mut list, mut offset) = (Vec::<Token<'a>>::with_capacity(16), 0);
        let mut lexer = Lexer { dialect, unclosed: Vec::new() };
        while offset < query.len() {
            let rest = &query[offset..];
            let before = usize::from(rest[0] == b'*');
            if let Some((class, text, len)) = lexer.term(&rest[before..]) {
                let stars = (before == 1, rest.get(before + len) == Some(&b'*'));
                list.push(Token { class, text, stars, offset });
                offset += before + len + usize::from(stars.1);
            } else if let Some((class, len)) = lexer.operator(rest, list.last().map(|last| last.class)) {
                list.push(Token { class, text: &rest[usize::from(class == Class::Field)..len], stars: (false, false), offset });
                offset += len;
            } else {
                offset += 1;
            }
            if list.len() > TOKENS_MAX {
                return Err(Error::Owned(format!("The query has more than {TOKENS_MAX} tokens")));
            }
        }
        list.push(Token {
            class: Class::End,
            text: &[],
            stars: (false, false),
            offset: list.last().map_or(0, |last| last.offset),
        });
        Ok(Tokens { list, next: 0 })
    }

    pub(crate) fn peek(&self) -> Token<'a> {
        self.ahead(0)
    }

    pub(crate) fn ahead(&self, count: usize) -> Token<'a> {
        self.list[(self.next + count).min(self.list.len() - 1)]
    }

    pub(crate) fn take(&mut self) -> Token<'a> {
        let token = self.peek();
        self.next += usize::from(token.class != Class::End);
        token
    }

    /// Takes the next token if it is this sign.
    pub(crate) fn accept(&mut self, sign: u8) -> bool {
        let is_next = self.peek().class == Class::Sign(sign);
        self.next += usize::from(is_next);
        is_next
    }

    pub(crate) fn accept_keyword(&mut self, keyword: &str) -> bool {
        let is_next = self.peek().is(&[Class::Word]) && self.peek().text.eq_ignore_ascii_case(keyword.as_bytes());
        self.next += usize::from(is_next);
        is_next
    }

    /// Takes `=>` and the bracket if they are next.
    pub(crate) fn accept_arrow(&mut self, bracket: u8) -> bool {
        let is_next = self.peek().class == Class::Arrow && self.ahead(1).class == Class::Sign(bracket);
        self.next += 2 * usize::from(is_next);
        is_next
    }

    pub(crate) fn require(&mut self, sign: u8) -> Result<(), Error> {
        self.one_of(&[Class::Sign(sign)]).map(drop)
    }

    pub(crate) fn one_of(&mut self, classes: &[Class]) -> Result<Token<'a>, Error> {
        if self.peek().is(classes) { Ok(self.take()) } else { Err(self.syntax_error()) }
    }

    /// The error for the next token. It names the last token that is no sign.
    pub(crate) fn syntax_error(&self) -> Error {
        let near =
            self.list[..=self.next].iter().rfind(|token| !matches!(token.class, Class::Sign(_) | Class::Comparison | Class::End));
        Token { text: near.map_or(&[], |near| near.text), ..self.peek() }.error("Syntax error")
    }
}

impl Token<'_> {
    /// Whether the token has one of the classes, and no star.
    pub(crate) fn is(self, classes: &[Class]) -> bool {
        classes.contains(&self.class) && self.stars == (false, false)
    }

    pub(crate) fn error(self, message: &str) -> Error {
        Error::repeating(&format!("{message} at offset {} near ", self.offset), self.text, "")
    }
}

/// Removes the backslashes that precede punctuation or white space.
pub(crate) fn unescape(text: &[u8]) -> Vec<u8> {
    let (mut plain, mut at) = (Vec::with_capacity(text.len()), 0);
    while at < text.len() {
        at += usize::from(is_escape(&text[at..]));
        plain.push(text[at]);
        at += 1;
    }
    plain
}

struct Lexer {
    dialect: u8,
    /// The quotes that the rest of the query does not close.
    unclosed: Vec<u8>,
}

impl Lexer {
    /// A token that may have stars: its class, text and length.
    fn term<'a>(&mut self, rest: &'a [u8]) -> Option<(Class, &'a [u8], usize)> {
        let quoted = match rest {
            [b'w', b'\'', ..] if self.dialect > 1 => self.quoted(&rest[1..]).map(|text| (Class::Wildcard, text, text.len() + 3)),
            [quote, ..] if *quote == b'"' || (*quote == b'\'' && self.dialect > 1) => {
                self.quoted(rest).map(|text| (Class::Quoted, text, text.len() + 2))
            }
            [b'$', name @ ..] => Some(word_len(name)).filter(|&len| len > 0).map(|len| (Class::Parameter, &name[..len], len + 1)),
            _ => None,
        };
        quoted.or_else(|| {
            let (word, number) = (word_len(rest), self.number_len(rest));
            let len = word.max(number);
            (len > 0).then(|| (if word > number { Class::Word } else { Class::Number }, &rest[..len], len))
        })
    }

    fn operator(&self, rest: &[u8], previous: Option<Class>) -> Option<(Class, usize)> {
        let may_compare = self.dialect > 1 && previous == Some(Class::Field);
        match rest {
            [b'@', name @ ..] => Some(word_len(name)).filter(|&len| len > 0).map(|len| (Class::Field, len + 1)),
            [b'=', b'>', ..] => Some((Class::Arrow, 2)),
            [b'=' | b'!' | b'<' | b'>', b'=', ..] if may_compare => Some((Class::Comparison, 2)),
            [b'<' | b'>', ..] if may_compare => Some((Class::Comparison, 1)),
            [sign, ..] if b"()[]{}|-~*%:;\"".contains(sign) => Some((Class::Sign(*sign), 1)),
            _ => None,
        }
    }

    /// The text between the quote at the start and the next one without a backslash.
    fn quoted<'a>(&mut self, rest: &'a [u8]) -> Option<&'a [u8]> {
        if self.unclosed.contains(&rest[0]) {
            return None;
        }
        let mut end = 1;
        while let Some(&byte) = rest.get(end) {
            if byte == rest[0] {
                return Some(&rest[1..end]);
            }
            end += 1 + usize::from(byte == b'\\');
        }
        self.unclosed.push(rest[0]);
        None
    }

    fn number_len(&self, rest: &[u8]) -> usize {
        let has = |at: usize, bytes: &[u8]| rest.get(at).is_some_and(|byte| bytes.contains(byte));
        let digits = |at: usize| rest.iter().skip(at).take_while(|byte| byte.is_ascii_digit()).count();
        let start = usize::from(has(0, if self.dialect > 1 { b"+-" } else { b"-" }));
        if rest[start..start + word_len(&rest[start..])].eq_ignore_ascii_case(b"inf") {
            return start + 3;
        }
        let mut end = start + digits(start);
        let sides = usize::from(end > start) + usize::from(digits(end + 1) > 0);
        if has(end, b".") && (sides == 2 || (sides == 1 && self.dialect > 1)) {
            end += 1 + digits(end + 1);
        }
        let exponent = end + 1 + usize::from(has(end + 1, b"+-"));
        match end > start {
            true if has(end, b"eE") && digits(exponent) > 0 => exponent + digits(exponent),
            true => end,
            false => 0,
        }
    }
}

fn word_len(text: &[u8]) -> usize {
    let mut len = 0;
    loop {
        len += match text.get(len) {
            Some(&byte) if byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii() => 1,
            _ if is_escape(&text[len..]) => 2,
            _ => return len,
        };
    }
}

fn is_escape(text: &[u8]) -> bool {
    matches!(text, [b'\\', next, ..] if next.is_ascii_punctuation() || next.is_ascii_whitespace())
}
