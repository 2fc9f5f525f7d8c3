//! One core's writer of the append-only file: tracks which data is still to be written, in which order, and which is known to be
//! on disk.
//!
//! Owns the chunks, their numbers and the order of writes and syncs: one write at a time, so that a segment grows in order. Does
//! no I/O itself: [`Log::next_operation`] returns the next write or sync, and [`Log::written`] and [`Log::synced`] take the
//! results.
//!
//! ```text
//! effects of a turn ─▶ open chunk ─▶ write ─▶ (always) sync ─▶ durable: what waited for this number goes out
//!                      chunks queue up while a write is under way: the next one takes all of them (group commit)
//! ```
//!
//! **Without `always`** the core writes synchronously at the end of its turn, before it sends anything: if only the process dies,
//! the kernel has every change that was acknowledged. A sync blocks writes to its file, so while one is in flight, writes go
//! through the ring instead, and replies do not wait for them.
//!
//! A chunk is kept until it is written (with `always`: until it is on disk), so a failed write is retried from the same offset: a
//! temporarily full disk loses no data. Segments are synced in order, so a single chunk number says how much is on disk.
//!
//! **The next segment** is written to while the previous one is being synced. It starts with the previous segment's length, and
//! gets a marker once that segment is on disk ([`Line::after`], [`SETTLED`]). If the machine fails in between, recovery can thus
//! detect data that follows lost bytes.
//!
//! **Positions** are what replies wait for. Each chunk begins one, and so does each of the log's [`dependencies`] on other logs. While
//! there are any, replies wait under every policy: recovery would drop an incomplete transaction, and all that follows it.
//!
//! **A failed sync** without `always` is reported only once: the kernel may have dropped the unwritten pages, and the next sync
//! succeeds. The log then stays in doubt until a rewrite has put the whole data set into a new base.

mod dependencies;

use crate::exchange::commit::CommitLatch;
use crate::exchange::durability::{Mark, Segment, Until};
use crate::persistence::segment::TimeMarks;
use crate::persistence::segment::{Line, SETTLED, SegmentEncoder};
use crate::persistence::spanning::{Operation, SegmentSeq};
use dependencies::Dependencies;
use kvconfig::values::AppendFsync;
use kvheap::Account;
use kvshard::Effects;
use kvshard::ShardId;
use kvshard::effects::Sink;
use kvshard::rope::Rope;
use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Sync interval of `everysec`, and delay before a failed write or sync is retried, milliseconds.
const SYNC_MS: i64 = 1000;
const RETRY_MS: i64 = 1000;
/// Without `always`: how long a transaction of several logs waits for a write that a sync holds up, milliseconds.
const PATIENCE_MS: i64 = 5;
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
    /// Encoder for the current segment; its timestamps follow the configuration.
    encoder: SegmentEncoder,
    /// `None`: the segment gets none.
    time_marks: Option<TimeMarks>,
    /// Nothing but annotations has been appended since the switch to the segment.
    is_at_head: bool,
    /// Chunks to be written, the oldest first; the last one still grows, if it is of the present segment.
    queue: VecDeque<Chunk>,
    dependencies: Dependencies,
    /// There has been a dependency since all positions were last durable.
    is_dependent: bool,
    /// The newest position that another core's log depends on, until it is durable.
    depended_on: Option<u64>,
    /// The durable position at the last [`Log::take_dependents`].
    announced: u64,
    /// The newest position.
    last: u64,
    /// The number of the newest chunk, which is its first position.
    last_chunk: u64,
    /// Without `always`: replies do not wait for the writes up to this position, as the disk is slow or fails.
    waived: u64,
    /// Replies need not wait for positions up to this one.
    durable: u64,
    /// Chunks written since startup.
    writes: u64,
    /// The latest write has failed.
    has_failed: bool,
    /// Chunks up to this one are on disk, whatever the policy.
    synced: u64,
    /// Pending marks, each with the chunk that has to be on disk for it.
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
    last_sync_ms: i64,
    retry_at_ms: i64,
    /// While writes fail, here or in a log that this one depends on: the newest position that further replies need not wait for, as
    /// the clients that wrote up to it are already waiting. `None`: the disk works.
    refused_at: Option<u64>,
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
    fn note(&mut self, began_ms: i64, now_ms: i64) {
        self.count += 1;
        self.total_ms += u64::try_from(now_ms - began_ms).unwrap_or_default();
    }
}

