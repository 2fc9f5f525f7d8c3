//! Searching and changing a paged container. Entries are addressed by their position, also in an object.
//!
//! An object grows and shrinks only at its end, so its pages keep their numbers, to which its index refers.

use crate::document::{Document, Index, Large, Member, Page, Paged, Stored};
use crate::names::Name;
use crate::packed::{self, ENTRIES_MAX, Kind, LINK, PAYLOAD_MAX, Packed};
use crate::sums::Sums;
use std::collections::VecDeque;
use std::ops::Range;

const PAGE_ENTRIES_MAX: usize = 64;
/// An entry that would make the last page longer begins a new one. A page exceeds this only as its values grow.
const PAGE_BYTES: usize = 4096;
/// A page links to a longer value.
const INLINE_BYTES_MAX: usize = 256;

impl Paged {
    pub(crate) fn new(kind: Kind) -> Paged {
        Paged { kind, pages: VecDeque::new(), counts: Sums::new(), sizes: Sums::new(), index: None }
    }

    /// A container with the entries of a packed one.
    pub(crate) fn of(kind: Kind, mut entries: &[u8]) -> Paged {
        let mut paged = Paged::new(kind);
        while !entries.is_empty() {
            let (name, value) = (kind.read_name(&mut entries), entries);
            Packed::read(&mut entries);
            paged.push_packed(name, &value[..value.len() - entries.len()]);
        }
        paged
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.counts.total()
    }

    /// The position of an object's member.
    pub(crate) fn position(&self, name: &[u8]) -> Option<usize> {
        let search = |page: usize| {
            let within = packed::names(&self.pages.get(page)?.bytes).position(|other| other == name)?;
            Some(self.counts.start(page) + within)
        };
        let Some(index) = &self.index else { return search(0) };
        let sought = index.member(name, 0);
        let mut candidates = index.members.iter_hash(sought.table_hash()).filter(|member| member.hash == sought.hash);
        candidates.find_map(|member| search(member.page as usize))
    }

    /// Appends an entry. An object must not have the name yet.
    pub(crate) fn push(&mut self, name: Option<Name<'_>>, value: Document) {
        match inline(&value) {
            Some(bytes) => self.push_entry(name, bytes, None),
            None => self.push_entry(name, &[LINK], Some(value)),
        }
    }

    /// As [`Paged::push`], for a value in the packed form.
    pub(crate) fn push_packed(&mut self, name: Option<Name<'_>>, value: &[u8]) {
        match value.len() {
            ..=INLINE_BYTES_MAX => self.push_entry(name, value, None),
            _ => self.push(name, Document(Stored::Packed(value.into()))),
        }
    }

    /// Inserts an element into an array.
    pub(crate) fn insert(&mut self, position: usize, value: Document) {
        if position == self.len() {
            return self.push(None, value);
        }
        let (at, within) = self.counts.find(position);
        let page = &mut self.pages[at];
        let (byte, link) = page.seek(Kind::Array, within);
        page.put(byte..byte, link, value);
        self.counts.set(at, self.counts.of(at) + 1);
        self.sizes.set(at, page.size());
        if self.counts.of(at) > PAGE_ENTRIES_MAX {
            let (byte, link) = page.seek(Kind::Array, PAGE_ENTRIES_MAX / 2);
            let second = Page { bytes: page.bytes.split_off(byte), links: page.links.split_off(link) };
            page.shrink_to_fit();
            self.counts.split(at, PAGE_ENTRIES_MAX / 2);
            self.sizes.split(at, page.size());
            self.pages.insert(at + 1, second);
        }
    }

    /// Lets `change` change the value of an entry.
    pub(crate) fn update(&mut self, position: usize, change: impl FnOnce(&mut Document)) {
        let (at, within) = self.counts.find(position);
        let page = &mut self.pages[at];
        let (range, link, mut value) = page.take(self.kind, within);
        change(&mut value);
        page.put(range, link, value);
        self.sizes.set(at, page.size());
    }

    /// Removes a member of an object, and returns its value. The last member takes its place.
    pub(crate) fn swap_remove(&mut self, position: usize) -> Document {
        let (name, last) = self.pop_member();
        if position == self.len() {
            return last;
        }
        let (at, within) = self.counts.find(position);
        let page = &mut self.pages[at];
        let (start, (range, link, removed)) = (page.seek(Kind::Object, within).0, page.take(Kind::Object, within));
        if let Some(index) = &mut self.index {
            index.remove(Name::read(&mut &page.bytes[start..]).bytes(), at);
            index.insert(Name::read(&mut &name[..]).bytes(), at);
        }
        page.put(range.clone(), link, last);
        page.splice(start..range.start, &name);
        self.sizes.set(at, page.size());
        removed
    }

