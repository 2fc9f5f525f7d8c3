//! The index of a TAG field.

use super::column::Column;
use super::dictionary::Dictionary;
use crate::schema::{Field, FieldKind};
use crate::text::fold;
use smallvec::SmallVec;
use std::borrow::Cow;

type TermIds = SmallVec<u32, 4>;

#[derive(Default)]
pub struct Tags {
    pub dictionary: Dictionary,
    documents: Column<TermIds>,
    spilled_bytes: usize,
}

impl Tags {
    /// The ids of a document's tags, in order.
    pub fn of(&self, id: u32) -> &[u32] {
        self.documents.get(id).map_or(&[], |terms| terms)
    }

    pub fn prefetch(&self, id: u32) {
        self.documents.prefetch(id);
    }

    pub fn bytes(&self) -> usize {
        self.dictionary.bytes() + self.documents.bytes() + self.spilled_bytes
    }

    pub(super) fn set(&mut self, id: u32, field: &Field, values: &[Cow<'_, [u8]>]) {
        let FieldKind::Tag(options) = field.kind else { return };
        let mut new = TermIds::new();
        for tag in values.iter().flat_map(|value| value.split(|&byte| Some(byte) == options.separator)) {
            let tag = if options.separator.is_some() { tag.trim_ascii() } else { tag };
            if !tag.is_empty() || field.index_empty {
                new.push(self.dictionary.intern(&if options.case_sensitive { tag.into() } else { fold(tag) }));
            }
        }
        new.sort_unstable();
        new.dedup();
        new.shrink_to_fit();
        let old = self.documents.get(id).into_iter().flatten();
        self.dictionary.update(id, old.map(|&term| (term, 1)), new.iter().map(|&term| (term, 1)));
        let spilled = |terms: &TermIds| usize::from(terms.spilled()) * terms.len() * size_of::<u32>();
        self.spilled_bytes += spilled(&new);
        self.spilled_bytes -= self.documents.replace(id, Some(new).filter(|new| !new.is_empty())).as_ref().map_or(0, spilled);
    }

    pub(super) fn free_some(&mut self) -> bool {
        self.dictionary.free_some() && self.documents.free_some()
    }
}
