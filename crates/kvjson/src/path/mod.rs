//! Paths as Redis 8.8 reads them: JSONPath, which begins with `$`, and the legacy form without it. This is not RFC 9535.

mod parse;
mod pattern;
mod select;
mod sorted;
mod syntax;

use crate::edit::Location;
use crate::error::Error;
use crate::limits::{Budget, Limits};
use crate::node::Node;
use kvguard::{Work, contain};
use select::Walk;
use smallvec::SmallVec;
use syntax::{Segment, Segments};

pub type Nodes<'a> = SmallVec<[Node<'a>; 2]>;
pub type Matches<'a> = SmallVec<[(Location, Node<'a>); 1]>;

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

    #[inline]
    pub fn from_bytes(text: &[u8]) -> Result<Path, Error> {
        let mut path = Path { segments: Segments::new(), is_legacy: Path::is_legacy_text(text) };
        match text {
            _ if Path::is_root_text(text) => {}
            _ if path.is_legacy => contain(Work::Path, || parse::legacy(text, &mut path.segments))??,
            _ => contain(Work::Path, || parse::json_path(text, &mut path.segments))??,
        }
        Ok(path)
    }

    /// As [`Path::is_legacy`], for a text that need not be valid.
    pub fn is_legacy_text(text: &[u8]) -> bool {
        !matches!(text, [b'$'] | [b'$', b'.' | b'[', ..])
    }

    pub fn is_root_text(text: &[u8]) -> bool {
        matches!(text, b"$" | b".")
    }

    pub fn is_legacy(&self) -> bool {
        self.is_legacy
    }

    /// Whether the path matches at most one node.
    pub fn is_definite(&self) -> bool {
        self.segments.iter().all(|segment| matches!(segment, Segment::Name(_) | Segment::Index(_)))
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
        let keep = |location: &[u32], node| matches.push((Location::from_slice(location), node));
        contain(Work::Path, || Walk::new(root, budget).run(&self.segments, keep))??;
        Ok(matches)
    }
}
