//! One read of a record, shared by all who wait for it.

use kvheap::Account;
use std::sync::OnceLock;

/// A record's bytes, or a read of them that is under way. While a fetch is held, its value is decoded without another read.
pub(super) struct Fetch {
    /// Who carries out the read. `None`: a caller that blocks for it.
    reader: Option<u16>,
    record_bytes: usize,
    /// `Some(None)`: the read has failed.
    payload: OnceLock<Option<Box<[u8]>>>,
}

impl Fetch {
    pub(super) fn new(reader: Option<u16>, record_bytes: usize) -> Fetch {
        Fetch { reader, record_bytes, payload: OnceLock::new() }
    }

    /// Whether `reader` may wait for this fetch: only the end of its own reads wakes a core.
    pub(super) fn serves(&self, reader: Option<u16>) -> bool {
        self.is_done() || (reader.is_some() && reader == self.reader)
    }

    #[inline]
    pub(super) fn is_done(&self) -> bool {
        self.payload.get().is_some()
    }

    /// `None` until the read has ended, and if it has failed.
    pub(super) fn payload(&self) -> Option<&[u8]> {
        self.payload.get()?.as_deref()
    }

    pub(super) fn record_bytes(&self) -> usize {
        self.record_bytes
    }

    pub(super) fn finish(&self, payload: Option<&[u8]>) {
        self.payload.get_or_init(|| Account::Clients.within(|| payload.map(Box::from)));
    }
}
