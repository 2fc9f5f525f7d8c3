//! The part of a cut that one database keeps: which entries are still to be written, and records that wait to be taken.
//! [`cut`](super::cut) explains cuts and marks.

use super::access;
use super::entry::{Entry, Value};
use crate::codec::rdb::Compression;
use crate::codec::rdb::file::{Access, encode_record, select_db};
use crate::settings::EvictionPolicy;
use crate::table::Cursor;
use crate::value::Stream;

/// How a cut writes its records.
#[derive(Clone, Copy, Debug)]
pub struct CutForm {
    pub compression: Compression,
    /// The eviction policy. It decides whether the idle time, the frequency or neither is written.
    pub policy: EvictionPolicy,
    /// The instant of the cut, in milliseconds since 1970. Idle times are counted up to it.
    pub now: i64,
}

/// A stream of more elements than this is not encoded by its shard: that would take more than a millisecond.
const ENCODED_ELEMENTS_MAX: usize = 1000;
/// The same for one of more bytes.
const ENCODED_BYTES_MAX: usize = 128 << 10;

/// A large stream as it was at the instant of the cut. The copy shares its memory with the key's value until that changes.
pub struct StreamRecord {
    pub db: usize,
    pub key: Box<[u8]>,
    pub stream: Stream,
    pub expiry_ms: Option<i64>,
    pub access: Option<Access>,
}

/// The output of one step of a cut.
#[derive(Default)]
pub struct CutStep {
    /// Number of keys in the records and in `streams`.
    pub keys: u64,
    /// Keys for which the caller has to make the records.
    pub streams: Vec<StreamRecord>,
    /// Whether the cut has ended.
    pub ended: bool,
}

/// One database's part of a cut that is under way.
pub(super) struct Cut {
    /// The database's number at the instant of the cut. SWAPDB does not change it.
    number: usize,
    form: CutForm,
    pub(super) cursor: Cursor,
    /// Records not yet taken, with their SELECTDB in front.
    records: Vec<u8>,
    streams: Vec<StreamRecord>,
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
}

impl Cut {
    pub(super) fn new(number: usize, form: CutForm) -> Self {
        Cut { number, form, cursor: Cursor::START, records: Vec::new(), streams: Vec::new(), keys: 0, given_up: false }
    }

    pub(super) fn write(&mut self, entry: Entry<'_>) {
        if self.given_up {
            return;
        }
        let CutForm { compression, policy, now } = self.form;
        let access = match policy {
            policy if policy.is_lfu() => Some(Access::Frequency(entry.access() as u8)),
            policy if policy.is_lru() => Some(Access::IdleSeconds(access::lru_idle_seconds(entry.access(), now).into())),
            _ => None,
        };
        self.keys += 1;
        if let Value::Stream(stream) = entry.value()
            && (stream.elements() > ENCODED_ELEMENTS_MAX || stream.bytes() > ENCODED_BYTES_MAX)
        {
            let (key, stream) = (entry.key().into(), stream.clone());
            return self.streams.push(StreamRecord { db: self.number, key, stream, expiry_ms: entry.expiry(), access });
        }
        if self.records.is_empty() {
            select_db(self.number as u64, &mut self.records);
        }
        encode_record(entry.key(), entry.value(), entry.expiry(), access, compression, &mut self.records);
    }

    pub(super) fn give_up(&mut self) {
        self.given_up = true;
        (self.records, self.streams) = (Vec::new(), Vec::new());
    }

    pub(super) fn waiting_bytes(&self) -> usize {
        self.records.len()
    }

    /// Moves the waiting records to `out`, and adds the rest to `step`. If `out` is empty the buffers are exchanged, which
    /// copies nothing.
    pub(super) fn take(&mut self, out: &mut Vec<u8>, step: &mut CutStep) {
        if out.is_empty() {
            std::mem::swap(out, &mut self.records);
        } else {
            out.append(&mut self.records);
        }
        step.keys += std::mem::take(&mut self.keys);
        step.streams.append(&mut self.streams);
    }
}
