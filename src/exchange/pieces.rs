//! A snapshot's bytes on their way from the cores to the coordinator, and the flow control that bounds their memory.
//!
//! Of the [`buffer_budget`], a quarter is for the records that wait in the shards, half for the queue, and a quarter for what the
//! coordinator holds back while it writes a long record.

use crate::observe::clock::Moment;
use crate::observe::{log, memory};
use crate::wait;
use crossbeam_channel::{Receiver, Sender, unbounded};
use kvheap::BLOCK_BYTES_MAX;
use kvheap::{Account, budget};
use kvshard::ShardId;
use kvshard::keyspace::cut::{CutStep, Outlet, Part, STORED_RECORD_BYTES};
use kvshard::keyspace::cut::{Hold, Holds};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// How often a core that cannot go on looks at the queue.
const LOOK: Duration = Duration::from_micros(200);
/// Such a core gives the save up if the coordinator does nothing for so long.
const PATIENCE: Duration = Duration::from_secs(5);

#[cfg(test)]
thread_local! {
    /// Lets the small values of a simulated node be spooled by saves, and decoded while they are read by loads.
    pub static SIMULATED_BUFFER_BYTES: std::cell::Cell<Option<usize>> = const { std::cell::Cell::new(None) };
}

/// Bytes for all buffers of a save or a load: their account's budget, or without one a 16th of the data.
pub(crate) fn buffer_budget() -> usize {
    let share = if budget::is_limited() { budget::share(Account::Saves) } else { memory::counted() / 16 };
    share.max(budget::SAVES_BYTES_MIN) as usize
}

pub(crate) enum Piece {
    /// Whole records of one shard's cut.
    Records {
        records: Vec<u8>,
        step: CutStep,
    },
    Part {
        shard: ShardId,
        part: Part,
    },
}

impl Piece {
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Piece::Records { records, step } => records.len() + step.stored.len() * STORED_RECORD_BYTES,
            Piece::Part { part, .. } => part.bytes.capacity(),
        }
    }
}

/// What the coordinator asks of the cores while it holds back many bytes, because `shard` has not finished a long record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Restraint {
    None,
    /// The other shards send only what writers wait for.
    NoScans {
        shard: ShardId,
    },
    /// Nothing but that record is sent, so writers may have to wait for its end.
    OnlyRecord {
        shard: ShardId,
    },
}

/// The state of one snapshot's queue.
#[derive(Debug)]
pub(crate) struct Flow {
    budget_bytes: usize,
    /// Bytes of pieces that were sent and have not been taken.
    queued_bytes: AtomicUsize,
    /// See [`Outlet::shareable_bytes`].
    shareable_bytes: Option<AtomicUsize>,
    long_records: AtomicU64,
    /// Counts the coordinator's steps.
    progress: AtomicU64,
    restraint: Mutex<Restraint>,
    /// What is left of the bytes that were queued when a writer last had to wait.
    awaited_bytes: AtomicUsize,
    /// The save has ended or was given up. Further pieces are dropped.
    is_closed: AtomicBool,
}

impl Flow {
    pub(crate) fn new(maxmemory: u64) -> Flow {
        let budget_bytes = buffer_budget();
        let shareable_bytes = (maxmemory.saturating_sub(memory::counted()) / 2) as usize;
        Flow {
            budget_bytes,
            queued_bytes: 0.into(),
            shareable_bytes: (maxmemory > 0).then(|| shareable_bytes.into()),
            long_records: 0.into(),
            progress: 0.into(),
            restraint: Mutex::new(Restraint::None),
            awaited_bytes: 0.into(),
            is_closed: false.into(),
        }
    }

    pub(crate) fn budget_bytes(&self) -> usize {
        self.budget_bytes
    }

    /// Bytes that the coordinator may hold back in memory.
    pub(crate) fn held_bytes_max(&self) -> usize {
        #[cfg(test)]
        if let Some(bytes) = SIMULATED_BUFFER_BYTES.get() {
            return bytes;
        }
        self.budget_bytes / 4
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        self.queued_bytes.load(Relaxed)
    }

    pub(crate) fn note_taken(&self, bytes: usize) {
        self.queued_bytes.fetch_sub(bytes, Relaxed);
        let _before = self.awaited_bytes.try_update(Relaxed, Relaxed, |left| Some(left.saturating_sub(bytes)));
    }