struct Chunk {
    segment: Arc<Segment>,
    number: u64,
    bytes: Rope,
}

/// The write in flight. `through`: it completes only when the bytes are on disk.
struct Writing {
    chunk: Chunk,
    len: usize,
    through: bool,
    began_ms: i64,
}

/// The sync under way.
struct Syncing {
    /// The last chunk that was written before it.
    until: u64,
    segment: SegmentSeq,
    began_ms: i64,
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
    /// By the ring; it ends when the bytes are on disk.
    Through,
}

/// Result of a write or sync.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Completed {
    /// Success; more data may be on disk.
    Progress,
    /// Failed with this system error number; it is retried later.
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
        self.appended_bytes = segment.as_ref().map_or(0, |segment| segment.len());
        self.encoder = SegmentEncoder::new(timestamps);
        self.is_at_head = true;
        self.set_time_marks(self.time_marks.is_some());
        self.segment = segment.map(Arc::new);
        self.settles_at = None;
        if let Some((before, bytes)) = before.filter(|_| self.is_on() && !self.is_synced()) {
            self.settles_at = Some(self.last_chunk);
            self.annotate(&Line::after(before, bytes));
        }
    }

    /// The policy becomes `always`, for what is appended from now on.
    pub(crate) fn begin_always(&mut self) {
        self.before_always = self.last;
    }

    pub(crate) fn set_timestamps(&mut self, enabled: bool) {
        self.encoder.set_timestamps(enabled);
    }

    pub(crate) fn set_time_marks(&mut self, enabled: bool) {
        self.time_marks = enabled.then(TimeMarks::default);
    }

    fn mark_time(&mut self, now_ms: i64) {
        if let Some(line) = self.time_marks.as_mut().and_then(|marks| marks.next(now_ms, self.appended_bytes)) {
            self.annotate(line.as_bytes());
        }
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

    /// Appends what a shard has done. `now_ms` is the time since 1970.
    pub(crate) fn append(&mut self, now_ms: i64, effects: &mut Effects) {
        if effects.is_empty() {
            return;
        }
        self.is_at_head = false;
        self.mark_time(now_ms);
        self.encode(|encoder, out| encoder.effects(now_ms / 1000, effects, out));
        effects.clear();
    }

    /// Appends this segment's part in an operation over several shards.
    pub(crate) fn append_operation(&mut self, now_ms: i64, operation: &Operation<'_>) {
        let Some(own) = self.segment() else { return };
        // A transaction that has begun the segments concerns all cores' keys, and must be replayed before anything else in them.
        if operation.effects_of(own).is_some() && !std::mem::take(&mut self.is_at_head) {
            self.mark_time(now_ms);
        }
        self.encode(|encoder, out| encoder.operation(now_ms / 1000, operation, own, out));
    }

    /// Appends a line that is no command.
    pub(crate) fn annotate(&mut self, line: &[u8]) {
        self.encode(|_, out| out.tail().extend_from_slice(line));
    }

    fn encode(&mut self, write: impl FnOnce(&mut SegmentEncoder, &mut Rope)) {
        let _account = Account::Log.enter();
        let Some(segment) = &self.segment else { return };
        // Start a new chunk after a failed write or a policy change, so that new data can be told apart from earlier data.
        let closed = self.refused_at.unwrap_or(0).max(self.before_always);
        let grows = self.queue.back().is_some_and(|chunk| Arc::ptr_eq(&chunk.segment, segment) && chunk.number > closed);
        if !grows {
            self.queue.push_back(Chunk {
                segment: segment.clone(),
                number: self.last + 1,
                bytes: std::mem::take(&mut self.spare),
            });
        }
        let Chunk { bytes, number, .. } = self.queue.back_mut().expect("just looked at");
        let before = bytes.len();
        write(&mut self.encoder, bytes);
        self.appended_bytes += (bytes.len() - before) as u64;
        if bytes.is_empty() {
            self.spare = self.queue.pop_back().expect("pushed above").bytes;
        } else {
            self.last_chunk = *number;
            self.last += u64::from(!grows || self.last == self.waived);
        }
    }

    /// Makes the block that was just appended, and all that follows it, wait for the other blocks of its transaction.
    pub(crate) fn await_commit(&mut self, latch: CommitLatch) {
        let _account = Account::Log.enter();
        self.last += 1;
        self.is_dependent = true;
        self.dependencies.add_block(self.last, latch);
    }

    /// Begins a position that is durable only after `position` of another core's log, which the disk refuses.
    pub(crate) fn depend_on(&mut self, position: Until) {
        if self.refused_at == Some(self.last) {
            self.refused_at = Some(self.last + 1);
        }
        self.last += 1;
        self.is_dependent = true;
        self.dependencies.add_refused(self.last, position);
    }

    /// Whether replies have to wait for other cores' logs, or behind replies that did.
    #[inline]
    pub(crate) fn is_dependent(&self) -> bool {
        self.is_dependent
    }

    /// Catches up with the other cores' logs. `any_fails`: the disk refuses one of them.
    pub(crate) fn poll(&mut self, now_ms: i64, policy: AppendFsync, any_fails: bool) {
        let is_held_up = self.writing.as_ref().is_some_and(|writing| !(0..PATIENCE_MS).contains(&(now_ms - writing.began_ms)));
        if policy != AppendFsync::Always && (self.is_failing() || is_held_up || now_ms < self.retry_at_ms) {
            self.waived = self.last;
        }
        self.update_durable();
        match self.has_failed || (any_fails && !self.dependencies.is_empty()) {
            true => self.refuse(),
            false => self.refused_at = None,
        }
    }

    /// How soon [`Log::poll`] is due although nothing arrives.
    pub(crate) fn rest(&self) -> Option<Duration> {
        let is_beside = self.writing.as_ref().is_some_and(|writing| !writing.through);
        (self.is_dependent && is_beside).then_some(Duration::from_millis(PATIENCE_MS as u64))
    }

    /// Asks for `core` to be woken when [`Log::poll`] is due. False: it is due now.
    pub(crate) fn wake_at_commit(&self, core: ShardId) -> bool {
        self.dependencies.wake_at_commit(core)
    }

    /// A core that has to be woken, as this log's writes have committed its transaction.
    pub(crate) fn next_sleeper(&mut self) -> Option<ShardId> {
        self.dependencies.next_sleeper()
    }

    fn update_durable(&mut self) {
        let written = self.first_unwritten().map_or(self.last, |chunk| chunk.number - 1);
        self.durable = self.dependencies.advance(written.max(self.waived));
        assert!(self.durable <= self.last, "only what was appended becomes durable");
        self.is_dependent &= self.durable < self.last;
    }

    fn first_unwritten(&self) -> Option<&Chunk> {
        self.writing.as_ref().map(|writing| &writing.chunk).or(self.queue.front())
    }

    /// Chunks written since startup.
    pub(crate) fn writes(&self) -> u64 {
        self.writes
    }

    /// Whether the disk has refused the latest write, or one that this log waits for.
    #[inline]
    pub(crate) fn is_refused(&self) -> bool {
        self.refused_at.is_some()
    }

    /// Records that another core's log will depend on all that is appended so far.
    pub(crate) fn note_dependent(&mut self) {
        self.depended_on = Some(self.last);
    }

    /// Whether other cores' logs may be waiting for what has become durable since the last call.
    pub(crate) fn take_dependents(&mut self) -> bool {
        let has_advanced = std::mem::replace(&mut self.announced, self.durable) != self.durable;
        let has_dependents = self.depended_on.is_some_and(|end| has_advanced || end <= self.durable);
        self.depended_on = self.depended_on.filter(|end| *end > self.durable);
        has_dependents
    }

    fn refuse(&mut self) {
        // Clients that wrote in this turn are not waiting yet, so their chunks must still hold output.
        self.refused_at.get_or_insert(self.durable);
    }

    /// Everything up to this number is on disk (as far as the policy promises it to those who wait).
    #[inline]
    pub(crate) fn durable(&self) -> u64 {
        self.durable
    }

    /// Whether some appended data is not written or not durable yet.
    #[inline]
    pub(crate) fn is_pending(&self) -> bool {
        self.last > self.durable || self.first_unwritten().is_some()
    }

    /// The position of the newest data, unless it is durable.
    #[inline]
    pub(crate) fn pending_end(&self) -> Option<u64> {
        (self.last > self.durable).then_some(self.last)
    }

    /// The log position that the core's output has to wait for, if any. While writes to disk fail, reads are still answered and
    /// may show changes that are not durable yet; clients that have written keep waiting, and no more writes are accepted.
    #[inline]
    pub(crate) fn hold_position(&self) -> Option<u64> {
        self.pending_end().filter(|&end| self.refused_at.is_none_or(|refused_at| end > refused_at))
    }

    /// Called at the end of a turn, when all of the turn's output is held for its log position if necessary. While writes to disk
    /// fail no more writes are accepted, so later output need not wait for the data appended so far.
    #[inline]
    pub(crate) fn turn_ends(&mut self) {
        if self.refused_at.is_some() {
            self.refused_at = Some(self.last);
        }
    }

    /// Everything appended so far is on disk, whatever the policy.
    pub(crate) fn is_synced(&self) -> bool {
        self.synced >= self.last_chunk
    }

    /// Places a mark at the current end of the log, and drops marks that nobody waits for any more.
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
        while self.marks.front().is_some_and(|(position, _)| *position <= self.synced) {
            let (_, mark) = self.marks.pop_front()?;
            if let Some(mark) = mark.upgrade() {
                return Some(mark);
            }
        }
        None
    }

    /// The longest time that a write or a sync has taken since the last call, also if it has not ended.
    pub(crate) fn take_longest_wait_ms(&mut self, now_ms: i64) -> u64 {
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
        !self.is_on() && self.is_idle(true) && !self.is_failing() && !self.is_dependent
    }

    /// Whether the next operation is a write that needs no ring ([`How::AtOnce`]).
    pub(crate) fn has_direct_write(&self, policy: AppendFsync) -> bool {
        let Some(next) = self.queue.front() else { return false };
        let needs_no_sync = self.unsynced.iter().all(|(segment, _)| Arc::ptr_eq(segment, &next.segment));
        let is_under_way = self.writing.is_some() || self.syncing.is_some();
        policy != AppendFsync::Always && !self.is_failing() && !is_under_way && needs_no_sync
    }

    /// Whether the operation under way is a write that replies wait for.
    #[inline]
    pub(crate) fn writes_through(&self) -> bool {
        self.writing.as_ref().is_some_and(|writing| writing.through)
    }

    /// Skips the sync of `everysec` if one is due and `is_disk_busy`, which is thus asked about once a second.
    pub(crate) fn skip_sync_if(&mut self, now_ms: i64, is_disk_busy: impl FnOnce() -> bool) {
        let is_due = !self.unsynced.is_empty() && self.syncing.is_none() && now_ms - self.last_sync_ms >= SYNC_MS;
        if is_due && !self.is_failing() && is_disk_busy() {
            self.last_sync_ms = now_ms;
        }
    }

    /// The next write or sync to start, if any. `flush`: sync as soon as everything is written, whatever the policy (for
    /// shutdown).
    pub(crate) fn next_operation(&mut self, now_ms: i64, policy: AppendFsync, flush: bool) -> Option<LogOperation> {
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
    pub(crate) fn written(&mut self, now_ms: i64, result: Result<usize, i32>, bytes: Rope) -> Completed {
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
            self.refuse();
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
        self.refused_at = None;
        self.finish(chunk, len);
        self.settle();
        Completed::Progress
    }

    /// The sync under way has ended.
    pub(crate) fn synced(&mut self, now_ms: i64, result: Result<usize, i32>) -> Completed {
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
            self.last_sync_ms = 0;
        }
    }

    /// Whether logging is off, and the disk refuses what was logged before.
    pub(crate) fn is_left_failing(&self) -> bool {
        !self.is_on() && self.is_failing() && self.writing.is_none() && self.syncing.is_none()
    }

    /// Gives up the data that is not on disk, after [`Log::is_left_failing`]. Logging resumes only with a new base, which must not
    /// wait for these files.
    pub(crate) fn abandon(&mut self) {
        self.queue.clear();
        self.unsynced.clear();
        self.has_failed = false;
        self.refused_at = None;
        self.doubtful = None;
        self.retry_at_ms = 0;
        self.synced = self.last_chunk;
        self.update_durable();
    }

    /// Records that a chunk has been written, and recycles its buffer.
    fn finish(&mut self, chunk: Chunk, len: usize) {
        chunk.segment.bytes.store(chunk.segment.len() + len as u64, Ordering::Relaxed);
        self.writes += 1;
        self.update_durable();
        if chunk.bytes.capacity() <= SPARE_BYTES_MAX {
            self.spare = chunk.bytes;
            self.spare.clear();
        }
    }
}

#[cfg(test)]
mod tests;
