//! One read of a record, shared by all who wait for it.

use super::lock;
use bytes::Bytes;
use kvheap::Account;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex};

/// A core that carries out reads.
pub(super) struct Reader {
    /// The bytes of the records of its fetches.
    pub held_bytes: AtomicUsize,
}

/// A record's bytes, or a read of them that is due. While a fetch is held, its value is decoded without another read.
pub(super) struct Fetch {
    /// `None`: a caller that blocks for the read.
    reader: Option<Arc<Reader>>,
    record_bytes: usize,
    is_done: AtomicBool,
    /// `None` until the read has ended, and if it has failed.
    payload: Mutex<Option<Bytes>>,
    /// See [`Fetch::with_payload`].
    is_taken: AtomicBool,
}

impl Fetch {
    pub(super) fn new(reader: Option<&Arc<Reader>>, record_bytes: usize) -> Fetch {
        if let Some(reader) = reader {
            reader.held_bytes.fetch_add(record_bytes, Relaxed);
        }
        Fetch { reader: reader.cloned(), record_bytes, is_done: false.into(), payload: Mutex::new(None), is_taken: false.into() }
    }

    /// Whether `reader` may wait for this fetch: only the end of its own reads wakes a core.
    pub(super) fn serves(&self, reader: Option<&Arc<Reader>>) -> bool {
        let is_own = || reader.zip(self.reader.as_ref()).is_some_and(|(one, other)| Arc::ptr_eq(one, other));
        !self.is_taken.load(Relaxed) && (self.is_done() || is_own())
    }

    #[inline]
    pub(super) fn is_done(&self) -> bool {
        self.is_done.load(Acquire)
    }

    /// Calls `look` with the bytes, if the fetch has them. `takes`: frees them afterwards, so its other holders have to fetch again.
    pub(super) fn with_payload<T>(&self, takes: bool, look: impl FnOnce(&[u8]) -> T) -> Option<T> {
        let mut payload = lock(&self.payload);
        let result = look(payload.as_ref()?);
        if takes {
            self.is_taken.store(true, Relaxed);
            *payload = None;
        }
        Some(result)
    }

    pub(super) fn is_taken(&self) -> bool {
        self.is_taken.load(Relaxed)
    }

    pub(super) fn finish(&self, payload: Option<Bytes>) {
        *lock(&self.payload) = payload;
        self.is_done.store(true, Release);
    }

    pub(super) fn finish_with_copy(&self, payload: Option<&[u8]>) {
        self.finish(Account::Other.within(|| payload.map(Bytes::copy_from_slice)));
    }
}

impl Drop for Fetch {
    fn drop(&mut self) {
        if let Some(reader) = &self.reader {
            reader.held_bytes.fetch_sub(self.record_bytes, Relaxed);
        }
    }
}
