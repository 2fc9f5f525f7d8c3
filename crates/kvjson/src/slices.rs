//! Writing a large document in slices: as text, or as the steps that build it.
//!
//! The position at which to go on is one number, an *offset* below the document's size. A large value's first and last offset
//! belong to its quotes or brackets. Between them lie its bytes or its entries, each entry followed by the document that it links
//! to.

use crate::document::{Document, Large, Paged};
use crate::escape::write_unquoted;
use crate::names::Name;
use crate::node::{Form, Node};
use crate::packed::{Kind, LINK, Packed};
use crate::write::write_name;
use std::ops::Range;

/// A container up to this size is built in one step, and a step appends about this much.
const STEP_SIZE: usize = 32 << 10;
/// A container with a longer path is built in one step too, as each further step would repeat the path.
const STEP_PATH_BYTES_MAX: usize = 256;

/// A step in building a document.
pub enum BuildStep<'a> {
    /// Sets the root or adds a member.
    Set { path: Vec<u8>, value: Node<'a> },
    /// Appends to an array.
    Append { path: Vec<u8>, values: Vec<Node<'a>> },
}

impl Document {
    /// Appends the part of the text that belongs to these offsets. Adjacent ranges from 0 to [`Document::size`] give all of it.
    pub fn write_slice(&self, offsets: Range<usize>, out: &mut Vec<u8>) {
        write_slice(self.root(), 0, &offsets, out);
    }

    /// The first step at or after an offset, and the offset at which to go on. A step appends at most `values_max` values.
    pub fn step(&self, from: usize, values_max: usize) -> Option<(BuildStep<'_>, usize)> {
        let (path, root) = (b"$".to_vec(), self.root());
        match divided(root, path.len()) {
            Some(paged) if from == 0 => Some((BuildStep::Set { path, value: emptied(paged) }, 1)),
            Some(paged) => step_within(paged, &path, 0, from, values_max),
            None => (from == 0).then(|| (BuildStep::Set { path, value: root }, self.size())),
        }
    }
}

/// `base` is the node's first offset.
fn write_slice(node: Node<'_>, base: usize, offsets: &Range<usize>, out: &mut Vec<u8>) {
    let Form::Large(large) = node.0 else {
        return if offsets.contains(&base) {
            node.write(out)
        };
    };
    let [open, close] = node.kind().map_or(*b"\"\"", Kind::brackets);
    out.extend(offsets.contains(&base).then_some(open));
    match large {
        Large::String(string) => {
            let [start, end] = [offsets.start, offsets.end].map(|offset| offset.saturating_sub(base + 1).min(string.len()));
            write_unquoted(&string[start..end], out);
        }
        Large::Paged(paged) => {
            for entry in entries(paged, base, offsets.start).take_while(|entry| entry.start < offsets.end) {
                if entry.start >= offsets.start {
                    out.extend((entry.position > 0).then_some(b','));
                    entry.name.inspect(|name| write_name(*name, out));
                }
                write_slice(entry.value, entry.base, offsets, out);
            }
        }
    }
    out.extend(offsets.contains(&(base + large.size() - 1)).then_some(close));
}

fn step_within<'a>(paged: &'a Paged, path: &[u8], base: usize, from: usize, values_max: usize) -> Option<(BuildStep<'a>, usize)> {
    let (mut values, mut next) = (Vec::new(), from);
    for entry in entries(paged, base, from) {
        let below = divided(entry.value, path.len() + entry.name.map_or(0, |name| name.bytes().len()));
        if entry.start < from {
            match below.and_then(|below| step_within(below, &entry.path(path), entry.base, from, values_max)) {
                None => continue,
                step => return step,
            }
        }
        let value = below.map_or(entry.value, emptied);
        next = if below.is_some() { entry.base } else { entry.end };
        if entry.name.is_some() {
            return Some((BuildStep::Set { path: entry.path(path), value }, next));
        }
        values.push(value);
        if below.is_some() || values.len() >= values_max || next - from >= STEP_SIZE {
            break;
        }
    }
    (!values.is_empty()).then(|| (BuildStep::Append { path: path.to_vec(), values }, next))
}

/// The container, if it is built in several steps.
fn divided(node: Node<'_>, path_bytes: usize) -> Option<&Paged> {
    match node.0 {
        Form::Large(Large::Paged(paged)) if node.size() > STEP_SIZE && path_bytes <= STEP_PATH_BYTES_MAX => Some(paged),
        _ => None,
    }
}

fn emptied(paged: &Paged) -> Node<'_> {
    if paged.kind == Kind::Array { Node::EMPTY_ARRAY } else { Node::EMPTY_OBJECT }
}

struct Entry<'a> {
    position: usize,
    name: Option<Name<'a>>,
    value: Node<'a>,
    /// The first offset of the entry, of its value, and of the next entry.
    start: usize,
    base: usize,
    end: usize,
}

impl Entry<'_> {
    fn path(&self, container: &[u8]) -> Vec<u8> {
        let Some(name) = self.name else { return [container, format!("[{}]", self.position).as_bytes()].concat() };
        let mut path = [container, b"[\""].concat();
        for byte in name.bytes() {
            path.extend(matches!(byte, b'"' | b'\\').then_some(b'\\'));
            path.push(*byte);
        }
        path.extend_from_slice(b"\"]");
        path
    }
}

/// The entries that end after the offset `from`, in a container whose first offset is `base`.
fn entries(paged: &Paged, base: usize, from: usize) -> impl Iterator<Item = Entry<'_>> {
    let of_page = move |at: usize| {
        let (mut rest, mut links) = (&paged.pages[at].bytes[..], paged.pages[at].links.iter());
        let mut end = base + 1 + paged.sizes.start(at);
        (paged.counts.start(at)..paged.counts.start(at + 1)).map(move |position| {
            let (start, before) = (end, rest.len());
            let (name, value) = (paged.kind.read_name(&mut rest), Packed::read(&mut rest));
            let link = if value.tag == LINK { links.next() } else { None };
            end += before - rest.len() + link.map_or(0, Document::size);
            let (value, base) = link.map_or((Node(Form::Packed(value)), start), |link| (link.root(), end - link.size()));
            Entry { position, name, value, start, base, end }
        })
    };
    (paged.sizes.find(from.saturating_sub(base + 1)).0..paged.pages.len())
        .flat_map(of_page)
        .skip_while(move |entry| entry.end <= from)
}
