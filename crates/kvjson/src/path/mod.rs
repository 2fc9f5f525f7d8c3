//! Paths as Redis 8.10 reads them: JSONPath, which begins with `$`, and the legacy form without it. This is not RFC 9535.

mod arithmetic;
mod expression;
mod parse;
mod pattern;
mod query;
mod select;
mod sorted;
mod syntax;
mod value;

use crate::edit::Location;
use crate::error::Error;
use crate::limits::{Budget, Limits};
use crate::node::Node;
use kvguard::{Work, contain};
use select::Walk;
use smallvec::SmallVec;
use syntax::{Segment, Segments};

pub use query::{Query, Selection};

pub type Nodes<'a> = SmallVec<Node<'a>, 2>;
pub type Matches<'a> = SmallVec<(Location, Node<'a>), 1>;

#[derive(Clone, Debug)]
pub struct Path {
    segments: Segments,
    is_legacy: bool,
}

/// What a path names, whether it exists or not.
pub enum Target<'a> {
    Root,
    /// The member with this name of the node at [`Path::parent`].
    Member(&'a [u8]),
    Element,
    /// The path may match several nodes.
    Several,
}

impl Path {
    pub fn parse(text: &str) -> Result<Path, Error> {
        Path::from_bytes(text.as_bytes())
    }

    /// Fails with [`Error::Projection`] for a text that only a [`Query`] can be.
    #[inline]
    pub fn from_bytes(text: &[u8]) -> Result<Path, Error> {
        let mut path = Path { segments: Segments::new(), is_legacy: Path::is_legacy_text(text) };
        let parsed = match text {
            _ if Path::is_root_text(text) => Ok(()),
            _ if path.is_legacy => contain(Work::Path, || parse::legacy(text, &mut path.segments))?,
            _ => contain(Work::Path, || parse::json_path(without_parentheses(text), &mut path.segments))?,
        };
        match parsed {
            Ok(()) => Ok(path),
            Err(error) => Err(refusal(text, error)),
        }
    }

    /// As [`Path::is_legacy`], for a text that need not be valid.
    pub fn is_legacy_text(text: &[u8]) -> bool {
        !matches!(without_parentheses(text), [b'$'] | [b'$', b'.' | b'[', ..])
    }

    pub fn is_root_text(text: &[u8]) -> bool {
        text == b"." || without_parentheses(text) == b"$"
    }

    pub fn is_legacy(&self) -> bool {
        self.is_legacy
    }

    /// Whether the path matches at most one node.
    pub fn is_definite(&self) -> bool {
        self.segments.iter().all(Segment::is_definite)
    }

    /// Whether the path has no wildcard, descent or filter.
    pub fn has_defined_order(&self) -> bool {
        !self.segments.iter().any(|segment| matches!(segment, Segment::Wildcard | Segment::Descent | Segment::Filter(_)))
    }

    pub fn target(&self) -> Target<'_> {
        match self.segments.last() {
            None => Target::Root,
            Some(_) if !self.is_definite() => Target::Several,
            Some(Segment::Name(name)) => Target::Member(name),
            Some(_) => Target::Element,
        }
    }

    /// The path without its last segment.
    pub fn parent(&self) -> Path {
        Path { segments: self.segments[..self.segments.len().saturating_sub(1)].into(), is_legacy: self.is_legacy }
    }

    /// The matching nodes, within a client's budget.
    pub fn select<'a>(&self, root: Node<'a>) -> Result<Nodes<'a>, Error> {
        self.select_within(root, &mut Budget::new(root.size(), &Limits::CLIENT))
    }

    /// The matching nodes. The budget also pays for reading each of them once.
    #[inline]
    pub fn select_within<'a>(&self, root: Node<'a>, budget: &mut Budget) -> Result<Nodes<'a>, Error> {
        let mut nodes = Nodes::new();
        contain(Work::Path, || Walk::new(root, budget).run(&self.segments, |_, node| nodes.push(node)))??;
        Ok(nodes)
    }

    /// As [`Path::select_within`], with the nodes' locations.
    #[inline]
    pub fn locate<'a>(&self, root: Node<'a>, budget: &mut Budget) -> Result<Matches<'a>, Error> {
        let mut matches = Matches::new();
        let keep = |location: &[u32], node| matches.push((Location::from(location), node));
        contain(Work::Path, || Walk::new(root, budget).run(&self.segments, keep))??;
        Ok(matches)
    }
}

#[inline]
fn without_parentheses(mut text: &[u8]) -> &[u8] {
    while let [b'(', inner @ .., b')'] = text {
        text = inner.trim_ascii();
    }
    text
}

/// The error for a text that is no path. `error` says why not.
#[cold]
fn refusal(text: &[u8], error: Error) -> Error {
    if !matches!(error, Error::PathSyntax { .. }) {
        return error;
    }
    match contain(Work::Path, || parse::projection(text)).unwrap_or(Err(Error::Panicked)) {
        Ok(expression) if !expression.calls().is_empty() => Error::Projection,
        Ok(_) | Err(Error::PathSyntax { .. }) => error,
        Err(other) => other,
    }
}