    pub(crate) fn note_progress(&self) {
        self.progress.fetch_add(1, Relaxed);
    }

    pub(crate) fn restraint(&self) -> Restraint {
        *wait::lock(&self.restraint)
    }

    pub(crate) fn set_restraint(&self, restraint: Restraint) {
        *wait::lock(&self.restraint) = restraint;
    }

    pub(crate) fn is_awaited(&self) -> bool {
        self.awaited_bytes.load(Relaxed) > 0
    }

    pub(crate) fn note_awaited(&self) {
        self.awaited_bytes.store(self.queued_bytes(), Relaxed);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Relaxed)
    }

    pub(crate) fn close(&self) {
        self.is_closed.store(true, Relaxed);
    }
}

/// The cores' end of the queue.
#[derive(Clone, Debug)]
pub(crate) struct PieceSender {
    sender: Sender<Piece>,
    flow: Arc<Flow>,
}

impl PieceSender {
    pub(crate) fn new(flow: Arc<Flow>) -> (PieceSender, Receiver<Piece>) {
        let (sender, receiver) = unbounded();
        (PieceSender { sender, flow }, receiver)
    }

    pub(crate) fn flow(&self) -> &Flow {
        &self.flow
    }

    /// Never waits. A shard that has lost a piece to [`Flow::close`] also loses its last one, so no file lacks a piece.
    pub(crate) fn send(&self, piece: Piece) {
        if !self.flow.is_closed() {
            self.flow.queued_bytes.fetch_add(piece.bytes(), Relaxed);
            if self.sender.send(piece).is_err() {
                self.flow.close();
            }
        }
    }

    pub(crate) fn outlet(&self, shard: ShardId, holds: Holds) -> Arc<dyn Outlet> {
        Arc::new(ShardOutlet { shard, holds, pieces: self.clone() })
    }
}

struct ShardOutlet {
    holds: Holds,
    shard: ShardId,
    pieces: PieceSender,
}

impl Outlet for ShardOutlet {
    fn number_record(&self) -> u64 {
        self.pieces.flow.long_records.fetch_add(1, Relaxed)
    }

    /// Sends blocks of slabs, which are cheap to free on another thread.
    fn send_part(&self, part: Part) {
        if part.bytes.capacity() <= BLOCK_BYTES_MAX || part.bytes.is_empty() {
            return self.pieces.send(Piece::Part { shard: self.shard, part });
        }
        let mut blocks = part.bytes.chunks(BLOCK_BYTES_MAX).peekable();
        while let Some(block) = blocks.next() {
            let part = Part { record: part.record, bytes: block.to_vec(), is_last: part.is_last && blocks.peek().is_none() };
            self.pieces.send(Piece::Part { shard: self.shard, part });
        }
    }

    fn send_records(&self, records: Vec<u8>) {
        self.pieces.send(Piece::Records { records, step: CutStep::default() });
    }

    /// The coordinator takes pieces in any order, so this waits for the disk, and never for another core.
    fn wait_for_room(&self) {
        let flow = self.pieces.flow();
        let mut seen = flow.progress.load(Relaxed);
        let mut since = Moment::now();
        while flow.queued_bytes() > flow.budget_bytes / 2 && !flow.is_closed() {
            flow.note_awaited();
            wait::sleep(LOOK);
            let progress = flow.progress.load(Relaxed);
            if std::mem::replace(&mut seen, progress) != progress {
                since = Moment::now();
            } else if since.elapsed() > PATIENCE {
                log::warning(
                    "The snapshot is given up: its buffers are full, a core waits for them, and the disk takes nothing.",
                );
                flow.close();
            }
        }
    }

    fn shareable_bytes(&self) -> Option<usize> {
        self.pieces.flow.shareable_bytes.as_ref().map(|bytes| bytes.load(Relaxed))
    }

    fn hold(&self) -> Hold {
        self.holds.add()
    }

    fn note_shared(&self, bytes: usize) {
        if let Some(left) = &self.pieces.flow.shareable_bytes {
            let _before = left.try_update(Relaxed, Relaxed, |left| Some(left.saturating_sub(bytes)));
        }
    }
}
