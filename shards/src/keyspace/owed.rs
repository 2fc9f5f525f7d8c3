//! The part of a cut that one database keeps: which entries are still to be written, and records that wait to be taken.
//! [`cut`](super::cut) explains cuts and marks.

use super::access;
use super::entry::{Entry, OwnedEntry};
use super::view::Value;
use crate::codec::rdb::file::{Access, begin_record, encode_record, select_db};
use crate::codec::rdb::{Dialect, Encoding, Sliced, value_type};
use crate::settings::EvictionPolicy;
use crate::table::Cursor;

/// How a cut writes its records.
#[derive(Clone, Copy, Debug)]
pub struct CutForm {
    pub encoding: Encoding,
    /// The eviction policy. It decides whether the idle time, the frequency or neither is written.
    pub policy: EvictionPolicy,
    /// The instant of the cut, in milliseconds since 1970. Idle times are counted up to it.
    pub now: i64,
    /// The [`Value::encoding_weight`] of a slice. A value of more than two slices is large.
    pub slice_weight: usize,
}

/// A stream of more elements than this is not encoded by its shard: that would take more than a millisecond.
const ENCODED_ELEMENTS_MAX: usize = 1000;
/// The same for one of more bytes.
const ENCODED_BYTES_MAX: usize = 128 << 10;
/// Most bytes for which a cut makes room ahead of its records.
const RESERVED_MAX: usize = 64 << 10;

/// A large stream, filter or sketch as it was at the instant of the cut. The copy shares its memory with the key's value until that changes.
pub struct SharedRecord {
    pub db: usize,
    pub copy: OwnedEntry,
    pub access: Option<Access>,
    pub dialect: Dialect,
}

/// The record of a large value, with its SELECTDB in front, in slices.
pub struct LongRecord(pub Vec<Vec<u8>>);

impl LongRecord {
    pub fn bytes(&self) -> usize {
        self.0.iter().map(Vec::len).sum()
    }
}

/// The output of one step of a cut.
#[derive(Default)]
pub struct CutStep {
    /// Number of keys in the records, in `long` and in `shared`.
    pub keys: u64,
    pub long: Vec<LongRecord>,
    /// Keys for which the caller has to make the records.
    pub shared: Vec<SharedRecord>,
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
    /// The large values that are being encoded. Their entries are unchanged, and do not count as written yet.
    begun: Vec<(Box<[u8]>, Sliced)>,
    long: Vec<LongRecord>,
    /// Bytes of `long` without the first: a single record may exceed any limit, and delaying commands would not shorten it.
    long_bytes: usize,
    /// Records not yet taken, with their SELECTDB in front.
    records: Vec<u8>,
    shared: Vec<SharedRecord>,
    keys: u64,
    given_up: bool,
}

/// A database's mark and its part of a cut.
#[derive(Default)]
pub(super) struct CutState {
    /// The mark of new entries and of those that are written already.
    pub(super) mark: bool,
    /// `None`: no cut is under way.
    pub(super) cut: Option<Box<Cut>>,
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

    /// Whether the entry is large, and still has to be written.
    pub(super) fn owes_large(&self, entry: Entry<'_>) -> bool {
        self.cut.as_ref().is_some_and(|cut| entry.mark() != self.mark && cut.is_large(entry))
    }

    /// Does the next step towards writing the entry; true if more are needed.
    pub(super) fn write_slice(&mut self, entry: Entry<'_>) -> bool {
        let has_more = self.owes_large(entry) && self.cut.as_mut().is_some_and(|cut| cut.begin(entry).advance(entry.value()));
        if !has_more {
            self.before_change(entry);
        }
        has_more
    }
}

impl Cut {
    pub(super) fn new(number: usize, form: CutForm) -> Self {
        Cut {
            number,
            form,
            cursor: Some(Cursor::START),
            begun: Vec::new(),
            long: Vec::new(),
            long_bytes: 0,
            records: Vec::new(),
            shared: Vec::new(),
            keys: 0,
            given_up: false,
        }
    }

    /// Whether the entry would be encoded in slices.
    #[inline]
    pub(super) fn is_large(&self, entry: Entry<'_>) -> bool {
        match entry.value() {
            Value::Integer(_) | Value::Short(_) | Value::Stream(_) => false,
            value => !self.given_up && value.outweighs(2 * self.form.slice_weight) && !self.is_shared(value),
        }
    }

    /// Whether the value is slow to encode but quick to copy, and so becomes a [`SharedRecord`].
    #[inline]
    fn is_shared(&self, value: Value<'_>) -> bool {
        match value {
            Value::Stream(stream) => stream.elements() > ENCODED_ELEMENTS_MAX || stream.bytes() > ENCODED_BYTES_MAX,
            Value::Extension(value) => {
                value.weight() > 2 * self.form.slice_weight && value.copy_weight() <= self.form.slice_weight
            }
            _ => false,
        }
    }

    /// The encoding of a large value, begun now or earlier.
    pub(super) fn begin(&mut self, entry: Entry<'_>) -> &mut Sliced {
        let at = self.place_of(entry).unwrap_or_else(|| {
            self.begun.push((entry.key().into(), Sliced::new(entry.value(), self.form.encoding, self.form.slice_weight)));
            self.begun.len() - 1
        });
        &mut self.begun[at].1
    }

    #[inline]
    fn place_of(&self, entry: Entry<'_>) -> Option<usize> {
        self.begun.iter().position(|(key, _)| **key == *entry.key())
    }

    /// The key of a value whose encoding is not finished.
    pub(super) fn unfinished(&self) -> Option<&[u8]> {
        self.begun.last().map(|(key, _)| &**key)
    }

    /// Writes the entry's record, or the rest of it.
    pub(super) fn write(&mut self, entry: Entry<'_>) {
        if let Some(at) = self.place_of(entry) {
            return self.finish(entry, at);
        }
        if self.given_up {
            return;
        }
        let (value, access) = (entry.value(), self.access(entry));
        self.keys += 1;
        if self.is_shared(value) {
            return self.shared.push(SharedRecord {
                db: self.number,
                copy: value.to_entry(entry.key(), entry.expiry()),
                access,
                dialect: self.form.encoding.dialect,
            });
        }
        if self.records.is_empty() {
            select_db(self.number as u64, &mut self.records);
        }
        encode_record(entry.key(), value, entry.expiry(), access, self.form.encoding, &mut self.records);
    }

    /// Completes the encoding `begun[at]`, which is that of `entry`.
    #[cold]
    fn finish(&mut self, entry: Entry<'_>, at: usize) {
        let ((key, sliced), mut head) = (self.begun.remove(at), Vec::new());
        if self.given_up {
            return;
        }
        select_db(self.number as u64, &mut head);
        let Encoding { compression, dialect } = self.form.encoding;
        begin_record(&key, value_type(entry.value(), dialect), entry.expiry(), self.access(entry), compression, &mut head);
        let slices = sliced.finish(entry.value(), &mut head);
        let record = LongRecord([head].into_iter().chain(slices).collect());
        self.keys += 1;
        self.long_bytes += if self.long.is_empty() { 0 } else { record.bytes() };
        self.long.push(record);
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
        (self.records, self.shared, self.long, self.long_bytes) = Default::default();
    }

    pub(super) fn waiting_bytes(&self) -> usize {
        self.records.len() + self.long_bytes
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
        step.long.append(&mut self.long);
        self.long_bytes = 0;
    }
}
