//! One core's writer of the append-only file: tracks which data is still to be written, in which order, and which is known to be
//! on disk.
//!
//! Owns the chunks, their numbers and the order of writes and syncs: one write at a time, so that a segment grows in order. Does
//! no I/O itself: [`Log::next_operation`] returns the next write or sync, and [`Log::written`] and [`Log::synced`] take the
//! results.
//!
//! ```text
//! windows of a turn ─▶ open chunk ─▶ write ─▶ (always) sync ─▶ durable: what waited for this number goes out
//!                      chunks queue up while a write is under way: the next one takes all of them (group commit)
//! ```
//!
//! **Without `always`** the core writes synchronously at the end of its turn, before it sends anything: if only the process dies,
//! the kernel has every change that was acknowledged. A sync blocks writes to its file, so while one is in flight, writes go
//! through the ring instead.
//!
//! A chunk is kept until it is written (with `always`: until it is on disk), so a failed write is retried from the same offset: a
//! temporarily full disk loses no data. Segments are synced in order, so a single chunk number says how much is on disk.
//!
//! **The next segment** is written to while the previous one is being synced. It starts with the previous segment's length, and
//! gets a marker once that segment is on disk ([`Line::after`], [`SETTLED`]). If the machine fails in between, recovery can thus
//! detect data that follows lost bytes.
//!
//! **Windows.** The log notes where each window of the [order](crate::exchange::order) ends, and reports the window when that
//! much is written. Without `always` a write also counts when it has failed, or when a sync has held it up for [`PATIENCE_MS`].
//! Writes that are acknowledged in this way are lost if the process dies, so after [`UNWRITTEN_MAX`] the log is
//! [overdue](Log::is_overdue), and writers wait.
//!
//! **A failed sync** without `always` is reported only once: the kernel may have dropped the unwritten pages, and the next sync
//! succeeds. The log then stays in doubt until a rewrite has put the whole data set into a new base.

use crate::exchange::durability::{Mark, Segment};
use crate::observe::clock::{Moment, SteadyMs};
use crate::persistence::aof_reader::GUARD;
use crate::persistence::checkpoint::Checkpoint;
use crate::persistence::digests::DigestSum;
use crate::persistence::position::LogEnd;
use crate::persistence::segment::SegmentSeq;
use crate::persistence::segment::{Line, SETTLED, SegmentEncoder};
use crate::persistence::windows::{self, CLOSING, Opening};
use kvconfig::values::AppendFsync;
use kvheap::Account;
use kvreplication::encoded::Encoded;
use kvshard::codec::crc64::crc64;
use kvshard::effects::Sink;
use kvshard::rope::Rope;
use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Sync interval of `everysec`, and delay before a failed write or sync is retried, milliseconds.
const SYNC_MS: i64 = 1000;
const RETRY_MS: i64 = 1000;
/// Without `always`: how long replies wait for a write that a sync holds up, milliseconds.
const PATIENCE_MS: i64 = 20;
/// How long the node goes on taking writes while acknowledged ones are not written, as in Redis.
const UNWRITTEN_MAX: Duration = Duration::from_secs(2);
/// A sync that takes longer than this while writes are queued counts as delayed, as in Redis (`aof_delayed_fsync`), milliseconds.
const DELAYED_MS: i64 = 2000;
/// Largest chunk buffer that is kept for reuse, bytes.
const SPARE_BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
pub(crate) struct Log {
    /// The current segment. `None`: logging is off.
    segment: Option<Arc<Segment>>,
    /// Bytes of the present segment, on disk or not.
    appended_bytes: u64,
    /// The [digest](crate::persistence::digests) of its commands.
    digest: u64,
    /// The sum of the digests of earlier segments, until it is written into this segment.
    unwritten_sum: Option<DigestSum>,
    /// Encoder for the current segment; its timestamps follow the configuration.
    encoder: SegmentEncoder,
    /// The segment has the [`GUARD`].
    is_guarded: bool,
    /// The files say already that this core has all its windows up to this number.
    whole_to: u64,
    /// Chunks to be written, the oldest first. The last chunk still grows if it belongs to the present segment.
    queue: VecDeque<Chunk>,
    /// The ids of the windows that are not reported as written, each with its last chunk.
    windows: VecDeque<(u64, u64)>,
    /// The number of the newest chunk.
    last_chunk: u64,
    /// Without `always`: replies do not wait for the writes up to this chunk, as the disk is slow or fails.
    waived: u64,
    /// Chunks written since startup.
    writes: u64,
    /// The latest write has failed.
    has_failed: bool,
    /// Chunks up to this one are on disk, whatever the policy.
    synced: u64,
    /// Pending marks, each with the chunk that has to be on disk before the mark counts as synced.
    marks: VecDeque<(u64, Weak<Mark>)>,
    writing: Option<Writing>,
    syncing: Option<Syncing>,
    /// Segments with unsynced data, oldest first, each with the last chunk written to it.
    unsynced: VecDeque<(Arc<Segment>, u64)>,
    /// Last chunk of the earlier segments. Once it is on disk, `SETTLED` is appended to the current segment. `None`: no marker is
    /// due.
    settles_at: Option<u64>,
    /// A sync of this segment has failed, and no base has replaced the segment yet.
    doubtful: Option<SegmentSeq>,
    last_sync_ms: SteadyMs,
    retry_at_ms: SteadyMs,
    /// Last chunk appended before the policy became `always`. Its changes were passed on without waiting for a sync, so it is
    /// written at once.
    before_always: u64,
    /// Number of slow syncs that delayed writes, since startup.
    pub delayed_syncs: u64,
    pub sync_times: SyncTimes,
    /// The longest write or sync since [`Log::take_longest_wait_ms`].
    longest_wait_ms: i64,
    spare: Rope,
}

