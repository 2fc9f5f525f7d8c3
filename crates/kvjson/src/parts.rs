//! Reading a JSON text that is too long to hold beside its document.
//!
//! jiter needs its whole input, so this file follows the brackets and commas, and gives jiter one name or scalar at a time.

use crate::build::{Builder, Container};
use crate::document::Document;
use crate::limits::Limits;
use crate::packed::Kind;
use crate::parse::add_value;
use jiter::Jiter;

impl Document {
    /// Reads a text that `more` appends to a buffer in parts; it returns false with the last one. `None` if the text is invalid.
    pub fn parse_parts(more: &mut dyn FnMut(&mut Vec<u8>) -> bool, limits: &Limits) -> Option<Document> {
        let mut text = Text { more, has_more: true, window: Vec::new(), at: 0 };
        let mut builder = Builder::new(0, limits, None);
        text.value(&mut builder, None)?;
        text.peek().is_none().then(|| builder.finish())
    }
}

struct Text<'a> {
    more: &'a mut dyn FnMut(&mut Vec<u8>) -> bool,
    has_more: bool,
    window: Vec<u8>,
    /// Where the unread bytes of `window` begin.
    at: usize,
}

impl Text<'_> {
    /// The builder limits the depth of the recursion.
    fn value(&mut self, builder: &mut Builder<'_>, mut parent: Option<&mut Container>) -> Option<()> {
        let (kind, end) = match self.peek()? {
            b'[' => (Kind::Array, b']'),
            b'{' => (Kind::Object, b'}'),
            _ => return add_value(self.scalar()?, builder, parent),
        };
        self.at += 1;
        let container = &mut builder.open(parent.as_deref_mut(), kind).ok()?;
        let mut has_entry = self.peek()? != end;
        while has_entry {
            if kind == Kind::Object {
                builder.name(container, Jiter::new(self.scalar()?).next_str().ok()?);
                self.skip(b':')?;
            }
            self.value(builder, Some(container))?;
            has_entry = self.skip(b',').is_some();
        }
        self.skip(end)?;
        builder.close(parent, container).ok()
    }

    /// Takes a string with its quotes, or whatever precedes the next separator.
    fn scalar(&mut self) -> Option<&[u8]> {
        let mut len = 1;
        if self.peek()? == b'"' {
            loop {
                let byte = self.byte(len)?;
                len += 1 + usize::from(byte == b'\\');
                if byte == b'"' {
                    break;
                }
            }
        } else {
            while self.byte(len).is_some_and(|byte| !matches!(byte, b',' | b']' | b'}')) {
                len += 1;
            }
        }
        self.at += len;
        Some(&self.window[self.at - len..self.at])
    }

    fn skip(&mut self, expected: u8) -> Option<()> {
        (self.peek()? == expected).then(|| self.at += 1)
    }

    /// Skips white space, and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        while matches!(self.byte(0)?, b' ' | b'\t' | b'\n' | b'\r') {
            self.at += 1;
        }
        self.byte(0)
    }

    /// The unread byte with this number; `None` behind the text.
    #[inline]
    fn byte(&mut self, number: usize) -> Option<u8> {
        while self.at + number >= self.window.len() && self.has_more {
            self.window.drain(..std::mem::take(&mut self.at));
            self.has_more = (self.more)(&mut self.window);
        }
        self.window.get(self.at + number).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_give_what_the_whole_text_gives_also_if_it_is_damaged() {
        let text = br#" {"a\"": [1, -0 ,2.5e3,18446744073709551615,[ ],{}], "b" :{"c":null,"c":true},"":"x\\\u00e9,]"} "#;
        let removed = (0..text.len()).map(|at| [&text[..at], &text[at + 1..]].concat());
        let doubled = (0..text.len()).map(|at| [&text[..=at], &text[at..]].concat());
        let cut = (0..=text.len()).map(|at| text[..at].to_vec());
        for text in removed.chain(doubled).chain(cut).chain([b"12".to_vec(), b"[".repeat(100_000)]) {
            let whole = Document::parse(&text).ok().map(|document| document.root().to_text());
            for len in [1, 7] {
                let mut parts = text.chunks(len);
                let mut more = |window: &mut Vec<u8>| parts.next().inspect(|part| window.extend_from_slice(part)).is_some();
                let found = Document::parse_parts(&mut more, &Limits::CLIENT).map(|document| document.root().to_text());
                assert_eq!(found, whole, "{}", text.escape_ascii());
            }
        }
    }
}
