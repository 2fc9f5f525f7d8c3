//! Reading a document: borrowed views that hide whether a value is packed or paged.

use crate::document::{Document, Large, Page, Paged, Stored};
use crate::names::Name;
use crate::number::{Number, Scalar};
use crate::packed::{self, Kind, Packed};
use std::collections::vec_deque;

/// A value within a document.
#[derive(Clone, Copy)]
pub struct Node<'a>(pub(crate) Form<'a>);

#[derive(Clone, Copy)]
pub(crate) enum Form<'a> {
    Packed(Packed<'a>),
    Large(&'a Large),
}

/// A node's type and content.
#[derive(Clone, Copy)]
pub enum View<'a> {
    Null,
    Bool(bool),
    Int(i64),
    /// Only above `i64::MAX`.
    Uint(u64),
    /// Always finite.
    Float(f64),
    /// Valid UTF-8.
    Str(&'a [u8]),
    Array(Array<'a>),
    Object(Object<'a>),
}

#[derive(Clone, Copy)]
pub struct Array<'a>(Node<'a>);

#[derive(Clone, Copy)]
pub struct Object<'a>(Node<'a>);

impl Document {
    #[inline]
    pub fn root(&self) -> Node<'_> {
        Node(match &self.0 {
            Stored::Packed(bytes) => Form::Packed(Packed::read(&mut &bytes[..])),
            Stored::Large(large) => Form::Large(large),
        })
    }
}

impl<'a> Node<'a> {
    pub const NULL: Node<'static> = Node::bare(packed::NULL);
    pub const EMPTY_ARRAY: Node<'static> = Node::bare(packed::ARRAY);
    pub const EMPTY_OBJECT: Node<'static> = Node::bare(packed::OBJECT);

    pub fn bool(value: bool) -> Node<'static> {
        Node::bare(if value { packed::TRUE } else { packed::FALSE })
    }

    #[inline]
    pub fn view(self) -> View<'a> {
        match self.0 {
            Form::Packed(value) => match value.tag {
                ..packed::ARRAY | packed::PLAIN | packed::ESCAPED => View::Str(value.payload),
                packed::ARRAY..packed::OBJECT | packed::NUMBERS => View::Array(Array(self)),
                packed::OBJECT..packed::INT => View::Object(Object(self)),
                packed::NULL => View::Null,
                packed::FALSE | packed::TRUE => View::Bool(value.tag == packed::TRUE),
                _ => match Scalar::read(value).number() {
                    Number::Int(int) => View::Int(int),
                    Number::Uint(uint) => View::Uint(uint),
                    Number::Float(float) => View::Float(float),
                },
            },
            Form::Large(Large::String(string)) => View::Str(string),
            Form::Large(Large::Paged(Paged { kind: Kind::Array, .. })) => View::Array(Array(self)),
            Form::Large(Large::Paged(_)) => View::Object(Object(self)),
        }
    }

    /// About the length of the packed form in bytes. O(1).
    pub fn size(self) -> usize {
        match self.0 {
            Form::Packed(value) => 1 + value.payload.len(),
            Form::Large(large) => large.size(),
        }
    }

    /// How many containers are nested in the value, with the value itself. Visits all of it.
    pub fn depth(self) -> usize {
        self.kind().map_or(0, |_| 1 + self.entries().map(|(_, value)| value.depth()).max().unwrap_or(0))
    }

    pub fn to_document(self) -> Document {
        match self.0 {
            Form::Packed(value) => Document::packed(value),
            Form::Large(large) => Document::large(large.clone()),
        }
    }

    /// The node at a [`Location`](crate::Location) below this one.
    pub fn at(self, location: &[u32]) -> Option<Node<'a>> {
        location.iter().try_fold(self, |node, position| node.child(*position as usize))
    }

    const fn bare(tag: u8) -> Node<'static> {
        Node(Form::Packed(Packed { tag, payload: &[] }))
    }

    /// `None` for a scalar.
    #[inline]
    pub(crate) fn kind(self) -> Option<Kind> {
        match self.0 {
            Form::Packed(Packed { tag: packed::NUMBERS, .. }) => Some(Kind::Array),
            Form::Packed(value) => value.kind(),
            Form::Large(Large::Paged(paged)) => Some(paged.kind),
            Form::Large(Large::String(_)) => None,
        }
    }

    /// A container's entries; a scalar has none.
    #[inline]
    pub(crate) fn entries(self) -> Entries<'a> {
        self.entries_from(0)
    }

    /// The entries from a position on, which is at most their number.
    #[inline]
    pub(crate) fn entries_from(self, position: usize) -> Entries<'a> {
        let mut entries = Entries { kind: Kind::Array, shared_tag: None, rest: &[], links: &[], pages: Default::default() };
        match self.0 {
            Form::Packed(Packed { tag: packed::NUMBERS, payload }) => {
                (entries.shared_tag, entries.rest) = (Some(payload[0]), &payload[1 + position * packed::width(payload[0])..]);
            }
            Form::Packed(value) => {
                if let Some(kind) = value.kind() {
                    (entries.kind, entries.rest) = (kind, value.payload);
                    kind.skip(position, &mut entries.rest);
                }
            }
            Form::Large(Large::Paged(paged)) => {
                let (at, within) = paged.counts.find(position);
                (entries.kind, entries.pages) = (paged.kind, paged.pages.range(at..));
                if let Some(page) = entries.pages.next() {
                    entries.rest = &page.bytes;
                    entries.links = &page.links[paged.kind.skip(within, &mut entries.rest)..];
                }
            }
            Form::Large(Large::String(_)) => {}
        }
        entries
    }

    fn count(self) -> usize {
        match self.0 {
            Form::Packed(Packed { tag: packed::NUMBERS, payload }) => (payload.len() - 1) / packed::width(payload[0]),
            Form::Packed(value) => value.kind().map_or(0, |kind| kind.count(value.payload)),
            Form::Large(Large::Paged(paged)) => paged.len(),
            Form::Large(Large::String(_)) => 0,
        }
    }

    fn child(self, position: usize) -> Option<Node<'a>> {
        let entry = match self.0 {
            Form::Packed(value) if value.tag != packed::NUMBERS => self.entries().nth(position),
            _ => self.entries_from(position.min(self.count())).next(),
        };
        entry.map(|(_, value)| value)
    }
}

