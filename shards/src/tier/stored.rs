//! What stands for a value that is in the tier, and the reads that bring its bytes back.

use super::fetch::Fetch;
use super::segment::Segment;
use super::{Transfer, UNREADABLE};
use crate::error::Error;
use crate::types::{Identity, TYPES};
use kvheap::Account;
use std::sync::Arc;

/// A value in the tier, with all that is known of it without a read. Copies share the record.
pub struct Stored {
    segment: Arc<Segment>,
    number: u16,
    of_type: StoredType,
    /// See [`class_of`](crate::keyspace::sizes::class_of).
    size_class: u8,
    has_deadline: bool,
    /// The epoch of its last use.
    used_in: u16,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StoredType {
    String,
    List,
    Hash,
    Set,
    SortedSet,
    Stream,
    /// With its index in [`TYPES`].
    Extension(u8),
}

/// The fetches that a piece of work holds.
#[derive(Default)]
pub struct Fetches(Vec<Held>);

struct Held {
    fetch: Option<Arc<Fetch>>,
    segment: Arc<Segment>,
}

/// The reads that one core has yet to begin.
#[derive(Default)]
pub struct Reads {
    reader: Option<u16>,
    transfers: Vec<Transfer>,
}

impl Stored {
    pub(super) fn new(segment: Arc<Segment>, number: u16, of_type: StoredType, size_class: u8, has_deadline: bool) -> Stored {
        let used_in = segment.tier.epoch().wrapping_sub(2);
        Stored { segment, number, of_type, size_class, has_deadline, used_in }
    }

    /// For code that needs a value's contents, and is reached only by a command that has fetched them.
    #[cold]
    pub fn was_not_fetched(&self) -> ! {
        unreachable!("a stored {} is decoded before it is used", self.type_name())
    }

    pub fn of_type(&self) -> StoredType {
        self.of_type
    }

    /// The type name that TYPE returns.
    pub fn type_name(&self) -> &'static str {
        match self.of_type {
            StoredType::String => "string",
            StoredType::List => "list",
            StoredType::Hash => "hash",
            StoredType::Set => "set",
            StoredType::SortedSet => "zset",
            StoredType::Stream => "stream",
            StoredType::Extension(index) => TYPES[usize::from(index)].identity.name,
        }
    }

    pub(crate) fn identity(&self) -> Option<&'static Identity> {
        let StoredType::Extension(index) = self.of_type else { return None };
        Some(TYPES[usize::from(index)].identity)
    }

    /// Whether a search index or the index of labels may cover the value.
    pub fn may_be_indexed(&self) -> bool {
        matches!(self.of_type, StoredType::Hash | StoredType::Extension(_))
    }

    pub(crate) fn size_class(&self) -> u8 {
        self.size_class
    }

    /// The earliest expiry among the value's fields or members.
    pub(crate) fn deadline_ms(&self) -> Option<i64> {
        self.has_deadline.then(|| self.segment.deadline_ms(self.number)).flatten()
    }

    pub fn record_bytes(&self) -> usize {
        self.segment.record_bytes(self.number)
    }

    /// Records a use. Returns whether the last one was so recent that the value is hot.
    pub(crate) fn note_use(&mut self) -> bool {
        let epoch = self.segment.tier.count_use();
        epoch.wrapping_sub(std::mem::replace(&mut self.used_in, epoch)) <= 1
    }

    /// Adds a fetch of the record to `fetches`, and the read that it needs, if any, to `reads`.
    pub fn fetch(&self, reads: &mut Reads, fetches: &mut Fetches) {
        let _account = Account::Clients.enter();
        let (fetch, location) = self.segment.fetch(self.number, reads.reader);
        reads.transfers.extend(location.map(|location| Transfer::read_of(location, &fetch)));
        fetches.0.push(Held { fetch: Some(fetch), segment: self.segment.clone() });
    }

    /// Fetches the records side by side, and blocks until all reads have ended. Not for a core.
    pub fn fetch_all<'a>(values: impl IntoIterator<Item = &'a Stored>) -> Fetches {
        let mut reads = Reads::default();
        let mut fetches = Fetches::default();
        values.into_iter().for_each(|stored| stored.fetch(&mut reads, &mut fetches));
        if !reads.is_empty() {
            Transfer::coalesce(&mut reads.transfers);
            fetches.0[0].segment.tier.disk.read_all(reads.transfers);
        }
        fetches
    }

    /// Decodes the record. Blocks for the read, unless somebody holds a fetch that is done.
    pub(crate) fn read_with<T>(&self, decode: impl FnOnce(&[u8]) -> Option<T>) -> Result<T, Error> {
        let mut reads = Reads::default();
        let mut fetches = Fetches::default();
        self.fetch(&mut reads, &mut fetches);
        reads.drain().for_each(|read| self.segment.tier.disk.read_now(read));
        let payload = fetches.iter().next().and_then(Fetch::payload);
        payload.and_then(decode).ok_or(UNREADABLE)
    }
}

impl Clone for Stored {
    fn clone(&self) -> Stored {
        self.segment.share(self.number);
        Stored { segment: self.segment.clone(), ..*self }
    }
}

impl Drop for Stored {
    fn drop(&mut self) {
        self.segment.release(self.number);
    }
}

impl Fetches {
    fn iter(&self) -> impl Iterator<Item = &Fetch> {
        self.0.iter().filter_map(|held| held.fetch.as_deref())
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether all reads have ended, well or not.
    pub fn are_done(&self) -> bool {
        self.0.iter().rev().filter_map(|held| held.fetch.as_ref()).all(|fetch| fetch.is_done())
    }

    /// The bytes of their records.
    pub fn bytes(&self) -> usize {
        self.iter().map(Fetch::record_bytes).sum()
    }

    pub fn append(&mut self, mut others: Fetches) {
        self.0.append(&mut others.0);
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if self.fetch.take().and_then(Arc::into_inner).is_some() {
            self.segment.forget_fetches();
        }
    }
}

impl Reads {
    pub fn new(core: u16) -> Reads {
        Reads { reader: Some(core), transfers: Vec::new() }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.transfers.is_empty()
    }

    pub fn drain(&mut self) -> impl Iterator<Item = Transfer> {
        self.transfers.drain(..)
    }
}