/// The syncs and write-throughs that have ended since startup, and their total duration. The clock's steps are whole milliseconds,
/// so only the average of many short syncs is right.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct SyncTimes {
    pub count: u64,
    pub total_ms: u64,
}

impl SyncTimes {
    fn note(&mut self, began_ms: SteadyMs, now_ms: SteadyMs) {
        self.count += 1;
        self.total_ms += u64::try_from(now_ms - began_ms).unwrap_or_default();
    }
}

struct Chunk {
    segment: Arc<Segment>,
    number: u64,
    bytes: Rope,
    /// When replies stopped waiting for this chunk. `None`: replies still wait.
    waived_at: Option<Moment>,
}

/// The write in flight. `through`: it completes only when the bytes are on disk.
struct Writing {
    chunk: Chunk,
    len: usize,
    through: bool,
    began_ms: SteadyMs,
}

/// The sync under way.
struct Syncing {
    /// The last chunk that was written before the sync began.
    until: u64,
    segment: SegmentSeq,
    began_ms: SteadyMs,
    delayed: bool,
}

/// An I/O operation that the log needs performed.
#[derive(Debug)]
pub(crate) enum LogOperation {
    Write { segment: Arc<Segment>, bytes: Rope, offset: u64, how: How },
    Sync { segment: Arc<Segment> },
}

/// How a write is to be done.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum How {
    /// Synchronously by the core, before it sends anything.
    AtOnce,
    /// By the ring, concurrently with a sync.
    Beside,
    /// By the ring; the write ends when the bytes are on disk.
    Through,
}

/// Result of a write or sync.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Completed {
    /// Success; more data may be on disk.
    Progress,
    /// Failed with this system error number; the operation is retried later.
    Failed { errno: i32, writing: bool },
}

