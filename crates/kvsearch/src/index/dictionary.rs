//! An inverted index: terms, by name and in byte order, each with the documents that have it.

use super::names::Names;
use kvshard::value::bptree::BPlusTree;
use roaring::RoaringBitmap;
use smallvec::SmallVec;
use std::cmp::Ordering;

/// A set of TEXT fields: bit n stands for the n-th TEXT field of the schema.
pub type FieldMask = u128;

/// More ids than this are kept in a bitmap.
const FEW_MAX: usize = 32;

#[derive(Default)]
pub struct Dictionary {
    terms: Names<Term>,
    /// Each term's first four bytes and id. The bytes decide most comparisons without a look at the name.
    order: BPlusTree<(u32, u32)>,
    /// Pairs of a term and a document.
    records: usize,
    postings_bytes: usize,
}

#[derive(Default)]
pub struct Term {
    documents: u32,
    /// By TEXT field, none of them empty. Tags use the field 0.
    postings: SmallVec<(u8, Postings), 1>,
}

pub enum Postings {
    /// Sorted.
    Few(SmallVec<u32, 4>),
    /// `peak` is the highest `len` since the bitmap was allocated.
    Many { ids: Box<RoaringBitmap>, len: u32, peak: u32 },
}

/// Reads the postings of one field by rising id.
pub struct Cursor<'a> {
    pub field: usize,
    /// The id that was read last; `u32::MAX` at the end.
    next: Option<u32>,
    few: &'a [u32],
    many: Option<roaring::bitmap::Iter<'a>>,
}

impl Dictionary {
    pub fn terms(&self) -> usize {
        self.terms.len()
    }

    pub fn records(&self) -> usize {
        self.records
    }

    pub fn bytes(&self) -> usize {
        self.terms.bytes() + self.order.bytes() + self.postings_bytes
    }

    pub fn find(&self, name: &[u8]) -> Option<u32> {
        self.terms.find(name)
    }

    pub fn name(&self, term: u32) -> &[u8] {
        self.terms.name(term)
    }

    #[inline]
    pub fn term(&self, term: u32) -> Option<&Term> {
        self.terms.get(term).map(|(_, term)| term)
    }

    /// The terms from `first` on, in byte order.
    pub fn starting_at<'a>(&'a self, first: &[u8]) -> impl Iterator<Item = (&'a [u8], &'a Term)> + use<'a> {
        let own = head(first);
        let start = self.order.partition_point(|&(head, term)| head < own || (head == own && self.name(term) < first));
        self.order.range(start..self.order.len()).filter_map(|(_, term)| self.terms.get(term))
    }

    /// The id of a term. The caller gives a new term a document with [`Dictionary::update`].
    pub(super) fn intern(&mut self, name: &[u8]) -> u32 {
        self.find(name).unwrap_or_else(|| {
            let term = self.terms.insert(name, Term::default());
            self.order.insert((head(name), term), |&a, &b| compare(&self.terms, a, b));
            term
        })
    }

    /// Replaces the terms of a document. Both lists are ordered by id, and give the fields that have the term.
    pub(super) fn update(
        &mut self,
        document: u32,
        old: impl Iterator<Item = (u32, FieldMask)>,
        new: impl Iterator<Item = (u32, FieldMask)>,
    ) {
        let (mut old, mut new) = (old.peekable(), new.peekable());
        while let Some(id) = old.peek().into_iter().chain(new.peek()).map(|&(id, _)| id).min() {
            let before = old.next_if(|&(next, _)| next == id).map_or(0, |(_, fields)| fields);
            let after = new.next_if(|&(next, _)| next == id).map_or(0, |(_, fields)| fields);
            if before != after {
                self.update_term(id, document, before, after);
            }
        }
    }

    pub(super) fn free_some(&mut self) -> bool {
        self.terms.free_some() && self.order.free_some(64)
    }

    fn update_term(&mut self, id: u32, document: u32, before: FieldMask, after: FieldMask) {
        let term = self.terms.get_mut(id).expect("the terms of a document exist");
        self.postings_bytes -= term.bytes();
        let mut changed = before ^ after;
        while changed != 0 {
            term.toggle(changed.trailing_zeros() as u8, document);
            changed &= changed - 1;
        }
        term.documents = term.documents + u32::from(before == 0) - u32::from(after == 0);
        self.records = self.records + usize::from(before == 0) - usize::from(after == 0);
        if term.documents > 0 {
            self.postings_bytes += term.bytes();
        } else {
            let own = (head(self.name(id)), id);
            self.order.remove_by(|&other| compare(&self.terms, other, own));
            self.terms.remove(id);
        }
    }
}

fn head(name: &[u8]) -> u32 {
    u32::from_be_bytes(std::array::from_fn(|at| name.get(at).copied().unwrap_or(0)))
}