impl View<'_> {
    #[inline]
    pub fn as_number(self) -> Option<Number> {
        match self {
            View::Int(int) => Some(Number::Int(int)),
            View::Uint(uint) => Some(Number::Uint(uint)),
            View::Float(float) => Some(Number::Float(float)),
            _ => None,
        }
    }

    #[inline]
    pub fn as_f64(self) -> Option<f64> {
        self.as_number().map(Number::to_f64)
    }
}

impl<'a> Array<'a> {
    pub fn len(self) -> usize {
        self.0.count()
    }

    pub fn is_empty(self) -> bool {
        self.iter().next().is_none()
    }

    pub fn get(self, index: usize) -> Option<Node<'a>> {
        self.0.child(index)
    }

    #[inline]
    pub fn iter(self) -> impl Iterator<Item = Node<'a>> + Clone {
        self.0.entries().map(|(_, value)| value)
    }

    /// The elements from an index on.
    pub fn iter_from(self, index: usize) -> impl Iterator<Item = Node<'a>> {
        self.0.entries_from(index.min(self.len())).map(|(_, value)| value)
    }
}

impl<'a> Object<'a> {
    pub fn len(self) -> usize {
        self.0.count()
    }

    pub fn is_empty(self) -> bool {
        self.iter().next().is_none()
    }

    pub fn get(self, name: &[u8]) -> Option<Node<'a>> {
        self.find(name).map(|(_, value)| value)
    }

    /// A member's position and value.
    #[inline]
    pub fn find(self, name: &[u8]) -> Option<(usize, Node<'a>)> {
        if let Form::Large(Large::Paged(paged)) = self.0.0 {
            return paged.position(name).and_then(|position| Some((position, self.0.child(position)?)));
        }
        let is_sought = |other: &[u8]| other.len() == name.len() && other.last() == name.last() && other == name;
        self.iter().enumerate().find_map(|(position, (other, value))| is_sought(other).then_some((position, value)))
    }

    #[inline]
    pub fn iter(self) -> impl Iterator<Item = (&'a [u8], Node<'a>)> + Clone {
        self.0.entries().map(|(name, value)| (name.map_or(&[][..], Name::bytes), value))
    }
}

/// Deep equality. The order of members does not count, and an integer equals no float.
impl PartialEq for Node<'_> {
    fn eq(&self, other: &Self) -> bool {
        match (self.view(), other.view()) {
            (View::Null, View::Null) => true,
            (View::Bool(one), View::Bool(other)) => one == other,
            (View::Str(one), View::Str(other)) => one == other,
            (View::Array(one), View::Array(other)) => one.iter().eq(other.iter()),
            (View::Object(one), View::Object(other)) => {
                one.len() == other.len() && one.iter().all(|(name, value)| other.get(name) == Some(value))
            }
            (one, other) => one.as_number().is_some() && one.as_number() == other.as_number(),
        }
    }
}

/// The names and values of a container.
#[derive(Clone)]
pub(crate) struct Entries<'a> {
    kind: Kind,
    /// The elements' tag in an array of [`packed::NUMBERS`].
    shared_tag: Option<u8>,
    /// What is left of the current page or payload.
    rest: &'a [u8],
    links: &'a [Document],
    pages: vec_deque::Iter<'a, Page>,
}

impl<'a> Iterator for Entries<'a> {
    type Item = (Option<Name<'a>>, Node<'a>);

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            let page = self.pages.next()?;
            (self.rest, self.links) = (&page.bytes, &page.links);
        }
        if let Some(tag) = self.shared_tag {
            let payload = self.rest.split_off(..packed::width(tag))?;
            return Some((None, Node(Form::Packed(Packed { tag, payload }))));
        }
        let (name, value) = (self.kind.read_name(&mut self.rest), Packed::read(&mut self.rest));
        Some((name, if value.tag == packed::LINK { self.links.split_off_first()?.root() } else { Node(Form::Packed(value)) }))
    }
}
