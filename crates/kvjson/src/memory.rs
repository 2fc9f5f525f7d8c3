//! A document's blocks of memory: counting them, freeing them in slices, and moving them for defragmentation.

use crate::document::{Document, Index, Large, Member, Page, Paged, Stored};
use crate::node::{Form, Node};

/// Says of a block, given its address and length, whether to move it.
pub(crate) type Wants<'a> = dyn FnMut(usize, usize) -> bool + 'a;

impl Document {
    /// Visits each page.
    pub fn heap_bytes(&self) -> usize {
        match &self.0 {
            Stored::Packed(bytes) => bytes.len(),
            Stored::Large(_) => self.root().heap_bytes(),
        }
    }

    /// Frees about `budget` of the document's size, and subtracts that. True when dropping the rest is cheap. After the first call
    /// the document is only freed further, or dropped.
    pub fn free_some(&mut self, budget: &mut usize) -> bool {
        let Some(paged) = self.paged_mut() else {
            *budget = budget.saturating_sub(self.size());
            return true;
        };
        while *budget > 0
            && let Some(page) = paged.pages.back_mut()
        {
            if page.links.is_empty() {
                *budget = budget.saturating_sub(page.bytes.len());
                paged.pages.pop_back();
            } else {
                page.links.pop_if(|link| link.free_some(budget));
            }
        }
        paged.pages.is_empty()
    }

    /// Copies the blocks at an offset that `wants` asks for. Returns the next offset; the walk is complete at [`Document::size`].
    pub fn relocate(&mut self, offset: usize, wants: &mut Wants<'_>) -> usize {
        let size = self.size();
        match &mut self.0 {
            Stored::Packed(bytes) if wants(bytes.as_ptr().addr(), bytes.len()) => *bytes = bytes.clone(),
            Stored::Packed(_) => {}
            Stored::Large(large) => {
                if offset == 0 && wants((&raw const **large).addr(), size_of::<Large>()) {
                    let moved = Box::new(std::mem::replace(&mut **large, Large::String(Vec::new())));
                    *large = moved;
                }
                match &mut **large {
                    Large::String(string) => relocate_vec(string, wants),
                    Large::Paged(paged) => return relocate_paged(paged, offset, wants).unwrap_or(size),
                }
            }
        }
        size
    }

    fn paged_mut(&mut self) -> Option<&mut Paged> {
        let Stored::Large(large) = &mut self.0 else { return None };
        if let Large::Paged(paged) = &mut **large { Some(paged) } else { None }
    }
}

impl Node<'_> {
    /// The value's part of [`Document::heap_bytes`].
    pub fn heap_bytes(self) -> usize {
        let of_page = |page: &Page| {
            let linked = page.links.iter().map(Document::heap_bytes).sum::<usize>();
            page.bytes.capacity() + page.links.capacity() * size_of::<Document>() + linked
        };
        match self.0 {
            Form::Packed(_) => self.size(),
            Form::Large(Large::String(string)) => size_of::<Large>() + string.capacity(),
            Form::Large(Large::Paged(Paged { pages, counts, sizes, index, .. })) => {
                // An estimate, as the table's true capacity depends on its hashes.
                let table = (counts.total() * 8 / 7).next_power_of_two() * (size_of::<Member>() + 1);
                let lists = pages.capacity() * size_of::<Page>() + counts.heap_bytes() + sizes.heap_bytes();
                size_of::<Large>()
                    + lists
                    + index.as_ref().map_or(0, |_| size_of::<Index>() + table)
                    + pages.iter().map(of_page).sum::<usize>()
            }
        }
    }
}

/// Here a page's own bytes have its first offsets, and its links the others.
fn relocate_paged(paged: &mut Paged, offset: usize, wants: &mut Wants<'_>) -> Option<usize> {
    if offset == 0 {
        let mut pages = Vec::from(std::mem::take(&mut paged.pages));
        relocate_vec(&mut pages, wants);
        paged.pages = pages.into();
        paged.counts.relocate(wants);
        paged.sizes.relocate(wants);
    }
    let (at, _) = paged.sizes.find(offset);
    let page = paged.pages.get_mut(at)?;
    let mut start = paged.sizes.start(at) + page.bytes.len();
    if offset < start {
        relocate_vec(&mut page.bytes, wants);
        relocate_vec(&mut page.links, wants);
        return Some(start);
    }
    for link in &mut page.links {
        if offset < start + link.size() {
            return Some(start + link.relocate(offset - start, wants));
        }
        start += link.size();
    }
    None
}

fn relocate_vec<T>(vec: &mut Vec<T>, wants: &mut Wants<'_>) {
    if vec.capacity() > 0 && wants(vec.as_ptr().addr(), size_of_val(&**vec)) {
        let mut moved = Vec::with_capacity(vec.capacity());
        moved.append(vec);
        *vec = moved;
    }
}
