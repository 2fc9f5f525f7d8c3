//! The part of a cut that one database keeps: which entries are still to be written, and records that wait to be taken.
//! [`cut`](super::cut) explains cuts and marks.

use super::access;
use super::entry::{Entry, OwnedEntry};
use super::long_record::{CutForm, Hold, LongRecord, Outlet, Part};
use super::view::Value;
use crate::codec::rdb::Encoding;
use crate::codec::rdb::file::{Access, encode_record, select_db};
use crate::error::Error;
use crate::settings::Settings;
use crate::table::Cursor;
use crate::tier::Stored;
use ahash::RandomState;
use kvheap::Account;
use std::sync::Arc;

/// A stream of more elements than this is not encoded by its shard: that would take more than a millisecond.
const ENCODED_ELEMENTS_MAX: usize = 1000;
/// The same for one of more bytes.
const ENCODED_BYTES_MAX: usize = 128 << 10;
/// Most bytes for which a cut makes room ahead of its records.
const RESERVED_MAX: usize = 64 << 10;
/// Once so many bytes of records wait, the scan leaves the other entries of its run to later steps.
const SCANNED_BYTES_MAX: usize = 192 << 10;
/// About the memory of a [`StoredRecord`] with its key.
pub const STORED_RECORD_BYTES: usize = 128;

/// A large stream, filter or sketch as it was at the instant of the cut. The copy shares its memory with the key's value until that changes.
pub struct SharedRecord {
    db: usize,
    copy: OwnedEntry,
    access: Option<Access>,
    form: CutForm,
    _hold: Hold,
}

impl SharedRecord {
    /// Encodes the record, and passes it to `take` in parts, up to its first error.
    pub fn write<E>(&self, mut take: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let entry = self.copy.entry();
        let mut record = LongRecord::new(self.db, entry, self.access, self.form);
        loop {
            let mut result = Ok(());
            let (bytes, has_more) = record.advance(entry, &mut |part| {
                if result.is_ok() {
                    result = take(part);
                }
                part.clear();
            });
            result.and_then(|()| take(&bytes))?;
            if !has_more {
                return Ok(());
            }
        }
    }
}

/// A value that was in the tier at the instant of the cut. The copy keeps its record alive.
pub struct StoredRecord {
    db: usize,
    copy: OwnedEntry,
    access: Option<Access>,
    encoding: Encoding,
}

impl StoredRecord {
    pub fn stored(&self) -> &Stored {
        self.copy.entry().stored().expect("it is the copy of a stored value")
    }

    /// Appends the record with its SELECTDB. See [`Stored::read`].
    pub fn write(&self, settings: &Settings, hasher: &RandomState, out: &mut Vec<u8>) -> Result<(), Error> {
        let plain = self.stored().read(self.copy.key(), None, settings, hasher)?;
        select_db(self.db as u64, out);
        encode_record(plain.key(), plain.value(), self.copy.expiry(), self.access, self.encoding, out);
        Ok(())
    }
}

/// The output of one step of a cut.
#[derive(Default)]
pub struct CutStep {
    /// Number of keys in the records, in `shared` and `stored`, and that have gone to the [`Outlet`].
    pub keys: u64,
    /// Keys for which the caller has to make the records.
    pub shared: Vec<SharedRecord>,
    pub stored: Vec<StoredRecord>,
    /// Whether the cut has ended.
    pub ended: bool,
}

/// One database's part of a cut that is under way.
pub(super) struct Cut {
    /// The database's number at the instant of the cut. SWAPDB does not change it.
    number: usize,
    form: CutForm,
    /// Where the scan goes on. `None`: it has ended.
    pub(super) cursor: Option<Cursor>,
    outlet: Arc<dyn Outlet>,
    /// The values that are being encoded, or that the scan has passed. Their entries are unchanged, and do not count as written yet.
    begun: Vec<Begun>,
    /// Records not yet taken, with their SELECTDB in front.
    records: Vec<u8>,
    shared: Vec<SharedRecord>,
    stored: Vec<StoredRecord>,
    keys: u64,
    given_up: bool,
}

/// How a value gets into the snapshot.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    AtOnce,
    Slices,
    /// As a [`SharedRecord`], which takes `bytes` of the [`Outlet::shareable_bytes`].
    Share {
        bytes: usize,
    },
}

