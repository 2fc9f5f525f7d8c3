//! The tier: a node's file of cold values, as a state machine without I/O. `docs/design/tiering.md` has the design.
//!
//! An [`Appender`] adds a value's [`record`] to a segment, and returns the [`Stored`] that stands for the value in its entry. That keeps
//! the record alive, on any thread. The caller carries out the [`Transfer`]s: the reads that [`Stored::fetch`] asks for, and the
//! writes and compactions of [`Tier::next_transfer`].
//!
//! The tier knows no keys. Its locks are taken only for values that are cold, and never across a transfer.

mod appender;
mod fetch;
pub(crate) mod record;
mod segment;
mod space;
mod stored;
mod transfer;

pub use appender::{Appender, Room};
pub use stored::{Fetches, Reads, Stored, StoredType};
pub use transfer::Transfer;

use crate::error::Error;
use segment::Segment;
use space::Space;
use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

/// Offsets and lengths of transfers are multiples of this.
pub const BLOCK_BYTES: usize = 4096;
/// Compactions whose read is under way at once.
const COMPACTIONS_MAX: usize = 4;
/// The file grows only while at most so many segments wait to be compacted.
const SPARSE_MAX: usize = 8;
/// An [epoch](Tier::count_use) lasts for a use of this part of the stored values, and for at least so many uses.
const EPOCH_PART: u64 = 64;
const EPOCH_USES_MIN: u64 = 256;

/// The reply to a command whose value the disk has not given back whole.
pub const UNREADABLE: Error = Error::Text("IOERR The value could not be read from tiering-dir");

/// Reads for callers that cannot stop and go on later. Called on any thread.
pub trait Disk: Send + Sync {
    /// Carries the transfer out on this thread, which may be a core's.
    fn read_now(&self, read: Transfer);

    /// For a thread that serves no clients: carries the transfers out side by side, and returns when all are finished.
    fn read_all(&self, reads: Vec<Transfer>);
}

pub struct Tier {
    disk: Box<dyn Disk>,
    space: Arc<Space>,
    queues: Mutex<Queues>,
    /// Whether [`Tier::next_transfer`] may have one.
    has_transfers: AtomicBool,
    /// Bytes of sealed segments that are not written yet, and their limit.
    buffered_bytes: AtomicUsize,
    buffered_bytes_max: AtomicUsize,
    is_failing: AtomicBool,
    next_serial: AtomicU64,
    epoch: AtomicU64,
    epoch_uses: AtomicU64,
    values: AtomicU64,
    live_bytes: AtomicU64,
}

#[derive(Default)]
struct Queues {
    unwritten: VecDeque<Weak<Segment>>,
    /// Their writes have failed.
    failed: Vec<Weak<Segment>>,
    sparse: VecDeque<Weak<Segment>>,
    compactions: usize,
}

/// The tier's present size.
#[derive(Clone, Copy, Debug, Default)]
pub struct TierSize {
    pub values: u64,
    /// The records of these values.
    pub live_bytes: u64,
    pub file_bytes: u64,
    pub buffered_bytes: u64,
}

impl Tier {
    pub fn new(disk: Box<dyn Disk>, file_bytes_max: u64) -> Arc<Tier> {
        Arc::new(Tier {
            disk,
            space: Arc::new(Space::new(file_bytes_max)),
            queues: Mutex::default(),
            has_transfers: false.into(),
            buffered_bytes: 0.into(),
            buffered_bytes_max: appender::SEGMENT_BYTES.into(),
            is_failing: false.into(),
            next_serial: 0.into(),
            epoch: 0.into(),
            epoch_uses: 0.into(),
            values: 0.into(),
            live_bytes: 0.into(),
        })
    }

    /// A lower limit on the file only keeps it from growing.
    pub fn set_limits(&self, file_bytes_max: u64, buffered_bytes_max: usize) {
        self.space.set_limit(file_bytes_max);
        self.buffered_bytes_max.store(buffered_bytes_max, Relaxed);
    }

    pub fn size(&self) -> TierSize {
        TierSize {
            values: self.values.load(Relaxed),
            live_bytes: self.live_bytes.load(Relaxed),
            file_bytes: self.space.file_bytes(),
            buffered_bytes: self.buffered_bytes.load(Relaxed) as u64,
        }
    }

    /// Whether a new segment can begin.
    pub fn room(&self) -> Room {
        let is_buffer_full = self.buffered_bytes.load(Relaxed) >= self.buffered_bytes_max.load(Relaxed);
        if self.is_failing() {
            return Room::None;
        }
        let queues = lock(&self.queues);
        let is_compacting = !queues.sparse.is_empty() || queues.compactions > 0;
        let may_grow = queues.sparse.len() <= SPARSE_MAX;
        drop(queues);
        match self.space.has(appender::SEGMENT_BYTES_MIN, may_grow) {
            true if !is_buffer_full => Room::Enough,
            false if !is_compacting => Room::None,
            _ => Room::Later,
        }
    }

    /// Whether a write has failed since the last [`Tier::retry_writes`].
    pub fn is_failing(&self) -> bool {
        self.is_failing.load(Relaxed)
    }

    /// Has the failed writes tried again. Their values have stayed in memory.
    pub fn retry_writes(&self) {
        self.change_queues(|queues| {
            queues.unwritten.extend(queues.failed.drain(..));
            self.is_failing.store(false, Relaxed);
        });
    }

    #[inline]
    pub fn has_transfers(&self) -> bool {
        self.has_transfers.load(Relaxed)
    }

    /// The next write of a segment, or read of one that is to be compacted.
    pub fn next_transfer(&self) -> Option<Transfer> {
        while let Some(segment) = self.change_queues(|queues| queues.unwritten.pop_front()) {
            if let Some(segment) = segment.upgrade() {
                return Some(Transfer::write_of(&segment));
            }
        }
        loop {
            let next = self.change_queues(|queues| {
                let next = (queues.compactions < COMPACTIONS_MAX).then(|| queues.sparse.pop_front()).flatten()?.upgrade();
                queues.compactions += usize::from(next.is_some());
                Some(next)
            });
            if let Some(segment) = next? {
                return Some(Transfer::compaction_of(&segment));
            }
        }
    }

    /// No segment may be dropped in `change`.
    fn change_queues<R>(&self, change: impl FnOnce(&mut Queues) -> R) -> R {
        let mut queues = lock(&self.queues);
        let result = change(&mut queues);
        let may_compact = !queues.sparse.is_empty() && queues.compactions < COMPACTIONS_MAX;
        self.has_transfers.store(!queues.unwritten.is_empty() || may_compact, Relaxed);
        result
    }

    /// Counts a use of a stored value, and returns the present epoch. A value that is used in two epochs in a row is hot.
    fn count_use(&self) -> u16 {
        let uses = self.epoch_uses.fetch_add(1, Relaxed);
        if uses >= (self.values.load(Relaxed) / EPOCH_PART).max(EPOCH_USES_MIN) {
            self.epoch_uses.store(0, Relaxed);
            self.epoch.fetch_add(1, Relaxed);
        }
        self.epoch()
    }

    fn epoch(&self) -> u16 {
        self.epoch.load(Relaxed) as u16
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("a panic ends the node")
}

#[cfg(test)]
pub(crate) mod tests;
