//! What stands for a value that is in the tier.

use super::segment::Segment;
use super::{Fetches, Intent, Reads, Tier, Transfer, UNREADABLE};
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

    pub(crate) fn tier(&self) -> &Arc<Tier> {
        &self.segment.tier
    }

    /// Records a use. Returns whether the last one was so recent that the value is hot.
    pub(crate) fn note_use(&mut self) -> bool {
        let epoch = self.segment.tier.count_use();
        epoch.wrapping_sub(std::mem::replace(&mut self.used_in, epoch)) <= 1
    }

    /// Adds a fetch of the record to `fetches`, and the read that it needs, if any, to `reads`.
    pub fn fetch(&self, intent: Intent, reads: &mut Reads, fetches: &mut Fetches) {
        let _account = Account::Other.enter();
        let (fetch, needs_read) = self.segment.fetch(self.number, reads.reader());
        if needs_read {
            reads.push(intent, &fetch, &self.segment, self.number);
        }
        fetches.push(fetch, self.segment.clone());
    }

    /// A fetch of the record, if that needs no read.
    pub(crate) fn at_hand(&self) -> Option<Fetches> {
        let mut fetches = Fetches::default();
        self.fetch(Intent::Read, &mut Reads::default(), &mut fetches);
        fetches.are_done().then_some(fetches)
    }

    /// Fetches the records side by side, and blocks until all reads have ended. Not for a core.
    pub fn fetch_all<'a>(values: impl IntoIterator<Item = &'a Stored>) -> Fetches {
        let mut reads = Reads::default();
        let mut fetches = Fetches::default();
        let mut tier = None;
        for stored in values {
            stored.fetch(Intent::Read, &mut reads, &mut fetches);
            tier = Some(stored.tier());
        }
        let mut transfers = Vec::from_iter(reads.into_transfers());
        if let Some(tier) = tier.filter(|_| !transfers.is_empty()) {
            Transfer::coalesce(&mut transfers);
            tier.disk.read_all(transfers);
        }
        fetches
    }

    /// Decodes the record. Blocks for the read, unless somebody holds a fetch that is done. `frees`: that fetch gives its bytes up.
    pub(crate) fn read_with<T>(&self, frees: bool, mut decode: impl FnMut(&[u8]) -> Option<T>) -> Result<T, Error> {
        loop {
            let mut reads = Reads::default();
            let mut fetches = Fetches::default();
            self.fetch(Intent::Read, &mut reads, &mut fetches);
            for read in reads.into_transfers() {
                self.segment.tier.disk.read_now(read);
            }
            let fetch = fetches.iter().next().expect("it was added");
            match fetch.with_payload(frees, &mut decode) {
                Some(decoded) => return decoded.ok_or(UNREADABLE),
                None if fetch.is_taken() => {}
                None => return Err(UNREADABLE),
            }
        }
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