struct Begun {
    key: Box<[u8]>,
    /// The record and its number; `None` before the first slice.
    record: Option<(LongRecord, u64)>,
}

/// A database's mark and its part of a cut.
#[derive(Default)]
pub(super) struct CutState {
    /// The mark of new entries and of those that are written already.
    pub(super) mark: bool,
    /// `None`: no cut is under way.
    pub(super) cut: Option<Box<Cut>>,
    /// Set from a flush during the cut until the database is freed.
    hold: Option<Hold>,
}

impl CutState {
    /// To be called before an entry changes, or when it has just left the table: writes the entry if it belongs to the cut and is
    /// not written yet.
    #[inline]
    pub(super) fn before_change(&mut self, entry: Entry<'_>) {
        if let Some(cut) = &mut self.cut
            && entry.mark() != self.mark
        {
            entry.set_mark(self.mark);
            cut.write(entry);
        }
    }

    pub(super) fn note_flush(&mut self) {
        self.hold = self.cut.as_ref().filter(|cut| !cut.given_up).map(|cut| cut.outlet.hold());
    }

    /// Whether the entry is large, and still has to be written.
    pub(super) fn owes_large(&self, entry: Entry<'_>) -> bool {
        self.cut.as_ref().is_some_and(|cut| entry.mark() != self.mark && cut.is_large(entry))
    }

    /// Does the next step towards writing the entry; true if more are needed.
    pub(super) fn write_slice(&mut self, entry: Entry<'_>) -> bool {
        let is_large = self.owes_large(entry);
        let Some(cut) = self.cut.as_mut().filter(|_| is_large) else {
            self.before_change(entry);
            return false;
        };
        let has_more = cut.write_slice(entry);
        if !has_more {
            entry.set_mark(self.mark);
        }
        has_more
    }
}

impl Cut {
    pub(super) fn new(number: usize, form: CutForm, outlet: Arc<dyn Outlet>) -> Self {
        Cut {
            number,
            form,
            cursor: Some(Cursor::START),
            begun: Vec::new(),
            outlet,
            records: Vec::new(),
            shared: Vec::new(),
            stored: Vec::new(),
            keys: 0,
            given_up: false,
        }
    }

    /// Whether the entry would be encoded in slices.
    #[inline]
    fn is_large(&self, entry: Entry<'_>) -> bool {
        self.method(entry) == Method::Slices
    }

    #[inline]
    fn method(&self, entry: Entry<'_>) -> Method {
        let slice_weight = self.form.slice_weight;
        match entry.value() {
            Value::Integer(_) | Value::Short(_) | Value::Stored(_) => Method::AtOnce,
            _ if self.given_up => Method::AtOnce,
            _ if self.index_of(entry).is_some_and(|at| self.begun[at].record.is_some()) => Method::Slices,
            Value::Stream(stream) if stream.elements() > ENCODED_ELEMENTS_MAX || stream.bytes() > ENCODED_BYTES_MAX => {
                self.share_if_room(|| stream.bytes())
            }
            Value::Extension(value) if value.weight() > 2 * slice_weight && value.copy_weight() <= slice_weight => {
                self.share_if_room(|| value.bytes())
            }
            value if value.outweighs(2 * slice_weight) => Method::Slices,
            _ => Method::AtOnce,
        }
    }

    /// The method for a value that is slow to encode but quick to copy.
    fn share_if_room(&self, bytes: impl FnOnce() -> usize) -> Method {
        let Some(room) = self.outlet.shareable_bytes() else { return Method::Share { bytes: 0 } };
        let bytes = bytes();
        if bytes <= room { Method::Share { bytes } } else { Method::Slices }
    }

    /// Handles an unwritten entry that the scan has reached; true if it is written now.
    #[inline]
    pub(super) fn visit(&mut self, entry: Entry<'_>) -> bool {
        let method = self.method(entry);
        if method == Method::Slices || self.records.len() >= SCANNED_BYTES_MAX {
            self.begin(entry);
            return false;
        }
        self.write_by(method, entry);
        true
    }

    /// The entry's index in `begun`, where it is added now or was earlier.
    fn begin(&mut self, entry: Entry<'_>) -> usize {
        self.index_of(entry).unwrap_or_else(|| {
            self.begun.push(Begun { key: entry.key().into(), record: None });
            self.begun.len() - 1
        })
    }

