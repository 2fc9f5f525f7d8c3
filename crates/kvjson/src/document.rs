//! What a document is made of. A small one is a single block in the [packed](crate::packed) form.
//!
//! A container that is too long for that form, or has such a value inside, is *paged*: its entries lie in pages, in the same
//! encoding. A page holds short values itself and links to the others, each of which is a document again. So a change copies at
//! most a page or a packed block on each level.

use crate::packed::{Kind, PAYLOAD_MAX, Packed};
use crate::sums::Sums;
use ahash::RandomState;
use hashbrown::HashTable;
use std::collections::VecDeque;

/// A JSON value that owns its memory.
#[derive(Clone)]
pub struct Document(pub(crate) Stored);

#[derive(Clone)]
pub(crate) enum Stored {
    Packed(Box<[u8]>),
    Large(Box<Large>),
}

const _: () = assert!(size_of::<Document>() == 16);

#[derive(Clone)]
pub(crate) enum Large {
    String(Vec<u8>),
    Paged(Paged),
}

#[derive(Clone)]
pub(crate) struct Paged {
    pub kind: Kind,
    /// None is empty.
    pub pages: VecDeque<Page>,
    /// The entries of each page.
    pub counts: Sums,
    /// The size of each page, with the documents that it links to.
    pub sizes: Sums,
    /// An object gets it with its second page.
    pub index: Option<Box<Index>>,
}

#[derive(Clone, Default)]
pub(crate) struct Page {
    pub bytes: Vec<u8>,
    /// A document for each [`LINK`](crate::packed::LINK) in `bytes`, in their order.
    pub links: Vec<Document>,
}

/// Finds the page of an object's member.
#[derive(Clone, Default)]
pub(crate) struct Index {
    pub hasher: RandomState,
    pub members: HashTable<Member>,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Member {
    pub hash: u32,
    pub page: u32,
}

impl Document {
    /// The length of the packed form in bytes, with all pages. O(1).
    #[inline]
    pub fn size(&self) -> usize {
        match &self.0 {
            Stored::Packed(bytes) => bytes.len(),
            Stored::Large(large) => large.size(),
        }
    }

    pub(crate) fn packed(value: Packed<'_>) -> Document {
        let mut bytes = Vec::with_capacity(1 + value.payload.len());
        value.pack(&mut bytes);
        Document(Stored::Packed(bytes.into()))
    }

    pub(crate) fn large(large: Large) -> Document {
        Document(Stored::Large(Box::new(large)))
    }

    pub(crate) fn string(string: Vec<u8>) -> Document {
        match string.len() {
            ..=PAYLOAD_MAX => Document::packed(Packed::string(&string, crate::escape::is_plain(&string))),
            _ => Document::large(Large::String(string)),
        }
    }
}

impl Large {
    /// The two quotes or brackets count one each, so that every part of the text has an offset of its own.
    pub(crate) fn size(&self) -> usize {
        match self {
            Large::String(string) => 2 + string.len(),
            Large::Paged(paged) => 2 + paged.sizes.total(),
        }
    }
}

impl Page {
    pub(crate) fn size(&self) -> usize {
        self.bytes.len() + self.links.iter().map(Document::size).sum::<usize>()
    }
}
