//! The tier: a node's file of cold values, as a state machine without I/O. `docs/design/tiering.md` has the design.
//!
//! An [`Appender`] adds a value's [`record`] to a segment, and returns the [`Stored`] that stands for the value in its entry. That keeps
//! the record alive, on any thread. The caller carries out the [`Transfer`]s: those of [`Reads::next_transfer`], and the
//! writes and compactions of [`Tier::next_transfer`].
//!
//! The tier knows no keys. Its locks are taken only for values that are cold, and never across a transfer.

mod appender;
mod fetch;
mod fetches;
mod loan;
mod reads;
pub(crate) mod record;
mod segment;
mod space;
mod stored;
mod transfer;
mod writes;

pub use appender::Appender;
pub(crate) use appender::write_back;
pub use fetches::Fetches;
pub(crate) use loan::Loan;
pub use reads::{Intent, Reads};
pub use stored::{Stored, StoredType};
pub use transfer::{Progress, Transfer};
pub use writes::Room;

use crate::error::Error;
use kvheap::Account;
use segment::{OpenSegment, SEGMENT_BYTES, Segment};
use space::Space;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard};
use writes::{Due, Writes};

/// The least size of the blocks that transfers consist of.
pub const BLOCK_BYTES_MIN: usize = 4096;
/// This part of the file is the reserve. A full tier needs it for dead records, and for values that were changed.
const RESERVE_PART: u64 = 10;
/// An [epoch](Tier::count_use) lasts for a use of this part of the stored values, and for at least so many uses.
const EPOCH_PART: u64 = 64;
const EPOCH_USES_MIN: u64 = 256;
/// The [margin](margin_of) is this part of `maxmemory`, and at most so many bytes.
const MARGIN_PART: u64 = 64;
const MARGIN_BYTES_MAX: u64 = 64 << 20;

/// The reply to a command whose value the disk has not given back whole.
pub const UNREADABLE: Error = Error::Text("IOERR The value could not be read from tiering-dir");

/// Reads for callers that cannot stop and go on later. Called on any thread.
pub trait Disk: Send + Sync {
    /// Carries the transfer out on this thread, which may be a core's.
    fn read_now(&self, read: Transfer);

    /// For a thread that serves no clients: carries the transfers out side by side, and returns when all are finished.
    fn read_all(&self, reads: Vec<Transfer>);
}

/// Which values stay in memory after a command has brought them back.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Promotion {
    /// There is memory to spare.
    All,
    /// Those that were changed, or are used often.
    Hot,
    /// The memory is full.
    None,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// A lower limit only keeps the file from growing.
    pub file_bytes: u64,
    /// Of the segments that wait for the disk.
    pub buffered_bytes: usize,
    /// Of the records that one command of a client needs at once.
    pub command_bytes: usize,
    /// Whether any value may use the reserve: the node cannot refuse its data.
    pub uses_reserve: bool,
}

pub struct Tier {
    disk: Box<dyn Disk>,
    space: Arc<Space>,
    writes: Mutex<Writes<Segment>>,
    /// What `writes` has said after its last change, for callers that must not take a lock.
    has_transfers: AtomicBool,
    is_broken: AtomicBool,
    takes_changes: AtomicBool,
    /// For the values that commands have changed, on any core.
    write_back: Mutex<OpenSegment>,
    promotion: AtomicU8,
    /// The live bytes from which the tier is full.
    capacity_bytes: AtomicU64,
    command_bytes_max: AtomicUsize,
    /// See [`Tier::note_eviction`].
    evicted_bytes: AtomicUsize,
    /// The sum of the [`Loan`]s.
    lent_bytes: AtomicU64,
    next_serial: AtomicU64,
    epoch: AtomicU64,
    epoch_uses: AtomicU64,
    values: AtomicU64,
    live_bytes: AtomicU64,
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

/// The bytes below `maxmemory` that the sweeps keep free.
pub fn margin_of(maxmemory: u64) -> u64 {
    (maxmemory / MARGIN_PART).min(MARGIN_BYTES_MAX)
}

impl Tier {
    /// `block_bytes`: offsets and lengths of transfers are multiples of this power of two.
    pub fn new(disk: Box<dyn Disk>, block_bytes: usize, limits: Limits) -> Arc<Tier> {
        let space = Arc::new(Space::new(block_bytes));
        let tier = Arc::new(Tier {
            disk,
            writes: Mutex::new(Writes::new(space.clone())),
            space,
            has_transfers: false.into(),
            is_broken: false.into(),
            takes_changes: true.into(),
            write_back: Mutex::default(),
            promotion: (Promotion::Hot as u8).into(),
            capacity_bytes: 0.into(),
            command_bytes_max: 0.into(),
            evicted_bytes: 0.into(),
            lent_bytes: 0.into(),
            next_serial: 0.into(),
            epoch: 0.into(),
            epoch_uses: 0.into(),
            values: 0.into(),
            live_bytes: 0.into(),
        });
        tier.set_limits(limits);
        tier
    }

