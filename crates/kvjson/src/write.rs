//! Writing values as JSON text, compact or with the white space that JSON.GET takes.

use crate::document::{Document, Large};
use crate::escape::write_string;
use crate::names::{self, Name};
use crate::node::{Form, Node};
use crate::number::{self, Scalar};
use crate::packed::{self, Kind, Packed};

impl Node<'_> {
    /// Appends the value's text, without white space.
    #[inline]
    pub fn write(self, out: &mut Vec<u8>) {
        match self.0 {
            Form::Packed(value) => write_packed(value, out),
            Form::Large(Large::String(string)) => write_string(string, out),
            Form::Large(Large::Paged(paged)) => write_entries(paged.kind, self.entries(), out),
        }
    }

    pub fn to_text(self) -> Vec<u8> {
        let mut text = Vec::with_capacity(2 * self.size() + 32);
        self.write(&mut text);
        text
    }
}

impl std::fmt::Debug for Node<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.to_text()))
    }
}

impl std::fmt::Debug for Document {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.root().fmt(f)
    }
}

/// Appends the text of an array of these nodes.
pub fn write_list(nodes: &[Node<'_>], out: &mut Vec<u8>) {
    write_entries(Kind::Array, nodes.iter().map(|node| (None, *node)), out);
}

/// What is written for each level of nesting, before each entry, and after a colon.
#[derive(Clone, Copy, Default)]
pub struct Layout<'a> {
    pub indent: &'a [u8],
    pub newline: &'a [u8],
    pub space: &'a [u8],
}

/// Writes text in a [`Layout`]. As paths and layouts can multiply a document's length, it stops when the buffer exceeds a limit.
pub struct Writer<'a> {
    out: &'a mut Vec<u8>,
    layout: Layout<'a>,
    len_max: usize,
    level: usize,
    /// The bytes of the layout that were written, and their limit.
    layout_len: usize,
    layout_len_max: usize,
}

impl<'a> Writer<'a> {
    pub fn new(out: &'a mut Vec<u8>, layout: Layout<'a>, len_max: usize, layout_len_max: usize) -> Self {
        Writer { out, layout, len_max, level: 0, layout_len: 0, layout_len_max }
    }

    /// Whether the buffer, or the layout's part of it, exceeds its limit. The text is then incomplete.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.out.len() > self.len_max || self.layout_len > self.layout_len_max
    }

    #[inline]
    pub fn node(&mut self, node: Node<'_>) {
        match node.kind() {
            Some(kind) if !self.is_compact() => self.container(kind, node.entries(), Self::node),
            _ => node.write(self.out),
        }
    }

    /// An array of these nodes.
    pub fn list(&mut self, nodes: &[Node<'_>]) {
        self.container(Kind::Array, nodes.iter().map(|node| (None, *node)), Self::node);
    }

    /// An object whose values `write` writes.
    pub fn object<'n, T>(&mut self, members: impl Iterator<Item = (&'n [u8], T)>, write: impl Fn(&mut Self, T)) {
        self.container(Kind::Object, members.map(|(name, value)| (Some(Name::Own(name)), value)), write);
    }

    fn container<'n, T>(
        &mut self,
        kind: Kind,
        entries: impl Iterator<Item = (Option<Name<'n>>, T)>,
        write: impl Fn(&mut Self, T),
    ) {
        self.out.push(kind.brackets()[0]);
        self.level += 1;
        for (name, value) in entries {
            if self.is_full() {
                break;
            }
            self.new_line();
            if let Some(name) = name {
                write_name(name, self.out);
                self.out.extend_from_slice(self.layout.space);
                self.layout_len += self.layout.space.len();
            }
            write(self, value);
            self.out.push(b',');
        }
        self.level -= 1;
        if self.out.pop_if(|last| *last == b',').is_some() {
            self.new_line();
        }
        self.out.push(kind.brackets()[1]);
    }

    #[inline]
    fn is_compact(&self) -> bool {
        self.layout.indent.is_empty() && self.layout.newline.is_empty() && self.layout.space.is_empty()
    }

    #[inline]
    fn new_line(&mut self) {
        for part in [self.layout.newline].into_iter().chain(std::iter::repeat_n(self.layout.indent, self.level)) {
            if !part.is_empty() && !self.is_full() {
                self.out.extend_from_slice(part);
                self.layout_len += part.len();
            }
        }
    }
}

/// Appends a name and its colon.
#[inline(always)]
pub(crate) fn write_name(name: Name<'_>, out: &mut Vec<u8>) {
    match name {
        Name::Shared(slot) => out.extend_from_slice(names::label(slot)),
        Name::Own(name) => {
            write_string(name, out);
            out.push(b':');
        }
    }
}

#[inline(always)]
fn write_packed(value: Packed<'_>, out: &mut Vec<u8>) {
    match value.tag {
        ..packed::ARRAY | packed::PLAIN => {
            out.push(b'"');
            out.extend_from_slice(value.payload);
            out.push(b'"');
        }
        packed::ESCAPED => write_string(value.payload, out),
        packed::ARRAY..packed::OBJECT => write_payload(Kind::Array, value.payload, out),
        packed::OBJECT..packed::INT => write_payload(Kind::Object, value.payload, out),
        packed::NUMBERS => write_numbers(value.payload[0], &value.payload[1..], out),
        packed::NULL => out.extend_from_slice(b"null"),
        packed::FALSE => out.extend_from_slice(b"false"),
        packed::TRUE => out.extend_from_slice(b"true"),
        _ => Scalar::read(value).write(out),
    }
}

fn write_payload(kind: Kind, mut rest: &[u8], out: &mut Vec<u8>) {
    out.push(kind.brackets()[0]);
    while !rest.is_empty() {
        if let Some(name) = kind.read_name(&mut rest) {
            write_name(name, out);
        }
        write_packed(Packed::read(&mut rest), out);
        out.push(b',');
    }
    close(kind, out);
}

/// Embeddings are most of what some applications read, so their usual form has a loop of its own.
#[inline(never)]
fn write_numbers(tag: u8, payloads: &[u8], out: &mut Vec<u8>) {
    out.push(b'[');
    if tag == packed::NARROW {
        number::write_singles(payloads.as_chunks().0, out);
    } else {
        for payload in payloads.chunks_exact(packed::width(tag)) {
            Scalar::read(Packed { tag, payload }).write(out);
            out.push(b',');
        }
    }
    close(Kind::Array, out);
}

#[inline(never)]
fn write_entries<'a>(kind: Kind, entries: impl Iterator<Item = (Option<Name<'a>>, Node<'a>)>, out: &mut Vec<u8>) {
    out.push(kind.brackets()[0]);
    for (name, value) in entries {
        if let Some(name) = name {
            write_name(name, out);
        }
        value.write(out);
        out.push(b',');
    }
    close(kind, out);
}

/// Puts the closing bracket in the place of the last entry's comma.
#[inline]
fn close(kind: Kind, out: &mut Vec<u8>) {
    out.pop_if(|last| *last == b',');
    out.push(kind.brackets()[1]);
}