impl Log {
    /// Whether effects are logged.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.segment.is_some()
    }

    /// Sends further effects to another segment, or turns logging off (`None`). Data appended earlier still goes to its own
    /// segment.
    pub(crate) fn switch(&mut self, segment: Option<Segment>, timestamps: bool) {
        let before = self.segment().map(|segment| (segment, self.appended_bytes));
        let of_previous = DigestSum::of(self.segment().map(|previous| (previous, self.digest)));
        let sum = self.unwritten_sum.take().or(of_previous).filter(|_| segment.is_some());
        self.digest = 0;
        self.appended_bytes = segment.as_ref().map_or(0, |segment| segment.len());
        self.encoder = SegmentEncoder::new(timestamps);
        self.is_guarded = segment.as_ref().is_some_and(|segment| segment.is_guarded);
        self.segment = segment.map(Arc::new);
        self.settles_at = None;
        if let Some((before, bytes)) = before.filter(|_| self.is_on() && !self.is_synced()) {
            self.settles_at = Some(self.last_chunk);
            self.annotate(&Line::after(before, bytes));
        }
        self.unwritten_sum = sum;
    }

    /// At the start: takes the digest of the segment's present content, the sum of the digests of all earlier segments, and the
    /// last window's number. The first sync of `everysec` is due a second later.
    pub(crate) fn begin(&mut self, now_ms: SteadyMs, own: u64, earlier: Option<DigestSum>, last_number: u64) {
        self.whole_to = last_number;
        self.digest = own;
        self.unwritten_sum = earlier;
        self.last_sync_ms = now_ms;
    }

    /// `None`: logging is off.
    pub(crate) fn end(&self) -> Option<LogEnd> {
        Some(LogEnd { segment: self.segment()?, bytes: self.appended_bytes, digest: self.digest, db: self.encoder.database() })
    }

    pub(crate) fn append_checkpoint(&mut self, checkpoint: Checkpoint) {
        // The sum comes first.
        self.annotate(b"");
        self.annotate(&checkpoint.line(self.appended_bytes, self.digest));
    }

    /// The policy becomes `always`, for what is appended from now on.
    pub(crate) fn begin_always(&mut self) {
        self.before_always = self.last_chunk;
    }

    pub(crate) fn set_timestamps(&mut self, enabled: bool) {
        self.encoder.set_timestamps(enabled);
    }

    pub(crate) fn segment(&self) -> Option<SegmentSeq> {
        self.segment.as_ref().map(|segment| segment.seq)
    }

    /// Bytes of the present segment, whether they are on disk or not.
    pub(crate) fn bytes(&self) -> u64 {
        self.appended_bytes
    }

    /// Bytes that were not written yet.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.queue.iter().map(|chunk| chunk.bytes.len()).sum()
    }

    pub(crate) fn is_syncing(&self) -> bool {
        self.syncing.is_some()
    }

    /// Appends a window. `now_ms` is the time since 1970. A node's only segment is in order by itself, and needs no `opening`.
    pub(crate) fn append(&mut self, now_ms: i64, opening: Option<Opening>, commands: &[Encoded]) {
        let needs_guard = opening.is_some() && !std::mem::replace(&mut self.is_guarded, true);
        let mut digest = self.digest;
        self.encode(|encoder, out| {
            if needs_guard {
                out.tail().extend_from_slice(GUARD);
            }
            encoder.timestamp(now_ms / 1000, out.tail());
            if let Some(opening) = opening {
                opening.write(out.tail());
            }
            let mut earlier = out.len();
            for batch in commands {
                encoder.commands(batch, out);
            }
            for piece in out.pieces() {
                let skipped = earlier.min(piece.bytes.len());
                earlier -= skipped;
                digest = crc64(digest, &piece.bytes[skipped..]);
            }
            if opening.is_some() {
                out.tail().extend_from_slice(CLOSING);
            }
        });
        self.digest = digest;
        self.whole_to = opening.map_or(self.whole_to, |opening| opening.number);
    }

    /// Notes in the segment that the core has no further window up to `number`.
    pub(crate) fn note_whole_to(&mut self, number: u64) {
        if std::mem::replace(&mut self.whole_to, number) < number {
            self.annotate(&windows::whole_to(number));
        }
    }

    /// Has the window with this id reported when all that is appended now is written.
    pub(crate) fn end_window(&mut self, id: u64) {
        Account::Log.within(|| self.windows.push_back((id, self.last_chunk)));
    }

    #[inline]
    pub(crate) fn has_written_windows(&self) -> bool {
        self.windows.front().is_some_and(|(_, chunk)| *chunk <= self.durable())
    }

    #[inline]
    pub(crate) fn has_windows(&self) -> bool {
        !self.windows.is_empty()
    }

    /// The ids of the windows that have been written since the last call.
    pub(crate) fn take_written_windows(&mut self) -> impl Iterator<Item = u64> {
        let durable = self.durable();
        let count = self.windows.partition_point(|(_, chunk)| *chunk <= durable);
        self.windows.drain(..count).map(|(id, _)| id)
    }

    /// Appends a line that is no command.
    pub(crate) fn annotate(&mut self, line: &[u8]) {
        self.encode(|_, out| out.tail().extend_from_slice(line));
    }

    fn encode(&mut self, write: impl FnOnce(&mut SegmentEncoder, &mut Rope)) {
        let _account = Account::Log.enter();
        let Some(segment) = &self.segment else { return };
        // Start a new chunk after a policy change, so that new data can be told apart from earlier data.
        let grows =
            self.queue.back().is_some_and(|chunk| Arc::ptr_eq(&chunk.segment, segment) && chunk.number > self.before_always);
        if !grows {
            self.queue.push_back(Chunk {
                segment: segment.clone(),
                number: self.last_chunk + 1,
                bytes: std::mem::take(&mut self.spare),
                waived_at: None,
            });
        }
        let Chunk { bytes, number, .. } = self.queue.back_mut().expect("just looked at");
        let before = bytes.len();
        if let Some(sum) = self.unwritten_sum.take() {
            bytes.tail().extend_from_slice(&sum.line());
        }
        write(&mut self.encoder, bytes);
        self.appended_bytes += (bytes.len() - before) as u64;
        if bytes.is_empty() {
            self.spare = self.queue.pop_back().expect("pushed above").bytes;
        } else {
            self.last_chunk = *number;
        }
    }

    /// Without `always`, stops waiting for a write that fails or is held up.
    #[inline]
    pub(crate) fn poll(&mut self, now_ms: SteadyMs, policy: AppendFsync) {
        let is_held_up = self.writing.as_ref().is_some_and(|writing| now_ms - writing.began_ms >= PATIENCE_MS);
        if policy != AppendFsync::Always && (self.is_failing() || is_held_up || now_ms < self.retry_at_ms) {
            self.waive();
        }
    }

    #[cold]
    fn waive(&mut self) {
        self.waived = self.last_chunk;
        for chunk in self.writing.iter_mut().map(|writing| &mut writing.chunk).chain(&mut self.queue) {
            chunk.waived_at.get_or_insert_with(Moment::now);
        }
    }

    /// Whether acknowledged changes have been only in memory for [`UNWRITTEN_MAX`].
    pub(crate) fn is_overdue(&self) -> bool {
        self.first_unwritten().and_then(|chunk| chunk.waived_at).is_some_and(|since| since.elapsed() >= UNWRITTEN_MAX)
    }

    /// How soon [`Log::poll`] and [`Log::is_overdue`] are due although nothing arrives.
    pub(crate) fn rest(&self) -> Option<Duration> {
        let is_beside = self.writing.as_ref().is_some_and(|writing| !writing.through);
        is_beside.then_some(Duration::from_millis(PATIENCE_MS as u64))
    }

    /// Replies need not wait for the chunks up to this one.
    #[inline]
    fn durable(&self) -> u64 {
        self.first_unwritten().map_or(self.last_chunk, |chunk| chunk.number - 1).max(self.waived)
    }

    fn first_unwritten(&self) -> Option<&Chunk> {
        self.writing.as_ref().map(|writing| &writing.chunk).or(self.queue.front())
    }

    /// Chunks written since startup.
    pub(crate) fn writes(&self) -> u64 {
        self.writes
    }

    /// Whether some appended data is not written yet.
    #[inline]
    pub(crate) fn is_pending(&self) -> bool {
        self.first_unwritten().is_some()
    }

    /// Everything appended so far is on disk, whatever the policy.
    pub(crate) fn is_synced(&self) -> bool {
        self.synced >= self.last_chunk
    }

    /// Sets a mark at the current end of the log, and drops the marks that no thread waits for any more.
    pub(crate) fn mark(&mut self, mark: &Arc<Mark>) {
        self.marks.retain(|(_, mark)| mark.strong_count() > 0);
        match self.is_on() {
            true => self.marks.push_back((self.last_chunk, Arc::downgrade(mark))),
            // Logging is off, so the mark is reached at once.
            false => self.marks.push_front((0, Arc::downgrade(mark))),
        }
    }

    /// The next mark that is on disk.
    pub(crate) fn next_synced_mark(&mut self) -> Option<Arc<Mark>> {
        while let Some((_, mark)) = self.marks.pop_front_if(|(position, _)| *position <= self.synced) {
            if let Some(mark) = mark.upgrade() {
                return Some(mark);
            }
        }
        None
    }

    /// The longest time that a write or a sync has taken since the last call, including one that is still under way.
    pub(crate) fn take_longest_wait_ms(&mut self, now_ms: SteadyMs) -> u64 {
        let began = [self.writing.as_ref().map(|write| write.began_ms), self.syncing.as_ref().map(|sync| sync.began_ms)];
        let ended_ms = std::mem::take(&mut self.longest_wait_ms);
        began.into_iter().flatten().map(|began_ms| now_ms - began_ms).fold(ended_ms, i64::max) as u64
    }

    /// Whether nothing is left to write and, if `synced`, nothing is left to sync.
    pub(crate) fn is_idle(&self, synced: bool) -> bool {
        let is_under_way = self.writing.is_some() || self.syncing.is_some();
        !is_under_way && self.queue.is_empty() && (!synced || self.unsynced.is_empty())
    }

    /// Whether logging is off and has left nothing behind: no write, no sync, and no failure that is still to be given up.
    #[inline]
    pub(crate) fn is_closed(&self) -> bool {
        !self.is_on() && self.is_idle(true) && !self.is_failing()
    }

    /// Whether the next operation is a write that needs no ring ([`How::AtOnce`]).
    pub(crate) fn has_direct_write(&self, policy: AppendFsync) -> bool {
        let Some(next) = self.queue.front() else { return false };
        let needs_no_sync = self.unsynced.iter().all(|(segment, _)| Arc::ptr_eq(segment, &next.segment));
        let is_under_way = self.writing.is_some() || self.syncing.is_some();
        policy != AppendFsync::Always && !self.is_failing() && !is_under_way && needs_no_sync
    }

    /// Skips the sync of `everysec` if one is due and `is_disk_busy`, which is thus asked about once a second.
    pub(crate) fn skip_sync_if(&mut self, now_ms: SteadyMs, is_disk_busy: impl FnOnce() -> bool) {
        let is_due = !self.unsynced.is_empty() && self.syncing.is_none() && now_ms - self.last_sync_ms >= SYNC_MS;
        if is_due && !self.is_failing() && is_disk_busy() {
            self.last_sync_ms = now_ms;
        }
    }

    /// The next write or sync to start, if any. `flush`: sync as soon as everything is written, whatever the policy (for
    /// shutdown).
    pub(crate) fn next_operation(&mut self, now_ms: SteadyMs, policy: AppendFsync, flush: bool) -> Option<LogOperation> {
        if let Some(syncing) = &mut self.syncing
            && !syncing.delayed
            && !self.queue.is_empty()
            && now_ms - syncing.began_ms > DELAYED_MS
        {
            syncing.delayed = true;
            self.delayed_syncs += 1;
        }
        if self.writing.is_some() || now_ms < self.retry_at_ms {
            return None;
        }
        let is_from_before = self.queue.front().is_some_and(|chunk| chunk.number <= self.before_always);
        let policy = if is_from_before { AppendFsync::No } else { policy };
        let through = policy == AppendFsync::Always;
        if let Some((segment, until)) = self.unsynced.front().filter(|_| self.syncing.is_none()) {
            let is_done = self.unsynced.len() > 1 || self.queue.front().is_some_and(|next| !Arc::ptr_eq(&next.segment, segment));
            let due = match policy {
                // This data was written under another policy, and must reach the disk before the next chunk.
                AppendFsync::Always => true,
                AppendFsync::EverySec => now_ms - self.last_sync_ms >= SYNC_MS && self.queue.is_empty(),
                AppendFsync::No => false,
            };
            if due || is_done || (flush && self.queue.is_empty()) {
                let segment = segment.clone();
                let until = *until;
                self.syncing = Some(Syncing { until, segment: segment.seq, began_ms: now_ms, delayed: false });
                return Some(LogOperation::Sync { segment });
            }
        }
        // A write-through must not reach the disk before the earlier data that is being synced.
        if through && self.syncing.is_some() {
            return None;
        }
        let mut chunk = self.queue.pop_front()?;
        let segment = chunk.segment.clone();
        let offset = chunk.segment.len();
        let bytes = std::mem::take(&mut chunk.bytes);
        self.writing = Some(Writing { chunk, len: bytes.len(), through, began_ms: now_ms });
        let how = match through {
            true => How::Through,
            false if self.syncing.as_ref().is_some_and(|syncing| syncing.segment == segment.seq) => How::Beside,
            false => How::AtOnce,
        };
        Some(LogOperation::Write { segment, bytes, offset, how })
    }

    /// Completes the write in flight. `bytes`: its buffer, handed back.
    pub(crate) fn written(&mut self, now_ms: SteadyMs, result: Result<usize, i32>, bytes: Rope) -> Completed {
        let Writing { mut chunk, len, through, began_ms } = self.writing.take().expect("a write that was begun");
        self.longest_wait_ms = self.longest_wait_ms.max(now_ms - began_ms);
        if through {
            self.sync_times.note(began_ms, now_ms);
        }
        chunk.bytes = bytes;
        if result != Ok(len) {
            // Rewrite the chunk even if only its linked sync failed: the kernel may have dropped the unwritten pages.
            self.queue.push_front(chunk);
            self.retry_at_ms = now_ms + RETRY_MS;
            self.has_failed = true;
            return Completed::Failed { errno: result.err().unwrap_or(libc::ENOSPC), writing: true };
        }
        match through {
            true => self.synced = self.synced.max(chunk.number),
            false => match self.unsynced.back_mut().filter(|(segment, _)| Arc::ptr_eq(segment, &chunk.segment)) {
                Some((_, last)) => *last = chunk.number,
                None => self.unsynced.push_back((chunk.segment.clone(), chunk.number)),
            },
        }
        self.has_failed = false;
        self.finish(chunk, len);
        self.settle();
        Completed::Progress
    }

    /// The sync under way has ended.
    pub(crate) fn synced(&mut self, now_ms: SteadyMs, result: Result<usize, i32>) -> Completed {
        let Syncing { until, segment, began_ms, .. } = self.syncing.take().expect("a sync that was begun");
        self.longest_wait_ms = self.longest_wait_ms.max(now_ms - began_ms);
        self.sync_times.note(began_ms, now_ms);
        if let Err(errno) = result {
            self.retry_at_ms = now_ms + RETRY_MS;
            self.doubtful = Some(segment);
            return Completed::Failed { errno, writing: false };
        }
        self.last_sync_ms = now_ms;
        if self.unsynced.front().is_some_and(|(_, last)| *last <= until) {
            self.unsynced.pop_front();
        }
        if self.doubtful.is_none() {
            self.synced = self.synced.max(until);
        }
        self.settle();
        Completed::Progress
    }

    /// Appends `SETTLED` to the current segment once all earlier segments are on disk.
    fn settle(&mut self) {
        if self.settles_at.take_if(|last| *last <= self.synced).is_some() {
            self.annotate(SETTLED);
        }
    }

    /// Whether writes are failing, or a sync has failed and no new base has repaired that yet.
    #[inline]
    pub(crate) fn is_failing(&self) -> bool {
        self.has_failed || self.doubtful.is_some()
    }

    /// The segment whose bytes may be lost, though they were written.
    pub(crate) fn doubtful(&self) -> Option<SegmentSeq> {
        self.doubtful
    }

    /// Called when a new base has replaced all segments before `first_kept`.
    pub(crate) fn is_founded_anew(&mut self, first_kept: SegmentSeq) {
        if self.doubtful.take_if(|doubtful| *doubtful < first_kept).is_some() {
            // The replaced segments are no longer needed; later data is synced as usual.
            if self.unsynced.is_empty() {
                self.synced = self.first_unwritten().map_or(self.last_chunk, |chunk| chunk.number - 1);
            }
            self.last_sync_ms = SteadyMs::default();
        }
    }

    /// Whether logging is off, and the disk refuses the data that was logged before.
    pub(crate) fn is_left_failing(&self) -> bool {
        !self.is_on() && self.is_failing() && self.writing.is_none() && self.syncing.is_none()
    }

    /// Gives up the data that is not on disk, after [`Log::is_left_failing`]. Logging resumes only with a new base, which must not
    /// wait for these files.
    pub(crate) fn abandon(&mut self) {
        self.queue.clear();
        self.unsynced.clear();
        self.has_failed = false;
        self.doubtful = None;
        self.retry_at_ms = SteadyMs::default();
        self.synced = self.last_chunk;
    }

    /// Records that a chunk has been written, and recycles its buffer.
    fn finish(&mut self, chunk: Chunk, len: usize) {
        chunk.segment.bytes.store(chunk.segment.len() + len as u64, Ordering::Relaxed);
        self.writes += 1;
        if chunk.bytes.capacity() <= SPARE_BYTES_MAX {
            self.spare = chunk.bytes;
            self.spare.clear();
        }
    }
}

#[cfg(test)]
mod tests;