    /// Removes elements of an array. What may take long to free goes to `garbage`.
    pub(crate) fn remove(&mut self, mut range: Range<usize>, garbage: &mut Vec<Document>) {
        while !range.is_empty() {
            let ((at, within), before) = (self.counts.find(range.start), self.len());
            let end = self.counts.find(range.end).0;
            if within == 0 && end > at {
                garbage.push(self.take_pages(at..end));
            } else {
                self.remove_within(at, within..self.counts.of(at).min(within + range.len()), garbage);
            }
            range.end -= before - self.len();
        }
        let at = self.counts.find(range.start).0;
        self.join_if_sparse(at);
        self.join_if_sparse(at.saturating_sub(1));
        self.shrink_if_sparse();
    }

    /// The packed form, if the container fills at most half of one. The margin keeps a container from changing its form often.
    pub(crate) fn repacked(&self) -> Option<Document> {
        if self.len() > ENTRIES_MAX / 2 || self.sizes.total() > PAYLOAD_MAX / 2 {
            return None;
        }
        let mut entries = Vec::with_capacity(self.sizes.total());
        for page in &self.pages {
            let (mut rest, mut links) = (&page.bytes[..], page.links.iter());
            while !rest.is_empty() {
                self.kind.read_name(&mut rest).inspect(|name| name.pack(&mut entries));
                let value = Packed::read(&mut rest);
                if value.tag == LINK {
                    let Stored::Packed(bytes) = &links.next()?.0 else { return None };
                    entries.extend_from_slice(bytes);
                } else {
                    value.pack(&mut entries);
                }
            }
        }
        Some(Document(Stored::Packed([&self.kind.header(entries.len())[..], &entries].concat().into())))
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.pages.back_mut().into_iter().for_each(Page::shrink_to_fit);
        self.pages.shrink_to_fit();
        self.counts.shrink_to_fit();
        self.sizes.shrink_to_fit();
        if let Some(index) = &mut self.index {
            index.members.shrink_to_fit(Member::table_hash);
        }
    }

    fn push_entry(&mut self, name: Option<Name<'_>>, value: &[u8], link: Option<Document>) {
        let added = value.len() + name.map_or(0, |name| name.bytes().len());
        let is_full =
            |page: &Page| page.bytes.len() + added > PAGE_BYTES || self.counts.of(self.pages.len() - 1) >= PAGE_ENTRIES_MAX;
        if self.pages.back().is_none_or(is_full) {
            self.add_page();
        }
        let at = self.pages.len() - 1;
        let page = &mut self.pages[at];
        let linked = self.sizes.of(at) - page.bytes.len() + link.as_ref().map_or(0, Document::size);
        if let Some(name) = name {
            name.pack(&mut page.bytes);
            self.index.iter_mut().for_each(|index| index.insert(name.bytes(), at));
        }
        page.bytes.extend_from_slice(value);
        page.links.extend(link);
        self.counts.set(at, self.counts.of(at) + 1);
        self.sizes.set(at, page.bytes.len() + linked);
    }

    fn add_page(&mut self) {
        let mut page = Page::default();
        if let Some(last) = self.pages.back_mut() {
            last.shrink_to_fit();
            page.bytes.reserve_exact(last.bytes.len().min(PAGE_BYTES));
            if self.kind == Kind::Object && self.index.is_none() {
                let index = self.index.insert(Box::default());
                packed::names(&last.bytes).for_each(|name| index.insert(name, 0));
            }
        }
        self.counts.split(self.pages.len(), 0);
        self.sizes.split(self.pages.len(), 0);
        self.pages.push_back(page);
    }

    /// Removes an object's last member. Returns its name in the packed form, and its value.
    fn pop_member(&mut self) -> (Vec<u8>, Document) {
        let (at, within) = self.counts.find(self.len() - 1);
        let page = &mut self.pages[at];
        let (start, (range, _, value)) = (page.seek(Kind::Object, within).0, page.take(Kind::Object, within));
        let name = page.bytes[start..range.start].to_vec();
        self.index.iter_mut().for_each(|index| index.remove(Name::read(&mut &name[..]).bytes(), at));
        page.splice(start..range.end, &[]);
        self.counts.set(at, within);
        self.sizes.set(at, page.size());
        if within == 0 {
            self.take_pages(at..at + 1);
            self.shrink_if_sparse();
        }
        (name, value)
    }

