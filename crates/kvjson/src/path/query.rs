//! What JSON.GET, JSON.MGET and JSON.RESP take: a path, or a *projection*, which computes values from the document's.
//!
//! A few texts are both, because a name may have `~`, `-` and `$`: `$.a~` is the member `a~` or the names in `a`, and `-$.a` is a
//! legacy path or a negation. Such a text is the path if that has a match, as it is in Redis 8.8.

use super::expression::Expression;
use super::select::Walk;
use super::{Nodes, Path, parse};
use crate::document::Document;
use crate::error::Error;
use crate::limits::Budget;
use crate::node::Node;
use kvguard::{Work, contain};
use std::borrow::Cow;

#[derive(Debug)]
pub struct Query {
    path: Option<Path>,
    projection: Option<Box<Expression>>,
}

pub struct Selection<'a> {
    matches: Nodes<'a>,
    /// An array of a projection's values.
    computed: Option<Document>,
    is_legacy: bool,
}

impl Query {
    #[inline]
    pub fn from_bytes(text: &[u8]) -> Result<Query, Error> {
        let projection = || contain(Work::Path, || parse::projection(text).map(Box::new));
        match Path::from_bytes(text) {
            Ok(path) if matches!(text, [b'-' | b'+', ..] | [.., b'~']) => {
                Ok(Query { path: Some(path), projection: projection()?.ok().filter(|projection| !projection.calls().is_empty()) })
            }
            Ok(path) => Ok(Query { path: Some(path), projection: None }),
            Err(Error::Projection) => Ok(Query { path: None, projection: Some(projection()??) }),
            Err(error) => Err(error),
        }
    }

    /// Whether the text is no path.
    pub fn is_projection(&self) -> bool {
        self.path.is_none()
    }

    /// As [`Path::select_within`].
    #[inline]
    pub fn select<'a>(&self, root: Node<'a>, budget: &mut Budget) -> Result<Selection<'a>, Error> {
        let matches = self.path.as_ref().map_or_else(|| Ok(Nodes::new()), |path| path.select_within(root, budget))?;
        let Some(projection) = self.projection.as_ref().filter(|_| matches.is_empty()) else {
            return Ok(Selection { matches, computed: None, is_legacy: self.path.as_ref().is_some_and(Path::is_legacy) });
        };
        let computed = contain(Work::Path, || Walk::new(root, budget).project(projection))??;
        Ok(Selection { matches, computed: Some(computed), is_legacy: false })
    }
}

impl Selection<'_> {
    #[inline]
    pub fn nodes(&self) -> Cow<'_, [Node<'_>]> {
        match &self.computed {
            None => Cow::Borrowed(&self.matches[..]),
            Some(array) => array.root().entries().map(|(_, value)| value).collect(),
        }
    }

    /// Whether the nodes are the matches of a legacy path.
    pub fn is_legacy(&self) -> bool {
        self.is_legacy
    }
}