    #[inline]
    fn index_of(&self, entry: Entry<'_>) -> Option<usize> {
        self.begun.iter().position(|begun| *begun.key == *entry.key())
    }

    /// The key of a value whose encoding is not finished, preferably one that is under way.
    pub(super) fn unfinished(&self) -> Option<&[u8]> {
        self.begun.iter().find(|begun| begun.record.is_some()).or(self.begun.last()).map(|begun| &*begun.key)
    }

    /// Writes the entry's record, or the rest of it.
    fn write(&mut self, entry: Entry<'_>) {
        let _account = Account::Saves.enter();
        self.write_by(self.method(entry), entry);
        if self.records.len() > self.form.waiting_bytes_max {
            self.outlet.wait_for_room();
            self.outlet.send_records(std::mem::take(&mut self.records));
        }
    }

    fn write_by(&mut self, method: Method, entry: Entry<'_>) {
        if method == Method::Slices {
            self.outlet.wait_for_room();
            while self.write_slice(entry) {
                self.outlet.wait_for_room();
            }
            return;
        }
        if let Some(at) = self.index_of(entry) {
            self.begun.remove(at);
        }
        if self.given_up {
            return;
        }
        let access = self.access(entry);
        self.keys += 1;
        if let Method::Share { bytes } = method {
            self.outlet.note_shared(bytes);
            let copy = entry.value().to_entry(entry.key(), entry.expiry());
            return self.shared.push(SharedRecord { db: self.number, copy, access, form: self.form, _hold: self.outlet.hold() });
        }
        if entry.stored().is_some() {
            let copy = entry.value().to_entry(entry.key(), entry.expiry());
            return self.stored.push(StoredRecord { db: self.number, copy, access, encoding: self.form.encoding });
        }
        self.write_short(entry, access);
    }

    fn write_short(&mut self, entry: Entry<'_>, access: Option<Access>) {
        if self.records.is_empty() {
            select_db(self.number as u64, &mut self.records);
        }
        encode_record(entry.key(), entry.value(), entry.expiry(), access, self.form.encoding, &mut self.records);
    }

    /// Sends the next slice of a large value to the outlet; true if more follow.
    #[inline(never)]
    fn write_slice(&mut self, entry: Entry<'_>) -> bool {
        let at = self.begin(entry);
        let access = self.access(entry);
        let outlet = &self.outlet;
        let begin = || (LongRecord::new(self.number, entry, access, self.form), outlet.number_record());
        let (record, number) = self.begun[at].record.get_or_insert_with(begin);
        let (bytes, has_more) = record.advance(entry, &mut |bytes| {
            outlet.send_part(Part { record: *number, bytes: std::mem::take(bytes), is_last: false });
            outlet.wait_for_room();
        });
        if !bytes.is_empty() || !has_more {
            outlet.send_part(Part { record: *number, bytes, is_last: !has_more });
        }
        if !has_more {
            self.begun.remove(at);
            self.keys += 1;
        }
        has_more
    }

    #[inline]
    fn access(&self, entry: Entry<'_>) -> Option<Access> {
        let CutForm { policy, now, .. } = self.form;
        match policy {
            policy if policy.is_lfu() => Some(Access::Frequency(entry.access() as u8)),
            policy if policy.is_lru() => Some(Access::IdleSeconds(access::lru_idle_seconds(entry.access(), now).into())),
            _ => None,
        }
    }

    pub(super) fn give_up(&mut self) {
        self.given_up = true;
        self.records = Vec::new();
        self.shared = Vec::new();
        self.stored = Vec::new();
    }

    pub(super) fn waiting_bytes(&self) -> usize {
        self.records.len() + self.stored.len() * STORED_RECORD_BYTES
    }

    /// Moves the waiting records to `out`, and adds the rest to `step`. If `out` is empty the buffers are exchanged, which
    /// copies nothing.
    pub(super) fn take(&mut self, out: &mut Vec<u8>, step: &mut CutStep) {
        if out.is_empty() {
            std::mem::swap(out, &mut self.records);
            // The next records are likely to be as many.
            self.records.reserve(out.len().min(RESERVED_MAX) / 8 * 9);
        } else {
            out.append(&mut self.records);
        }
        step.keys += std::mem::take(&mut self.keys);
        step.shared.append(&mut self.shared);
        step.stored.append(&mut self.stored);
    }
}