    fn shrink_if_sparse(&mut self) {
        if self.pages.capacity() > 4 * self.pages.len() {
            self.shrink_to_fit();
        }
    }

    /// Takes whole pages out, as a document that is only good for freeing.
    fn take_pages(&mut self, range: Range<usize>) -> Document {
        let mut taken = Paged { pages: self.pages.drain(range.clone()).collect(), ..Paged::new(self.kind) };
        taken.sizes.split(0, self.sizes.start(range.end) - self.sizes.start(range.start));
        self.counts.remove(range.clone());
        self.sizes.remove(range);
        Document::large(Large::Paged(taken))
    }

    fn remove_within(&mut self, at: usize, range: Range<usize>, garbage: &mut Vec<Document>) {
        let page = &mut self.pages[at];
        let [start, end] = [range.start, range.end].map(|within| page.seek(self.kind, within));
        page.splice(start.0..end.0, &[]);
        garbage.extend(page.links.drain(start.1..end.1));
        self.counts.set(at, self.counts.of(at) - range.len());
        self.sizes.set(at, page.size());
    }

    /// Joins a page and the next if they fill at most half of one.
    fn join_if_sparse(&mut self, at: usize) {
        if at + 1 < self.pages.len()
            && self.counts.of(at) + self.counts.of(at + 1) <= PAGE_ENTRIES_MAX / 2
            && self.pages[at].bytes.len() + self.pages[at + 1].bytes.len() <= PAGE_BYTES / 2
            && let Some(next) = self.pages.remove(at + 1)
        {
            let page = &mut self.pages[at];
            page.bytes.extend(next.bytes);
            page.links.extend(next.links);
            self.counts.join(at);
            self.sizes.join(at);
        }
    }
}

impl Page {
    /// How many bytes and links precede an entry.
    fn seek(&self, kind: Kind, within: usize) -> (usize, usize) {
        let mut rest = &self.bytes[..];
        let links = kind.skip(within, &mut rest);
        (self.bytes.len() - rest.len(), links)
    }

    /// The value of an entry, with its range for [`Page::put`]. The caller must replace or remove the bytes of that range.
    fn take(&mut self, kind: Kind, within: usize) -> (Range<usize>, usize, Document) {
        let (byte, link) = self.seek(kind, within);
        let mut rest = &self.bytes[byte..];
        kind.read_name(&mut rest);
        let start = self.bytes.len() - rest.len();
        let is_link = Packed::read(&mut rest).tag == LINK;
        let range = start..self.bytes.len() - rest.len();
        let value = if is_link { self.links.remove(link) } else { Document(Stored::Packed(self.bytes[range.clone()].into())) };
        (range, link, value)
    }

    /// Replaces bytes by a value, or by a link to it. `link` links precede these bytes.
    fn put(&mut self, range: Range<usize>, link: usize, value: Document) {
        self.splice(range, inline(&value).unwrap_or(&[LINK]));
        if inline(&value).is_none() {
            self.links.insert(link, value);
        }
    }

    fn splice(&mut self, range: Range<usize>, new: &[u8]) {
        if range.len() == new.len() {
            self.bytes[range].copy_from_slice(new);
        } else {
            self.bytes = [&self.bytes[..range.start], new, &self.bytes[range.end..]].concat();
        }
    }

    fn shrink_to_fit(&mut self) {
        self.bytes.shrink_to_fit();
        self.links.shrink_to_fit();
    }
}

impl Index {
    fn member(&self, name: &[u8], page: usize) -> Member {
        Member { hash: self.hasher.hash_one(name) as u32, page: page as u32 }
    }

    fn insert(&mut self, name: &[u8], page: usize) {
        let member = self.member(name, page);
        self.members.insert_unique(member.table_hash(), member, Member::table_hash);
    }

    fn remove(&mut self, name: &[u8], page: usize) {
        let member = self.member(name, page);
        let removed = self.members.find_entry(member.table_hash(), |other| *other == member).map(|entry| entry.remove());
        assert!(removed.is_ok(), "the index has every member");
    }
}

impl Member {
    /// The table uses both ends of a hash.
    fn table_hash(&self) -> u64 {
        u64::from(self.hash) << 32 | u64::from(self.hash)
    }
}

/// The bytes of a value that a page holds itself.
fn inline(value: &Document) -> Option<&[u8]> {
    match &value.0 {
        Stored::Packed(bytes) if bytes.len() <= INLINE_BYTES_MAX => Some(bytes),
        _ => None,
    }
}