    pub fn set_limits(&self, limits: Limits) {
        let reserve_bytes = if limits.uses_reserve { 0 } else { limits.file_bytes / RESERVE_PART };
        self.capacity_bytes.store(limits.file_bytes - reserve_bytes, Relaxed);
        self.command_bytes_max.store(limits.command_bytes, Relaxed);
        self.space.set_limit(limits.file_bytes);
        self.change_writes(|writes| writes.set_limit(limits.buffered_bytes));
    }

    /// Call this several times a second.
    pub fn maintain(&self) {
        self.flush();
        self.evicted_bytes.store(0, Relaxed);
    }

    /// Has the values written that have gone back last.
    pub fn flush(&self) {
        lock(&self.write_back).seal();
    }

    pub fn size(&self) -> TierSize {
        TierSize {
            values: self.values.load(Relaxed),
            live_bytes: self.live_bytes.load(Relaxed),
            file_bytes: self.space.file_bytes(),
            buffered_bytes: lock(&self.writes).buffered_bytes() as u64,
        }
    }

    /// An upper estimate of the memory that stored values take while commands use them.
    pub fn lent_bytes(&self) -> u64 {
        self.lent_bytes.load(SeqCst)
    }

    #[inline]
    pub fn promotion(&self) -> Promotion {
        [Promotion::All, Promotion::Hot, Promotion::None][usize::from(self.promotion.load(Relaxed))]
    }

    #[inline]
    pub fn set_promotion(&self, promotion: Promotion) {
        // All cores say it in each turn.
        if promotion != self.promotion() {
            self.promotion.store(promotion as u8, Relaxed);
        }
    }

    /// The room for values that leave memory.
    pub fn room(&self) -> Room {
        let writes = lock(&self.writes);
        let is_full = self.live_bytes.load(Relaxed) >= self.capacity_bytes.load(Relaxed);
        match if is_full { Room::None } else { writes.room(SEGMENT_BYTES) } {
            Room::None if self.evicted_bytes.load(Relaxed) >= writes.buffered_bytes_max() => Room::Later,
            room => room,
        }
    }

    /// The room for values that take the place of their former records. They may use the reserve.
    pub(crate) fn room_for_changes(&self) -> Room {
        lock(&self.writes).room(SEGMENT_BYTES)
    }

    /// Whether changed values can be expected to find room.
    #[inline]
    pub fn takes_changes(&self) -> bool {
        self.takes_changes.load(Relaxed) || lock(&self.writes).will_take(SEGMENT_BYTES)
    }

    /// Counts a record whose key is being evicted, until it is freed. A save may still need it, and more evictions would not help.
    pub(crate) fn note_eviction(&self, record_bytes: usize) {
        self.evicted_bytes.fetch_add(record_bytes, Relaxed);
    }

    fn note_release(&self, record_bytes: usize) {
        self.values.fetch_sub(1, Relaxed);
        self.live_bytes.fetch_sub(record_bytes as u64, Relaxed);
        let _was_zero =
            self.evicted_bytes.try_update(Relaxed, Relaxed, |bytes| (bytes > 0).then(|| bytes.saturating_sub(record_bytes)));
    }

    pub(crate) fn command_bytes_max(&self) -> usize {
        self.command_bytes_max.load(Relaxed)
    }

    /// Whether a write has failed since the last [`Tier::retry_writes`].
    pub fn is_failing(&self) -> bool {
        self.is_broken() || lock(&self.writes).is_failing()
    }

    /// Whether writes fail even in blocks that were written before.
    pub(crate) fn is_broken(&self) -> bool {
        self.is_broken.load(Relaxed)
    }

    /// Lets writes try the blocks again in which others have failed, and lets the file grow.
    pub fn retry_writes(&self) {
        self.change_writes(Writes::retry);
    }

    #[inline]
    pub fn has_transfers(&self) -> bool {
        self.has_transfers.load(Relaxed)
    }

    /// The next write of a segment, or read of one that is to be compacted.
    pub fn next_transfer(&self) -> Option<Transfer> {
        loop {
            match self.change_writes(Writes::next)? {
                Due::Write(segment, extent) => return Some(Transfer::write_of(&segment, extent)),
                Due::Compaction(segment) => match segment.begin_compaction() {
                    Some(extent) => return Some(Transfer::compaction_of(&segment, extent)),
                    None => self.change_writes(Writes::end_read),
                },
            }
        }
    }

    /// No segment may be dropped in `change`.
    fn change_writes<R>(&self, change: impl FnOnce(&mut Writes<Segment>) -> R) -> R {
        let mut writes = lock(&self.writes);
        let result = Account::Other.within(|| change(&mut writes));
        self.has_transfers.store(writes.has_work(), Relaxed);
        self.is_broken.store(writes.is_broken(), Relaxed);
        self.takes_changes.store(writes.will_take(SEGMENT_BYTES), Relaxed);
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