fn compare(terms: &Names<Term>, first: (u32, u32), second: (u32, u32)) -> Ordering {
    first.0.cmp(&second.0).then_with(|| terms.name(first.1).cmp(terms.name(second.1)))
}

impl Term {
    /// The number of documents that have the term in any field.
    pub fn documents(&self) -> usize {
        self.documents as usize
    }

    /// Without the documents in `except`.
    pub fn documents_in(&self, fields: FieldMask, except: &RoaringBitmap) -> usize {
        if except.is_empty() && self.postings(!fields).next().is_none() {
            return self.documents();
        }
        let mut all = RoaringBitmap::new();
        for postings in self.postings(fields) {
            match postings {
                Postings::Few(ids) => all.extend(ids),
                Postings::Many { ids, .. } => all |= &**ids,
            }
        }
        all.difference_len(except) as usize
    }

    pub fn postings(&self, fields: FieldMask) -> impl Iterator<Item = &Postings> {
        self.postings.iter().filter(move |(field, _)| fields >> field & 1 == 1).map(|(_, postings)| postings)
    }

    /// The field, if all documents have the term in the same one.
    pub fn only_field(&self) -> Option<usize> {
        if let [(field, _)] = self.postings[..] { Some(field.into()) } else { None }
    }

    pub fn cursors(&self, fields: FieldMask) -> impl Iterator<Item = Cursor<'_>> {
        self.postings.iter().filter(move |(field, _)| fields >> field & 1 == 1).map(|(field, postings)| {
            let (few, many) = match postings {
                Postings::Few(ids) => (&ids[..], None),
                Postings::Many { ids, .. } => (&[][..], Some(ids.iter())),
            };
            Cursor { field: usize::from(*field), next: None, few, many }
        })
    }

    /// Adds the document to the field's postings, or removes it if it is there.
    fn toggle(&mut self, field: u8, document: u32) {
        let Some(at) = self.postings.iter().position(|(other, _)| *other == field) else {
            return self.postings.push((field, Postings::Few(SmallVec::from([document]))));
        };
        self.postings[at].1.toggle(document);
        if self.postings[at].1.count() == 0 {
            self.postings.remove(at);
        }
    }

    fn bytes(&self) -> usize {
        let spilled = if self.postings.spilled() { self.postings.capacity() * size_of::<(u8, Postings)>() } else { 0 };
        spilled + self.postings.iter().map(|(_, postings)| postings.bytes()).sum::<usize>()
    }
}

impl Cursor<'_> {
    /// Whether the document has the term. The ids of successive calls do not fall.
    #[inline]
    pub fn has(&mut self, document: u32) -> bool {
        if self.next < Some(document) {
            self.next = Some(self.seek(document).unwrap_or(u32::MAX));
        }
        self.next == Some(document)
    }

    fn seek(&mut self, document: u32) -> Option<u32> {
        let Some(many) = &mut self.many else { return self.few.iter().copied().find(|&id| id >= document) };
        many.next().filter(|&id| id >= document).or_else(|| {
            many.advance_to(document);
            many.next()
        })
    }
}

impl Postings {
    pub fn count(&self) -> usize {
        match self {
            Postings::Few(ids) => ids.len(),
            Postings::Many { len, .. } => *len as usize,
        }
    }

    pub fn count_except(&self, except: &RoaringBitmap) -> usize {
        match self {
            _ if except.is_empty() => self.count(),
            Postings::Few(ids) => ids.iter().filter(|&&id| !except.contains(id)).count(),
            Postings::Many { ids, .. } => ids.difference_len(except) as usize,
        }
    }

    fn toggle(&mut self, document: u32) {
        match self {
            Postings::Few(ids) => match ids.binary_search(&document) {
                Ok(at) => _ = ids.remove(at),
                Err(at) if ids.len() < FEW_MAX => ids.insert(at, document),
                Err(_) => {
                    let len = FEW_MAX as u32 + 1;
                    *self = Postings::Many { ids: Box::new(ids.iter().copied().chain([document]).collect()), len, peak: len };
                }
            },
            Postings::Many { ids, len, peak } => {
                if ids.try_push(document).is_ok() || ids.insert(document) {
                    *len += 1;
                    *peak = (*peak).max(*len);
                    return;
                }
                ids.remove(document);
                *len -= 1;
                if *len as usize <= FEW_MAX / 2 {
                    *self = Postings::Few(ids.iter().collect());
                } else if *len < *peak / 4 {
                    // A bitmap keeps its capacity, and a copy has none to spare.
                    (*ids, *peak) = (ids.clone(), *len);
                }
            }
        }
    }

    /// An estimate: measuring a bitmap would visit all its containers.
    fn bytes(&self) -> usize {
        match self {
            Postings::Few(ids) => usize::from(ids.spilled()) * ids.capacity() * size_of::<u32>(),
            Postings::Many { peak, .. } => 160 + 2 * *peak as usize,
        }
    }
}
