//! Values that cores share about their logs: the file that each appends to, and whether a change is on disk.

use crate::persistence::segment::SegmentSeq;
use std::sync::atomic::AtomicU64;

use std::fs::File;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

/// A token that lives as long as a change is not on disk.
#[derive(Default)]
pub(crate) struct Undurable(Arc<()>);

/// Observes an [`Undurable`]: it is over once the token is dropped. The default value is already over.
#[derive(Clone, Default)]
pub(crate) struct Until {
    change: Weak<()>,
}

impl Undurable {
    pub(crate) fn until(&self) -> Until {
        Until { change: Arc::downgrade(&self.0) }
    }

    /// Whether any [`Until`] observes this token.
    pub(crate) fn is_awaited(&self) -> bool {
        Arc::weak_count(&self.0) > 0
    }
}

impl Until {
    pub(crate) fn is_over(&self) -> bool {
        self.change.strong_count() == 0
    }
}

/// A position in the logs of all cores, for waiting until everything logged before it is on disk.
pub(crate) struct Mark {
    /// Number of cores that have not placed the mark yet, and of cores whose log is not synced up to it.
    unplaced: AtomicUsize,
    unsynced: AtomicUsize,
    /// A core could not add the checkpoint that was to go with the mark.
    is_inexact: AtomicBool,
}

impl Mark {
    pub(crate) fn new(cores: usize) -> Arc<Mark> {
        Arc::new(Mark {
            unplaced: AtomicUsize::new(cores),
            unsynced: AtomicUsize::new(cores),
            is_inexact: AtomicBool::new(false),
        })
    }

    /// Records that one more core has placed the mark. Returns true for the last core.
    pub(crate) fn place(&self) -> bool {
        self.unplaced.fetch_sub(1, Ordering::AcqRel) == 1
    }

    /// Records that one more core's log is synced up to the mark. Returns true for the last core.
    pub(crate) fn sync(&self) -> bool {
        self.unsynced.fetch_sub(1, Ordering::AcqRel) == 1
    }

    pub(crate) fn note_inexact(&self) {
        self.is_inexact.store(true, Ordering::Release);
    }

    pub(crate) fn is_inexact(&self) -> bool {
        self.is_inexact.load(Ordering::Acquire)
    }

    pub(crate) fn is_placed(&self) -> bool {
        self.unplaced.load(Ordering::Acquire) == 0
    }

    pub(crate) fn is_synced(&self) -> bool {
        self.unsynced.load(Ordering::Acquire) == 0
    }
}

/// A file that effects are appended to.
#[derive(Debug)]
pub(crate) struct Segment {
    pub file: Arc<File>,
    pub seq: SegmentSeq,
    /// Length of the file in bytes, which is the offset of the next write.
    pub bytes: AtomicU64,
    /// The file had the [guard](crate::persistence::aof_reader::GUARD) at the start.
    pub is_guarded: bool,
}

impl Segment {
    /// Locks the file, so that `--merge-aof` leaves it alone.
    pub(crate) fn new(file: File, seq: SegmentSeq, bytes: u64) -> Segment {
        let _file_system_has_no_locks = file.try_lock_shared();
        Segment { file: file.into(), seq, bytes: bytes.into(), is_guarded: false }
    }

    /// See [`Segment::bytes`]. Only the thread that has the segment's log changes it.
    pub(crate) fn len(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}
