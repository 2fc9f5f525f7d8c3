//! The limits on reading a document. Paths whose matches overlap, and layouts, can multiply its length.

use super::syntax::root_of;
use crate::error::{CommandResult, Error};
use crate::exec::Exec;
use crate::expansion::{Repeats, TOO_MANY_REPEATS};
use crate::reply::Reply;
use kvjson::{Budget, Layout, Limits, Node, Nodes, Path, Query, Selection, Writer};

/// A text may have this many bytes, and [`TEXT_BYTES_PER_BYTE`] more for each of the document's size. Only overlapping matches or a
/// long layout can exceed that.
const TEXT_BYTES: usize = 64 << 20;
const TEXT_BYTES_PER_BYTE: usize = 64;
/// The usual text of a document, for each byte of its size. So much of overlapping matches does not count as repeated.
const USUAL_BYTES_PER_BYTE: usize = 2;
/// About what a match takes in a command's lists, and how many are allowed under any `maxmemory`.
const MATCH_BYTES: usize = 32;
const MATCHES_MIN: usize = 1 << 19;

pub(crate) fn matches_max(repeats: &Repeats) -> usize {
    (repeats.left() / MATCH_BYTES).max(MATCHES_MIN)
}

/// One command's reading of one document.
pub(crate) struct Reading<'a> {
    root: Node<'a>,
    budget: Budget,
    repeats: Repeats,
    /// The sum of the sizes of the matches so far, without their tags, which an array of numbers stores only once.
    matched: usize,
}

impl<'a> Reading<'a> {
    /// `None`: the key does not exist.
    #[inline]
    pub(crate) fn of(x: &'a mut Exec<'_>, key: &[u8]) -> Result<Option<Self>, Error> {
        let mut repeats = x.repeats();
        let Some(root) = root_of(x, key)? else { return Ok(None) };
        let budget = Budget::new(root.size(), &Limits::CLIENT).with_matches(matches_max(&repeats));
        repeats.allow(USUAL_BYTES_PER_BYTE * root.size());
        Ok(Some(Reading { root, budget, repeats, matched: 0 }))
    }

    #[inline]
    pub(crate) fn select(&mut self, path: &Path) -> Result<Nodes<'a>, kvjson::Error> {
        let nodes = path.select_within(self.root, &mut self.budget)?;
        self.count(&nodes);
        Ok(nodes)
    }

    /// As [`Reading::select`], for the commands that also take a projection.
    #[inline]
    pub(crate) fn query(&mut self, query: &Query) -> Result<Selection<'a>, kvjson::Error> {
        let selection = query.select(self.root, &mut self.budget)?;
        self.count(&selection.nodes());
        Ok(selection)
    }

    /// Writes an array with an element for each of the selected `nodes`.
    pub(crate) fn write_each<'n>(
        &mut self,
        nodes: &[Node<'n>],
        r: &mut Reply<'_>,
        write: impl Fn(Node<'n>, &mut Reply<'_>),
    ) -> CommandResult {
        r.array(nodes.len());
        nodes.iter().try_for_each(|node| {
            write(*node, r);
            if self.overlaps() { self.repeats.note((), r) } else { Ok(()) }
        })
    }

    /// Writes a text of selected nodes.
    #[inline]
    pub(crate) fn write_text(&self, layout: Layout<'_>, r: &mut Reply<'_>, write: impl FnOnce(&mut Writer<'_>)) -> CommandResult {
        let fixed_max = TEXT_BYTES + TEXT_BYTES_PER_BYTE * self.root.size();
        let len_max = if self.overlaps() { fixed_max.min(self.repeats.left()) } else { fixed_max };
        r.bulk_with(|out| {
            let start = out.len();
            let mut writer = Writer::new(out, layout, start + len_max, self.repeats.left());
            write(&mut writer);
            match writer.is_full() {
                false => Ok(()),
                true if out.len() - start <= fixed_max => Err(TOO_MANY_REPEATS),
                true => Err(Error::Text("ERR the reply would be too many times as long as the document")),
            }
        })
    }

    /// Whether the matches are larger than the document.
    pub(crate) fn overlaps(&self) -> bool {
        self.matched > self.root.size()
    }

    #[inline]
    fn count(&mut self, nodes: &[Node<'_>]) {
        self.matched += nodes.iter().map(|node| node.size() - 1).sum::<usize>();
    }
}
