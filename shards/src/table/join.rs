//! Joins tables into one, and takes that apart again, without reading an element. Each part stays an inner table.

use super::{Counts, DEPTH_MAX, Inner, Node, Table};

impl Table {
    /// `parts` all count flagged elements, and ignore the same number of top bits, at least one. These bits of an element's position
    /// must be its part's index.
    pub(super) fn join(mut parts: Vec<Table>) -> Table {
        let depth = parts[0].base;
        let count = 1u16 << depth;
        assert!(depth > 0 && parts.len() <= count.into() && parts.iter().all(|part| part.base == depth));
        parts.resize_with(count.into(), || Table::counting(depth));
        let len = parts.iter().map(Table::len).sum();
        let most = parts.iter().map(Table::len).max().unwrap_or(0);
        let counts = Counts::of(&parts.iter().map(Table::flagged).collect::<Vec<_>>());
        let directory: Vec<u32> = (0..count.into()).collect();
        let inner = Inner { pages: directory.clone(), len, most, is_joined: true };
        let node = |(index, part): (u16, Table)| Node {
            page: Default::default(),
            depth,
            prefix: index << (DEPTH_MAX - depth),
            nested: Some(Box::new(part)),
        };
        let pages = (0..count).zip(parts).map(node).collect();
        Table { directory, pages, depth, base: 0, deepest: count, chunks: 0, len, inner: Some(Box::new(inner)), counts }
    }

    pub(super) fn is_joined(&self) -> bool {
        self.inner.as_ref().is_some_and(|inner| inner.is_joined)
    }

    /// The parts of a joined table, followed by empty ones up to a power of two.
    pub(super) fn into_parts(self) -> impl Iterator<Item = Table> {
        assert!(self.is_joined());
        self.pages.into_iter().map(|node| *node.nested.expect("a part stays a table"))
    }
}
